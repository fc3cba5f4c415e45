//! Runs the simulated clients of locks. They acquire, renew and release as the library does, through random agents.
//! Holders also write under their lock, and some of them die.

use super::client::OperationOutcome;
use super::event::Event;
use super::lock_client::{Lease, Phase};
use super::plan::{MS, SECOND};
use super::random::Random;
use super::store_request::{Sender, SentRequest, StoreRequest, decode, lock_name, put, txn};
use super::world::World;
use quorate_protocol::kv::Compare;
use quorate_protocol::kv::locks::{LeaseState, LockError, LockResponse};

/// The timeout of one command, and the delay after one that has failed.
const TIMEOUT_US: u64 = 250 * MS;
const RETRY_US: u64 = 50 * MS;

impl World {
    /// Returns the time until which a holder relies on its lock. That is after 4/5 of the time to live, as in the
    /// library, or earlier if a clock of this run is faster than that margin allows for.
    fn valid_until(&self, lease: &Lease) -> u64 {
        lease.renewed_at + (lease.ttl_us * 4 / 5).min(self.checker.shortest(lease.ttl_us))
    }

    /// Sends the next request of a client.
    pub(super) fn step_lock_client(&mut self, n: usize) {
        if !self.clients_run {
            return;
        }
        let mut random = Random::new(self.lock_clients[n].random.next());
        let mut lease = self.lock_clients[n].lease.unwrap_or_else(|| Lease::draw(&mut random));
        let Some(machine) = self.random_agent(&mut random) else {
            return self.push(self.at + TIMEOUT_US, Event::LockClient { client: n });
        };
        let held = if let Phase::Holding { token } = lease.phase { Some(token) } else { None };
        if let Some(token) = held {
            let is_lost = self.at >= self.valid_until(&lease);
            self.counters.add("locks lost", u64::from(is_lost));
            if is_lost || random.chance(400) {
                self.checker.on_lock_given_up(lease.lock, token);
                lease.phase = Phase::Releasing;
            }
        }
        if random.chance(if held.is_some() { 150 } else { 20 }) {
            // The client dies. Its last command arrives at about the time at which its lease expires.
            let arrives = lease.renewed_at + lease.ttl_us + random.below(60 * MS);
            self.push(arrives, Event::DelayedCommand { machine, command: Box::new(lease.command()) });
            return self.end_lease(n);
        }
        self.lock_clients[n].lease = Some(lease);
        let (request, timeout_us) = match lease.renew_at().checked_sub(self.at + 10 * MS) {
            Some(left) if lease.phase == Phase::Waiting => {
                (StoreRequest::AwaitGrant { lock: lock_name(lease.lock), lease: lease.id }, left + 10 * MS)
            }
            _ => (StoreRequest::Command(lease.command()), TIMEOUT_US),
        };
        self.send_store_request(Some(Sender::LockClient(n)), machine, request, timeout_us);
        if let Some(token) = held.filter(|_| random.chance(500)) {
            self.write_under_lock(&mut random, lease.lock, token);
        }
    }

    /// Sends an append or a transaction that requires the lock. It races with the holder's release.
    fn write_under_lock(&mut self, random: &mut Random, lock: &str, token: u64) {
        let Some(machine) = self.random_agent(random) else { return };
        let request = if random.chance(500) {
            self.next_value += 1;
            StoreRequest::FencedAppend { value: self.next_value - 1, lock: lock_name(lock), token }
        } else {
            let mutation = txn(vec![Compare::held(lock, token)], vec![put("owner", token.to_string(), None)]);
            StoreRequest::Keys(self.write_in_new_session(mutation))
        };
        self.send_store_request(None, machine, request, SECOND);
    }

    pub(super) fn on_lock_outcome(&mut self, n: usize, sent: &SentRequest, outcome: &OperationOutcome) {
        let client = &mut self.lock_clients[n];
        let Some(mut lease) = client.lease else { return };
        let result: Option<Result<LeaseState, LockError>> = match (&sent.request, decode(outcome)) {
            _ if client.random.chance(50) => None,
            (StoreRequest::AwaitGrant { .. }, Some(LockResponse::Lease(state))) => Some(Ok(state)),
            (StoreRequest::AwaitGrant { .. }, _) => None,
            _ => decode(outcome),
        };
        let state = match result {
            None => return self.push(self.at + RETRY_US, Event::LockClient { client: n }),
            Some(Ok(state)) if lease.phase != Phase::Releasing => state,
            Some(_) => return self.end_lease(n),
        };
        let was_valid = self.at < self.valid_until(&lease);
        if matches!(sent.request, StoreRequest::Command(_)) {
            lease.renewed_at = sent.sent_at;
        }
        let is_fresh = self.at < self.valid_until(&lease).min(lease.renewed_at + lease.ttl_us / 2);
        lease.phase = match (lease.phase, state) {
            (Phase::Holding { token }, state) if was_valid && state == (LeaseState::Holding { token }) => lease.phase,
            (Phase::Holding { token }, _) => {
                self.counters.count("locks lost");
                self.checker.on_lock_given_up(lease.lock, token);
                Phase::Releasing
            }
            (before, LeaseState::Holding { token }) if is_fresh => {
                self.counters.add("locks handed over", u64::from(before == Phase::Waiting));
                Phase::Holding { token }
            }
            (_, LeaseState::Waiting) => Phase::Waiting,
            (_, LeaseState::Holding { .. } | LeaseState::Renewed { .. } | LeaseState::Ended) => Phase::Acquiring,
        };
        let mut next_at = self.at + MS;
        if let Phase::Holding { token } = lease.phase {
            self.checker.on_lock_held(lease.lock, token, self.at, self.valid_until(&lease));
            next_at = next_at.max(lease.renew_at());
        }
        self.lock_clients[n].lease = Some(lease);
        self.push(next_at, Event::LockClient { client: n });
    }

    /// Forgets the client's lease, and starts another one after a pause.
    fn end_lease(&mut self, n: usize) {
        let client = &mut self.lock_clients[n];
        client.lease = None;
        let pause = client.random.between(MS, 4 * self.plan.knobs.keys_us);
        self.push(self.at + pause, Event::LockClient { client: n });
    }
}
