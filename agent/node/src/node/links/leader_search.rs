//! Finds the leader where agents are not all connected to each other.
//!
//! Each agent names its leader once to every connected agent outside the Raft group. This hint is a `View` whose leader
//! is not its sender, which released agents ignore. It only makes the recipient dial the named member.

use crate::node::context::Context;
use crate::node::host::Host;
use crate::node::io::Class;
use crate::node::message::{PeerMessage, View};
use quorate_raft::{Mono, NodeId, mutant};
use std::collections::BTreeSet;
use std::time::Duration;

/// How long an agent without a leader waits for a hint before it dials one more voter. An election takes less.
const HINT_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Leadership {
    term: u64,
    leader: NodeId,
}

#[derive(Debug, Default)]
pub(super) struct LeaderSearch {
    /// The leadership that a peer has named, and when to dial its leader.
    hint: Option<(Leadership, Mono)>,
    /// The leadership that this agent follows, and the peers to which it was named.
    current: Option<Leadership>,
    notified: BTreeSet<NodeId>,
    lost_since: Option<Mono>,
}

impl LeaderSearch {
    pub(super) fn on_hint(&mut self, host: &Host, cx: &mut Context, now: Mono, view: &View) {
        let Some(leader) = view.leader else { return };
        let named = Leadership { term: view.term, leader };
        // A late hint must not displace a newer one, but a forged term must not block all others for good.
        let outranks = |(hint, dial_at): (Leadership, Mono)| {
            hint == named || hint.term > named.term && now.since(dial_at) < HINT_TIMEOUT
        };
        let is_known = cx.followed_leader(host) == Some(named.leader) || self.hint.is_some_and(outranks);
        if is_known || cx.followed_log_id(host).is_some_and(|id| id != view.log_id) || mutant!(LeaderHintIgnored) {
            return;
        }
        // A newcomer dials at once. After a failover, all agents get the hint together.
        let spread = if cx.view.is_some() { host.dial_spread() } else { Duration::ZERO };
        self.hint = Some((named, now.after(host.random_delay(spread, named.term))));
    }

    /// Repeats the hint to `node`, because it may have been lost.
    pub(super) fn connection_changed(&mut self, node: NodeId) {
        self.notified.remove(&node);
    }

    pub(super) fn tick(&mut self, host: &Host, cx: &mut Context, now: Mono) {
        let is_reached = |leader: &NodeId| *leader == host.me || host.peers.is_up(*leader);
        let term = cx.outside_view(host).map_or(cx.raft.term().0, |view| view.term);
        let current = cx.leader(host).filter(is_reached).map(|leader| Leadership { term, leader });
        if std::mem::replace(&mut self.current, current) != current {
            self.notified.clear();
        }
        self.lost_since = current.is_none().then(|| self.lost_since.unwrap_or(now));
        self.hint.take_if(|(hint, _)| current.is_some_and(|it| it.leader == hint.leader || it.term >= hint.term));
        cx.has_leader_hint = self.hint.is_some();
        let Some((Leadership { term, leader }, log_id)) = current.zip(cx.followed_log_id(host)) else { return };
        if leader == host.me || !host.paces_dials() {
            return;
        }
        for peer in host.peers.up().filter(|peer| self.notified.insert(peer.node) && peer.node != leader) {
            cx.send(
                peer.node,
                Class::Peer,
                PeerMessage::View(View { log_id, term, leader: Some(leader), ..View::default() }),
            );
        }
    }

    /// Returns the members that this agent needs for finding the leader, now or after the next failover.
    pub(super) fn wanted(&self, host: &Host, cx: &Context, now: Mono) -> Vec<NodeId> {
        let hinted = self.hint.filter(|(_, dial_at)| *dial_at <= now).map(|(hint, _)| hint.leader);
        let mut wanted: Vec<NodeId> = hinted.into_iter().chain(cx.view.as_ref().and_then(|view| view.leader)).collect();
        let Some(view) = cx.outside_view(host) else { return wanted };
        if !host.members.is_sparse() {
            wanted.extend(view.voters.iter().filter(|_| self.lost_since.is_some()));
            return wanted;
        }
        // One more member of the group names the next leader, and confirms the catalog of topics.
        let order = |node: &NodeId| (!host.members.is_alive(*node), host.random(node.get()));
        let mut others: Vec<NodeId> =
            view.voters.iter().chain(&view.learners).copied().filter(|it| Some(*it) != view.leader).collect();
        others.sort_by_cached_key(order);
        // The first choice may be unreachable for good, so a connected member stays until that has answered.
        wanted.extend(others.first().into_iter().chain(others.iter().find(|node| host.peers.is_up(**node))));
        // A hint may never come, and `status` must know which voters are reachable.
        let spread = host.dial_spread();
        let waited =
            self.lost_since.map_or(Duration::ZERO, |since| now.since(since.after(host.random_delay(spread, 0))));
        let count = waited.div_duration_f64(HINT_TIMEOUT + spread) as usize;
        wanted.extend(others.iter().skip(1).filter(|node| view.voters.contains(node)).take(count));
        wanted
    }
}
