//! Stamps records, and accounts for their receipt.

use crate::workload::RECORD;
use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use hdrhistogram::Histogram;
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

/// The first byte of a value. The record's number in its stream and its time in microseconds follow.
pub(super) const STAMP_START: u8 = b'#';
/// The decimal digits of each of the two.
const DIGITS: usize = 12;

/// The receipts of all readers.
pub(super) struct Tally {
    epoch: Instant,
    latencies_us: Mutex<Histogram<u64>>,
}

impl Tally {
    pub(super) fn new() -> Result<Arc<Self>> {
        Ok(Arc::new(Self { epoch: Instant::now(), latencies_us: Mutex::new(Histogram::new(3)?) }))
    }

    /// Returns the value of a record whose append starts now.
    pub(super) fn stamp(&self, number: u64) -> Bytes {
        let stamp = format!("{}{number:0DIGITS$}{:0DIGITS$}", char::from(STAMP_START), self.now_us());
        [stamp.as_bytes(), &RECORD[stamp.len()..]].concat().into()
    }

    /// Returns the latencies, one for each receipt.
    pub(super) fn latencies_us(&self) -> MutexGuard<'_, Histogram<u64>> {
        self.latencies_us.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn now_us(&self) -> u64 {
        self.epoch.elapsed().as_micros() as u64
    }
}

/// One reader's stream and receipts. It rejects duplicates, so a complete tally means that no reader lacks a record.
pub(super) struct Reader {
    pub(super) stream: String,
    /// The lowest number that has not arrived.
    next: u64,
    /// The higher numbers that have arrived. Concurrent appends can overtake each other.
    early: BTreeSet<u64>,
    tally: Arc<Tally>,
}

impl Reader {
    pub(super) fn new(stream: String, next: u64, tally: &Arc<Tally>) -> Self {
        Self { stream, next, early: BTreeSet::new(), tally: Arc::clone(tally) }
    }

    /// Accounts for the record whose value is at the start of `value`.
    pub(super) fn receive(&mut self, value: &[u8]) -> Result<()> {
        let field = |at: usize| str::from_utf8(value.get(at..at + DIGITS)?).ok()?.parse::<u64>().ok();
        let (number, sent_us) = field(1).zip(field(1 + DIGITS)).context("a record has no stamp")?;
        let is_new = number >= self.next && self.early.insert(number);
        ensure!(is_new, "a reader of {} received record {number} again, or from before its start", self.stream);
        while self.early.remove(&self.next) {
            self.next += 1;
        }
        Ok(self.tally.latencies_us().record(self.tally.now_us().saturating_sub(sent_us))?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_record_counts_once_in_any_order() -> Result<()> {
        let tally = Tally::new()?;
        let mut reader = Reader::new("bench".into(), 5, &tally);
        let accepted = [4, 6, 6, 5, 5, 7].map(|number| reader.receive(&tally.stamp(number)).is_ok());
        assert_eq!(accepted, [false, true, false, true, false, true]);
        assert_eq!(tally.latencies_us().len(), 3);
        assert_eq!(tally.stamp(0).len(), RECORD.len());
        Ok(())
    }
}
