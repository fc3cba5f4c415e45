//! What this agent knows about the Raft group: from its own Raft core if it is a member, and from the leader's reports
//! otherwise.

use super::Context;
use crate::machine::access::AccessTable;
use crate::node::failures::not_applied;
use crate::node::host::Host;
use crate::node::message::View;
use quorate_protocol::api::{Code, Failure};
use quorate_raft::{Configuration, LogIndex, NodeId, Role};
use std::collections::BTreeSet;

impl Context {
    /// Returns whether this node is a voter or learner of its log.
    pub(crate) fn in_raft(&self, host: &Host) -> bool {
        self.is_in_configuration(host.me) && !self.is_left_out(host)
    }

    /// Returns whether `node` is in the latest Raft configuration, including both sides of a joint consensus. An
    /// outgoing voter counts, because the group may need that voter to commit the entry that removes it.
    pub(crate) fn is_in_configuration(&self, node: NodeId) -> bool {
        let Configuration { voters, outgoing, learners } = self.raft.configuration();
        [voters, outgoing, learners].iter().any(|set| set.contains(&node))
    }

    /// Returns whether the Raft group has removed this node although the last configuration in the local log still
    /// lists it.
    ///
    /// Leaders replicate only to members, so this node will never receive the entry that removes it. The removal is
    /// inferred from the leader's `View` message, a summary of the group. If that summary omits this node, and the
    /// leader has committed this node's last configuration, then the leader must have a newer configuration.
    fn is_left_out(&self, host: &Host) -> bool {
        let me = host.me;
        let without = |v: &&View| !v.voters.contains(&me) && !v.learners.contains(&me);
        let view = self.view.as_ref().filter(|view| Some(view.log_id) == self.log_id).filter(without);
        let index = self.raft.configuration_index();
        self.raft.leader().is_none() && view.is_some_and(|view| view.committed >= index.0)
    }

    /// Returns whether this node is absent from the latest configuration, and that configuration is committed.
    pub(crate) fn is_out_of_group(&self, host: &Host) -> bool {
        !self.in_raft(host) && self.raft.configuration_index() <= self.raft.committed()
    }

    /// Returns the leader, if this agent knows that there is one now. Every report and event about the leader uses this.
    ///
    /// A member of the Raft group knows it from heartbeats, and any other agent from a `View` that has not expired.
    pub(crate) fn leader(&self, host: &Host) -> Option<NodeId> {
        self.followed_leader(host).filter(|_| self.view_received_at.is_some() || self.in_raft(host))
    }

    /// Returns the agent to which this one sends requests for the leader, and from which it accepts the leader's messages.
    ///
    /// Outside the Raft group, that is the last known leader even after its `View` has expired: the views of an
    /// overloaded leader may be late, and a former leader refuses the requests.
    pub(crate) fn followed_leader(&self, host: &Host) -> Option<NodeId> {
        if self.in_raft(host) {
            return self.raft.leader();
        }
        self.view.as_ref().and_then(|v| v.leader)
    }

    /// Returns the [followed leader](Self::followed_leader), if it is another agent and is connected.
    pub(crate) fn reachable_leader(&self, host: &Host) -> Option<NodeId> {
        self.followed_leader(host).filter(|leader| *leader != host.me && host.peers.is_up(*leader))
    }

    /// Returns the leader's last summary of the Raft group, if this agent is outside the group.
    pub(crate) fn outside_view(&self, host: &Host) -> Option<&View> {
        self.view.as_ref().filter(|_| !self.in_raft(host))
    }

    /// Returns the voters and the learners. During joint consensus, the voters of both configurations are included.
    pub(crate) fn group(&self, host: &Host) -> (BTreeSet<NodeId>, BTreeSet<NodeId>) {
        if let Some(view) = self.outside_view(host) {
            return (view.voters.iter().copied().collect(), view.learners.iter().copied().collect());
        }
        let Configuration { voters, outgoing, learners } = self.raft.configuration();
        (voters | outgoing, learners.clone())
    }

    /// Returns the voters and learners to report to operators. An operator who sees a new voter may stop an old one. A
    /// new voter is therefore listed only once the membership change has progressed far enough to make that safe.
    pub(crate) fn settled_group(&self, host: &Host) -> (BTreeSet<NodeId>, BTreeSet<NodeId>) {
        if self.outside_view(host).is_some() {
            return self.group(host);
        }
        let settled = self.raft.settled_configuration();
        (settled.voters, settled.learners)
    }

    /// Returns the voter sets that must each reach a majority: one normally, and two during joint consensus.
    pub(crate) fn quorum_groups(&self, host: &Host) -> Vec<BTreeSet<NodeId>> {
        if self.outside_view(host).is_some() {
            return vec![self.group(host).0];
        }
        let Configuration { voters, outgoing, .. } = self.raft.configuration();
        [outgoing, voters].into_iter().filter(|group| !group.is_empty()).cloned().collect()
    }

    /// Returns the names of the agents that received the signing key of `table`, and have departed or were replaced.
    pub(crate) fn departed_holders(&self, host: &Host, table: &AccessTable) -> BTreeSet<String> {
        let (head, (voters, learners)) = (table.head(), self.group(host));
        // The autopilot revokes nothing when it replaces a dead voter, because that agent may return.
        let is_replaced = |node: &NodeId| {
            let is_running = *node == host.me || host.members.is_alive(*node);
            self.leader(host).is_some() && !is_running && !voters.contains(node) && !learners.contains(node)
        };
        let has_departed =
            |node: &NodeId| !table.has_key_of_node(*node) || head.departed.contains(node) || is_replaced(node);
        head.holders.iter().filter(|(node, _)| has_departed(node)).map(|(_, name)| name.clone()).collect()
    }

