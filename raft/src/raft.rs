//! The `Raft` state machine: applies the term rules (§3.3) and dispatches each input to its handler.
//!
//! The calculations are in separate modules: `log`, `frontier` (how much of the log is durable), `progress`, `quorum`
//! and `reads`.

use alloc::collections::BTreeMap;

use crate::configuration::ConfigurationHistory;
use crate::frontier::DurableFrontier;
use crate::message::{Body, Fence};
use crate::outbox::{Outbox, WriteDependency};
use crate::proposals::Proposals;
use crate::reads::ForwardedReads;
use crate::role::{ElectionHistory, Follower, RoleState, Transfer};
use crate::vote_floor::VoteFloor;
use crate::{
    BootId, Configuration, EntryKind, EntryShape, Halt, HardState, Input, Log, LogIndex, Message, Mono, NodeId, Now,
    Options, Outcome, Output, Persist, PersistTicket, Position, Reject, Role, Suspect, Term, Ticket, mutant,
    prng::Prng,
};

/// The state machine of one member of a Raft group. It uses no clock, I/O or threads, and never sees payloads.
///
/// The caller passes every event to [`handle`](Self::handle) and then calls [`poll_output`](Self::poll_output) until it
/// returns `None`. When the deadline from [`poll_timeout`](Self::poll_timeout) expires, it calls `handle` with
/// [`Input::Timeout`].
#[derive(Clone, Debug)]
pub struct Raft {
    pub(crate) options: Options,
    pub(crate) node: NodeId,
    pub(crate) boot: BootId,
    pub(crate) now: Mono,
    pub(crate) prng: Prng,
    pub(crate) hard_state: HardState,
    pub(crate) log: Log,
    pub(crate) configurations: ConfigurationHistory,
    pub(crate) committed: LogIndex,
    pub(crate) frontier: DurableFrontier,
    pub(crate) outbox: Outbox,
    pub(crate) role: RoleState,
    /// The election deadline. When it expires, a voter campaigns and a non-voter forgets its leader.
    pub(crate) election_due: Option<Mono>,
    pub(crate) elections: ElectionHistory,
    /// Whether this node is unfit to lead, and delays its elections so that other voters win.
    pub(crate) reluctant: bool,
    /// Whether the disk has free space for new entries.
    pub(crate) has_disk_space: bool,
    /// Whether send windows adapt to the measured delay.
    pub(crate) has_adaptive_windows: bool,
    /// The time that a round trip loses because this node waits for the CPU. Zero unless it is overloaded.
    pub(crate) own_delay: core::time::Duration,
    /// The first entry that the caller can send without reading it from disk.
    pub(crate) first_cached: LogIndex,
    /// The shortest interval of the heartbeats on which no election timer depends.
    pub(crate) probe_interval_min: core::time::Duration,
    /// Time of the last message from the current leader.
    pub(crate) leader_contact: Option<Mono>,
    /// The boot id of each peer, which identifies the current run of its process. It comes from the connection
    /// handshake.
    pub(crate) boots: BTreeMap<NodeId, BootId>,
    pub(crate) proposals: Proposals,
    pub(crate) forwarded_reads: ForwardedReads,
    pub(crate) transfer: Option<Transfer>,
    pub(crate) pre_vote_round: u64,
    pub(crate) halted: Option<Halt>,
    /// Set if this node may have lost acknowledged entries. It then votes as if it still had them, and does not
    /// campaign.
    pub(crate) vote_floor: Option<VoteFloor>,
    /// The unreadable ranges of the log, as ascending (first, last) pairs.
    pub(crate) unreadable: alloc::vec::Vec<(LogIndex, LogIndex)>,
    /// Whether a majority of voters also cannot read the entries in `unreadable`.
    pub(crate) irreparable: bool,
    /// The leader whose log conflicted with a locally committed entry, and that leader's term. After one conflict, the
    /// leader may be the faulty node. If a second leader conflicts too, this node's own state cannot be trusted.
    pub(crate) conflicting_leader: Option<(NodeId, Term)>,
    /// The latest leader that this node has followed or been, and its term. Unlike the role, this outlasts an election
    /// timeout, so that no other member can pose as the leader of that term.
    pub(crate) last_leader: Option<(NodeId, Term)>,
    /// The last time that this node heard from a leader, was the leader, or started.
    pub(crate) last_leader_activity: Mono,
    /// For each learner, the last time that it made this node adopt a newer term. At most one entry per member.
    pub(crate) learner_term_bumps: BTreeMap<NodeId, Mono>,
    /// Whether this node has caught up with a leader at least once since startup. It has caught up when it holds all
    /// entries up to a commit index that the leader sent.
    pub(crate) has_leader_commit: bool,
    /// Whether an input was handled since outgoing messages were last planned.
    pub(crate) needs_send_planning: bool,
}

