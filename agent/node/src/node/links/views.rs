//! Views: the leader's summary for agents outside the Raft group, with the current leader, the members and the commit
//! position.
//!
//! Most agents of a large cluster are outside the group, so the leader sends a view promptly when it changes and only
//! rarely otherwise.

use crate::node::context::{Context, Signal};
use crate::node::host::Host;
use crate::node::io::{Class, Level};
use crate::node::message::{PeerMessage, View};
use quorate_raft::{Mono, NodeId, Now};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Upper bound on the number of voters in a `View`, the leader's summary of the Raft group. A view with more cannot
/// come from a real leader.
const MEMBERS_MAX: usize = 64;
/// Maximum number of permanently removed nodes that the leader lists in one `View` message.
const FORGOTTEN_MAX: usize = 256;
/// The interval at which the leader resends an unchanged `View` (its summary of the Raft group) as a heartbeat.
const RESEND_INTERVAL: Duration = Duration::from_secs(2);

/// Sends and receives `View` messages: the leader's summaries of the Raft group for agents outside it.
#[derive(Debug, Default)]
pub(super) struct Views {
    /// The last summary of the Raft group that was sent to each connected agent, and the time at which it was sent.
    last_sent: BTreeMap<u64, (View, Mono)>,
    /// The peers that have reported that this node was permanently removed. Used only while this node has no log of its
    /// own.
    departure_reported_by: BTreeSet<u64>,
}

impl Views {
    /// Returns whether `view` must be sent to `node`, because it differs from the last one sent or the resend interval
    /// has passed. If so, records it as sent.
    fn is_due(&mut self, node: u64, view: &View, now: Mono) -> bool {
        let is_due =
            self.last_sent.get(&node).is_none_or(|(sent, at)| sent != view || now.since(*at) >= RESEND_INTERVAL);
        if is_due {
            self.last_sent.insert(node, (view.clone(), now));
        }
        is_due
    }

    /// Forgets the last `View` (the leader's summary of the Raft group) that was sent to `node`, so that the view is
    /// sent again. The message may have been lost when a connection closed.
    pub(super) fn forget(&mut self, node: u64) {
        self.last_sent.remove(&node);
    }

    /// Sends a summary of the Raft group (`View`) to the connected agents outside the group.
    ///
    /// Normally only the leader sends views. Followers also send views to permanently removed agents. A removed agent
    /// trusts only members that it knows. If that agent was cut off by a partition, it may not know the current leader,
    /// which may have joined later.
    pub(super) fn send(&mut self, host: &Host, cx: &mut Context, now: Now) {
        if !cx.in_raft(host) {
            return;
        }
        let leads = cx.raft.is_leader();
        let leader = if leads { host.me.get() } else { cx.leader(host).unwrap_or_default() };
        let (voters, learners) = cx.group(host);
        let registry = &cx.state.registry;
        // An uncommitted configuration may still be rolled back, so announce a removal only after the commit.
        let is_settled = cx.raft.configuration_index() <= cx.raft.committed();
        let outside = host.peers.up().map(|p| p.node).filter(|n| !voters.contains(n) && !learners.contains(n));
        let views = outside.filter(|n| leads || registry.has_departed(*n)).map(|node| {
            let view = View {
                log_id: cx.log_id.unwrap_or_default(),
                term: cx.raft.term().0,
                leader,
                voters: voters.iter().copied().collect(),
                learners: learners.iter().copied().collect(),
                committed: cx.raft.committed().0,
                next: cx.state.log.next_offset(),
                waiting: cx.leading.not_admitted.get(&node).cloned(),
                departed: is_settled && registry.has_departed(node),
                forgotten: registry.forgotten().map(|(node, _)| node).take(FORGOTTEN_MAX).collect(),
                draining: registry.draining().collect(),
                removed: registry.is_removed(node),
            };
            (node, view)
        });
        let views: Vec<(u64, View)> = views.collect();
        for (node, view) in views {
            if self.is_due(node, &view, now.mono) {
                cx.send(node, Class::Peer, PeerMessage::View(view));
            }
        }
    }

    /// Handles a summary of the Raft group (`View`) received from `node`. Views from an earlier term are ignored.
    pub(super) fn received(&mut self, host: &Host, cx: &mut Context, now: Now, node: u64, view: View) {
        let is_newer = cx.view.as_ref().is_none_or(|old| view.term >= old.term || !host.peers.is_up(old.leader));
        let is_ours = cx.followed_log_id(host).is_none_or(|id| id == view.log_id);
        let is_of_group = view.voters.contains(&node);
        let was_departed = cx.view.as_ref().is_some_and(|old| old.departed);
        let is_departed =
            view.departed && is_ours && view.term >= cx.raft.term().0 && self.trusts_departure_report(host, cx, node);
        let view = View { departed: was_departed || is_departed, ..view };
        let fits = view.voters.len() <= MEMBERS_MAX;
        if view.departed && !was_departed && view.leader != node && fits {
            cx.view = Some(view);
            return;
        }
        if view.leader != node || !is_newer || !is_ours || !is_of_group || !fits {
            return;
        }
        let has_changed = cx.view.as_ref().is_none_or(|old| old.leader != view.leader || old.term != view.term);
        if has_changed && !cx.in_raft(host) {
            let name = cx.name_of(host, node);
            cx.note(Level::Info, format!("{name} leads in term {}", view.term));
        }
        cx.view_received_at = now.mono;
        cx.view = Some(view);
        if has_changed {
            cx.signal(Signal::LeaderChanged);
        }
    }

    /// Returns whether to trust the claim of `node` that this agent was permanently removed.
    ///
    /// - If this agent follows a leader other than `node`, the claim is ignored. This agent would learn of its removal
    ///   from the log.
    /// - If this agent has a Raft configuration of its own, `node` must be a voter in that configuration. A learner is
    ///   not trusted, because any joining agent can become one.
    /// - Otherwise two peers must make the claim, unless only one peer is connected.
    fn trusts_departure_report(&mut self, host: &Host, cx: &Context, node: u64) -> bool {
        if cx.raft.leader().is_some_and(|leader| leader.get() != node) {
            return false;
        }
        if cx.holds_entries() {
            return NodeId::new(node).is_some_and(|id| cx.raft.configuration().is_voter(id));
        }
        self.departure_reported_by.retain(|reporter| host.peers.is_up(*reporter));
        self.departure_reported_by.insert(node);
        self.departure_reported_by.len() >= host.peers.up().take(2).count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn raft_group_summary_is_sent_on_change_and_resent_periodically() {
        let mut views = Views::default();
        let at = |ms: u64| Mono(1_000_000 + ms * 1_000);
        let view = View { term: 3, leader: 1, ..View::default() };
        assert!(views.is_due(7, &view, at(0)), "the view was never sent to this peer");
        assert!(!views.is_due(7, &view, at(500)) && !views.is_due(7, &view, at(1_500)));
        assert!(views.is_due(8, &view, at(500)), "each for itself");
        assert!(views.is_due(7, &view, at(2_000)), "the view is resent to show that the leader is alive");
        let next = View { committed: 9, ..view.clone() };
        assert!(views.is_due(7, &next, at(2_500)) && !views.is_due(7, &next, at(3_000)));
        views.forget(7);
        assert!(views.is_due(7, &next, at(3_000)), "the peer may have restarted before the new connection");
    }
}
