//! The reduced model: `full_model` with all redundant state removed.
//!
//! It takes no step that the full model could not take, except where noted.
//!
//! # Why the reduction is sound
//! A state can be omitted if the search visits another state that simulates it. That means that every log reachable
//! from the omitted state is also reachable from the visited one. This allows six reductions. Below, a *statement* is a
//! signed vote, promise or rejection, and a machine's *round floor* is the highest proposal round that it refuses to
//! sign.
//!
//! 1. **Which machines are up.** A machine that is down takes no steps and is invisible. A machine that is up may also
//!    be idle and invisible. So all machines are always up, and a crash is just an [`Action::Restart`], allowed any
//!    number of times. The only exception is a crash after reporting state that was not durable. Correct code never
//!    does that; [`Outcome::ReportsUnsaved`] covers it if it happens.
//! 2. **Received statements.** A sent statement can be redelivered, and statements only accumulate
//!    (`StatementSet::merge`). Statements that cause no reaction could therefore arrive later, together with those that
//!    do. So a machine receives any subset of the sent statements, reacts, and forgets the statements of others
//!    (`reduction`). This allows more behaviours, since the machine may act on less than it knew. A machine that votes
//!    to commit keeps the certificate (all initial members' signatures on the proposal), which it must have held.
//! 3. **Which report carried a statement.** Each statement is signed separately, so statements may arrive in any
//!    combination (`sent_statements`).
//! 4. **When a report is sent.** A sent report may never arrive. So a machine sends its signature on a proposal
//!    immediately, and a machine that can reject a proposal does so immediately. A machine with a log uses its round
//!    floor only to reject proposals.
//! 5. **Dead proposals.** A proposal's statements are dropped once none of its initial members can make a statement
//!    that another machine waits for. That is the case when each member has a log, has lost its disk, or has not signed
//!    the proposal and has a round floor at or above the proposal's round. The statements held by the members that
//!    created the proposal's log are dropped too.
//! 6. **When a log is created.** A log counts as created as soon as a machine knows that the proposal is committed,
//!    before the first entry is written. This can only make the search detect a second log earlier.
//!
//! There is no symmetry reduction. The lowest ids bootstrap the log and ballots are ordered by rank, so the protocol is
//! not invariant under permutation of the machines.

use super::super::proposal::ProposalId;
use super::cache::{Id, Outcome, TransitionCache};
use super::machine::{Logs, Machine, initial_machines, joinable_logs, may_join, wiped};
use std::sync::Arc;
use xxhash_rust::xxh3::Xxh3;

/// A state transition of the reduced model.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    Propose,
    Receive,
    StartAbort,
    Join,
    Restart,
    CrashUnsaved,
    Wipe,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ReducedState {
    pub(super) machines: Box<[Id]>,
    /// For each proposal, the interned set of votes, promises and rejections sent about it. Sorted by proposal id.
    pub(super) sent: Vec<Id>,
    pub(super) logs: Id,
    crashes: u8,
    wipes: u8,
    aborts: u8,
}

impl ReducedState {
    pub(super) fn initial(cache: &mut TransitionCache) -> Self {
        let bounds = cache.bounds;
        let machines = initial_machines(&bounds, true).iter().map(|m| cache.intern_reduced(&m.member)).collect();
        let logs = cache.intern_logs(Logs::new());
        let (crashes, wipes, aborts) = (bounds.crashes, bounds.wipes, bounds.call_offs);
        Self { machines, sent: Vec::new(), logs, crashes, wipes, aborts }
    }

    pub(super) fn fingerprint(&self) -> u128 {
        let mut hasher = Xxh3::new();
        for id in self.machines.iter().chain(&self.sent) {
            hasher.update(&id.to_le_bytes());
        }
        hasher.update(&self.logs.to_le_bytes());
        hasher.update(&[self.crashes, self.wipes, self.aborts]);
        hasher.digest128()
    }

