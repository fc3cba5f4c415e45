//! The autopilot rule that records a connected agent in the replicated member registry, if the agent is new or has
//! restarted.
//!
//! Each member name belongs to one node (data directory). The name is never reassigned while that node may still be
//! alive.

use super::step::Step;
use crate::machine::registry::{Command, Registration};
use crate::node::context::{Context, LOG_REPEAT_INTERVAL};
use crate::node::group::Group;
use crate::node::io::{Level, Peer};
use quorate_raft::{Mono, NodeId};
use std::collections::BTreeMap;

/// The name and rejection reason of each connected agent that is not admitted, by node id.
pub(super) type Rejections = BTreeMap<u64, (String, String)>;

/// Returns the next registration step, if any, and the agents that were rejected.
pub(super) fn registration(group: &Group<'_>) -> (Option<Step>, Rejections) {
    let mut refused = BTreeMap::new();
    let registry = &group.state.registry;
    if let Some(step) = own_registration(group) {
        return (Some(step), refused);
    }
    for Peer { node, name, epoch, boot, log_id, .. } in group.host.peers.up() {
        let known = registry.node(*node).filter(|known| known.name == *name);
        if known.is_some_and(|known| known.epoch >= *epoch) || !group.is_present(*node) || registry.has_departed(*node)
        {
            continue;
        }
        let new = Registration { node: *node, name: name.clone(), epoch: *epoch, boot: *boot };
        let why = match known {
            Some(_) => format!("{name} has started again (start number {epoch})"),
            None => match rejection_reason(group, &new, *log_id) {
                Some(why) => {
                    refused.insert(*node, (name.clone(), why));
                    continue;
                }
                None => format!("registering {name} as node {node:016x}"),
            },
        };
        return (Some(Step::Registry(Command::Register(new), why)), refused);
    }
    (None, refused)
}

/// Registers the leader of a restored log, which no entry names, because only registered agents get replicas of shards.
fn own_registration(group: &Group<'_>) -> Option<Step> {
    let (registry, node, name) = (&group.state.registry, group.host.me.get(), &group.host.options.name);
    let is_missing =
        || registry.node(node).is_none() && !registry.has_departed(node) && registry.holder(name).is_none();
    (group.state.catalog.is_enabled() && is_missing()).then(|| {
        // Epoch zero names no boot. A later leader registers the current one.
        let own = Registration { node, name: name.clone(), epoch: 0, boot: 0 };
        Step::Registry(Command::Register(own), format!("registering {name} as node {node:016x}"))
    })
}

fn rejection_reason(group: &Group<'_>, new: &Registration, log_id: Option<[u8; 16]>) -> Option<String> {
    if log_id.is_some_and(|id| Some(id) != group.log_id) {
        let advice = group.host.shards.rejoin_advice();
        return Some(format!("it belongs to another log; `quorate doctor` says what to do{advice}"));
    }
    if log_id.is_some() {
        return Some("its data directory contains this log, but its name is not registered for this node".into());
    }
    if has_unlisted_key(group, new) {
        let name = quorate_protocol::limits::printable(&new.name);
        let advice = format!(
            "on the machine of {name} that is not admitted, move the data directory away, and join with a new token"
        );
        return Some(format!("the cluster has issued another key for this name; {advice}"));
    }
    let holder = group.state.registry.holder(&new.name).filter(|h| h.node != new.node)?.node;
    if holder == group.host.me.get() || group.is_alive(holder) || group.host.peers.is_up(holder) {
        return Some(format!("the name belongs to node {holder:016x}, which is alive"));
    }
    let (silent, hold) = (group.silent_for(NodeId::new(holder)?), group.host.options.name_hold);
    (silent < hold).then(|| {
        let (silent, hold) = (silent.as_secs(), hold.as_secs());
        format!(
            "the name belongs to node {holder:016x}, which has been silent for {silent} s and keeps it for {hold} s"
        )
    })
}

/// Returns whether the cluster's own authority has issued keys for the name, and the agent has proved none of them. Its
/// registration would displace their owner, and bind them to the wrong node.
fn has_unlisted_key(group: &Group<'_>, new: &Registration) -> bool {
    let table = &group.state.access;
    let proved = group.host.peers.key(new.node).and_then(|key| table.credential(&key));
    !proved.is_some_and(|it| it.is_agent_key() && it.owner.name == new.name) && table.has_agent_key(&new.name)
}

/// Records and logs the rejected agents. If `is_complete`, `refused` is the full set, and older rejections are cleared.
pub(super) fn report_rejections(cx: &mut Context, now: Mono, refused: Rejections, is_complete: bool) {
    if is_complete {
        cx.leading.not_admitted.retain(|node, _| refused.contains_key(node));
    }
    for (node, (name, why)) in refused {
        if cx.notes.is_due(now, node, "not admitted", LOG_REPEAT_INTERVAL) {
            let name = quorate_protocol::limits::printable(&name);
            cx.note(Level::Warn, format!("agent {name} ({node:016x}) is not admitted: {why}"));
        }
        cx.leading.not_admitted.insert(node, why);
    }
}
