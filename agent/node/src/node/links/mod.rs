//! Manages this agent's connections to its peers, and the non-Raft traffic on them. That traffic consists of gossip and
//! `View` messages. A `View` is the leader's summary of the Raft group, sent to agents outside the group.

mod advertised_name;
mod dial_queue;
mod gossip;
mod join_wave;
mod leader_search;
mod own_address;
mod pins;
mod pool;
mod rejected_peers;
mod views;

use super::address_io::AddressInput;
use super::context::Context;
use super::io::{Level, Output, Peer};
use super::known::KnownPeer;
use super::message::View;
use crate::node::host::{Host, MemberId};
use leader_search::LeaderSearch;
use own_address::OwnAddress;
use pins::Pins;
use pool::ConnectionPool;
use quorate_membership::Input;
use quorate_raft::{Mono, NodeId, Now, mutant};
use rejected_peers::RejectedPeers;
use std::net::SocketAddr;
use std::time::Duration;
use views::Views;

/// The interval at which changed addresses of peers are persisted.
const PERSIST_INTERVAL: Duration = Duration::from_millis(500);

/// Decides which peers this agent is connected to. Routes gossip, and the leader's summaries of the Raft group, over
/// those connections.
#[derive(Debug, Default)]
pub(crate) struct Links {
    pool: ConnectionPool,
    pub(crate) rejected_peers: RejectedPeers,
    views: Views,
    pins: Pins,
    leader_search: LeaderSearch,
    persist_at: Mono,
    /// The peer addresses that were last persisted.
    persisted: Vec<KnownPeer>,
    own_address: OwnAddress,
}

impl Links {
    pub(crate) fn new(is_local: bool) -> Self {
        Self { own_address: OwnAddress::new(is_local), ..Self::default() }
    }

    // ---- connections ----

    /// Handles the first connection to `peer` being established.
    pub(crate) fn peer_up(&mut self, host: &mut Host, cx: &mut Context, now: Now, peer: Peer) {
        log_if_other_log(host, cx, &peer);
        self.own_address.peer_up(host, cx, now, &peer);
        introduce_to_gossip(host, cx, now, &peer);
        let (node, addr) = (peer.node, peer.addr);
        host.peers.insert(peer, now.mono);
        self.rejected_peers.admitted(node, addr);
        for outgoing in self.pool.up(node, now.mono) {
            cx.emit(gossip::to_output(node, addr, outgoing));
        }
        cx.announce_log_id(node);
    }

    /// Handles the loss of the last connection to `node`. Returns whether the peer was connected.
    pub(crate) fn peer_down(&mut self, host: &mut Host, now: Now, node: NodeId) -> bool {
        if !host.peers.remove(node, now.mono) {
            return false;
        }
        self.pool.down(node);
        self.frames_lost(node);
        host.gossip(now, Input::Lost { node: node.get() });
        true
    }

    /// Handles the loss of one of several connections to `node`, which may have dropped messages.
    pub(crate) fn frames_lost(&mut self, node: NodeId) {
        self.views.forget(node);
        self.leader_search.connection_changed(node);
    }

    /// Handles a possible change of address. Returns whether a member may be listed at another address without a gossip event.
    pub(crate) fn address_input(&mut self, host: &mut Host, cx: &mut Context, now: Now, input: AddressInput) -> bool {
        match input {
            AddressInput::Machine { stable, transient } => {
                self.own_address.machine_changed(host, cx, now, stable, transient);
                true
            }
            AddressInput::Resolved(found) => {
                self.own_address.resolved(host, cx, now, &found);
                false
            }
            AddressInput::Connection { node, boot, addr, is_configured, observed } => {
                let Some(known) = host.peers.get(node).filter(|peer| peer.boot == boot) else { return false };
                let peer = Peer { addr, observed, ..known.clone() };
                let has_changed = peer != *known;
                host.peers.update(peer.clone(), is_configured);
                if has_changed {
                    self.own_address.peer_up(host, cx, now, &peer);
                    introduce_to_gossip(host, cx, now, &peer);
                }
                has_changed
            }
        }
    }

    pub(crate) fn dial_failed(&mut self, now: Now, node: NodeId) {
        self.pool.failed(node, now.mono);
    }

