//! The rules that depend on the feature level at which an entry was written.
//!
//! A leader accepts requests only at [`LEVEL_MIN`](quorate_protocol::levels::LEVEL_MIN) or above, but logs and backups
//! keep the entries of every release. A replay must reach the state that the release computed, so these levels never
//! change. Code that serves requests has no use for them.

/// The highest level that every release supports, and that of a backup without a state. For the offline tools.
pub const LEVEL_FIRST_RELEASE: u32 = 2;
const LEVEL_CHECKPOINT_MARKERS: u32 = 3;
const LEVEL_DEDUP: u32 = 4;
const LEVEL_KEYS: u32 = 6;
/// The lowest level that the offline tools give a shard.
pub const LEVEL_TOPICS: u32 = 8;
/// The lowest level that the offline tools give a log with an access table.
pub const LEVEL_ACCESS: u32 = 9;
const LEVEL_RENEWAL_CHAINS: u32 = 10;
const LEVEL_FENCING: u32 = 11;
const LEVEL_KAFKA_TOPICS: u32 = 12;
const LEVEL_IDLE: u32 = 12;
const LEVEL_ABSENCES: u32 = 12;
const LEVEL_STORED_OFFSETS: u32 = 13;

/// Returns whether the log may have checkpoint markers and internal commands, which the first release would misread.
#[must_use]
pub fn has_checkpoint_markers(level: u32) -> bool {
    level >= LEVEL_CHECKPOINT_MARKERS
}

/// Returns whether deduplication headers and the commands for producers and consumers apply.
pub(crate) fn has_dedup(level: u32) -> bool {
    level >= LEVEL_DEDUP
}

/// Returns whether each stream's size, last offset and last timestamp are tracked.
pub(crate) fn has_stream_statistics(level: u32) -> bool {
    level >= LEVEL_DEDUP
}

/// Returns whether the records of a store's stream are writes of keys.
pub(crate) fn has_keys(level: u32) -> bool {
    level >= LEVEL_KEYS
}

/// Returns whether the access table keeps expired credentials, and the revocation of a key covers its renewals.
pub(crate) fn has_renewal_chains(level: u32) -> bool {
    level >= LEVEL_RENEWAL_CHAINS
}

/// Returns whether a producer's epoch fences the older ones, and the positions of its earlier appends are kept.
pub(crate) fn has_fencing(level: u32) -> bool {
    level >= LEVEL_FENCING
}

/// Returns whether a trim records that streams may have lost records.
pub(crate) fn tracks_deletions(level: u32) -> bool {
    level >= LEVEL_FENCING
}

/// Returns whether the deletion of a topic also deletes its Kafka name and offsets.
pub(crate) fn has_kafka_deletions(level: u32) -> bool {
    level >= LEVEL_KAFKA_TOPICS
}

/// Returns whether the uses of consumers are recorded.
pub(crate) fn tracks_idle_times(level: u32) -> bool {
    level >= LEVEL_IDLE
}

/// Returns whether leaders have recorded which agents are absent.
pub(crate) fn tracks_absences(level: u32) -> bool {
    level >= LEVEL_ABSENCES
}

/// Returns whether a new consumer that starts inside the base of a compacted shard needs all tombstones after its start.
pub(crate) fn has_consumer_start_boundaries(level: u32) -> bool {
    level >= LEVEL_STORED_OFFSETS
}
