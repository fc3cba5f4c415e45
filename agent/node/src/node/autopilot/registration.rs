//! The autopilot rule that records a connected agent in the replicated member registry, if the agent is new or has
//! restarted. Among copies of a data directory, the newest registration decides which one is admitted.
//!
//! Each member name belongs to one node (data directory). The name is never reassigned while that node may still be
//! alive.

use super::step::Step;
use crate::machine::registry::{Command, Registration};
use crate::node::context::{Context, LOG_REPEAT_INTERVAL};
use crate::node::denied::Denied;
use crate::node::group::Group;
use crate::node::io::{Level, Peer};
use crate::node::starts::Start;
use crate::node::{light, namesakes};
use quorate_protocol::limits::printable;
use quorate_raft::{Mono, NodeId};
use std::collections::BTreeMap;
use std::time::Duration;

/// The minimum interval between the registrations of a node that do not raise its count of starts.
const REPEAT_INTERVAL: Duration = Duration::from_mins(1);

/// The time of the last such registration, by node id.
pub(super) type Repetitions = BTreeMap<NodeId, Mono>;

/// The name and rejection reason of each connected agent that is not admitted, by node id.
pub(super) type Rejections = BTreeMap<NodeId, (String, String)>;

/// Returns the next registration step, if any, and the agents that were rejected.
pub(super) fn registration(group: &Group<'_>, repetitions: &mut Repetitions) -> (Option<Step>, Rejections) {
    let mut refused = BTreeMap::new();
    let registry = &group.state.registry;
    repetitions.retain(|_, at| group.now.mono.since(*at) < REPEAT_INTERVAL);
    if let Some(step) = own_registration(group) {
        return (Some(step), refused);
    }
    for peer @ Peer { node, name, epoch, boot, log_id, .. } in group.host.peers.up() {
        let is_eligible =
            || group.is_present(*node) && !registry.has_departed(*node) && group.boots.admits(*node, peer.start());
        if let Some(why) = light_obstacle(group, *node, name) {
            refused.insert(*node, (name.clone(), why));
        } else if let Some(known) = registry.node(*node).filter(|known| known.name == *name) {
            if is_outdated(group, known, peer.start(), repetitions) && is_eligible() {
                return (Some(renewal(group, known, peer.start(), repetitions)), refused);
            }
        } else if is_eligible() {
            let new = Registration { node: *node, name: name.clone(), epoch: *epoch, boot: *boot };
            let Some(why) = rejection_reason(group, &new, *log_id) else {
                let why = format!("registering {name} as node {node}");
                return (Some(register(group, new, why)), refused);
            };
            refused.insert(*node, (name.clone(), why));
        }
    }
    // Without a peer, no agent could use the registration of the leader's own start.
    let start = Start { epoch: group.host.epoch, boot: group.host.boot() };
    let own = registry.node(group.host.me).filter(|_| !group.host.peers.is_empty());
    let own = own.filter(|known| is_outdated(group, known, start, repetitions));
    (own.map(|known| renewal(group, known, start, repetitions)), refused)
}

/// Returns whether the process `start` of a registered node needs another registration now.
fn is_outdated(group: &Group<'_>, known: &Registration, start: Start, repetitions: &Repetitions) -> bool {
    let is_disputed = group.leading.disputed.contains(&known.node)
        || group.boots.registered(known.node).is_some_and(|rank| rank.start != start)
        || (known.epoch == start.epoch && known.boot != start.boot);
    known.epoch < start.epoch || (is_disputed && !repetitions.contains_key(&known.node))
}

fn renewal(
    group: &Group<'_>,
    known: &Registration,
    Start { epoch, boot }: Start,
    repetitions: &mut Repetitions,
) -> Step {
    let name = &known.name;
    let why = if known.epoch < epoch {
        format!("{name} has started again (start number {epoch})")
    } else {
        repetitions.insert(known.node, group.now.mono);
        format!("choosing start number {epoch} of {name} over a copy of its data directory")
    };
    register(group, Registration { epoch, boot, ..known.clone() }, why)
}

