//! A request about the access table that is pending on the leader, and the parts of its verdict.

use crate::machine::access::{AccessChange, AccessCommand, Rejection};
use crate::machine::registry::Command;
use crate::node::failures::not_applied;
use crate::node::group::Group;
use crate::node::queue;
use crate::node::replica::confirmations::Confirmation;
use quorate_protocol::access::{AccessRequest, AccessResponse};
use quorate_protocol::api::{Code, Failure};
use quorate_raft::Mono;

pub(super) type Pending = queue::Pending<Request>;
pub(super) type Verdict = queue::Verdict<AccessResponse>;

/// A request about the access table, and its progress.
#[derive(Debug)]
pub(super) struct Request {
    pub(super) kind: AccessRequest,
    /// The name of the client or agent that sent it.
    pub(super) caller: String,
    pub(super) confirmation: Confirmation,
    /// The version of the table in which the leader first found it applied, and when.
    pub(super) applied: Option<(u64, Mono)>,
    /// For a revocation, the number of credentials that it covers in that version.
    pub(super) revoked_count: usize,
}

/// Returns the verdict that `change` must be proposed. `why` describes it for operators.
pub(super) fn write<R>(change: AccessChange, why: String) -> queue::Verdict<R> {
    queue::Verdict::Write(Command::Access(Box::new(change)), why)
}

/// Returns the leader's time in Unix seconds.
pub(super) fn unix_time(group: &Group<'_>) -> i64 {
    group.cluster_time(group.host, group.now).0.div_euclid(1_000_000)
}

pub(super) fn change(group: &Group<'_>, by: &str, command: AccessCommand) -> AccessChange {
    AccessChange { by: by.to_owned(), now: unix_time(group), command }
}

/// Returns whether `change` would change the applied table, or why it cannot be applied.
pub(super) fn check(group: &Group<'_>, change: &AccessChange) -> Result<bool, Rejection> {
    group.state.access.check(change, group.state.registry.level())
}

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
