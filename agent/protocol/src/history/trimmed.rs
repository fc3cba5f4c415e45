//! Reconstructs the trimmed prefix of a log from what clients observed: delivered records and acknowledgements.
//!
//! The log itself no longer holds these records.

use super::{History, Outcome};
use std::collections::BTreeMap;

/// Returns the known values before offset `first`, by offset. A delivered record takes precedence over an
/// acknowledgement, because it was actually read.
pub fn trimmed_records<V>(history: &History<V>, first: u64) -> BTreeMap<u64, &V> {
    let mut records = BTreeMap::new();
    for seen in history.tails.iter().flat_map(|tail| &tail.seen).filter(|seen| seen.offset < first) {
        records.entry(seen.offset).or_insert(&seen.value);
    }
    for append in &history.appends {
        if let Outcome::Acked(at) = append.outcome {
            for (offset, value) in (at..first).zip(&append.values) {
                records.entry(offset).or_insert(value);
            }
        }
    }
    records
}
