//! Validates `remove`, with which an operator permanently removes an agent, dead or alive, from the cluster.
//!
//! The last voter is never removed, nor is a voter without which the group would lose its quorum.

use super::{holders, light_has_no_role};
use crate::machine::catalog_command::Departure;
use crate::machine::registry::Command;
use crate::node::group::Group;
use crate::node::message::LeaderResponse;
use crate::node::queue::Verdict;
use quorate_protocol::api::Failure;
use quorate_protocol::limits::printable;
use quorate_raft::{NodeId, mutant};

/// Validates an agent's removal and tracks its progress. `replace_with` names the learner that should replace the agent
/// as a voter.
pub(in super::super) fn remove(
    group: &Group<'_>,
    (name, node): (&str, NodeId),
    replace_with: Option<&str>,
    has_transferred: bool,
    done: impl FnOnce() -> LeaderResponse,
) -> Verdict {
    let configuration = &group.status().configuration;
    if group.state.registry.is_removed(node) {
        let is_inside = configuration.is_member(node) || configuration.outgoing.contains(&node);
        return match (is_inside, group.status().configuration_committed && configuration.outgoing.is_empty()) {
            (false, true) => Verdict::Done(done()),
            (false, false) => Verdict::wait("its removal to be committed"),
            (true, _) => Verdict::wait("the change to be safe"),
        };
    }
    let shown = printable(name);
    let votes = Some(node).filter(|id| configuration.voters.contains(id));
    let successor = match (replace_with, votes) {
        (None, _) => None,
        (Some(_), None) => {
            let what = format!("{shown} has no vote that another agent could get");
            return Verdict::refused(what, "remove it without --replace-with");
        }
        (Some(successor), Some(id)) => match replacement(group, id, successor) {
            Ok(successor) => Some(successor),
            Err(verdict) => return verdict,
        },
    };
    if let Some(verdict) = votes.filter(|_| !mutant!(RemovesTheQuorum)).and_then(|id| why_not(group, id, successor)) {
        return verdict;
    }
    let departure = Departure::Remove { replace_with: replace_with.map(str::to_owned) };
    if let Some(verdict) = holders::before_departure(group, node, departure) {
        return verdict;
    }
    let leads = votes == Some(group.host.me) && !mutant!(RemovesTheQuorum);
    if leads && !has_transferred && group.successor().is_some() {
        return Verdict::TransferFirst;
    }
    let to = successor.map(|h| format!(" and giving its vote to {}", group.name_of(h))).unwrap_or_default();
    let why = format!("removing {shown}{to}, as an operator asked");
    Verdict::Write(Command::Remove { node, name: name.to_owned(), heir: successor }, why)
}

/// Returns the learner that replaces the removed voter, once it is ready for promotion.
fn replacement(group: &Group<'_>, id: NodeId, name: &str) -> Result<NodeId, Verdict> {
    let shown = printable(name);
    let configuration = &group.status().configuration;
    let registry = &group.state.registry;
    let Some(successor) = group.node_named(group.host, name).filter(|node| !registry.has_departed(*node)) else {
        return Err(Verdict::Refused(group.unknown_name(group.host, name)));
    };
    if group.is_light(successor) {
        return Err(light_has_no_role(name));
    }
    if successor == id {
        return Err(Verdict::refused(format!("{shown} cannot replace itself"), "name another agent"));
    }
    if configuration.voters.contains(&successor) {
        let what = format!("{shown} has a vote already");
        return Err(Verdict::refused(what, "name a learner, or remove without --replace-with"));
    }
    if registry.is_draining(successor) {
        return Err(Verdict::refused(format!("{shown} is drained"), format!("`quorate drain --undo {shown}` first")));
    }
    if !group.is_present(successor) {
        let state = group.host.members.state_of(successor);
        // A new learner disconnects for a moment if it must begin its log at a snapshot.
        if state.is_some_and(|state| state.is_present()) {
            return Err(Verdict::Wait(format!("{shown} to connect to the leader")));
        }
        let state = state.map_or("unknown".into(), |state| state.to_string());
        return Err(Verdict::refused(format!("{shown} is {state}"), "start it, or name another learner"));
    }
    if !configuration.learners.contains(&successor) {
        let replicas_max = group.host.options.replicas_max;
        if configuration.members().len() >= replicas_max {
            let what =
                format!("{shown} has no copy of the log, and {replicas_max} agents have one, which is the limit");
            return Err(Verdict::refused(what, "remove a learner first"));
        }
        return Err(Verdict::Wait(format!("{shown} to become a learner")));
    }
    if !group.is_caught_up(successor) {
        return Err(Verdict::Wait(group.describe_lag(successor)));
    }
    Ok(successor)
}

fn why_not(group: &Group<'_>, id: NodeId, successor: Option<NodeId>) -> Option<Verdict> {
    let name = group.name_of(id);
    let mut voters = group.status().configuration.voters.clone();
    voters.remove(&id);
    voters.extend(successor);
    let standby = group.standby_for(id).map(|standby| group.name_of(standby));
    if voters.is_empty() {
        let hint = match standby {
            Some(standby) => format!("give its vote to {standby}: `quorate remove {name} --replace-with {standby}`"),
            None => "add an agent first, and wait until it has caught up".into(),
        };
        return Some(Verdict::refused(format!("{name} is the last voter"), hint));
    }
    let short = group.quorum_shortfall(&voters, id, &format!("the cluster would not be safe without {name}"))?;
    Some(match (short.into(), standby.filter(|_| successor.is_none())) {
        (Verdict::Refused(failure), Some(standby)) => {
            let hint = format!("{}; or `quorate remove {name} --replace-with {standby}`", failure.hint);
            Verdict::Refused(Failure { hint, ..failure })
        }
        (verdict, _) => verdict,
    })
}