fn register(group: &Group<'_>, new: Registration, why: String) -> Step {
    if light::is_light_peer(group.host, group, new.node) {
        Step::Registry(Command::RegisterLight(new), format!("{why}, a light agent"))
    } else {
        Step::Registry(Command::Register(new), why)
    }
}

/// If the connected agent `node` is light, returns why it cannot be registered as such.
fn light_obstacle(group: &Group<'_>, node: NodeId, name: &str) -> Option<String> {
    let registry = &group.state.registry;
    if registry.is_light(node) || !light::is_light_peer(group.host, group, node) {
        return None;
    }
    let holder = registry.holder(name)?.node;
    let stores_data =
        group.is_in_configuration(holder) || group.state.catalog.content().held_by(holder).next().is_some();
    stores_data.then(|| {
        let name = printable(name);
        format!(
            "it is a light agent, but the member {name} has the log or shards; choose another name, or run `quorate remove {name}` and join with an empty data directory"
        )
    })
}

/// Returns whether `node` is the agent that has restored this log, which no entry names, and `name` is free for it.
fn is_unnamed_member(group: &Group<'_>, node: NodeId, name: &str) -> bool {
    let registry = &group.state.registry;
    let is_unknown =
        registry.node(node).is_none() && !registry.has_departed(node) && registry.superseded_by(node).is_none();
    is_unknown && group.is_in_configuration(node) && registry.holder(name).is_none()
}

/// Registers the leader of a restored log once another agent could take its name, or it is needed for shards.
fn own_registration(group: &Group<'_>) -> Option<Step> {
    let (node, name) = (group.host.me, &group.host.options.name);
    let is_needed = group.state.catalog.is_enabled() || !group.host.peers.is_empty();
    (is_needed && is_unnamed_member(group, node, name)).then(|| {
        // Epoch zero names no boot. The current one is registered once the leader has a peer.
        let own = Registration { node, name: name.clone(), epoch: 0, boot: 0 };
        Step::Registry(Command::Register(own), format!("registering {name} as node {node}"))
    })
}

fn rejection_reason(group: &Group<'_>, new: &Registration, log_id: Option<[u8; 16]>) -> Option<String> {
    if log_id.is_some_and(|id| Some(id) != group.log_id) {
        let advice = group.host.shards.rejoin_advice();
        return Some(format!("it belongs to another log; `quorate doctor` says what to do{advice}"));
    }
    if log_id.is_some() && !is_unnamed_member(group, new.node, &new.name) {
        return Some("its data directory contains this log, but its name is not registered for this node".into());
    }
    if has_unlisted_key(group, new) {
        let name = printable(&new.name);
        let advice = format!(
            "on the machine of {name} that is not admitted, move the data directory away, and join with a new token"
        );
        return Some(format!("the cluster has issued another key for this name; {advice}"));
    }
    let holder = group.state.registry.holder(&new.name).filter(|h| h.node != new.node)?.node;
    if holder == group.host.me || group.is_alive(holder) || group.host.peers.is_up(holder) {
        return Some(format!("the name belongs to node {holder}, which is alive"));
    }
    let answer = group.boots.answer(new.node, Start { epoch: new.epoch, boot: new.boot });
    let is_namesake = group.applicants.is_namesake(new.node) || answer.is_some_and(|answer| answer.is_namesake);
    if is_namesake && namesakes::keeps_name(group.host, group, group.now, holder) {
        return Some(Denied::Namesake { holder }.to_string());
    }
    let (silent, hold) = (group.silent_for(holder), group.host.options.name_hold);
    (silent < hold).then(|| {
        let (silent, hold) = (silent.as_secs(), hold.as_secs());
        format!("the name belongs to node {holder}, which has been silent for {silent} s and keeps it for {hold} s")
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
        namesakes::on_refusal(cx, now, node, &name, &why);
        if cx.notes.is_due(now, Some(node), "not admitted", LOG_REPEAT_INTERVAL) {
            let name = printable(&name);
            cx.note(Level::Warn, format!("agent {name} ({node}) is not admitted: {why}"));
        }
        cx.leading.not_admitted.insert(node, why);
    }
}