/// A learner can depose a live leader by reporting a newer term. This node adopts such a term from each learner at most
/// once in this interval.
const LEARNER_TERM_BUMP_INTERVAL: core::time::Duration = core::time::Duration::from_mins(10);

/// The longest time that an election among the known voters can take, as a multiple of the maximum election timeout.
/// After this time, the election has either finished or cannot succeed.
const ELECTION_DURATION_TIMEOUTS: u32 = 4;

/// The state that is compared before and after each input, to emit change notifications and check invariants.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StateSummary {
    pub(crate) term: Term,
    pub(crate) role: Role,
    pub(crate) leader: Option<NodeId>,
    pub(crate) committed: LogIndex,
    pub(crate) configuration_changes: u64,
}

impl Raft {
    /// Handles one input. Afterwards, call [`poll_output`](Self::poll_output) until it returns `None`.
    pub fn handle(&mut self, now: Now, input: Input) {
        self.now = self.now.max(now.mono);
        if self.halted.is_some() {
            return self.reject_while_halted(&input);
        }
        self.needs_send_planning = true;
        let (before, durable_before) = (self.summary(), self.frontier.hard_state());
        match input {
            Input::Timeout => self.on_timeout(),
            Input::Message { from, message, entries } => self.on_message(from, &message, entries),
            Input::Bootstrap => self.bootstrap(),
            Input::BootstrapJointly { voters } => self.bootstrap_with_voters(voters),
            Input::Propose { ticket, bytes, term } => self.propose(ticket, bytes, term),
            Input::Read { ticket } => self.read(ticket),
            Input::Change { ticket, expected, voters, learners } => {
                self.propose_membership_change(ticket, expected, voters, learners)
            }
            Input::Transfer { ticket, to } => self.transfer_to(ticket, to),
            Input::Persisted { ticket } => self.on_persisted(ticket),
            Input::Carried { to, planned, first, last, bytes } => {
                self.on_append_read_from_disk(to, planned, first, last, bytes)
            }
            Input::Reluctant(reluctant) => self.set_reluctant(reluctant),
            Input::Damaged(ranges) => self.set_damaged(ranges),
            Input::Irreparable(irreparable) => self.irreparable = irreparable,
            Input::HasDiskSpace(has_disk_space) => self.set_disk_space(has_disk_space),
            Input::StepDown => self.step_down(),
            Input::HardStatePersisted { ticket } => self.on_hard_state_persisted(ticket),
            Input::Outvoted { index } => self.halt(Halt::Outvoted { index }),
            Input::Learned { index, configuration } => self.on_configuration_repaired(index, configuration),
            Input::Reread { runs, last } => self.on_terms_repaired(&runs, last),
            Input::Compact { after } => self.compact(after),
            Input::PeerUp { peer, boot } => self.on_peer_up(peer, boot),
            Input::PeerDown { peer } => self.on_peer_down(peer),
        }
        if self.frontier.hard_state() != durable_before && self.is_vote_durable() {
            self.on_vote_durable();
        }
        self.advance_leader();
        self.clear_vote_floor_if_reached();
        self.notify_changes(before);
        self.assert_invariants(before);
    }

