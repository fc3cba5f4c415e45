//! Implements `--verify`: compares the acknowledged appends with the contents of the log.
//!
//! Counting records is not enough, so the offset and the bytes of each record are checked.

use crate::cli::find;
use crate::cli::output::CliError;
use quorate_cli::load::keys::{KeyRange, STORE};
use quorate_cli::load::payload::{Payload, STREAM};
use quorate_cli::load::run::Outcome;
use quorate_client::client::Client;
use quorate_protocol::api::RecordFilter;
use quorate_protocol::api::{Start, TailFrom};
use quorate_protocol::kv::KeyValue;
use quorate_protocol::record::Record;
use quorate_protocol::record::kv::STORE_STREAM;
use serde::Serialize;
use std::collections::BTreeMap;

/// Maximum number of error messages kept. All errors are still counted.
const ERROR_MESSAGES_MAX: usize = 10;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub(super) struct VerifyResult {
    /// Records that were acknowledged.
    pub(super) acked: u64,
    /// Acknowledged records that are missing from the log.
    pub(super) lost: u64,
    /// Records that appear in the log more than once.
    pub(super) duplicated: u64,
    /// Records whose bytes differ from what was appended.
    pub(super) altered: u64,
    /// Records at a different offset than the acknowledged one.
    pub(super) misplaced: u64,
    /// Number of records that are in the log although their append was rejected or never sent.
    pub(super) uncalled: u64,
    /// Records whose append had an unknown outcome.
    pub(super) unknown: u64,
    /// Number of records that are in the log and whose append had an unknown outcome.
    pub(super) unknown_appended: u64,
    /// Descriptions of the first errors.
    pub(super) complaints: Vec<String>,
}

impl VerifyResult {
    /// Returns whether the log matches what was acknowledged.
    pub(super) fn is_good(&self) -> bool {
        self.lost + self.duplicated + self.altered + self.misplaced + self.uncalled == 0
    }

    pub(super) fn add(&mut self, other: Self) {
        self.acked += other.acked;
        self.lost += other.lost;
        self.duplicated += other.duplicated;
        self.altered += other.altered;
        self.misplaced += other.misplaced;
        self.uncalled += other.uncalled;
        self.unknown += other.unknown;
        self.unknown_appended += other.unknown_appended;
        other.complaints.into_iter().for_each(|message| self.add_error(message));
    }

    /// Returns the result for `checked` gets, of which `wrong` returned a wrong value or none.
    pub(super) fn of_gets(checked: u64, wrong: u64) -> Self {
        let complaints = (wrong > 0).then(|| format!("{wrong} gets returned a wrong value or none"));
        Self { acked: checked, altered: wrong, complaints: complaints.into_iter().collect(), ..Self::default() }
    }

    fn add_error(&mut self, message: String) {
        if self.complaints.len() < ERROR_MESSAGES_MAX {
            self.complaints.push(message);
        }
    }
}

/// Reads the log from offset `from` to its end and checks it against the append outcomes of each load generator.
pub(super) async fn read_back(client: &Client, from: u64, loads: Vec<Checker>) -> Result<VerifyResult, CliError> {
    let mut loads: BTreeMap<u64, Checker> = loads.into_iter().map(|load| (load.payload.run(), load)).collect();
    let start = Start::Offset(from);
    let mut tail = client.tail_only(TailFrom { start, ..TailFrom::default() }, RecordFilter::with_internal());
    while let Some(item) = tail.next().await {
        let item = item.map_err(|e| find::error(e, false))?;
        if let Some(load) = Payload::run_of(&item.stored.record).and_then(|run| loads.get_mut(&run)) {
            load.observe(item.offset, &item.stored.record);
        }
    }
    for load in loads.values_mut() {
        if let Some(keys) = &load.keys {
            let stored = client.kv(STORE).list(&keys.range.prefix).await.map_err(|e| find::error(e, false))?;
            load.compare_keys(stored.keys);
        }
    }
    let mut verdict = VerifyResult::default();
    loads.into_values().for_each(|load| verdict.add(load.finish()));
    Ok(verdict)
}

/// The keys that the records of the log imply.
struct ExpectedKeys {
    range: KeyRange,
    stream: String,
    /// The number and the offset of each key's last put.
    latest: BTreeMap<String, (u64, u64)>,
}

/// Compares the append outcomes of one load generator with the records found in the log.
pub(super) struct Checker {
    payload: Payload,
    batch: u64,
    outcomes: Vec<Outcome>,
    /// The offset at which each record was first seen, indexed by record number.
    seen: Vec<Option<u64>>,
    /// Set if the load consists of puts.
    keys: Option<ExpectedKeys>,
    verdict: VerifyResult,
}

