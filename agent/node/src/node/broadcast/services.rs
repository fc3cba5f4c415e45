//! Replicates which services run on which agent, and their current health.
//!
//! Each agent numbers the changes to its own services and broadcasts them. A peer that has missed a change receives all
//! changes after the last one that it has.

use super::disseminator::{Disseminator, send_message};
use super::member_events::MemberEvents;
use super::service_list::{ServiceList, has_restarted_since};
use super::service_map::{ServiceMap, TOMBSTONE_CHANGES};
use crate::node::broadcast_message::{BroadcastMessage, Changes, ProcessRun};
use crate::node::context::Context;
use crate::node::host::Host;
use crate::node::io::Class;
use crate::node::message::PeerMessage;
use quorate_protocol::codec::encode;
use quorate_protocol::listing::Completeness;
use quorate_protocol::services::{Offer, Service};
use quorate_raft::{Mono, Now, mutant};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The intervals between anti-entropy comparisons with a peer. The short interval applies after a change, because the
/// broadcast of that change may have been lost. The long interval applies otherwise. No comparison runs while there are
/// no services.
const COMPARE_SOON: Duration = Duration::from_secs(1);
const COMPARE_IDLE: Duration = Duration::from_secs(30);
/// The approximate maximum frame size.
const FRAME_BYTES: usize = 64 << 10;
/// In a large cluster, the shortest interval between rebuilds of the list, for each agent with services. It keeps their
/// share of the time constant.
const LIST_INTERVAL_PER_AGENT: Duration = Duration::from_millis(1);
/// Maximum time for which this agent delays its first service list after startup, while waiting for services that peers
/// have announced but not yet sent.
const FIRST_LIST_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of agents whose services are stored. It equals the default limit on the members of gossip.
const SERVICE_MAPS_MAX: usize = 10_000;

/// This agent's replica of all agents' services, and the state of its synchronization with peers.
#[derive(Debug, Default)]
pub(super) struct ServiceSync {
    maps: BTreeMap<u64, ServiceMap>,
    /// The cached hash of all service maps' versions.
    hash: Option<u64>,
    /// The service changes to broadcast at the next flush. The key is a pair: the peer that sent the changes (`None` if
    /// they are local), and the node that owns the services. The value is a version. All changes after that version are
    /// sent.
    pending: BTreeMap<(Option<u64>, u64), u64>,
    pub(super) list: ServiceList,
    first_list: FirstList,
    /// Whether this agent is stopping and has withdrawn all its services.
    is_withdrawn: bool,
    /// Whether the service list may be out of date.
    is_changed: bool,
    /// Whether a peer has connected since the last tick.
    has_new_peer: bool,
    changed_at: Mono,
    compare_at: Mono,
    list_at: Mono,
    /// The version of gossip at the last tick.
    members_version: u64,
}

/// The data that this agent still awaits from peers after startup. The first service list waits for it briefly, because
/// it would otherwise claim that existing services do not exist. A list that is published without it is incomplete.
#[derive(Debug, Default)]
struct FirstList {
    /// The peers that have not yet reported which version of each agent's services they have.
    uncompared: BTreeSet<u64>,
    /// For each agent, the newest version of its services that any peer has announced. Versions restart with each
    /// process of the agent, so the process's boot epoch (start count) and boot id are stored too.
    announced: BTreeMap<u64, (ProcessRun, u64)>,
    deadline: Option<Mono>,
}

impl ServiceSync {
    /// Returns this agent's current list of all services.
    pub(super) fn listed(&self) -> &[Service] {
        self.list.services().unwrap_or_default()
    }

    /// Marks the list as outdated, because a change of members or names may affect where services are.
    pub(super) fn members_changed(&mut self) {
        self.is_changed |= !self.maps.is_empty();
    }

    /// Updates the state of one of this agent's local services.
    pub(super) fn update_local(&mut self, host: &Host, offer: Offer) {
        if self.is_withdrawn || !offer.is_legal() {
            return;
        }
        let map = self.maps.entry(host.me.get()).or_default();
        map.run = (host.epoch, host.boot());
        let before = map.version;
        if map.change(offer) {
            self.queue_changes(None, host.me.get(), before);
        }
    }

    /// Permanently withdraws all of this agent's services.
    pub(super) fn withdraw_all(&mut self, host: &Host, now: Now) {
        let own = self
            .maps
            .get(&host.me.get())
            .into_iter()
            .flat_map(ServiceMap::offers)
            .filter(|offer| offer.state.is_some());
        let own: Vec<(String, String)> = own.map(|offer| (offer.name.clone(), offer.address.clone())).collect();
        for (name, address) in own {
            let reason = format!("agent {} has stopped", host.options.name);
            self.update_local(host, Offer { name, address, since: now.wall.0, reason, ..Offer::default() });
        }
        self.is_withdrawn = true;
    }

