//! Checks that the responses about keys and locks are linearizable.
//!
//! The log fixes the order of all changes. A response must therefore match the model at some position between the last
//! entry that was committed before its request and the last entry that existed when it arrived.

use super::InvariantChecker;
use super::key_model::normalized;
use super::observations::Claim;
use crate::sim::invariant::Invariant;
use quorate_protocol::api::ReadLevel;
use quorate_protocol::kv::locks::{LockAction, LockError, LockName};
use quorate_protocol::kv::request::{Action, Body, KeysRequest, Outcome, Write};
use std::ops::RangeInclusive;

impl InvariantChecker {
    /// Checks a claim that must be true at one of the log indexes in `window`, as soon as enough of them are committed.
    pub(in crate::sim) fn on_claim(&mut self, claim: Claim, window: RangeInclusive<u64>) {
        let claim = match claim {
            Claim::Keys(request, body) => Claim::Keys(request, normalized(body)),
            other => other,
        };
        if let Claim::Keys(_, Body::Outcome(Outcome::Written { revision, .. })) = claim {
            self.acked_next = self.acked_next.max(revision + 1);
        }
        self.stores.claims.push((claim, window));
        self.check_claims();
    }

    pub(super) fn check_claims(&mut self) {
        for (claim, window) in std::mem::take(&mut self.stores.claims) {
            let (from, to) = (*window.start(), self.committed_len().min(*window.end()));
            if self.is_true(&claim, from, to) {
                continue;
            }
            self.stores.claims.push((claim, window.clone()));
            if to == *window.end() {
                self.report_last_claim();
            }
        }
    }

    /// Returns whether any claim waits for more committed entries.
    pub(in crate::sim) fn has_open_claims(&self) -> bool {
        !self.stores.claims.is_empty()
    }

    /// Reports the newest claim that the committed entries do not explain, if there is one.
    pub(in crate::sim) fn report_last_claim(&mut self) {
        let Some((claim, window)) = self.stores.claims.pop() else { return };
        let invariant = match &claim {
            Claim::Keys(KeysRequest { action: Action::Write(write), .. }, _)
                if self.committed_write(write).is_some() =>
            {
                Invariant::KeyOnce
            }
            Claim::Keys(..) => Invariant::KeysLinearizable,
            Claim::Command(..) | Claim::Lease(..) | Claim::NotHeld(..) => Invariant::LocksLinearizable,
        };
        self.report_violation(invariant, format!("{claim:?} is true at none of the entries {window:?}"));
    }

    /// Returns the offset after the entry at `index`.
    fn offset_after(&self, index: u64) -> u64 {
        index.checked_sub(1).map_or(0, |at| self.ledger[at as usize].next_offset)
    }

    fn is_true(&self, claim: &Claim, from: u64, to: u64) -> bool {
        let queue = |lock: &LockName, index| self.stores.locks.queue(&lock.store, &lock.name, index);
        match claim {
            Claim::Keys(KeysRequest { store, action: Action::Read(level, query), .. }, body) => {
                let first = match level {
                    ReadLevel::Linear | ReadLevel::Auto => self.offset_after(from),
                    ReadLevel::After(revision) => revision + 1,
                    ReadLevel::Committed => 0,
                };
                (first..=self.offset_after(to)).rev().any(|offset| self.stores.keys.answers(store, query, body, offset))
            }
            Claim::Keys(KeysRequest { store, action: Action::Write(write), .. }, body) => {
                self.is_outcome_of(store, write, body, (from, to))
            }
            Claim::Command(command, result) => {
                let mut committed = self.stores.commands.get(&command.lease).into_iter().flatten();
                let may_be_refused = matches!(command.action, LockAction::Acquire { waits: false, .. });
                let is_held = |index| queue(&command.lock, index).leases.first().is_some_and(|l| l.id != command.lease);
                committed.any(|(index, c, r)| (from + 1..=to).contains(index) && c == command && r == result)
                    || may_be_refused && *result == Err(LockError::Held) && (from..=to).any(is_held)
            }
            Claim::Lease(lock, lease, state) => (from..=to).any(|index| queue(lock, index).state_of(*lease) == *state),
            Claim::NotHeld(lock, token) => (from..=to).any(|index| queue(lock, index).token() != Some(*token)),
        }
    }

    fn is_outcome_of(&self, store: &str, write: &Write, body: &Body, (from, to): (u64, u64)) -> bool {
        match self.committed_write(write) {
            Some(committed) if committed.index <= to && committed.outcome == *body => return true,
            Some(committed) if committed.index <= from => return false,
            _ => {}
        }
        if write.id.as_ref().is_some_and(|key| self.stores.ids.get(&key.id) == Some(body)) {
            return true;
        }
        if matches!(body, Body::Outcome(Outcome::Written { .. })) {
            return false;
        }
        // Without records of its own, the write may have been evaluated between two writes of one entry.
        (from..=to).any(|index| {
            let first = self.offset_after(index.saturating_sub(1).max(from));
            (first..=self.offset_after(index)).any(|offset| {
                let (changes, outcome) = self.evaluate(store, &write.mutation, (index, offset));
                changes.is_empty() && Body::Outcome(outcome) == *body
            })
        })
    }
}
