//! Creates a core from the state on disk, and provides its accessors and status.
//!
//! Inconsistent state is never patched up. It yields a halted core that reports the reason.

use alloc::collections::{BTreeMap, BTreeSet};

use crate::configuration::ConfigurationHistory;
use crate::frontier::DurableFrontier;
use crate::outbox::Outbox;
use crate::progress::ProgressState;
use crate::proposals::Proposals;
use crate::reads::ForwardedReads;
use crate::role::{Follower, RoleState};
use crate::vote_floor::VoteFloor;
use crate::{
    BootId, Configuration, Halt, HardState, Log, LogIndex, NodeId, Now, Options, PeerStatus, Position, Raft, Role,
    Saved, Status, Term, mutant, prng::Prng,
};

impl Raft {
    /// Creates the core of member `node` from the state on its disk. `boot` is a random id that changes each time the
    /// process starts. All of `saved` must be durable. `seed` should differ between nodes and between restarts.
    /// Otherwise the election timeouts collide.
    ///
    /// If `saved` is inconsistent, the core starts halted. See [`Status::halted`].
    #[must_use]
    pub fn restore(options: Options, node: NodeId, boot: BootId, saved: Saved, seed: u64, now: Now) -> Self {
        let halted = validate_saved(&options, boot, &saved).err();
        let saved = if halted.is_some() { Saved::default() } else { saved };
        let mut configurations = ConfigurationHistory::new();
        for (index, configuration) in saved.configurations {
            configurations.append(index, configuration);
        }
        let committed = saved.committed.max(saved.start.index);
        configurations.forget_before(committed);
        let vote = saved.hard_state.vote.filter(|_| !mutant!(VoteForgottenByStart));
        let hard_state = HardState { vote, ..saved.hard_state };
        let mut raft = Self {
            options,
            node,
            boot,
            now: now.mono,
            prng: Prng::new(seed),
            hard_state,
            log: Log::new(saved.start, saved.runs, saved.last),
            configurations,
            committed,
            frontier: DurableFrontier::new(saved.last, saved.hard_state),
            outbox: Outbox::default(),
            role: RoleState::Follower(Follower::default()),
            election_due: None,
            elections: Default::default(),
            reluctant: false,
            has_disk_space: true,
            leader_contact: None,
            boots: BTreeMap::new(),
            proposals: Proposals::default(),
            forwarded_reads: ForwardedReads::default(),
            transfer: None,
            pre_vote_round: 0,
            halted: None,
            vote_floor: saved.suspect.map(VoteFloor::active),
            unreadable: alloc::vec![],
            irreparable: false,
            conflicting_leader: None,
            last_leader: None,
            last_leader_activity: now.mono,
            learner_term_bumps: BTreeMap::new(),
            has_leader_commit: false,
            needs_send_planning: false,
            has_adaptive_windows: false,
            own_delay: core::time::Duration::ZERO,
            first_cached: LogIndex::ZERO,
            probe_interval_min: core::time::Duration::ZERO,
        };
        if let Some(reason) = halted {
            raft.halt(reason);
            return raft;
        }
        let configuration = &raft.configurations.current().configuration;
        if configuration.voters == BTreeSet::from([node]) && !configuration.is_joint() {
            // A single voter can elect itself without waiting for a timeout.
            raft.election_due = Some(now.mono);
        } else if raft.configurations.may_campaign(node, committed) {
            raft.reset_election_timer();
        }
        raft
    }

    /// Returns the current term.
    #[must_use]
    pub fn term(&self) -> Term {
        self.hard_state.term
    }

    /// Returns the current role.
    #[must_use]
    pub fn role(&self) -> Role {
        self.role.name()
    }

    /// Returns the leader of the current term, if known. That may be this node.
    #[must_use]
    pub fn leader(&self) -> Option<NodeId> {
        match &self.role {
            RoleState::Leader(_) => Some(self.node),
            RoleState::Follower(follower) => follower.following.as_ref().map(|following| following.leader),
            RoleState::PreCandidate(_) | RoleState::Candidate(_) => None,
        }
    }

