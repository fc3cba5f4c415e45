//! Notifications from the disk threads to the event loop.

use quorate_node::checkpoint::{Checkpoint, RejectedCheckpoint, Written};
use quorate_node::node::RepairFailed;
use quorate_raft::wal::{DamagedRange, Entry, Repaired, Space};
use quorate_raft::{LogIndex, PersistTicket};
use std::fmt;
use std::sync::Arc;

/// A completion or status report that a disk thread sends to the event loop.
#[derive(Debug)]
pub(in crate::server) enum DiskEvent {
    /// All writes up to and including the one with this ticket are durable.
    Written(PersistTicket),
    /// The Raft term and vote of all writes up to the one with this ticket are durable, but their entries are still
    /// waiting for free space.
    HardStateWritten(PersistTicket),
    /// The current disk space, and whether a write is waiting for more.
    Space { space: Space, waits: bool },
    /// The size of a shard's log on disk, in bytes.
    Size(u64),
    /// A write is inconsistent with the log. Neither it nor any later write was performed.
    Refused { why: String },
    /// The result of writing a checkpoint.
    Checkpointed { index: LogIndex, result: Result<Written, String> },
    /// A chunk of a checkpoint, read for a snapshot transfer to another member.
    StateRead { token: u64, found: Option<(u64, Vec<u8>)> },
    /// The result of validating a snapshot received from another member.
    StateChecked { id: u64, result: Result<(Box<Checkpoint>, u128), String> },
    /// Stored checkpoints were found corrupt. `kept` lists those that are still intact.
    StatesDamaged { kept: Vec<LogIndex>, damaged: Vec<RejectedCheckpoint> },
    /// The entries that the node requested from disk.
    Fetched { token: u64, entries: Vec<Entry> },
    /// The set of unreadable log ranges has changed.
    Damaged { ranges: Vec<DamagedRange> },
    /// The result of repairing a damaged range.
    Repaired { id: u64, result: Result<Repaired, RepairFailed> },
}

/// Delivers the events of one open log to the event loop. They are discarded once the event loop has exited.
#[derive(Clone)]
pub(in crate::server) struct Completions(Arc<dyn Fn(DiskEvent) + Send + Sync>);

impl Completions {
    pub(in crate::server) fn new(deliver: impl Fn(DiskEvent) + Send + Sync + 'static) -> Self {
        Self(Arc::new(deliver))
    }

    pub(super) fn send(&self, event: DiskEvent) {
        (self.0)(event);
    }
}

impl fmt::Debug for Completions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Completions")
    }
}
