//! The steps of the clients of topics. They list topics at any agent, and append by key at any holder.
//!
//! A client keeps using a topic until it next lists them, so some appends go to deleted shards. A few appends go to
//! the wrong shard on purpose.

use super::client::{OperationKind, OperationOutcome};
use super::event::Event;
use super::invariant::Invariant;
use super::logs::LogName;
use super::plan::{MS, SECOND};
use super::random::random_index;
use super::topic_client::KeyedAppend;
use super::world::World;
use crate::node::{Reply, ShardKey, log_seed};
use quorate_protocol::topics::shard_index;

/// The number of keys that each client uses.
const KEYS: u64 = 5;
/// The maximum number of retries of an append with an id.
const RETRIES: u8 = 4;

impl World {
    /// Lets a client send its next request if its last one has ended.
    pub(super) fn step_topic_client(&mut self, client: usize) {
        if !self.clients_run {
            return;
        }
        let state = &mut self.topic_clients[client];
        let (pause_us, pending) = (state.random.between(MS, self.plan.knobs.topics_us), state.pending);
        self.push(self.at + pause_us, Event::TopicClient { client });
        if let Some(operation) = pending {
            let Some(outcome) = self.operations[operation].outcome.clone() else { return };
            self.topic_clients[client].pending = None;
            match (self.topic_clients[client].append.take(), outcome) {
                (Some(append), outcome) => self.on_keyed_outcome(client, append, operation, &outcome),
                (None, OperationOutcome::Answered(Ok(Reply::Topics(list)))) => {
                    self.topic_clients[client].topics = list.topics;
                }
                (None, _) => {}
            }
        }
        if self.topic_clients[client].pending.is_none() {
            self.start_topic_request(client);
        }
    }

    fn start_topic_request(&mut self, client: usize) {
        let state = &mut self.topic_clients[client];
        let random = &mut state.random;
        if state.topics.is_empty() || random.chance(60) {
            let machine = random_index(random, self.machines.len());
            self.topic_clients[client].pending = self.send_request(None, machine, OperationKind::ListTopics, SECOND);
            return;
        }
        let shards = &state.topics[random_index(random, state.topics.len())].shards;
        let key = format!("{client}-{}", random.below(KEYS));
        let is_misrouted = shards.len() > 1 && random.chance(30);
        let index = shard_index(key.as_bytes(), shards.len() as u32) as usize + usize::from(is_misrouted);
        // A topic that is being deleted may be listed without its shards.
        let Some(shard) = shards.get(index % shards.len().max(1)) else { return state.topics.clear() };
        let is_holder = |machine: &usize| shard.target.contains(&self.machines[*machine].name);
        let holders: Vec<usize> = (0..self.machines.len()).filter(is_holder).collect();
        let shard = ShardKey { number: shard.shard, seed: log_seed(&shard.log_id) };
        let log = LogName::Shard(shard);
        if random.chance(100) {
            let Some(machine) = random.pick(&holders) else { return };
            self.topic_clients[client].pending = self.send_to_log(machine, log, OperationKind::Read, 2 * SECOND);
            return;
        }
        let (first, count) = (self.next_value, if random.chance(200) { random.between(2, 4) } else { 1 });
        self.next_value += count;
        let (kind, retries_left) = match client % 2 {
            0 => (OperationKind::Append { first, count }, 0),
            _ => (OperationKind::IdempotentAppend { first, count }, RETRIES),
        };
        let bytes = random.pick(&[3_000, 300, 300, 0, 0, 0]).unwrap_or(0);
        let is_after_delete = self.checker.known_shard(shard).is_some_and(|known| known.is_reported_deleted);
        self.counters.add("appends to the wrong shard", u64::from(is_misrouted));
        self.counters.add("appends to deleted shards", u64::from(is_after_delete));
        self.attempt_keyed_append(
            client,
            KeyedAppend { log, kind, key, bytes, holders, retries_left, is_after_delete },
        );
    }

    /// Sends an append to a running holder. Returns the operation's index, or `None` if all holders are down.
    fn attempt_keyed_append(&mut self, client: usize, append: KeyedAppend) -> Option<usize> {
        let running: Vec<usize> = append.holders.iter().copied().filter(|m| self.machines[*m].is_up()).collect();
        let random = &mut self.topic_clients[client].random;
        let (machine, timeout_us) = (random.pick(&running)?, random.between(200, 2_000) * MS);
        let body = append.kind.to_keyed_request(timeout_us, append.bytes, &append.key);
        let operation = self.send_body_to_log(machine, append.log, append.kind, timeout_us, body)?;
        let state = &mut self.topic_clients[client];
        (state.pending, state.append) = (Some(operation), Some(append));
        Some(operation)
    }

    /// Retries an append with an id while an attempt may have been committed.
    fn on_keyed_outcome(&mut self, client: usize, append: KeyedAppend, operation: usize, outcome: &OperationOutcome) {
        let (OperationKind::Append { first, count } | OperationKind::IdempotentAppend { first, count }) = append.kind
        else {
            return;
        };
        let (log, attempt) = (append.log, &self.operations[operation]);
        if outcome.label() == "ok" {
            self.counters.count("shard appends acked");
            if append.is_after_delete {
                let what = format!("{} appends to a topic that was reported as deleted", log.on(attempt.machine));
                self.checker.report_violation(Invariant::DeletedStaysDeleted, what);
            }
            return;
        }
        if outcome.label() == "not-applied" && !attempt.may_be_committed {
            return;
        }
        let acked_before = attempt.acked_before;
        let retry = append.retries_left.checked_sub(1).map(|retries_left| KeyedAppend { retries_left, ..append });
        match retry.and_then(|retry| self.attempt_keyed_append(client, retry)) {
            Some(retry) => {
                self.counters.count("shard appends retried");
                let retry = &mut self.operations[retry];
                (retry.acked_before, retry.may_be_committed) = (acked_before, true);
            }
            None => self.check_log(log, |checker, _| checker.on_abandoned(first, count)),
        }
    }
}
