//! Identifies dead letters: the copies of records that a consumer could not process.

use super::Record;

/// Holds `SHARD/STREAM`, where the copy was written. Unlike a log id, the shard's number survives a restore.
pub const LOCATION_HEADER: &str = "dead-letter-location";
/// Holds the stream of the original record.
pub const STREAM_HEADER: &str = "dead-letter-stream";

/// Returns whether `record` is a dead letter in `shard`. In any other log or stream, a copy is an ordinary record.
pub fn is_in(record: &Record, shard: u32) -> bool {
    record.headers.iter().any(|(name, value)| name == LOCATION_HEADER && *value == location(record, shard))
}

/// Makes `record` a dead letter in `shard`.
pub fn mark(record: &mut Record, shard: u32) {
    let location = location(record, shard);
    match record.headers.iter_mut().find(|(name, _)| name == LOCATION_HEADER) {
        Some((_, value)) => *value = location,
        None => record.headers.push((LOCATION_HEADER.into(), location)),
    }
}

fn location(record: &Record, shard: u32) -> String {
    format!("{shard}/{}", record.stream)
}