    /// Calls `emit` with every successor state. Returns the number of proposals skipped because of the round limit.
    pub(super) fn next(&self, cache: &mut TransitionCache, mut emit: impl FnMut(usize, Action, Self)) -> u64 {
        let mut skipped = 0;
        for at in 0..self.machines.len() {
            let machine = self.machines[at];
            let (proposed, beyond_limit) = cache.proposed(at, &self.machines);
            skipped += beyond_limit;
            for outcome in proposed.iter() {
                self.apply_outcome(cache, at, *outcome, Action::Propose, &mut emit);
            }
            for statements in &self.sent {
                let allowed = cache.allowed(at, &self.machines, *statements);
                for outcome in cache.after_receive(machine, *statements, allowed).iter() {
                    self.apply_outcome(cache, at, *outcome, Action::Receive, &mut emit);
                }
            }
            if self.aborts > 0 {
                let before = Self { aborts: self.aborts - 1, ..self.clone() };
                for outcome in cache.after_abort_timeout(machine) {
                    before.apply_outcome(cache, at, outcome, Action::StartAbort, &mut emit);
                }
            }
            self.join(cache, at, &mut emit);
            let restarted = cache.restarted(machine);
            if restarted != machine {
                self.apply_outcome(cache, at, Outcome::Becomes(restarted), Action::Restart, &mut emit);
            }
            if self.wipes > 0 {
                let mut next = Self { wipes: self.wipes - 1, ..self.clone() };
                let fresh = wiped(&cache.machines.get(machine).member, next.wipes, &cache.bounds);
                next.machines[at] = cache.intern_reduced(&fresh);
                next.normalize(cache);
                emit(at, Action::Wipe, next);
            }
        }
        skipped
    }

    fn join(&self, cache: &mut TransitionCache, at: usize, emit: &mut impl FnMut(usize, Action, Self)) {
        if !may_join(&cache.machines.get(self.machines[at]).member) {
            return;
        }
        let all: Vec<_> = self.machines.iter().map(|id| cache.machines.get(*id)).collect();
        for log in joinable_logs(&all) {
            let mut next = self.clone();
            next.machines[at] = cache.joined(self.machines[at], log);
            next.normalize(cache);
            emit(at, Action::Join, next);
        }
    }

    fn apply_outcome(
        &self,
        cache: &mut TransitionCache,
        at: usize,
        outcome: Outcome,
        step: Action,
        emit: &mut impl FnMut(usize, Action, Self),
    ) {
        let mut next = self.clone();
        match outcome {
            Outcome::Becomes(id) => {
                next.machines[at] = id;
                next.send_statements(cache, id);
                next.record_new_log(cache, self.machines[at], id);
                next.normalize(cache);
                emit(at, step, next);
            }
            Outcome::ReportsUnsaved(_) if self.crashes == 0 => {}
            Outcome::ReportsUnsaved(id) => {
                next.crashes -= 1;
                next.send_statements(cache, id);
                next.normalize(cache);
                emit(at, Action::CrashUnsaved, next);
            }
        }
    }

    /// Records that the sender has sent its signature on the proposal, together with the other signed votes and
    /// promises that it holds.
    fn send_statements(&mut self, cache: &mut TransitionCache, sender: Id) {
        let sender_machine = cache.machines.get(sender);
        let Some(vote) = &sender_machine.member.record().bootstrap_vote else { return };
        let about = |cache: &TransitionCache, id: Id| -> ProposalId { cache.statement_sets.get(id).proposal.id() };
        match self.sent.binary_search_by_key(&vote.proposal.id(), |id| about(cache, *id)) {
            Ok(index) => {
                let statements = self.sent[index];
                self.sent[index] = cache.after_send(Some(statements), sender).unwrap_or(statements);
            }
            Err(index) => self.sent.splice(index..index, cache.after_send(None, sender)).for_each(drop),
        }
    }

    /// Records a new log if the machine created one in this step.
    fn record_new_log(&mut self, cache: &mut TransitionCache, before: Id, after: Id) {
        let (before, after) = (cache.machines.get(before), cache.machines.get(after));
        let Some(vote) =
            after.member.record().bootstrap_vote.as_ref().filter(|p| p.founded && before.member.log().is_none())
        else {
            return;
        };
        let mut logs = (*cache.logs.get(self.logs)).clone();
        logs.insert(vote.proposal.id(), vote.proposal.founders().iter().map(|member| member.node).collect());
        self.logs = cache.intern_logs(logs);
    }

    /// Brings the state into canonical form: adds every rejection that a machine could send, and drops the votes and
    /// promises that no machine can act on.
    fn normalize(&mut self, cache: &mut TransitionCache) {
        let machines = self.machines.clone();
        self.sent.retain(|statements| machines.iter().any(|machine| cache.can_affect(*machine, *statements)));
        for statements in &mut self.sent {
            for machine in &machines {
                *statements = cache.after_reject(*statements, *machine);
            }
        }
        for machine in &mut self.machines {
            let initial_member = cache.machines.get(*machine);
            let vote = initial_member
                .member
                .record()
                .bootstrap_vote
                .as_ref()
                .filter(|_| initial_member.member.log().is_some());
            let Some(vote) = vote else { continue };
            if !self.sent.iter().any(|statements| cache.statement_sets.get(*statements).proposal == vote.proposal) {
                *machine = cache.without_statements(*machine);
            }
        }
    }

    pub(super) fn all(&self, cache: &TransitionCache) -> Vec<Arc<Machine>> {
        self.machines.iter().map(|id| cache.machines.get(*id)).collect()
    }
}
