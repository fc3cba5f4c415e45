//! Leader behaviour: proposals, append responses, commitment and check-quorum (§3.5, §3.6.2, §6.2).
//!
//! The leader counts replicas to commit an entry only if the entry is from its own term. It counts itself as a replica
//! only after its own fsync (§10.2.1).

use alloc::collections::BTreeMap;
use core::time::Duration;

use crate::message::Fence;
use crate::outbox::internal_entry;
use crate::progress::{HeartbeatSchedule, Progress, ProgressState};
use crate::reads::ReadRounds;
use crate::role::{ElectionHistory, Leader, RoleState};
use crate::{EntryKind, EntryShape, LogIndex, Mono, NodeId, Position, Raft, Reject, Run, Term, Ticket, mutant};

impl Raft {
    /// Becomes the leader and appends the first entry of the term (§6.4): a no-op, or the initial configuration at
    /// bootstrap. `vote_delay` is how long the votes took to arrive.
    pub(crate) fn become_leader(&mut self, first: EntryKind, vote_delay: Duration) {
        self.elections = ElectionHistory::default();
        self.last_leader = Some((self.node, self.hard_state.term));
        self.role = RoleState::Leader(alloc::boxed::Box::new(Leader {
            peers: BTreeMap::new(),
            first_index_of_term: self.log.last().index.next(),
            since: self.now,
            vote_delay,
            read_rounds: ReadRounds::default(),
        }));
        self.reconcile_peers();
        self.append_internal(first);
    }

    pub(crate) fn append_internal(&mut self, kind: EntryKind) -> Position {
        let shape = internal_entry(self.log.last().index.next(), self.hard_state.term, kind);
        self.append(shape)
    }

    fn append(&mut self, entry: EntryShape) -> Position {
        let position = self.log.append(self.hard_state.term, entry.bytes);
        assert_eq!(position, entry.position, "a leader must append at the end of the log, in its own term (§3.5)");
        if let EntryKind::Configuration(configuration) = &entry.kind {
            self.configurations.append(position.index, configuration.clone());
        }
        if self.outbox.try_extend_newest_write(&entry) {
            self.frontier.extend(position.index);
        } else {
            self.persist(None, alloc::vec![entry]);
        }
        position
    }

    pub(crate) fn propose(&mut self, ticket: Ticket, bytes: u32, term: Option<Term>) {
        if let Err(reason) = self.check_proposal(bytes, term) {
            return self.reject(ticket, reason);
        }
        let position = Position { index: self.log.last().index.next(), term: self.hard_state.term };
        self.append(EntryShape { position, kind: EntryKind::Normal, bytes });
        self.proposals.insert(position, ticket);
        self.outbox.push(crate::Output::Accepted { ticket, position });
    }

    fn check_proposal(&self, bytes: u32, term: Option<Term>) -> Result<(), Reject> {
        self.check_accepts_requests()?;
        if term.is_some_and(|term| term != self.hard_state.term) {
            return Err(Reject::WrongTerm);
        }
        // Entries that are committed but not yet durable on this node still occupy memory, so they count toward the
        // limit.
        let released = self.committed.min(self.frontier.last());
        // Admit an entry larger than the limit if nothing else is pending. Otherwise it could never be accepted.
        let pending_bytes = self.log.bytes(released, self.log.last().index);
        let exceeds_limit = !mutant!(NoUncommittedCap)
            && pending_bytes > 0
            && pending_bytes + u64::from(bytes) > self.options.uncommitted_bytes_max;
        if exceeds_limit || self.proposals.len() >= self.options.proposals_max {
            return Err(Reject::Overloaded);
        }
        Ok(())
    }

    /// Returns the leader state if this node leads, is not transferring leadership, and has recently heard from a
    /// quorum.
    pub(crate) fn check_accepts_requests(&self) -> Result<&Leader, Reject> {
        let RoleState::Leader(leader) = &self.role else {
            return Err(Reject::NotLeader { leader: self.leader() });
        };
        // A leader that is transferring leadership, or is no longer a voter, finishes the requests that it accepted but
        // accepts no new ones.
        if self.transfer.is_some() || !self.configurations.current().configuration.is_voter(self.node) {
            return Err(Reject::Transferring);
        }
        if self.quorum_is_silent(leader, self.options.election_timeout_min) {
            return Err(Reject::NoQuorum);
        }
        Ok(leader)
    }

    pub(crate) fn own_term_is_committed(&self) -> bool {
        matches!(&self.role, RoleState::Leader(leader) if self.committed >= leader.first_index_of_term)
    }

