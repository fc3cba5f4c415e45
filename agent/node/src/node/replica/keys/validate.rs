//! Validates a write against the applied state and the entries in flight, and computes its records and outcome.

use super::draft::{Change, Effects, Plan, Speculation, UsedId};
use super::responses::{VALUE_OVERHEAD_BYTES, key_value, too_large};
use crate::machine::dedup::{StoredId, hash_of};
use crate::machine::keys::{Lookup, Version, WriteResult};
use crate::node::context::leases::LockStatus;
use crate::node::failures::not_applied;
use crate::node::replica::id_scope::{self, IdScope};
use crate::node::replica::verdict;
use quorate_protocol::api::{Code, Failure};
use quorate_protocol::append_options::SHARED_SCOPE;
use quorate_protocol::codec;
use quorate_protocol::kv::request::{Body, IdempotencyKey, Mutation, Operation, Outcome, Txn, Write};
use quorate_protocol::kv::{Compare, Compared, KeyValue, OperationResult, TXN_BYTES_MAX};
use quorate_protocol::record::fingerprint::Fingerprint;
use quorate_protocol::record::kv::Kind;
use quorate_protocol::record::kv_codec::{Ttl, WriteId};
use quorate_raft::mutant;

/// The leader's decision about a write. The outcome of a plan is valid once the plan's entry is committed.
pub(super) type Verdict<'a> = verdict::Verdict<Body, (Plan<'a>, Outcome)>;

pub(super) struct Validator<'s, I> {
    pub(super) state: Speculation<'s, I>,
    /// The offset that the write's first record would get.
    pub(super) next_offset: u64,
    /// The lease clock, including the time since the last tick.
    pub(super) clock_us: u64,
    /// The memory that the request has reserved for its response.
    pub(super) response_bytes_max: u32,
}

