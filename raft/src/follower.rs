//! Follower behaviour: appends the leader's entries and acknowledges the durable ones (§3.4, §3.5).
//!
//! An acknowledgement is computed from the durable index when it is sent, never from what was merely received.

use alloc::vec::Vec;

use crate::message::{Body, Fence};
use crate::role::{ElectionHistory, Follower, Following, PendingAck, RoleState};
use crate::{EntryKind, EntryShape, Halt, LogIndex, NodeId, Position, Raft, mutant};

impl Raft {
    /// Accepts `from` as the leader after it sent an append of the current term. Returns false if `from` cannot be the
    /// leader.
    pub(crate) fn accept_leader(&mut self, from: NodeId, fence: Fence, round: u64) -> bool {
        if self.conflicting_leader == Some((from, self.hard_state.term)) {
            // This leader's log conflicted with a committed entry, which has already raised an alarm. Ignore the leader
            // for the rest of the term.
            return false;
        }
        let current = match &mut self.role {
            RoleState::Leader(_) => {
                self.alarm(from, "claims to be leader in the term that this node leads; a node voted twice");
                return false;
            }
            RoleState::Follower(follower) => follower.following.as_mut(),
            RoleState::PreCandidate(_) | RoleState::Candidate(_) => None,
        };
        let term = self.hard_state.term;
        if self.last_leader.is_some_and(|(leader, its_term)| its_term == term && leader != from) {
            self.alarm(from, "claims to be leader in a term that already has another leader; a node voted twice");
            return false;
        }
        self.last_leader = Some((from, term));
        match current {
            Some(following) => {
                following.leader_boot = fence.from_boot;
                following.admitted = fence.admitted;
                if round > following.round {
                    following.round = round;
                    following.ack = PendingAck::Now;
                }
            }
            None => self.become_follower(Some(Following {
                leader: from,
                leader_boot: fence.from_boot,
                admitted: fence.admitted,
                // Leader completeness (§3.6.3): a leader has every entry that was committed before its term.
                verified: self.committed,
                acked: LogIndex::ZERO,
                round,
                ack: if round > 0 { PendingAck::Now } else { PendingAck::None },
            })),
        }
        self.leader_contact = Some(self.now);
        self.last_leader_activity = self.now;
        self.elections = ElectionHistory::default();
        self.reset_election_timer();
        true
    }

    pub(crate) fn on_append(
        &mut self,
        prev: Position,
        last: Position,
        commit: LogIndex,
        quiet: bool,
        entries: Vec<EntryShape>,
    ) {
        if !self.matches_prev(prev) {
            return self.on_mismatch(prev);
        }
        let (entries, last, is_shortened) = self.limit_to_disk_space(prev, last, entries);
        let is_heartbeat = entries.is_empty() || is_shortened;
        let too_early = is_heartbeat && mutant!(AckEmptyAppend)
            || !is_heartbeat && last.index <= self.log.last().index && mutant!(AckDuplicateAppend);
        if !self.append_entries(entries) {
            return;
        }
        let durable = self.frontier.last();
        let RoleState::Follower(follower) = &mut self.role else { return };
        let Some(following) = &mut follower.following else { return };
        following.verified = following.verified.max(last.index);
        let verified = following.verified;
        if too_early {
            return self.ack_without_fsync();
        }
        if !quiet {
            let nothing_to_wait_for = is_heartbeat || verified <= durable;
            following.ack = match following.ack {
                PendingAck::None | PendingAck::WhenDurable if nothing_to_wait_for => PendingAck::Now,
                PendingAck::None => PendingAck::WhenDurable,
                pending => pending,
            };
        }
        // Commit only the prefix that is known to match the leader's log, because later local entries may differ
        // (§3.5).
        self.has_leader_commit |= commit <= verified;
        self.commit_to(if mutant!(CommitPastMatched) { commit } else { commit.min(verified) });
    }

    /// Returns whether this log matches the leader's at `prev`. Compacted entries were committed, so they always match.
    fn matches_prev(&self, prev: Position) -> bool {
        prev.index < self.log.start().index || self.contains_entry(prev)
    }

    /// Returns whether this log contains the leader's `entry`. If the local entry at that index is unreadable, it
    /// counts as a match only if it is committed or is already known to match the leader's log.
    fn contains_entry(&self, entry: Position) -> bool {
        if self.is_term_unknown(entry.index) {
            return entry.index <= self.verified().max(self.committed);
        }
        self.log.term_at(entry.index) == Some(entry.term)
    }