    /// Returns when this leader last had contact with a quorum: the latest time such that a quorum of voters has
    /// responded at or after it.
    pub(crate) fn quorum_contact(&self, leader: &Leader) -> Mono {
        let heard = |voter| match leader.peers.get(&voter) {
            _ if voter == self.node => self.now,
            Some(progress) => progress.last_heard().unwrap_or(leader.since),
            None => leader.since,
        };
        self.configurations.current().configuration.quorum_value(heard).unwrap_or(leader.since)
    }

    /// Returns when this node last heard from its leader or, if it leads, from a quorum.
    #[doc(hidden)]
    #[must_use]
    pub fn leader_heard_at(&self) -> Option<Mono> {
        match &self.role {
            RoleState::Leader(leader) => Some(self.quorum_contact(leader)),
            _ => self.leader_contact,
        }
    }

    /// Steps down at the caller's request, if this node is the leader.
    pub(crate) fn step_down(&mut self) {
        if let RoleState::Leader(_) = &self.role {
            self.become_follower(None);
        }
    }

    /// Returns whether no quorum has responded for `bound`, in addition to the round trips of its members and the
    /// allowance for overload.
    pub(crate) fn quorum_is_silent(&self, leader: &Leader, bound: Duration) -> bool {
        let silent_from = |voter| match leader.peers.get(&voter) {
            _ if voter == self.node => self.now,
            Some(progress) => progress.silent_from(leader.since),
            None => leader.since,
        };
        self.now.since(self.configuration().quorum_value(silent_from).unwrap_or(leader.since))
            >= bound + self.overload_allowance()
    }

    pub(crate) fn on_leader_timeout(&mut self) {
        let RoleState::Leader(leader) = &self.role else { return };
        // Check-quorum (§6.2), at each heartbeat: an isolated leader steps down so that clients can find the new
        // leader.
        if self.quorum_is_silent(leader, self.options.election_timeout_max) && !mutant!(NoCheckQuorum) {
            return self.become_follower(None);
        }
        let (now, heartbeat_schedule) = (self.now, self.heartbeat_schedule(leader));
        let RoleState::Leader(leader) = &mut self.role else { return };
        leader.peers.retain(|_, peer| peer.departing.is_none_or(|(_, until)| now < until));
        // Also send the heartbeats that are due soon, because one wakeup for all peers costs little more than a wakeup
        // for one.
        let soon = now.after(self.options.heartbeat / 2);
        for peer in leader.peers.values_mut() {
            let Some(due) = heartbeat_schedule.next(peer) else { continue };
            peer.heartbeat_due |= due <= soon;
            // The first heartbeat after a rest only seems late.
            if peer.last_pulse.is_none() && heartbeat_schedule.indicates_stall(now.since(due)) {
                peer.last_stall = Some(now);
            }
        }
    }

    /// Returns when the next heartbeat to any peer is due.
    pub(crate) fn next_heartbeat_due(&self, leader: &Leader) -> Option<Mono> {
        let heartbeat_schedule = self.heartbeat_schedule(leader);
        leader.peers.values().filter_map(|peer| heartbeat_schedule.next(peer)).min()
    }

    fn heartbeat_schedule(&self, leader: &Leader) -> HeartbeatSchedule {
        HeartbeatSchedule {
            last: self.log.last().index,
            committed: self.committed,
            read_round: leader.read_rounds.round,
            busy_interval: self.options.heartbeat,
            idle_interval: self.options.heartbeat_at_rest(),
            probe_interval_min: self.probe_interval_min,
            down_after: self.options.election_timeout_max,
            leader_since: leader.since,
        }
    }

    /// Records a response from `from` and returns that peer's replication progress. Returns `None` if this node is not
    /// the leader, if the peer was removed or added again since the request, or if the response names a ReadIndex round
    /// that has not started.
    fn record_response(&mut self, from: NodeId, fence: Fence, round: u64) -> Option<&mut Progress> {
        let RoleState::Leader(leader) = &self.role else { return None };
        let heartbeat_schedule = self.heartbeat_schedule(leader);
        let RoleState::Leader(leader) = &mut self.role else { return None };
        let is_current_membership =
            |progress: &&mut Progress| progress.admitted == fence.admitted || mutant!(EarlierMembershipCounts);
        let progress = leader.peers.get_mut(&from).filter(is_current_membership)?;
        if round > leader.read_rounds.round {
            return None;
        }
        if progress.last_response < Some(progress.heartbeat_sent)
            && heartbeat_schedule.indicates_stall(self.now.since(progress.heartbeat_sent))
        {
            progress.last_stall = Some(self.now);
        }
        if self.now.since(progress.silent_from(leader.since)) >= self.options.election_timeout_max {
            progress.delays.discard_sample();
        }
        progress.last_response = Some(self.now);
        progress.read_round = progress.read_round.max(round);
        Some(progress)
    }

