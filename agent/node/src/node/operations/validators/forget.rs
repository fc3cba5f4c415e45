//! Validates the `forget` command, with which an operator permanently removes all failed nodes with a given name. The
//! command is rejected for a live agent.

use crate::machine::registry::Command;
use crate::node::group::Group;
use crate::node::host::MemberId;
use crate::node::message::LeaderResponse;
use crate::node::queue::Verdict;
use quorate_membership::State;
use quorate_protocol::api::Failure;
use quorate_protocol::limits::printable;
use quorate_raft::NodeId;
use std::collections::BTreeSet;
use std::time::Duration;

/// A node can be forgotten (permanently removed) only after the leader has received nothing from it for this long,
/// whatever gossip reports. The value is ten times the maximum election timeout.
const SILENCE: Duration = Duration::from_secs(5);

/// Returns the nodes with this name that `quorate forget` has not removed yet, from both the member registry and
/// gossip. A namesake that waits for the name is not among them.
pub(in super::super) fn nodes_named(group: &Group<'_>, name: &str) -> BTreeSet<NodeId> {
    let registry = &group.state.registry;
    let listed = group.host.members.members().filter(|m| m.name == name).map(|m| m.id());
    let listed = listed.filter(|node| !group.applicants.is_namesake(*node));
    let held = registry.holder(name).map(|r| r.node);
    let mut nodes: BTreeSet<NodeId> = listed.chain(held).filter(|n| !registry.is_forgotten(*n)).collect();
    if name == group.host.options.name {
        nodes.insert(group.host.me);
    }
    nodes
}

/// Builds the response that lists all nodes with this name that were permanently removed. Fails if there are none.
pub(in super::super) fn forgotten(group: &Group<'_>, name: &str) -> Result<LeaderResponse, Failure> {
    let forgotten = group.state.registry.forgotten().filter(|(_, n)| *n == name);
    let nodes: Vec<NodeId> = forgotten.map(|(node, _)| node).collect();
    if nodes.is_empty() {
        Err(group.unknown_name(group.host, name))
    } else {
        Ok(LeaderResponse::Forgotten { name: name.to_owned(), nodes })
    }
}

pub(in super::super) fn forget(group: &Group<'_>, name: &str, nodes: &BTreeSet<NodeId>) -> Verdict {
    let registry = &group.state.registry;
    let next = nodes.iter().copied().find(|node| !registry.is_forgotten(*node));
    let Some(next) = next else {
        let is_inside = nodes.iter().any(|node| group.is_in_configuration(*node));
        return match forgotten(group, name) {
            Ok(answer) if !is_inside && group.status().configuration_committed => Verdict::Done(answer),
            Ok(_) => Verdict::wait("the change to be safe"),
            Err(failure) => Verdict::Refused(failure),
        };
    };
    let left = nodes.iter().copied().filter(|node| !registry.is_forgotten(*node));
    if let Some(verdict) = left.clone().find_map(|node| why_alive(group, name, node)) {
        return verdict;
    }
    if let Some((why, hint)) = left.clone().find_map(|node| why_unsafe_without(group, node)) {
        return Verdict::refused(format!("the cluster would not be safe without {}: {why}", printable(name)), hint);
    }
    if let Some(refusal) = left.clone().find_map(|node| super::holders::refuse_loss(group, node)) {
        return refusal;
    }
    let why = "removing a failed agent, as an operator asked".into();
    Verdict::Write(Command::Forget { node: next, name: name.to_owned() }, why)
}

fn why_alive(group: &Group<'_>, name: &str, node: NodeId) -> Option<Verdict> {
    let name = printable(name);
    let state = group.host.members.member(node).map(|m| m.state);
    if node == group.host.me || group.host.peers.is_up(node) || state == Some(State::Alive) {
        return Some(Verdict::refused(format!("{name} is alive"), "use `quorate leave` on that agent"));
    }
    if let Some(state @ (State::Suspect | State::Leaving)) = state {
        let hint = "wait until `quorate members` calls it failed";
        return Some(Verdict::refused(format!("{name} is {state}, not failed"), hint));
    }
    let silent = group.silent_for(node);
    (silent < SILENCE).then(|| {
        let (known, required) = (silent.as_secs(), SILENCE.as_secs());
        let what = format!(
            "{name} may still be alive: the leader has watched it for only {known} s, and {required} s without an answer are needed"
        );
        Verdict::refused(what, "ask again in a few seconds")
    })
}

/// Returns the reason why `node` must stay in the Raft configuration for now, with a hint on how to make its removal
/// safe.
fn why_unsafe_without(group: &Group<'_>, node: NodeId) -> Option<(String, String)> {
    let voters = &group.status().configuration.voters;
    if !voters.contains(&node) || group.without(node).is_some() {
        return None;
    }
    let rest = voters.iter().copied().filter(|v| *v != node);
    let (here, gone): (Vec<NodeId>, Vec<NodeId>) = rest.partition(|v| group.is_healthy(*v));
    let total = here.len() + gone.len();
    let need = total / 2 + 1;
    let why = format!("only {} of the {total} remaining voters answer, but {need} are needed", here.len());
    let hint = if gone.is_empty() {
        "wait until another agent has caught up".to_owned()
    } else {
        format!("start {} first, or let another agent join", group.names_of(&gone).join(", "))
    };
    Some((why, hint))
}
