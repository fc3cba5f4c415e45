//! A request that is pending on the leader, and the results of validating it.

use crate::machine::access::{AccessChange, AccessCommand, Rejection};
use crate::node::context::Requester;
use crate::node::failures::not_applied;
use crate::node::group::Group;
use quorate_protocol::access::{AccessRequest, AccessResponse};
use quorate_protocol::api::{Code, Failure};
use quorate_raft::Mono;

/// A request that the leader has not answered yet.
#[derive(Debug)]
pub(super) struct Pending {
    pub(super) requester: Requester,
    pub(super) since: Mono,
    pub(super) deadline: Mono,
    /// The name of the client or agent that sent it.
    pub(super) caller: String,
    pub(super) request: AccessRequest,
    /// Whether its command may have been written to the log.
    pub(super) is_proposed: bool,
    /// Whether this leader has tried to transfer leadership for it.
    pub(super) has_transferred: bool,
    /// The version of the table in which the leader first found it applied, and when.
    pub(super) applied: Option<(u64, Mono)>,
    /// For a revocation, the number of credentials that it covers in that version.
    pub(super) revoked_count: usize,
    /// What it waited for at its last validation. Completes the phrase "waiting for".
    pub(super) waiting_for: String,
}

/// The result of validating a request against the applied state.
#[derive(Debug)]
pub(super) enum Verdict {
    /// The response can be sent.
    Done(AccessResponse),
    /// The table has the requested change. The response is sent once the other agents have it too.
    Applied(AccessResponse),
    Refused(Failure),
    /// This change must be proposed. The string describes it for operators.
    Write(AccessChange, String),
    /// The open authority must be rotated.
    Rotate,
    /// Leadership must be transferred to another voter first.
    TransferFirst,
    /// The string completes the phrase "waiting for".
    Wait(String),
}

/// Returns the leader's time in Unix seconds.
pub(super) fn unix_time(group: &Group<'_>) -> i64 {
    group.cluster_time(group.host, group.now).0.div_euclid(1_000_000)
}

pub(super) fn change(group: &Group<'_>, by: &str, command: AccessCommand) -> AccessChange {
    AccessChange { by: by.to_owned(), now: unix_time(group), command }
}

/// Returns the error for a rejected command.
pub(super) fn rejected(rejection: &Rejection) -> Failure {
    let (code, hint) = match rejection {
        Rejection::Invalid(_) => (Code::Invalid, ""),
        Rejection::Full => (Code::Refused, "remove grants or revoke credentials; `quorate access list` shows them"),
        Rejection::TooManyRevocations => (Code::Refused, "retry when some revoked credentials have expired"),
        Rejection::OutsideAuthority => (Code::Refused, "issue certificates with that authority: `quorate certs issue`"),
        Rejection::OtherAuthority => (Code::Conflict, "repeat the command"),
        Rejection::Unknown => (Code::NotFound, "`quorate access list` shows the keys and tokens"),
        Rejection::Revoked | Rejection::Expired | Rejection::Used | Rejection::AlreadyRenewed => {
            (Code::NotAuthorised, "ask an admin for a new token: `quorate token create`")
        }
        Rejection::Duplicate => (Code::Conflict, "generate a new key"),
        Rejection::TooEarly => (Code::Refused, "keep using the present certificate"),
    };
    not_applied(code, rejection.to_string(), hint)
}