    /// Queues the changes of `node` after version `before` for broadcast. `from` is the peer that sent them, or `None`
    /// for local changes.
    fn queue_changes(&mut self, from: Option<u64>, node: u64, before: u64) {
        (self.hash, self.is_changed) = (None, true);
        let earliest = self.pending.entry((from, node)).or_insert(before);
        *earliest = before.min(*earliest);
    }

    // ---- synchronization with peers ----

    fn hash(&mut self) -> u64 {
        let maps = &self.maps;
        *self.hash.get_or_insert_with(|| {
            let versions: Vec<_> = maps.iter().map(|(node, map)| (node, map.run, map.version)).collect();
            xxhash_rust::xxh3::xxh3_64(&encode(&versions))
        })
    }

    fn versions_message(&self, wants_reply: bool) -> BroadcastMessage {
        let next = self.maps.iter().map(|(node, map)| (*node, map.run, map.version)).collect();
        BroadcastMessage::ServicesHeld { asks: wants_reply, next }
    }

    /// Starts comparing service versions with a newly connected peer.
    pub(super) fn peer_up(&mut self, host: &Host, cx: &mut Context, node: u64, is_on_demand: bool) {
        if !is_on_demand {
            self.members_changed();
        }
        // If both agents dialed each other, the other connection may replace this one. The hash sent below may then be
        // lost, so schedule another comparison soon.
        self.has_new_peer |= !is_on_demand;
        if self.awaits_peers(host) {
            self.first_list.uncompared.insert(node);
        }
        let hash = self.hash();
        send_message(cx, node, BroadcastMessage::ServicesHash { hash });
    }

    /// Handles a peer's hash of its service versions. If the hash differs from the local one, replies with this agent's
    /// versions.
    pub(super) fn on_hash(&mut self, cx: &mut Context, node: u64, hash: u64) {
        if self.hash() == hash {
            self.first_list.uncompared.remove(&node);
        } else if !mutant!(ServicesStayApart) {
            send_message(cx, node, self.versions_message(true));
        }
    }