    /// Records that a connected peer has joined a log.
    pub(crate) fn peer_joined(&mut self, host: &mut Host, cx: &mut Context, now: Now, node: NodeId, log_id: [u8; 16]) {
        if let Some(peer) = host.peers.joined(node, log_id) {
            log_if_other_log(host, cx, &peer);
            cx.request_tick(now);
        }
    }

    // ---- gossip, and the leader's summaries of the Raft group ----

    pub(crate) fn datagram(&mut self, host: &mut Host, now: Now, node: NodeId, bytes: Vec<u8>) {
        self.pool.mark_used(node, now.mono);
        host.gossip(now, Input::Datagram { from: node.get(), bytes });
    }

    /// Dials a member, or keeps the existing connection from being closed as idle.
    pub(crate) fn connect(&mut self, host: &Host, cx: &mut Context, now: Now, node: NodeId) {
        if host.peers.is_up(node) {
            self.pool.mark_used(node, now.mono);
        } else if let Some(addr) = host.addr_of(node) {
            gossip::dial(host, cx, &mut self.pool, now, (node, addr), false);
        }
    }

    pub(crate) fn exchange(
        &mut self,
        host: &mut Host,
        cx: &mut Context,
        now: Now,
        node: NodeId,
        token: u64,
        bytes: Vec<u8>,
    ) {
        self.pool.mark_used(node, now.mono);
        gossip::exchange(host, cx, &mut self.pool, now, node, token, bytes);
    }

    /// Executes the pending outputs of the gossip core.
    pub(crate) fn drain(&mut self, host: &mut Host, cx: &mut Context, now: Now) {
        gossip::drain(host, cx, &mut self.pool, now);
    }

    pub(crate) fn view_received(&mut self, host: &Host, cx: &mut Context, now: Now, node: NodeId, view: View) {
        if view.leader != Some(node) && !view.departed {
            return self.leader_search.on_hint(host, cx, now.mono, &view);
        }
        self.views.received(host, cx, now, node, view);
    }

    /// Returns whether gossip has chosen other neighbours since the last tick, which dials them.
    pub(crate) fn have_neighbours_changed(&self, host: &Host) -> bool {
        self.pins.have_neighbours_changed(host)
    }

    // ---- periodic tick ----

    pub(crate) fn tick(&mut self, host: &mut Host, cx: &mut Context, now: Now) {
        forget_removed(host, cx, now);
        self.own_address.tick(host, cx, now);
        views::expire(cx, now.mono);
        self.leader_search.tick(host, cx, now.mono);
        let for_leader = self.leader_search.wanted(host, cx, now.mono);
        self.pins.update(host, cx, &mut self.pool, now, for_leader);
        self.close_unused(host, cx, now);
        self.views.send(host, cx, now.mono);
        if now.mono >= self.persist_at {
            self.persist_at = now.mono.after(PERSIST_INTERVAL);
            self.persist_addresses(host, cx);
        } else if self.is_persisting_urgent(host, cx) {
            self.persist_addresses(host, cx);
        }
    }

    /// Returns whether the persisted peers lack something that must not wait for the periodic write.
    fn is_persisting_urgent(&self, host: &Host, cx: &Context) -> bool {
        // If a `--bootstrap` agent forgot in a restart that it has seen an existing log, it could create a second one.
        if cx.awaits_log(host) && !self.persisted.iter().any(|known| known.awaits_log) {
            return true;
        }
        // An agent without join addresses has no other way to find the voters after a restart.
        let is_persisted = |node: NodeId| {
            self.persisted
                .iter()
                .any(|known| known.node == node && cx.boots.of(node) == Some((known.epoch, known.boot)))
        };
        let mut voters = cx.raft.configuration().voters.iter().copied();
        voters.any(|node| host.peers.is_up(node) && !is_persisted(node))
    }

