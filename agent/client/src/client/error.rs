//! Client errors, including whether the failed request was applied.
//!
//! A write that may have been applied always fails with [`Effect::Unknown`], usually as
//! [`ClientError::Unknown`].

use quorate_certs::CertsError;
use quorate_protocol::api::{Code, Conflict, Effect, Failure, Reason, WriteEffect};
use quorate_protocol::limits::shown;
use quorate_transport::rpc::RpcError;

/// The error of a client request. The message ends with a suggested next step, so a caller that propagates the error
/// with `?` still shows that advice.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.text())]
#[non_exhaustive]
pub enum ClientError {
    /// No agent could be reached in time. The request was not applied.
    Unreachable {
        /// The failure for each address.
        why: String,
    },
    /// The client's identity was rejected. The request was not applied.
    NotAuthorised {
        /// The reason for the rejection, and the agent that gave it.
        why: String,
    },
    /// The client rejected the request without sending it, for example because a record violates a limit.
    Invalid {
        /// The reason why the request is invalid.
        why: String,
    },
    /// The agent responded with an error. [`Failure::effect`] shows whether the request was applied.
    Failed(Failure),
    /// The request was sent but no result arrived, so it may or may not have been applied.
    Unknown {
        /// The reason why no result arrived.
        why: String,
    },
    /// The request timed out, and is safe to retry. It was not applied.
    TimedOut {
        /// The cause of the timeout.
        why: String,
    },
    /// A precondition failed because of another committed write, and nothing was appended. [`conflict`](Self::conflict)
    /// returns the current value.
    Conflict {
        /// A description of the failed precondition.
        what: String,
    },
    /// Another client has taken over this producer or consumer.
    Fenced {
        /// A one-sentence description of the takeover.
        what: String,
        /// Whether the append may have been committed.
        effect: Effect,
    },
    /// The log no longer has any state for this producer or consumer. The log evicts a producer that has been idle for
    /// over a day (by default) while many other producers were active.
    Expired {
        /// A one-sentence description of the expiry.
        what: String,
        /// Whether the append may have been committed.
        effect: Effect,
    },
    /// The next record of a consumer or of a watch of keys was deleted. A consumer cannot continue until it is moved to
    /// another position with a seek. A watch must start again from the current keys.
    Trimmed {
        /// The position of the consumer or watch.
        position: u64,
        /// The first offset that is still available.
        first: u64,
    },
    /// An agent sent corrupt data.
    Corrupt {
        /// A description of the corruption and its source.
        why: String,
    },
    /// An agent violated the protocol.
    Protocol {
        /// A description of the violation.
        why: String,
    },
    /// The condition of a write to a key failed, and nothing was written.
    KeyConflict {
        /// The key.
        key: String,
        /// The key's current revision, or `None` if it does not exist.
        current: Option<u64>,
    },
    /// The client no longer holds this lock, or is about to lose it.
    LockLost {
        /// The lock's name.
        name: String,
        /// The reason why the lock is lost, or is about to be lost.
        why: String,
    },
}

impl ClientError {
    /// Returns the error description and a suggested next step, which may be empty.
    #[must_use]
    pub fn what_and_next(&self) -> [String; 2] {
        [self.what(), self.next_step().into()]
    }

    /// Returns the details if this error is a failed precondition, a reused idempotency key or a log id mismatch.
    #[must_use]
    pub fn conflict(&self) -> Option<Conflict> {
        let Self::Conflict { what } = self else { return None };
        Conflict::decode(what)
    }

    /// Converts the error of a stream that carried no request with an effect.
    pub(super) fn of_stream(error: &RpcError) -> Self {
        let why = error.to_string();
        match error {
            RpcError::Lost(quorate_transport::Reason::Remote(closed))
                if closed.code == quorate_transport::Code::Revoked =>
            {
                Self::NotAuthorised { why }
            }
            _ => Self::Unreachable { why },
        }
    }

