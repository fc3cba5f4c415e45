//! Checks the histories of keys in generated runs with porcupine, a generic search for a linearization.
//!
//! Unlike the invariant checker, the search does not take the order of operations from the log. The log only supplies
//! the changes that no client observed: expiries, and writes whose responses were lost.

use super::plan::Plan;
use super::world::World;
use bytes::Bytes;
use porcupine_rs::{Model, check_operations};
use quorate_protocol::api::ReadLevel;
use quorate_protocol::kv::request::{Action, Body, Mutation, Operation, Outcome, Query, Txn};
use quorate_protocol::kv::{Compare, KeyValue, OperationResult};
use std::collections::{BTreeMap, BTreeSet};

/// An operation with its result.
#[derive(Clone, Debug)]
enum Call {
    Read(Query, Body),
    Write(Mutation, Outcome),
    Expire { key: String, revision: u64 },
}

/// The sequential specification of one store.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Store {
    keys: BTreeMap<String, (u64, Bytes)>,
    /// The revision of the newest put.
    revision: Option<u64>,
}

impl Store {
    fn has(&self, key: &str, found: Option<&KeyValue>) -> bool {
        self.keys.get(key).cloned() == found.map(|found| (found.revision, found.value.clone()))
    }

    /// Returns whether a comparison is true. Locks are not part of this model.
    fn compare(&self, compare: &Compare) -> Option<bool> {
        match compare {
            Compare::Absent { key } => Some(!self.keys.contains_key(key)),
            Compare::Revision { key, revision } => Some(self.keys.get(key).is_some_and(|(r, _)| r == revision)),
            Compare::Value { key, value } => Some(self.keys.get(key).is_some_and(|(_, v)| v == value)),
            Compare::Held { .. } => None,
        }
    }

    fn read(&self, query: &Query, body: &Body) -> bool {
        match (query, body) {
            (Query::Get(key), Body::Value(found)) => self.has(key, found.as_ref()),
            (Query::List { prefix, after, limit, .. }, Body::Page(page)) => {
                let matching =
                    self.keys.iter().filter(|(key, _)| key.starts_with(prefix) && Some(*key) > after.as_ref());
                let listed = page.keys.iter().map(|found| (&found.key, found.revision));
                matching.take(*limit as usize).map(|(key, (revision, _))| (key, *revision)).eq(listed)
            }
            (query, _) => *query == Query::Usage,
        }
    }

    fn write(&mut self, mutation: &Mutation, outcome: &Outcome) -> bool {
        match mutation {
            Mutation::SetLimit { .. } => true,
            Mutation::Txn(txn) => self.transact(txn, outcome),
            Mutation::DeletePrefix(prefix) => {
                let count = self.keys.extract_if(.., |key, _| key.starts_with(prefix)).count() as u64;
                count == if let Outcome::Written { deleted, .. } = outcome { *deleted } else { 0 }
            }
        }
    }

    fn transact(&mut self, txn: &Txn, outcome: &Outcome) -> bool {
        let results = match outcome {
            Outcome::Conflict { compared, .. } => {
                return txn.compares.iter().zip(compared).all(|(c, r)| self.compare(c).is_none_or(|is| is == r.holds));
            }
            Outcome::Refused(_) => Vec::new(),
            Outcome::Results { results, .. } => results.clone(),
            Outcome::Written { revision, .. } => {
                let result = |(operation, revision): (&Operation, u64)| match operation {
                    Operation::Delete(_) => OperationResult::Delete(Some(revision)),
                    _ => OperationResult::Put(revision),
                };
                txn.operations.iter().zip(revision + 1 - txn.operations.len() as u64..).map(result).collect()
            }
        };
        txn.compares.iter().all(|compare| self.compare(compare) != Some(false))
            && txn.operations.iter().zip(results).all(|pair| match pair {
                (Operation::Get(key), OperationResult::Get(found)) => self.has(key, found.as_ref()),
                (Operation::Delete(key), OperationResult::Delete(at)) => {
                    self.keys.remove(key).is_some() == at.is_some()
                }
                (Operation::Put { key, value, .. }, OperationResult::Put(revision)) => {
                    self.keys.insert(key.clone(), (revision, value.clone()));
                    self.revision.replace(revision) < Some(revision)
                }
                _ => false,
            })
    }
}

impl Model for Store {
    type State = Self;
    type Op = Call;
    type Metadata = ();

