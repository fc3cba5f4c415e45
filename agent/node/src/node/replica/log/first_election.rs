//! Starts the first election of a jointly bootstrapped log without waiting for an election timeout.
//!
//! The timeout gives a leader time to be heard, and a new log has none. The initial member with the lowest id therefore
//! campaigns once, as soon as it can win. If it does not, the election timers of all members still run.

use crate::node::context::Context;
use crate::node::host::Host;
use quorate_raft::{LogIndex, NodeId, Now, Term};

/// Tracks whether this node has yet to start the first election.
#[derive(Debug, Default)]
pub(super) struct FirstElection {
    is_pending: bool,
}

impl FirstElection {
    /// Records that this node has appended the first entry of a joint bootstrap.
    pub(super) fn bootstrapped(&mut self, host: &Host, cx: &Context) {
        self.is_pending = cx.raft.term() == Term(1) && cx.raft.configuration().voters.first() == Some(&host.me);
    }

    /// Requests a tick after a write, which may have made the first entry durable.
    pub(super) fn written(&self, cx: &mut Context, now: Now) {
        if self.is_pending {
            cx.request_tick(now);
        }
    }

    /// Campaigns once the first entry is durable and a majority has announced the log. A member ignores Raft messages
    /// until it has the log, so an earlier pre-vote would be lost.
    pub(super) fn tick(&mut self, host: &Host, cx: &mut Context, now: Now) {
        self.is_pending &= cx.raft.term() == Term(1);
        if !self.is_pending || cx.raft.durable() == LogIndex::ZERO {
            return;
        }
        let has_log = |voter: &&NodeId| {
            **voter == host.me || host.peers.get(**voter).is_some_and(|peer| peer.log_id == cx.log_id)
        };
        let voters = &cx.raft.configuration().voters;
        if voters.iter().filter(has_log).count() > voters.len() / 2 {
            self.is_pending = false;
            cx.raft.expire_election_timer(now);
        }
    }
}
