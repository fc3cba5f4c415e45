//! The state of the agent that does not belong to any one log.

mod flaps;
mod gossip;
mod last_known;
mod liveness;
mod members;
mod packet_loss;
mod peers;
mod shard_directory;

pub(crate) use liveness::LivenessTracker;
pub(crate) use members::{MemberId, Members, gossiped_id};
pub(crate) use shard_directory::Capacity;

use super::failures::not_applied;
use super::options::{Boot, Options};
use crate::checkpoint;
use crate::machine::access::AccessTable;
use last_known::LastKnown;
use peers::Peers;
use quorate_membership::{Error, Input, State};
use quorate_protocol::api::{Code, Failure};
use quorate_protocol::cluster_size::IMMEDIATE_MESH_MAX;
use quorate_protocol::listing::Completeness;
use quorate_raft::{NodeId, Now};
use shard_directory::ShardDirectory;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

/// The time that an agent needs to accept one connection. The transport admits 256 a second.
const HANDSHAKE_TIME: Duration = Duration::from_millis(4);

/// The agent's identity, options, gossip members and connections. The log replicas have read-only access to this state.
#[derive(Debug)]
pub(crate) struct Host {
    pub(crate) options: Options,
    pub(crate) me: NodeId,
    pub(crate) cluster: [u8; 16],
    /// The boot epoch: the number of times that an agent has been started on this data directory.
    pub(crate) epoch: u64,
    /// Whether this is a light agent. Written by `light`.
    pub(crate) is_light: bool,
    /// The gossip core.
    pub(crate) members: Members,
    pub(crate) peers: Peers,
    pub(crate) last_known: LastKnown,
    pub(crate) liveness: LivenessTracker,
    /// Whether this agent has ever met an agent that belongs to a log. Written by the bootstrap code.
    pub(crate) has_seen_log: bool,
    /// Whether this agent has started with a certificate that it has made from a cluster token.
    pub(crate) is_provisional: bool,
    /// This machine's own IP address. It is used until a peer reports the address from which this agent connects.
    pub(crate) local_address: Option<IpAddr>,
    /// The time that a round trip loses because this agent waits for the CPU. Zero unless it is overloaded.
    pub(crate) own_delay: Duration,
    /// Whether this agent is leaving, stopping, drained or removed. Written by `operations`.
    pub(crate) lifecycle: Lifecycle,
    /// Whether the lists of members and services can be relied on, as decided by `completeness`.
    pub(crate) completeness: Completeness,
    pub(crate) shards: ShardDirectory,
    /// The access table that this agent enforces, for the leaders of all its logs. Copied from `access`.
    pub(crate) access: Option<AccessTable>,
}

/// The lifecycle flags that determine whether this agent serves clients.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Lifecycle {
    /// Whether this agent is leaving the cluster or was removed from it.
    pub(crate) is_leaving: bool,
    /// Whether this agent's own departure is committed, so that it is about to exit.
    pub(crate) has_left: bool,
    /// Whether the process is shutting down.
    pub(crate) is_stopping: bool,
    /// Whether this agent is drained and sends its clients to other agents.
    pub(crate) is_drained: bool,
    /// Whether the main log exists beside the cluster's real one, so that no log serves clients.
    pub(crate) has_second_log: bool,
    /// Whether this agent was removed from the cluster and its peers have been notified. If so, this agent makes no
    /// more connections.
    pub(crate) is_shut_out: bool,
}

impl Host {
    /// Creates the `Host` state for an agent that has no connections yet.
    pub(super) fn new(options: Options, boot: &Boot, now: Now) -> Result<Self, Error> {
        let (me, epoch) = (boot.meta.node, boot.meta.boot_epoch);
        let local = options.local_member(me, epoch)?;
        Ok(Self {
            me,
            cluster: boot.meta.cluster,
            epoch,
            is_light: false,
            members: Members(gossip::gossip_core(&options, local, &boot.meta.cluster, now)?),
            peers: Peers::default(),
            last_known: LastKnown::of(boot),
            liveness: LivenessTracker::default(),
            has_seen_log: boot.has_seen_log(),
            is_provisional: false,
            local_address: None,
            own_delay: Duration::ZERO,
            lifecycle: Lifecycle::default(),
            completeness: Completeness::Incomplete,
            shards: ShardDirectory::default(),
            access: None,
            options,
        })
    }

    /// Returns whether every holder of the cluster token can still make a certificate that `table` accepts.
    pub(crate) fn is_founding(&self, table: &AccessTable) -> bool {
        self.is_provisional && !table.is_founded()
    }

    /// Returns whether other agents store this agent's log, so that advice to create one would be wrong.
    pub(crate) fn knows_of_cluster(&self) -> bool {
        self.has_seen_log || self.is_light
    }

    /// Passes an input to the gossip core. `links` handles the resulting outputs.
    pub(super) fn gossip(&mut self, now: Now, input: Input) {
        self.members.handle(gossip::time(now), input);
    }

