//! Decodes a transaction of keys.

use super::key_input::{self, Bounded, Object, parse_ttl, present};
use bytes::Bytes;
use quorate_client::client::{Kv, Txn};
use quorate_primitives::text;
use quorate_protocol::kv::{Compare, TXN_OPERATIONS_MAX, check_txn_counts};
use quorate_protocol::limits::Illegal;
use serde::Deserialize;
use serde::de::{Deserializer, Error as _};
use serde_json::value::RawValue;
use std::time::Duration;

/// A transaction. If all comparisons in `when` are true, the operations in `then` are applied atomically and in order.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(test, derive(utoipa::ToSchema), schema(as = Transaction, examples(json!({"when": [{"key": "a", "absent": true}], "then": [{"put": "a", "value": "x"}]}))))]
pub(crate) struct TxnFields<'a> {
    #[serde(default, borrow)]
    #[cfg_attr(test, schema(value_type = Vec<CompareFields<'a>>, max_items = 128))]
    when: Bounded<Object<CompareFields<'a>>, TXN_OPERATIONS_MAX>,
    #[serde(default, borrow)]
    #[cfg_attr(test, schema(value_type = Vec<OperationFields<'a>>, max_items = 128))]
    then: Bounded<Object<OperationFields<'a>>, TXN_OPERATIONS_MAX>,
}

/// A comparison: `key` with one of `revision`, `value`, `value_b64` and `absent`, or `lock` with its fencing `token`.
///
/// A `null` is an error except in `value`: it usually comes from a failed lookup in a script, and ignoring it would
/// weaken the condition.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(test, derive(utoipa::ToSchema), schema(as = Comparison))]
struct CompareFields<'a> {
    #[serde(default, deserialize_with = "present")]
    #[cfg_attr(test, schema(value_type = String, required = false))]
    key: Option<String>,
    #[serde(default, deserialize_with = "present")]
    #[cfg_attr(test, schema(value_type = u64, required = false))]
    revision: Option<Integer>,
    #[serde(default, borrow, deserialize_with = "present")]
    #[cfg_attr(test, schema(value_type = serde_json::Value, required = false))]
    value: Option<&'a RawValue>,
    #[serde(default, deserialize_with = "present")]
    #[cfg_attr(test, schema(value_type = String, required = false))]
    value_b64: Option<String>,
    #[serde(default, deserialize_with = "present")]
    #[cfg_attr(test, schema(value_type = bool, required = false))]
    absent: Option<bool>,
    #[serde(default, deserialize_with = "present")]
    #[cfg_attr(test, schema(value_type = String, required = false))]
    lock: Option<String>,
    #[serde(default, deserialize_with = "present")]
    #[cfg_attr(test, schema(value_type = u64, required = false))]
    token: Option<Integer>,
}

/// An operation: `put` with `value` or `value_b64` and optionally `ttl`, or only `delete`, or only `get`. A string is
/// stored without its quotes, and any other JSON as written.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(test, derive(utoipa::ToSchema), schema(as = Operation))]
struct OperationFields<'a> {
    put: Option<String>,
    delete: Option<String>,
    get: Option<String>,
    #[serde(default, borrow, deserialize_with = "present")]
    #[cfg_attr(test, schema(value_type = serde_json::Value, required = false))]
    value: Option<&'a RawValue>,
    value_b64: Option<String>,
    ttl: Option<String>,
}

/// A revision or token. It may be quoted, because scripts get it as text.
struct Integer(u64);

impl<'de> Deserialize<'de> for Integer {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let json = <&RawValue>::deserialize(from)?.get();
        json.trim_matches('"').parse().map(Self).map_err(|_| {
            let start: String = json.chars().take(100).collect();
            D::Error::custom(format_args!("expected a non-negative integer, found {start}"))
        })
    }
}

/// The reason why a transaction cannot be decoded.
#[derive(Debug, thiserror::Error)]
pub enum InvalidTxn {
    /// The input is not JSON, or does not describe a valid transaction.
    #[error("{0}")]
    Malformed(String),
    /// The transaction has too many comparisons or operations.
    #[error("{}", .0.why)]
    TooLarge(Illegal),
}