    fn on_mismatch(&mut self, prev: Position) {
        let RoleState::Follower(follower) = &self.role else { return };
        let Some(following) = &follower.following else { return };
        let (leader, verified, round) = (following.leader, following.verified, following.round);
        let fence = Fence { admitted: following.admitted, from_boot: following.leader_boot, ..Fence::default() };
        if prev.index <= self.committed {
            return self.on_committed_conflict(leader, prev.index);
        }
        if prev.index <= verified {
            return self.alarm_leader("sent two different logs in one term");
        }
        // Include this log's recent term runs (ranges of entries with the same term), so that the leader finds the last
        // matching entry in one round trip.
        let hint_index = self.unreadable_range_start(prev.index).map_or(prev.index, LogIndex::prev);
        let (last, runs) = self.log.latest_runs(hint_index, self.options.conflict_runs_max);
        self.respond_when_durable(leader, fence, Body::Conflict { prev: prev.index, last, runs, round });
    }

    /// Appends the entries that are new to this log. Truncates only on a real conflict, because a duplicate or delayed
    /// append must never remove acknowledged entries. Returns false if the entries were rejected.
    fn append_entries(&mut self, entries: Vec<EntryShape>) -> bool {
        let is_present =
            |entry: &EntryShape| entry.position.index <= self.log.start().index || self.contains_entry(entry.position);
        let is_kept = |entry: &EntryShape| is_present(entry) && !self.truncates_on_receipt(entry);
        let mut new: Vec<_> = entries.into_iter().skip_while(is_kept).collect();
        if new.first().is_some_and(|entry| self.is_term_unknown(entry.position.index)) {
            // By log matching, one matching entry after the unreadable range proves that all earlier entries match
            // (§3.5).
            let proven = new.iter().rposition(|entry| is_kept(entry) && !self.is_term_unknown(entry.position.index));
            new.drain(..proven.map_or(0, |at| at + 1));
        }
        let Some(Position { index: first, term }) = new.first().map(|entry| entry.position) else { return true };
        if self.log.term_at(first.prev()).is_some_and(|before| term < before) {
            // The new entries have an older term than the local entry before them. The consistency check on the
            // append's `prev` normally rules that out. It can happen only if `prev` was compacted, so that the check
            // was impossible.
            self.alarm_leader("sent entries with an older term than the committed entries before them");
            return false;
        }
        let truncate_from = (first <= self.log.last().index).then_some(first);
        if let Some(from) = truncate_from {
            if from <= self.committed && !mutant!(TruncateBelowCommit) {
                self.on_leader_committed_conflict(from);
                return false;
            }
            if from <= self.verified() && !mutant!(TruncateOnReceipt) {
                self.alarm_leader("sent two different logs in one term");
                return false;
            }
        }
        if !self.is_legal_chain(first, &new) {
            self.alarm_leader("sent a configuration that does not follow from the one before it");
            return false;
        }
        let mut vote_floor = None;
        if let Some(from) = truncate_from {
            vote_floor = self.truncate_unreadable(from);
            self.log.truncate(from);
            if !mutant!(ConfigurationNotReverted) {
                self.configurations.revert(from);
            }
        }
        for entry in &new {
            let position = self.log.append(entry.position.term, entry.bytes);
            if let EntryKind::Configuration(configuration) = &entry.kind {
                self.configurations.append(position.index, configuration.clone());
            }
        }
        match truncate_from {
            Some(from) => self.persist_truncation(from, new, vote_floor),
            None => self.persist(None, new),
        };
        true
    }

    /// Acknowledges received entries without waiting for the fsync. Used only by two deliberate bugs for mutation
    /// testing.
    fn ack_without_fsync(&mut self) {
        let RoleState::Follower(Follower { following: Some(following) }) = &self.role else { return };
        let (leader, matched, round) = (following.leader, following.verified, following.round);
        let fence = Fence { admitted: following.admitted, from_boot: following.leader_boot, ..Fence::default() };
        self.respond(
            leader,
            fence,
            Body::AppendReply { matched, verified: matched, round, full: !self.has_disk_space },
        );
    }