    /// Returns the name of a node's Raft role, as shown to operators.
    pub(crate) fn role_name(&self, host: &Host, node: NodeId) -> &'static str {
        let (voters, learners) = self.settled_group(host);
        if self.leader(host) == Some(node) && voters.contains(&node) {
            "leader"
        } else if voters.contains(&node) {
            "voter"
        } else if learners.contains(&node) {
            "learner"
        } else {
            "none"
        }
    }

    /// Returns the failure that sends a client to another agent, if this one is drained or not a member of the shard.
    #[inline]
    pub(crate) fn refusal_for_clients(&self, host: &Host) -> Option<Failure> {
        if self.is_outside_shard {
            return Some(not_applied(Code::Unavailable, "this agent's replica is being moved", "ask another agent"));
        }
        if host.lifecycle.has_second_log {
            let what = "this agent has created a second log beside that of its cluster";
            return Some(not_applied(
                Code::Unavailable,
                what,
                "ask another agent; `quorate status` here says what to do",
            ));
        }
        host.drained_failure()
    }

    /// Returns whether an operator has requested a drain of `node`.
    pub(crate) fn is_draining(&self, host: &Host, node: NodeId) -> bool {
        match self.outside_view(host) {
            _ if self.shard.is_some() => host.shards.content().is_draining(node),
            Some(view) => view.draining.contains(&node),
            None => self.state.registry.is_draining(node),
        }
    }

    pub(crate) fn all_draining(&self, host: &Host) -> BTreeSet<NodeId> {
        match self.outside_view(host) {
            _ if self.shard.is_some() => {
                self.group(host).0.into_iter().filter(|node| self.is_draining(host, *node)).collect()
            }
            Some(view) => view.draining.iter().copied().collect(),
            None => self.state.registry.draining().collect(),
        }
    }

    /// Returns whether this member's own copy of the registry, or of the catalog for a shard, lists `node` as drained.
    pub(crate) fn is_listed_as_draining(&self, host: &Host, node: NodeId) -> bool {
        match self.shard {
            Some(_) => host.shards.content().is_draining(node),
            None => self.state.registry.is_draining(node),
        }
    }

    /// Returns whether `node` has left the cluster permanently.
    pub(crate) fn has_departed(&self, host: &Host, node: NodeId) -> bool {
        match self.shard {
            Some(_) => host.shards.content().is_gone(node),
            None => self.state.registry.has_departed(node),
        }
    }

    /// Returns the agent that should lead this shard.
    pub(crate) fn preferred_leader(&self, host: &Host) -> Option<NodeId> {
        host.shards.content().shards.get(&self.shard.as_ref()?.number)?.target.first().copied()
    }

    /// Returns whether an operator has removed this agent.
    pub(crate) fn was_removed(&self, host: &Host) -> bool {
        self.state.registry.is_removed(host.me) || self.view.as_ref().is_some_and(|v| v.departed && v.removed)
    }

    /// Returns the id of this agent's log. If the agent has no log, returns the one that it must rejoin, or else that of
    /// the last known leader, as long as a member of that log is connected. This rule keeps an agent outside the Raft group from alternating
    /// between two logs.
    pub(crate) fn followed_log_id(&self, host: &Host) -> Option<[u8; 16]> {
        let heard = || self.view.as_ref().map(|v| v.log_id).filter(|id| host.peers.up().any(|p| p.log_id == Some(*id)));
        self.log_id.or(host.shards.rejoins).or_else(heard)
    }

    /// Returns whether the connected agent `node` is known to belong to another log. For a shard, that is every agent
    /// that holds no replica of it.
    pub(crate) fn is_of_another_log(&self, host: &Host, node: NodeId) -> bool {
        if let Some(identity) = &self.shard {
            let is_holder = host
                .shards
                .content()
                .shards
                .get(&identity.number)
                .is_some_and(|it| it.holders.contains(&node) || it.former.contains(&node));
            return !is_holder && !self.is_in_configuration(node);
        }
        let theirs = host.peers.get(node).and_then(|p| p.log_id);
        matches!((self.followed_log_id(host), theirs), (Some(ours), Some(theirs)) if ours != theirs)
    }

    /// Returns whether this agent's log has any entries.
    pub(crate) fn holds_entries(&self) -> bool {
        self.raft.last().index > LogIndex::ZERO
    }

    /// Explains why a request that needs a leader timed out.
    pub(crate) fn why_no_leader(&self, host: &Host) -> String {
        let why = match (self.log_id, self.leader(host)) {
            (None, _) if self.view.is_none() => "this agent does not belong to a log yet".into(),
            (_, None) if self.raft.role() == Role::Follower && !self.in_raft(host) && self.view.is_none() => {
                "this agent is not a member and has no contact with a leader".into()
            }
            (_, None) => "no leader: this agent cannot reach a quorum of the voters".into(),
            (_, Some(leader)) => {
                format!("leader {} did not confirm in time; it may have no quorum", self.name_of(host, leader))
            }
        };
        match &self.shard {
            Some(shard) => format!("shard {} of {}: {why}", shard.number, shard.topic),
            None => why,
        }
    }
}