    /// Returns whether the cluster is so large that a live member may be unconnected although it is reachable.
    pub(crate) fn paces_dials(&self) -> bool {
        self.members.is_sparse() || self.members.alive_count() > IMMEDIATE_MESH_MAX
    }

    /// Returns whether `node` is this agent or is connected. In a large cluster, it suffices that gossip lists it as alive.
    pub(crate) fn seems_reachable(&self, node: NodeId) -> bool {
        let is_alive = || self.members.state_of(node) == Some(State::Alive);
        node == self.me || self.peers.is_up(node) || self.members.is_sparse() && is_alive()
    }

    /// Returns the time over which all members spread their dials when they need the same agent. It is zero in a mesh.
    pub(crate) fn dial_spread(&self) -> Duration {
        if self.members.is_sparse() { HANDSHAKE_TIME * self.members.alive_count() as u32 } else { Duration::ZERO }
    }

    /// Returns a number that depends only on this agent and on `key`, and looks random.
    pub(crate) fn random(&self, key: u64) -> u64 {
        xxhash_rust::xxh3::xxh3_64_with_seed(&key.to_le_bytes(), self.me.get())
    }

    /// Returns a part of `max` that is chosen by [`random`](Self::random).
    pub(crate) fn random_delay(&self, max: Duration, key: u64) -> Duration {
        max.mul_f64(self.random(key) as f64 / u64::MAX as f64)
    }

    /// Returns the boot id, which is chosen randomly for each process.
    pub(crate) fn boot(&self) -> u64 {
        self.options.boot.0
    }

    /// Returns how long a leader may be silent before it counts as missing: several heartbeats, but less than any
    /// election timeout.
    pub(crate) fn leader_silence_timeout(&self) -> Duration {
        self.options.raft.election_timeout_min / 2
    }

    /// Returns the software version that an agent reports.
    pub(crate) fn version_of(&self, node: NodeId) -> String {
        if node == self.me {
            return self.options.version.clone();
        }
        self.members.member(node).map(|m| m.version.into()).unwrap_or_default()
    }

    /// Returns the highest feature level (cluster-wide format version) that an agent supports, if that agent is
    /// connected.
    pub(crate) fn supports(&self, node: NodeId) -> Option<u32> {
        if node == self.me {
            return Some(self.options.feature_level);
        }
        self.peers.get(node).map(|peer| peer.supports)
    }

    /// If this agent is drained, returns the failure that sends a client to another agent.
    pub(crate) fn drained_failure(&self) -> Option<Failure> {
        let failure = || not_applied(Code::Unavailable, "this agent is drained", "ask another agent");
        self.lifecycle.is_drained.then(failure)
    }

    /// Returns whether any connected agent belongs to the log identified by `seed`, the first eight bytes of its log
    /// id.
    pub(crate) fn sees_log(&self, seed: u64) -> bool {
        self.peers.up().any(|p| p.log_id.is_some_and(|id| checkpoint::seed(&id) == seed))
    }

    /// Returns a node's address from gossip, or else from its Hello.
    pub(crate) fn addr_of(&self, node: NodeId) -> Option<SocketAddr> {
        let gossip = self.members.member(node).map(|m| m.addr);
        gossip.or_else(|| self.peers.get(node).map(|p| p.addr))
    }

    /// Returns a member's address. A live connection takes precedence over gossip, which may be out of date, unless
    /// it passes through a proxy. A configured address can change while the connection lasts, which only gossip shows.
    pub(crate) fn member_addr(&self, member: &quorate_membership::Member) -> SocketAddr {
        let is_gossiped = |boot| boot == member.boot && self.peers.has_configured_addr(member.id());
        if let Some(peer) =
            self.peers.get(member.id()).filter(|peer| peer.observed.is_some() && !is_gossiped(peer.boot))
        {
            return peer.addr;
        }
        let addr = member.addr;
        if member.id() != self.me || !addr.ip().is_unspecified() {
            return addr;
        }
        // This agent listens on a wildcard address, so use an address that its peers observe.
        let seen = self.peers.up().filter_map(|peer| peer.observed).map(|addr| addr.ip().to_canonical());
        // Avoid a loopback address. A peer on the same machine sees this agent at such an address, but other machines
        // cannot use it.
        let best = seen.min_by_key(std::net::IpAddr::is_loopback).or(self.local_address);
        SocketAddr::new(best.unwrap_or(addr.ip()), addr.port())
    }

    /// Returns a node's current address. If that is unknown, returns the address that the node had before this agent
    /// started.
    pub(crate) fn last_addr_of(&self, node: NodeId) -> Option<SocketAddr> {
        let addr = self.addr_of(node).filter(|addr| !addr.ip().is_unspecified());
        addr.or_else(|| self.last_known.addr(node))
    }
}
