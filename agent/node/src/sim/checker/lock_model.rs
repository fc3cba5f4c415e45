//! A model of the locks that keeps the state after every entry. It shares no code with the state machine.

use super::key_model::Timeline;
use quorate_protocol::kv::locks::{LeaseState, LockAction, LockCommand, LockError};
use quorate_raft::wal::EntryHeader;
use std::collections::BTreeMap;

#[derive(Clone, Copy, Debug)]
pub(super) struct Lease {
    pub(super) id: u64,
    ttl_us: u64,
    deadline_us: u64,
}

/// The holder of one lock, followed by its waiters.
#[derive(Clone, Debug, Default)]
pub(super) struct Queue {
    pub(super) leases: Vec<Lease>,
    token: u64,
}

impl Queue {
    pub(super) fn token(&self) -> Option<u64> {
        self.leases.first().map(|_| self.token)
    }

    pub(super) fn state_of(&self, lease: u64) -> LeaseState {
        match self.leases.iter().position(|other| other.id == lease) {
            Some(0) => LeaseState::Holding { token: self.token },
            Some(_) => LeaseState::Waiting,
            None => LeaseState::Ended,
        }
    }
}

/// The history of all locks, by log index.
#[derive(Debug, Default)]
pub(super) struct LockModel {
    locks: BTreeMap<(String, String), Timeline<Queue>>,
    /// The time by which leases expire. It advances only between entries of the same term.
    pub(super) clock_us: u64,
    /// The term and the lease clock of the entry that last advanced `clock_us`.
    last: (u64, u64),
    token: u64,
    /// The number of holders and waiters.
    pub(super) leases: usize,
}

impl LockModel {
    /// Returns the queue of a lock after the entry at `index`.
    pub(super) fn queue(&self, store: &str, name: &str, index: u64) -> Queue {
        let timeline = self.locks.get(&(store.into(), name.into()));
        timeline.and_then(|timeline| timeline.at(index)).cloned().unwrap_or_default()
    }

    pub(super) fn advance_clock(&mut self, header: &EntryHeader, lease_clock_us: u64) {
        let (term, before_us) = std::mem::replace(&mut self.last, (header.term.0, lease_clock_us));
        if term == header.term.0 {
            self.clock_us += lease_clock_us.saturating_sub(before_us);
        }
    }

    pub(super) fn execute(&mut self, header: &EntryHeader, command: &LockCommand) -> Result<LeaseState, LockError> {
        let LockCommand { lock, lease: id, action } = command;
        let mut queue = self.queue(&lock.store, &lock.name, u64::MAX);
        let (holder, count) = (queue.leases.first().map(|lease| lease.id), queue.leases.len());
        match (action, queue.leases.iter_mut().find(|lease| lease.id == *id)) {
            (LockAction::Acquire { .. } | LockAction::Renew, Some(lease)) => {
                lease.deadline_us = self.clock_us + lease.ttl_us;
            }
            (LockAction::Acquire { waits: false, .. }, None) if holder.is_some() => return Err(LockError::Held),
            (LockAction::Acquire { ttl_ms, .. }, None) => {
                let ttl_us = ttl_ms * 1000;
                queue.leases.push(Lease { id: *id, ttl_us, deadline_us: self.clock_us + ttl_us });
            }
            (LockAction::Expire { deadline_us }, Some(lease)) if lease.deadline_us != *deadline_us => {}
            (LockAction::Release | LockAction::Expire { .. }, _) => queue.leases.retain(|lease| lease.id != *id),
            (LockAction::Renew, None) => {}
            (LockAction::LeaveQueue | LockAction::RenewHeld { .. } | LockAction::ReleaseHeld { .. }, _) => {
                return Err(LockError::Invalid("simulated clients do not send this action".into()));
            }
        }
        if queue.leases.first().is_some_and(|first| Some(first.id) != holder) {
            self.token = u64::try_from(header.time.0).unwrap_or(0).max(self.token + 1);
            queue.token = self.token;
        }
        self.leases = self.leases + queue.leases.len() - count;
        let state = queue.state_of(*id);
        self.locks.entry((lock.store.clone(), lock.name.clone())).or_default().set(header.index.0, queue);
        Ok(state)
    }
}
