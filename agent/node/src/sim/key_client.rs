//! The state of the simulated clients of keys, and the choice of their next requests.
//!
//! All clients share a few keys, so their writes conflict with each other and with expiries.

use super::lock_client::LOCKS;
use super::plan::Plan;
use super::random::Random;
use super::store_request::{first_write, keys_request, put};
use bytes::Bytes;
use quorate_protocol::api::ReadLevel;
use quorate_protocol::kv::Compare;
use quorate_protocol::kv::request::{Action, IdempotencyKey, KeysRequest, Mutation, Operation, Query, Txn};
use std::collections::{BTreeMap, BTreeSet};

const CLIENTS: usize = 3;
const KEYS: [&str; 5] = ["a/0", "a/1", "a/2", "b/0", "b/1"];
const PREFIXES: [&str; 3] = ["a/", "b/", ""];
/// The longest time to live of a key.
pub(super) const TTL_MS_MAX: u64 = 2_000;

/// One read or write of a client, with all its attempts.
#[derive(Debug)]
pub(super) struct KeyCall {
    pub(super) client: usize,
    /// The next attempt.
    pub(super) request: KeysRequest,
    pub(super) attempts_left: u64,
    #[cfg(test)]
    pub(super) began_at: u64,
    /// The time and the content of the response that ended the call.
    #[cfg(test)]
    pub(super) response: Option<(u64, quorate_protocol::kv::request::Body)>,
}

/// All clients of keys in a run.
#[derive(Debug)]
pub(super) struct KeyClients {
    pub(super) clients: Vec<KeyClient>,
    pub(super) calls: Vec<KeyCall>,
}

impl KeyClients {
    pub(super) fn of(plan: &Plan) -> Self {
        let new = |n| {
            let mut random = Random::of(plan.seed, "key client", n);
            KeyClient {
                session: random.next(),
                random,
                sets_limits: plan.knobs.small_key_limits && n == 0,
                next_seq: 0,
                awaited: BTreeSet::new(),
                calls: 0,
                applied: None,
                seen: BTreeMap::new(),
                with_id: None,
            }
        };
        Self { clients: (0..if plan.knobs.keys_us > 0 { CLIENTS } else { 0 }).map(new).collect(), calls: Vec::new() }
    }
}

/// A client whose concurrent writes share a session.
#[derive(Debug)]
pub(super) struct KeyClient {
    pub(super) random: Random,
    sets_limits: bool,
    session: u64,
    next_seq: u64,
    /// The session and number of each write in progress.
    pub(super) awaited: BTreeSet<(u64, u64)>,
    /// The number of calls in progress.
    pub(super) calls: usize,
    /// The log index in the latest response.
    pub(super) applied: Option<u64>,
    /// The revision and value that the client last saw for each key.
    pub(super) seen: BTreeMap<String, (u64, Bytes)>,
    /// The last write that had an idempotency key.
    with_id: Option<(IdempotencyKey, Mutation)>,
}

impl KeyClient {
    /// Chooses the first attempt of the next call. `number` is unique, and `token` returns a fencing token of a lock.
    pub(super) fn choose(&mut self, number: usize, token: impl Fn(&str) -> Option<u64>) -> KeysRequest {
        let action = match self.applied {
            None => Action::Read(ReadLevel::Committed, Query::Usage),
            Some(_) if self.random.chance(300) => self.read(),
            Some(sent_after) => self.write(number, sent_after, token),
        };
        let has_id = matches!(&action, Action::Write(write) if write.id.is_some());
        let is_list = matches!(action, Action::Read(_, Query::List { .. }));
        let mut request = keys_request(action);
        if !has_id && self.random.chance(150) {
            request.store = "other".into();
        }
        if !is_list && self.random.chance(300) {
            request.response_bytes_max = 0;
        }
        request
    }

