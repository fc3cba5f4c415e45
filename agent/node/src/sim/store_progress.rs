//! Progress checks for keys and locks: healthy agents serve them, and the leases of dead clients expire.

use super::client::OperationOutcome;
use super::invariant::Invariant;
use super::key_client::TTL_MS_MAX;
use super::lock_client::TTL_US_MAX;
use super::plan::{MS, SECOND, letter};
use super::store_request::{StoreRequest, acquire, decode, first_write, get, keys_request, lock_name, put, txn};
use super::world::World;
use quorate_protocol::kv::TOTAL_BYTES_DEFAULT;
use quorate_protocol::kv::locks::LockCommand;
use quorate_protocol::kv::request::{Action, Body, KeysRequest, KeysResponse, Mutation};

/// The time limit for an agent to serve a request. It may first have to fetch a snapshot.
const SERVE_WITHIN_US: u64 = 30 * SECOND;
/// The time to live of the leases that are left behind before an outage.
const ABANDONED_TTL_US: u64 = 4 * SECOND;
/// The time limit for all leases to expire, beyond their time to live. It allows for a new leader's grace period.
const EXPIRE_WITHIN_US: u64 = 5 * SECOND;

impl World {
    fn uses_keys(&self) -> bool {
        self.plan.knobs.keys_us > 0 && self.checker.violation().is_none()
    }

    /// Returns the only write of a new session.
    pub(super) fn write_in_new_session(&mut self, mutation: Mutation) -> KeysRequest {
        self.next_value += 1;
        keys_request(Action::Write(first_write(self.next_value, self.checker.committed_len(), mutation)))
    }

    /// Sends a request and waits for its outcome. Returns `None` if the agent is down.
    pub(super) fn call_store(&mut self, machine: usize, request: StoreRequest) -> Option<OperationOutcome> {
        let operation = self.send_store_request(None, machine, request, 5 * SECOND)?;
        self.run_until(6 * SECOND, |w| w.operations[operation].outcome.is_some());
        self.operations[operation].outcome.clone()
    }

    /// Checks every agent after all faults are healed.
    pub(super) fn check_stores_after_faults(&mut self) {
        let all: Vec<usize> = (0..self.machines.len()).filter(|m| self.machines[*m].is_participant()).collect();
        self.check_stores(&all, Invariant::Serves);
    }

    /// Creates a key with a time to live and a lock, which nobody renews.
    pub(super) fn abandon_leases(&mut self) {
        let Some(leader) = self.leader().filter(|_| self.uses_keys()) else { return };
        let limit = Mutation::SetLimit { bytes_max: TOTAL_BYTES_DEFAULT, result_bytes_max: None };
        for mutation in [limit, txn(Vec::new(), vec![put("abandoned", "", Some(ABANDONED_TTL_US / MS))])] {
            let write = self.write_in_new_session(mutation);
            self.call_store(leader, StoreRequest::Keys(write));
        }
        let command = LockCommand { lock: lock_name("abandoned"), lease: 0, action: acquire(ABANDONED_TTL_US, true) };
        self.call_store(leader, StoreRequest::Command(command));
    }

    /// Checks that each of `machines` serves keys, or reports a violation of `serves`. Then checks that all leases
    /// expire.
    pub(super) fn check_stores(&mut self, machines: &[usize], serves: Invariant) {
        for &machine in machines {
            let deadline = self.at + SERVE_WITHIN_US;
            while self.uses_keys()
                && !self.checker.has_departed(self.machines[machine].node)
                && let Err(outcome) = self.write_and_read(machine)
            {
                if self.at >= deadline {
                    let what = format!("{} does not serve keys: {outcome:?}", letter(machine));
                    return self.checker.report_violation(serves, what);
                }
                self.run_to(self.at + 200 * MS);
            }
        }
        if self.uses_keys() {
            self.check_expiry();
        }
    }

    fn check_expiry(&mut self) {
        let (began, refresh_us) = (self.at, self.key_refresh_time_us());
        let within = ABANDONED_TTL_US.max(TTL_US_MAX).max(TTL_MS_MAX * MS) + EXPIRE_WITHIN_US;
        let remaining = |w: &Self| (w.checker.expiring_keys(), w.checker.leases());
        let is_done = |w: &mut Self| remaining(w) == (0, 0);
        // Full disks delay only the expiry of keys.
        if !self.run_until(within, is_done) && (self.checker.leases() > 0 || !self.run_until(refresh_us, is_done)) {
            let (keys, leases) = remaining(self);
            let what =
                format!("{keys} keys and {leases} leases have not expired after {} s", (self.at - began) / SECOND);
            self.checker.report_violation(Invariant::LeasesExpire, what);
        }
    }

    /// Returns the longest time for which an agent would let no key expire as the leader. Only a full disk justifies
    /// such a delay, so the result is zero in a run without one.
    fn key_refresh_time_us(&self) -> u64 {
        let processes = self.machines.iter().flat_map(|machine| &machine.process);
        let longest = processes.map(|process| process.node.key_refresh_time()).max();
        longest.filter(|_| self.counters.get("full-disk") > 0).map_or(0, |time| time.as_micros() as u64)
    }

    fn write_and_read(&mut self, machine: usize) -> Result<(), Box<Option<OperationOutcome>>> {
        for request in [self.write_in_new_session(txn(Vec::new(), vec![put("probe", "", None)])), get("probe")] {
            let outcome = self.call_store(machine, StoreRequest::Keys(request));
            match outcome.as_ref().and_then(decode) {
                Some(KeysResponse { body: Body::Outcome(_) | Body::Value(_), .. }) => {}
                _ => return Err(Box::new(outcome)),
            }
        }
        Ok(())
    }

    /// Checks that the committed entries explain every response, and counts the expiries and snapshots.
    pub(super) fn finish_store_checks(&mut self) {
        if !self.run_until(SECOND, |w| !w.checker.has_open_claims()) {
            self.checker.report_last_claim();
        }
        self.checker
            .expiry_counts()
            .into_iter()
            .chain(self.checker.pin_counts())
            .for_each(|(name, count)| self.counters.add(name, count));
    }
}
