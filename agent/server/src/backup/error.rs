//! The errors of creating a backup.

use quorate_client::client::ClientError;
use std::io;

/// The reason why a backup could not be created.
#[derive(Debug)]
#[doc(hidden)]
pub enum CreateError {
    /// The agent has not joined a log yet.
    NoLog,
    /// The backup to continue belongs to the log `previous`, but the agent serves the log `current`.
    DifferentLog { previous: [u8; 16], current: [u8; 16] },
    /// The backup must start at offset `from`, but the first available offset is `first`.
    Trimmed { from: u64, first: u64 },
    /// The leader rejected the retention hold, because the records to protect were already trimmed.
    HoldTrimmed(ClientError),
    /// The request to protect the records from deletion (the retention hold) failed, for a reason other than that they
    /// were already trimmed.
    Hold(ClientError),
    /// The task that protects the records from deletion (by acquiring a retention hold) ended without a result.
    HoldTask(tokio::sync::oneshot::error::RecvError),
    /// A read from the cluster failed.
    Read(ClientError),
    /// The agent returned no checkpoint that matches its log.
    UnusableState,
    /// The agent stopped sending records before offset `end`.
    Incomplete { end: u64 },
    /// The destination could not be written.
    Write(io::Error),
    /// A round of compaction has replaced records that the backup needs.
    Compacted,
}
