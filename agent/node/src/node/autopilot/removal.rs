//! Rules that remove members from the Raft configuration. A member is removed if it asked to leave, if an operator
//! removed it, or if it belongs to another log. A member is also removed if a new node (the same agent with a new disk)
//! has taken over its name.
//!
//! Gossip alone never causes a removal.

use super::step::Step;
use crate::node::group::{Group, Members};
use quorate_membership::State;
use quorate_raft::{Configuration, Mono, NodeId, mutant};

/// Returns a step that removes a departed member from the Raft group. `known` carries state between ticks: the member
/// whose removal is pending, and the time at which this leader learned of that removal.
pub(super) fn removal(group: &Group<'_>, known: &mut Option<(NodeId, Mono)>) -> Option<Step> {
    if let Some(step) = foreign_learner(group) {
        return Some(step);
    }
    let registry = &group.state.registry;
    let before = &group.status().configuration.voters;
    let has_failed = |n: NodeId| group.host.members.member(n).is_some_and(|m| m.state == State::Failed);
    let must_be_removed = |n: &NodeId| registry.has_departed(*n) || has_failed(*n) && mutant!(RemovedByGossip);
    let (leaving, (voters, learners)) = next_to_remove(group, must_be_removed)?;
    let since = known.filter(|(same, _)| *same == leaving).map_or(group.now.mono, |(_, since)| since);
    *known = Some((leaving, since));
    // A smaller set of voters tolerates fewer failures, so a majority of the remaining voters must be up right now.
    // Count only responses that arrived after the leader learned of the removal. A voter that responded earlier may
    // have been killed since.
    let has_answered = |v: &NodeId| *v == group.host.me || group.has_responded_since(*v, since);
    let responsive = voters.iter().filter(|v| group.is_responsive(**v) && has_answered(v)).count();
    if responsive <= voters.len() / 2 && !mutant!(StepWithoutMajority) {
        return None;
    }
    let how = if registry.is_removed(leaving) {
        "as an operator asked"
    } else if registry.is_forgotten(leaving) {
        "which has failed, as an operator asked"
    } else {
        "which is leaving"
    };
    let mut why = format!("removing {}, {how}", group.name_of(leaving));
    if let Some(successor) = voters.difference(before).next() {
        why += &format!(": {} gets its vote", group.name_of(*successor));
    } else if responsive == voters.len() / 2 + 1 && voters.len() < before.len() {
        why += &format!(": {responsive} of the {} remaining voters have just answered, which is enough", voters.len());
    }
    Some(Step::Change { voters, learners, why })
}

/// Returns the first member that can be removed safely, and the configuration without it.
///
/// One removal may depend on another. A running voter can leave only after a dead one is gone, and a sole voter may need
/// a successor for which the removal of a learner makes room.
fn next_to_remove(group: &Group<'_>, must_be_removed: impl Fn(&NodeId) -> bool) -> Option<(NodeId, Members)> {
    let Configuration { voters, learners, .. } = &group.status().configuration;
    voters.iter().chain(learners).copied().filter(must_be_removed).find_map(|leaving| {
        let members = group.without_or_replaced(leaving).filter(|(voters, _)| group.are_connected(voters))?;
        (!group.leading.signing_key.is_last_source(leaving, &members.0)).then_some((leaving, members))
    })
}

/// Removes a learner that has since joined another log, because it can never catch up with this one.
fn foreign_learner(group: &Group<'_>) -> Option<Step> {
    let Configuration { voters, learners, .. } = &group.status().configuration;
    let foreign = learners.iter().find(|n| group.is_of_another_log(group.host, **n))?;
    let why = format!("removing {}, which belongs to another log", group.name_of(*foreign));
    let learners = learners.iter().copied().filter(|n| n != foreign).collect();
    Some(Step::Change { voters: voters.clone(), learners, why })
}

/// Replaces a voter whose member name was taken over by a new node (the same agent with a new disk). A single change
/// removes the old node and makes the new node a voter. The rule waits until the old node has been silent for
/// `name_hold`.
pub(super) fn superseded(group: &Group<'_>) -> Option<Step> {
    let Configuration { voters, learners, .. } = &group.status().configuration;
    let successor = |old: &NodeId| group.state.registry.superseded_by(*old);
    if let Some(old) = learners.iter().find(|n| successor(n).is_some()) {
        let learners = learners.iter().copied().filter(|n| n != old).collect();
        let why = format!("removing node {old}, the old disk of a learner");
        return Some(Step::Change { voters: voters.clone(), learners, why });
    }
    let is_silent = |n: &&NodeId| group.silent_for(**n) >= group.host.options.name_hold;
    let mut replacements = voters.iter().filter(is_silent).filter_map(|n| Some((*n, successor(n)?)));
    replacements.find_map(|(old, new)| transfer_vote(group, old, new))
}

fn transfer_vote(group: &Group<'_>, old: NodeId, new: NodeId) -> Option<Step> {
    let registry = &group.state.registry;
    let name = group.name_of(new);
    let Configuration { mut voters, mut learners, .. } = group.status().configuration.clone();
    if voters.contains(&new) || registry.has_departed(new) {
        // The new node that took over the member name is already a voter, or has left the cluster. So only remove the
        // old node.
        let (voters, learners) = group.without(old)?;
        return Some(Step::Change { voters, learners, why: format!("removing node {old}, the old disk of {name}") });
    }
    if !learners.remove(&new) || registry.is_draining(new) || !group.is_caught_up(new) {
        return None;
    }
    voters.remove(&old);
    voters.insert(new);
    let why = format!("the new disk of {name} gets the vote of the old one");
    group.is_healthy_majority(&voters).then_some(Step::Change { voters, learners, why })
}
