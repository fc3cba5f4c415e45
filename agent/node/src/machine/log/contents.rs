//! A summary of the kinds of records in a log, from feature level 14 on. Queries use it instead of reading the log.

use crate::machine::sections::ExtraSection;
use quorate_protocol::codec;
use quorate_protocol::record::{self, kv_codec::is_kv_batch};
use quorate_raft::wal::EntryHeader;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// The maximum number of runs. Beyond it, old ones are merged, so the lag of a consumer that is far behind may include
/// some internal records.
const RUNS_MAX: usize = 1024;

/// A number of internal records, none of which is before the offset `start`. They are consecutive unless runs were merged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Run {
    start: u64,
    records: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Contents {
    /// The offset from which this describes the records.
    known_from: Option<u64>,
    has_kafka_keys: bool,
    internal: Arc<Vec<Run>>,
}

/// An item of the checkpoint section.
#[derive(Serialize, Deserialize)]
enum Item {
    Summary { known_from: u64, has_kafka_keys: bool },
    Internal(Run),
}

impl Contents {
    /// Accounts for an entry with the records `batch`.
    pub(crate) fn add(&mut self, header: &EntryHeader, batch: &[u8]) {
        self.known_from.get_or_insert(header.base_offset);
        if is_kv_batch(batch) {
            self.add_internal(header.base_offset, header.count.into());
        } else if header.shard != 0 && !self.has_kafka_keys {
            self.has_kafka_keys =
                record::outlines(batch).into_iter().flatten().flatten().any(|it| it.kafka_key().is_some());
        }
    }

    fn add_internal(&mut self, start: u64, records: u64) {
        let runs = Arc::make_mut(&mut self.internal);
        if let Some(last) = runs.last_mut().filter(|last| last.start + last.records == start) {
            last.records += records;
            return;
        }
        if runs.len() == RUNS_MAX {
            let merge = |[first, second]: &[Run; 2]| Run { records: first.records + second.records, ..*first };
            let merged: Vec<Run> = runs[..RUNS_MAX / 2].as_chunks().0.iter().map(merge).collect();
            runs.splice(..RUNS_MAX / 2, merged);
        }
        runs.push(Run { start, records });
    }

    /// Returns a lower bound for the number of internal records from `offset` on.
    pub(crate) fn internal_from(&self, offset: u64) -> u64 {
        let remaining = |run: &Run| (run.start + run.records).saturating_sub(offset.max(run.start));
        self.internal.iter().rev().map(remaining).take_while(|records| *records > 0).sum()
    }

    /// Returns whether a shard has had a record whose key is in a header, or `None` if some of its readable `offsets` may be one.
    pub(crate) fn has_kafka_keys(&self, offsets: std::ops::Range<u64>) -> Option<bool> {
        let is_known = self.known_from.unwrap_or(offsets.end) <= offsets.start;
        (self.has_kafka_keys || is_known).then_some(self.has_kafka_keys)
    }
}

impl ExtraSection<0x801D> for Contents {
    fn items(&self) -> usize {
        usize::from(self.known_from.is_some()) + self.internal.len()
    }

    fn save<E>(&self, sink: &mut dyn FnMut(&[u8]) -> Result<(), E>) -> Result<(), E> {
        let summary =
            self.known_from.map(|known_from| Item::Summary { known_from, has_kafka_keys: self.has_kafka_keys });
        let mut items = summary.into_iter().chain(self.internal.iter().copied().map(Item::Internal));
        items.try_for_each(|item| sink(&codec::encode(&item)))
    }

    fn load(&mut self, item: &[u8]) -> Option<()> {
        match codec::decode(item, "contents of the log").ok()? {
            Item::Summary { known_from, has_kafka_keys } => {
                self.known_from = Some(known_from);
                self.has_kafka_keys = has_kafka_keys;
            }
            Item::Internal(run) => {
                run.start.checked_add(run.records)?;
                let is_next = self.internal.last().is_none_or(|last| last.start + last.records <= run.start);
                (is_next && self.internal.len() < RUNS_MAX).then(|| Arc::make_mut(&mut self.internal).push(run))?;
            }
        }
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn count_of_internal_records_is_exact_for_recent_offsets_and_never_too_high() {
        let (mut contents, end) = (Contents::default(), 30 * RUNS_MAX as u64);
        (0..end).filter(|offset| offset % 3 > 0).for_each(|offset| contents.add_internal(offset, 1));
        assert!(contents.internal.len() <= RUNS_MAX);
        let mut exact = 0;
        for offset in (0..end).rev() {
            exact += u64::from(offset % 3 > 0);
            let counted = contents.internal_from(offset);
            assert!(counted == exact || counted < exact && end - offset > 3 * RUNS_MAX as u64 / 2, "at {offset}");
        }
        assert_eq!(contents.internal_from(0), exact);
    }
}
