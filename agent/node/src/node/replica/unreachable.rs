//! Exchanges reports of the voters that each member cannot reach, and derives the links that are down.
//!
//! Gossip reaches a voter through other members, so it lists such a voter as alive. Only the ends of a link can observe
//! its failure, and they report it to their peers for as long as it lasts.

use crate::node::context::Context;
use crate::node::group::Group;
use crate::node::host::Host;
use crate::node::io::Class;
use crate::node::message::{LogMessage, MISSED_MAX};
use crate::node::state_message::StateMessage;
use quorate_raft::{Mono, NodeId, Now, mutant};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The interval at which a member repeats a report that is not empty.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// How long a report is valid. The report that ends a failure may be lost.
const REPORT_LIFETIME: Duration = Duration::from_secs(5);
/// The lifetime in a shard, which may rest, and then ticks only once a minute.
const RESTING_REPORT_LIFETIME: Duration = Duration::from_secs(150);

fn lifetime(cx: &Context) -> Duration {
    if cx.shard.is_some() { RESTING_REPORT_LIFETIME } else { REPORT_LIFETIME }
}

/// Returns whether `node` is the leader, a voter or a learner.
fn may_report(host: &Host, cx: &Context, node: NodeId) -> bool {
    let (voters, learners) = cx.group(host);
    cx.followed_leader(host) == Some(node) || voters.contains(&node) || learners.contains(&node)
}

#[derive(Debug, Default)]
pub(crate) struct UnreachableVoters {
    /// The latest report of each member of the group, including this agent, unless it was empty.
    reports: BTreeMap<NodeId, Report>,
    sent_at: Mono,
    /// Until when an empty report is repeated, because a peer may still rely on an earlier one.
    retracts_until: Mono,
}

#[derive(Debug)]
struct Report {
    /// The leader reports a voter after seconds of silence, and a follower as soon as it has no connection.
    is_from_leader: bool,
    voters: BTreeSet<NodeId>,
    at: Mono,
}

impl UnreachableVoters {
    /// Sends this member's report if it has changed or is due, and updates the links that are down.
    pub(crate) fn tick(&mut self, host: &Host, cx: &mut Context, now: Now) {
        let lifetime = lifetime(cx);
        // A disconnected member cannot retract its report.
        let lifetime_of = |node| if node == host.me || host.peers.is_up(node) { lifetime } else { REPORT_LIFETIME };
        // A former member may have deleted its replica, and then never retracts its report.
        self.reports.retain(|node, report| {
            now.mono.since(report.at) < lifetime_of(*node) && (*node == host.me || may_report(host, cx, *node))
        });
        self.send(host, cx, now);
        cx.links_down_since = self.links_down_since(&Group::new(host, cx, now));
    }

    fn send(&mut self, host: &Host, cx: &mut Context, now: Now) {
        // The peers of a former leader may not know yet that its reports are those of a follower.
        let Some(seed) = cx.log_seed().filter(|_| cx.raft.leader().is_some()) else { return };
        let voters = Group::new(host, cx, now).unreachable_voters();
        let is_repeat_due = now.mono.since(self.sent_at) >= REPORT_INTERVAL;
        let is_due = match self.reports.get(&host.me) {
            Some(last) => last.voters != voters || is_repeat_due,
            None => !voters.is_empty() || is_repeat_due && now.mono < self.retracts_until,
        };
        if !is_due || !cx.raft.is_leader() && mutant!(FollowerLinksUnreported) {
            return;
        }
        self.sent_at = now.mono;
        if !voters.is_empty() && lifetime(cx) > REPORT_LIFETIME {
            self.retracts_until = now.mono.after(RESTING_REPORT_LIFETIME);
        }
        for peer in host.peers.up() {
            // Only the reports of the main log concern agents outside the group.
            if !cx.is_of_another_log(host, peer.node) && (cx.shard.is_none() || cx.is_in_configuration(peer.node)) {
                let message = Box::new(StateMessage::Unreachable { voters: voters.clone() });
                cx.send_to_replica(peer.node, Class::Peer, LogMessage::State { seed, message });
            }
        }
        self.store(host.me, Report { is_from_leader: cx.raft.is_leader(), voters, at: now.mono });
    }

    /// Stores a report from `node`, if that is a member of the group.
    pub(crate) fn received(&mut self, host: &Host, cx: &mut Context, now: Now, node: NodeId, voters: BTreeSet<NodeId>) {
        if may_report(host, cx, node) && voters.len() <= MISSED_MAX {
            let is_from_leader = cx.followed_leader(host) == Some(node);
            if self.reports.get(&node).map_or(!voters.is_empty(), |last| last.voters != voters) {
                cx.timers.wake_soon(now.mono);
            }
            self.store(node, Report { is_from_leader, voters, at: now.mono });
        }
    }

    fn store(&mut self, node: NodeId, report: Report) {
        if report.voters.is_empty() {
            self.reports.remove(&node);
        } else {
            self.reports.insert(node, report);
        }
    }

    /// Returns the reported links to running voters. The downtime of a voter does not count against its links.
    fn links_down_since(&self, group: &Group<'_>) -> BTreeMap<[NodeId; 2], Mono> {
        let (host, mut links) = (group.host, BTreeMap::new());
        let runs = |node: NodeId| {
            let is_listed = host.members.state_of(node).is_some_and(|state| state.is_present());
            // The connections of an agent outside the group may be idle, and then outlive their peers.
            let is_connected = host.peers.is_up(node) && group.in_raft(host);
            is_connected || is_listed && !self.contains(group, node) || mutant!(DowntimeBreaksLinks)
        };
        for (&from, report) in &self.reports {
            let voters = group.group(host).0;
            for to in report.voters.iter().copied().filter(|to| *to != from && voters.contains(to) && runs(*to)) {
                let link = [from.min(to), from.max(to)];
                links.insert(link, group.links_down_since.get(&link).copied().unwrap_or(group.now.mono));
            }
        }
        links
    }

    /// Iterates over the voters that the member `node` has last reported as unreachable.
    pub(crate) fn reported_by(&self, node: NodeId) -> impl Iterator<Item = NodeId> {
        self.reports.get(&node).into_iter().flat_map(|report| report.voters.iter().copied())
    }

    /// Returns whether the follower `node` reports `voter`. If that is the recipient, the link is lossy and not down.
    pub(crate) fn follower_reports(&self, node: NodeId, voter: NodeId) -> bool {
        self.reports.get(&node).is_some_and(|report| !report.is_from_leader && report.voters.contains(&voter))
    }

    /// Returns whether the current leader cannot reach `voter`, as far as this agent knows.
    pub(crate) fn contains(&self, group: &Group<'_>, voter: NodeId) -> bool {
        if group.raft.is_leader() {
            return group.is_unreachable(voter);
        }
        group.leader(group.host).and_then(|leader| self.reports.get(&leader)).is_some_and(|report| {
            let is_valid = group.now.mono.since(report.at) < lifetime(group);
            report.is_from_leader && is_valid && report.voters.contains(&voter)
        })
    }
}
