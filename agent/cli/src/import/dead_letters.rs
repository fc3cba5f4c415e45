//! Relocates the dead letters that are imported with their originals. Imported alone, they are a retry.

use quorate_protocol::record::{Record, dead_letter};
use std::collections::BTreeSet;

/// Stands for a dead letter's shard until the record is routed.
const UNROUTED: u32 = u32::MAX;

/// Prepares `record`, which was decoded from `line`, for [`relocate`]. `streams` collects those of the import so far.
/// Returns whether it is a dead letter without its original.
pub(super) fn identify(record: &mut Record, line: &[u8], streams: &mut BTreeSet<String>) -> bool {
    #[derive(serde::Deserialize)]
    struct Exported {
        shard: u32,
    }
    let origin = record.headers.iter().rfind(|(name, _)| name == dead_letter::STREAM_HEADER);
    let was_dead = || serde_json::from_slice(line).is_ok_and(|Exported { shard }| dead_letter::is_in(record, shard));
    let has_original = origin.filter(|_| was_dead()).map(|(_, origin)| streams.contains(origin));
    if has_original == Some(true) {
        dead_letter::mark(record, UNROUTED);
    }
    if !streams.contains(&record.stream) {
        streams.insert(record.stream.clone());
    }
    has_original == Some(false)
}

pub(super) fn relocate(records: &mut [Record], shard: u32) {
    records.iter_mut().filter(|it| dead_letter::is_in(it, UNROUTED)).for_each(|it| dead_letter::mark(it, shard));
}
