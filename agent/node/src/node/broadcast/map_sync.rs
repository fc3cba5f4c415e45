//! Replicates one map of registrations for each agent.
//!
//! Each agent numbers the changes to its own map and broadcasts them. A peer that has missed a change receives all
//! changes after the last one that it has.

use super::disseminator::Disseminator;
use super::owners::has_restarted_since;
use super::service_map::{ServiceMap, TOMBSTONE_CHANGES};
use crate::node::broadcast_message::{BroadcastMessage, Changes, ProcessRun, SyncMessage};
use crate::node::context::Context;
use crate::node::host::Host;
use crate::node::io::Class;
use crate::node::message::PeerMessage;
use quorate_protocol::codec::encode;
use quorate_protocol::services::registration::Registration;
use quorate_raft::{NodeId, mutant};
use std::collections::{BTreeMap, BTreeSet};

/// The approximate maximum frame size.
const FRAME_BYTES: usize = 64 << 10;
/// Maximum number of agents whose services are stored. It equals the default limit on the members of gossip.
const SERVICE_MAPS_MAX: usize = 10_000;

/// This agent's replica of all agents' maps, and the state of its synchronization with peers.
#[derive(Debug, Default)]
pub(super) struct MapSync {
    pub(super) maps: BTreeMap<NodeId, ServiceMap>,
    /// The cached hash of all maps' versions.
    hash: Option<u64>,
    /// The changes to broadcast at the next flush. The key is a pair: the peer that sent the changes (`None` if they are
    /// local), and the node that owns the map. All changes after the version in the value are sent.
    pending: BTreeMap<(Option<NodeId>, NodeId), u64>,
    /// The nodes whose maps have changed. The caller clears it.
    pub(super) changed: BTreeSet<NodeId>,
    first_list: FirstList,
    is_startup_over: bool,
    /// The processes that have outlived a start of their node with a higher epoch, which was that of a copy.
    survivors: BTreeMap<NodeId, ProcessRun>,
}

/// The data that this agent still awaits from peers after startup. The first service list waits for it briefly, because
/// it would otherwise claim that existing services do not exist. A list that is published without it is incomplete.
#[derive(Debug, Default)]
struct FirstList {
    /// The peers that have not yet reported which version of each agent's services they have.
    uncompared: BTreeSet<NodeId>,
    /// For each agent, the newest version of its services that any peer has announced. Versions restart with each
    /// process of the agent, so the process's boot epoch (start count) and boot id are stored too.
    announced: BTreeMap<NodeId, (ProcessRun, u64)>,
}

impl MapSync {
    pub(super) fn is_empty(&self) -> bool {
        self.maps.is_empty()
    }

    pub(super) fn has_announced(&self, node: NodeId) -> bool {
        self.maps.contains_key(&node)
    }

    /// Returns the map of `node`, unless that is from an earlier process.
    pub(super) fn current(&self, host: &Host, cx: &Context, node: NodeId) -> Option<&ServiceMap> {
        self.maps.get(&node).filter(|map| !has_restarted_since(host, cx, node, map.run))
    }

    /// Changes this agent's own map.
    pub(super) fn update_local(&mut self, host: &Host, registration: Registration) {
        let map = self.maps.entry(host.me).or_default();
        map.run = (host.epoch, host.boot());
        let before = map.version;
        if map.change(registration) {
            self.queue_changes(None, host.me, before);
        }
    }

    /// Iterates over this agent's own registrations, without tombstones.
    pub(super) fn own(&self, host: &Host) -> impl Iterator<Item = &Registration> {
        let all = self.maps.get(&host.me).into_iter().flat_map(ServiceMap::entries);
        all.map(|it| &**it).filter(|it| it.state.is_some())
    }

    /// Returns whether the owner of a map has failed or returned since the last call.
    pub(super) fn has_new_liveness(&mut self, host: &Host) -> bool {
        let mut has_changed = false;
        for (node, map) in &mut self.maps {
            let is_alive = host.members.is_alive(*node);
            has_changed |= std::mem::replace(&mut map.was_alive, is_alive) != is_alive;
        }
        has_changed
    }

    fn mark_changed(&mut self, node: NodeId) {
        self.hash = None;
        self.changed.insert(node);
    }

    /// Drops the maps of the members that gossip has forgotten.
    pub(super) fn drop_forgotten(&mut self, host: &Host) {
        let is_gone = |node: &NodeId| *node != host.me && host.members.member(*node).is_none();
        self.survivors.retain(|node, _| !is_gone(node));
        for node in Vec::from_iter(self.maps.keys().copied().filter(is_gone)) {
            self.maps.remove(&node);
            self.mark_changed(node);
        }
    }

