//! Tracks the voters that the leader cannot reach, on the leader and on all other agents.
//!
//! Gossip reaches a voter through other members, so it lists such a voter as alive. Only the leader can observe the
//! failure, and it therefore reports these voters to the others for as long as the failure lasts.

use crate::node::context::Context;
use crate::node::group::Group;
use crate::node::host::Host;
use crate::node::io::Class;
use crate::node::level::LEVEL_UNREACHABLE_VOTERS;
use crate::node::message::{MISSED_MAX, PeerMessage};
use crate::node::state_message::StateMessage;
use quorate_raft::{Mono, NodeId, Now};
use std::collections::BTreeSet;
use std::time::Duration;

/// The interval at which the leader repeats a report that is not empty.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// How long a report is valid. The report that ends a failure is sent only once, and may be lost.
const REPORT_LIFETIME: Duration = Duration::from_secs(5);

/// The latest report that this agent has sent as the leader, or received from its leader.
#[derive(Debug, Default)]
pub(crate) struct UnreachableVoters(Option<Report>);

#[derive(Debug)]
struct Report {
    leader: u64,
    voters: BTreeSet<NodeId>,
    at: Mono,
}

impl UnreachableVoters {
    /// On the leader, sends a report if it has changed or is due.
    pub(crate) fn tick(&mut self, host: &Host, cx: &mut Context, now: Now) {
        let Some(seed) = cx.log_seed().filter(|_| cx.raft.is_leader()) else { return };
        let voters = Group::new(host, cx, now).unreachable_voters();
        let is_due = match &self.0 {
            Some(last) => last.voters != voters || now.mono.since(last.at) >= REPORT_INTERVAL,
            None => !voters.is_empty(),
        };
        if !is_due {
            return;
        }
        let recipients = host.peers.up().filter(|peer| peer.supports >= LEVEL_UNREACHABLE_VOTERS);
        for peer in recipients {
            if !cx.is_of_another_log(host, peer.node) {
                let message = Box::new(StateMessage::Unreachable { voters: voters.clone() });
                cx.send(peer.node, Class::Peer, PeerMessage::State { seed, message });
            }
        }
        self.0 = (!voters.is_empty()).then(|| Report { leader: host.me.get(), voters, at: now.mono });
    }

    /// Stores a report from `node`, if that is this agent's leader.
    pub(crate) fn received(&mut self, host: &Host, cx: &Context, now: Now, node: u64, voters: BTreeSet<NodeId>) {
        if cx.leader(host) == Some(node) && voters.len() <= MISSED_MAX {
            self.0 = Some(Report { leader: node, voters, at: now.mono });
        }
    }

    /// Returns whether the current leader cannot reach `voter`, as far as this agent knows.
    pub(crate) fn contains(&self, group: &Group<'_>, voter: u64) -> bool {
        let Some(voter) = NodeId::new(voter) else { return false };
        if group.raft.is_leader() {
            return group.is_unreachable(voter);
        }
        self.0.as_ref().is_some_and(|report| {
            group.leader(group.host) == Some(report.leader)
                && group.now.mono.since(report.at) < REPORT_LIFETIME
                && report.voters.contains(&voter)
        })
    }
}
