//! Computes how many more voter failures the cluster tolerates, and which voters respond but lag too far behind to
//! count.
//!
//! Only the leader knows the other members' disk and log state, so other agents ask the leader when they report their
//! status.

use super::unreachable::UnreachableVoters;
use crate::node::context::Context;
use crate::node::group::Group;
use crate::node::host::Host;
use quorate_protocol::quorum;
use quorate_raft::{LogIndex, Mono, NodeId, Now};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

/// A voter counts as behind if it lacks entries that were committed this long ago. Normal replication never takes this
/// long.
const BEHIND_BY: Duration = Duration::from_secs(5);
/// How long a voter must be continuously behind before it is reported as lagging. The delay avoids false reports for a
/// member that has just reconnected and has not sent its log position yet.
const BEHIND_FOR: Duration = Duration::from_secs(1);
/// The interval at which the commit index is sampled.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

/// Tracks which voters are lagging, in order to compute the cluster's fault tolerance.
#[derive(Debug, Default)]
pub(crate) struct Tolerance {
    /// Samples of the commit index from the last few seconds. Every member records them, so that a new leader has them
    /// too.
    commits: VecDeque<(Mono, LogIndex)>,
    /// On the leader: the voters that lack entries committed [`BEHIND_BY`] ago, and the time since which they have
    /// lacked them.
    behind: BTreeMap<NodeId, Mono>,
    pub(crate) unreachable: UnreachableVoters,
}

impl Tolerance {
    fn sample(&mut self, now: Mono, committed: LogIndex) {
        if self.commits.back().is_none_or(|(at, _)| now.since(*at) >= SAMPLE_INTERVAL) {
            self.commits.push_back((now, committed));
        }
        // Keep the newest sample that is at least `BEHIND_BY` old, and all later ones.
        while self.commits.get(1).is_some_and(|(at, _)| now.since(*at) >= BEHIND_BY) {
            self.commits.pop_front();
        }
    }

    /// Returns the commit index as it was [`BEHIND_BY`] ago, if this node has a sample that old.
    fn old_commit(&self, now: Mono) -> Option<LogIndex> {
        self.commits.front().filter(|(at, _)| now.since(*at) >= BEHIND_BY).map(|(_, index)| *index)
    }

    /// Samples the commit index and, on the leader, updates the set of lagging voters.
    pub(crate) fn tick(&mut self, cx: &mut Context, now: Now) {
        self.sample(now.mono, cx.raft.committed());
        // A log that has rested has no recent sample but the newest.
        let previous = self.commits.iter().nth_back(1).filter(|(at, _)| now.mono.since(*at) < BEHIND_BY);
        cx.recent_commit = previous.map(|(_, index)| *index);
        if !cx.raft.is_leader() {
            return self.behind.clear();
        }
        let Some(old_commit) = self.old_commit(now.mono) else { return };
        let status = cx.raft.status();
        let lacks = |node: &NodeId| status.peers.get(node).is_some_and(|peer| peer.matched < old_commit);
        let voters = status.configuration.voters.union(&status.configuration.outgoing);
        let late: BTreeSet<NodeId> = voters.copied().filter(lacks).collect();
        self.behind.retain(|node, _| late.contains(node));
        for node in late {
            self.behind.entry(node).or_insert(now.mono);
        }
    }

    /// On the leader, returns whether a connected voter is about to count as lagging, or does.
    pub(super) fn has_lagging_voter(&self, host: &Host) -> bool {
        self.behind.keys().any(|voter| host.peers.is_up(*voter))
    }

    /// On the leader, returns the connected voters that lack entries committed long ago. Unresponsive voters and those
    /// with full disks are excluded, because they are reported separately.
    pub(crate) fn behind(&self, group: &Group<'_>) -> Vec<NodeId> {
        let persistent = self.behind.iter().filter(|(_, since)| group.now.mono.since(**since) >= BEHIND_FOR);
        let is_responsive = |node: &NodeId| group.is_present(*node) && group.unresponsive_for(*node).is_none();
        persistent.map(|(node, _)| *node).filter(|node| is_responsive(node) && !group.is_full(*node)).collect()
    }

    /// On the leader, returns the voters that would not acknowledge an append now.
    pub(crate) fn impaired(&self, group: &Group<'_>) -> Vec<NodeId> {
        let behind = self.behind(group);
        let is_connected = |node: NodeId| node == group.host.me || group.host.peers.is_up(node);
        let voters = group.settled_group(group.host).0.into_iter();
        voters.filter(|node| !is_connected(*node) || !self.acknowledges(group, &behind, *node)).collect()
    }

    /// Returns how many more voters can fail before the cluster becomes unavailable, as far as this agent knows.
    /// Returns 0 if there is no leader.
    pub(crate) fn tolerates(&self, group: &Group<'_>) -> u32 {
        if group.leader(group.host).is_none() {
            return 0;
        }
        let (behind, broken) = (self.behind(group), group.down_links().broken);
        let margin = |voters: &BTreeSet<NodeId>| {
            let working: Vec<NodeId> =
                voters.iter().copied().filter(|node| self.acknowledges(group, &behind, *node)).collect();
            quorum::tolerated(voters.len(), &working, &broken).unwrap_or(0)
        };
        group.quorum_groups(group.host).iter().map(margin).min().unwrap_or(0)
    }

    /// Returns whether this voter would acknowledge an append now.
    fn acknowledges(&self, group: &Group<'_>, behind: &[NodeId], node: NodeId) -> bool {
        if self.unreachable.contains(group, node) {
            return false;
        }
        if node == group.host.me {
            return !group.disk.is_low() && !group.applied.lacks_state;
        }
        let is_present = group.host.members.member(node).is_some_and(|member| member.state.is_present());
        let keeps_up = || !group.is_full(node) && group.has_state(node) && !behind.contains(&node);
        is_present && (!group.raft.is_leader() || keeps_up())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Mono {
        Mono(1_000_000 + ms * 1_000)
    }

    #[test]
    fn commit_samples_return_index_from_five_seconds_ago() {
        let mut tolerance = Tolerance::default();
        for second in 0..20 {
            tolerance.sample(at(second * 1_000), LogIndex(second * 10));
            tolerance.sample(at(second * 1_000 + 100), LogIndex(second * 10 + 9));
            let expected = (second >= 5).then(|| LogIndex((second - 5) * 10));
            assert_eq!(tolerance.old_commit(at(second * 1_000 + 100)), expected);
        }
        assert!(tolerance.commits.len() <= 7, "{tolerance:?}");
    }
}
