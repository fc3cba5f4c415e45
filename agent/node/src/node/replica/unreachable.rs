//! Exchanges reports of the voters that each member cannot reach, and derives the links that are down.
//!
//! Gossip reaches a voter through other members, so it lists such a voter as alive. Only the ends of a link can observe
//! its failure, and they report it to their peers for as long as it lasts. Version 0.1.2 ignores the reports of followers.

use crate::node::context::Context;
use crate::node::group::Group;
use crate::node::host::Host;
use crate::node::io::Class;
use crate::node::level::LEVEL_UNREACHABLE_VOTERS;
use crate::node::message::{MISSED_MAX, PeerMessage};
use crate::node::state_message::StateMessage;
use quorate_raft::{Mono, NodeId, Now, mutant};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The interval at which a member repeats a report that is not empty.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// How long a report is valid. The report that ends a failure is sent only once, and may be lost.
const REPORT_LIFETIME: Duration = Duration::from_secs(5);

/// The latest report of each member of the group, including this agent, unless it was empty.
#[derive(Debug, Default)]
pub(crate) struct UnreachableVoters(BTreeMap<u64, Report>);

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
        self.0.retain(|_, report| now.mono.since(report.at) < REPORT_LIFETIME);
        self.send(host, cx, now);
        cx.links_down_since = self.links_down_since(&Group::new(host, cx, now));
    }

    fn send(&mut self, host: &Host, cx: &mut Context, now: Now) {
        // The peers of a former leader may not know yet that its reports are those of a follower.
        let Some(seed) = cx.log_seed().filter(|_| cx.raft.leader().is_some()) else { return };
        let voters = Group::new(host, cx, now).unreachable_voters();
        let is_due = match self.0.get(&host.me.get()) {
            Some(last) => last.voters != voters || now.mono.since(last.at) >= REPORT_INTERVAL,
            None => !voters.is_empty(),
        };
        if !is_due || !cx.raft.is_leader() && mutant!(FollowerLinksUnreported) {
            return;
        }
        let recipients = host.peers.up().filter(|peer| peer.supports >= LEVEL_UNREACHABLE_VOTERS);
        for peer in recipients {
            if !cx.is_of_another_log(host, peer.node) {
                let message = Box::new(StateMessage::Unreachable { voters: voters.clone() });
                cx.send(peer.node, Class::Peer, PeerMessage::State { seed, message });
            }
        }
        self.store(host.me.get(), Report { is_from_leader: cx.raft.is_leader(), voters, at: now.mono });
    }

    /// Stores a report from `node`, if that is a member of the group.
    pub(crate) fn received(&mut self, host: &Host, cx: &Context, now: Now, node: u64, voters: BTreeSet<NodeId>) {
        let (group, is_from_leader) = (cx.group(host), cx.followed_leader(host) == Some(node));
        if (is_from_leader || group.0.contains(&node) || group.1.contains(&node)) && voters.len() <= MISSED_MAX {
            self.store(node, Report { is_from_leader, voters, at: now.mono });
        }
    }

    fn store(&mut self, node: u64, report: Report) {
        if report.voters.is_empty() {
            self.0.remove(&node);
        } else {
            self.0.insert(node, report);
        }
    }

    /// Returns the reported links to running voters. The downtime of a voter does not count against its links.
    fn links_down_since(&self, group: &Group<'_>) -> BTreeMap<[u64; 2], Mono> {
        let (host, mut links) = (group.host, BTreeMap::new());
        let runs = |node: u64| {
            let is_listed = host.members.state_of(node).is_some_and(|state| state.is_present());
            // The connections of an agent outside the group may be idle, and then outlive their peers.
            let is_connected = host.peers.is_up(node) && group.in_raft(host);
            is_connected || is_listed && !self.contains(group, node) || mutant!(DowntimeBreaksLinks)
        };
        for (&from, report) in &self.0 {
            let voters = group.group(host).0;
            for to in
                report.voters.iter().map(|to| to.get()).filter(|to| *to != from && voters.contains(to) && runs(*to))
            {
                let link = [from.min(to), from.max(to)];
                links.insert(link, group.links_down_since.get(&link).copied().unwrap_or(group.now.mono));
            }
        }
        links
    }

    /// Returns whether the current leader cannot reach `voter`, as far as this agent knows.
    pub(crate) fn contains(&self, group: &Group<'_>, voter: u64) -> bool {
        let Some(voter) = NodeId::new(voter) else { return false };
        if group.raft.is_leader() {
            return group.is_unreachable(voter);
        }
        group.leader(group.host).and_then(|leader| self.0.get(&leader)).is_some_and(|report| {
            report.is_from_leader && group.now.mono.since(report.at) < REPORT_LIFETIME && report.voters.contains(&voter)
        })
    }
}
