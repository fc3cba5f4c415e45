//! Views: the leader's summary for agents outside the Raft group, with the current leader, the members and the commit
//! position.
//!
//! Most agents of a large cluster are outside the group, so the leader sends a view promptly when it changes and only
//! rarely otherwise.

use crate::node::context::{Context, ReplicaSignal};
use crate::node::host::Host;
use crate::node::io::{Class, Level};
use crate::node::message::{PeerMessage, View};
use crate::node::second_log;
use quorate_protocol::levels::LEVEL_MIN;
use quorate_raft::{Mono, NodeId, Now};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Upper bound on the number of voters in a `View`, the leader's summary of the Raft group. A view with more cannot
/// come from a real leader.
const MEMBERS_MAX: usize = 64;
/// Maximum number of permanently removed nodes in one `View` message. Successive views list further ones.
const FORGOTTEN_MAX: usize = 256;
/// The interval at which the leader resends an unchanged `View` (its summary of the Raft group) as a heartbeat.
const RESEND_INTERVAL: Duration = Duration::from_secs(2);
/// An agent outside the Raft group knows no leader after this long without a `View`. It has missed two by then.
const VIEW_TIMEOUT: Duration = Duration::from_secs(5);
/// The interval at which the leader of a mesh checks whether a view is due.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The leader of a large cluster checks more often, and then resends to a part of the agents, so that it does not delay
/// its heartbeats. At one check for each tick, the parts add up to all agents within `RESEND_INTERVAL`.
const SPARSE_CHECK_INTERVAL: Duration = Duration::from_millis(50);
const PARTS: usize = 8;

/// What was last sent to one agent.
#[derive(Debug)]
struct Sent {
    /// The value of `Views::version`, and the fields that concern only this agent: `waiting`, `departed` and `removed`.
    content: (u64, Option<String>, bool, bool),
    at: Mono,
    /// The number of views that the agent was sent, which selects the part of the removed nodes for the next.
    count: usize,
}

/// Sends and receives `View` messages: the leader's summaries of the Raft group for agents outside it.
#[derive(Debug, Default)]
pub(super) struct Views {
    /// The fields that are the same for all agents, and a number that rises when they must be sent promptly.
    common: View,
    version: u64,
    last_sent: BTreeMap<NodeId, Sent>,
    check_at: Mono,
    /// The peers that have reported that this node was permanently removed. Used only while this node has no log of its
    /// own.
    departure_reported_by: BTreeSet<NodeId>,
}

impl Views {
    /// Forgets the last `View` (the leader's summary of the Raft group) that was sent to `node`, so that the view is
    /// sent again. The message may have been lost when a connection closed.
    pub(super) fn forget(&mut self, node: NodeId) {
        self.last_sent.remove(&node);
    }

    /// Sends a summary of the Raft group (`View`) to the connected agents outside the group.
    ///
    /// Normally only the leader sends views. Followers also send views to permanently removed agents. A removed agent
    /// trusts only members that it knows. If that agent was cut off by a partition, it may not know the current leader,
    /// which may have joined later.
    pub(super) fn send(&mut self, host: &Host, cx: &mut Context, now: Mono) {
        if now < self.check_at {
            return;
        }
        let is_sparse = host.members.is_sparse();
        self.check_at = now.after(if is_sparse { SPARSE_CHECK_INTERVAL } else { CHECK_INTERVAL });
        if !cx.in_raft(host) {
            return;
        }
        self.update(common_view(host, cx), is_sparse);
        // An uncommitted configuration may still be rolled back, so announce a removal only after the commit.
        let is_settled = cx.raft.configuration_index() <= cx.raft.committed();
        let (registry, View { voters, learners, .. }) = (&cx.state.registry, &self.common);
        let outside = host.peers.up().map(|p| p.node).filter(|n| !voters.contains(n) && !learners.contains(n));
        let mut due = Vec::new();
        for node in outside.filter(|n| cx.raft.is_leader() || registry.has_departed(*n)) {
            let waiting = cx.leading.not_admitted.get(&node).cloned();
            let content = (self.version, waiting, is_settled && registry.has_departed(node), registry.is_removed(node));
            let last = self.last_sent.get(&node);
            if last.is_none_or(|last| last.content != content || now.since(last.at) >= RESEND_INTERVAL) {
                let count = last.map_or(0, |last| last.count + 1);
                due.push((last.map(|last| last.at), node, Sent { content, at: now, count }));
            }
        }
        if is_sparse {
            due.sort_by_key(|(last, ..)| *last);
            due.truncate(MEMBERS_MAX.max(host.peers.up().count() / PARTS));
        }
        let parts: Vec<&[NodeId]> = self.common.forgotten.chunks(FORGOTTEN_MAX).collect();
        for (_, node, sent) in due {
            let (_, waiting, departed, removed) = sent.content.clone();
            let forgotten = sent.count.checked_rem(parts.len()).map_or_else(Vec::new, |part| parts[part].to_vec());
            let name_votes = self.common.level.is_some() && second_log::has_name_of_voter(host, cx, node);
            let view = View { waiting, departed, removed, forgotten, name_votes, ..self.common.clone() };
            cx.send(node, Class::Peer, PeerMessage::View(view));
            self.last_sent.insert(node, sent);
        }
    }

