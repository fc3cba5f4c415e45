//! Failure responses shared by several components of the node.

use quorate_protocol::api::{Code, Effect, Failure, Reason};
use std::time::Duration;

pub(crate) use quorate_protocol::api::not_applied;

/// How long an append or an operator's command waits for this agent to have a leader. The client then retries it, possibly
/// through an agent that has one. The refusal also frees the memory that a client's requests to all shards share.
pub(crate) const LEADER_TIMEOUT: Duration = Duration::from_secs(1);

/// The hint that explains how a removed agent can rejoin.
pub(crate) const REJOIN_HINT: &str = "start it with a fresh data directory to join as a new node";

/// Refuses a request that the `match` which should serve it does not list.
#[cold]
pub(crate) fn unlisted_variant() -> Failure {
    not_applied(Code::Refused, "this agent does not support the request", "report this as a bug")
}

/// The hint for an idempotent command that has an unknown outcome.
pub(crate) const REPEAT_HINT: &str = Reason::CommandInDoubt.hint();

/// The hint for a command that is not idempotent and has an unknown outcome.
pub(crate) const QUERY_BEFORE_RETRY: &str = "query the state before you repeat the command";

pub(crate) fn not_leading() -> Failure {
    not_applied(Code::NoQuorum, "this agent is not the leader", "")
}

/// Builds the failure for a request to remove a member that has timed out. The removal is recorded, or about to be
/// recorded, but has not finished.
pub(crate) fn still_pending() -> Failure {
    unknown_outcome("the removal did not finish in time", "it continues by itself as soon as it is safe")
}

/// Returns the failure of a request that may or may not take effect.
pub(crate) fn unknown_outcome(what: &str, hint: &str) -> Failure {
    Failure { code: Code::NoQuorum, effect: Effect::Unknown, what: what.into(), hint: hint.into() }
}

/// Returns the timeout failure for a request whose log entry may still be committed. `disks_full` is the error with
/// which the leader currently rejects appends for lack of disk space, if any.
pub(crate) fn not_committed(disks_full: Option<&Failure>, subject: &str) -> Failure {
    let (cause, hint) = match disks_full {
        Some(refusal) => (refusal.what.as_str(), "free some space on the full disks, then repeat the command"),
        None => ("no majority of the voters has stored it", "check `quorate status`, then repeat the command"),
    };
    unknown_outcome(&format!("{subject} was not committed in time: {cause}"), hint)
}

/// Returns the failure of a `remove` or `leave` that was cancelled while replicas moved.
pub(crate) fn departure_cancelled() -> Failure {
    let what = "an operator has cancelled the departure with `quorate drain --undo`";
    not_applied(Code::Conflict, what, "the agent stays a member")
}

/// Returns the error for opening, or appending through, a producer whose epoch is fenced.
pub(crate) fn older_epoch() -> Failure {
    not_applied(Code::Conflict, "this producer has begun a newer epoch", "continue in that epoch")
}
