//! Interns the values that the model checker encounters, and memoizes the transitions between them. The values are
//! machine states, sets of sent votes and promises, and sets of logs.
//!
//! Memoizing is valid because a transition does not depend on how its starting state was reached. A machine in a given
//! state always reacts to the same messages in the same way.

use super::super::content::InitialMember;
use super::super::keys::Signature;
use super::super::member::Member;
use super::super::proposal::ProposalId;
use super::super::record::Record;
use super::super::report::Report;
use super::bounds::{Bounds, Visibility};
use super::machine::{Logs, Machine, may_bootstrap, proposals, restart, round_above, save};
use super::reduction::{can_affect, reduce, without_statements};
use super::sent_statements::SentStatements;
use quorate_raft::NodeId;
use std::collections::{BTreeSet, HashMap};
use std::hash::Hash;
use std::sync::Arc;

/// The index of an interned value.
pub(super) type Id = u32;

#[derive(Debug)]
pub(super) struct Interner<K, V> {
    ids: HashMap<K, Id>,
    values: Vec<V>,
}

impl<K: Hash + Eq, V: Clone> Interner<K, V> {
    fn new() -> Self {
        Self { ids: HashMap::new(), values: Vec::new() }
    }
    fn intern(&mut self, key: K, make_value: impl FnOnce() -> V) -> Id {
        let next = self.values.len() as Id;
        let id = *self.ids.entry(key).or_insert(next);
        if id == next {
            self.values.push(make_value());
        }
        id
    }
    pub(super) fn get(&self, id: Id) -> V {
        self.values[id as usize].clone()
    }
}

/// The result of a machine taking a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Outcome {
    /// The machine persists the state with this id, and then sends its peers the proposal that it has signed.
    Becomes(Id),
    /// The machine reports the state with this id to its peers, and crashes before that state is durable. Correct code
    /// never does this.
    ReportsUnsaved(Id),
}

/// The complete state of a running machine.
type MachineKey = (InitialMember, Record, Option<[u8; 16]>);
/// The part of a machine's state that its peers can see.
type VisibleState = (InitialMember, u64, Option<ProposalId>, Option<[u8; 16]>);
/// The inputs of a machine's decision to propose or sign: its index, its own state, and the part of each machine's
/// state that peers can see.
type View = (usize, Id, Vec<Id>);

#[derive(Debug)]
pub(super) struct TransitionCache {
    pub(super) bounds: Bounds,
    pub(super) machines: Interner<MachineKey, Arc<Machine>>,
    pub(super) statement_sets: Interner<SentStatements, Arc<SentStatements>>,
    pub(super) logs: Interner<Logs, Arc<Logs>>,
    visible_states: Interner<VisibleState, ()>,
    visible_state_of: HashMap<Id, Id>,
    proposed: HashMap<View, (Arc<[Outcome]>, u64)>,
    allowed: HashMap<(View, ProposalId), bool>,
    after_receive: HashMap<(Id, Id, bool), Arc<[Outcome]>>,
    after_send: HashMap<(Option<Id>, Id), Id>,
    after_reject: HashMap<(Id, Id), Id>,
    restarted: HashMap<Id, Id>,
    without_statements: HashMap<Id, Id>,
}

impl TransitionCache {
    pub(super) fn new(bounds: &Bounds) -> Self {
        Self {
            bounds: *bounds,
            machines: Interner::new(),
            statement_sets: Interner::new(),
            logs: Interner::new(),
            visible_states: Interner::new(),
            visible_state_of: HashMap::new(),
            proposed: HashMap::new(),
            allowed: HashMap::new(),
            after_receive: HashMap::new(),
            after_send: HashMap::new(),
            after_reject: HashMap::new(),
            restarted: HashMap::new(),
            without_statements: HashMap::new(),
        }
    }

    /// Reduces `member` to the minimal state that allows the same behaviours, and interns the result.
    pub(super) fn intern_reduced(&mut self, member: &Member) -> Id {
        let with_proof = self.bounds.probe_every > 0;
        self.machine(reduce(member, with_proof))
    }

    fn machine(&mut self, machine: Machine) -> Id {
        let member = &machine.member;
        let key = (member.me().clone(), member.record().clone(), member.log());
        self.machines.intern(key, || Arc::new(machine))
    }

