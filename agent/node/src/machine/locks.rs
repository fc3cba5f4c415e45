//! The state machine for locks. A lock is a queue of leases, and the first one holds it.
//!
//! Leases expire by a clock that never runs faster than real time, so a holder's own deadline always ends first. The
//! lease clock does not guarantee that, because a new leader's may be ahead of its predecessor's. The machine therefore
//! adds up only the differences between the lease clocks of entries with the same term.

use super::command::{CommandContext, CommandMachine, StateView};
use super::internal_command;
use super::keys::qualified;
use super::paged_map::{Item, NEVER, PagedMap};
use super::teams::{TeamCounts, lease_owner};
use super::traits::{ApplyContext, Machine};
use bytes::Bytes;
use quorate_protocol::codec;
use quorate_protocol::kv::locks::{
    LeaseState, LockAction, LockCommand, LockError, LockName, LockProtocol, LockQuery, LockResponse,
};
use quorate_protocol::kv::{LOCK_LEASES_MAX, LOCK_WAITERS_MAX, LockInfo, binary};
use quorate_raft::wal::{ENTRY_HEADER_BYTES, Entry, EntryKind};
use quorate_raft::{Term, mutant};
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;
use std::sync::Arc;

/// A page of locks ends once it has about this size, which leaves room for one more lock in a response.
const PAGE_BYTES: usize = 24 << 10;

/// The locks of all stores.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Locks {
    table: PagedMap<Lock>,
    clock: LockClock,
    /// The newest fencing token of any lock.
    token: u64,
    /// The number of leases of each team.
    teams: TeamCounts,
}

/// The clock by which leases expire.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct LockClock {
    us: u64,
    /// The term and the lease clock of the entry at which the clock had this value.
    term: u64,
    lease_clock_us: u64,
}

