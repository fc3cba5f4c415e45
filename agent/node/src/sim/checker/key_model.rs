//! A model of the key-value store that keeps every version, so that a request can be evaluated at any log offset.
//! It shares no code with the state machine or the leader.

use bytes::Bytes;
use quorate_protocol::api::{Code, Effect, Failure};
use quorate_protocol::kv::request::{Body, Mutation, Operation, Outcome, Query, Txn};
use quorate_protocol::kv::{
    Compare, Compared, KEY_OVERHEAD_BYTES, KeyValue, OperationResult, Page, TOTAL_BYTES_DEFAULT,
};
use std::collections::BTreeMap;
use std::time::Duration;

/// The value of a key between two changes.
#[derive(Clone, Debug)]
pub(super) struct Version {
    pub(super) value: Bytes,
    pub(super) revision: u64,
    /// The earliest simulated time at which the key may expire, if it has a time to live.
    pub(super) expires_at: Option<u64>,
}

/// A change that a write makes, named by the type of its record.
#[derive(Debug)]
pub(super) struct Change {
    pub(super) kind: &'static str,
    pub(super) key: String,
    pub(super) value: Bytes,
    pub(super) ttl_ms: Option<u64>,
}

/// The values of one variable, each with the log position from which it is visible.
#[derive(Debug)]
pub(super) struct Timeline<T>(Vec<(u64, T)>);

impl<T> Default for Timeline<T> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<T> Timeline<T> {
    pub(super) fn set(&mut self, from: u64, value: T) {
        self.0.push((from, value));
    }

    pub(super) fn at(&self, position: u64) -> Option<&T> {
        self.0[..self.0.partition_point(|(from, _)| *from <= position)].last().map(|(_, value)| value)
    }
}

/// All versions of all keys. The state at an offset includes the records before that offset.
#[derive(Debug, Default)]
pub(super) struct KeyModel {
    stores: BTreeMap<String, BTreeMap<String, Timeline<Option<Version>>>>,
    bytes: Timeline<u64>,
    bytes_max: Timeline<u64>,
    /// The number of keys that have a time to live.
    pub(super) expiring: usize,
}

fn weight(key: &str, value: &[u8]) -> u64 {
    (key.len() + value.len()) as u64 + KEY_OVERHEAD_BYTES
}

impl KeyModel {
    pub(super) fn version(&self, store: &str, key: &str, offset: u64) -> Option<&Version> {
        self.stores.get(store)?.get(key)?.at(offset)?.as_ref()
    }

    fn get(&self, store: &str, key: &str, offset: u64) -> Option<KeyValue> {
        let Version { value, revision, expires_at } = self.version(store, key, offset)?.clone();
        Some(KeyValue { key: key.into(), value, revision, ttl: expires_at.map(|_| Duration::ZERO) })
    }

    pub(super) fn list(&self, store: &str, prefix: &str, offset: u64) -> Vec<KeyValue> {
        let keys = self.stores.get(store).into_iter().flat_map(BTreeMap::keys);
        keys.filter(|key| key.starts_with(prefix)).filter_map(|key| self.get(store, key, offset)).collect()
    }

    fn bytes(&self, offset: u64) -> u64 {
        self.bytes.at(offset).copied().unwrap_or(0)
    }

    fn bytes_max(&self, offset: u64) -> u64 {
        self.bytes_max.at(offset).copied().unwrap_or(TOTAL_BYTES_DEFAULT)
    }

    /// Applies the record at `offset` to one key.
    pub(super) fn set(&mut self, store: &str, key: &str, offset: u64, new: Option<Version>) {
        let measure = |version: Option<&Version>| {
            version.map_or((0, 0), |v| (weight(key, &v.value), usize::from(v.expires_at.is_some())))
        };
        let (removed, added) = (measure(self.version(store, key, u64::MAX)), measure(new.as_ref()));
        self.bytes.set(offset + 1, self.bytes(u64::MAX) + added.0 - removed.0);
        self.expiring = self.expiring + added.1 - removed.1;
        self.stores.entry(store.into()).or_default().entry(key.into()).or_default().set(offset + 1, new);
    }

    pub(super) fn set_limit(&mut self, offset: u64, bytes_max: u64) {
        self.bytes_max.set(offset + 1, bytes_max);
    }

    /// Returns whether `body` is a correct response to `query` at `offset`.
    pub(super) fn answers(&self, store: &str, query: &Query, body: &Body, offset: u64) -> bool {
        match (query, body) {
            (Query::Get(key), Body::Value(value)) => self.get(store, key, offset) == *value,
            (Query::List { prefix, after, limit, keys_only }, Body::Page(page)) => {
                let mut keys = self.list(store, prefix, offset);
                keys.retain(|found| Some(&found.key) > after.as_ref());
                keys.iter_mut().filter(|_| *keys_only).for_each(|found| found.value.clear());
                let more = keys.len() > *limit as usize;
                keys.truncate(*limit as usize);
                *page == Page { keys, next_revision: offset, more }
            }
            (Query::Usage, Body::Usage(usage)) => {
                (usage.bytes, usage.bytes_max, usage.next_revision)
                    == (self.bytes(offset), self.bytes_max(offset), offset)
            }
            _ => false,
        }
    }