    pub(crate) fn on_append_reply(
        &mut self,
        from: NodeId,
        fence: Fence,
        matched: LogIndex,
        verified: LogIndex,
        round: u64,
        full: bool,
    ) {
        if matched > verified || verified > self.log.last().index {
            return self.alarm(from, "acknowledged entries that this leader never sent");
        }
        let (now, heartbeat, own_delay) = (self.now, self.options.heartbeat, self.own_delay);
        if let Some(progress) = self.record_response(from, fence, round) {
            let (before, was_probed) = (progress.matched, matches!(progress.mode, ProgressState::Probe { .. }));
            progress.on_ack(matched, verified);
            progress.delays.on_ack(now, matched, verified, heartbeat);
            if let Some(window) = &mut progress.window {
                window.received(now, verified, own_delay);
            }
            progress.set_full(full, verified);
            // A peer with a full disk receives entries only with heartbeats. If the leader was probing that peer's log,
            // it now knows which entry to send next, so send a heartbeat immediately.
            progress.heartbeat_due |= full && was_probed;
            if progress.matched > before {
                progress.inflight_since = now;
            }
            let knows_of_removal = |(index, _)| progress.matched >= index && progress.commit_sent >= index;
            if progress.departing.is_some_and(knows_of_removal)
                && let RoleState::Leader(leader) = &mut self.role
            {
                leader.peers.remove(&from);
            }
        }
    }

    pub(crate) fn on_conflict(
        &mut self,
        from: NodeId,
        fence: Fence,
        prev: LogIndex,
        last: LogIndex,
        runs: &[Run],
        round: u64,
    ) {
        let point = self.log.match_point(last, runs).min(prev.prev());
        let (start, now) = (self.log.start().index, self.now);
        let Some(progress) = self.record_response(from, fence, round) else { return };
        // Ignore stale rejections: the peer has since accepted that index, or the response does not match the current
        // probe.
        let is_stale = prev <= progress.matched || prev >= progress.next;
        let is_of_another_probe = matches!(progress.mode, ProgressState::Probe { .. }) && prev.next() != progress.next;
        if is_stale || is_of_another_probe {
            return;
        }
        let promised = (last < progress.acked_before_restart).then_some(progress.acked_before_restart);
        let is_new_loss = promised.is_some() && !progress.has_lost_entries;
        progress.has_lost_entries |= promised.is_some();
        progress.probe_after(point);
        if let Some(window) = &mut progress.window {
            window.abandon(now);
        }
        if progress.next <= start {
            progress.next = start.next();
            progress.mode = ProgressState::Behind;
        }
        // Notify the peer of the position that it acknowledged before its restart and has since lost. If this leader
        // has compacted that entry, report the log start instead, which is also committed.
        if let Some(promised) = promised.and_then(|promised| self.log.position(promised.max(start))) {
            self.send_missing(from, promised, is_new_loss);
        }
    }

    /// Runs after each input to advance the commit index, membership changes, reads and leadership transfers. The loop
    /// ends because each iteration advances a bounded quantity.
    pub(crate) fn advance_leader(&mut self) {
        while self.advance_commit() {}
        self.leave_joint_phase();
        self.advance_reads();
        self.advance_transfer();
        self.step_down_if_removed();
    }

    /// Advances the commit index, and returns whether it moved. Replicas are counted only for entries of the current
    /// term, and earlier entries commit with them (§3.6.2).
    fn advance_commit(&mut self) -> bool {
        let RoleState::Leader(leader) = &self.role else { return false };
        let matched = |voter| match leader.peers.get(&voter) {
            _ if voter == self.node && mutant!(LeaderCountsUnsynced) => self.log.last().index,
            _ if voter == self.node => self.frontier.last(),
            Some(progress) => progress.matched,
            None => LogIndex::ZERO,
        };
        let Some(quorum_index) = self.configurations.current().configuration.quorum_value(matched) else {
            return false;
        };
        let is_own = self.log.term_at(quorum_index) == Some(self.hard_state.term) || mutant!(CommitOldTermByCounting);
        if quorum_index <= self.committed || !is_own {
            return false;
        }
        self.commit_to(quorum_index);
        true
    }
}