    /// Queues the changes of `node` after version `before` for broadcast. `from` is the peer that sent them, or `None`
    /// for local changes.
    fn queue_changes(&mut self, from: Option<NodeId>, node: NodeId, before: u64) {
        self.mark_changed(node);
        let earliest = self.pending.entry((from, node)).or_insert(before);
        *earliest = before.min(*earliest);
    }

    fn hash(&mut self) -> u64 {
        let maps = &self.maps;
        *self.hash.get_or_insert_with(|| {
            let versions: Vec<_> = maps.iter().map(|(node, map)| (node, map.run, map.version)).collect();
            xxhash_rust::xxh3::xxh3_64(&encode(&versions))
        })
    }

    fn send_versions(&self, cx: &mut Context, peer: NodeId, wants_reply: bool) {
        let next = self.maps.iter().map(|(node, map)| (*node, map.run, map.version)).collect();
        send(cx, peer, Class::Peer, SyncMessage::Versions { asks: wants_reply, next });
    }

    /// Starts a comparison with `node`.
    pub(super) fn send_hash(&mut self, cx: &mut Context, node: NodeId) {
        send(cx, node, Class::Peer, SyncMessage::Hash(self.hash()));
    }

    /// Drops the map of `node` if it is that of a copy. The higher epoch would otherwise hide the map of the connected
    /// process.
    fn drop_map_of_copy(&mut self, host: &Host, cx: &Context, node: NodeId) {
        let Some(run) = connected_run(host, node).filter(|run| cx.boots.of(node) == Some(*run)) else { return };
        if self.maps.get(&node).is_some_and(|map| map.run.0 > run.0) {
            self.maps.remove(&node);
            self.survivors.insert(node, run);
            self.mark_changed(node);
        }
    }

    pub(super) fn on_message(&mut self, host: &Host, cx: &mut Context, from: NodeId, message: SyncMessage) {
        self.drop_map_of_copy(host, cx, from);
        match message {
            SyncMessage::Hash(hash) => self.on_hash(cx, from, hash),
            SyncMessage::Versions { asks, next } => self.on_versions(host, cx, from, asks, &next),
            SyncMessage::Changes { changes, pass_on } => self.on_changes(host, cx, from, changes, pass_on),
        }
    }

    /// Handles a peer's hash of its service versions. If the hash differs from the local one, replies with this agent's
    /// versions.
    fn on_hash(&mut self, cx: &mut Context, node: NodeId, hash: u64) {
        if self.hash() == hash {
            self.first_list.uncompared.remove(&node);
        } else if !mutant!(ServicesStayApart) {
            self.send_versions(cx, node, true);
        }
    }

    /// Handles a peer's versions: sends the changes that the peer lacks, and requests those that this agent lacks.
    fn on_versions(
        &mut self,
        host: &Host,
        cx: &mut Context,
        peer: NodeId,
        wants_reply: bool,
        next: &[(NodeId, ProcessRun, u64)],
    ) {
        let theirs: BTreeMap<NodeId, (ProcessRun, u64)> =
            next.iter().map(|(node, run, version)| (*node, (*run, *version))).collect();
        for (node, map) in &self.maps {
            let (run, version) = theirs.get(node).copied().unwrap_or_default();
            let is_ahead = if run == map.run { map.version > version } else { is_later_run(cx, *node, map.run, run) };
            if is_ahead && *node != peer {
                let after = if run == map.run { version } else { 0 };
                // Send the whole map if the peer is so far behind that it may need tombstones that were already
                // dropped. In that case do not ask the peer to forward the map, because the peer could not forward it
                // as a delta.
                let is_too_old = after > 0 && map.version - after >= TOMBSTONE_CHANGES;
                send_changes(cx, &[peer], *node, map, if is_too_old { 0 } else { after }, !is_too_old);
            }
        }
        if wants_reply && theirs.iter().any(|(node, state)| self.lacks(host, cx, *node, *state)) {
            self.send_versions(cx, peer, false);
        }
        if !self.is_startup_over {
            let FirstList { uncompared, announced, .. } = &mut self.first_list;
            uncompared.remove(&peer);
            for (node, state) in theirs {
                if announced.len() < SERVICE_MAPS_MAX || announced.contains_key(&node) {
                    let newest = announced.entry(node).or_default();
                    *newest = state.max(*newest);
                }
            }
        }
    }

    /// Returns whether this agent's copy of the services of `node` is older than the given version. `run` identifies
    /// the process of `node` that produced `version`, by boot epoch (start count) and boot id.
    fn lacks(&self, host: &Host, cx: &Context, node: NodeId, (run, version): (ProcessRun, u64)) -> bool {
        let (local_run, local_version) =
            self.maps.get(&node).map_or_else(Default::default, |map| (map.run, map.version));
        node != host.me
            && if local_run == run { local_version < version } else { is_later_run(cx, node, run, local_run) }
    }

