//! The invariant checker, which verifies Raft's safety properties (Figure 3.2) from outside the Raft cores.
//!
//! It relies on disks and messages, not on what a node claims about itself. Checks are incremental: each observation is
//! verified once, when it occurs.

use std::collections::{BTreeMap, BTreeSet};

use quorate_raft::*;

use crate::machine::{Disk, Entry, Machine};

#[derive(Default)]
pub(crate) struct InvariantChecker {
    /// The leader of each term, to check election safety.
    leaders: BTreeMap<Term, NodeId>,
    /// The vote of each node in each term, across restarts.
    votes: BTreeMap<(NodeId, Term), NodeId>,
    /// For each entry, identified by index and term: its payload and the term of the preceding entry. Used to check
    /// Raft's log matching property.
    entries: BTreeMap<(LogIndex, Term), (u64, Term)>,
    /// All entries that any node has committed, in log order.
    pub(crate) committed_log: Vec<Entry>,
    /// Each node's highest term and commit index since its last start. Neither may decrease.
    high_water_marks: BTreeMap<NodeId, (Term, LogIndex)>,
    /// The outcome of each local request, or `None` while it is pending. A crash removes the node's pending requests.
    outcomes: BTreeMap<Ticket, Option<Outcome>>,
    accepted: BTreeMap<Ticket, Position>,
    committed_data: BTreeSet<u64>,
    reads: BTreeMap<Ticket, LogIndex>,
    request_nodes: BTreeMap<Ticket, NodeId>,
    pub(crate) reads_served: u64,
    pub(crate) elections: u64,
}

impl InvariantChecker {
    pub(crate) fn committed_log(&mut self, entry: &Entry) {
        let index = LogIndex(self.committed_log.len() as u64 + 1);
        let before = self.committed_log.last().map_or(Term::ZERO, |e| e.term);
        self.appended(index, before, entry);
        self.committed_log.push(entry.clone());
    }

    pub(crate) fn disk(&mut self, id: NodeId, disk: &Disk) {
        let mut before = Term::ZERO;
        for (i, entry) in (1..).zip(&disk.log) {
            self.appended(LogIndex(i), before, entry);
            before = entry.term;
        }
        self.hard_state(id, disk.hard_state);
    }

    /// Records a durable vote, and asserts that the node voted only once in that term.
    pub(crate) fn hard_state(&mut self, id: NodeId, hard_state: HardState) {
        if let Some(vote) = hard_state.vote {
            let first = *self.votes.entry((id, hard_state.term)).or_insert(vote);
            assert_eq!(first, vote, "{id:?} voted twice in term {}", hard_state.term);
        }
    }

    /// Checks Raft's log matching property by induction: entries with the same index and term must have the same
    /// payload, and their preceding entries must have the same term.
    pub(crate) fn appended(&mut self, index: LogIndex, before: Term, entry: &Entry) {
        let known = *self.entries.entry((index, entry.term)).or_insert((entry.data, before));
        assert_eq!(known, (entry.data, before), "two entries at index {index} in term {}", entry.term);
    }

    pub(crate) fn sent(&mut self, from: NodeId, to: NodeId, message: &Message, sender: &Machine) {
        let disk = &sender.disk;
        if let Some(matched) = message.acknowledges() {
            assert!(matched.0 as usize <= disk.log.len(), "{from:?} acknowledged {matched} before it was durable");
            let same = matched.0 == 0 || disk.log[matched.0 as usize - 1] == sender.log[matched.0 as usize - 1];
            assert!(same, "{from:?} acknowledged {matched}, but another entry is durable there");
            assert_eq!(disk.hard_state.term, message.term(), "{from:?} answered in a term that is not durable");
        }
        if message.grants_vote() {
            let expected = HardState { term: message.term(), vote: Some(to) };
            assert_eq!(disk.hard_state, expected, "{from:?} granted a vote before it was durable");
            self.hard_state(from, expected);
        }
        if message.kind() == "vote" {
            let expected = HardState { term: message.term(), vote: Some(from) };
            assert_eq!(disk.hard_state, expected, "{from:?} asked for votes before its own was durable");
            assert_eq!(disk.log.len(), sender.log.len(), "{from:?} asked for votes with a log that is not durable");
        }
    }