    /// Replaces the common fields. In a large cluster, new offsets wait for the periodic resend.
    fn update(&mut self, common: View, is_sparse: bool) {
        if is_sparse {
            (self.common.committed, self.common.next) = (common.committed, common.next);
        }
        self.version += u64::from(self.common != common);
        self.common = common;
    }

    /// Handles a summary of the Raft group (`View`) received from `node`. Views from an earlier term are ignored.
    pub(super) fn received(&mut self, host: &Host, cx: &mut Context, now: Now, node: NodeId, view: View) {
        let is_newer = cx
            .view
            .as_ref()
            .is_none_or(|old| view.term >= old.term || !old.leader.is_some_and(|it| host.peers.is_up(it)));
        let is_ours = cx.followed_log_id(host).is_none_or(|id| id == view.log_id);
        let is_of_group = view.voters.contains(&node);
        if view.name_votes && !is_ours && is_of_group {
            second_log::on_name_votes(host, cx, now, node, view.log_id);
        }
        let was_departed = cx.view.as_ref().is_some_and(|old| old.departed);
        let is_departed =
            view.departed && is_ours && view.term >= cx.raft.term().0 && self.trusts_departure_report(host, cx, node);
        let view = View { departed: was_departed || is_departed, ..view };
        let fits = view.voters.len() <= MEMBERS_MAX;
        if view.departed && !was_departed && view.leader != Some(node) && fits {
            cx.view = Some(view);
            return;
        }
        if view.leader != Some(node) || !is_newer || !is_ours || !is_of_group || !fits {
            return;
        }
        let has_changed = cx.view.as_ref().is_none_or(|old| old.leader != view.leader || old.term != view.term);
        if has_changed && !cx.in_raft(host) {
            let name = cx.name_of(host, node);
            cx.note(Level::Info, format!("{name} leads in term {}", view.term));
        }
        cx.view_received_at = Some(now.mono);
        cx.view = Some(view);
        if has_changed {
            cx.signal(ReplicaSignal::LeaderChanged);
        }
    }

    /// Returns whether to trust the claim of `node` that this agent was permanently removed.
    ///
    /// - If this agent follows a leader other than `node`, the claim is ignored. This agent would learn of its removal
    ///   from the log.
    /// - If this agent has a Raft configuration of its own, `node` must be a voter in that configuration. A learner is
    ///   not trusted, because any joining agent can become one.
    /// - Otherwise two peers must make the claim, unless only one peer is connected.
    fn trusts_departure_report(&mut self, host: &Host, cx: &Context, node: NodeId) -> bool {
        if cx.raft.leader().is_some_and(|leader| leader != node) {
            return false;
        }
        if cx.holds_entries() {
            return cx.raft.configuration().is_voter(node);
        }
        self.departure_reported_by.retain(|reporter| host.peers.is_up(*reporter));
        self.departure_reported_by.insert(node);
        self.departure_reported_by.len() >= host.peers.up().take(2).count()
    }
}

/// Lets the last `View` expire if its leader has not repeated it in time.
pub(super) fn expire(cx: &mut Context, now: Mono) {
    cx.view_received_at.take_if(|at| now.since(*at) >= VIEW_TIMEOUT);
}

fn common_view(host: &Host, cx: &Context) -> View {
    let (voters, learners) = cx.group(host);
    View {
        log_id: cx.log_id.unwrap_or_default(),
        term: cx.raft.term().0,
        leader: if cx.raft.is_leader() { Some(host.me) } else { cx.leader(host) },
        voters: voters.into_iter().collect(),
        learners: learners.into_iter().collect(),
        committed: cx.raft.committed().0,
        next: cx.state.log.next_offset(),
        forgotten: cx.state.registry.forgotten().map(|(node, _)| node).collect(),
        draining: cx.state.registry.draining().collect(),
        level: Some(cx.state.registry.level()).filter(|level| *level > LEVEL_MIN),
        ..View::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_offsets_are_sent_promptly_only_in_a_mesh() {
        let mut views = Views::default();
        let mut version_after = |next, term, is_sparse| {
            views.update(View { next, term, ..View::default() }, is_sparse);
            assert_eq!(views.common.next, next);
            views.version
        };
        assert_eq!([version_after(1, 0, false), version_after(1, 0, false)], [1, 1]);
        assert_eq!([version_after(2, 0, true), version_after(2, 1, true)], [1, 2]);
    }
}