    fn truncates_on_receipt(&self, entry: &EntryShape) -> bool {
        entry.position.index > self.committed && mutant!(TruncateOnReceipt)
    }

    /// Returns whether each configuration in `entries` is one legal step from its predecessor (§4.3). Otherwise
    /// consecutive configurations could have disjoint majorities.
    fn is_legal_chain(&self, first: LogIndex, entries: &[EntryShape]) -> bool {
        // An unreadable range may contain a configuration, in which case the predecessor is unknown.
        let may_hide_configuration = |at: LogIndex| self.unreadable.iter().any(|(from, to)| *to > at && *from < first);
        // So is that of the first configuration in a log that was reset, which may be a joint one.
        let is_trimmed = |at: LogIndex| at == LogIndex::ZERO && self.log.start().index > LogIndex::ZERO;
        let before =
            self.configurations.before(first).filter(|(at, _)| !may_hide_configuration(*at) && !is_trimmed(*at));
        let mut before = before.map(|(_, configuration)| configuration);
        entries.iter().all(|entry| match &entry.kind {
            EntryKind::Configuration(next) => before.replace(next).is_none_or(|before| before.may_precede(next)),
            EntryKind::Normal | EntryKind::Noop => true,
        })
    }

    /// Handles a leader whose log conflicts with a locally committed entry. This violates leader completeness (§3.6.3),
    /// so either the leader or this node is faulty. The first such leader is rejected for the rest of its term. If
    /// another node later causes the same kind of conflict as leader, this node halts.
    fn on_committed_conflict(&mut self, leader: NodeId, index: LogIndex) {
        match self.conflicting_leader {
            Some((first, _)) if first != leader => self.halt(Halt::ConflictBelowCommit { index }),
            _ => {
                self.conflicting_leader = Some((leader, self.hard_state.term));
                self.alarm(
                    leader,
                    "as leader, sent entries that contradict committed entries of this node; one of the two logs is wrong",
                );
                self.leader_contact = None;
                self.become_follower(None);
            }
        }
    }

    fn on_leader_committed_conflict(&mut self, index: LogIndex) {
        if let Some(leader) = self.leader() {
            self.on_committed_conflict(leader, index);
        }
    }

    /// Returns the last index at which this log is known to match the current leader's.
    fn verified(&self) -> LogIndex {
        match &self.role {
            RoleState::Follower(Follower { following: Some(following) }) => following.verified,
            _ => LogIndex::ZERO,
        }
    }

    fn alarm_leader(&mut self, what: &'static str) {
        if let Some(leader) = self.leader() {
            self.alarm(leader, what);
        }
    }

    /// Schedules the acknowledgement that was waiting for the durable index to advance. One acknowledgement is sent per
    /// fsync, however many appends the fsync covered.
    pub(crate) fn on_durable_index_advanced(&mut self) {
        let durable = self.frontier.last();
        if let RoleState::Follower(follower) = &mut self.role
            && let Some(following) = &mut follower.following
            && following.ack == PendingAck::WhenDurable
            && following.verified.min(durable) > following.acked
        {
            following.ack = PendingAck::Now;
        }
    }

    /// Sends the pending acknowledgement and the pending `ReadIndex` request to the leader, if any.
    pub(crate) fn plan_follower_sends(&mut self) {
        let durable = self.frontier.last();
        let term_is_durable = self.frontier.hard_state().term == self.hard_state.term;
        let RoleState::Follower(follower) = &mut self.role else { return };
        let Some(following) = &mut follower.following else { return };
        let leader = following.leader;
        let fence = Fence { admitted: following.admitted, from_boot: following.leader_boot, ..Fence::default() };
        if following.ack == PendingAck::Now && term_is_durable {
            let matched = if mutant!(AckReceived) { following.verified } else { following.verified.min(durable) };
            let full = !self.has_disk_space;
            let body = Body::AppendReply { matched, verified: following.verified, round: following.round, full };
            following.acked = matched;
            following.ack = if following.verified > durable { PendingAck::WhenDurable } else { PendingAck::None };
            self.respond(leader, fence, body);
        }
        // Heartbeats make this code run regularly, so a lost `ReadIndex` request is retried without a timer of its own.
        if let Some(id) = self.forwarded_reads.next_request(self.now, self.options.heartbeat * 2) {
            self.respond(leader, fence, Body::ReadIndex { id });
        }
    }
}