    /// Checks a node's new commit index against the entries that other nodes have committed.
    pub(crate) fn committed(&mut self, id: NodeId, index: LogIndex, machines: &BTreeMap<NodeId, Machine>) {
        let machine = &machines[&id];
        let raft = machine.raft.as_ref().expect("it spoke");
        let known = self.high_water_marks.entry(id).or_default();
        assert!(index > known.1, "{id:?} committed {index} after {}", known.1);
        let from = known.1.0 as usize;
        known.1 = index;
        assert!(index.0 as usize <= machine.log.len(), "{id:?} committed beyond its log");
        for (at, entry) in machine.log.iter().enumerate().take(index.0 as usize).skip(from) {
            if let Some(known) = self.committed_log.get(at) {
                assert_eq!(known, entry, "{id:?} committed another entry at {}", at + 1);
                continue;
            }
            self.check_configuration_overlap(entry);
            self.committed_log.push(entry.clone());
            self.committed_data.insert(entry.data);
        }
        if raft.is_leader() {
            Self::check_durable_on_quorum(machine, index, machines);
        }
    }

    /// Asserts that consecutive committed configurations overlap (§4.3): either they have the same voters, or one of
    /// them is a joint configuration that includes the other's voters.
    fn check_configuration_overlap(&self, entry: &Entry) {
        let EntryKind::Configuration(next) = &entry.kind else { return };
        let before = self.committed_log.iter().rev().find_map(|e| match &e.kind {
            EntryKind::Configuration(c) => Some(c),
            _ => None,
        });
        let Some(before) = before else { return };
        let overlap = match (before.is_joint(), next.is_joint()) {
            (false, true) => next.outgoing == before.voters,
            (true, false) | (false, false) => next.voters == before.voters,
            (true, true) => false,
        };
        assert!(overlap && next.is_legal(), "{next:?} was committed after {before:?}");
    }

    /// Asserts that a leader appends a configuration only after the previous one is committed.
    pub(crate) fn check_one_change_at_a_time(&self, leader: &Machine, entry: &Entry) {
        let before = leader.log.iter().rposition(|e| matches!(e.kind, EntryKind::Configuration(_)));
        if let (EntryKind::Configuration(_), Some(before), Some(raft)) = (&entry.kind, before, &leader.raft) {
            assert!(raft.committed().0 as usize > before, "two configurations in flight");
        }
    }

    /// Asserts that the entry at `index` is durable on a quorum. Either of the leader's two latest configurations may
    /// provide that quorum.
    fn check_durable_on_quorum(leader: &Machine, index: LogIndex, machines: &BTreeMap<NodeId, Machine>) {
        let entry = &leader.log[index.0 as usize - 1];
        // A node that lost the entry after acknowledging it still counts towards the quorum. Such a node stores the
        // last log position that it may have lost (`vote_floor`), and refuses to vote for a candidate that lacks the
        // entry.
        let position = Position { index, term: entry.term };
        let floor_covers =
            |disk: &Disk| disk.vote_floor.is_some_and(|floor| floor.is_at_least_as_up_to_date_as(position));
        let stores_entry = |disk: &Disk| disk.log.get(index.0 as usize - 1) == Some(entry);
        let holds = |id: &NodeId| machines.get(id).is_some_and(|m| stores_entry(&m.disk) || floor_covers(&m.disk));
        let majority = |set: &BTreeSet<NodeId>| set.iter().filter(|id| holds(id)).count() * 2 > set.len();
        let decided = |c: &Configuration| majority(&c.voters) && (c.outgoing.is_empty() || majority(&c.outgoing));
        let configurations = leader.log.iter().filter_map(|e| match &e.kind {
            EntryKind::Configuration(c) => Some(c),
            _ => None,
        });
        // In the same step, the leader may have committed under one configuration and then appended the next.
        let latest: Vec<_> = configurations.collect();
        let some = latest.iter().rev().take(2).any(|c| decided(c));
        assert!(some, "committed {index} without a quorum of durable disks");
    }

    pub(crate) fn accepted(&mut self, ticket: Ticket, position: Position) {
        assert!(self.accepted.insert(ticket, position).is_none(), "{ticket:?} was accepted twice");
    }

    pub(crate) fn accepted_at(&self, ticket: Ticket) -> Option<Position> {
        self.accepted.get(&ticket).copied()
    }

    pub(crate) fn issued(&mut self, ticket: Ticket, at: NodeId) {
        self.request_nodes.insert(ticket, at);
        assert!(self.outcomes.insert(ticket, None).is_none());
    }

