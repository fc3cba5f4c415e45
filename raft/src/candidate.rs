//! Candidate behaviour: the pre-vote phase and the election (§3.4, §9.6).
//!
//! A candidate requests votes only after its own vote and its entire log are durable. A vote is granted for the log
//! described in the request, so that log must survive a crash.

use alloc::collections::BTreeSet;

use crate::message::{Body, Fence};
use crate::outbox::WriteDependency;
use crate::role::{Candidate, PreCandidate, RoleState, Tally};
use crate::{EntryKind, HardState, NodeId, PersistTicket, Position, Raft, mutant};

impl Raft {
    pub(crate) fn on_election_timeout(&mut self) {
        let is_syncing = self.is_syncing_hard_state();
        let candidacy = self.role.candidacy().filter(|_| !mutant!(ElectionIgnoresSyncs)).cloned();
        if is_syncing && candidacy.is_some() {
            // The vote requests have not been sent yet.
            return self.reset_election_timer();
        }
        self.become_follower(None);
        if !self.configurations.may_campaign(self.node, self.committed) {
            // A non-voter cannot campaign. It forgets the unresponsive leader and waits for the next one.
            self.election_due = None;
            return;
        }
        let has_unsynced_entries = self.frontier.last() < self.log.last().index;
        if !self.is_eligible_to_lead() || has_unsynced_entries || is_syncing {
            // A node with lost or corrupt entries may vote, but must not campaign. A node with pending writes must
            // not campaign either. It cannot request votes until they are durable, so its campaign would only raise
            // the terms of other nodes.
            return self.reset_election_timer();
        }
        if self.is_elected_by(&BTreeSet::from([self.node])) {
            return self.campaign(false);
        }
        self.pre_vote_round += 1;
        let round = self.pre_vote_round;
        let tally = Tally { granted: BTreeSet::from([self.node]) };
        self.role = RoleState::PreCandidate(PreCandidate { round, tally, has_backed_off: false, candidacy });
        self.reset_election_timer();
        self.request_pre_votes();
    }

    /// Sends the current pre-vote request to the voters that have not granted it.
    pub(crate) fn request_pre_votes(&mut self) {
        let RoleState::PreCandidate(PreCandidate { round, tally, .. }) = &self.role else { return };
        let (round, last) = (*round, self.log.last());
        for to in &self.other_voters() - &tally.granted {
            let message = self.new_request(to, Body::PreVote { round, last });
            self.outbox.push(crate::Output::Send { to, message });
        }
    }

    pub(crate) fn on_pre_vote_reply(&mut self, from: NodeId, fence: Fence, round: u64, granted: bool) {
        if !self.is_current_membership(from, fence) {
            return;
        }
        if granted && mutant!(PreVoteCountsAsVote) {
            self.count_vote(from);
        }
        let RoleState::PreCandidate(candidate) = &mut self.role else { return };
        if round < candidate.round && !core::mem::replace(&mut candidate.has_backed_off, true) {
            // The round trip takes longer than the timeout, so the current round would be in vain too.
            return self.back_off();
        }
        if candidate.round != round || !granted {
            return;
        }
        candidate.tally.granted.insert(from);
        let granted = candidate.tally.granted.clone();
        if self.is_elected_by(&granted) {
            self.campaign(false);
        }
    }

    /// Starts an election in the next term. `transfer` is true if the leader requested it for a leadership transfer.
    pub(crate) fn campaign(&mut self, transfer: bool) {
        self.become_follower(None);
        let vote = HardState { term: self.hard_state.term.next(), vote: Some(self.node) };
        let ticket = self.set_hard_state(vote);
        self.role = RoleState::Candidate(Candidate { ticket, requested_at: None, tally: Tally::default() });
        self.reset_election_timer();
        // Writes become durable in order, and the newest write stores this node's own vote. Once that write completes,
        // the entire log is therefore durable.
        let last = self.log.last();
        for to in self.other_voters() {
            let message = self.new_request(to, Body::Vote { last, transfer });
            if mutant!(VoteRequestBeforeFsync) {
                self.outbox.push(crate::Output::Send { to, message });
                continue;
            }
            self.outbox.hold(ticket, WriteDependency::Everything, to, message);
        }
    }

