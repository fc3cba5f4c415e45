//! An append request and its result.

use bytes::Bytes;
use std::sync::Arc;

/// An append request, as sent on the wire.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Append {
    /// The requester's timeout, in milliseconds.
    pub timeout_ms: u32,
    /// The number of times the append was forwarded: 0 from a client, 1 from a forwarding agent. It is never forwarded
    /// twice.
    pub hops: u8,
    /// The name of the client for which an agent forwards the append. Empty if a client sends it directly.
    pub on_behalf_of: Arc<str>,
    /// The record batch, in the format of [`crate::record`].
    pub batch: Bytes,
}

/// The result of a successful append.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Appended {
    /// The offset of the batch's first record.
    pub first: u64,
    /// The offset of the batch's last record.
    pub last: u64,
    /// The Raft term of the entry that contains the batch.
    pub term: u64,
    /// The entry's timestamp, in microseconds since the Unix epoch.
    pub time: i64,
    /// The entry's Lamport time.
    pub lamport: u64,
    /// Whether the append was deduplicated: it was a retry of a committed append, so nothing new was written.
    pub deduped: bool,
}
