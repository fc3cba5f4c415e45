//! Applies the committed commands for locks to the model, and checks expiries, holders and fenced appends.

use super::InvariantChecker;
use crate::sim::invariant::Invariant;
use crate::sim::replay::lock_commands;
use quorate_protocol::kv::locks::{LeaseState, LockAction, LockName};
use quorate_raft::wal::Entry;

impl InvariantChecker {
    /// Returns the number of holders and waiters.
    pub(in crate::sim) fn leases(&self) -> usize {
        self.stores.locks.leases
    }

    /// Returns the names and values of the counters of expiries.
    pub(in crate::sim) fn expiry_counts(&self) -> [(&'static str, u64); 3] {
        [
            ("keys expired", self.stores.keys_expired),
            ("leases expired", self.stores.leases_expired),
            ("expiries overtaken", self.stores.expiries_overtaken),
        ]
    }

    /// Checks a committed entry of internal commands.
    pub(super) fn check_lock_commands(&mut self, entry: &Entry, at: u64) {
        let (header, index) = (entry.header(), entry.header().index.0);
        let (lease_clock_us, commands) = match lock_commands(entry) {
            Ok(decoded) => decoded.unwrap_or_default(),
            Err(why) => return self.report_violation(Invariant::Decodes, format!("entry {index}: {why}")),
        };
        if self.leases() > 0 || !commands.is_empty() {
            self.stores.locks.advance_clock(header, lease_clock_us);
        }
        for (_, command) in commands {
            let LockName { store, name } = &command.lock;
            let before = self.stores.locks.queue(store, name, index).state_of(command.lease);
            let result = self.stores.locks.execute(header, &command);
            if let LockAction::Expire { deadline_us } = command.action {
                let clock_us = self.stores.locks.clock_us;
                self.check(deadline_us <= clock_us, Invariant::ExpiryDue, || {
                    format!("entry {index} has {command:?}, but the clock of locks is at {clock_us}")
                });
                self.on_lease_expiry(name, before, result == Ok(LeaseState::Ended), at);
            }
            self.stores.commands.entry(command.lease).or_default().push((index, command, result));
        }
    }

    fn on_lease_expiry(&mut self, lock: &str, before: LeaseState, has_ended: bool, at: u64) {
        if !has_ended {
            self.stores.expiries_overtaken += 1;
            return;
        }
        self.stores.leases_expired += 1;
        let (token, until) = self.stores.holders.get(lock).copied().unwrap_or_default();
        self.check(before != LeaseState::Holding { token } || until <= at, Invariant::OneHolder, || {
            format!("lock {lock} expires at {at} us, but its holder relies on it until {until} us")
        });
    }

    /// Records that from `at` on, a client relies on holding `lock` with `token` until the time `until`.
    pub(in crate::sim) fn on_lock_held(&mut self, lock: &str, token: u64, at: u64, until: u64) {
        let previous = self.stores.holders.insert(lock.into(), (token, until));
        let Some((other, other_until)) = previous.filter(|(other, _)| *other != token) else { return };
        self.check(other_until <= at, Invariant::OneHolder, || {
            format!("lock {lock} is granted at {at} us, but another client relies on it until {other_until} us")
        });
        self.check(other < token, Invariant::Fenced, || format!("lock {lock} gets the token {token} after {other}"));
    }

    /// Records that the holder of `token` no longer relies on `lock`.
    pub(in crate::sim) fn on_lock_given_up(&mut self, lock: &str, token: u64) {
        if let Some((_, until)) = self.stores.holders.get_mut(lock).filter(|(held, _)| *held == token) {
            *until = 0;
        }
    }

    /// Returns the newest token of `lock` that any client was given.
    pub(in crate::sim) fn newest_token(&self, lock: &str) -> Option<u64> {
        self.stores.holders.get(lock).map(|(token, _)| *token)
    }

    /// Records that `value` may be appended only while `lock` is held with `token`.
    pub(in crate::sim) fn on_fenced_append(&mut self, value: u64, lock: LockName, token: u64) {
        self.stores.fenced_values.insert(value, (lock, token));
    }

    pub(super) fn check_fenced_value(&mut self, value: u64) {
        let Some((lock, token)) = self.stores.fenced_values.remove(&value) else { return };
        let current = self.stores.locks.queue(&lock.store, &lock.name, u64::MAX).token();
        self.check(current == Some(token), Invariant::Fenced, || {
            format!("value {value} requires the token {token}, but lock {} has {current:?}", lock.name)
        });
    }
}