    /// Handles a peer's versions: sends the changes that the peer lacks, and requests those that this agent lacks.
    pub(super) fn on_versions(
        &mut self,
        host: &Host,
        cx: &mut Context,
        peer: u64,
        wants_reply: bool,
        next: &[(u64, ProcessRun, u64)],
    ) {
        let theirs: BTreeMap<u64, (ProcessRun, u64)> =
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
            send_message(cx, peer, self.versions_message(false));
        }
        if self.awaits_peers(host) {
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
    fn lacks(&self, host: &Host, cx: &Context, node: u64, (run, version): (ProcessRun, u64)) -> bool {
        let (local_run, local_version) =
            self.maps.get(&node).map_or_else(Default::default, |map| (map.run, map.version));
        node != host.me.get()
            && if local_run == run { local_version < version } else { is_later_run(cx, node, run, local_run) }
    }

    /// Returns whether the service list may be published. The first list is delayed until two conditions hold: this
    /// agent has received its peers' services, and gossip knows the agents that own those services. A timeout also ends
    /// the delay.
    fn may_list(&mut self, host: &Host, cx: &Context, disseminator: &Disseminator, now: Mono) -> bool {
        if self.list.services().is_some() || !disseminator.is_startup_over() {
            return self.list.services().is_some();
        }
        let deadline = *self.first_list.deadline.get_or_insert(now.after(FIRST_LIST_TIMEOUT));
        let knows_owners = self.maps.keys().all(|node| host.members.member(*node).is_some());
        now >= deadline || knows_owners && self.awaited_agents(host, cx).next().is_none()
    }

    /// Returns whether [`FirstList`] is still needed.
    fn awaits_peers(&self, host: &Host) -> bool {
        self.list.services().is_none() || host.completeness == Completeness::Incomplete
    }

    /// Returns the peers that have not reported their versions, and the agents whose announced services are missing.
    fn awaited_agents(&self, host: &Host, cx: &Context) -> impl Iterator<Item = u64> {
        let FirstList { uncompared, announced, .. } = &self.first_list;
        let missing = announced.iter().filter(move |(node, state)| {
            !has_restarted_since(host, cx, **node, state.0) && self.lacks(host, cx, **node, **state)
        });
        uncompared.iter().filter(move |node| host.peers.is_up(**node)).chain(missing.map(|(node, _)| node)).copied()
    }

    /// Returns whether the list, or else the first one to be published, has the services that peers have announced for
    /// the members in gossip.
    pub(super) fn has_services_of_peers(&self, host: &Host, cx: &Context) -> bool {
        let is_outdated = self.is_changed && self.list.services().is_some();
        !is_outdated && self.awaited_agents(host, cx).all(|node| host.members.state_of(node).is_none())
    }

    /// Handles a batch of service changes from a peer.
    pub(super) fn on_changes(&mut self, host: &Host, cx: &mut Context, from: u64, changes: Changes, pass_on: bool) {
        let Changes { node, life: run, after, version, offers } = changes;
        if node == host.me.get() || has_restarted_since(host, cx, node, run) {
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
                send_message(cx, from, self.versions_message(false));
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
            (self.hash, self.is_changed) = (None, true);
        }
    }

    // ---- tick and flush ----

    /// Runs one tick: refreshes the service list if necessary, and periodically compares with a random peer.
    pub(super) fn tick(
        &mut self,
        host: &Host,
        cx: &mut Context,
        disseminator: &mut Disseminator,
        members: &MemberEvents,
        now: Now,
    ) {
        if std::mem::replace(&mut self.members_version, host.members.version()) != host.members.version() {
            self.is_changed |= self.maps.iter().any(|(node, map)| host.members.is_alive(*node) != map.was_alive);
        }
        if !self.awaits_peers(host) {
            self.first_list = FirstList::default();
        }
        if self.maps.contains_key(&host.me.get()) {
            self.is_changed |= self.list.update_own_address(host, cx);
        }
        let must_list = std::mem::take(&mut self.is_changed) || self.list.services().is_none();
        let mut compares_soon = std::mem::take(&mut self.has_new_peer);
        if now.mono < self.list_at || !self.may_list(host, cx, disseminator, now.mono) {
            self.is_changed = must_list;
        } else if must_list {
            if host.members.is_sparse() {
                self.list_at = now.mono.after(LIST_INTERVAL_PER_AGENT * self.maps.len() as u32);
            }
            self.maps.iter_mut().for_each(|(node, map)| map.was_alive = host.members.is_alive(*node));
            compares_soon |= self.list.update(host, cx, &self.maps, members);
        }
        if compares_soon {
            (self.changed_at, self.compare_at) = (now.mono, self.compare_at.min(now.mono.after(COMPARE_SOON)));
        }
        if self.maps.is_empty() || now.mono < self.compare_at {
            return;
        }
        let changed_recently = now.mono.since(self.changed_at) < COMPARE_IDLE;
        self.compare_at = now.mono.after(if changed_recently { COMPARE_SOON } else { COMPARE_IDLE });
        let is_gone = |node: &u64| *node != host.me.get() && host.members.member(*node).is_none();
        if self.maps.keys().any(is_gone) {
            self.maps.retain(|node, _| !is_gone(node));
            (self.hash, self.is_changed) = (None, true);
        }
        let hash = self.hash();
        for node in disseminator.random_peers(host, 1) {
            send_message(cx, node, BroadcastMessage::ServicesHash { hash });
        }
    }

    /// Sends the queued changes to peers.
    pub(super) fn flush(&mut self, host: &Host, cx: &mut Context, disseminator: &mut Disseminator) {
        if self.pending.is_empty() {
            return;
        }
        for ((from, node), after) in std::mem::take(&mut self.pending) {
            let (to, pass_on) = disseminator.recipients(host, from);
            let to: Vec<u64> = to.into_iter().filter(|to| *to != node).collect();
            if let Some(map) = self.maps.get(&node) {
                send_changes(cx, &to, node, map, after, pass_on);
            }
        }
    }
}

/// Returns whether `run` identifies a later start of `node` than `other` does. Each is a boot epoch (start count) and a
/// random boot id.
fn is_later_run(cx: &Context, node: u64, run: ProcessRun, other: ProcessRun) -> bool {
    run.0 > other.0 || (run.0 == other.0 && cx.boots.of(node) == Some(run))
}

/// Sends the peers in `to` all changes to this service map after version `after`, in frames small enough not to delay
/// other traffic.
fn send_changes(cx: &mut Context, to: &[u64], node: u64, map: &ServiceMap, mut after: u64, pass_on: bool) {
    let mut changed = map.changes_after(after).into_iter().peekable();
    loop {
        let (mut bytes, mut offers) = (0, Vec::new());
        while let Some((at, offer)) = changed.next_if(|(_, offer)| bytes == 0 || bytes + offer.bytes() <= FRAME_BYTES) {
            bytes += offer.bytes();
            offers.push((*at, offer.clone()));
        }
        let is_last = changed.peek().is_none();
        let version = if is_last { map.version } else { offers.last().map_or(after, |(at, _)| *at) };
        let class = Class::for_size(bytes);
        let changes = Changes { node, life: map.run, after, version, offers };
        for to in to {
            let message = BroadcastMessage::Services { changes: changes.clone(), pass_on };
            cx.send(*to, class, PeerMessage::News(Box::new(message)));
        }
        if is_last {
            return;
        }
        after = version;
    }
}
