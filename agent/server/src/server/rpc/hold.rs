//! Limits how long a request is held while its caller's permissions are pending, and provides the errors that end it.
//!
//! Every new agent lacks the access table until it has heard from a leader. The errors are then those that the node itself
//! returns without a log, so that clients retry or try another agent as they do for any cluster that is forming.

use super::context::Context;
use super::node_request::timeout_of;
use super::tail::errors::no_log;
use quorate_protocol::api::{Code, Effect, Failure, RequestKind, not_applied};
use quorate_protocol::wire::rpc::Request;
use std::time::Duration;
use tokio::time::Instant;

/// The usual limit. A leader sends the table within a round trip.
const HOLD_MAX: Duration = Duration::from_secs(2);

/// Returns the time until which `request` may be held, or its error if it cannot be held any longer.
pub(super) fn deadline(context: &Context, request: &Request, arrived_at: Instant) -> Result<Instant, Failure> {
    if *context.stop.borrow() {
        return Err(stopping(context));
    }
    let is_forming = context.published.borrow().log_id.is_none();
    let limit = match request {
        // The node, too, holds an append while there is no leader, and refuses the other requests at once.
        Request::Append(_) | Request::OnTerms(..) => Duration::MAX,
        _ if is_forming => Duration::ZERO,
        _ => HOLD_MAX,
    };
    match arrived_at + limit.min(timeout_of(request)) {
        deadline if Instant::now() < deadline => Ok(deadline),
        _ if is_forming => Err(not_joined(request)),
        _ => Err(no_table()),
    }
}

fn not_joined(request: &Request) -> Failure {
    let no_quorum = |hint| not_applied(Code::NoQuorum, "this agent does not belong to a log yet", hint);
    match request {
        Request::Tail(_) | Request::TailWithProgress(_) | Request::Records(..) => no_log(),
        Request::Ask(RequestKind::Streams(_) | RequestKind::SavedState) | Request::Bind(_) => {
            not_applied(Code::Unavailable, "this agent has no copy of the log", "ask another agent")
        }
        Request::Append(_) | Request::OnTerms(..) => {
            no_quorum("it was not appended; retry when `quorate status` shows a leader")
        }
        Request::Ask(_) => no_quorum("retry when `quorate status` shows a leader"),
    }
}

/// Returns the error of an agent that belongs to a log, but lacks the table.
pub(super) fn no_table() -> Failure {
    let what = "this agent serves no records or keys until a leader has sent it the access table";
    not_applied(Code::Unavailable, what, "ask another agent, or retry when `quorate status` shows a leader")
}

/// Returns the error for a request that a stopping agent has not passed to its node.
pub(super) fn stopping(context: &Context) -> Failure {
    Failure { effect: Effect::NotApplied, ..context.stop_reason() }
}
