//! Why a request failed, and, what a caller needs most, whether it changed anything.
//!
//! It never guesses: what may have been applied is [`ClientError::Unknown`].

use crate::api::{Code, Effect, Failure};
use quorate_certs::CertsError;

/// What went wrong with a request.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ClientError {
    /// No agent could be reached in time. Nothing was applied.
    #[error("no agent answers ({why})")]
    Unreachable {
        /// Per address, what happened.
        why: String,
    },
    /// This identity is refused. Nothing was applied.
    #[error("not authorised ({why})")]
    NotAuthorised {
        /// By whom and why.
        why: String,
    },
    /// A record breaks a limit; nothing was sent.
    #[error("{why}")]
    Invalid {
        /// Which limit.
        why: String,
    },
    /// The agent answered that it failed. [`Failure::effect`] says whether anything was changed.
    #[error("{0}")]
    Failed(Failure),
    /// It was sent, and no answer came: nobody can say whether it was applied.
    #[error("the outcome is unknown ({why})")]
    Unknown {
        /// What happened to the answer.
        why: String,
    },
    /// The time was over before it was applied; surely nothing was.
    #[error("it did not finish in time ({why})")]
    TimedOut {
        /// What it was waiting for.
        why: String,
    },
    /// What the append expected of the log does not hold: something else was written before, and stands. Nothing was appended.
    #[error("{what}")]
    Conflict {
        /// What does not hold.
        what: String,
    },
    /// Somebody else has taken the name of this producer.
    #[error("{what}")]
    Fenced {
        /// In one sentence.
        what: String,
        /// May the append stand in the log?
        effect: Effect,
    },
    /// The log has forgotten this producer: it was silent for more than a day, and many others were not.
    #[error("{what}")]
    Expired {
        /// In one sentence.
        what: String,
        /// May the append stand in the log?
        effect: Effect,
    },
    /// The next record of a consumer is gone. It goes on only after a seek.
    #[error("offset {position} is trimmed; the first record has {first}")]
    Trimmed {
        /// Where the consumer is.
        position: u64,
        /// The first offset from which it can read.
        first: u64,
    },
    /// Bytes that are not what was written.
    #[error("damaged data ({why})")]
    Corrupt {
        /// What and from whom.
        why: String,
    },
    /// An agent that does not keep to the protocol.
    #[error("an agent gave an unexpected answer ({why})")]
    Protocol {
        /// What.
        why: String,
    },
}

impl ClientError {
    /// Is it safe to send the same request again, because this one surely changed nothing? If not, it may have been applied:
    /// read the log before you repeat an append, or it may stand there twice.
    ///
    /// This says nothing about whether a repetition helps: see [`is_temporary`](Self::is_temporary).
    #[must_use]
    pub fn is_safe_to_repeat(&self) -> bool {
        self.effect() != Effect::Unknown
    }

    /// May the same request succeed a moment later, although nobody changes anything: another leader is elected, a connection
    /// comes back, a queue has room?
    #[must_use]
    pub fn is_temporary(&self) -> bool {
        match self {
            Self::Unreachable { .. } | Self::TimedOut { .. } | Self::Unknown { .. } => true,
            // What came too late now may be there next time.
            Self::Failed(failure) => may_pass(failure.code) || failure.code == Code::Late,
            Self::NotAuthorised { .. } | Self::Invalid { .. } | Self::Corrupt { .. } | Self::Protocol { .. } => false,
            Self::Conflict { .. } | Self::Fenced { .. } | Self::Expired { .. } | Self::Trimmed { .. } => false,
        }
    }

    pub(crate) fn is_not_found(&self) -> bool {
        matches!(self, Self::Failed(Failure { code: Code::NotFound, .. }))
    }

    /// Did the request change anything?
    #[must_use]
    pub fn effect(&self) -> Effect {
        match self {
            Self::Failed(failure) => failure.effect,
            Self::Unknown { .. } => Effect::Unknown,
            Self::Conflict { .. } | Self::Trimmed { .. } => Effect::NotApplied,
            Self::Fenced { effect, .. } | Self::Expired { effect, .. } => *effect,
            Self::Corrupt { .. } | Self::Protocol { .. } => Effect::Unknown,
            Self::Unreachable { .. } | Self::NotAuthorised { .. } | Self::Invalid { .. } | Self::TimedOut { .. } => {
                Effect::NotApplied
            }
        }
    }
}

/// May the same request succeed a moment later, or at another agent?
pub(crate) fn may_pass(code: Code) -> bool {
    match code {
        Code::NoQuorum | Code::Busy | Code::Unavailable => true,
        Code::Unknown
        | Code::NotAuthorised
        | Code::Invalid
        | Code::NotFound
        | Code::Refused
        | Code::Conflict
        | Code::Corrupt
        // It has been waited for already.
        | Code::Late
        // It may pass when a person has made room: nobody is kept waiting for that.
        | Code::NoSpace => false,
    }
}

/// Why a client cannot even start. Nothing was sent.
#[derive(Debug, thiserror::Error)]
#[error("{}", self.what_and_next().join("; "))]
#[non_exhaustive]
pub enum StartError {
    /// No address was given.
    NoAddress,
    /// The identity cannot be used for TLS.
    #[error(transparent)]
    Identity(#[from] CertsError),
    /// No UDP socket could be had.
    Socket(String),
}

impl StartError {
    /// What went wrong, and what to do next. The text of the error is both.
    #[must_use]
    pub fn what_and_next(&self) -> [String; 2] {
        match self {
            Self::NoAddress => ["no address of an agent is known".into(), "give at least one".into()],
            Self::Identity(error) => error.what_and_next(),
            Self::Socket(why) => [format!("cannot open a socket ({why})"), "check the limits of this process".into()],
        }
    }
}
