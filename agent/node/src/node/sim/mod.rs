//! What the simulator inspects in a node. The server never calls these methods.

use super::{Node, report};
use crate::bootstrap::Proposal;
use quorate_membership::Membership;
use quorate_protocol::api::Member;
use quorate_protocol::services::Service;
use quorate_protocol::shared_facts::Facts;
use quorate_raft::NodeId;
use quorate_raft::Now;
use quorate_raft::Term;
use std::time::Duration;

impl Node {
    pub(crate) fn advertised(&self) -> std::net::SocketAddr {
        self.host.options.advertise
    }

    /// Returns whether this node is the Raft leader.
    pub(crate) fn is_leader(&self) -> bool {
        self.replica.cx.raft.is_leader()
    }

    /// Returns the gossip core, for the simulator to inspect it and to shrink its topology.
    pub(crate) fn membership(&mut self) -> &mut Membership {
        &mut self.host.members
    }

    /// Returns the members as `quorate members` lists them, and the ids of the registered nodes.
    pub(crate) fn member_report(&self, now: Now) -> (Vec<Member>, Vec<NodeId>) {
        (report::members(self.parts(now)), self.replica.cx.state.registry.nodes().map(|it| it.node).collect())
    }

    #[cfg(test)]
    pub(crate) fn registry(&self) -> &crate::machine::registry::Registry {
        &self.replica.cx.state.registry
    }

    /// Returns whether this node may have lost entries that it acknowledged, and so votes as if it still had them.
    pub(crate) fn has_vote_floor(&self) -> bool {
        self.replica.cx.raft.status().missing.is_some()
    }

    /// Returns for how long this node would let no key expire, because disks were full.
    pub(crate) fn key_refresh_time(&self) -> Duration {
        self.replica.cx.key_refresh_time()
    }

    /// Returns the term in which this node serves as the leader of the shard `seed`, without waking the shard.
    pub(crate) fn term_as_shard_leader(&self, seed: u64) -> Option<Term> {
        self.shards.replica(seed).filter(|replica| replica.cx.is_ready_leader()).map(|replica| replica.cx.raft.term())
    }

    /// Returns the lease clock of the shard `seed`, in microseconds, as a request at `now` would find it.
    pub(crate) fn shard_lease_clock_us(&mut self, seed: u64, now: Now) -> Option<u64> {
        self.shards.current_replica(&self.host, now, seed).map(|replica| replica.cx.lease_clock.us())
    }

    /// Returns the lease clock, in microseconds: the total time during which the log had a leader.
    #[cfg(test)]
    pub(crate) fn lease_clock_us(&self) -> u64 {
        self.replica.cx.lease_clock.us()
    }

    /// Returns whether this node has the replicated state that its log entries build on, and so does not need a
    /// snapshot.
    pub(crate) fn has_state(&self) -> bool {
        !self.replica.cx.applied.lacks_state
    }

    /// Returns whether this node has connected to its peers, so that it receives every event from now on.
    pub(crate) fn hears_all(&self) -> bool {
        self.broadcast.is_settled()
    }

    /// Returns whether this node retains an event called `name`, whether or not it has delivered it.
    pub(crate) fn retains_event(&self, name: &str) -> bool {
        self.broadcast.retains_event(name)
    }

    /// Returns the cluster's facts (gossiped key-value pairs), as known to this node.
    pub(crate) fn facts(&self) -> &Facts {
        self.broadcast.facts()
    }

    /// Returns the cluster's services, as known to this node.
    pub(crate) fn services(&self) -> &[Service] {
        self.broadcast.services()
    }

    #[cfg(test)]
    pub(crate) fn directory(&self) -> Option<&quorate_protocol::services::directory::Directory> {
        self.broadcast.directory()
    }

    /// Returns whether this node's lists of members and services are complete.
    #[cfg(test)]
    pub(crate) fn completeness(&self) -> quorate_protocol::listing::Completeness {
        self.host.completeness
    }

    /// Returns whether this node has published its first list of services.
    #[cfg(test)]
    pub(crate) fn lists_services(&self) -> bool {
        self.broadcast.lists_services()
    }

    /// Returns the bootstrap proposal that this node has voted for, if any.
    pub(crate) fn voted_proposal(&self) -> Option<&Proposal> {
        self.formation.voted_proposal()
    }
}
