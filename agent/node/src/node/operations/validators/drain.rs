//! Validates drains. An operator drains an agent to move work away from it, so that the agent can be stopped without
//! disruption.
//!
//! A drain never reduces fault tolerance. A drained voter loses its vote in only two cases: a standby learner replaces
//! it, or the number of voters is even and the group tolerates as many failures without that voter.

use super::{holders, not_admitted};
use crate::machine::catalog_command::CatalogCommand;
use crate::machine::registry::Command;
use crate::node::group::Group;
use crate::node::message::LeaderResponse;
use crate::node::queue::Verdict;
use quorate_protocol::limits::printable;
use quorate_raft::{NodeId, mutant};

/// Validates a drain and tracks its progress. `is_idle` means that the agent has reported that all its client requests
/// are finished.
pub(in super::super) fn drain(
    group: &Group<'_>,
    (name, node): (&str, NodeId),
    is_idle: bool,
    done: impl FnOnce() -> LeaderResponse,
) -> Verdict {
    let registry = &group.state.registry;
    if registry.node(node).is_none() {
        return not_admitted(group, name, node);
    }
    if !registry.is_draining(node) {
        return begin(group, name, node);
    }
    let is_settled = group.status().configuration_committed && group.status().configuration.outgoing.is_empty();
    let name = printable(name);
    if !is_settled || group.demote_drained(node).is_some() {
        Verdict::wait("another agent to get its vote")
    } else if node == group.host.me {
        Verdict::wait("another voter to become the leader")
    } else if let Some(wait) = holders::await_handover(group, node) {
        wait
    } else if is_idle || !group.host.peers.is_up(node) {
        Verdict::Done(done())
    } else if group.is_full(node) {
        // An agent learns that it is drained from a log entry, which it cannot accept while its disk is full.
        Verdict::Wait(format!("{name} to receive the command: its disk is full; free space there first"))
    } else {
        Verdict::Wait(format!("{name} to finish the requests of its clients"))
    }
}

/// Starts a drain if the Raft group would keep its quorum with the agent `id` stopped. The check is skipped if that
/// agent is already unresponsive.
fn begin(group: &Group<'_>, name: &str, id: NodeId) -> Verdict {
    let name = printable(name);
    let configuration = &group.status().configuration;
    let voters = group.demote_drained(id).map_or_else(|| configuration.voters.clone(), |change| change.voters);
    if configuration.voters.contains(&id) && group.is_healthy(id) && !mutant!(DrainsTheQuorum) {
        if voters.len() == 1 && voters.contains(&id) {
            let what = format!("{name} is the only voter, and no other agent has the complete log");
            return Verdict::refused(what, "add an agent, or wait until one has caught up");
        }
        if let Some(short) =
            group.quorum_shortfall(&voters, id, &format!("without {name} the cluster would have no quorum"))
        {
            return short.into();
        }
    }
    if let Some(refusal) = holders::refuse_drain(group, id) {
        return refusal;
    }
    Verdict::Write(Command::Drain { node: id, on: true }, format!("draining {name}, as an operator asked"))
}

/// Ends a drain, and cancels a `remove` or `leave` that still waits for replicas to move.
pub(in super::super) fn undrain(
    group: &Group<'_>,
    (name, node): (&str, NodeId),
    done: impl FnOnce() -> LeaderResponse,
) -> Verdict {
    if group.state.catalog.content().retiring.contains_key(&node) {
        let why = format!("{} stays in the cluster, as an operator asked", printable(name));
        return Verdict::Write(Command::Catalog(CatalogCommand::Retire { node, departure: None }), why);
    }
    if !group.state.registry.is_draining(node) {
        return Verdict::Done(done());
    }
    let why = format!("{} is no longer drained, as an operator asked", printable(name));
    Verdict::Write(Command::Drain { node, on: false }, why)
}