    pub(crate) fn done(&mut self, ticket: Ticket, outcome: Outcome) {
        let before = self.outcomes.insert(ticket, Some(outcome)).expect("a ticket that was issued");
        assert_eq!(before, None, "{ticket:?} ended twice");
        match outcome {
            Outcome::Committed { position } if position != Position::ZERO => {
                let entry = &self.committed_log[position.index.0 as usize - 1];
                assert_eq!(entry.term, position.term, "{ticket:?} returned a position that is not committed");
                assert!(entry.data == ticket.0 || entry.data == 0, "{ticket:?} returned another proposal's position");
            }
            Outcome::Committed { .. } => {}
            Outcome::Lost => assert!(!self.committed_data.contains(&ticket.0), "{ticket:?} is lost, and yet committed"),
            Outcome::Rejected(_) => {
                assert!(!self.accepted.contains_key(&ticket), "{ticket:?} was accepted, then refused");
            }
        }
    }

    pub(crate) fn outcome(&self, ticket: Ticket) -> Option<Outcome> {
        self.outcomes.get(&ticket).copied().flatten()
    }

    pub(crate) fn read_issued(&mut self, ticket: Ticket, at: NodeId) {
        self.issued(ticket, at);
        self.reads.insert(ticket, LogIndex(self.committed_log.len() as u64));
    }

    /// Checks linearizability: the read index covers every entry that any node had committed before the read started.
    pub(crate) fn read_ready(&mut self, ticket: Ticket, index: LogIndex) {
        let floor = self.reads[&ticket];
        assert!(index >= floor, "{ticket:?} may read at {index}, but {floor} was committed before it began");
        assert!(index.0 as usize <= self.committed_log.len(), "{ticket:?} may read beyond what is committed");
        let before = self.outcomes.insert(ticket, Some(Outcome::Committed { position: Position::ZERO }));
        assert_eq!(before, Some(None), "{ticket:?} ended twice");
        self.reads_served += 1;
    }

    pub(crate) fn crashed(&mut self, id: NodeId) {
        self.high_water_marks.remove(&id);
        // A crashed node never completes its pending requests, so stop tracking them.
        let request_nodes = &self.request_nodes;
        self.outcomes.retain(|ticket, outcome| outcome.is_some() || request_nodes.get(ticket) != Some(&id));
    }

    /// Checks a node after each input: its term never decreases, each term has one leader, and a new leader has all
    /// committed entries.
    pub(crate) fn check_node(&mut self, id: NodeId, machines: &BTreeMap<NodeId, Machine>) {
        let machine = &machines[&id];
        let Some(raft) = &machine.raft else { return };
        let high_water_mark = self.high_water_marks.entry(id).or_default();
        assert!(raft.term() >= high_water_mark.0, "{id:?} went back to term {}", raft.term());
        high_water_mark.0 = raft.term();
        assert_eq!(raft.last().index.0 as usize, machine.log.len(), "{id:?} has another log than it wrote");
        if raft.is_leader() && self.leaders.get(&raft.term()) != Some(&id) {
            let first = *self.leaders.entry(raft.term()).or_insert(id);
            assert_eq!(first, id, "two leaders in term {}", raft.term());
            self.elections += 1;
            // A leader's vote for itself must be durable. The exception is a leader that has just bootstrapped the log
            // and has no peers.
            let expected = HardState { term: raft.term(), vote: Some(id) };
            assert!(
                machine.disk.hard_state == expected || raft.last().index == LogIndex(1),
                "{id:?} leads by an unsynced vote"
            );
            let complete = machine.log.len() >= self.committed_log.len()
                && machine.log[..self.committed_log.len()] == self.committed_log[..];
            assert!(complete, "{id:?} leads term {} without what was committed", raft.term());
        }
    }

    /// Asserts at the end of a test that no request reported as lost or rejected was committed.
    pub(crate) fn check_final_outcomes(&self) {
        let data: BTreeSet<u64> = self.committed_log.iter().map(|e| e.data).collect();
        for (ticket, outcome) in &self.outcomes {
            match outcome {
                Some(Outcome::Lost | Outcome::Rejected(_)) => {
                    assert!(!data.contains(&ticket.0), "{ticket:?} ended as {outcome:?}, and yet it is committed");
                }
                Some(Outcome::Committed { .. }) | None => {}
            }
        }
    }

    pub(crate) fn pending(&self) -> impl Iterator<Item = (NodeId, Ticket)> + '_ {
        let pending = self.outcomes.iter().filter(|(_, outcome)| outcome.is_none());
        pending.map(|(ticket, _)| (self.request_nodes[ticket], *ticket))
    }

    pub(crate) fn outcomes(&self) -> impl Iterator<Item = Outcome> + '_ {
        self.outcomes.values().copied().flatten()
    }
}
