//! The full model, which tracks which machines are up and every report ever sent. It is the reference for
//! `reduced_model`.
//!
//! The safety check is in `machine::safety_violation`.

use super::super::member::Member;
use super::super::report::Report;
use super::bounds::{Bounds, Visibility};
use super::machine::{
    Logs, Machine, fingerprint_of, initial_machines, joinable_logs, may_bootstrap, may_join, proposals, restart,
    round_above, save, strip_current_state, wiped,
};
use quorate_raft::NodeId;
use std::sync::Arc;
use xxhash_rust::xxh3::Xxh3;

/// A state transition of the full model.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Start(u8),
    Propose(u8),
    Deliver { to: u8, from: NodeId },
    StartAbort(u8),
    Join(u8),
    Crash(u8),
    CrashUnsaved(u8),
    Wipe(u8),
}

#[derive(Clone)]
struct SentReport {
    from: NodeId,
    report: Report,
    fingerprint: u64,
}

#[derive(Clone)]
pub(super) struct FullState {
    pub(super) machines: Vec<Arc<Machine>>,
    pub(super) logs: Arc<Logs>,
    /// All reports ever sent, sorted by fingerprint.
    sent: Arc<Vec<Arc<SentReport>>>,
    crashes: u8,
    wipes: u8,
    aborts: u8,
}

impl FullState {
    pub(super) fn initial(bounds: &Bounds) -> Self {
        Self {
            machines: initial_machines(bounds, false),
            logs: Arc::default(),
            sent: Arc::default(),
            crashes: bounds.crashes,
            wipes: bounds.wipes,
            aborts: bounds.call_offs,
        }
    }

    pub(super) fn fingerprint(&self) -> u128 {
        let mut hasher = Xxh3::new();
        for machine in &self.machines {
            hasher.update(&machine.fingerprint.to_le_bytes());
        }
        for sent in self.sent.iter() {
            hasher.update(&sent.fingerprint.to_le_bytes());
        }
        hasher.update(&[self.crashes, self.wipes, self.aborts]);
        hasher.digest128()
    }

    fn send(&mut self, from: NodeId, report: Report) {
        let report = strip_current_state(report);
        let fingerprint = fingerprint_of(&(from, &report));
        if let Err(at) = self.sent.binary_search_by_key(&fingerprint, |t| t.fingerprint) {
            Arc::make_mut(&mut self.sent).insert(at, Arc::new(SentReport { from, report, fingerprint }));
        }
    }

    /// Completes a step of machine `at`. Persists the member's state, creates the log if the member's proposal is
    /// committed, and sends the member's report to its peers.
    fn finish_step(&mut self, at: usize, mut member: Member) {
        save(&mut member);
        if let Some(proposal) = member.founds().cloned() {
            let initial_members = proposal.founders().iter().map(|member| member.node).collect();
            Arc::make_mut(&mut self.logs).insert(proposal.id(), initial_members);
            member.joined(proposal.id());
            save(&mut member);
        }
        if let Some(report) = member.report().filter(|r| r.bootstrap_vote.is_some()) {
            self.send(member.me().node, report);
        }
        self.put(at, member, true);
    }

    fn put(&mut self, at: usize, member: Member, up: bool) {
        if let Some(machine) = self.machines.get_mut(at) {
            *machine = Arc::new(Machine::new(member, up));
        }
    }

    /// Calls `emit` with every successor state.
    pub(super) fn next(&self, bounds: &Bounds, mut emit: impl FnMut(Step, Self)) {
        (0..self.machines.len()).for_each(|at| self.next_of(at, bounds, &mut emit));
    }

    /// Calls `emit` with every state that one step of machine `at` can reach.
    pub(super) fn next_of(&self, at: usize, bounds: &Bounds, emit: &mut impl FnMut(Step, Self)) {
        let Some(machine) = self.machines.get(at) else { return };
        if machine.up {
            self.moves(at, &machine.member, bounds, emit);
            return self.faults(at, &machine.member, bounds, emit);
        }
        let mut next = self.clone();
        next.put(at, restart(&machine.member), true);
        emit(Step::Start(at as u8), next);
    }

    fn moves(&self, at: usize, member: &Member, bounds: &Bounds, emit: &mut impl FnMut(Step, Self)) {
        for (initial_members, floor) in proposals(&self.machines, at, bounds.looking) {
            if round_above(member, floor) > bounds.rounds {
                continue;
            }
            let mut changed = member.clone();
            changed.propose(initial_members, floor);
            self.apply_change(at, changed, Step::Propose(at as u8), emit);
        }
        for sent in self.sent.iter().filter(|sent| sent.from != member.me().node) {
            self.deliver(at, member, sent, bounds.looking, emit);
        }
        if member.open().is_some() && self.aborts > 0 {
            let mut changed = member.clone();
            changed.call_off();
            let mut before = self.clone();
            before.aborts -= 1;
            before.apply_change(at, changed, Step::StartAbort(at as u8), emit);
        }
        for log in joinable_logs(&self.machines).into_iter().filter(|_| may_join(member)) {
            let mut changed = member.clone();
            changed.joined(log);
            let mut next = self.clone();
            next.put(at, changed, true);
            emit(Step::Join(at as u8), next);
        }
    }

    fn deliver(
        &self,
        at: usize,
        member: &Member,
        sent: &SentReport,
        visibility: Visibility,
        emit: &mut impl FnMut(Step, Self),
    ) {
        let proposal_id = sent.report.bootstrap_vote.as_ref().map(|(p, _)| p.id());
        let to_sign = proposal_id.filter(|_| member.is_free());
        let may_sign = to_sign.is_some_and(|id| may_bootstrap(&self.machines, at, &id, visibility));
        let mut changed = member.clone();
        let response = changed.hear(sent.from, &sent.report, may_sign);
        let step = Step::Deliver { to: at as u8, from: sent.from };
        if let Some(rejection) = response.never.filter(|_| changed.changes() == member.changes()) {
            let mut next = self.clone();
            if let Some(report) = member.report() {
                next.send(member.me().node, Report { bootstrap_vote: None, never: Some(rejection), ..report });
            }
            emit(step, next);
        }
        self.apply_change(at, changed, step, emit);
    }

    fn apply_change(&self, at: usize, changed: Member, step: Step, emit: &mut impl FnMut(Step, Self)) {
        let Some(machine) = self.machines.get(at) else { return };
        if changed.changes() == machine.member.changes() {
            return;
        }
        // Model a crash after a report is sent but before the reported state is persisted. The report stays in the
        // network, and the state is lost. Only buggy code reaches this branch, because correct code persists the state
        // before it returns a report.
        if let Some(report) = changed.report().filter(|_| self.crashes > 0) {
            let mut next = self.clone();
            next.crashes -= 1;
            next.send(changed.me().node, report);
            next.put(at, machine.member.clone(), false);
            emit(Step::CrashUnsaved(at as u8), next);
        }
        let mut next = self.clone();
        next.finish_step(at, changed);
        emit(step, next);
    }

    fn faults(&self, at: usize, member: &Member, bounds: &Bounds, emit: &mut impl FnMut(Step, Self)) {
        if self.crashes > 0 {
            let mut next = self.clone();
            next.crashes -= 1;
            next.put(at, member.clone(), false);
            emit(Step::Crash(at as u8), next);
        }
        if self.wipes > 0 {
            let mut next = self.clone();
            next.wipes -= 1;
            next.put(at, wiped(member, next.wipes, bounds), true);
            emit(Step::Wipe(at as u8), next);
        }
    }
}
