//! What the leader of a compacted shard knows about its oldest record. `log` searches, and commands read the result.

use quorate_raft::LogIndex;

/// The last search for the first record of a base that is not trimmed.
#[derive(Debug, Default)]
pub(crate) struct OldestRecord {
    /// The last entry of the base, and the log's first offset.
    pub(crate) key: (LogIndex, u64),
    pub(crate) state: Search,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Search {
    #[default]
    Unknown,
    /// The read with this token is in progress.
    Reading(u64),
    /// The record has this offset.
    Found(u64),
}
