//! Member health as seen by this agent: alive, connected, responsive and caught up.
//!
//! Durations use the monotonic clock. On a leader, a duration never includes time from before that leader was elected.

use super::Group;
use quorate_membership::State;
use quorate_raft::{Mono, NodeId, mutant};
use std::collections::BTreeSet;
use std::time::Duration;

/// Maximum lag behind the commit index, in entries, at which a learner counts as caught up.
const CAUGHT_UP_ENTRIES: u64 = 64;
/// Maximum size of those entries, unless they were committed just now. It is the most that may be in flight to a member.
const CAUGHT_UP_BYTES: u64 = 1 << 20;
/// A member that has not responded to the leader for this long counts as unresponsive rather than slow. This is twenty
/// times the minimum election timeout.
const UNRESPONSIVE_MIN: Duration = Duration::from_secs(5);

impl Group<'_> {
    pub(crate) fn is_alive(&self, node: NodeId) -> bool {
        node == self.host.me || self.host.members.state_of(node) == Some(State::Alive)
    }

    /// Returns whether `node` is alive in gossip and connected.
    pub(crate) fn is_present(&self, node: NodeId) -> bool {
        node == self.host.me || (self.is_alive(node) && self.host.peers.is_up(node))
    }

    /// Returns the agents whose responses this leader waits for: itself, the connected ones, and in a large cluster the
    /// registered ones that are alive, because they take a moment to connect after a failover.
    pub(crate) fn expected_agents(&self) -> BTreeSet<NodeId> {
        let registered = self.host.members.is_sparse().then(|| self.state.registry.nodes()).into_iter().flatten();
        let alive = registered.map(|it| it.node).filter(|node| self.is_alive(*node));
        let all = self.host.peers.up().map(|peer| peer.node).chain(alive).chain([self.host.me]);
        all.filter(|node| !self.state.registry.has_departed(*node) && !self.is_of_another_log(self.host, *node))
            .collect()
    }

    /// Returns why `node` is not both alive and connected. The reason is worded to follow "it", as in "is unknown to
    /// gossip".
    pub(crate) fn why_not_present(&self, node: NodeId) -> String {
        match self.host.members.member(node).map(|m| m.state) {
            None => "is unknown to gossip".into(),
            Some(State::Alive) => "is not connected with the leader".into(),
            Some(state) => format!("is {state} in gossip"),
        }
    }

    fn last_heard(&self, node: NodeId) -> Option<Mono> {
        self.status().peers.get(&node).and_then(|peer| peer.last_heard)
    }

    /// Returns the time since this leader last had any contact with `node`. The result is capped at the time since this
    /// leader was elected.
    pub(crate) fn silent_for(&self, node: NodeId) -> Duration {
        if node == self.host.me {
            return Duration::ZERO;
        }
        let link = self.host.peers.last_up(node, self.now.mono);
        let leads_since = self.leading.since.map(|(_, at)| at);
        let last = [self.last_heard(node), link, leads_since].into_iter().flatten().max();
        last.map_or(Duration::ZERO, |at| self.now.mono.since(at))
    }

    /// Returns the time since `node` last responded to this leader, if that is at least `UNRESPONSIVE_MIN`.
    pub(crate) fn unresponsive_for(&self, node: NodeId) -> Option<Duration> {
        let (_, leads_since) = self.leading.since.filter(|_| self.raft.is_leader())?;
        let peer = self.status().peers.get(&node)?;
        let last = peer.last_heard.map_or(leads_since, |at| at.max(leads_since));
        Some(self.now.mono.since(last)).filter(|elapsed| *elapsed >= UNRESPONSIVE_MIN)
    }

    /// Returns whether this leader has been unable to reach `node` for `UNRESPONSIVE_MIN`, whatever gossip reports. A
    /// connection that ended before the election counts too, so that a change of leader does not hide the failure.
    pub(crate) fn is_unreachable(&self, node: NodeId) -> bool {
        let last_up = self.host.peers.last_up(node, self.now.mono);
        let is_disconnected = last_up.is_some_and(|at| self.now.mono.since(at) >= UNRESPONSIVE_MIN);
        is_disconnected || self.unresponsive_for(node).is_some()
    }

    /// Returns the voters that this member cannot reach, or only with heavy packet loss. Apart from that, a follower
    /// knows only whether it is connected to them.
    pub(crate) fn unreachable_voters(&self) -> BTreeSet<NodeId> {
        let configuration = self.raft.configuration();
        let is_unreachable = |v: &NodeId| match self.raft.is_leader() {
            _ if self.host.peers.heavy_loss(*v).is_some() => true,
            true => self.is_unreachable(*v),
            false => *v != self.host.me && !self.host.peers.is_up(*v),
        };
        configuration.voters.union(&configuration.outgoing).copied().filter(is_unreachable).collect()
    }

    /// Returns whether this agent loses many packets to most other voters, and to more than one. The fault is then its own.
    pub(crate) fn is_own_network_lossy(&self) -> bool {
        let voters = &self.raft.configuration().voters;
        let lossy = voters.iter().filter(|voter| self.host.peers.heavy_loss(**voter).is_some()).count();
        lossy >= 2 && lossy > voters.len() / 2
    }

    /// Returns whether `node` has responded within an election timeout.
    pub(crate) fn is_healthy(&self, node: NodeId) -> bool {
        let window = self.host.options.raft.election_timeout_max;
        node == self.host.me || self.last_heard(node).is_some_and(|at| self.now.mono.since(at) <= window)
    }

    /// Returns whether `node` is connected and has responded to one of the last two heartbeats.
    pub(crate) fn is_responsive(&self, node: NodeId) -> bool {
        node == self.host.me || (self.has_responded_recently(node) && self.host.peers.is_up(node))
    }

    fn has_responded_recently(&self, node: NodeId) -> bool {
        let window = self.host.options.raft.heartbeat_at_rest() + self.host.options.raft.heartbeat;
        self.last_heard(node).is_some_and(|at| self.now.mono.since(at) <= window)
    }

    pub(crate) fn has_responded_since(&self, node: NodeId, since: Mono) -> bool {
        self.last_heard(node).is_some_and(|at| at > since)
    }

    /// Returns whether every voter has either responded after `since` or is known to be unresponsive.
    pub(crate) fn is_health_known_since(&self, since: Mono) -> bool {
        let known = |v: &NodeId| *v == self.host.me || self.has_responded_since(*v, since) || !self.is_healthy(*v);
        self.status().configuration.voters.iter().all(known)
    }

    /// Counts the voters that can help to commit entries. A voter that still needs a snapshot cannot acknowledge
    /// entries, so it is not counted.
    fn count_healthy(&self, voters: &BTreeSet<NodeId>) -> usize {
        let behind: BTreeSet<NodeId> = self.raft.behind().collect();
        voters.iter().filter(|v| self.is_healthy(**v) && self.has_state(**v) && !behind.contains(v)).count()
    }

    pub(crate) fn is_healthy_majority(&self, voters: &BTreeSet<NodeId>) -> bool {
        self.count_healthy(voters) > voters.len() / 2 || mutant!(StepWithoutMajority)
    }

    /// Returns whether `voters` would keep a healthy majority if one newly promoted voter failed during the change. An
    /// optional improvement must not risk the quorum.
    pub(crate) fn tolerates_new_voter_failure(&self, voters: &BTreeSet<NodeId>) -> bool {
        let has_newcomers = voters.difference(&self.status().configuration.voters).next().is_some();
        self.count_healthy(voters).saturating_sub(usize::from(has_newcomers)) > voters.len() / 2
    }

    /// Returns whether `node` has the state machine snapshot that its log entries build on, according to the node's
    /// last report.
    pub(crate) fn has_state(&self, node: NodeId) -> bool {
        let has_state =
            if node == self.host.me { !self.applied.lacks_state } else { !self.awaiting_snapshot.contains(&node) };
        has_state || mutant!(StatelessPromoted)
    }

    /// Returns whether `node` has nearly all committed entries and the matching state, and has responded recently.
    pub(crate) fn is_caught_up(&self, node: NodeId) -> bool {
        let Some(peer) = self.status().peers.get(&node).filter(|_| self.has_state(node)) else {
            return node == self.host.me;
        };
        let committed = self.status().committed;
        let missing_bytes = self.raft.bytes_after(peer.matched).saturating_sub(self.raft.bytes_after(committed));
        let keeps_up = self.recent_commit.is_some_and(|index| peer.matched >= index);
        let is_near = self.lag(node) <= CAUGHT_UP_ENTRIES && (missing_bytes <= CAUGHT_UP_BYTES || keeps_up);
        peer.replicating && is_near && self.has_responded_recently(node)
    }

    /// Returns the number of committed entries that `node` lacks.
    pub(crate) fn lag(&self, node: NodeId) -> u64 {
        self.status().peers.get(&node).map_or(0, |peer| self.status().committed.0.saturating_sub(peer.matched.0))
    }

    /// Describes what `node` still has to do to catch up. The text is worded to follow "waiting for", as in "n2 to
    /// answer".
    pub(crate) fn describe_lag(&self, node: NodeId) -> String {
        let name = self.name_of(node);
        if !self.has_state(node) {
            format!("{name} to get the snapshot that belongs to its log")
        } else if self.status().peers.contains_key(&node) && self.host.peers.is_up(node) {
            format!("{name} to catch up ({} entries behind)", self.lag(node))
        } else {
            format!("{name} to answer")
        }
    }

    /// Returns whether the disk of `node` is too full to accept entries.
    pub(crate) fn is_full(&self, node: NodeId) -> bool {
        if node == self.host.me {
            self.disk.is_low()
        } else {
            self.status().peers.get(&node).is_some_and(|peer| peer.full)
                || self.leading.using_reserve.contains_key(&node)
        }
    }
}