    fn init() -> Self {
        Self::default()
    }

    fn step(state: &Self, call: &Call) -> (bool, Self) {
        let mut next = state.clone();
        let is_legal = match call {
            Call::Read(query, body) => next.read(query, body),
            Call::Write(mutation, outcome) => next.write(mutation, outcome),
            Call::Expire { key, revision } => next.keys.remove(key).is_some_and(|(current, _)| current == *revision),
        };
        (is_legal, next)
    }
}

type History = Vec<porcupine_rs::Operation<Store>>;

/// Runs the fault phase of `plan`, and returns the history of each store.
fn histories(plan: Plan) -> BTreeMap<String, History> {
    let mut w = World::new(plan);
    w.run_to(w.plan.calm_at_us);
    assert_eq!(w.checker.violation(), None);
    // A client may have got a response before the checker has seen its entry.
    w.clients_run = false;
    w.run_until(super::plan::SECOND, |w| !w.checker.has_open_claims());
    let (mut histories, mut answered) = (BTreeMap::<String, History>::new(), BTreeSet::new());
    let mut add = |store: &str, (from, to): (u64, u64), op| {
        let (call_time, return_time) = (from as i64, to as i64);
        let operation = porcupine_rs::Operation { client_id: None, call_time, return_time, op, metadata: None };
        histories.entry(store.into()).or_default().push(operation);
    };
    for call in &w.key_clients.calls {
        let Some((ended_at, body)) = call.response.clone() else { continue };
        let op = match (&call.request.action, body) {
            (Action::Read(ReadLevel::Linear, query), body) => Call::Read(query.clone(), body),
            // A write that repeats an idempotency key gets the outcome of another call.
            (Action::Write(write), _) if write.id.is_some() && w.checker.committed_write(write).is_none() => continue,
            (Action::Write(write), Body::Outcome(outcome)) => {
                answered.insert((write.session, write.seq));
                Call::Write(write.mutation.clone(), outcome)
            }
            _ => continue,
        };
        add(&call.request.store, (call.began_at, ended_at), op);
    }
    for (_, write) in w.checker.key_writes().iter().filter(|(id, _)| !answered.contains(id)) {
        if let Some(committed) = &write.committed
            && let Body::Outcome(outcome) = &committed.outcome
        {
            add(&write.store, (write.sent_at, committed.at), Call::Write(write.mutation.clone(), outcome.clone()));
        }
    }
    for expiry in w.checker.key_expiries() {
        add(&expiry.store, expiry.during, Call::Expire { key: expiry.key.clone(), revision: expiry.revision });
    }
    histories
}

/// Swaps the results of two consecutive gets of one key, so that the later one is stale. Returns whether there are any.
fn make_one_read_stale(history: &mut History) -> bool {
    let found = |operation: &porcupine_rs::Operation<Store>| match &operation.op {
        Call::Read(_, Body::Value(found)) => found.clone(),
        _ => None,
    };
    let gets: Vec<_> = history.iter().enumerate().filter_map(|(n, operation)| Some((n, found(operation)?))).collect();
    let mut pairs = gets.iter().flat_map(|first| gets.iter().map(move |second| (first, second)));
    let Some(((first, _), (second, _))) = pairs.find(|((first, old), (second, new))| {
        old.key == new.key && old.revision < new.revision && history[*first].return_time < history[*second].call_time
    }) else {
        return false;
    };
    let (old, new) = (history[*first].op.clone(), history[*second].op.clone());
    (history[*first].op, history[*second].op) = (new, old);
    true
}

#[test]
#[ignore = "`.ci/full-tests` runs it"]
fn histories_of_keys_are_linearizable_unless_a_read_is_falsified() {
    let (mut operations, mut falsified) = (0, 0);
    for plan in (0..).map(Plan::draw).filter(|plan| plan.knobs.keys_us > 0).take(8) {
        let seed = plan.seed;
        for (store, mut history) in histories(plan) {
            operations += history.len();
            assert!(check_operations(&history), "seed {seed}: the history of the store {store} is not linearizable");
            if make_one_read_stale(&mut history) {
                falsified += 1;
                assert!(!check_operations(&history), "seed {seed}: a stale read of the store {store} was accepted");
            }
        }
    }
    println!("{operations} operations; {falsified} falsified histories");
    assert!(operations >= 500 && falsified >= 3, "{operations} operations and {falsified} falsifications show little");
}
