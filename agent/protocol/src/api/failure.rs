//! The error that an agent returns for a failed request.

use serde::{Deserialize, Serialize};

/// A machine-readable error code for a failed request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Code {
    /// The leader is unknown or has no quorum.
    NoQuorum,
    /// The request was proposed to the log, but it is unknown whether it will be committed.
    Unknown,
    /// The role in the client's certificate does not permit the request.
    NotAuthorised,
    /// A record, batch or name violates a limit.
    Invalid,
    /// Too many requests are pending. Retry later.
    Busy,
    /// The offset was trimmed, or the member is unknown.
    NotFound,
    /// The request was refused, for example because it would endanger the cluster.
    Refused,
    /// The request conflicts with a concurrent change.
    Conflict,
    /// This agent cannot serve the request now: it has no log yet, is stopping or has halted.
    Unavailable,
    /// This agent's disk holds corrupt data.
    Corrupt,
    /// The disks that would store the data are nearly full. Retry after freeing space.
    NoSpace,
    /// The request timed out while waiting for a condition.
    Late,
}

impl Code {
    /// Returns `true` if a request that failed with this code may succeed shortly afterwards or at another agent.
    #[doc(hidden)]
    pub fn is_retryable(self) -> bool {
        match self {
            Self::NoQuorum | Self::Busy | Self::Unavailable => true,
            Self::Unknown
            | Self::NotAuthorised
            | Self::Invalid
            | Self::NotFound
            | Self::Refused
            | Self::Conflict
            | Self::Corrupt
            // `Late` is not retried, because the agent has already waited for the request's whole timeout.
            | Self::Late
            // `NoSpace` is not retried, because an operator must free disk space first.
            | Self::NoSpace => false,
        }
    }

    /// Returns `true` if a request that failed with this code may succeed later without intervention.
    #[doc(hidden)]
    pub fn is_temporary(self) -> bool {
        // The condition that a `Late` request waited for may hold by the next attempt.
        self.is_retryable() || self == Self::Late
    }
}

/// Whether a failed request was applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Effect {
    /// The request was certainly not applied, so it is safe to retry.
    NotApplied,
    /// The request may or may not have been applied.
    Unknown,
    /// The request is read-only.
    None,
}

/// How far a write has got. It only rises, so that no later attempt or step can report the write as not applied.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum WriteEffect {
    /// Nothing has changed, and nothing will.
    #[default]
    NotApplied,
    /// The write may have been applied, or may still be.
    Unknown,
    /// At least a part of the write is applied.
    Applied,
}

impl WriteEffect {
    /// Replaces the effect with `to` if that is later in the order `NotApplied`, `Unknown`, `Applied`.
    pub fn raise(&mut self, to: Self) {
        *self = to.max(*self);
    }

    /// Returns whether anything may have changed.
    pub fn is_possible(self) -> bool {
        self != Self::NotApplied
    }

    /// Returns `failure` as the result of a write with this effect. A partial result is reported as unknown.
    pub fn report(self, failure: Failure) -> Failure {
        if self.is_possible() { Failure { effect: Effect::Unknown, ..failure } } else { failure }
    }
}

impl From<Effect> for WriteEffect {
    fn from(effect: Effect) -> Self {
        match effect {
            Effect::Unknown => Self::Unknown,
            Effect::NotApplied | Effect::None => Self::NotApplied,
        }
    }
}

/// The code and the effect on the wire of a trim that has deleted some records and then stopped. Clients report an
/// unknown effect. Leaders and clients of 0.1.5 use this pair.
pub const PARTIAL_TRIM: (Code, Effect) = (Code::Conflict, Effect::None);

/// An error response from an agent. It is displayed as `what`, followed by `hint`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{what}{}{hint}", if .hint.is_empty() { "" } else { "; " })]
pub struct Failure {
    /// The machine-readable error code.
    pub code: Code,
    /// Whether the request was applied.
    pub effect: Effect,
    /// A one-sentence description of the error and its cause.
    pub what: String,
    /// A suggested next step. May be empty.
    pub hint: String,
}

/// Builds a failure for a request that had no effect and can be retried safely.
pub fn not_applied(code: Code, what: impl Into<String>, hint: impl Into<String>) -> Failure {
    Failure { code, effect: Effect::NotApplied, what: what.into(), hint: hint.into() }
}

/// Creates the failure of a request that changes nothing.
pub fn read_failed(code: Code, what: impl Into<String>, hint: impl Into<String>) -> Failure {
    Failure { effect: Effect::None, ..not_applied(code, what, hint) }
}
