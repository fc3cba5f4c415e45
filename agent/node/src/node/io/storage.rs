//! The inputs and outputs of the storage of one log: its entries and its checkpoints.

use crate::checkpoint::{Checkpoint, RejectedCheckpoint, Written};
use crate::compaction::{Job, JobResult};
use quorate_raft::wal::{Batch, DamagedRange, Entry, Erasable, Repaired, Start};
use quorate_raft::{LogIndex, PersistTicket};

/// A result or a report from the storage of one log.
#[derive(Debug)]
pub enum StorageInput {
    /// All log writes up to and including the one identified by `ticket` are durable.
    Written {
        /// The ticket of the newest durable write.
        ticket: PersistTicket,
    },
    /// The Raft term and vote of all writes up to `ticket` are durable, although some log entries of those writes still
    /// wait for disk space.
    HardStateWritten {
        /// The ticket of the newest write whose term and vote are durable.
        ticket: PersistTicket,
    },
    /// The usage of the file system that holds the log. Reported at startup and on every change.
    Space {
        /// The number of bytes available to this agent.
        free: u64,
        /// The size of the file system in bytes.
        total: u64,
        /// Whether a write is currently blocked by lack of space.
        waits: bool,
    },
    /// The write-ahead log rejected a write because it was inconsistent with the stored log. No later write was
    /// performed either.
    WriteRefused {
        /// A description of the inconsistency.
        why: String,
    },
    /// The log entries that an `StorageOutput::Fetch` read. There are fewer than requested if the size limit was reached, and
    /// none if they are no longer available.
    Fetched {
        /// The token of the `Fetch`.
        token: u64,
        /// The entries that were read.
        entries: Vec<Entry>,
    },
    /// The log contains unreadable entries. Reported again whenever the set of damaged ranges changes.
    Damaged {
        /// All known damaged ranges, in ascending order.
        ranges: Vec<DamagedRange>,
    },
    /// The result of an `StorageOutput::Repair`. If the repair changed the damaged ranges, the `Damaged` input that reports
    /// the change arrives before this result.
    Repaired {
        /// The id of the `Repair`.
        id: u64,
        /// The progress of the repair, or the reason why it failed.
        result: Result<Repaired, RepairFailed>,
    },
    /// The result of an `StorageOutput::Checkpoint`.
    Checkpointed {
        /// The index of the checkpoint's last entry.
        index: LogIndex,
        /// The size and hash of the durable checkpoint, or the error. The node retries a failed save later.
        result: Result<Written, String>,
    },
    /// The part of a checkpoint file that an `StorageOutput::ReadState` requested.
    StateRead {
        /// The token of the `ReadState`.
        token: u64,
        /// The length of the checkpoint file and the requested bytes, or `None` if the checkpoint is not available.
        found: Option<(u64, Vec<u8>)>,
    },
    /// The result of decoding a received snapshot, as requested by `StorageOutput::CheckState`.
    StateChecked {
        /// The id of the `CheckState`.
        id: u64,
        /// The decoded snapshot and its state hash, or the decoding error.
        result: Result<(Box<Checkpoint>, u128), String>,
    },
    /// Some checkpoint files were found to be corrupt and will no longer be used.
    StatesDamaged {
        /// The last entry index of each remaining checkpoint, in ascending order.
        kept: Vec<LogIndex>,
        /// The corrupt checkpoints, each with the reason.
        damaged: Vec<RejectedCheckpoint>,
    },
    /// The result of an `StorageOutput::Compact`.
    Compacted {
        /// The token of the `Compact`.
        token: u64,
        /// The job, advanced by one step.
        job: Box<Job>,
        /// The result of that step.
        result: JobResult,
    },
    /// The result of an `StorageOutput::FindErasable`.
    Erasable(Erasable),
    /// The disk has restored the deleted file with this name, or has failed to restore one for this reason.
    FileRestored(Result<String, String>),
}

/// An action on the storage of one log. The names of the responses are those of [`StorageInput`].
#[derive(Debug)]
pub enum StorageOutput {
    /// Write the batch to the log in order, make it durable, and respond with `Written`.
    Write {
        /// The ticket that identifies the write.
        ticket: PersistTicket,
        /// The changes to write.
        batch: Batch,
    },
    /// Read entries from the log, and respond with `Fetched`.
    Fetch {
        /// The token that identifies the read.
        token: u64,
        /// The first index to read.
        from: LogIndex,
        /// The last index to read (inclusive).
        to: LogIndex,
        /// Stop after this many bytes, but read at least one entry.
        bytes_max: usize,
        /// The purpose of the read, which decides whether it is rate-limited.
        whom: FetchFor,
    },
    /// Write entries back into a damaged range of the log, and respond with `Repaired`.
    Repair {
        /// The id of the repair.
        id: u64,
        /// Contiguous entries, starting at the first missing one.
        entries: Vec<Entry>,
    },
    /// Save a checkpoint, and respond with `Checkpointed`. All entries that the checkpoint covers are already durable
    /// in the log. At most one save is in progress at a time.
    Checkpoint(Box<Checkpoint>),
    /// Trim the log so that it starts after the given entry, and delete the files that are no longer needed.
    Trim(Start),
    /// Mark the log on disk so that older releases refuse to open it. Those releases support only feature level 2 (a
    /// cluster-wide format version). The mark must be set before any further write.
    ForbidOlder,
    /// Start a new segment with the next write, so that a trim can delete everything before it. This is only a hint.
    BeginSegment,
    /// Start a segment at each configuration entry of the next write, so that a trim to a marker erases all records
    /// before it.
    BeginSegmentsAtMarkers,
    /// After the earlier writes, find the segments whose records all precede `first`, and respond with `Erasable`.
    FindErasable {
        /// The first offset that is retained.
        first: u64,
    },
    /// Read part of a checkpoint for a snapshot transfer to another member, and respond with `StateRead`.
    ReadState {
        /// The token that identifies the read.
        token: u64,
        /// The index of the checkpoint's last entry.
        index: LogIndex,
        /// The byte offset at which to start.
        at: u64,
        /// The maximum number of bytes to read.
        bytes_max: usize,
    },
    /// Decode a snapshot received from another member, and respond with `StateChecked`.
    CheckState {
        /// The id of the snapshot transfer.
        id: u64,
        /// The complete encoded snapshot.
        bytes: Vec<u8>,
    },
    /// Invalidate all checkpoints, because their state is wrong. No later startup may load them.
    ForgetStates,
    /// Record on disk whether a majority has confirmed the hash of this agent's replicated state. This must be done
    /// before any later checkpoint is saved.
    MarkState {
        /// `false` for a snapshot copied from one member, whose hash no majority has confirmed.
        is_confirmed: bool,
    },
    /// Run one step of `job` on a background thread, throttled like reads for a member that catches up.
    Compact {
        /// The token that identifies the step.
        token: u64,
        /// The job, which `Compacted` returns.
        job: Box<Job>,
    },
}

/// The purpose of a log read. Reads for other members are rate-limited, so that they do not slow down commits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FetchFor {
    /// A read for this agent's own state machines.
    Itself,
    /// A read for a member that is far behind.
    CatchUp,
    /// A read for a member that is repairing its log.
    Repair,
}

/// The reason why a repair failed. The log is unchanged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RepairFailed {
    /// The supplied entries do not match the damaged range.
    Unfit(String),
    /// There is not enough disk space for a copy of the segment.
    NoSpace(String),
}

/// The position at which a log restarts after it is reset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogReset {
    /// The id of the log.
    pub log_id: [u8; 16],
    /// The entry after which the new log starts.
    pub start: Start,
}
