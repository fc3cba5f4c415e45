//! Validates an agent's request to leave permanently. The departure is recorded first, and executed as soon as that is
//! safe.

use super::holders;
use crate::machine::catalog_command::Departure;
use crate::machine::registry::Command;
use crate::node::group::Group;
use crate::node::message::LeaderResponse;
use crate::node::queue::Verdict;
use quorate_raft::NodeId;
use std::collections::BTreeSet;
use std::time::Duration;

/// How long a request waits for a link. The leaving agent accepts a refusal only until its first attempt times out.
const LINK_TIMEOUT: Duration = Duration::from_millis(1_500);

/// Validates a leave request and tracks its progress. `others` are the nodes that requested to leave earlier.
pub(in super::super) fn leave(group: &Group<'_>, node: NodeId, others: &BTreeSet<NodeId>) -> Verdict {
    if group.state.registry.has_departed(node) {
        let is_done = !group.is_in_configuration(node) && group.status().configuration_committed;
        return Verdict::done_if(is_done, || LeaderResponse::Removed, "the change to be safe");
    }
    if let Err(verdict) = may_leave(group, node, others) {
        return verdict;
    }
    let depart = || Verdict::Write(Command::Depart { node }, format!("{} asks to leave", group.name_of(node)));
    holders::before_departure(group, node, Departure::Leave).unwrap_or_else(depart)
}

/// Checks that the Raft group stays safe without `node` and without all other nodes that are leaving.
pub(in super::super) fn may_leave(group: &Group<'_>, node: NodeId, others: &BTreeSet<NodeId>) -> Result<(), Verdict> {
    let is_leaving = |n: &NodeId| *n != node && (group.state.registry.has_departed(*n) || others.contains(n));
    let leaving = group.status().configuration.members().into_iter().filter(is_leaving).collect();
    let after = group.after_leaving(&leaving);
    let configuration = &after.status().configuration;
    let is_inside = configuration.voters.contains(&node) || configuration.learners.contains(&node);
    if !is_inside {
        return Ok(());
    }
    if let Some((voters, _)) = after.without(node) {
        let Some(missing) = after.missing_links(&after.down_links_broken_after(LINK_TIMEOUT), &voters) else {
            return Ok(());
        };
        let what = format!("the cluster would not be safe without {}", group.name_of(node));
        return Err(group.link_shortfall(&missing, &what).into());
    }
    let (what, hint) = if configuration.voters.len() == 1 {
        ("no other agent has the complete log yet", "wait until a learner has caught up, then leave again")
    } else {
        ("a majority of the remaining voters does not answer", "start them first; `quorate members` shows which")
    };
    Err(Verdict::refused(what, hint))
}