    /// Returns the error description without the hint, for messages that add their own.
    #[doc(hidden)]
    pub fn what(&self) -> String {
        match self {
            Self::Unreachable { why } => format!("no agent answers ({why})"),
            Self::NotAuthorised { why } => format!("not authorised ({why})"),
            Self::Invalid { why } => why.clone(),
            Self::Failed(failure) => failure.what.clone(),
            Self::Unknown { why } => format!("the outcome is unknown ({why})"),
            Self::TimedOut { why } => format!("it did not finish in time ({why})"),
            Self::Conflict { what } | Self::Fenced { what, .. } | Self::Expired { what, .. } => what.clone(),
            Self::Trimmed { position, first } => {
                format!("offset {position} is trimmed; the first available offset is {first}")
            }
            Self::Corrupt { why } => format!("damaged data ({why})"),
            Self::Protocol { why } => format!("an agent sent an unexpected response ({why})"),
            Self::KeyConflict { key, current: Some(revision) } => {
                format!("the key {} has the revision {revision}", shown(key))
            }
            Self::KeyConflict { key, current: None } => format!("the key {} does not exist", shown(key)),
            Self::LockLost { name, why } => format!("the lock {} is lost: {why}", shown(name)),
        }
    }

    fn next_step(&self) -> &str {
        match self {
            Self::Unreachable { .. } => "check the addresses, and that an agent is running",
            Self::NotAuthorised { .. } => "use a certificate of this cluster with a role that allows it",
            Self::Invalid { .. } => "",
            Self::Failed(failure) => &failure.hint,
            Self::Unknown { .. } => "check whether it was applied before you repeat it, unless it is idempotent",
            Self::TimedOut { .. } => "retry later; `quorate status` says what is missing",
            Self::Conflict { .. } => match self.conflict() {
                Some(Conflict::OtherLog { .. }) => {
                    "its offsets may refer to different records: choose a new start position"
                }
                Some(Conflict::NotHeld { .. }) => "acquire the lock again",
                Some(Conflict::ReusedId) => "give each write an id of its own",
                _ => "read the records appended since then, and decide again",
            },
            Self::Fenced { .. } => "stop, or open the producer or consumer again to take it back",
            Self::Expired { .. } => "open the producer or consumer again, and continue from its position",
            Self::Trimmed { .. } => {
                "seek the consumer to continue without the deleted records, or list watched keys again"
            }
            Self::Corrupt { .. } => "ask another agent",
            Self::Protocol { .. } => "compare the versions with `quorate members`",
            Self::KeyConflict { .. } => "read the key, and decide again",
            Self::LockLost { .. } => "stop the work that it protects, then acquire it again",
        }
    }

    /// Returns the next step without a claim that nothing was changed.
    #[doc(hidden)]
    pub fn remedy(&self) -> &str {
        let Self::Failed(failure) = self else { return self.next_step() };
        Reason::NoSpaceForKeys.details(failure).unwrap_or(&failure.hint)
    }

    fn text(&self) -> String {
        match self.what_and_next() {
            [what, next] if next.is_empty() => what,
            both => both.join("; "),
        }
    }

    /// Returns `true` if the request is safe to retry, because it was certainly not applied.
    ///
    /// If this returns `false`, only an idempotent request is safe to retry. Read the log before retrying a plain
    /// append, or its records may be duplicated. To check whether a retry can succeed, use [`is_temporary`](Self::is_temporary).
    #[must_use]
    pub fn is_safe_to_repeat(&self) -> bool {
        self.effect() != Effect::Unknown
    }

    /// Returns `true` if the same request may succeed later without intervention, for example after a leader election,
    /// a reconnect or the draining of a queue.
    #[must_use]
    pub fn is_temporary(&self) -> bool {
        match self {
            Self::Unreachable { .. } | Self::TimedOut { .. } | Self::Unknown { .. } => true,
            Self::Failed(failure) => failure.code.is_temporary(),
            Self::NotAuthorised { .. } | Self::Invalid { .. } | Self::Corrupt { .. } | Self::Protocol { .. } => false,
            Self::Conflict { .. } | Self::Fenced { .. } | Self::Expired { .. } | Self::Trimmed { .. } => false,
            Self::KeyConflict { .. } | Self::LockLost { .. } => false,
        }
    }