    pub(super) fn intern_logs(&mut self, logs: Logs) -> Id {
        self.logs.intern(logs.clone(), || Arc::new(logs))
    }

    fn intern_sent(&mut self, sent: SentStatements) -> Id {
        self.statement_sets.intern(sent.clone(), || Arc::new(sent))
    }

    /// Adds to `into` the outcomes of a step from state `was` to `changed`. Adds nothing if the step had no effect.
    fn outcomes(&mut self, was: Id, mut changed: Member, into: &mut BTreeSet<Outcome>) {
        if self.bounds.crashes > 0 && changed.clone().poll_save().is_some() && changed.report().is_some() {
            let unsaved = self.intern_reduced(&changed);
            into.insert(Outcome::ReportsUnsaved(unsaved));
        }
        save(&mut changed);
        if let Some(log) = changed.founds().map(super::super::proposal::Proposal::id) {
            changed.joined(log);
            save(&mut changed);
        }
        let id = self.intern_reduced(&changed);
        if id != was {
            into.insert(Outcome::Becomes(id));
        }
    }

    fn view(&mut self, at: usize, machines: &[Id]) -> View {
        let visible_states = machines.iter().map(|id| {
            if let Some(visible) = self.visible_state_of.get(id) {
                return *visible;
            }
            let machine = self.machines.get(*id);
            let (member, record) = (&machine.member, machine.member.record());
            let signed_proposal = record.bootstrap_vote.as_ref().map(|p| p.proposal.id());
            let visible =
                self.visible_states.intern((member.me().clone(), record.floor, signed_proposal, member.log()), || ());
            self.visible_state_of.insert(*id, visible);
            visible
        });
        let visible_states = visible_states.collect();
        (at, machines[at], visible_states)
    }

    fn all(&self, machines: &[Id]) -> Vec<Arc<Machine>> {
        machines.iter().map(|id| self.machines.get(*id)).collect()
    }

    /// Returns the outcomes of machine `at` making a proposal, and the number of proposals beyond the round limit.
    pub(super) fn proposed(&mut self, at: usize, machines: &[Id]) -> (Arc<[Outcome]>, u64) {
        let view = self.view(at, machines);
        if let Some((ids, skipped)) = self.proposed.get(&view) {
            return (ids.clone(), *skipped);
        }
        let (all, mut into, mut skipped) = (self.all(machines), BTreeSet::new(), 0);
        for (initial_members, floor) in proposals(&all, at, self.bounds.looking) {
            let member = &all[at].member;
            if round_above(member, floor) > self.bounds.rounds {
                skipped += 1;
                continue;
            }
            let mut changed = member.clone();
            changed.propose(initial_members, floor);
            self.outcomes(machines[at], changed, &mut into);
        }
        let outcomes: Arc<[Outcome]> = into.into_iter().collect();
        self.proposed.insert(view, (outcomes.clone(), skipped));
        (outcomes, skipped)
    }

    /// Returns whether machine `at` may sign a proposal. `sent` is the interned set of votes and promises sent about
    /// that proposal.
    pub(super) fn allowed(&mut self, at: usize, machines: &[Id], sent: Id) -> bool {
        if !self.machines.get(machines[at]).member.is_free() {
            return false;
        }
        if self.bounds.looking == Visibility::Blind {
            return true;
        }
        let id = self.statement_sets.get(sent).proposal.id();
        let view = (self.view(at, machines), id);
        if let Some(allowed) = self.allowed.get(&view) {
            return *allowed;
        }
        let allowed = may_bootstrap(&self.all(machines), at, &id, self.bounds.looking);
        self.allowed.insert(view, allowed);
        allowed
    }

    /// Returns the outcomes of a machine receiving any subset of `sent`. `sent` is the interned set of all votes,
    /// promises and rejections that were sent about one proposal.
    pub(super) fn after_receive(&mut self, machine: Id, sent: Id, allowed: bool) -> Arc<[Outcome]> {
        let key = (machine, sent, allowed);
        if let Some(outcomes) = self.after_receive.get(&key) {
            return outcomes.clone();
        }
        let (member, sent) = (self.machines.get(machine).member.clone(), self.statement_sets.get(sent));
        let mut into = BTreeSet::new();
        if sent.proposal.founder(member.me().node).is_some() {
            for statements in sent.receivable_sets(member.me().node) {
                let report = report(Some((sent.proposal.clone(), statements)), None);
                let mut changed = member.clone();
                changed.hear(NodeId::MAX, &report, allowed);
                self.outcomes(machine, changed, &mut into);
            }
            for (from, signature) in &sent.rejections {
                let mut changed = member.clone();
                changed.hear(*from, &report(None, Some((sent.proposal.id(), *signature))), false);
                self.outcomes(machine, changed, &mut into);
            }
        }
        let outcomes: Arc<[Outcome]> = into.into_iter().collect();
        self.after_receive.insert(key, outcomes.clone());
        outcomes
    }

