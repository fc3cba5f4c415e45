//! The reasons for a process to exit or to fail at startup.
//!
//! `lifecycle` decides whether an exit is legitimate, based on the faults injected into the machine.

use quorate_raft::wal;

/// The reason a process exited or failed to start.
#[derive(Debug)]
pub(super) enum ExitReason {
    /// The write-ahead log returned an error.
    Log(wal::Error),
    /// The bootstrap vote file cannot be decoded.
    BootstrapFile(String),
    /// Data that should be in the log is missing.
    DataLost(String),
    /// A checkpoint differs from a replay of the log.
    WrongCheckpoint(String),
    /// A node option is invalid.
    Options(String),
}
