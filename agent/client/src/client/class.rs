//! The classification of errors from which the command line, HTTP and Kafka derive their codes and advice.

use super::error::ClientError;
use quorate_protocol::api::{Code, Conflict, Failure, Reason, Repeat};

/// The cause of an error, whether the client or an agent has detected it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub enum Class {
    Code(Code),
    Unreachable,
    Precondition,
    OtherLog,
    ReusedId,
    Fenced,
    Expired,
    Trimmed,
    Protocol,
}

#[doc(hidden)]
impl ClientError {
    pub fn class(&self) -> Class {
        match self {
            Self::Failed(failure) => Class::Code(failure.code),
            Self::Unreachable { .. } => Class::Unreachable,
            Self::NotAuthorised { .. } => Class::Code(Code::NotAuthorised),
            Self::Invalid { .. } => Class::Code(Code::Invalid),
            Self::Unknown { .. } => Class::Code(Code::Unknown),
            Self::TimedOut { .. } => Class::Code(Code::NoQuorum),
            Self::Corrupt { .. } => Class::Code(Code::Corrupt),
            Self::Conflict { .. } | Self::KeyConflict { .. } => match self.conflict() {
                Some(Conflict::OtherLog { .. }) => Class::OtherLog,
                Some(Conflict::NotHeld { .. }) => Class::Fenced,
                Some(Conflict::ReusedId) => Class::ReusedId,
                _ => Class::Precondition,
            },
            Self::Fenced { .. } | Self::LockLost { .. } => Class::Fenced,
            Self::Expired { .. } => Class::Expired,
            Self::Trimmed { .. } => Class::Trimmed,
            Self::Protocol { .. } => Class::Protocol,
        }
    }

    pub fn has_reason(&self, reason: Reason) -> bool {
        matches!(self, Self::Failed(failure) if reason.details(failure).is_some())
    }

    /// Returns the request's own advice if its outcome is unknown, unless the agent has given more specific advice.
    pub fn advice(&self, repeat: Repeat) -> Option<&'static str> {
        let advice = if let Repeat::Unsafe(check) = repeat { check } else { Reason::CommandInDoubt.hint() };
        (matches!(self, Self::Unknown { .. }) || self.has_reason(Reason::CommandInDoubt)).then_some(advice)
    }

    /// Replaces an agent's general advice with that of the request.
    pub(super) fn advised(self, repeat: Repeat) -> Self {
        match (self.advice(repeat), self) {
            (Some(hint), Self::Failed(failure)) => Self::Failed(Failure { hint: hint.into(), ..failure }),
            (_, error) => error,
        }
    }
}