    pub(crate) fn on_own_vote_durable(&mut self, durable: PersistTicket) {
        if let RoleState::Candidate(candidate) = &mut self.role
            && durable >= candidate.ticket
        {
            candidate.requested_at.get_or_insert(self.now);
            self.count_vote(self.node);
        }
    }

    pub(crate) fn on_vote_reply(&mut self, from: NodeId, fence: Fence, granted: bool) {
        if granted && self.is_current_membership(from, fence) {
            self.count_vote(from);
        }
    }

    fn count_vote(&mut self, voter: NodeId) {
        let Some(candidate) = self.role.candidacy() else { return };
        candidate.tally.granted.insert(voter);
        let (granted, requested_at) = (candidate.tally.granted.clone(), candidate.requested_at);
        if self.is_elected_by(&granted) {
            self.become_leader(EntryKind::Noop, self.now.since(requested_at.unwrap_or(self.now)));
        }
    }

    /// Handles `TimeoutNow`, by which the leader asks this node to campaign at once for a leadership transfer (§3.10).
    /// Ignores the request unless this node's log is durable up to `last`, the leader's last entry.
    pub(crate) fn on_timeout_now(&mut self, from: NodeId, last: Position) {
        let is_ready = self.leader() == Some(from)
            && self.is_eligible_to_lead()
            && self.configurations.current().configuration.is_voter(self.node)
            && (self.log.last().is_at_least_as_up_to_date_as(last) && self.frontier.last() >= last.index
                || mutant!(TransferToOneBehind));
        if is_ready && !matches!(self.role, RoleState::Leader(_)) {
            self.campaign(true);
        }
    }

    fn is_elected_by(&self, granted: &BTreeSet<NodeId>) -> bool {
        self.configurations.current().configuration.quorum_value(|voter| granted.contains(&voter)) == Some(true)
    }

    fn is_current_membership(&self, from: NodeId, fence: Fence) -> bool {
        self.configurations.current().admitted.get(&from) == Some(&fence.admitted) || mutant!(EarlierMembershipCounts)
    }

    fn other_voters(&self) -> BTreeSet<NodeId> {
        let configuration = &self.configurations.current().configuration;
        configuration.voters.union(&configuration.outgoing).copied().filter(|&voter| voter != self.node).collect()
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use crate::message::{Body, Fence};
    use crate::*;

    /// A correct leader waits for the successor's acknowledgement, so only a crafted request reaches this check.
    #[test]
    fn successor_ignores_timeout_now_until_its_log_is_durable() {
        let [successor, leader] = [1, 2].map(|n| NodeId::new(n).expect("not zero"));
        let [durable, unsynced] = [1, 2].map(|index| Position { index: LogIndex(index), term: Term(1) });
        let configuration = Configuration { voters: [successor, leader].into(), ..Configuration::default() };
        let saved = Saved {
            hard_state: HardState { term: Term(1), vote: Some(leader) },
            runs: vec![Run { first: durable.index, term: durable.term }],
            last: durable.index,
            configurations: vec![(durable.index, configuration)],
            ..Saved::default()
        };
        let mut raft = Raft::restore(Options::default(), successor, BootId(1), saved, 1, Now::default());
        let mut receive = |body, entries| {
            let fence = Fence { admitted: durable.index, from_boot: BootId(2), to_boot: BootId(1) };
            let message = Message { term: Term(1), fence, body };
            raft.handle(Now::default(), Input::Message { from: leader, message, entries });
            (raft.role(), raft.last())
        };
        let append = Body::Append { prev: durable, last: unsynced, commit: durable.index, round: 0, quiet: false };
        receive(append, vec![EntryShape { position: unsynced, kind: EntryKind::Normal, bytes: 1 }]);
        assert_eq!(receive(Body::TimeoutNow { last: unsynced }, vec![]), (Role::Follower, unsynced));
        assert_eq!(receive(Body::TimeoutNow { last: durable }, vec![]), (Role::Candidate, unsynced));
    }
}
