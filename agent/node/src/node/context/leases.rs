//! What the leader knows about locks and times to live, beyond the applied state.

use super::Context;
use quorate_raft::{Mono, mutant};
use std::time::Duration;

/// A new leader delays the expiry of consumers' leases and of keys by up to this long, in microseconds of the lease
/// clock, so that their owners have time to reach it.
const GRACE_US: u64 = 3_000_000;
/// The longest time for which the expiry of keys is delayed after the disks were full.
const REFRESH_TIME_MAX: Duration = Duration::from_mins(5);

/// Whether a lock is held with a given token at the end of the leader's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LockStatus {
    Held,
    NotHeld,
    /// The lock is held in the applied state, but an unapplied entry may release it.
    Releasing,
}

impl Context {
    /// Starts the grace period if this agent has just begun to serve as the leader.
    pub(crate) fn observe_leadership(&mut self) {
        if self.is_ready_leader() && self.leases.began.0 != self.raft.term() {
            self.leases.began = (self.raft.term(), self.lease_clock.us());
        }
    }

    /// Measures for how long full disks prevent the refresh of keys, so that their owners get as much time afterwards.
    /// Followers measure it too, because one of them may lead by then.
    pub(crate) fn observe_space(&mut self, now: Mono) {
        let is_full = self.disk.is_low() || self.leading.no_space.is_some();
        let (before, was_full) = std::mem::replace(&mut self.leases.space_observed, (now, is_full));
        let (time, elapsed) = (self.leases.refresh_time, now.since(before));
        self.leases.refresh_time =
            if was_full { (time + elapsed).min(REFRESH_TIME_MAX) } else { time.saturating_sub(elapsed) };
    }

    /// Returns what is left of the time that [`Self::observe_space`] has granted.
    #[cfg(any(test, feature = "sim"))]
    pub(crate) fn key_refresh_time(&self) -> Duration {
        self.leases.refresh_time
    }

    /// Returns for how long this agent has served as the leader, in microseconds.
    pub(crate) fn led_for_us(&self) -> u64 {
        let (term, began_us) = self.leases.began;
        if term == self.raft.term() { self.lease_clock.us().saturating_sub(began_us) } else { 0 }
    }

    /// Returns the latest deadline that has passed, allowing for a new leader's grace period. The grace never extends a
    /// deadline by more than [`GRACE_US`], so a series of leader changes cannot keep a dead owner's lease alive.
    pub(crate) fn overdue_us(&self) -> u64 {
        self.lease_clock.us().saturating_sub(if self.led_for_us() < GRACE_US { GRACE_US } else { 0 })
    }

    /// Returns the latest deadline of the keys to delete, or `None` if this agent cannot write expiries now.
    pub(crate) fn expiry_cutoff_us(&self) -> Option<u64> {
        (self.can_write_expiries() && self.leases.refresh_time.is_zero()).then(|| self.overdue_us())
    }

    /// Returns whether this agent leads and the disks have space. The reserve of a full disk is needed for a trim.
    pub(crate) fn can_write_expiries(&self) -> bool {
        self.is_ready_leader() && self.leading.no_space.is_none() && !self.disk.is_low()
    }

    /// On the leader, returns whether a lock is held with `token`.
    pub(crate) fn lock_status(&self, store: &str, name: &str, token: u64) -> LockStatus {
        if self.state.locks.token(store, name) != Some(token) {
            return LockStatus::NotHeld;
        }
        let is_releasing = self.leases.releasing.as_ref().is_some_and(|(entry, locks)| {
            let is_unapplied = entry.term == self.raft.term() && entry.index > self.applied.index;
            is_unapplied && locks.iter().any(|lock| lock.store == store && lock.name == name)
        });
        if is_releasing && !mutant!(HeldIgnoresReleaseInFlight) { LockStatus::Releasing } else { LockStatus::Held }
    }
}
