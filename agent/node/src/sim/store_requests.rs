//! Sends requests about keys and locks. The invariant checker sees every response, even one that its client misses.

use super::checker::Claim;
use super::client::{OperationKind, OperationOutcome};
use super::invariant::Invariant;
use super::logs::LogName;
use super::plan::SECOND;
use super::random::{Random, random_index};
use super::store_request::{Sender, SentRequest, StoreRequest, decode};
use super::world::World;
use quorate_protocol::api::Code;
use quorate_protocol::kv::locks::LockResponse;
use quorate_protocol::kv::request::{Action, Body, KeysRequest, KeysResponse};

impl World {
    /// Sends a request. Returns the operation's index, or `None` if the agent is down.
    pub(super) fn send_store_request(
        &mut self,
        sender: Option<Sender>,
        machine: usize,
        request: StoreRequest,
        timeout_us: u64,
    ) -> Option<usize> {
        if !self.machines[machine].accepts_requests() {
            return None;
        }
        let operation = self.send_body(None, machine, OperationKind::Store, timeout_us, request.to_body(timeout_us))?;
        match &request {
            StoreRequest::Keys(KeysRequest { store, action: Action::Write(write), .. }) => {
                self.checker.on_key_write(store, write, self.at);
            }
            StoreRequest::FencedAppend { value, lock, token } => {
                self.checker.on_fenced_append(*value, lock.clone(), *token);
            }
            _ => {}
        }
        let sent = SentRequest { request, sender, sent_at: self.at, committed: self.checker.committed_len() };
        self.store_requests.insert(operation, sent);
        Some(operation)
    }

    /// Delivers a request whose client no longer waits for it.
    pub(super) fn deliver_late(&mut self, machine: usize, request: StoreRequest) {
        if self.clients_run && self.send_store_request(None, machine, request, SECOND).is_some() {
            self.counters.count("requests delayed");
        }
    }

    /// Returns a random agent that accepts requests, if any does.
    pub(super) fn random_agent(&self, random: &mut Random) -> Option<usize> {
        let (count, first) = (self.machines.len(), random_index(random, self.machines.len()));
        (0..count).map(|more| (first + more) % count).find(|machine| self.machines[*machine].accepts_requests())
    }

    pub(super) fn on_store_outcome(&mut self, operation: usize, outcome: &OperationOutcome) {
        let Some(sent) = self.store_requests.remove(&operation) else { return };
        if let OperationOutcome::Answered(Err(failure)) = outcome {
            self.log(format_args!("the reason is: {failure}"));
        }
        self.check_store_outcome(operation, &sent, outcome);
        match sent.sender {
            Some(Sender::KeyCall(call)) => self.on_key_outcome(call, outcome),
            Some(Sender::LockClient(client)) => self.on_lock_outcome(client, &sent, outcome),
            None => {}
        }
    }

    fn check_store_outcome(&mut self, operation: usize, sent: &SentRequest, outcome: &OperationOutcome) {
        let OperationOutcome::Answered(result) = outcome else { return };
        let on_disk = self.machines.iter().map(|machine| machine.main.durable.log.len() as u64).max().unwrap_or(0);
        let newest = on_disk.max(self.checker.committed_len());
        let claim = match sent.request.clone() {
            StoreRequest::FencedAppend { value, lock, token } => {
                self.check_append_result(LogName::Main, value, 1, self.operations[operation].acked_before, result);
                if !result.as_ref().is_err_and(|failure| failure.code == Code::Conflict) {
                    return;
                }
                self.counters.count("holders fenced");
                Some((Claim::NotHeld(lock, token), newest))
            }
            _ if result.is_err() => return,
            StoreRequest::Keys(request) => match decode(outcome) {
                Some(KeysResponse { body: Body::Forgotten | Body::TooLarge { .. }, .. }) => return,
                response => response.map(|KeysResponse { applied, body }| (Claim::Keys(request, body), applied)),
            },
            StoreRequest::Command(command) => decode(outcome).map(|result| (Claim::Command(command, result), newest)),
            StoreRequest::AwaitGrant { lock, lease } => match decode(outcome) {
                Some(LockResponse::Lease(state)) => Some((Claim::Lease(lock, lease, state), newest)),
                _ => None,
            },
        };
        let Some((claim, last)) = claim else {
            let what = format!("the response to {:?} does not decode", sent.request);
            return self.checker.report_violation(Invariant::Decodes, what);
        };
        self.checker.on_claim(claim, sent.committed..=last);
    }
}
