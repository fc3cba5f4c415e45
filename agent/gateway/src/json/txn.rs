//! The result of a transaction as JSON.

use super::keys::ttl_seconds;
use super::record::{ValueField, Values};
use super::txn_input::Transaction;
use quorate_protocol::kv::{Compare, Compared, KeyValue, OperationResult, TxnResult};
use quorate_protocol::limits::shown;
use serde::Serialize;

/// The result of a transaction.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct TxnObject<'a> {
    v: u32,
    succeeded: bool,
    /// The revision of the last change. If nothing has changed, the newest revision that the transaction saw.
    revision: u64,
    /// One result for each operation, if the transaction succeeded.
    results: Vec<ResultObject<'a>>,
    /// One result for each comparison, if the transaction failed.
    pub(crate) compared: Vec<ComparedObject<'a>>,
    /// With an idempotency key: whether this is the result of an earlier request.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schema(nullable = false))]
    pub(crate) deduped: Option<bool>,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(untagged)]
enum ResultObject<'a> {
    Put { put: &'a str, revision: u64 },
    Delete { delete: &'a str, revision: Option<u64> },
    Get(ReadObject<'a>),
}

// Some generators of clients cannot flatten a field inside a variant, so such variants are structs.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct ReadObject<'a> {
    get: &'a str,
    #[serde(flatten)]
    current: CurrentFields<'a>,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(crate) struct ComparedKeyObject<'a> {
    key: &'a str,
    holds: bool,
    #[serde(flatten)]
    current: CurrentFields<'a>,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(untagged)]
pub(crate) enum ComparedObject<'a> {
    Key(ComparedKeyObject<'a>),
    Lock { lock: &'a str, holds: bool },
}

/// The state of a key. All fields are `null` if it does not exist.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(crate) struct CurrentFields<'a> {
    #[serde(flatten)]
    value: ValueField<'a>,
    revision: Option<u64>,
    ttl_s: Option<u64>,
}

impl<'a> CurrentFields<'a> {
    fn new(entry: Option<&'a KeyValue>, values: Values) -> Self {
        Self {
            value: entry.map_or_else(ValueField::null, |entry| ValueField::new(&entry.value, values)),
            revision: entry.map(|entry| entry.revision),
            ttl_s: entry.and_then(|entry| entry.ttl).map(ttl_seconds),
        }
    }
}

impl<'a> TxnObject<'a> {
    /// Describes the result of `txn`, with values encoded as `values` asks.
    pub fn new(txn: &'a Transaction, result: &'a TxnResult, values: Values) -> Self {
        let current = |entry: &'a Option<KeyValue>| CurrentFields::new(entry.as_ref(), values);
        let results = txn.operations.iter().zip(&result.results).map(|((key, _), result)| match result {
            OperationResult::Put(revision) => ResultObject::Put { put: key, revision: *revision },
            OperationResult::Delete(revision) => ResultObject::Delete { delete: key, revision: *revision },
            OperationResult::Get(entry) => ResultObject::Get(ReadObject { get: key, current: current(entry) }),
        });
        let compared = txn.compares.iter().zip(&result.compared).map(|(compare, compared)| match compare {
            Compare::Held { lock, .. } => ComparedObject::Lock { lock, holds: compared.holds },
            _ => ComparedObject::Key(ComparedKeyObject {
                key: subject(compare),
                holds: compared.holds,
                current: current(&compared.current),
            }),
        });
        let TxnResult { succeeded, revision, .. } = *result;
        Self { v: 1, succeeded, revision, results: results.collect(), compared: compared.collect(), deduped: None }
    }
}

/// Describes the first comparison that has failed.
pub fn why_failed(compares: &[Compare], compared: &[Compared]) -> String {
    let failed = (1..).zip(compares.iter().zip(compared)).find(|(_, (_, compared))| !compared.holds);
    failed.map_or("a comparison failed".into(), |(n, (compare, compared))| {
        format!("comparison {n} failed ({})", describe_failure(compare, compared))
    })
}

/// Returns the key or lock that `compare` is about.
pub fn subject(compare: &Compare) -> &str {
    match compare {
        Compare::Revision { key, .. } | Compare::Value { key, .. } | Compare::Absent { key } => key,
        Compare::Held { lock, .. } => lock,
    }
}

fn describe_failure(compare: &Compare, compared: &Compared) -> String {
    let name = shown(subject(compare));
    match (compare, &compared.current) {
        (Compare::Held { token, .. }, _) => format!("the lock {name} is not held with the token {token}"),
        (_, None) => format!("the key {name} does not exist"),
        (Compare::Value { .. }, Some(_)) => format!("the key {name} has another value"),
        (_, Some(current)) => format!("the key {name} has the revision {}", current.revision),
    }
}
