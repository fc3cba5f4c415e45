//! The connected agents with their authenticated identities. For each disconnected agent, the time at which it was last
//! connected.

use super::packet_loss::PacketLoss;
use crate::node::io::Peer;
use quorate_protocol::access::CredentialId;
use quorate_raft::{Mono, NodeId, mutant};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How long the time of a peer's disconnect is retained.
const REMEMBER_FOR: Duration = Duration::from_hours(24);

/// The table of connected and recently disconnected peers.
#[derive(Debug, Default)]
pub(crate) struct Peers {
    up: BTreeMap<NodeId, Peer>,
    up_since: BTreeMap<NodeId, Mono>,
    /// The keys of the certificates that the connected agents have proved.
    keys: BTreeMap<NodeId, CredentialId>,
    /// The shortest round trips to the connected agents.
    round_trips: BTreeMap<NodeId, Duration>,
    /// The loss of the packets to the connected agents.
    losses: BTreeMap<NodeId, PacketLoss>,
    /// When each agent was last disconnected, and the feature level that it supported then.
    last_up: BTreeMap<NodeId, (Mono, u32)>,
    /// The connected agents that have voted to bootstrap a different log.
    bootstrapping: BTreeSet<NodeId>,
    /// The connected agents whose `addr` is configured, and is not that of their connection.
    configured: BTreeSet<NodeId>,
}

impl Peers {
    pub(crate) fn get(&self, node: NodeId) -> Option<&Peer> {
        self.up.get(&node)
    }

    pub(crate) fn key(&self, node: NodeId) -> Option<CredentialId> {
        self.keys.get(&node).copied()
    }

    pub(crate) fn set_key(&mut self, node: NodeId, key: CredentialId) {
        self.keys.insert(node, key);
    }

    /// Returns the time that a round trip to `node` takes without queueing, or zero if that is unknown.
    pub(crate) fn round_trip(&self, node: NodeId) -> Duration {
        self.round_trips.get(&node).copied().unwrap_or_default()
    }

    pub(crate) fn set_round_trip(&mut self, node: NodeId, round_trip: Duration) {
        if self.is_up(node) {
            self.round_trips.insert(node, round_trip);
        }
    }

    /// Counts the sent and the lost packets of one second. Returns whether the link to `node` has become lossy or has
    /// recovered.
    pub(crate) fn count_packets(&mut self, node: NodeId, packets: (u64, u64)) -> bool {
        self.is_up(node) && !mutant!(PacketLossIgnored) && self.losses.entry(node).or_default().count(packets)
    }

    /// Returns the share of the packets to `node` that are lost, in percent, if that makes the link count as broken.
    pub(crate) fn heavy_loss(&self, node: NodeId) -> Option<u64> {
        self.losses.get(&node)?.percent()
    }

    pub(crate) fn is_up(&self, node: NodeId) -> bool {
        self.up.contains_key(&node)
    }

    pub(crate) fn up(&self) -> impl Iterator<Item = &Peer> {
        self.up.values()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.up.is_empty()
    }

    /// Returns when `node` was last connected, or `now` if it is connected.
    pub(crate) fn last_up(&self, node: NodeId, now: Mono) -> Option<Mono> {
        if self.is_up(node) { Some(now) } else { self.last_up.get(&node).map(|(at, _)| *at) }
    }

    /// Returns the agents that have been disconnected for less than `time`, and the feature levels that they supported.
    pub(crate) fn away(&self, time: Duration, now: Mono) -> impl Iterator<Item = (NodeId, u32)> {
        let away = self.last_up.iter().filter(move |(node, (at, _))| !self.is_up(**node) && now.since(*at) < time);
        away.map(|(node, (_, supports))| (*node, *supports))
    }

    /// Returns the peers that have been connected for at least `time`.
    pub(crate) fn up_for(&self, time: Duration, now: Mono) -> impl Iterator<Item = NodeId> {
        self.up_since.iter().filter(move |(_, since)| now.since(**since) >= time).map(|(node, _)| *node)
    }

    pub(crate) fn insert(&mut self, peer: Peer, now: Mono) {
        self.up_since.entry(peer.node).or_insert(now);
        self.up.insert(peer.node, peer);
    }

    /// Replaces what is known of a connected peer's addresses.
    pub(crate) fn update(&mut self, peer: Peer, is_configured: bool) {
        if is_configured {
            self.configured.insert(peer.node);
        } else {
            self.configured.remove(&peer.node);
        }
        self.up.insert(peer.node, peer);
    }

    pub(crate) fn has_configured_addr(&self, node: NodeId) -> bool {
        self.configured.contains(&node)
    }

    /// Records that the last connection to `node` has closed. Returns whether it was connected.
    pub(crate) fn remove(&mut self, node: NodeId, now: Mono) -> bool {
        self.bootstrapping.remove(&node);
        self.configured.remove(&node);
        self.keys.remove(&node);
        self.round_trips.remove(&node);
        self.losses.remove(&node);
        self.up_since.remove(&node);
        let Some(peer) = self.up.remove(&node) else { return false };
        self.last_up.insert(node, (now, peer.supports));
        self.last_up.retain(|_, (at, _)| now.since(*at) < REMEMBER_FOR);
        true
    }

    /// Records that a connected agent has joined a log. Returns the updated peer if it had no log before.
    pub(crate) fn joined(&mut self, node: NodeId, log_id: [u8; 16]) -> Option<Peer> {
        let peer = self.up.get_mut(&node).filter(|peer| peer.log_id.is_none())?;
        peer.log_id = Some(log_id);
        Some(peer.clone())
    }

    pub(crate) fn is_bootstrapping(&self, node: NodeId) -> bool {
        self.bootstrapping.contains(&node)
    }

    pub(crate) fn set_bootstrapping(&mut self, node: NodeId, is_bootstrapping: bool) {
        if is_bootstrapping {
            self.bootstrapping.insert(node);
        } else {
            self.bootstrapping.remove(&node);
        }
    }
}
