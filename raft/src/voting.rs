//! Handling of vote and pre-vote requests, which is the same in every role (§3.6.1, §4.2.3, §9.6).
//!
//! A vote is sent only once it is durable. A pre-vote is not binding and is sent immediately.

use crate::message::{Body, Fence};
use crate::role::{Follower, PendingAck, RoleState};
use crate::{HardState, Message, NodeId, Position, Raft, mutant};

impl Raft {
    /// Returns whether this node has a live leader and therefore rejects `candidate` (leader stickiness, §4.2.3). The
    /// leader itself is never rejected as a candidate, because its campaign shows that it has stepped down.
    pub(crate) fn is_sticky_against(&self, candidate: NodeId) -> bool {
        match &self.role {
            RoleState::Leader(leader) => !self.quorum_is_silent(leader, self.options.election_timeout_min),
            RoleState::Follower(_) => {
                let timeout = self.options.election_timeout_min + self.overload_allowance();
                self.leader().is_some_and(|leader| leader != candidate)
                    && self.leader_contact.is_some_and(|at| self.now.since(at) < timeout)
            }
            RoleState::PreCandidate(_) | RoleState::Candidate(_) => false,
        }
    }

    /// Responds whether this node would vote for `from` in the term after the message's term. A pre-vote does not reset
    /// the election timer. Otherwise repeated pre-votes from one node could keep all others from campaigning.
    pub(crate) fn on_pre_vote(&mut self, from: NodeId, message: &Message, round: u64, last: Position) {
        let is_up_to_date = last.is_at_least_as_up_to_date_as(self.min_candidate_position());
        let is_taken = self.is_sticky_against(from) || self.awaits_election_result(from);
        let granted = message.term >= self.hard_state.term && is_up_to_date && !is_taken;
        self.respond(from, message.fence, Body::PreVoteReply { round, granted });
        match &mut self.role {
            // The leader may have crashed. Its host reports that in response to any message, and the caller then reports
            // the leader as down.
            RoleState::Follower(Follower { following: Some(following) }) if !granted && following.leader != from => {
                following.ack = PendingAck::Now;
            }
            // Both nodes could win their pre-votes and then split the vote, so the higher id gives way. It does not give
            // way to a longer log: that node repeats its request in response to this one's, and if it cannot reach a
            // quorum itself, it would stop this node every time.
            RoleState::PreCandidate(own) if granted && last == self.log.last() && from < self.node => {
                self.role = own.candidacy.take().map_or(RoleState::Follower(Follower::default()), RoleState::Candidate);
            }
            // `from` cannot win, and may have rejected this node while it still heard the leader.
            RoleState::PreCandidate(_) if !last.is_at_least_as_up_to_date_as(self.log.last()) => {
                self.request_pre_votes()
            }
            _ => {}
        }
    }

    /// Handles a vote request. Grants at most one vote per term, to a candidate whose log is at least as up-to-date as
    /// this node's (§3.6.1).
    pub(crate) fn on_vote(&mut self, from: NodeId, fence: Fence, last: Position) {
        let HardState { term, vote } = self.hard_state;
        let can_vote = vote.is_none_or(|vote| vote == from) || mutant!(VoteTwice);
        let granted =
            can_vote && self.leader().is_none() && last.is_at_least_as_up_to_date_as(self.min_candidate_position());
        if granted {
            if vote.is_none() {
                self.set_hard_state(HardState { term, vote: Some(from) });
            }
            self.reset_election_timer();
        }
        if mutant!(VoteBeforeFsync) {
            return self.respond(from, fence, Body::VoteReply { granted });
        }
        self.respond_when_durable(from, fence, Body::VoteReply { granted });
    }
}