    /// Returns the outcomes of a machine's abort timeout firing.
    pub(super) fn after_abort_timeout(&mut self, machine: Id) -> Vec<Outcome> {
        let mut changed = self.machines.get(machine).member.clone();
        let mut into = BTreeSet::new();
        if changed.open().is_some() {
            changed.call_off();
            self.outcomes(machine, changed, &mut into);
        }
        into.into_iter().collect()
    }

    /// Returns the state of a machine after it joins `log`.
    pub(super) fn joined(&mut self, machine: Id, log: [u8; 16]) -> Id {
        let mut changed = self.machines.get(machine).member.clone();
        changed.joined(log);
        save(&mut changed);
        self.intern_reduced(&changed)
    }

    /// Returns the state of a machine after a crash and restart.
    pub(super) fn restarted(&mut self, machine: Id) -> Id {
        if let Some(id) = self.restarted.get(&machine) {
            return *id;
        }
        let id = self.intern_reduced(&restart(&self.machines.get(machine).member));
        self.restarted.insert(machine, id);
        id
    }

    /// Adds the machine's signed votes and promises to the interned set `sent`, and returns the resulting set. Returns
    /// `None` if the machine holds no signed proposal.
    pub(super) fn after_send(&mut self, sent: Option<Id>, machine: Id) -> Option<Id> {
        if let Some(id) = self.after_send.get(&(sent, machine)) {
            return Some(*id);
        }
        let sender = self.machines.get(machine);
        let vote = sender.member.record().bootstrap_vote.as_ref()?;
        let mut updated = sent
            .map_or_else(|| SentStatements::new(vote.proposal.clone()), |id| (*self.statement_sets.get(id)).clone());
        updated.add(&vote.words);
        let id = self.intern_sent(updated);
        self.after_send.insert((sent, machine), id);
        Some(id)
    }

    /// Adds the machine's rejection of the proposal to the interned set `sent`, if the machine can reject it. Returns
    /// the resulting set.
    pub(super) fn after_reject(&mut self, sent: Id, machine: Id) -> Id {
        if let Some(id) = self.after_reject.get(&(sent, machine)) {
            return *id;
        }
        let (mut updated, mut member) =
            ((*self.statement_sets.get(sent)).clone(), self.machines.get(machine).member.clone());
        let request = report(Some((updated.proposal.clone(), super::super::StatementSet::default())), None);
        // Deliver the proposal twice. On the first delivery, a machine that has a log only records that it will never
        // sign this round. It sends the rejection on the second delivery, after that record is durable.
        for _ in 0..2 {
            if let Some((_, signature)) = member.hear(NodeId::MAX, &request, false).never {
                updated.rejections.insert(member.me().node, signature);
            }
            save(&mut member);
        }
        let id = self.intern_sent(updated);
        self.after_reject.insert((sent, machine), id);
        id
    }

    pub(super) fn can_affect(&self, machine: Id, sent: Id) -> bool {
        can_affect(&self.machines.get(machine).member, &self.statement_sets.get(sent))
    }

    /// Returns the state of an initial member with its signed votes and promises removed. Used once no peer needs those
    /// votes and promises.
    pub(super) fn without_statements(&mut self, machine: Id) -> Id {
        if let Some(id) = self.without_statements.get(&machine) {
            return *id;
        }
        let id = self.machine(without_statements(&self.machines.get(machine).member));
        self.without_statements.insert(machine, id);
        id
    }
}

fn report(
    vote: Option<(super::super::Proposal, super::super::StatementSet)>,
    rejection: Option<(ProposalId, Signature)>,
) -> Report {
    Report { key: [0; 32], expect: 0, record_bytes_max: 0, floor: 0, log: None, bootstrap_vote: vote, never: rejection }
}