    /// Returns whether a waiter for a lock or a worker of a group keeps trying. They also outlast a full disk.
    pub(super) fn is_transient(&self) -> bool {
        self.is_temporary() || self.is_no_space()
    }

    pub(super) fn is_no_space(&self) -> bool {
        matches!(self, Self::Failed(Failure { code: Code::NoSpace, .. }))
    }

    /// Returns `true` if the leader received the request, but the condition that it waited for did not occur in time.
    pub(super) fn is_late(&self) -> bool {
        matches!(self, Self::Failed(Failure { code: Code::Late, .. }))
    }

    #[doc(hidden)]
    pub fn is_not_found(&self) -> bool {
        matches!(self, Self::Failed(Failure { code: Code::NotFound, .. }))
    }

    /// Returns this error as the result of a write whose earlier attempts or steps had `effect`. It keeps its cause if
    /// that can have an unknown outcome.
    pub(crate) fn after(self, effect: WriteEffect) -> Self {
        if !effect.is_possible() || self.effect() == Effect::Unknown {
            return self;
        }
        let what = format!("{}, but an earlier attempt may have been applied", self.what());
        let failed =
            |code, hint: &str| Self::Failed(Failure { code, effect: Effect::Unknown, what, hint: hint.into() });
        match self {
            Self::Failed(Failure { code, .. }) => failed(code, self.remedy()),
            Self::NotAuthorised { .. } => failed(Code::NotAuthorised, self.remedy()),
            Self::Fenced { what, .. } => Self::Fenced { what, effect: Effect::Unknown },
            Self::Expired { what, .. } => Self::Expired { what, effect: Effect::Unknown },
            other => Self::Unknown { why: other.what() },
        }
    }

    /// Returns whether the failed request was applied.
    #[must_use]
    pub fn effect(&self) -> Effect {
        match self {
            Self::Failed(failure) => failure.effect,
            Self::Unknown { .. } => Effect::Unknown,
            Self::Conflict { .. } | Self::Trimmed { .. } => Effect::NotApplied,
            Self::KeyConflict { .. } | Self::LockLost { .. } => Effect::NotApplied,
            Self::Fenced { effect, .. } | Self::Expired { effect, .. } => *effect,
            Self::Corrupt { .. } | Self::Protocol { .. } => Effect::Unknown,
            Self::Unreachable { .. } | Self::NotAuthorised { .. } | Self::Invalid { .. } | Self::TimedOut { .. } => {
                Effect::NotApplied
            }
        }
    }
}

pub(super) fn error_from_failure(failure: Failure) -> ClientError {
    match failure.code {
        Code::Unknown => ClientError::Unknown { why: failure.what },
        _ => ClientError::Failed(failure),
    }
}

/// An error in creating a client. No request was sent.
#[derive(Debug, thiserror::Error)]
#[error("{}", self.what_and_next().join("; "))]
#[non_exhaustive]
pub enum StartError {
    /// No address was given.
    NoAddress,
    /// The identity cannot be used for TLS.
    #[error(transparent)]
    Identity(#[from] CertsError),
    /// No UDP socket could be opened.
    Socket(String),
}

impl StartError {
    /// Returns the error description and a suggested next step. `Display` prints both.
    #[must_use]
    pub fn what_and_next(&self) -> [String; 2] {
        match self {
            Self::NoAddress => ["no address of an agent is known".into(), "give at least one".into()],
            Self::Identity(error) => error.what_and_next(),
            Self::Socket(why) => [format!("cannot open a socket ({why})"), "check the limits of this process".into()],
        }
    }
}