    /// Returns whether `poll_output` may have an output. This check is cheap.
    #[inline]
    #[must_use]
    pub fn has_output(&self) -> bool {
        !self.outbox.is_empty() || self.needs_send_planning
    }

    /// Returns the next output, or `None` if there is nothing to do until the next input.
    pub fn poll_output(&mut self) -> Option<Output> {
        // Plan messages only after all other outputs were polled, so that many proposals are batched into few messages.
        if self.outbox.is_empty() && self.needs_send_planning && self.halted.is_none() {
            self.needs_send_planning = false;
            self.plan_sends();
            self.plan_follower_sends();
        }
        self.outbox.poll()
    }

    /// Returns the time at which to call [`handle`](Self::handle) with [`Input::Timeout`], unless another input arrives
    /// first.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Mono> {
        if self.halted.is_some() {
            return None;
        }
        let role = match &self.role {
            RoleState::Leader(leader) => self.next_heartbeat_due(leader),
            _ => self.election_deadline(),
        };
        let transfer = self.transfer.as_ref().map(|transfer| transfer.deadline);
        role.into_iter().chain(transfer).min()
    }

    fn on_timeout(&mut self) {
        self.expire_transfer();
        match &self.role {
            RoleState::Leader(_) => self.on_leader_timeout(),
            _ if self.election_deadline().is_some_and(|due| due <= self.now) => self.on_election_timeout(),
            _ => {}
        }
    }

    fn on_message(&mut self, from: NodeId, message: &Message, entries: alloc::vec::Vec<EntryShape>) {
        if let Err(what) = self.validate_message(from, message, &entries) {
            return self.outbox.push(Output::Alarm { from, what, proof: from != self.node });
        }
        if !self.matches_current_boots(from, message) || !self.apply_term_rules(from, message) {
            return;
        }
        let fence = message.fence;
        match &message.body {
            Body::PreVote { round, last } => self.on_pre_vote(from, message, *round, *last),
            Body::PreVoteReply { round, granted } => self.on_pre_vote_reply(from, fence, *round, *granted),
            Body::Vote { last, .. } => self.on_vote(from, fence, *last),
            Body::VoteReply { granted } => self.on_vote_reply(from, fence, *granted),
            Body::Append { prev, last, commit, round, quiet } => {
                if self.accept_leader(from, fence, *round) {
                    self.on_append(*prev, *last, *commit, *quiet, entries);
                }
            }
            Body::AppendReply { matched, verified, round, full } => {
                self.on_append_reply(from, fence, *matched, *verified, *round, *full);
            }
            Body::Conflict { prev, last, runs, round } => self.on_conflict(from, fence, *prev, *last, runs, *round),
            Body::ReadIndex { id } => self.on_read_index(from, fence, *id),
            Body::ReadIndexReply { id, index } => self.on_read_index_reply(from, *id, *index),
            Body::TimeoutNow { last } => self.on_timeout_now(from, *last),
            Body::Missing { promised } => self.on_missing(from, *promised),
            // This message carries only a term, which was handled above.
            Body::StaleTerm => {}
        }
    }

    /// Returns whether neither side has restarted since the message was sent. The message carries both sides' boot ids,
    /// which change on restart. The recipient's boot id must be this node's current one. The sender's must be the one
    /// from the connection handshake.
    fn matches_current_boots(&self, from: NodeId, message: &Message) -> bool {
        let Fence { from_boot, to_boot, .. } = message.fence;
        let is_response = matches!(
            message.body,
            Body::PreVoteReply { .. }
                | Body::VoteReply { .. }
                | Body::AppendReply { .. }
                | Body::Conflict { .. }
                | Body::StaleTerm
                | Body::ReadIndexReply { .. }
        );
        if mutant!(EarlierLifeCounts) {
            return true;
        }
        let addressed = to_boot == self.boot || (to_boot == BootId::ZERO && !is_response);
        addressed && self.boots.get(&from).is_none_or(|&boot| boot == from_boot)
    }

    /// Applies the term rules (§3.3): adopts a newer term and rejects an older one. Returns false if the message needs
    /// no further handling.
    fn apply_term_rules(&mut self, from: NodeId, message: &Message) -> bool {
        let newer = message.term > self.hard_state.term;
        let older = message.term < self.hard_state.term;
        match &message.body {
            Body::Append { .. } if older && mutant!(OldTermAppendTaken) => return true,
            // A pre-vote changes the term on neither side (§9.6). A rejection, however, carries the responder's actual
            // term, which the pre-candidate adopts. Otherwise a node with an older term but a more up-to-date log could
            // never win.
            Body::PreVote { .. } => return true,
            Body::PreVoteReply { granted: true, .. } => return !newer,
            // A node that hears from a live leader ignores candidates, so they cannot disrupt the group (§4.2.3).
            Body::Vote { transfer: false, .. } if newer && self.is_sticky_against(from) => return false,
            // Only a voter can be a leader or a transfer target, and the sender is not a voter in this node's
            // configuration. But that configuration may be out of date. So ignore the sender only while the known
            // voters have a leader or could still be electing one. After that time, accept the sender's messages, since
            // the sender may be a voter after all.
            Body::Vote { .. } | Body::Append { .. } if newer && !self.could_lead(from) && self.had_recent_leader() => {
                return false;
            }
            Body::PreVoteReply { .. }
            | Body::VoteReply { .. }
            | Body::AppendReply { .. }
            | Body::Conflict { .. }
            | Body::StaleTerm
            | Body::ReadIndex { .. }
            | Body::ReadIndexReply { .. }
                if newer && !self.configurations.current().configuration.is_member(from) =>
            {
                // A removed node must not disrupt the leader (§4.2.3).
                return false;
            }
            Body::PreVoteReply { .. }
            | Body::VoteReply { .. }
            | Body::AppendReply { .. }
            | Body::Conflict { .. }
            | Body::StaleTerm
            | Body::ReadIndex { .. }
            | Body::ReadIndexReply { .. }
                if newer
                    && self.is_sticky_against(from)
                    && !self.could_lead(from)
                    && !self.allow_learner_term_bump(from) =>
            {
                return false;
            }
            Body::Vote { .. } if older => {
                self.respond(from, message.fence, Body::VoteReply { granted: false });
                return false;
            }
            // A candidate deposes the leader only once it can request votes. Otherwise the other voters would time out
            // while the target of a leadership transfer syncs its vote.
            _ if older && matches!(self.role, RoleState::Candidate(_)) && self.is_syncing_hard_state() => return false,
            Body::Append { .. } | Body::ReadIndex { .. } | Body::TimeoutNow { .. } | Body::Missing { .. } if older => {
                self.respond(from, message.fence, Body::StaleTerm);
                return false;
            }
            _ if older => return false,
            _ => {}
        }
        if newer {
            self.adopt_term(message.term);
        }
        true
    }

    /// Returns whether `peer` is a voter in this node's configuration. Also returns true if this node has no
    /// configuration yet.
    fn could_lead(&self, peer: NodeId) -> bool {
        let configuration = &self.configurations.current().configuration;
        configuration.voters.is_empty() || configuration.is_voter(peer)
    }

    /// Returns whether this node has recently been the leader, heard from a leader, or started up. "Recently" means
    /// within the time that an election can take.
    fn had_recent_leader(&self) -> bool {
        let leads = matches!(&self.role, RoleState::Leader(_));
        leads
            || self.now.since(self.last_leader_activity)
                < self.options.election_timeout_max * ELECTION_DURATION_TIMEOUTS
    }

    /// Returns whether `learner` may depose a live leader by reporting a newer term, and records the attempt.
    ///
    /// A voter that is demoted while campaigning becomes a learner with a higher term than the leader's. That learner
    /// would reject the leader forever, so it must be allowed to depose the leader once. Repeated attempts are
    /// rate-limited.
    fn allow_learner_term_bump(&mut self, learner: NodeId) -> bool {
        let now = self.now;
        self.learner_term_bumps.retain(|_, at| now.since(*at) < LEARNER_TERM_BUMP_INTERVAL);
        let is_first = !self.learner_term_bumps.contains_key(&learner);
        if is_first {
            self.learner_term_bumps.insert(learner, now);
        }
        is_first
    }

    /// Enters a newer term as a follower with no known leader.
    fn adopt_term(&mut self, term: Term) {
        self.become_follower(None);
        self.set_hard_state(HardState { term, vote: None });
        self.extend_transfer_for_election();
    }

    fn is_vote_durable(&self) -> bool {
        self.hard_state.vote.is_some() && self.frontier.hard_state() == self.hard_state
    }

    /// Becomes a follower. A former leader rejects its pending reads. Proposals stay pending until a commit resolves
    /// them.
    pub(crate) fn become_follower(&mut self, following: Option<crate::role::Following>) {
        let leader = following.as_ref().map(|following| following.leader);
        let was = core::mem::replace(&mut self.role, RoleState::Follower(Follower { following }));
        if let RoleState::Candidate(_) = was {
            self.outbox.retract_vote_requests();
        }
        if let RoleState::Leader(was) = was {
            self.last_leader_activity = self.now;
            self.leader_contact = None;
            self.reset_election_timer();
            for ticket in was.read_rounds.into_local() {
                self.reject(ticket, Reject::NotLeader { leader });
            }
        }
    }

    fn on_persisted(&mut self, ticket: PersistTicket) {
        if ticket > self.outbox.last_polled_write() || !self.frontier.complete(ticket) {
            return self.halt(Halt::StorageContract);
        }
        self.on_vote_floor_write_durable(ticket);
        self.outbox.release(ticket, self.hard_state.term);
        self.on_own_vote_durable(ticket);
        self.on_durable_index_advanced();
    }

    fn on_hard_state_persisted(&mut self, ticket: PersistTicket) {
        if ticket > self.outbox.last_polled_write() || !self.frontier.complete_hard_state(ticket) {
            return self.halt(Halt::StorageContract);
        }
        self.outbox.release_hard_state(ticket, self.hard_state.term);
    }

    fn on_peer_up(&mut self, peer: NodeId, boot: BootId) {
        let is_new_boot = self.boots.insert(peer, boot) != Some(boot);
        if let RoleState::Leader(leader) = &mut self.role
            && let Some(progress) = leader.peers.get_mut(&peer)
        {
            if is_new_boot {
                progress.on_peer_restart();
            }
            progress.reset(true);
        }
    }

    fn on_peer_down(&mut self, peer: NodeId) {
        if let RoleState::Leader(leader) = &mut self.role {
            if let Some(progress) = leader.peers.get_mut(&peer) {
                progress.reset(false);
            }
        } else if self.leader() == Some(peer) {
            // The leader may be down, so start a pre-vote soon. If the leader is alive, the other voters reject the
            // pre-vote and the term stays the same. Jitter keeps followers that disconnected together from campaigning
            // together.
            let spread = self.prng.between(core::time::Duration::ZERO, self.options.heartbeat);
            let soon = self.now.after(spread + self.election_delay());
            self.election_due = self.election_due.map(|due| due.min(soon));
            self.leader_contact = None;
        }
    }

    /// Bootstraps a new log with this node as the only voter and as the leader of term 1.
    fn bootstrap(&mut self) {
        let is_fresh = self.log.last() == Position::ZERO && self.hard_state == HardState::default();
        if !is_fresh {
            let what =
                "cannot bootstrap a log, because this node already has one; start with an empty data directory instead";
            return self.alarm(self.node, what);
        }
        self.set_hard_state(HardState { term: Term(1), vote: Some(self.node) });
        self.become_leader(EntryKind::Configuration(Configuration::sole(self.node)), core::time::Duration::ZERO);
    }

    /// Bootstraps a new log with several voters. Each writes the same first entry in term 1, which has no leader. That
    /// entry is committed when the first elected leader commits an entry of its own term (§5.4.2).
    fn bootstrap_with_voters(&mut self, voters: alloc::collections::BTreeSet<NodeId>) {
        let is_fresh = self.log.last() == Position::ZERO && self.hard_state == HardState::default();
        if !is_fresh || !voters.contains(&self.node) {
            let what =
                "cannot bootstrap a log, because this node already has one; start with an empty data directory instead";
            return self.alarm(self.node, what);
        }
        self.set_hard_state(HardState { term: Term(1), vote: None });
        let configuration = Configuration { voters, ..Configuration::default() };
        self.append_internal(EntryKind::Configuration(configuration));
        self.last_leader_activity = self.now;
        self.reset_election_timer();
    }

    // Operations shared by all roles: persist, commit, respond, reject.

    pub(crate) fn set_hard_state(&mut self, hard_state: HardState) -> PersistTicket {
        assert!(hard_state.term >= self.hard_state.term, "terms never decrease");
        self.hard_state = hard_state;
        // A vote usually follows its term at once. One write for both halves the syncs that the candidate waits for.
        if let Some(ticket) = self.outbox.try_add_vote_to_newest_write(hard_state) {
            self.frontier.replace_hard_state(hard_state);
            return ticket;
        }
        self.persist(Some(hard_state), alloc::vec![])
    }

    /// Issues a write of the hard state and entries. The in-memory log must already contain the entries.
    pub(crate) fn persist(
        &mut self,
        hard_state: Option<HardState>,
        append: alloc::vec::Vec<EntryShape>,
    ) -> PersistTicket {
        self.issue(Persist { ticket: PersistTicket::ZERO, hard_state, truncate_from: None, append, suspect: None })
    }

    /// Issues a write that truncates the log at `from` and appends entries. If `suspect` is set, the write also stores
    /// the vote floor, which restricts this node's votes after it may have lost acknowledged entries.
    pub(crate) fn persist_truncation(
        &mut self,
        from: LogIndex,
        append: alloc::vec::Vec<EntryShape>,
        suspect: Option<Suspect>,
    ) -> PersistTicket {
        self.frontier.truncate(from);
        let truncate_from = Some(from);
        self.issue(Persist { ticket: PersistTicket::ZERO, hard_state: None, truncate_from, append, suspect })
    }

    /// Issues a write that sets or clears the vote floor: the last position that this node may have acknowledged and
    /// lost.
    pub(crate) fn persist_vote_floor(&mut self, suspect: Suspect) -> PersistTicket {
        self.issue(Persist {
            ticket: PersistTicket::ZERO,
            hard_state: None,
            truncate_from: None,
            append: alloc::vec![],
            suspect: Some(suspect),
        })
    }

    fn issue(&mut self, persist: Persist) -> PersistTicket {
        let ticket = self.frontier.issue(persist.hard_state, self.log.last().index);
        self.outbox.push(Output::Persist(Persist { ticket, ..persist }));
        ticket
    }

    pub(crate) fn commit_to(&mut self, index: LogIndex) {
        let index = index.min(self.log.last().index);
        if index <= self.committed {
            return;
        }
        self.committed = index;
        self.outbox.push(Output::Committed { index });
        let Some(committed) = self.log.position(index) else { return };
        let resolved = self.proposals.resolve(&self.log, committed, |i| self.configurations.first_final_after(i));
        for (ticket, outcome) in resolved {
            self.outbox.push(Output::Done { ticket, outcome });
        }
        self.configurations.forget_before(index);
    }

    pub(crate) fn new_request(&self, to: NodeId, body: Body) -> Message {
        let fence = Fence {
            admitted: self.configurations.current().admitted.get(&to).copied().unwrap_or_default(),
            from_boot: self.boot,
            to_boot: self.boots.get(&to).copied().unwrap_or_default(),
        };
        Message { term: self.hard_state.term, fence, body }
    }

    pub(crate) fn new_response(&self, fence: Fence, body: Body) -> Message {
        let fence = Fence { admitted: fence.admitted, from_boot: self.boot, to_boot: fence.from_boot };
        Message { term: self.hard_state.term, fence, body }
    }

    /// Sends a response immediately. Use it only for responses that do not depend on a pending write.
    pub(crate) fn respond(&mut self, to: NodeId, fence: Fence, body: Body) {
        let message = self.new_response(fence, body);
        self.outbox.push(Output::Send { to, message });
    }

    /// Sends a response once the current term and vote are durable (§3.8).
    pub(crate) fn respond_when_durable(&mut self, to: NodeId, fence: Fence, body: Body) {
        let message = self.new_response(fence, body);
        match self.frontier.hard_state_pending() {
            Some(until) => self.outbox.hold(until, WriteDependency::HardState, to, message),
            None => self.outbox.push(Output::Send { to, message }),
        }
    }

    pub(crate) fn done(&mut self, ticket: Ticket, outcome: Outcome) {
        self.outbox.push(Output::Done { ticket, outcome });
    }

    pub(crate) fn reject(&mut self, ticket: Ticket, reason: Reject) {
        self.done(ticket, Outcome::Rejected(reason));
    }

    pub(crate) fn alarm(&mut self, from: NodeId, what: &'static str) {
        self.outbox.push(Output::Alarm { from, what, proof: false });
    }

    /// Halts the core until the process restarts. Pending reads and transfers are rejected. Proposals stay unresolved,
    /// because they may still be committed.
    pub(crate) fn halt(&mut self, reason: Halt) {
        if self.halted.is_some() {
            return;
        }
        self.halted = Some(reason.clone());
        self.become_follower(None);
        self.outbox.drop_messages();
        for ticket in self.forwarded_reads.take() {
            self.reject(ticket, Reject::Halted);
        }
        if let Some(transfer) = self.transfer.take() {
            self.reject(transfer.ticket, Reject::Halted);
        }
        self.outbox.push(Output::Halted(reason));
    }

    fn reject_while_halted(&mut self, input: &Input) {
        match *input {
            Input::Propose { ticket, .. }
            | Input::Read { ticket }
            | Input::Change { ticket, .. }
            | Input::Transfer { ticket, .. } => self.reject(ticket, Reject::Halted),
            Input::Timeout
            | Input::Message { .. }
            | Input::Bootstrap
            | Input::BootstrapJointly { .. }
            | Input::Carried { .. }
            | Input::Reluctant(_)
            | Input::Damaged(_)
            | Input::Irreparable(_)
            | Input::HasDiskSpace(_)
            | Input::StepDown
            | Input::HardStatePersisted { .. }
            | Input::Learned { .. }
            | Input::Reread { .. }
            | Input::Compact { .. }
            | Input::Outvoted { .. }
            | Input::Persisted { .. }
            | Input::PeerUp { .. }
            | Input::PeerDown { .. } => {}
        }
    }

    fn summary(&self) -> StateSummary {
        StateSummary {
            term: self.hard_state.term,
            role: self.role(),
            leader: self.leader(),
            committed: self.committed,
            configuration_changes: self.configurations.changes(),
        }
    }

    fn notify_changes(&mut self, before: StateSummary) {
        let after = self.summary();
        if (after.term, after.leader) != (before.term, before.leader) {
            let leader = after.leader;
            for ticket in self.forwarded_reads.take() {
                self.reject(ticket, Reject::NotLeader { leader });
            }
            self.complete_transfer();
        }
        if (after.term, after.role, after.leader) != (before.term, before.role, before.leader) {
            self.outbox.push(Output::RoleChanged);
        }
        if after.configuration_changes != before.configuration_changes {
            self.outbox.push(Output::ConfigurationChanged);
        }
    }
}