    fn key(&mut self) -> &'static str {
        self.random.pick(&KEYS).unwrap_or_default()
    }

    fn prefix(&mut self) -> String {
        self.random.pick(&PREFIXES).unwrap_or_default().into()
    }

    fn read(&mut self) -> Action {
        let level = match (self.random.below(10), self.seen.values().map(|(revision, _)| *revision).max()) {
            (0, _) => ReadLevel::Committed,
            (1, Some(revision)) => ReadLevel::After(revision),
            _ => ReadLevel::Linear,
        };
        let query = match self.random.below(10) {
            0 => Query::Usage,
            1..=3 => Query::List {
                prefix: self.prefix(),
                after: self.random.chance(300).then(|| self.key().into()),
                limit: self.random.between(1, 6) as u32,
                keys_only: self.random.chance(200),
            },
            _ => Query::Get(self.key().into()),
        };
        Action::Read(level, query)
    }

    fn write(&mut self, number: usize, sent_after: u64, token: impl Fn(&str) -> Option<u64>) -> Action {
        let is_first = self.next_seq == 0;
        // A new session models a new process, such as a command. Many sessions cause evictions.
        if self.random.chance(300) {
            self.session = self.random.next();
        }
        let (key, mut id) = (self.key(), None);
        let mutation = match self.random.below(20) {
            choice if self.sets_limits && (is_first || choice == 0) => Mutation::SetLimit {
                bytes_max: self.random.log_between(150, 3_000),
                result_bytes_max: self.random.pick(&[600, 1_024, 1_024, 4_096]),
            },
            0..=4 => self.transaction(Vec::new(), number, key),
            5 | 6 => self.transaction(vec![Compare::absent(key)], number, key),
            7..=9 => self.transaction(vec![self.unchanged(key, false)], number, key),
            10 | 11 => Mutation::Txn(Txn { operations: vec![Operation::Delete(key.into())], ..Txn::default() }),
            12 => Mutation::DeletePrefix(self.prefix()),
            13 | 14 => {
                let repeated = self.with_id.take().filter(|_| self.random.chance(500));
                let (key, mutation) = repeated.unwrap_or_else(|| {
                    let id = IdempotencyKey { client: "sim".into(), id: number.to_string(), is_strict: false };
                    (id, self.transaction(Vec::new(), number, key))
                });
                (id, self.with_id) = (Some(key.clone()), Some((key, mutation.clone())));
                mutation
            }
            _ => self.large_transaction(number, token),
        };
        let mut write = first_write(self.session, sent_after, mutation);
        (write.seq, write.id) = (self.next_seq, id);
        self.next_seq += 1;
        self.awaited.insert((write.session, write.seq));
        Action::Write(write)
    }

    /// Returns a comparison which is true if the key is as this client last saw it.
    fn unchanged(&self, key: &str, by_value: bool) -> Compare {
        match self.seen.get(key) {
            Some((_, value)) if by_value => Compare::value(key, value.clone()),
            Some((revision, _)) => Compare::revision(key, *revision),
            None => Compare::absent(key),
        }
    }

    fn put(&mut self, number: usize, key: &str) -> Operation {
        let width = if self.random.chance(100) { 600 } else { 0 };
        let ttl_ms = self.random.chance(400).then(|| self.random.log_between(10, TTL_MS_MAX));
        put(key, format!("{number:width$}"), ttl_ms)
    }

    /// Returns a transaction with a single put.
    fn transaction(&mut self, compares: Vec<Compare>, number: usize, key: &str) -> Mutation {
        Mutation::Txn(Txn { compares, operations: vec![self.put(number, key)], returns_values: false })
    }

    fn large_transaction(&mut self, number: usize, token: impl Fn(&str) -> Option<u64>) -> Mutation {
        let mut txn = Txn { returns_values: self.random.chance(500), ..Txn::default() };
        for _ in 0..self.random.below(3) {
            let (key, lock) = (self.key(), self.random.pick(&LOCKS).unwrap_or_default());
            txn.compares.push(match (self.random.below(3), token(lock)) {
                (0, Some(token)) => Compare::held(lock, token),
                (choice, _) => self.unchanged(key, choice == 1),
            });
        }
        for _ in 0..self.random.below(5) {
            let key = self.key();
            txn.operations.push(match self.random.below(4) {
                0 => Operation::Get(key.into()),
                1 => Operation::Delete(key.into()),
                _ => self.put(number, key),
            });
        }
        Mutation::Txn(txn)
    }
}
