//! Validates an agent's request to leave permanently. The departure is recorded first, and executed as soon as that is
//! safe.

use super::holders;
use crate::machine::catalog_command::Departure;
use crate::machine::registry::Command;
use crate::node::failures::not_applied;
use crate::node::group::Group;
use crate::node::message::LeaderResponse;
use crate::node::queue::Verdict;
use quorate_protocol::api::{Code, Failure};
use quorate_raft::NodeId;
use std::collections::BTreeSet;

/// Validates a leave request and tracks its progress. `others` are the nodes that requested to leave earlier.
pub(in super::super) fn leave(group: &Group<'_>, node: u64, others: &BTreeSet<NodeId>) -> Verdict {
    if group.state.registry.has_departed(node) {
        let is_done = !group.is_in_configuration(node) && group.status().configuration_committed;
        return Verdict::done_if(is_done, || LeaderResponse::Removed, "the change to be safe");
    }
    if let Err(failure) = may_leave(group, node, others) {
        return Verdict::Refused(failure);
    }
    let depart = || Verdict::Write(Command::Depart { node }, format!("{} asks to leave", group.name_of(node)));
    holders::before_departure(group, node, Departure::Leave).unwrap_or_else(depart)
}

/// Checks that the Raft group stays safe without `node` and without all other nodes that are leaving.
pub(in super::super) fn may_leave(group: &Group<'_>, node: u64, others: &BTreeSet<NodeId>) -> Result<(), Failure> {
    let Some(id) = NodeId::new(node) else { return Ok(()) };
    let is_leaving = |n: &NodeId| *n != id && (group.state.registry.has_departed(n.get()) || others.contains(n));
    let leaving = group.status().configuration.members().into_iter().filter(is_leaving).collect();
    let after = group.after_leaving(&leaving);
    let configuration = &after.status().configuration;
    let is_inside = configuration.voters.contains(&id) || configuration.learners.contains(&id);
    if !is_inside || after.without(id).is_some() {
        return Ok(());
    }
    let (what, hint) = if configuration.voters.len() == 1 {
        ("no other agent has the complete log yet", "wait until a learner has caught up, then leave again")
    } else {
        ("a majority of the remaining voters does not answer", "start them first; `quorate members` shows which")
    };
    Err(not_applied(Code::Refused, what, hint))
}