impl LockClock {
    /// Returns the clock as it would be at an entry of `term` with this lease clock.
    fn at(self, term: Term, lease_clock_us: u64) -> Self {
        let counts = term.0 == self.term || mutant!(LockClockJumps);
        let elapsed = if counts { lease_clock_us.saturating_sub(self.lease_clock_us) } else { 0 };
        Self { us: self.us.saturating_add(elapsed), term: term.0, lease_clock_us }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Lock {
    key: Arc<[u8]>,
    name: Arc<LockName>,
    /// The fencing token of the first lease.
    token: u64,
    /// The holder, then the waiters in the order of their arrival.
    leases: Arc<VecDeque<Lease>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Lease {
    id: u64,
    client: String,
    #[serde(with = "binary")]
    value: Bytes,
    ttl_us: u64,
    deadline_us: u64,
}

impl Item for Lock {
    fn key(&self) -> &[u8] {
        &self.key
    }

    fn weight(&self) -> u64 {
        self.leases.len() as u64
    }

    fn deadline(&self) -> u64 {
        self.leases.iter().map(|lease| lease.deadline_us).min().unwrap_or(NEVER)
    }
}

impl Lock {
    fn position(&self, lease: u64) -> Option<usize> {
        self.leases.iter().position(|other| other.id == lease)
    }

    /// Returns the position of the lease that `command` selects.
    fn position_for(&self, command: &LockCommand) -> Option<usize> {
        match command.action.token() {
            Some(token) => (token == self.token).then_some(0),
            None => self.position(command.lease),
        }
    }

    fn info(&self) -> LockInfo {
        let (name, Lease { client, value, .. }) = (self.name.name.clone(), self.leases[0].clone());
        LockInfo { name, holder: client, token: self.token, value, waiters: self.leases.len() as u64 - 1 }
    }
}

fn key_of(lock: &LockName) -> Vec<u8> {
    qualified(&lock.store, &lock.name)
}

impl Locks {
    pub(crate) fn held(&self) -> u64 {
        self.table.len() as u64
    }

    /// Returns the number of leases that wait for a lock.
    pub(crate) fn waiters(&self) -> u64 {
        self.table.weight() - self.held()
    }

    pub(crate) fn teams(&self) -> &TeamCounts {
        &self.teams
    }

    /// Returns whether `lease` holds the lock or waits for it.
    pub(crate) fn has(&self, lock: &LockName, lease: u64) -> bool {
        self.state_of(&key_of(lock), lease) != LeaseState::Ended
    }

    /// Returns the fencing token of the lock's holder.
    pub(crate) fn token(&self, store: &str, name: &str) -> Option<u64> {
        self.table.get(&qualified(store, name)).map(|lock| lock.token)
    }

    /// Returns whether `command` is about the lease that holds its lock.
    pub(crate) fn is_about_holder(&self, command: &LockCommand) -> bool {
        self.table.get(&key_of(&command.lock)).is_some_and(|lock| lock.position_for(command) == Some(0))
    }

    /// If `command` renews a lease for its own time to live, returns the remaining and the whole time of that lease in
    /// microseconds, for the leader of `term`.
    pub(crate) fn renewed_by(&self, command: &LockCommand, term: Term, lease_clock_us: u64) -> Option<(u64, u64)> {
        let ttl_ms = match command.action {
            LockAction::Renew => None,
            LockAction::RenewHeld { ttl_ms, .. } => ttl_ms,
            _ => return None,
        };
        let lock = self.table.get(&key_of(&command.lock))?;
        let lease = lock.leases.get(lock.position_for(command)?)?;
        let left_us = lease.deadline_us.saturating_sub(self.clock.at(term, lease_clock_us).us);
        ttl_ms.is_none_or(|ttl_ms| ttl_ms == lease.ttl_us / 1000).then_some((left_us, lease.ttl_us))
    }

    /// Ends all leases, but keeps the newest fencing token. Used after a restore from a backup.
    pub fn release_all(&mut self) {
        (self.table, self.teams) = Default::default();
    }

    /// Iterates over commands that end the leases which have expired for the leader of `term`.
    pub(crate) fn expired(&self, term: Term, lease_clock_us: u64) -> impl Iterator<Item = LockCommand> {
        let now_us = self.clock.at(term, lease_clock_us).us;
        self.table.due(now_us).flat_map(move |lock| {
            // Waiters go first, so that the lock is not granted to one that is about to be removed.
            lock.leases.iter().rev().filter(move |lease| lease.deadline_us <= now_us).map(|lease| LockCommand {
                lock: LockName::clone(&lock.name),
                lease: lease.id,
                action: LockAction::Expire { deadline_us: lease.deadline_us },
            })
        })
    }

    fn state_of(&self, key: &[u8], lease: u64) -> LeaseState {
        match self.table.get(key).and_then(|lock| Some((lock.token, lock.position(lease)?))) {
            Some((token, 0)) => LeaseState::Holding { token },
            Some(_) => LeaseState::Waiting,
            None => LeaseState::Ended,
        }
    }

    /// Issues a fencing token. It is the log time of the grant, so tokens also grow across a restore from a backup.
    fn next_token(&mut self, at: &CommandContext<'_>) -> u64 {
        let step = u64::from(!mutant!(LockTokenRepeated));
        let time = if mutant!(LockTokenRepeated) { 1 } else { at.time.0.max(0).unsigned_abs() };
        self.token = time.max(self.token.saturating_add(step));
        self.token
    }

    fn enqueue(&mut self, name: &LockName, token: u64, lease: Lease) {
        let key = key_of(name);
        self.teams.add(lease_owner(name, &lease.client));
        if self.table.get(&key).is_none() {
            let lock = Lock { key: key[..].into(), name: Arc::new(name.clone()), token, leases: Arc::default() };
            self.table.insert(lock);
        }
        self.table.update(&key, |lock| {
            let at = if mutant!(LockWaiterOvertakes) { lock.leases.len().min(1) } else { lock.leases.len() };
            Arc::make_mut(&mut lock.leases).insert(at, lease);
        });
    }

    /// Renews a lease for the time that `ttl_us` returns. The deadline never moves back, because the holder may rely on an
    /// earlier and longer renewal.
    fn renew(&mut self, key: &[u8], lease: u64, ttl_us: impl Fn(&mut Lease) -> u64) {
        self.table.update(key, |lock| {
            if let Some(lease) = Arc::make_mut(&mut lock.leases).iter_mut().find(|other| other.id == lease) {
                lease.deadline_us = self.clock.us.saturating_add(ttl_us(lease)).max(lease.deadline_us);
            }
        });
    }

    /// Ends a lease if it meets `condition`, and grants the lock to the first waiter if the lease held it.
    fn end(&mut self, at: &CommandContext<'_>, key: &[u8], lease: u64, condition: impl Fn(&Lease) -> bool) {
        let Some(lock) = self.table.get(key) else { return };
        let Some(position) = lock.position(lease).filter(|position| condition(&lock.leases[*position])) else { return };
        self.teams.remove(lease_owner(&lock.name, &lock.leases[position].client));
        if lock.leases.len() == 1 {
            self.table.remove(key);
            return;
        }
        let token = (position == 0).then(|| self.next_token(at));
        self.table.update(key, |lock| {
            Arc::make_mut(&mut lock.leases).remove(position);
            lock.token = token.unwrap_or(lock.token);
        });
    }

    fn page(&self, store: &str, prefix: &str, after: Option<&str>) -> LockResponse {
        let mut matching = self.table.list(qualified(store, prefix), after.map(|after| qualified(store, after)));
        let (mut locks, mut bytes) = (Vec::new(), 0);
        while bytes < PAGE_BYTES
            && let Some(info) = matching.next().map(Lock::info)
        {
            bytes += info.name.len() + info.holder.len() + info.value.len() + 64;
            locks.push(info);
        }
        LockResponse::Page { locks, more: matching.next().is_some() }
    }
}

impl CommandMachine for Locks {
    type Protocol = LockProtocol;

    fn validate(&self, _state: &StateView<'_>, command: &LockCommand) -> Result<(), LockError> {
        command.check().map_err(|illegal| LockError::Invalid(illegal.to_string()))?;
        if command.action.token().is_some() && !self.is_about_holder(command) {
            return Err(LockError::NotHeld);
        }
        // All other commands are always written, because a command in flight may still create their lease.
        let LockAction::Acquire { waits, .. } = command.action else { return Ok(()) };
        match self.table.get(&key_of(&command.lock)) {
            Some(lock) if lock.position(command.lease).is_some() => Ok(()),
            Some(_) if !waits => Err(LockError::Held),
            Some(lock) if lock.leases.len() > LOCK_WAITERS_MAX => Err(LockError::TooMany),
            _ if self.table.weight() >= LOCK_LEASES_MAX => Err(LockError::TooMany),
            _ => Ok(()),
        }
    }

    fn execute(
        &mut self,
        state: &StateView<'_>,
        at: &CommandContext<'_>,
        command: LockCommand,
    ) -> Result<LeaseState, LockError> {
        self.validate(state, &command)?;
        self.clock = self.clock.at(at.term, at.lease_clock_us);
        let key = key_of(&command.lock);
        let lease = self.table.get(&key).and_then(|lock| lock.leases.get(lock.position_for(&command)?));
        // Fencing tokens are public, and an id that is derived from an idempotency key can be guessed.
        if lease.is_some_and(|lease| !at.client.is_empty() && lease.client != at.client) {
            return Err(if command.action.token().is_some() { LockError::OtherClient } else { LockError::Held });
        }
        let (id, own_ttl_us) = lease.map_or((command.lease, 0), |lease| (lease.id, lease.ttl_us));
        match command.action {
            LockAction::Acquire { ttl_ms, value, .. } if self.state_of(&key, id) == LeaseState::Ended => {
                let token = if self.table.get(&key).is_none() { self.next_token(at) } else { 0 };
                let (ttl_us, client) = (ttl_ms * 1000, at.client.to_owned());
                let lease = Lease { id, client, value, ttl_us, deadline_us: self.clock.us.saturating_add(ttl_us) };
                self.enqueue(&command.lock, token, lease);
            }
            LockAction::Acquire { ttl_ms, .. } => self.renew(&key, id, |lease| {
                lease.ttl_us = ttl_ms * 1000;
                lease.ttl_us
            }),
            LockAction::Renew => self.renew(&key, id, |lease| lease.ttl_us),
            LockAction::RenewHeld { ttl_ms, .. } => {
                let ttl_ms = ttl_ms.unwrap_or(own_ttl_us / 1000);
                self.renew(&key, id, |_| ttl_ms * 1000);
                return Ok(LeaseState::Renewed { ttl_ms });
            }
            LockAction::LeaveQueue if self.state_of(&key, id) != LeaseState::Waiting => {}
            LockAction::Release | LockAction::ReleaseHeld { .. } | LockAction::LeaveQueue => {
                self.end(at, &key, id, |_| true);
            }
            LockAction::Expire { deadline_us } => {
                self.end(at, &key, id, |lease| lease.deadline_us == deadline_us || mutant!(LockExpiryIgnoresRenewal));
            }
        }
        Ok(self.state_of(&key, id))
    }
}

impl Locks {
    /// Returns a value that changes whenever a waiting query may have an answer.
    ///
    /// Every grant changes the token, and a lock that becomes free without any grant lowers the count. A waiter whose
    /// lease has expired finds that out with its next renewal.
    pub(crate) fn generation(&self) -> u128 {
        u128::from(self.token) << 64 | u128::from(self.held())
    }

    /// Answers a query, or returns `None` if it must wait for a change.
    pub(crate) fn query(&self, query: LockQuery) -> Option<LockResponse> {
        let holder = |lock: &LockName| self.table.get(&key_of(lock));
        match query {
            LockQuery::List { store, prefix, after } => Some(self.page(&store, &prefix, after.as_deref())),
            LockQuery::AwaitGrant { lock, lease } => {
                let state = self.state_of(&key_of(&lock), lease);
                (state != LeaseState::Waiting).then_some(LockResponse::Lease(state))
            }
            LockQuery::AwaitChange { lock, token } if holder(&lock).map(|lock| lock.token) == token => None,
            LockQuery::AwaitChange { lock, .. } | LockQuery::Holder(lock) => {
                Some(LockResponse::Holder(holder(&lock).map(Lock::info)))
            }
        }
    }
}

/// One item of the checkpoint section, as positional MessagePack. The leases of a lock are in the order of its queue.
#[derive(Serialize, Deserialize)]
enum Row {
    Clock { clock: LockClock, token: u64 },
    Lease { lock: LockName, token: u64, lease: Lease },
}

impl Machine for Locks {
    const SECTION: u16 = 0x800A;

    /// Advances the clock at every entry with internal commands, while any lease exists.
    #[inline]
    fn apply(&mut self, _at: &ApplyContext, entry: &Entry) -> Result<(), String> {
        let header = entry.header();
        if header.count == 0 && header.kind == EntryKind::Normal && self.table.len() > 0 {
            let payload = entry.bytes().get(ENTRY_HEADER_BYTES..).unwrap_or_default();
            self.clock = self.clock.at(header.term, internal_command::lease_clock_us(payload)?);
        }
        Ok(())
    }

    fn items(&self) -> usize {
        if *self == Self::default() { 0 } else { 1 + self.table.weight() as usize }
    }

    fn save<E>(&self, sink: &mut dyn FnMut(&[u8]) -> Result<(), E>) -> Result<(), E> {
        sink(&codec::encode(&Row::Clock { clock: self.clock, token: self.token }))?;
        for lock in self.table.iter() {
            for lease in lock.leases.iter().cloned() {
                sink(&codec::encode(&Row::Lease { lock: LockName::clone(&lock.name), token: lock.token, lease }))?;
            }
        }
        Ok(())
    }

    fn load(&mut self, item: &[u8]) -> Option<()> {
        match codec::decode(item, "lock").ok()? {
            Row::Clock { clock, token } => (self.clock, self.token) = (clock, token),
            Row::Lease { .. } if self.table.weight() >= LOCK_LEASES_MAX => return None,
            Row::Lease { lock, token, lease } => self.enqueue(&lock, token, lease),
        }
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_raft::Wall;

    const SECOND: u64 = 1_000_000;

    fn name() -> LockName {
        LockName { store: "s".into(), name: "l".into() }
    }

    fn acquire(waits: bool) -> LockAction {
        LockAction::Acquire { ttl_ms: 10_000, value: "v".into(), waits }
    }

    /// Executes a command in an entry with this term and lease clock.
    fn run(locks: &mut Locks, (term, clock): (u64, u64), lease: u64, action: LockAction) -> LeaseState {
        let at = CommandContext { client: "app", term: Term(term), time: Wall(100), lease_clock_us: clock };
        locks.execute(&StateView::empty(), &at, LockCommand { lock: name(), lease, action }).unwrap()
    }

    #[test]
    fn waiters_are_served_in_order_with_growing_tokens() {
        let mut locks = Locks::default();
        assert_eq!(run(&mut locks, (1, 0), 1, acquire(true)), LeaseState::Holding { token: 100 });
        for lease in [2, 3, 4, 2] {
            assert_eq!(run(&mut locks, (1, 0), lease, acquire(true)), LeaseState::Waiting);
        }
        assert_eq!(
            locks.validate(&StateView::empty(), &LockCommand { lock: name(), lease: 5, action: acquire(false) }),
            Err(LockError::Held)
        );
        run(&mut locks, (1, 0), 3, LockAction::Release);
        for (released, next, token) in [(1, 2, 101), (2, 4, 102)] {
            run(&mut locks, (1, 0), released, LockAction::Release);
            assert_eq!(run(&mut locks, (1, 0), next, LockAction::Renew), LeaseState::Holding { token });
        }
        assert_eq!(run(&mut locks, (1, 0), 1, LockAction::Renew), LeaseState::Ended);
    }

    #[test]
    fn expiry_that_is_applied_after_a_renewal_does_nothing() {
        let mut locks = Locks::default();
        run(&mut locks, (1, 0), 1, acquire(true));
        let expiry = locks.expired(Term(1), 10 * SECOND).next().unwrap();
        run(&mut locks, (1, 10 * SECOND), 1, LockAction::Renew);
        assert_eq!(run(&mut locks, (1, 10 * SECOND), 1, expiry.action), LeaseState::Holding { token: 100 });
    }

    #[test]
    fn client_cannot_change_the_lease_of_another() {
        let mut locks = Locks::default();
        run(&mut locks, (1, 0), 1, acquire(true));
        let before = locks.clone();
        let at = CommandContext { client: "other", term: Term(1), time: Wall(100), lease_clock_us: 0 };
        let by_token = [LockAction::RenewHeld { token: 100, ttl_ms: None }, LockAction::ReleaseHeld { token: 100 }];
        let by_id = [acquire(true), LockAction::Renew, LockAction::Release, LockAction::Expire { deadline_us: 0 }];
        for action in by_token.into_iter().chain(by_id) {
            let command = LockCommand { lock: name(), lease: 1, action };
            assert!(locks.execute(&StateView::empty(), &at, command).is_err());
        }
        assert_eq!(locks, before);
    }

    #[test]
    fn shorter_renewal_does_not_shorten_a_lease() {
        let mut locks = Locks::default();
        run(&mut locks, (1, 0), 1, acquire(true));
        let renew = LockAction::RenewHeld { token: 100, ttl_ms: Some(1_000) };
        assert_eq!(run(&mut locks, (1, 0), 0, renew), LeaseState::Renewed { ttl_ms: 1_000 });
        assert_eq!(locks.expired(Term(1), 10 * SECOND - 1).count(), 0);
    }

    #[test]
    fn jump_of_a_new_leaders_lease_clock_does_not_shorten_a_lease() {
        let mut locks = Locks::default();
        run(&mut locks, (1, 0), 1, acquire(true));
        run(&mut locks, (1, 4 * SECOND), 9, LockAction::Renew);
        assert_eq!(locks.expired(Term(2), 500 * SECOND).count(), 0);
        run(&mut locks, (2, 500 * SECOND), 9, LockAction::Renew);
        assert_eq!(locks.expired(Term(2), 506 * SECOND - 1).count(), 0);
        assert_eq!(locks.expired(Term(2), 506 * SECOND).count(), 1);
    }

    #[test]
    fn holder_and_queue_round_trip_through_a_checkpoint() {
        let (mut locks, mut loaded, mut items) = (Locks::default(), Locks::default(), 0);
        assert_eq!(locks.items(), 0);
        (1..4).for_each(|lease| _ = run(&mut locks, (1, lease), lease, acquire(true)));
        locks.save(&mut |item| loaded.load(item).map(|()| items += 1).ok_or(())).unwrap();
        assert_eq!((items, &loaded), (locks.items(), &locks));
    }
}
