//! Runs the simulated clients of keys. They retry as the library does, through random agents. Some of their requests
//! are delayed, and some responses are lost.

use super::client::OperationOutcome;
use super::event::Event;
use super::key_client::KeyCall;
use super::plan::{MS, SECOND};
use super::random::Random;
use super::store_request::{Sender, StoreRequest, decode};
use super::world::World;
use quorate_protocol::api::{Code, Effect};
use quorate_protocol::kv::request::{Action, Body, KeysResponse, Mutation, Operation, Outcome};

/// The maximum number of calls that one client has in progress.
const CALLS_MAX: usize = 4;

impl World {
    /// Starts one call of a client, or several at once.
    pub(super) fn step_key_client(&mut self, n: usize) {
        if !self.clients_run {
            return;
        }
        let random = &mut self.key_clients.clients[n].random;
        let (pause, count) = (random.between(MS, self.plan.knobs.keys_us), if random.chance(300) { 3 } else { 1 });
        self.push(self.at + pause, Event::KeyClient { client: n });
        for _ in 0..count.min(CALLS_MAX - self.key_clients.clients[n].calls) {
            let (client, call) = (&mut self.key_clients.clients[n], self.key_clients.calls.len());
            client.calls += 1;
            self.key_clients.calls.push(KeyCall {
                client: n,
                request: client.choose(call, |lock| self.checker.newest_token(lock)),
                attempts_left: client.random.between(1, 8),
                #[cfg(test)]
                began_at: self.at,
                #[cfg(test)]
                response: None,
            });
            self.attempt_key_call(call);
        }
    }

    pub(super) fn attempt_key_call(&mut self, number: usize) {
        if !self.clients_run {
            return;
        }
        let call = &mut self.key_clients.calls[number];
        let client = &mut self.key_clients.clients[call.client];
        if let Action::Write(write) = &mut call.request.action {
            write.awaited = client.awaited.range((write.session, 0)..).next().map_or(write.seq, |(_, seq)| *seq);
        }
        let (request, mut random) = (call.request.clone(), Random::new(client.random.next()));
        let Some(machine) = self.random_agent(&mut random) else { return self.retry_key_call(number, false) };
        if !request.is_read() && random.chance(100) {
            let arrives = self.at + random.log_between(5, 3_000) * MS;
            self.push(arrives, Event::DelayedWrite { machine, request: Box::new(request) });
            return self.retry_key_call(number, true);
        }
        // Short timeouts make some requests expire while their entry is being replicated.
        let timeout_us = if random.chance(200) { random.log_between(2, 200) * MS } else { SECOND };
        self.send_store_request(Some(Sender::KeyCall(number)), machine, StoreRequest::Keys(request), timeout_us);
    }

    pub(super) fn on_key_outcome(&mut self, number: usize, outcome: &OperationOutcome) {
        let call = &mut self.key_clients.calls[number];
        let client = &mut self.key_clients.clients[call.client];
        let is_lost = client.random.chance(80);
        let KeysResponse { applied, body } = match (outcome, decode(outcome)) {
            (_, Some(response)) if !is_lost => response,
            (OperationOutcome::Answered(Err(failure)), _) if !is_lost => {
                let is_temporary = matches!(failure.code, Code::NoQuorum | Code::Busy | Code::Unavailable);
                if !is_temporary && failure.effect != Effect::Unknown {
                    call.attempts_left = 0;
                }
                return self.retry_key_call(number, failure.effect == Effect::Unknown);
            }
            _ => return self.retry_key_call(number, true),
        };
        client.applied = Some(applied);
        match body {
            Body::TooLarge { bytes, is_committed } => {
                call.request.response_bytes_max = 2 * bytes;
                self.counters.count("key responses too large");
                self.retry_key_call(number, is_committed);
            }
            Body::Forgotten => {
                self.counters.count("key results forgotten");
                self.end_key_call(number, None);
            }
            body => self.end_key_call(number, Some(body)),
        }
    }

    /// Schedules the next attempt, or ends the call if it has none left. `may_be_applied` describes the last attempt.
    fn retry_key_call(&mut self, number: usize, may_be_applied: bool) {
        let call = &mut self.key_clients.calls[number];
        if let Action::Write(write) = &mut call.request.action {
            write.is_retry |= may_be_applied;
        }
        call.attempts_left = call.attempts_left.saturating_sub(1);
        if call.attempts_left == 0 {
            return self.end_key_call(number, None);
        }
        let pause = self.key_clients.clients[call.client].random.log_between(1, 500) * MS;
        self.push(self.at + pause, Event::KeyAttempt { call: number });
    }

    fn end_key_call(&mut self, number: usize, body: Option<Body>) {
        let call = &mut self.key_clients.calls[number];
        let client = &mut self.key_clients.clients[call.client];
        client.calls -= 1;
        #[cfg(test)]
        {
            call.response = body.clone().map(|body| (self.at, body));
        }
        let seen = match &body {
            Some(Body::Value(found)) => found.iter().collect(),
            Some(Body::Page(page)) => page.keys.iter().collect(),
            Some(Body::Outcome(Outcome::Conflict { compared, .. })) => {
                compared.iter().flat_map(|c| &c.current).collect()
            }
            _ => Vec::new(),
        };
        client.seen.extend(seen.into_iter().map(|found| (found.key.clone(), (found.revision, found.value.clone()))));
        let Action::Write(write) = &call.request.action else { return };
        client.awaited.remove(&(write.session, write.seq));
        match (&body, &write.mutation) {
            (Some(Body::Outcome(Outcome::Written { revision, .. })), Mutation::Txn(txn)) => match txn.operations.last()
            {
                Some(Operation::Put { key, value, .. }) => {
                    drop(client.seen.insert(key.clone(), (*revision, value.clone())))
                }
                Some(other) => drop(client.seen.remove(other.key())),
                None => {}
            },
            (Some(Body::Outcome(Outcome::Conflict { .. })), _) => self.counters.count("key conflicts"),
            (Some(Body::Outcome(Outcome::Refused(_))), _) => self.counters.count("key writes over the limit"),
            _ => {}
        }
        self.counters.add("key writes retried", u64::from(write.is_retry && body.is_some()));
        if body.is_some() || !write.is_retry {
            self.checker.on_key_write_reported(write, body);
        }
    }
}
