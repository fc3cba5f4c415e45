//! Emits events when the leader changes, and when the quorum is lost or regained.

use crate::node::context::Context;
use crate::node::host::Host;
use quorate_protocol::events::Event;
use quorate_raft::{Mono, NodeId, Now};
use std::time::Duration;

/// How long an agent may take to reach a leader that a peer has named, once it is its turn to dial.
const DIAL_TIMEOUT: Duration = Duration::from_secs(5);

/// Watches the current leader, and emits leader and quorum events.
#[derive(Debug, Default)]
pub(super) struct LeaderWatch {
    /// The last known leader.
    leader: Option<NodeId>,
    /// The time since which no leader has been known.
    leaderless_since: Option<Mono>,
    is_lost: bool,
}

impl LeaderWatch {
    /// Runs one tick, emitting an event if the leader or the quorum state has changed.
    pub(super) fn tick(&mut self, host: &Host, cx: &mut Context, now: Now) {
        let Some(leader) = cx.leader(host) else {
            let since = *self.leaderless_since.get_or_insert(now.mono);
            // Wait long enough that a successful election is not reported as a lost quorum.
            let to_connect = if cx.has_leader_hint { host.dial_spread() + DIAL_TIMEOUT } else { Duration::ZERO };
            let grace_period = host.options.raft.election_timeout_max * 3 + to_connect;
            if !self.is_lost && self.leader.is_some() && now.mono.since(since) >= grace_period {
                self.is_lost = true;
                cx.emit_event(Event::QuorumLost);
            }
            return;
        };
        self.leaderless_since = None;
        if std::mem::take(&mut self.is_lost) {
            cx.emit_event(Event::QuorumBack { leader: cx.name_of(host, leader) });
        }
        if self.leader.replace(leader) != Some(leader) {
            let term = if cx.in_raft(host) { cx.raft.term().0 } else { cx.view.as_ref().map_or(0, |view| view.term) };
            cx.emit_event(Event::LeaderChanged { leader: cx.name_of(host, leader), term });
        }
    }
}
