//! The position of a committed append. A client that retries the append receives this position.

use quorate_raft::wal::EntryHeader;
use serde::{Deserialize, Serialize};

/// The offsets, term and timestamps of a committed append.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AppendPosition {
    /// The offset of the append's first record.
    pub(crate) first: u64,
    /// The number of records in the append. For a write of keys, its fingerprint.
    pub(crate) count: u32,
    pub(crate) term: u64,
    pub(crate) time: i64,
    pub(crate) lamport: u64,
}

impl AppendPosition {
    pub(super) fn of(header: &EntryHeader, first: u64, count: u32) -> Self {
        Self { first, count, term: header.term.0, time: header.time.0, lamport: header.lamport }
    }
}
