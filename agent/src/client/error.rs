//! Why a request failed, and, what a caller needs most, whether it changed anything.
//!
//! It never guesses: what may have been applied is [`ClientError::Unknown`].

use crate::api::{Code, Conflict, Effect, Failure};
use quorate_certs::CertsError;

/// What went wrong with a request. Its text ends with the next step, so that `?` does not lose it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.text())]
#[non_exhaustive]
pub enum ClientError {
    /// No agent could be reached in time. Nothing was applied.
    Unreachable {
        /// Per address, what happened.
        why: String,
    },
    /// This identity is refused. Nothing was applied.
    NotAuthorised {
        /// By whom and why.
        why: String,
    },
    /// A record breaks a limit; nothing was sent.
    Invalid {
        /// Which limit.
        why: String,
    },
    /// The agent answered that it failed. [`Failure::effect`] says whether anything was changed.
    Failed(Failure),
    /// It was sent, and no answer came: nobody can say whether it was applied.
    Unknown {
        /// What happened to the answer.
        why: String,
    },
    /// The time was over before it was applied; surely nothing was.
    TimedOut {
        /// What it was waiting for.
        why: String,
    },
    /// What the append expected of the log does not hold: something else was written before, and stands. Nothing was appended.
    /// [`conflict`](Self::conflict) returns the current value.
    Conflict {
        /// What does not hold.
        what: String,
    },
    /// Somebody else has taken the name of this producer.
    Fenced {
        /// In one sentence.
        what: String,
        /// May the append stand in the log?
        effect: Effect,
    },
    /// The log has forgotten this producer: it was silent for more than a day, and many others were not.
    Expired {
        /// In one sentence.
        what: String,
        /// May the append stand in the log?
        effect: Effect,
    },
    /// The next record of a consumer is gone. It goes on only after a seek.
    Trimmed {
        /// Where the consumer is.
        position: u64,
        /// The first offset from which it can read.
        first: u64,
    },
    /// Bytes that are not what was written.
    Corrupt {
        /// What and from whom.
        why: String,
    },
    /// An agent that does not keep to the protocol.
    Protocol {
        /// What.
        why: String,
    },
}

impl ClientError {
    /// Returns what went wrong, and what to do next. The second part may be empty.
    #[must_use]
    pub fn what_and_next(&self) -> [String; 2] {
        [self.what(), self.next_step().into()]
    }

    /// Returns the condition that failed and the current value, if this is a conflict with a condition or with another log.
    #[must_use]
    pub fn conflict(&self) -> Option<Conflict> {
        let Self::Conflict { what } = self else { return None };
        Conflict::decode(what)
    }

    /// What went wrong, for messages that give a next step of their own.
    pub(crate) fn what(&self) -> String {
        match self {
            Self::Unreachable { why } => format!("no agent answers ({why})"),
            Self::NotAuthorised { why } => format!("not authorised ({why})"),
            Self::Invalid { why } => why.clone(),
            Self::Failed(failure) => failure.what.clone(),
            Self::Unknown { why } => format!("the outcome is unknown ({why})"),
            Self::TimedOut { why } => format!("it did not finish in time ({why})"),
            Self::Conflict { what } | Self::Fenced { what, .. } | Self::Expired { what, .. } => what.clone(),
            Self::Trimmed { position, first } => format!("offset {position} is trimmed; the first record has {first}"),
            Self::Corrupt { why } => format!("damaged data ({why})"),
            Self::Protocol { why } => format!("an agent gave an unexpected answer ({why})"),
        }
    }

    fn next_step(&self) -> &str {
        match self {
            Self::Unreachable { .. } => "check the addresses, and that an agent runs",
            Self::NotAuthorised { .. } => "use a certificate of this cluster with a role that allows it",
            Self::Invalid { .. } => "",
            Self::Failed(failure) => &failure.hint,
            Self::Unknown { .. } => "check whether it was applied before you repeat it, unless it is idempotent",
            Self::TimedOut { .. } => "retry later; `quorate status` says what is missing",
            Self::Conflict { .. } => match self.conflict() {
                Some(Conflict::OtherLog { .. }) => "its offsets may be other records: choose a new start",
                _ => "read what was written since, and decide again",
            },
            Self::Fenced { .. } => "stop, or open the producer or consumer again to take it back",
            Self::Expired { .. } => "open the producer or consumer again, and continue from its position",
            Self::Trimmed { .. } => "seek the consumer to continue without the deleted records",
            Self::Corrupt { .. } => "ask another agent",
            Self::Protocol { .. } => "compare the versions with `quorate members`",
        }
    }

    fn text(&self) -> String {
        match self.what_and_next() {
            [what, next] if next.is_empty() => what,
            both => both.join("; "),
        }
    }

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
