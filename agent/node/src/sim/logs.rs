//! The simulator's state for one log on one machine: what its disk must contain, and its handles while it is open.
//!
//! The main log and the replicas of shards use the same types.

use super::folder::Folder;
use super::plan::letter;
use super::replay::ReplayState;
use crate::checkpoint::{Checkpoint, Store};
use crate::node::{LogRef, Published, ShardKey};
use quorate_raft::wal::sim::SimDisk;
use quorate_raft::wal::{DamagedRange, Disk, Entry, Meta, Queue, Reader, Repairer, Space, Writer};
use quorate_raft::{Configuration, HardState, PersistTicket, Term};
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

/// Identifies one log of the cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum LogName {
    #[default]
    Main,
    Shard(ShardKey),
}

impl LogName {
    /// Returns the folder that has this log's files.
    pub(super) fn folder(self, disk: &SimDisk) -> Arc<dyn Disk> {
        match self {
            Self::Main => Folder::attach(disk, ""),
            Self::Shard(key) => Folder::attach(disk, &format!("shards/{key}/")),
        }
    }

    /// Returns the node's address for this log.
    pub(super) fn log_ref(self) -> LogRef {
        match self {
            Self::Main => LogRef::Main,
            Self::Shard(key) => LogRef::Shard(key.seed),
        }
    }

    /// Returns the name of this log's replica on `machine`, for the trace: `a` for the main log, `a/3` for shard 3.
    pub(super) fn on(self, machine: usize) -> impl fmt::Display + Copy {
        ReplicaLabel(machine, self)
    }
}

#[derive(Clone, Copy)]
struct ReplicaLabel(usize, LogName);

impl fmt::Display for ReplicaLabel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.1 {
            LogName::Main => write!(f, "{}", letter(self.0)),
            LogName::Shard(key) => write!(f, "{}/{}", letter(self.0), key.number),
        }
    }
}

/// The simulator's record of what a disk must still contain after a power loss.
#[derive(Clone, Debug, Default)]
pub(super) struct Durable {
    /// The term and chain hash of each entry. The entry with log index `i` is at position `i - 1`.
    pub(super) log: Vec<(Term, u64)>,
    /// The Raft term and vote that are durable on the disk.
    pub(super) hard_state: HardState,
    /// The number of times the log was opened.
    pub(super) boot_epoch: u64,
}

impl Durable {
    /// Whether the disk has the entry with this index and chain hash, and therefore all earlier entries.
    pub(super) fn holds(&self, index: u64, chain: u64) -> bool {
        index.checked_sub(1).and_then(|at| self.log.get(at as usize)).is_some_and(|(_, c)| *c == chain)
    }
}

/// The record of one log on a disk, which outlives the processes that open it.
#[derive(Clone, Debug, Default)]
pub(super) struct StoredLog {
    pub(super) durable: Durable,
    /// A copy of the log as it was when it was last closed. The simulator takes entries from this copy if they have
    /// since been corrupted on disk.
    pub(super) archive: Vec<Entry>,
    /// The Raft configurations in the log by index, including those not yet written.
    pub(super) configurations: BTreeMap<u64, Configuration>,
    /// If a log reset is pending, the metadata of the new log that replaces the one on disk before it is next opened.
    pub(super) pending_reset: Option<Meta>,
}

/// The record of a shard's folder. It stays after the folder is gone.
#[derive(Clone, Debug, Default)]
pub(super) struct ShardFolder {
    pub(super) log: StoredLog,
    /// Whether the node was ever given this replica, which may then have voted.
    pub(super) was_opened: bool,
    /// What the earlier folders of this shard on this disk have promised.
    pub(super) promises: Promises,
    /// Whether the agent has begun to delete the folder because of a tombstone.
    pub(super) is_deleted: bool,
    /// Whether a test has destroyed durable data in the folder.
    pub(super) was_corrupted: bool,
    /// Whether a fault has ever removed the folder.
    pub(super) is_erased: bool,
    /// The version of the catalog whose readmission the agent has last used to rebuild the folder.
    pub(super) readmitted_in: u64,
}

/// What a replica must not forget while it may be asked for a vote.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Promises {
    pub(super) hard_state: HardState,
    /// The term and index of the last committed entry that it has stored.
    pub(super) last: (Term, u64),
}

impl Promises {
    /// Adds the promises of a later folder.
    pub(super) fn extend(&mut self, later: Self) {
        self.last = self.last.max(later.last);
        if later.hard_state.term >= self.hard_state.term {
            self.hard_state = later.hard_state;
        }
    }
}

/// A log that a process has open.
pub(super) struct OpenLog {
    /// Distinguishes this opening from earlier ones in the same process.
    pub(super) epoch: u64,
    pub(super) writer: Writer,
    pub(super) repairer: Repairer,
    pub(super) reader: Reader,
    pub(super) published: Arc<Published>,
    pub(super) queue: Queue,
    /// Whether the first queued write is waiting for disk space.
    pub(super) waits_for_space: bool,
    /// Whether a retry of the blocked write is scheduled.
    pub(super) retry_scheduled: bool,
    /// The status last reported to the node: the disk's free space, and whether a write is waiting for space.
    pub(super) reported_space: Option<(Space, bool)>,
    /// While an fsync is pending, the ticket of the last write that it covers.
    pub(super) syncing: Option<PersistTicket>,
    /// While a write of the term or vote is pending, their previous values. Messages may rely only on these.
    pub(super) earlier_hard_state: Option<HardState>,
    /// The index, term and chain hash of the entries that become durable with the pending fsync.
    pub(super) written: Vec<(u64, Term, u64)>,
    /// The log as the node sees it, including writes that are still queued.
    pub(super) entries: Vec<Entry>,
    /// The log as written to disk so far, synced or not. If a truncation is still waiting for disk space, the entries
    /// that it will remove are still included.
    pub(super) on_disk: Vec<Entry>,
    /// The ranges of unreadable log entries that were last reported to the node.
    pub(super) damaged: Vec<DamagedRange>,
    pub(super) store: Store,
    /// The expected state of the state machines, computed by replaying the log. Checkpoints are compared with it.
    pub(super) replayed: ReplayState,
    /// The checkpoint that is being saved.
    pub(super) saving: Option<Box<Checkpoint>>,
    /// The index of the checkpoint that was loaded with the log, or 0 if there was none.
    pub(super) resumed_at: u64,
    pub(super) skipped_checkpoints: usize,
}
