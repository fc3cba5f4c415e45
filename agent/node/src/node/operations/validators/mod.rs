//! The validators for pending operations, one file per kind. Each decides whether an operation is allowed, whether it
//! is complete, and what must be proposed for it.
//!
//! A command that would leave the Raft group unsafe is never proposed, and an operation is reported as complete only
//! after it has taken effect.

pub(super) mod drain;
pub(super) mod forget;
mod holders;
pub(super) mod kafka;
pub(super) mod leave;
pub(super) mod rebuild;
pub(super) mod remove;
pub(super) mod retirement;
pub(super) mod roles;
pub(super) mod settings;
mod topic_holders;
pub(super) mod topics;

use crate::node::group::Group;
use crate::node::queue::Verdict;
use quorate_protocol::limits::printable;
use quorate_raft::NodeId;

/// Rejects an operation on an agent that no leader has admitted yet.
fn not_admitted(group: &Group<'_>, name: &str, node: NodeId) -> Verdict {
    let name = printable(name);
    let what = match group.leading.not_admitted.get(&node) {
        Some(why) => format!("{name} is not admitted: {why}"),
        None => format!("{name} is not a member of the log yet"),
    };
    Verdict::refused(what, "wait until `quorate members` shows it as voter or learner")
}

/// Rejects an operation that would give a light agent a role in the Raft group.
fn light_has_no_role(name: &str) -> Verdict {
    let what = format!("{} is a light agent, which never stores the log or votes", printable(name));
    Verdict::refused(what, "name another agent; `quorate members` shows which are light")
}