impl Checker {
    /// Creates a checker. `outcomes` is indexed by append number, and each append has `batch` records.
    pub(super) fn new(payload: Payload, batch: u64, outcomes: Vec<Outcome>) -> Self {
        let records = outcomes.len().saturating_mul(usize::try_from(batch).unwrap_or(usize::MAX));
        Self { payload, batch, outcomes, seen: vec![None; records], keys: None, verdict: VerifyResult::default() }
    }

    /// Makes the checker expect puts of the keys in `range`, if it is given, instead of appends.
    pub(super) fn with_keys(self, range: Option<KeyRange>) -> Self {
        let expected =
            |range| ExpectedKeys { range, stream: format!("{STORE_STREAM}{STORE}"), latest: BTreeMap::new() };
        Self { keys: range.map(expected), ..self }
    }

    /// Checks a record read from the log. Records of other load generators are ignored.
    pub(super) fn observe(&mut self, offset: u64, record: &Record) {
        let Some(keys) = &mut self.keys else { return self.observe_append(offset, record) };
        // A put is checked like the append of its value. A wrong key is retained, so that the record counts as altered.
        let mut append = Record { stream: STREAM.into(), ..Record::of(record.value.clone()) };
        let Some(number) = self.payload.number(&append).filter(|_| record.stream == keys.stream) else { return };
        if record.key != keys.range.key(number) {
            append.key.clone_from(&record.key);
        }
        keys.latest.insert(record.key.clone(), (number, offset));
        self.observe_append(offset, &append);
    }

    /// Checks that each key of the store has the value and the revision of its last put in the log.
    fn compare_keys(&mut self, stored: Vec<KeyValue>) {
        let (Some(mut keys), verdict) = (self.keys.take(), &mut self.verdict) else { return };
        for KeyValue { key, value, revision, .. } in stored {
            match keys.latest.remove(&key) {
                Some((number, offset)) if offset == revision && value == self.payload.value(number) => {}
                Some((_, offset)) => {
                    verdict.altered += 1;
                    verdict.add_error(format!("key {key} (revision {revision}) differs from its put at {offset}"));
                }
                None => {
                    verdict.uncalled += 1;
                    verdict.add_error(format!("key {key} exists but has no put in the log"));
                }
            }
        }
        for (key, (_, offset)) in keys.latest {
            verdict.lost += 1;
            verdict.add_error(format!("key {key} was put at offset {offset} but does not exist"));
        }
    }

    fn observe_append(&mut self, offset: u64, record: &Record) {
        let Some(number) = self.payload.number(record) else { return };
        let verdict = &mut self.verdict;
        let Some(first_seen) = usize::try_from(number).ok().and_then(|at| self.seen.get_mut(at)) else {
            verdict.uncalled += 1;
            return verdict.add_error(format!("record {number} is at offset {offset} but was never appended"));
        };
        if let Some(first) = *first_seen {
            verdict.duplicated += 1;
            return verdict.add_error(format!("record {number} is at offset {first} and again at {offset}"));
        }
        *first_seen = Some(offset);
        if *record != self.payload.record(number) {
            verdict.altered += 1;
            verdict.add_error(format!("record {number} at offset {offset} differs from what was appended"));
        }
    }

