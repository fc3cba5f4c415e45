//! Decides whether this agent's lists of members and services are complete. Every report of that uses this decision.
//!
//! ```text
//! Incomplete ──synchronized──► Complete ──cut off──► Stale
//!                                  ▲──────in contact───┘
//! ```
//!
//! It sends nothing: gossip, heartbeats and the leader's views already arrive at least every two seconds.

use super::context::Context;
use super::host::{Host, MemberId};
use super::io::Input;
use super::light;
use quorate_membership::{Member, State};
use quorate_protocol::listing::Completeness;
use quorate_raft::{Mono, NodeId};
use std::collections::BTreeSet;
use std::time::Duration;

/// An agent that hears from no peer for this long is cut off. Its idle connections would stay open much longer.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a new agent in contact waits for its first comparisons. If one was lost, gossip has replaced it by then.
const SYNC_TIMEOUT: Duration = Duration::from_secs(5);
/// The time that an agent needs, after it was cut off, to reconnect to its peers and receive what it has missed.
const RECOVERY_TIME: Duration = Duration::from_secs(2);

/// How much of its cluster an agent reaches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reach {
    /// The cluster has no other member.
    Sole,
    /// The agent has a leader, or reaches a majority of the voters or of all members.
    InContact,
    CutOff,
}

/// Tracks this agent's contact with its cluster.
#[derive(Debug, Default)]
pub(super) struct ContactWatch {
    /// The time of the last message from any peer.
    heard_at: Mono,
    in_contact_since: Option<Mono>,
}

impl ContactWatch {
    #[inline]
    pub(super) fn observe(&mut self, now: Mono, input: &Input) {
        if matches!(
            input,
            Input::PeerUp(_)
                | Input::Peer { .. }
                | Input::Datagram { .. }
                | Input::Exchange { .. }
                | Input::ExchangeReply { .. }
        ) {
            self.heard_at = now;
        }
    }

    /// Returns the completeness that follows `host.completeness`. `has_services` returns whether the list of services
    /// has all that the connected peers know.
    pub(super) fn completeness(
        &mut self,
        host: &Host,
        cx: &Context,
        now: Mono,
        has_services: impl FnOnce() -> bool,
    ) -> Completeness {
        let reach = self.reach(host, cx, now);
        self.in_contact_since = (reach == Reach::InContact).then(|| self.in_contact_since.unwrap_or(now));
        let in_contact_for = self.in_contact_since.map_or(Duration::ZERO, |since| now.since(since));
        let is_starting = host.completeness == Completeness::Incomplete;
        let has_members = || host.peers.up().any(|peer| host.members.has_synced_with(peer.node.get()));
        let is_complete = match reach {
            Reach::Sole => true,
            Reach::CutOff => false,
            Reach::InContact if is_starting => in_contact_for >= SYNC_TIMEOUT || has_members() && has_services(),
            Reach::InContact => host.completeness == Completeness::Complete || in_contact_for >= RECOVERY_TIME,
        };
        match (is_complete, is_starting) {
            (true, _) => Completeness::Complete,
            (false, true) => Completeness::Incomplete,
            (false, false) => Completeness::Stale,
        }
    }

    /// A minority cannot know whether the others have failed or are running without it, so it counts as cut off.
    fn reach(&self, host: &Host, cx: &Context, now: Mono) -> Reach {
        let hears_peers = !host.peers.is_empty() && now.since(self.heard_at) < SILENCE_TIMEOUT;
        if hears_peers && cx.leader(host).is_some() {
            return Reach::InContact;
        }
        let is_reached = |node: &&NodeId| {
            **node == host.me || host.members.is_alive(**node) && (host.paces_dials() || host.peers.is_up(**node))
        };
        let reaches_majority = |nodes: &BTreeSet<NodeId>| 2 * nodes.iter().filter(is_reached).count() > nodes.len();
        let (voters, learners) = cx.group(host);
        if hears_peers && reaches_majority(&voters) {
            return Reach::InContact;
        }
        let members = expected_members(host, &voters, &learners);
        let formation = &host.options.formation;
        let seeks_cluster = voters.is_empty() && (!formation.seeds.is_empty() || formation.expect > 1);
        if members.len() == 1 && !seeks_cluster {
            Reach::Sole
        } else if hears_peers && reaches_majority(&members) {
            Reach::InContact
        } else {
            Reach::CutOff
        }
    }
}

/// Returns this agent and all members that may be running. An agent without a log knows no voters after its start, and
/// relies on the peers that it had before.
fn expected_members(host: &Host, voters: &BTreeSet<NodeId>, learners: &BTreeSet<NodeId>) -> BTreeSet<NodeId> {
    let is_expected = |member: &Member| member.state.is_present() || !light::has_tag(member);
    let mut members: BTreeSet<NodeId> = host.members.members().filter(is_expected).map(|member| member.id()).collect();
    members.extend(voters.union(learners));
    if voters.is_empty() {
        members.extend(host.last_known.peers());
    }
    members.retain(|node| !matches!(host.members.state_of(*node), Some(State::Leaving | State::Left)));
    members.insert(host.me);
    members
}