    /// Returns the changes and the outcome of a write whose first record would get `offset`. `is_held` checks whether
    /// a lock is held with a token.
    pub(super) fn evaluate(
        &self,
        store: &str,
        mutation: &Mutation,
        offset: u64,
        is_held: impl Fn(&str, u64) -> bool,
    ) -> (Vec<Change>, Outcome) {
        let one = |kind, key: &str, deleted| {
            let change = Change { kind, key: key.into(), value: Bytes::new(), ttl_ms: None };
            (vec![change], Outcome::Written { revision: offset, deleted })
        };
        let revision = offset.saturating_sub(1);
        let txn = match mutation {
            Mutation::Txn(txn) => txn,
            Mutation::SetLimit { .. } => return one("limit", "", 0),
            Mutation::DeletePrefix(prefix) => {
                return match self.list(store, prefix, offset).len() {
                    0 => (Vec::new(), Outcome::Results { revision, results: Vec::new() }),
                    count => one("delete-prefix", prefix, count as u64),
                };
            }
        };
        let compare = |compare: &Compare| {
            type Predicate<'a> = &'a dyn Fn(Option<&KeyValue>) -> bool;
            let (key, holds): (&str, Predicate<'_>) = match compare {
                Compare::Held { lock, token } => {
                    return Compared { holds: is_held(lock, *token), current: None };
                }
                Compare::Absent { key } => (key, &|current| current.is_none()),
                Compare::Revision { key, revision } => (key, &move |v| v.is_some_and(|v| v.revision == *revision)),
                Compare::Value { key, value } => (key, &move |v| v.is_some_and(|v| v.value == *value)),
            };
            let mut current = self.get(store, key, offset);
            let holds = holds(current.as_ref());
            current.iter_mut().filter(|_| !txn.returns_values).for_each(|current| current.value.clear());
            Compared { holds, current }
        };
        let compared: Vec<Compared> = txn.compares.iter().map(compare).collect();
        if compared.iter().all(|compared| compared.holds) {
            self.operate(store, txn, offset)
        } else {
            (Vec::new(), Outcome::Conflict { revision, compared })
        }
    }

    fn operate(&self, store: &str, txn: &Txn, first: u64) -> (Vec<Change>, Outcome) {
        let (mut changes, mut results, mut touched) = (Vec::new(), Vec::new(), BTreeMap::new());
        for operation in &txn.operations {
            let (key, revision) = (operation.key(), first + changes.len() as u64);
            let current = touched.entry(key).or_insert_with(|| self.get(store, key, first));
            results.push(match operation {
                Operation::Get(_) => OperationResult::Get(current.clone()),
                Operation::Delete(_) => OperationResult::Delete(current.take().map(|_| {
                    changes.push(Change { kind: "delete", key: key.into(), value: Bytes::new(), ttl_ms: None });
                    revision
                })),
                Operation::Put { value, ttl_ms, .. } => {
                    let ttl = ttl_ms.map(|_| Duration::ZERO);
                    *current = Some(KeyValue { key: key.into(), value: value.clone(), revision, ttl });
                    changes.push(Change { kind: "put", key: key.into(), value: value.clone(), ttl_ms: *ttl_ms });
                    OperationResult::Put(revision)
                }
            });
        }
        let size = |found: KeyValue| weight(&found.key, &found.value);
        let before: u64 = touched.keys().filter_map(|key| self.get(store, key, first)).map(size).sum();
        let after: u64 = touched.into_values().flatten().map(size).sum();
        if after > before && self.bytes(first) + after - before > self.bytes_max(first) {
            let (what, hint) = Default::default();
            let failure = Failure { code: Code::Refused, effect: Effect::NotApplied, what, hint };
            return (Vec::new(), Outcome::Refused(failure));
        }
        let revision = (first + changes.len() as u64).saturating_sub(1);
        if !changes.is_empty() && changes.len() == results.len() {
            (changes, Outcome::Written { revision, deleted: 0 })
        } else {
            (changes, Outcome::Results { revision, results })
        }
    }
}

/// Removes what the model does not predict: the remaining time to live, and the wording of a refusal.
pub(super) fn normalized(mut body: Body) -> Body {
    let values: Vec<&mut KeyValue> = match &mut body {
        Body::Value(value) => value.iter_mut().collect(),
        Body::Page(page) => page.keys.iter_mut().collect(),
        Body::Outcome(Outcome::Conflict { compared, .. }) => compared.iter_mut().flat_map(|c| &mut c.current).collect(),
        Body::Outcome(Outcome::Results { results, .. }) => results
            .iter_mut()
            .filter_map(|result| if let OperationResult::Get(value) = result { value.as_mut() } else { None })
            .collect(),
        Body::Outcome(Outcome::Refused(failure)) => {
            (failure.what, failure.hint) = Default::default();
            Vec::new()
        }
        Body::Outcome(Outcome::Written { .. })
        | Body::Usage(_)
        | Body::Forgotten
        | Body::TooLarge { .. }
        | Body::StoredAt(_)
        | Body::Repeated(_)
        | Body::IdReused => Vec::new(),
    };
    values.into_iter().for_each(|value| value.ttl = value.ttl.map(|_| Duration::ZERO));
    body
}