    /// Returns the result. Call this after the whole log has been observed.
    pub(super) fn finish(mut self) -> VerifyResult {
        for (number, seen) in (0_u64..).zip(&self.seen) {
            let append = usize::try_from(number / self.batch).unwrap_or(usize::MAX);
            let Some(outcome) = self.outcomes.get(append) else { break };
            let verdict = &mut self.verdict;
            match (*outcome, *seen) {
                (Outcome::Acked(first), seen) => {
                    let expected = first.saturating_add(number % self.batch);
                    verdict.acked += 1;
                    match seen {
                        None => {
                            verdict.lost += 1;
                            verdict.add_error(format!(
                                "record {number} was acknowledged at offset {expected} but is lost"
                            ));
                        }
                        Some(offset) if offset != expected => {
                            verdict.misplaced += 1;
                            let what = format!("record {number} was acknowledged at offset {expected}");
                            verdict.add_error(format!("{what} but is at {offset}"));
                        }
                        Some(_) => {}
                    }
                }
                (Outcome::Unknown, seen) => {
                    verdict.unknown += 1;
                    verdict.unknown_appended += u64::from(seen.is_some());
                }
                (Outcome::NotApplied, Some(offset)) => {
                    verdict.uncalled += 1;
                    let what = format!("record {number} was refused");
                    verdict.add_error(format!("{what} but is at offset {offset}"));
                }
                (Outcome::NotApplied, None) => {}
            }
        }
        self.verdict
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use Outcome::{Acked, NotApplied, Unknown};

    const SIZE: usize = 64;

    fn payload() -> Payload {
        Payload::new(7, SIZE)
    }

    /// Verifies a log that contains the record numbers in `log` against `outcomes`, for appends of `batch` records.
    fn verdict(batch: u64, outcomes: &[Outcome], log: &[u64]) -> VerifyResult {
        verify_records(batch, outcomes, log.iter().map(|number| payload().record(*number)))
    }

    fn verify_records(batch: u64, outcomes: &[Outcome], log: impl Iterator<Item = Record>) -> VerifyResult {
        let mut checker = Checker::new(payload(), batch, outcomes.to_vec());
        // The benchmark's records start at offset 100, and the log also contains records of other writers.
        checker.observe(99, &Record::of("of somebody else"));
        checker.observe(99, &Payload::new(8, SIZE).record(0));
        (100..).zip(log).for_each(|(offset, record)| checker.observe(offset, &record));
        checker.finish()
    }

    #[test]
    fn verify_accepts_correct_log_and_counts_unknown_outcomes() {
        let result = verdict(1, &[Acked(101), Acked(100), Unknown, Unknown, NotApplied], &[1, 0, 3]);
        assert!(result.is_good(), "{result:?}");
        assert_eq!((result.acked, result.unknown, result.unknown_appended), (2, 2, 1));
        let batches = verdict(2, &[Acked(102), Acked(100)], &[2, 3, 0, 1]);
        assert!(batches.is_good(), "{batches:?}");
        assert_eq!(batches.acked, 4);
    }

    #[test]
    fn verify_detects_lost_record() {
        let result = verdict(1, &[Acked(100), Acked(101)], &[0]);
        assert_eq!((result.lost, result.is_good()), (1, false));
        assert_eq!(result.complaints, ["record 1 was acknowledged at offset 101 but is lost"]);
        // A partially missing batch also counts as a loss.
        assert_eq!(verdict(2, &[Acked(100)], &[0]).lost, 1);
    }

    #[test]
    fn verify_detects_duplicated_record() {
        let result = verdict(1, &[Acked(100), Acked(101)], &[0, 1, 0]);
        assert_eq!((result.duplicated, result.is_good()), (1, false));
        assert_eq!(verdict(1, &[Unknown], &[0, 0]).duplicated, 1);
    }

    #[test]
    fn verify_detects_altered_record() {
        let mut value = payload().record(0).value.to_vec();
        value[SIZE - 1] ^= 1;
        let bytes = Record { value: value.into(), ..payload().record(0) };
        let key = Record { key: "k".into(), ..payload().record(0) };
        for altered in [bytes, key] {
            let result = verify_records(1, &[Acked(100)], std::iter::once(altered));
            assert_eq!((result.altered, result.lost, result.is_good()), (1, 0, false));
        }
    }

    #[test]
    fn verify_detects_record_at_wrong_offset() {
        assert_eq!(verdict(1, &[Acked(101), Acked(100)], &[0, 1]).misplaced, 2);
        assert_eq!(verdict(2, &[Acked(100)], &[1, 0]).misplaced, 2);
    }

    #[test]
    fn verify_detects_rejected_or_unsent_record_in_log() {
        assert_eq!(verdict(1, &[Acked(100), NotApplied], &[0, 1]).uncalled, 1);
        assert_eq!(verdict(1, &[Acked(100)], &[0, 9]).uncalled, 1);
    }

    #[test]
    fn verify_compares_keys_with_their_last_puts() {
        let range = KeyRange { prefix: "p/".into(), count: 2 };
        // Each stored key is given as the number of a put and a revision. Put 2 overwrites put 0.
        let errors = |stored: &[(u64, u64)]| {
            let outcomes = vec![Acked(100), Acked(101), Acked(102)];
            let mut checker = Checker::new(payload(), 1, outcomes).with_keys(Some(range.clone()));
            for n in 0..3 {
                let stream = format!("{STORE_STREAM}{STORE}");
                checker.observe(100 + n, &Record { stream, key: range.key(n), ..payload().record(n) });
            }
            let key = |&(n, revision)| KeyValue { key: range.key(n), value: payload().value(n), revision, ttl: None };
            checker.compare_keys(stored.iter().map(key).collect());
            let result = checker.finish();
            (result.lost, result.altered, result.uncalled)
        };
        assert_eq!(errors(&[(2, 102), (1, 101)]), (0, 0, 0));
        assert_eq!(errors(&[(2, 102)]), (1, 0, 0));
        assert_eq!(errors(&[(0, 102), (1, 100)]), (0, 2, 0));
        assert_eq!(errors(&[(2, 102), (1, 101), (1, 101)]), (0, 0, 1));
    }

    /// The number of messages is capped, but the error count is complete.
    #[test]
    fn verify_caps_error_messages_but_counts_all_errors() {
        let mut result = verdict(1, &[Acked(1); 50], &[]);
        assert_eq!((result.lost, result.complaints.len()), (50, ERROR_MESSAGES_MAX));
        result.add(verdict(1, &[Acked(1); 50], &[]));
        assert_eq!((result.lost, result.complaints.len()), (100, ERROR_MESSAGES_MAX));
    }
}