    /// Closes idle and excess connections in a large cluster.
    fn close_unused(&mut self, host: &Host, cx: &mut Context, now: Now) {
        self.pool.expire_dials(now.mono);
        if !host.members.is_sparse() || pins::needs_all(host, cx) {
            return;
        }
        for node in self.pool.take_unwanted(now.mono, |node| self.pins.contains(node)) {
            // This closes only a connection that this agent has dialled. A peer that needs its own would dial again.
            cx.emit(if mutant!(AcceptedConnectionClosed) { Output::Release { node } } else { Output::Unkeep { node } });
        }
    }

    /// Asks the server to persist the peers' addresses for the next start, if they have changed.
    fn persist_addresses(&mut self, host: &Host, cx: &mut Context) {
        let known = |node: NodeId, name: String, addr: SocketAddr| {
            let (epoch, boot) = cx.boots.of(node).unwrap_or_default();
            KnownPeer { node, name, addr, epoch, boot, awaits_log: cx.awaits_log(host) }
        };
        // The next start dials all of them.
        let members: Vec<_> = match host.members.is_sparse() {
            true => host.members.neighbours().filter_map(|node| host.members.member(node)).collect(),
            false => host.members.members().collect(),
        };
        let living =
            members.into_iter().filter(|m| m.id() != host.me && m.state.is_present() && !m.addr.ip().is_unspecified());
        let mut all: Vec<KnownPeer> = living.map(|m| known(m.id(), m.name.into(), m.addr)).collect();
        // If no peer is visible, do not overwrite the stored addresses. This agent needs them to find its peers again.
        if all.is_empty() {
            return;
        }
        // Include group members that are down: without a quorum, they are the ones the operator must start.
        let (voters, learners) = cx.group(host);
        let is_down = |node: &NodeId| *node != host.me && all.iter().all(|known| known.node != *node);
        let down = voters.union(&learners).filter(|node| is_down(node));
        let down = down.filter_map(|node| Some(known(*node, cx.name_of(host, *node), host.last_addr_of(*node)?)));
        let down: Vec<KnownPeer> = down.collect();
        all.extend(down);
        if all != self.persisted {
            self.persisted.clone_from(&all);
            cx.emit(Output::Remember(all));
        }
    }
}

/// Passes the identity and address that a connection has proved to gossip.
fn introduce_to_gossip(host: &mut Host, cx: &Context, now: Now, peer: &Peer) {
    let contact = Input::Contact {
        node: peer.node.get(),
        name: peer.name.clone(),
        addr: peer.addr,
        epoch: peer.epoch,
        boot: peer.boot,
        version: peer.version.clone(),
    };
    if cx.boots.admits(peer.node, peer.start()) {
        host.gossip(now, contact);
    }
}

/// Makes gossip forget the members that an operator has permanently removed. Gossip would otherwise keep listing them
/// as failed for much longer.
fn forget_removed(host: &mut Host, cx: &mut Context, now: Now) {
    let of_view = cx.view.iter().flat_map(|view| view.forgotten.iter().copied());
    let removed = cx.state.registry.forgotten().map(|(node, _)| node).chain(of_view);
    // Do not forget a removed member while it is still in the Raft configuration. Such a member may even be the leader.
    let (voters, learners) = cx.group(host);
    let is_in_group = |node: &NodeId| voters.contains(node) || learners.contains(node) || cx.is_in_configuration(*node);
    let is_listed =
        |node: &NodeId| host.members.member(*node).is_some() && !host.peers.is_up(*node) && !is_in_group(node);
    let listed: Vec<NodeId> = removed.filter(is_listed).collect();
    for node in listed {
        host.liveness.forget(node);
        host.gossip(now, Input::Forget { node: node.get() });
    }
}

/// Logs an error if `peer` belongs to a different log, because the operator must resolve that.
fn log_if_other_log(host: &Host, cx: &mut Context, peer: &Peer) {
    if let (Some(ours), Some(theirs)) = (cx.followed_log_id(host), peer.log_id)
        && ours != theirs
    {
        let name = quorate_protocol::limits::printable(&peer.name);
        let (theirs, ours) = (hex::encode(theirs), hex::encode(ours));
        let text = format!(
            "agent {name} belongs to another log ({theirs}) than this agent ({ours}), so they share no entries; `quorate doctor` says what to do{}",
            host.shards.rejoin_advice()
        );
        cx.note(Level::Error, text);
    }
}
