//! The election timer, which adapts to slow disks and slow links.
//!
//! The configured timeouts detect a failed leader. The election that follows takes as long as its syncs and round trips
//! do, so three rules keep the timer from restarting an election that is about to succeed:
//!
//! - The timer waits while the term or the vote is synced, and starts again once a vote is durable.
//! - A voter rejects pre-votes until the election in which it has voted has had time to finish.
//! - The timeout grows after a late response to a pre-vote, and after repeated elections without a winner.
//!
//! All of this state ends with the election, so a slow period never delays the detection of a later failure.
//!
//! A node that is short of CPU time also waits longer for its leader, since the missing message may be in its own queue.

use core::time::Duration;

use crate::role::RoleState;
use crate::{Mono, NodeId, Raft, mutant};

/// The limit of the back-off, which covers a round trip of a second. Syncs need no back-off, since the timer waits for
/// them.
const BACKOFF_MAX: Duration = Duration::from_secs(1);
/// The number of elections that use the configured timeouts. One split vote is normal on any network.
const ELECTIONS_WITHOUT_BACKOFF: u32 = 2;

impl Raft {
    pub(crate) fn reset_election_timer(&mut self) {
        self.reset_election_timer_at(self.now);
    }

    pub(crate) fn reset_election_timer_at(&mut self, start: Mono) {
        // The back-off also widens the range, which must exceed a round trip to separate the candidates.
        let backoff = self.elections.backoff;
        let (min, max) = (self.options.election_timeout_min + backoff, self.options.election_timeout_max + backoff * 2);
        let wait = self.prng.between(min, max);
        self.election_due = Some(start.after(wait + self.election_delay()));
    }

    /// Declares that a round trip loses `delay` because this node waits for the CPU. That time then counts neither as the
    /// queue of a link nor as the silence of a peer.
    #[doc(hidden)]
    pub fn set_own_delay(&mut self, delay: Duration) {
        self.own_delay = delay;
    }

    /// Returns how much longer than configured a peer may be silent. The peer is likely to be as overloaded as this node.
    #[doc(hidden)]
    #[must_use]
    pub fn overload_allowance(&self) -> Duration {
        self.own_delay * 2
    }

    /// Returns when the election timer expires. A leader whose connection has ended gets no allowance.
    pub(crate) fn election_deadline(&self) -> Option<Mono> {
        let allowance = self.leader_contact.map_or(Duration::ZERO, |_| self.overload_allowance());
        self.election_due.map(|due| due.after(allowance))
    }

    /// Doubles the back-off, and restarts the timer.
    pub(crate) fn back_off(&mut self) {
        if mutant!(NoElectionBackoff) {
            return;
        }
        let doubled = (self.elections.backoff * 2).max(self.options.election_timeout_max);
        self.elections.backoff = doubled.min(BACKOFF_MAX);
        self.reset_election_timer();
    }

    /// Returns whether the timer must wait, because the term or the vote is not durable yet.
    pub(crate) fn is_syncing_hard_state(&self) -> bool {
        self.frontier.hard_state() != self.hard_state && !mutant!(ElectionIgnoresSyncs)
    }

    /// Restarts the timer of a node that waits for a leader, once its vote is durable and can be sent.
    pub(crate) fn on_vote_durable(&mut self) {
        if self.leader().is_some() || mutant!(ElectionIgnoresSyncs) {
            return;
        }
        self.elections.voted_at = Some(self.now);
        self.elections.votes = self.elections.votes.saturating_add(1);
        if self.elections.votes > ELECTIONS_WITHOUT_BACKOFF {
            self.back_off();
        } else {
            self.reset_election_timer();
        }
    }

    /// Returns whether this node has voted in an election that may still succeed, and therefore rejects the pre-vote of
    /// `from`. The candidate itself needs no time after the vote was sent: it receives the vote before the response.
    pub(crate) fn awaits_election_result(&self, from: NodeId) -> bool {
        let Some(vote) = self.hard_state.vote.filter(|_| self.leader().is_none()) else { return false };
        let window = self.options.election_timeout_min + self.elections.backoff;
        let is_recent = self.elections.voted_at.is_some_and(|at| self.now.since(at) < window);
        self.is_syncing_hard_state() || is_recent && vote != from
    }

    /// Returns the extra election delay of a node that is marked as unfit to lead. The delay is long enough for every
    /// other voter to campaign first, and to retry once after a split vote.
    pub(crate) fn election_delay(&self) -> Duration {
        if self.reluctant { self.options.election_timeout_max * 2 } else { Duration::ZERO }
    }

    /// Marks this node as unfit (`true`) or fit to lead. An unfit node delays its elections.
    pub(crate) fn set_reluctant(&mut self, reluctant: bool) {
        let changed = core::mem::replace(&mut self.reluctant, reluctant) != reluctant;
        if changed && self.election_due.is_some() && matches!(self.role, RoleState::Follower(_)) {
            self.reset_election_timer();
        }
    }

    /// Makes the election timer of a follower expire now, unless it knows a leader or has voted in its term. A node
    /// that is unfit to lead still delays its election.
    #[doc(hidden)]
    pub fn expire_election_timer(&mut self, now: crate::Now) {
        if matches!(self.role, RoleState::Follower(_)) && self.leader().is_none() && self.hard_state.vote.is_none() {
            let soon = now.mono.after(self.election_delay());
            self.election_due = self.election_due.map(|due| due.min(soon));
        }
    }
}