impl<'s, I: Iterator<Item = &'s Effects> + Clone> Validator<'s, I> {
    pub(super) fn validate<'w: 's>(&self, store: &'w str, write: &'w Write) -> Verdict<'w> {
        let ids = write.id.as_ref().map(|key| {
            let scope = IdScope::of(self.state.cx, &key.client, write.client == SHARED_SCOPE);
            let hashes = |name| IdHashes::of(name, key, store, &write.mutation, scope.stores_fingerprint);
            (hashes(scope.current), scope.other.map(hashes))
        });
        let (id, other) = (ids.map(|(id, _)| id), ids.and_then(|(_, other)| other));
        let earlier = || [id, other].into_iter().flatten().find_map(|id| self.check_id(id));
        if let Some(verdict) = self.check_session(write).or_else(earlier).or_else(|| self.check_id_capacity(id?)) {
            return verdict;
        }
        let write_id = WriteId { session: write.session, seq: write.seq, awaited: write.awaited };
        let last_change = self.state.last_change(store);
        let mut plan = Plan { store, last_change, write: Some(write_id), ..Plan::default() };
        let mut reader = ValueReader::new(self.response_bytes_max, self.clock_us);
        let Some(outcome) = self.evaluate(&write.mutation, &mut plan, &mut reader) else { return Verdict::Wait };
        if let Some(body) = reader.too_large().filter(|_| !matches!(outcome, Outcome::Refused(_))) {
            return Verdict::Done(body);
        }
        // The id of a delete that finds no key is stored too. Otherwise a repetition could delete a newer key.
        // Members advance their lease clocks to its time, so that must not be ahead of the leader's last tick.
        let id = id.and_then(|id| id.for_outcome(&outcome, (self.state.cx.lease_clock.us() / 1_000_000) as u32));
        if plan.changes.is_empty() && id.is_none() && (!write.is_retry || mutant!(KeyRefusalNotCommitted)) {
            return Verdict::IfLeading(Ok(Body::Outcome(outcome)));
        }
        plan.id = id;
        if !matches!(outcome, Outcome::Written { deleted, .. } if deleted == 0 || id.is_none()) {
            // This also commits the refusal of a retry. Otherwise the first attempt, if it is only delayed, could still
            // be applied after the client has seen the refusal.
            plan.store_outcome(&outcome);
        }
        let cx = self.state.cx;
        let only_deletes =
            || plan.changes.iter().all(|change| matches!(change.kind, Kind::Delete | Kind::DeletePrefix));
        let no_space = cx.leading.no_space_for_keys().filter(|_| !(only_deletes() && cx.disk.can_delete_keys()));
        no_space.map_or(Verdict::Write((plan, outcome)), Verdict::Refused)
    }

    /// Returns a verdict if an earlier attempt of the write is, or may be, in the log.
    fn check_session<'w>(&self, write: &Write) -> Option<Verdict<'w>> {
        if mutant!(KeyRetryNotRecognised) {
            return None;
        }
        let outcome = match self.state.cx.state.keys.look_up(write.session, write.seq, write.sent_after) {
            Lookup::Applied(&WriteResult::Written { revision, deleted }) => Outcome::Written { revision, deleted },
            Lookup::Applied(WriteResult::Encoded(outcome)) => {
                let decoded = || codec::decode(outcome, "outcome").map_or(Body::Forgotten, Body::Outcome);
                let body = too_large(outcome.len(), self.response_bytes_max, true).unwrap_or_else(decoded);
                return Some(Verdict::Done(body));
            }
            _ if self.state.has_write(write.session, write.seq) => return Some(Verdict::Wait),
            Lookup::Forgotten => return Some(Verdict::Done(Body::Forgotten)),
            Lookup::New => return None,
        };
        Some(Verdict::Done(Body::Outcome(outcome)))
    }

    /// Returns a verdict if a write with this idempotency key is in the log.
    fn check_id<'w>(&self, id: IdHashes) -> Option<Verdict<'w>> {
        let dedup = &self.state.cx.state.once;
        let repetition = match (dedup.ids.get(id.written), dedup.ids.get(id.stored)) {
            (Some(first), _) | (_, Some(first)) if id.is_strict && !id.may_repeat(first) => Some(Body::IdReused),
            (Some(last), _) if id.is_strict => Some(Body::Repeated(last.place.first)),
            (Some(last), _) => Some(Body::Outcome(Outcome::Written { revision: last.place.first, deleted: 0 })),
            (None, result) => result.map(|result| Body::StoredAt(result.place.first)),
        };
        if let Some(body) = repetition {
            return Some(Verdict::Done(body));
        }
        (self.state.has_id(id.written) || self.state.has_id(id.stored)).then_some(Verdict::Wait)
    }

    /// Returns a verdict if the idempotency key cannot be stored.
    fn check_id_capacity<'w>(&self, id: IdHashes) -> Option<Verdict<'w>> {
        let dedup = &self.state.cx.state.once;
        let (now_s, window_s) = ((self.clock_us / 1_000_000) as u32, dedup.memory.id_s);
        if dedup.ids.has_capacity(id.written, false, self.state.ids(), (now_s, window_s)) {
            return None;
        }
        let what = format!("the log's table of ids is full: each id is retained for {} minutes", window_s / 60);
        let hint = "write without an id, or shorten that time with `quorate log remember --ids`";
        Some(Verdict::Refused(not_applied(Code::Refused, what, hint)))
    }

    /// Fills in the changes of `plan`, and returns the outcome. Returns `None` if it depends on a command in flight.
    fn evaluate<'w: 's>(
        &self,
        mutation: &'w Mutation,
        plan: &mut Plan<'w>,
        reader: &mut ValueReader,
    ) -> Option<Outcome> {
        let keys = &self.state.cx.state.keys;
        let (change, deleted) = match mutation {
            Mutation::Txn(txn) => return self.evaluate_txn(txn, plan, reader),
            Mutation::DeletePrefix(prefix) => match keys.count_prefix(plan.store, prefix) {
                0 => return Some(Outcome::Results { revision: self.revision(), results: Vec::new() }),
                count => (Change { kind: Kind::DeletePrefix, key: prefix, ..Change::default() }, count as u64),
            },
            Mutation::SetLimit { bytes_max, result_bytes_max } => {
                let value = format!("{bytes_max}.{}", result_bytes_max.unwrap_or(keys.result_bytes_max())).into();
                (Change { kind: Kind::Limit, value, ..Change::default() }, 0)
            }
        };
        plan.changes.push(change);
        Some(Outcome::Written { revision: self.next_offset, deleted })
    }

    fn evaluate_txn<'w: 's>(&self, txn: &'w Txn, plan: &mut Plan<'w>, reader: &mut ValueReader) -> Option<Outcome> {
        let mut holds = Vec::new();
        for compare in &txn.compares {
            holds.push(self.compare(plan.store, compare)?);
        }
        let outcome = if holds.iter().all(|holds| *holds) {
            self.operate(txn, plan, reader)
        } else {
            self.conflict(txn, plan.store, holds, reader)
        };
        Some(outcome.unwrap_or_else(|failure| {
            (plan.changes, plan.growth) = (Vec::new(), 0);
            Outcome::Refused(failure)
        }))
    }

    /// Returns whether a comparison is true, or `None` if that depends on a command in flight.
    fn compare(&self, store: &str, compare: &'s Compare) -> Option<bool> {
        Some(match compare {
            Compare::Revision { key, revision } => self.state.get(store, key).is_some_and(|v| v.revision == *revision),
            Compare::Value { key, value } => self.state.get(store, key).is_some_and(|v| v.value == value),
            Compare::Absent { key } => self.state.get(store, key).is_none(),
            Compare::Held { lock, token } => match self.state.cx.lock_status(store, lock, *token) {
                LockStatus::Held => true,
                LockStatus::NotHeld => false,
                LockStatus::Releasing => return None,
            },
        })
    }

    fn conflict(
        &self,
        txn: &'s Txn,
        store: &str,
        holds: Vec<bool>,
        reader: &mut ValueReader,
    ) -> Result<Outcome, Failure> {
        let mut compared = Vec::new();
        for (compare, holds) in txn.compares.iter().zip(holds) {
            let current = match compare {
                Compare::Revision { key, .. } | Compare::Value { key, .. } | Compare::Absent { key } => {
                    self.state.get(store, key)
                }
                Compare::Held { .. } => None,
            };
            let current = current.map(|v| if txn.returns_values { v } else { Version { value: &[], ..v } });
            compared.push(Compared { holds, current: reader.read(current)? });
        }
        Ok(Outcome::Conflict { revision: self.revision(), compared })
    }

    fn operate<'w: 's>(&self, txn: &'w Txn, plan: &mut Plan<'w>, reader: &mut ValueReader) -> Result<Outcome, Failure> {
        let mut results = Vec::with_capacity(txn.operations.len());
        reader.bytes_left = TXN_BYTES_MAX.saturating_sub(txn.bytes());
        for operation in &txn.operations {
            let (key, offset) = (operation.key(), self.next_offset + plan.changes.len() as u64);
            let current = self.current(plan, key);
            let weight = current.map_or(0, |version| version.weight() as i64);
            results.push(match operation {
                Operation::Get(_) => OperationResult::Get(reader.read(current)?),
                Operation::Delete(_) if current.is_none() => OperationResult::Delete(None),
                Operation::Delete(_) => {
                    plan.growth -= weight;
                    plan.changes.push(Change { kind: Kind::Delete, key, ..Change::default() });
                    OperationResult::Delete(Some(offset))
                }
                Operation::Put { value, ttl_ms, .. } => {
                    let clock_us = self.state.cx.lease_clock.us();
                    let ttl = ttl_ms.map(|ms| Ttl { clock_us, deadline_us: self.clock_us.saturating_add(ms * 1000) });
                    plan.growth += Version { key, value, revision: offset, deadline_us: None }.weight() as i64 - weight;
                    plan.changes.push(Change { key, value: value.clone(), ttl, ..Change::default() });
                    OperationResult::Put(offset)
                }
            });
        }
        self.check_capacity(plan)?;
        let revision = (self.next_offset + plan.changes.len() as u64).saturating_sub(1);
        let is_implied = !results.is_empty() && plan.changes.len() == results.len();
        Ok(if is_implied { Outcome::Written { revision, deleted: 0 } } else { Outcome::Results { revision, results } })
    }

    /// Returns the version of a key after the changes that `plan` has so far.
    fn current<'p>(&'p self, plan: &'p Plan<'_>, key: &'s str) -> Option<Version<'p>> {
        let Some(at) = plan.changes.iter().rposition(|change| change.key == key) else {
            return self.state.get(plan.store, key);
        };
        let Change { kind, value, ttl, .. } = &plan.changes[at];
        let (revision, deadline_us) = (self.next_offset + at as u64, ttl.map(|ttl| ttl.deadline_us));
        (*kind == Kind::Put).then_some(Version { key, value, revision, deadline_us })
    }

    fn check_capacity(&self, plan: &Plan<'_>) -> Result<(), Failure> {
        let state = &self.state.cx.state;
        if plan.growth <= 0 {
            return Ok(());
        }
        let (bytes, bytes_max) = (self.state.bytes(), state.keys.bytes_max());
        if bytes.saturating_add_signed(plan.growth) <= bytes_max {
            return Ok(());
        }
        let what = format!("the keys take {bytes} of at most {bytes_max} bytes, and this write adds {}", plan.growth);
        Err(not_applied(Code::Refused, what, "delete keys, or raise the limit with `quorate kv limit`"))
    }

    /// Returns the newest revision before this write.
    fn revision(&self) -> u64 {
        self.next_offset.saturating_sub(1)
    }
}