    /// Returns whether this node is the leader.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        matches!(self.role, RoleState::Leader(_))
    }

    /// Returns the commit index.
    #[must_use]
    pub fn committed(&self) -> LogIndex {
        self.committed
    }

    /// Returns whether a leader, possibly this node, has confirmed the commit index since startup. Until then it is the
    /// value from disk, which may be stale.
    #[must_use]
    pub fn knows_commit(&self) -> bool {
        self.has_leader_commit || self.own_term_is_committed()
    }

    /// Returns the position of the last entry.
    #[must_use]
    pub fn last(&self) -> Position {
        self.log.last()
    }

    /// Returns the last durable index.
    #[must_use]
    pub fn durable(&self) -> LogIndex {
        self.frontier.last()
    }

    /// Returns the term of the entry at `index`, or `None` if it is outside the log.
    #[must_use]
    pub fn term_at(&self, index: LogIndex) -> Option<Term> {
        self.log.term_at(index)
    }

    /// Returns the active configuration.
    #[must_use]
    pub fn configuration(&self) -> &Configuration {
        &self.configurations.current().configuration
    }

    /// Returns the configuration that operators can rely on. During a membership change, that is the previous
    /// configuration, because the joint phase still needs a majority of the old voters (§4.3).
    ///
    /// A leader returns the final configuration of a change only once that configuration is committed. If the leader
    /// failed before then, the other members might not have the final configuration.
    #[must_use]
    pub fn settled_configuration(&self) -> Configuration {
        let current = self.configurations.current();
        let is_uncommitted = self.role() == crate::Role::Leader && current.index > self.committed;
        let before = self.configurations.before(current.index).filter(|_| is_uncommitted).map(|(_, before)| before);
        before.filter(|before| before.is_joint()).unwrap_or(&current.configuration).before_joint()
    }

    /// Returns the log index of the active configuration, which identifies it for compare-and-set.
    #[must_use]
    pub fn configuration_index(&self) -> LogIndex {
        self.configurations.current().index
    }

    /// Returns the reason why the core halted, if it did.
    #[must_use]
    pub fn halted(&self) -> Option<&Halt> {
        self.halted.as_ref()
    }

    /// Returns whether this node is the leader and has committed an entry of its own term.
    #[must_use]
    pub fn own_term_committed(&self) -> bool {
        self.own_term_is_committed()
    }

    /// Returns the current status for operators, metrics and the autopilot (which chooses the voters). Unlike the
    /// individual getters, this method clones data.
    #[must_use]
    pub fn status(&self) -> Status {
        let leader = match &self.role {
            RoleState::Leader(leader) => Some(leader),
            _ => None,
        };
        let current = self.configurations.current();
        let peers = leader.into_iter().flat_map(|leader| &leader.peers).filter(|(_, p)| p.departing.is_none());
        Status {
            node: self.node,
            term: self.hard_state.term,
            role: self.role(),
            leader: self.leader(),
            last: self.log.last(),
            durable: self.frontier.last(),
            committed: self.committed,
            own_term_committed: self.own_term_is_committed(),
            quorum_heard: leader.map(|leader| self.quorum_contact(leader)),
            configuration: current.configuration.clone(),
            configuration_index: current.index,
            configuration_committed: current.index <= self.committed,
            transferring: self.transfer.is_some(),
            peers: peers
                .map(|(&peer, progress)| {
                    let replicating = progress.mode == ProgressState::Replicate;
                    (
                        peer,
                        PeerStatus {
                            matched: progress.matched,
                            last_heard: progress.last_heard(),
                            replicating,
                            has_lost: progress.has_lost_entries,
                            full: progress.disk_full,
                        },
                    )
                })
                .collect(),
            pending: self.proposals.len()
                + self.forwarded_reads.len()
                + leader.map_or(0, |leader| leader.read_rounds.len()),
            missing: self.vote_floor.filter(|floor| !floor.is_inherited).map(|floor| floor.at.index),
            damaged: self.is_damaged(),
            contradicted_by: self.conflicting_leader.map(|(member, _)| member),
            halted: self.halted.clone(),
        }
    }
}

fn validate_saved(options: &Options, boot: BootId, saved: &Saved) -> Result<(), Halt> {
    let ensure = |condition: bool, what: &'static str| if condition { Ok(()) } else { Err(Halt::BadSaved(what)) };
    let Saved { hard_state, start, runs, last, configurations, committed, suspect } = saved;
    ensure(boot != BootId::ZERO, "the boot id must not be zero")?;
    ensure(
        options.election_timeout_min <= options.election_timeout_max,
        "the minimum election timeout is greater than the maximum",
    )?;
    let is_heartbeat_valid = !options.heartbeat.is_zero() && options.heartbeat < options.election_timeout_min;
    ensure(is_heartbeat_valid, "the heartbeat must be shorter than the election timeout, and not zero")?;
    ensure(hard_state.term > Term::ZERO || hard_state.vote.is_none(), "a vote is stored for term zero")?;
    ensure(start.index <= *last, "the log ends before it starts")?;
    ensure((start.index == LogIndex::ZERO) == (start.term == Term::ZERO), "the start of the log has no term")?;
    let first = Position { index: start.index.next(), term: start.term };
    ensure(runs.is_empty() == (*last == start.index), "the log has runs without entries, or entries without runs")?;
    ensure(runs.first().is_none_or(|run| run.first == first.index && run.term >= first.term), "the log has a gap")?;
    ensure(runs.iter().all(|run| run.term > Term::ZERO && run.first <= *last), "a term run lies outside the log")?;
    let ascending = runs.windows(2).all(|pair| pair[0].first < pair[1].first && pair[0].term < pair[1].term);
    ensure(ascending, "the terms of the log do not ascend")?;
    let last_term = runs.last().map_or(start.term, |run| run.term);
    ensure(last_term <= hard_state.term, "an entry has a later term than the hard state")?;
    ensure(
        suspect.is_none_or(|suspect| suspect.term <= hard_state.term && suspect.index > LogIndex::ZERO),
        "the position of the lost entries has a later term than the hard state",
    )?;
    ensure(*committed <= *last, "the commit index lies beyond the log")?;
    let legal = configurations.iter().all(|(index, c)| *index <= *last && *index > LogIndex::ZERO && c.is_legal());
    ensure(legal, "a configuration is illegal or lies outside the log")?;
    ensure(configurations.windows(2).all(|pair| pair[0].0 < pair[1].0), "the configurations do not ascend")
}
