//! Manages this agent's connections to its peers, and the non-Raft traffic on them. That traffic consists of gossip and
//! `View` messages. A `View` is the leader's summary of the Raft group, sent to agents outside the group.

mod gossip;
mod pool;
mod rejected_peers;
mod views;

use super::context::Context;
use super::io::{Level, Output, Peer};
use super::known::KnownPeer;
use super::message::{PeerMessage, View};
use crate::node::host::Host;
use pool::{ConnectionPool, MESH_MAX};
use quorate_membership::{Input, State};
use quorate_raft::{Mono, Now};
use rejected_peers::RejectedPeers;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;
use views::Views;

/// An agent outside the Raft group looks for a new leader after this long without a `View`, the leader's periodic
/// summary of the group. Two views have been missed by then.
const VIEW_TIMEOUT: Duration = Duration::from_secs(5);
/// The interval at which the leader checks whether its summary of the Raft group (`View`) is due to be sent to agents
/// outside the group.
const VIEW_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum number of unproven members (known only from other members' gossip) that are dialed at a time. Each batch is
/// dialed for `UNPROVEN_DIAL_PERIOD`.
const UNPROVEN_DIALS_MAX: usize = 8;
const UNPROVEN_DIAL_PERIOD: Duration = Duration::from_secs(10);

/// Decides which peers this agent is connected to. Routes gossip, and the leader's summaries of the Raft group, over
/// those connections.
#[derive(Debug, Default)]
pub(crate) struct Links {
    pool: ConnectionPool,
    pub(crate) rejected_peers: RejectedPeers,
    views: Views,
    next_view: Mono,
    /// The address of each peer to which the server has been asked to maintain a connection.
    maintained: BTreeMap<u64, SocketAddr>,
    /// The peer addresses that were last persisted.
    persisted: Vec<KnownPeer>,
    /// Whether all join addresses refer to this machine.
    is_local: bool,
    /// Whether the advertised address was learned from a peer's observation.
    has_learned_address: bool,
}

impl Links {
    pub(crate) fn new(is_local: bool) -> Self {
        Self { is_local, ..Self::default() }
    }

    // ---- connections ----

    /// Handles the first connection to `peer` being established.
    pub(crate) fn peer_up(&mut self, host: &mut Host, cx: &mut Context, now: Now, peer: Peer) {
        cx.boots.observe(peer.node, peer.epoch, peer.boot);
        log_if_other_log(host, cx, &peer);
        self.learn_own_address(host, cx, now, &peer);
        let contact = Input::Contact {
            node: peer.node,
            name: peer.name.clone(),
            addr: peer.addr,
            epoch: peer.epoch,
            boot: peer.boot,
            version: peer.version.clone(),
        };
        host.gossip(now, contact);
        let (node, addr) = (peer.node, peer.addr);
        host.peers.insert(peer);
        self.rejected_peers.admitted(node, addr);
        for outgoing in self.pool.up(node, now.mono) {
            cx.emit(gossip::to_output(node, addr, outgoing));
        }
        cx.announce_log_id(node);
    }

    /// Handles the loss of the last connection to `node`. Returns whether the peer was connected.
    pub(crate) fn peer_down(&mut self, host: &mut Host, cx: &mut Context, now: Now, node: u64) -> bool {
        if !host.peers.remove(node, now.mono) {
            return false;
        }
        self.pool.down(node);
        self.views.forget(node);
        if self.pool.is_sparse() && !pinned(host, cx, now.mono).contains(&node) {
            // In a large cluster, most connections are opened and closed on demand. This disconnect is therefore no
            // evidence that the peer has failed.
            self.stop_maintaining(cx, node);
            host.gossip(now, Input::Released { node });
        } else {
            host.gossip(now, Input::Lost { node });
        }
        true
    }

    /// Handles the loss of one of several connections to `node`, which may have dropped messages.
    pub(crate) fn frames_lost(&mut self, node: u64) {
        self.views.forget(node);
    }

    pub(crate) fn dial_failed(&mut self, now: Now, node: u64) {
        self.pool.failed(node, now.mono);
    }

    /// Records that a connected peer has joined a log.
    pub(crate) fn peer_joined(&mut self, host: &mut Host, cx: &mut Context, now: Now, node: u64, log_id: [u8; 16]) {
        if let Some(peer) = host.peers.joined(node, log_id) {
            log_if_other_log(host, cx, &peer);
            cx.request_tick(now);
        }
    }

    /// If no usable address was configured for this agent, adopts the address at which `peer` sees this agent.
    fn learn_own_address(&mut self, host: &mut Host, cx: &mut Context, now: Now, peer: &Peer) {
        let Some(observed) = peer.observed.map(|addr| addr.ip().to_canonical()) else { return };
        let current = host.options.advertise.ip().to_canonical();
        let is_better = if observed.is_loopback() {
            // A peer on the same machine observes a loopback address, which is useless to other machines.
            current.is_unspecified() && self.is_local
        } else {
            // A non-loopback address replaces a wildcard address. It also replaces an address learned earlier, in two
            // cases: the earlier address is loopback, or no peer observes it any more. The second case means that the
            // machine's address has changed.
            let is_seen = |peer: &Peer| peer.observed.is_some_and(|addr| addr.ip().to_canonical() == current);
            let is_gone = current.is_loopback() || !host.peers.up().any(is_seen);
            current.is_unspecified() || (self.has_learned_address && is_gone)
        };
        if is_better && !observed.is_unspecified() && observed != current {
            let addr = SocketAddr::new(observed, host.options.advertise.port());
            host.options.advertise = addr;
            self.has_learned_address = true;
            host.gossip(now, Input::SetAddr(addr));
            let name = quorate_protocol::limits::printable(&peer.name);
            cx.note(Level::Info, format!("advertising {addr}, the address that {name} sees"));
        }
    }

    // ---- gossip, and the leader's summaries of the Raft group ----

    pub(crate) fn datagram(&mut self, host: &mut Host, now: Now, node: u64, bytes: Vec<u8>) {
        self.pool.mark_used(node, now.mono);
        host.gossip(now, Input::Datagram { from: node, bytes });
    }

    /// Sends a message to a member, or queues it until a connection is established.
    pub(crate) fn send(&mut self, host: &Host, cx: &mut Context, now: Now, node: u64, message: PeerMessage) {
        if let Some(addr) = host.addr_of(node) {
            gossip::send_or_queue(host, cx, &mut self.pool, now, node, addr, pool::OutgoingMessage::Message(message));
        }
    }

    pub(crate) fn exchange(
        &mut self,
        host: &mut Host,
        cx: &mut Context,
        now: Now,
        node: u64,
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

    pub(crate) fn view_received(&mut self, host: &Host, cx: &mut Context, now: Now, node: u64, view: View) {
        self.views.received(host, cx, now, node, view);
    }

    // ---- periodic tick ----

    pub(crate) fn tick(&mut self, host: &mut Host, cx: &mut Context, now: Now) {
        forget_removed(host, cx, now);
        self.maintain_connections(host, cx, now);
        self.close_unused(host, cx, now);
        if now.mono >= self.next_view {
            self.next_view = now.mono.after(VIEW_INTERVAL);
            self.views.send(host, cx, now);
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
        let is_persisted = |node: u64| {
            self.persisted
                .iter()
                .any(|known| known.node == node && cx.boots.of(node) == Some((known.epoch, known.boot)))
        };
        let mut voters = cx.raft.configuration().voters.iter().map(|voter| voter.get());
        voters.any(|node| host.peers.is_up(node) && !is_persisted(node))
    }

    /// Requests the connections that this agent needs. The agent always connects to the Raft group. In a small cluster,
    /// it also connects to every live member. In a large cluster, it also connects to the members that gossip is
    /// talking to (see `ConnectionPool`).
    fn maintain_connections(&mut self, host: &mut Host, cx: &mut Context, now: Now) {
        self.pool.resize(host.members.alive_count());
        host.peers.set_sparse(self.pool.is_sparse());
        let mut wanted = pinned(host, cx, now.mono);
        if self.pool.is_sparse() {
            // The cluster is now large. Keep the connections that were opened while it was small, for as long as they
            // are used.
            wanted.extend(self.maintained.keys().filter(|node| host.peers.is_up(**node)));
        } else {
            let living = |proven| host.members.members().filter(move |m| is_live(m.state) && m.proven == proven);
            wanted.extend(living(true).map(|m| m.node).take(MESH_MAX));
            // An unproven member, known only from other members' gossip, may not exist at all. Dial only a few of them
            // at a time, so that they never displace members that have proven their identity.
            let unproven: Vec<u64> = living(false).map(|m| m.node).collect();
            let batch = (now.mono.since(Mono(0)).as_micros() / UNPROVEN_DIAL_PERIOD.as_micros()) as usize;
            let first = batch.wrapping_mul(UNPROVEN_DIALS_MAX) % unproven.len().max(1);
            wanted.extend(unproven.iter().cycle().skip(first).take(UNPROVEN_DIALS_MAX.min(unproven.len())));
        }
        wanted.remove(&host.me.get());
        if host.lifecycle.is_shut_out {
            wanted.clear();
        }
        let gone: Vec<u64> = self.maintained.keys().filter(|n| !wanted.contains(n)).copied().collect();
        for node in gone {
            self.stop_maintaining(cx, node);
            // Close the connection to a failed member, even if that member opened the connection. Otherwise it would
            // stay open, because a dead peer goes unnoticed on an idle connection.
            if host.peers.is_up(node) && host.members.member(node).is_some_and(|m| m.state == State::Failed) {
                cx.emit(Output::Release { node });
            }
        }
        for node in wanted {
            if let Some(addr) = host.addr_of(node)
                && self.maintained.get(&node) != Some(&addr)
                && cx.may_dial(host, now, node, addr)
            {
                self.maintained.insert(node, addr);
                cx.emit(Output::Keep { node, addr });
            }
        }
    }

    fn stop_maintaining(&mut self, cx: &mut Context, node: u64) {
        if self.maintained.remove(&node).is_some() {
            cx.emit(Output::Unkeep { node });
        }
    }

    /// Closes idle and excess connections in a large cluster. The leader keeps all its connections, because it sends
    /// its summary of the Raft group to every peer.
    fn close_unused(&mut self, host: &Host, cx: &mut Context, now: Now) {
        let (leads, pinned) = (cx.raft.is_leader(), pinned(host, cx, now.mono));
        let members = host.members.alive_count();
        for node in self.pool.take_unwanted(now.mono, members, |node| leads || pinned.contains(&node)) {
            self.stop_maintaining(cx, node);
            cx.emit(Output::Release { node });
        }
    }

    /// Asks the server to persist the peers' addresses for the next start, if they have changed.
    fn persist_addresses(&mut self, host: &Host, cx: &mut Context) {
        let known = |node: u64, name: String, addr: SocketAddr| {
            let (epoch, boot) = cx.boots.of(node).unwrap_or_default();
            KnownPeer { node, name, addr, epoch, boot, awaits_log: cx.awaits_log(host) }
        };
        let living = host
            .members
            .members()
            .filter(|m| m.node != host.me.get() && is_live(m.state) && !m.addr.ip().is_unspecified());
        let mut all: Vec<KnownPeer> = living.map(|m| known(m.node, m.name.into(), m.addr)).take(MESH_MAX).collect();
        // If no peer is visible, do not overwrite the stored addresses. This agent needs them to find its peers again.
        if all.is_empty() {
            return;
        }
        // Include group members that are down: without a quorum, they are the ones the operator must start.
        let (voters, learners) = cx.group(host);
        let is_down = |node: &u64| *node != host.me.get() && all.iter().all(|known| known.node != *node);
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

/// Makes gossip forget the members that an operator has permanently removed. Gossip would otherwise keep listing them
/// as failed for much longer.
fn forget_removed(host: &mut Host, cx: &mut Context, now: Now) {
    let of_view = cx.view.iter().flat_map(|view| view.forgotten.iter().copied());
    let removed = cx.state.registry.forgotten().map(|(node, _)| node).chain(of_view);
    // Do not forget a removed member while it is still in the Raft configuration. Such a member may even be the leader.
    let (voters, learners) = cx.group(host);
    let is_in_group = |node: &u64| voters.contains(node) || learners.contains(node) || cx.is_in_configuration(*node);
    let is_listed = |node: &u64| host.members.member(*node).is_some() && !host.peers.is_up(*node) && !is_in_group(node);
    let listed: Vec<u64> = removed.filter(is_listed).collect();
    for node in listed {
        host.liveness.forget(node);
        host.gossip(now, Input::Forget { node });
    }
}

/// Returns the peers that this agent always stays connected to: the Raft group and the leader, or all voters if the
/// leader is silent; and on a holder of shards, the other holders.
fn pinned(host: &Host, cx: &Context, now: Mono) -> BTreeSet<u64> {
    let configuration = cx.raft.configuration();
    let group = [&configuration.voters, &configuration.outgoing, &configuration.learners];
    let mut pinned: BTreeSet<u64> = group.into_iter().flatten().map(|id| id.get()).collect();
    if let Some(view) = &cx.view {
        pinned.insert(view.leader);
        let is_lost = now.since(cx.view_received_at) >= VIEW_TIMEOUT || !host.peers.is_up(view.leader);
        if !cx.in_raft(host) && is_lost {
            pinned.extend(&view.voters);
        }
    }
    // A holder needs the other replicas, the reports of all shards' leaders, and a second voter that confirms the catalog.
    let holders = &host.shards.content().holders;
    if holders.contains_key(&host.me.get()) {
        pinned.extend(holders.iter().filter(|(_, holder)| !holder.is_gone).map(|(node, _)| *node));
        pinned.extend(cx.view.iter().flat_map(|view| &view.voters));
    }
    pinned
}

fn is_live(state: State) -> bool {
    matches!(state, State::Alive | State::Suspect | State::Leaving)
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
