//! The errors of a replica.

use crate::client::{ClientError, Conflict};

/// The error of a call to a [`Machine`](super::Machine).
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A request to the cluster failed. [`ClientError::effect`] shows whether a command may be in the log.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// The command is in the log, but every replica skips it.
    #[error("the command at offset {offset} was not applied: {reason}")]
    Rejected {
        /// The command's offset.
        offset: u64,
        /// Why replicas skip it.
        reason: Rejection,
    },
    /// The command is in the log and takes effect once, but this replica did not see its output. It has loaded a later
    /// snapshot, or it is too far behind.
    #[error(
        "the command at offset {offset} is committed, but its output is unknown; read the state, or use `submit_once`"
    )]
    OutputUnknown {
        /// The command's offset.
        offset: u64,
    },
    /// The replica has stopped, or could not start. Nothing was sent.
    #[error(transparent)]
    Stopped(#[from] StopReason),
    /// The replica stopped after the command was sent. Other replicas may apply it.
    #[error("the command may be in the log, but the replica has stopped: {0}")]
    Interrupted(StopReason),
    /// No snapshot was written.
    #[error("no snapshot was written: {why}")]
    Snapshot {
        /// The cause.
        why: String,
    },
}

impl Error {
    /// Returns `true` if the command certainly has no effect, so that [`submit`](super::Machine::submit) can be called
    /// again. [`submit_once`](super::Machine::submit_once) can be repeated after any error.
    #[must_use]
    pub fn is_safe_to_repeat(&self) -> bool {
        match self {
            Self::Client(error) => error.is_safe_to_repeat(),
            Self::Rejected { .. } | Self::Stopped(_) | Self::Snapshot { .. } => true,
            Self::OutputUnknown { .. } | Self::Interrupted(_) => false,
        }
    }

    /// Returns `true` if the same call may succeed later without intervention, for example after a leader election.
    #[must_use]
    pub fn is_temporary(&self) -> bool {
        match self {
            Self::Client(error) => error.is_temporary(),
            Self::OutputUnknown { .. } | Self::Rejected { reason: Rejection::TooManyIds, .. } => true,
            Self::Rejected { .. } | Self::Stopped(_) | Self::Interrupted(_) | Self::Snapshot { .. } => false,
        }
    }
}

/// The reason why replicas skip a command.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Rejection {
    /// The record is not a command of the active version.
    #[error("it cannot be decoded ({why}); check that the command survives a round trip through JSON")]
    Undecodable {
        /// The decoder's error.
        why: String,
    },
    /// The command belongs to a version that is not active yet.
    #[error("it needs version {needed}, but version {active} is active; upgrade all replicas, then call `activate`")]
    Inactive {
        /// The version that introduced the command.
        needed: u32,
        /// The active version.
        active: u32,
    },
    /// The command has a new id, and the table of ids is full.
    #[error("the table of ids is full; retry when older ids have expired, or change `id_limits` in a new version")]
    TooManyIds,
}

/// The reason why a replica has stopped for good. Open the machine again once the cause is removed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum StopReason {
    /// The machine panicked, usually while it applied a command.
    #[error(
        "the machine panicked at offset {offset} ({message}); correct the program, which then applies this command"
    )]
    Panicked {
        /// The command's offset, or the replica's position if the panic was outside a command.
        offset: u64,
        /// The panic message.
        message: String,
    },
    /// This replica's results differ from those of another replica. Either of them may be the faulty one.
    #[error(
        "this replica has diverged at offset {offset}: {detail}; the usual causes are a clock, the order of a `HashMap`, \
         floating-point functions, a field that snapshots omit, and changed code without a new version; correct the \
         program, then run `quorate machine accept`"
    )]
    Diverged {
        /// The offset of the event or snapshot that differs.
        offset: u64,
        /// A description of the difference.
        detail: String,
    },
    /// A version is active that this program does not implement.
    #[error("version {active} is active at offset {offset}, but this program supports only {supported}; upgrade it")]
    TooOld {
        /// The offset of the activation, or of a snapshot after it.
        offset: u64,
        /// The active version.
        active: u32,
        /// The program's [`VERSION`](super::StateMachine::VERSION).
        supported: u32,
    },
    /// This program cannot decode a command that another one has submitted.
    #[error(
        "the command at offset {offset} was acknowledged, but this program cannot apply it ({why}); make the command \
         type accept it, for example with `#[serde(default)]`, or discard it with `quorate machine accept`"
    )]
    Undecodable {
        /// The command's offset.
        offset: u64,
        /// The decoder's error.
        why: String,
    },
    /// The newest snapshot cannot be loaded.
    #[error("the snapshot at offset {offset} cannot be loaded ({why}); check the machine's name, type and `load`")]
    BadSnapshot {
        /// The offset of the snapshot's last record.
        offset: u64,
        /// The cause.
        why: String,
    },
    /// A record that the replica needs is not in the log, and no snapshot covers it.
    #[error(
        "record {expected} of the stream {stream} is no longer in the log; restore a backup, or open the machine with \
         `start_at_end` to begin with an empty state"
    )]
    Gap {
        /// The stream's name.
        stream: String,
        /// The number of the missing record.
        expected: u64,
    },
    /// An operator has dropped the machine.
    #[error("the machine was dropped; open it with `start_at_end` to begin with an empty state")]
    Dropped,
    /// The cluster serves another log than the one that the replica has read.
    #[error("the log was restored or replaced, so this replica's state is obsolete; open the machine again")]
    OtherLog,
    /// The replica cannot read the log, for example because its certificate was rejected, its client closed, or its
    /// runtime shut down.
    #[error("the replica cannot read the log: {0}")]
    Unreadable(ClientError),
}

/// A published event, a snapshot or an acknowledged command that a program does not reproduce.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("at offset {offset}: {detail}")]
#[non_exhaustive]
pub struct Difference {
    /// The offset of the event, snapshot or command.
    pub offset: u64,
    /// A description of the difference.
    pub detail: String,
}

impl From<ClientError> for StopReason {
    fn from(error: ClientError) -> Self {
        match error.conflict() {
            Some(Conflict::OtherLog { .. }) => Self::OtherLog,
            _ => Self::Unreadable(error),
        }
    }
}

/// Converts a permanent error of a replica's own request.
pub(super) fn stop_reason(error: Error) -> StopReason {
    match error {
        Error::Stopped(reason) | Error::Interrupted(reason) => reason,
        Error::Client(error) => error.into(),
        other => StopReason::Unreadable(ClientError::Invalid { why: other.to_string() }),
    }
}

/// Runs a user's code, and returns the message if it panics.
pub(super) fn catch_panic<T>(run: impl FnOnce() -> T) -> Result<T, String> {
    std::panic::catch_unwind(std::panic::AssertUnwindSafe(run)).map_err(|payload| {
        let text = payload.downcast_ref::<&str>().copied().or(payload.downcast_ref::<String>().map(String::as_str));
        text.unwrap_or("no message").to_owned()
    })
}
