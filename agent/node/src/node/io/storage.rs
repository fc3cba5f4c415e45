//! The inputs and outputs of the storage of one log: its entries and its checkpoints.

use quorate_raft::wal::Start;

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
    NoRoom(String),
}

/// The position at which a log restarts after it is reset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogReset {
    /// The id of the log.
    pub log_id: [u8; 16],
    /// The entry after which the new log starts.
    pub start: Start,
}