    /// Returns the peers that have not reported their versions, and the agents whose announced changes are missing.
    pub(super) fn awaited_agents(&self, host: &Host, cx: &Context) -> impl Iterator<Item = NodeId> {
        let FirstList { uncompared, announced } = &self.first_list;
        let missing = announced.iter().filter(move |(node, state)| {
            !has_restarted_since(host, cx, **node, state.0) && self.lacks(host, cx, **node, **state)
        });
        uncompared.iter().filter(move |node| host.peers.is_up(**node)).chain(missing.map(|(node, _)| node)).copied()
    }

    /// Requests the versions of `node`, and awaits them during the startup.
    pub(super) fn request_versions(&mut self, cx: &mut Context, node: NodeId) {
        if !self.is_startup_over {
            self.first_list.uncompared.insert(node);
        }
        // A peer responds only to a hash that differs from its own.
        send(cx, node, Class::Peer, SyncMessage::Hash(0));
    }

    /// Starts a comparison with a newly connected peer. A peer that has services starts one too.
    pub(super) fn peer_up(&mut self, cx: &mut Context, node: NodeId) {
        if !self.is_startup_over {
            self.request_versions(cx, node);
        } else if !self.is_empty() {
            self.send_hash(cx, node);
        }
    }

    pub(super) fn end_startup(&mut self) {
        self.first_list = FirstList::default();
        self.is_startup_over = true;
    }

    /// Handles a batch of service changes from a peer.
    fn on_changes(&mut self, host: &Host, cx: &mut Context, from: NodeId, changes: Changes, pass_on: bool) {
        let Changes { node, life: run, after, version, offers } = changes;
        if node == host.me || has_restarted_since(host, cx, node, run) {
            return;
        }
        if self.survivors.get(&node).is_some_and(|it| *it != run && connected_run(host, node) == Some(*it)) {
            return;
        }
        if self.maps.len() >= SERVICE_MAPS_MAX && !self.maps.contains_key(&node) {
            return;
        }
        let map = self.maps.entry(node).or_default();
        let is_next = run != map.run && is_later_run(cx, node, run, map.run);
        if is_next && after == 0 {
            *map = ServiceMap::new(run);
        }
        if run != map.run || after > map.version {
            // The changes cannot be applied. Either earlier changes are missing, or the received changes and the local
            // copy come from different processes of the owning agent.
            if is_next || run == map.run {
                self.send_versions(cx, from, false);
            }
            return;
        }
        let before = map.version;
        if !map.merge(after, version, offers) {
            return;
        }
        if pass_on && map.version > before {
            self.queue_changes(Some(from), node, before);
        } else {
            self.mark_changed(node);
        }
    }

    /// Sends the queued changes to peers.
    pub(super) fn flush(&mut self, host: &Host, cx: &mut Context, disseminator: &mut Disseminator) {
        if self.pending.is_empty() {
            return;
        }
        for ((from, node), after) in std::mem::take(&mut self.pending) {
            let (to, pass_on) = disseminator.recipients(host, from);
            let to: Vec<NodeId> = to.into_iter().filter(|to| *to != node).collect();
            if let Some(map) = self.maps.get(&node) {
                send_changes(cx, &to, node, map, after, pass_on);
            }
        }
    }
}

fn connected_run(host: &Host, node: NodeId) -> Option<ProcessRun> {
    host.peers.get(node).map(|peer| peer.start().into())
}

/// Returns whether `run` identifies a later start of `node` than `other` does. Each is a boot epoch (start count) and a
/// random boot id.
fn is_later_run(cx: &Context, node: NodeId, run: ProcessRun, other: ProcessRun) -> bool {
    run.0 > other.0 || (run.0 == other.0 && cx.boots.of(node) == Some(run))
}

/// Sends the peers in `to` all changes to this service map after version `after`, in frames small enough not to delay
/// other traffic.
fn send_changes(cx: &mut Context, to: &[NodeId], node: NodeId, map: &ServiceMap, mut after: u64, pass_on: bool) {
    let mut changed = map.changes_after(after).into_iter().peekable();
    loop {
        let (mut bytes, mut offers) = (0, Vec::new());
        while let Some((at, entry)) = changed.next_if(|(_, entry)| bytes == 0 || bytes + entry.bytes() <= FRAME_BYTES) {
            bytes += entry.bytes();
            offers.push((*at, Registration::clone(entry)));
        }
        let is_last = changed.peek().is_none();
        let version = if is_last { map.version } else { offers.last().map_or(after, |(at, _)| *at) };
        let class = Class::for_size(bytes);
        let changes = Changes { node, life: map.run, after, version, offers };
        for to in to {
            send(cx, *to, class, SyncMessage::Changes { changes: changes.clone(), pass_on });
        }
        if is_last {
            return;
        }
        after = version;
    }
}

fn send(cx: &mut Context, node: NodeId, class: Class, message: SyncMessage) {
    cx.send(node, class, PeerMessage::News(Box::new(BroadcastMessage::Registrations(message))));
}
