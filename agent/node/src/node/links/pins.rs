//! Chooses the pinned peers: those that this agent stays connected to, and redials.
//!
//! In a mesh, these are all live members. In a larger cluster, they are this agent's gossip neighbours, the leader, one
//! more member of the Raft group, and the agents with which it shares a log.

use super::dial_queue::DialQueue;
use super::join_wave::{CONNECTIONS_MIN, JoinWave};
use super::pool::ConnectionPool;
use crate::node::context::Context;
use crate::node::host::{Host, MemberId};
use crate::node::io::Output;
use quorate_membership::State;
use quorate_raft::{NodeId, Now, mutant};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

#[derive(Debug, Default)]
pub(super) struct Pins {
    /// The address of each peer to which the server has been asked to maintain a connection.
    pinned: BTreeMap<NodeId, SocketAddr>,
    /// The gossip neighbours at the last update.
    neighbours: Vec<NodeId>,
    queue: DialQueue,
    wave: JoinWave,
    /// If this agent [`needs_all`], the unconnected live members, and the version of gossip that they are from.
    unconnected: (Vec<NodeId>, u64),
}

impl Pins {
    pub(super) fn contains(&self, node: NodeId) -> bool {
        self.pinned.contains_key(&node)
    }

    pub(super) fn have_neighbours_changed(&self, host: &Host) -> bool {
        !host.members.neighbours().eq(self.neighbours.iter().copied())
    }

    /// Pins the peers that this agent needs, including those in `extra`, and unpins all others.
    pub(super) fn update(
        &mut self,
        host: &mut Host,
        cx: &mut Context,
        pool: &mut ConnectionPool,
        now: Now,
        extra: Vec<NodeId>,
    ) {
        self.neighbours = host.members.neighbours().collect();
        self.queue.dialled(now.mono, host.paces_dials()).for_each(|node| host.members.mark_dialled(node.get()));
        let mut wanted = replica_peers(host, cx);
        wanted.extend(extra.into_iter().chain(self.gossip_peers(host, cx, now)));
        wanted.remove(&host.me);
        if host.lifecycle.is_shut_out {
            wanted.clear();
        }
        self.pinned.retain(|node, _| {
            if !wanted.contains(node) {
                unpin(host, cx, pool, now, *node);
            }
            wanted.contains(node)
        });
        for node in wanted {
            if let Some(addr) = host.addr_of(node)
                && self.pinned.get(&node) != Some(&addr)
                && cx.may_dial(host, now, node, addr)
            {
                self.pinned.insert(node, addr);
                cx.emit(Output::Keep { node, addr });
            }
        }
    }

    /// Returns the members of a mesh, or else the neighbours. Members that must wait for their dial are omitted.
    fn gossip_peers(&mut self, host: &Host, cx: &Context, now: Now) -> Vec<NodeId> {
        let me = host.me;
        let live = || host.members.members().filter(|m| m.state.is_present() && m.id() != me);
        let (mut peers, mut waiting) = (self.neighbours.clone(), Vec::new());
        let mut is_paced = host.paces_dials();
        if !host.members.is_sparse() {
            for member in live() {
                let is_established = member.proven && (member.connected || self.contains(member.id()));
                if is_established { peers.push(member.id()) } else { waiting.push(member.id()) }
            }
            if self.wave.update(now.mono, host.members.alive_count()) && !needs_all(host, cx) {
                self.keep_essential(host, &mut waiting);
                is_paced = false;
            }
        } else if needs_all(host, cx) {
            // After a failover, most members are about to dial the leader. Released ones do not look for it.
            is_paced = cx.leading.since.is_some_and(|(_, at)| now.mono.since(at) < host.dial_spread() * 2);
            if self.unconnected.1 != host.members.version() {
                let unconnected = live().filter(|m| m.state == State::Alive && !m.connected).map(|m| m.id());
                self.unconnected = (unconnected.collect(), host.members.version());
            }
            waiting.clone_from(&self.unconnected.0);
        }
        // Each agent has its own order, so that they do not all dial the same member.
        peers.extend(self.queue.select(now.mono, &waiting, is_paced, |node| host.random(node.get())));
        peers
    }

    /// Reduces the `waiting` members to those that are being dialled, or that gossip needs.
    fn keep_essential(&self, host: &Host, waiting: &mut Vec<NodeId>) {
        let dialled = waiting.iter().filter(|node| self.contains(**node)).count();
        waiting.sort_by_cached_key(|node| (!self.contains(*node), host.random(node.get())));
        waiting.truncate(dialled.max(CONNECTIONS_MIN.saturating_sub(host.peers.up().count())));
        waiting.sort_unstable();
    }
}

/// Returns whether this agent must be connected to all members, even in a large cluster. The leader must, and so must an
/// agent that may bootstrap a log with others, because two groups that do not meet would create two logs.
pub(super) fn needs_all(host: &Host, cx: &Context) -> bool {
    cx.raft.is_leader() || host.options.formation.expect > 0 && cx.log_id.is_none() && !host.has_seen_log
}

fn unpin(host: &Host, cx: &mut Context, pool: &mut ConnectionPool, now: Now, node: NodeId) {
    let is_up = host.peers.is_up(node);
    if is_up && host.members.is_sparse() && host.members.is_alive(node) && !host.lifecycle.is_shut_out {
        // The peer may still regard this agent as its neighbour, so the pool closes the connection once it is idle.
        pool.track(node, now.mono);
        return cx.emit(Output::StopRedialling { node });
    }
    cx.emit(Output::Unkeep { node });
    // Close the connection to a failed member, even if that member opened the connection. Otherwise it would stay open,
    // because a dead peer goes unnoticed on an idle connection.
    if is_up && host.members.member(node).is_some_and(|m| m.state == State::Failed) {
        cx.emit(Output::Release { node });
    }
}

/// Returns the agents with which this one replicates the main log or a shard.
fn replica_peers(host: &Host, cx: &Context) -> BTreeSet<NodeId> {
    let (me, catalog) = (host.me, host.shards.content());
    let mut peers: BTreeSet<NodeId> = cx.raft.configuration().members();
    if !catalog.holders.contains_key(&me) {
        return peers;
    }
    if !host.members.is_sparse() {
        // A holder in a mesh lists topics from the reports of all others.
        peers.extend(catalog.holders.keys().filter(|node| !catalog.is_gone(**node)));
        peers.extend(cx.view.iter().flat_map(|view| &view.voters));
    } else if !mutant!(HoldersNotPinned) {
        for shard in catalog.shards.values().filter(|it| it.holders.contains(&me) || it.former.contains(&me)) {
            peers.extend(shard.holders.union(&shard.former).filter(|node| !catalog.is_gone(**node)));
        }
    }
    peers
}