/// The hashes of an idempotency key. The table of ids stores only the offset of a write's last record, so the hash says
/// what that record is.
#[derive(Clone, Copy)]
struct IdHashes {
    /// The last record is a change, and its offset is the whole outcome.
    written: u128,
    /// The last record stores the outcome.
    stored: u128,
    fingerprint: u32,
    /// The hashes of the values and of the caller, and whether the log can store them.
    contents: Fingerprint,
    stores_contents: bool,
    is_strict: bool,
}

/// The fingerprint of the writes that leaders before version 0.1.2 have stored.
const FINGERPRINT_UNKNOWN: u32 = 1;

/// Hashes the store, and the kind and key of each operation. It omits values, times to live and comparisons, because a
/// compare-and-swap loop changes them under one id. The result is stored, so this function never changes.
fn fingerprint(store: &str, mutation: &Mutation) -> u32 {
    let mut text = String::new();
    let mut add = |kind: &str, key: &str| text.extend([kind, key, "\0"]);
    match mutation {
        Mutation::Txn(txn) => txn.operations.iter().for_each(|operation| match operation {
            Operation::Put { key, .. } => add("p", key),
            Operation::Delete(key) => add("d", key),
            Operation::Get(key) => add("g", key),
        }),
        Mutation::DeletePrefix(prefix) => add("x", prefix),
        Mutation::SetLimit { .. } => {}
    }
    (hash_of(store, &text) as u32).max(FINGERPRINT_UNKNOWN + 1)
}