/// What an operation does with its key.
#[derive(Debug, PartialEq)]
pub enum Action {
    /// Sets the value, with an optional time to live.
    Put(Bytes, Option<Duration>),
    /// Deletes the key.
    Delete,
    /// Reads the key.
    Get,
}

/// A transaction that was decoded.
#[derive(Debug, PartialEq)]
pub struct Transaction {
    #[doc(hidden)]
    pub compares: Vec<Compare>,
    /// The key and the action of each operation.
    pub operations: Vec<(String, Action)>,
}

impl CompareFields<'_> {
    fn check(self) -> Result<Compare, String> {
        let value = key_input::value(self.value, self.value_b64.as_deref())?;
        match (self.key, self.revision, value, self.absent, self.lock, self.token) {
            (Some(key), Some(Integer(revision)), None, None, None, None) => Ok(Compare::revision(key, revision)),
            (Some(key), None, Some(value), None, None, None) => Ok(Compare::value(key, value)),
            (Some(key), None, None, Some(true), None, None) => Ok(Compare::absent(key)),
            (None, None, None, None, Some(lock), Some(Integer(token))) => Ok(Compare::held(lock, token)),
            _ => {
                Err("it needs `key` with one of `revision`, `value` and `absent`: true, or `lock` with `token`".into())
            }
        }
    }
}

impl OperationFields<'_> {
    fn check(self) -> Result<(String, Action), String> {
        let value = key_input::value(self.value, self.value_b64.as_deref())?;
        let ttl = self.ttl.as_deref().map(parse_ttl).transpose().map_err(|why| format!("`ttl`: {why}"))?;
        match (self.put, self.delete, self.get, value, ttl) {
            (Some(key), None, None, Some(value), ttl) => Ok((key, Action::Put(value.into(), ttl))),
            (None, Some(key), None, None, None) => Ok((key, Action::Delete)),
            (None, None, Some(key), None, None) => Ok((key, Action::Get)),
            _ => Err("it needs `put` with `value` and optionally `ttl`, or only `delete`, or only `get`".into()),
        }
    }
}

impl Transaction {
    /// Returns the request that runs this transaction in `kv`.
    pub fn request<'a>(&self, kv: &'a Kv) -> Txn<'a> {
        self.operations.iter().fold(kv.txn().when(self.compares.clone()), |txn, (key, action)| match action {
            Action::Put(value, None) => txn.put(key, value.clone()),
            Action::Put(value, Some(ttl)) => txn.put_with_ttl(key, value.clone(), *ttl),
            Action::Delete => txn.delete(key),
            Action::Get => txn.get(key),
        })
    }
}

/// Decodes a transaction. `source` names the input in the error, which describes why it is invalid.
pub fn parse(json: &[u8], source: &str) -> Result<Transaction, InvalidTxn> {
    use InvalidTxn::{Malformed, TooLarge};
    let json = text::decode(json).map_err(|error| Malformed(error.to_string()))?;
    if json.trim_ascii().is_empty() {
        return Err(Malformed(format!("{source} is empty")));
    }
    let Object(TxnFields { when, then }) =
        serde_json::from_str(&json).map_err(|error| Malformed(key_input::json_error(&error)))?;
    if when.len == 0 && then.len == 0 {
        return Err(Malformed("it has no comparison and no operation".into()));
    }
    check_txn_counts(when.len, then.len).map_err(TooLarge)?;
    let compares = (1..).zip(when.kept).map(|(n, it)| it.0.check().map_err(|why| format!("comparison {n}: {why}")));
    let operations = (1..).zip(then.kept).map(|(n, it)| it.0.check().map_err(|why| format!("operation {n}: {why}")));
    let compares = compares.collect::<Result<_, _>>().map_err(Malformed)?;
    Ok(Transaction { compares, operations: operations.collect::<Result<_, _>>().map_err(Malformed)? })
}