impl IdHashes {
    /// No id of an append contains a control character, so these never collide with one.
    fn of(scope: &str, key: &IdempotencyKey, store: &str, mutation: &Mutation, stores_contents: bool) -> Self {
        let hash = |kind: char| hash_of(scope, &format!("{kind}{}", key.id));
        let operations = if let Mutation::Txn(txn) = mutation { &txn.operations[..] } else { &[] };
        let values = operations.iter().filter_map(|operation| match operation {
            Operation::Put { value, .. } => Some(&value[..]),
            Operation::Delete(_) | Operation::Get(_) => None,
        });
        Self {
            written: hash('\u{1}'),
            stored: hash('\u{2}'),
            fingerprint: fingerprint(store, mutation),
            contents: Fingerprint::of_values(&key.client, values),
            stores_contents,
            is_strict: key.is_strict,
        }
    }

    /// Returns whether this write may be a repetition of the one that has used its id.
    fn may_repeat(self, first: &StoredId) -> bool {
        self.has_operations_of(first.place.count) && id_scope::may_repeat(self.contents, first)
    }

    fn has_operations_of(self, fingerprint: u32) -> bool {
        [self.fingerprint, FINGERPRINT_UNKNOWN].contains(&fingerprint)
    }

    /// Returns the id to store with `outcome`. A write that has failed does not use up its id.
    fn for_outcome(self, outcome: &Outcome, lease_clock_s: u32) -> Option<UsedId> {
        let hash = match outcome {
            Outcome::Written { deleted: 0, .. } => self.written,
            Outcome::Written { .. } | Outcome::Results { .. } => self.stored,
            Outcome::Conflict { .. } | Outcome::Refused(_) => return None,
        };
        let contents = self.stores_contents.then_some(self.contents);
        Some(UsedId { hash, fingerprint: self.fingerprint, contents, lease_clock_s })
    }
}

/// Copies the values that a transaction returns, as far as the request has reserved memory for them.
struct ValueReader {
    /// The bytes of keys and values that the transaction may still return.
    bytes_left: usize,
    /// The size that the response would have, and the memory that is reserved for it.
    response_bytes: usize,
    response_bytes_max: u32,
    clock_us: u64,
}

impl ValueReader {
    fn new(response_bytes_max: u32, clock_us: u64) -> Self {
        Self { bytes_left: TXN_BYTES_MAX, response_bytes: 0, response_bytes_max, clock_us }
    }

    /// Returns the response that makes the client reserve more memory, if some values were not copied.
    fn too_large(&self) -> Option<Body> {
        too_large(self.response_bytes, self.response_bytes_max, false)
    }

    fn read(&mut self, version: Option<Version<'_>>) -> Result<Option<KeyValue>, Failure> {
        let Some(version) = version else { return Ok(None) };
        let bytes = version.key.len() + version.value.len();
        self.bytes_left = self.bytes_left.checked_sub(bytes).ok_or_else(|| {
            let what = format!("the transaction and its results have more than {TXN_BYTES_MAX} bytes");
            not_applied(Code::Invalid, what, "read or compare fewer keys in one transaction")
        })?;
        self.response_bytes += bytes + VALUE_OVERHEAD_BYTES;
        Ok(self.too_large().is_none().then(|| key_value(version, self.clock_us)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fingerprint_is_pinned_and_covers_only_store_kinds_and_keys() {
        let put =
            |key: &str, value: &'static str| Operation::Put { key: key.into(), value: value.into(), ttl_ms: None };
        let of = |store, compares, operations| {
            fingerprint(store, &Mutation::Txn(Txn { compares, operations, returns_values: false }))
        };
        let first = of("default", Vec::new(), vec![put("a", "1"), Operation::Get("b".into())]);
        assert_eq!(first, 0xd9b3_5bd3);
        assert_eq!(first, of("default", vec![Compare::absent("a")], vec![put("a", "2"), Operation::Get("b".into())]));
        assert_ne!(first, of("other", Vec::new(), vec![put("a", "1"), Operation::Get("b".into())]));
        assert_ne!(first, of("default", Vec::new(), vec![put("a", "1"), Operation::Delete("b".into())]));
        assert_ne!(first, of("default", Vec::new(), vec![put("agb", "1")]));
    }

    #[test]
    fn id_without_a_fingerprint_matches_every_write() {
        let key = IdempotencyKey { client: "app".into(), id: "1".into(), is_strict: true };
        let id = IdHashes::of("app", &key, "default", &Mutation::DeletePrefix("a/".into()), false);
        assert!(id.has_operations_of(1) && id.has_operations_of(id.fingerprint));
        assert!(!id.has_operations_of(id.fingerprint ^ 2));
    }
}
