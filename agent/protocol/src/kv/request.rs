//! The requests for keys that clients and agents exchange, and their responses.

use super::binary;
use super::limits::{
    TOTAL_BYTES_MAX, TXN_BYTES_MAX, VALUE_BYTES_MAX, check_key, check_prefix, check_store, check_txn_counts,
    out_of_range,
};
use super::types::{Compare, Compared, KeyValue, OperationResult, Page, Usage};
use crate::api::{Failure, ReadLevel};
use crate::duration::DURATION_MAX;
use crate::limits::{Illegal, check_id, shown};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// The size of the largest response, in bytes.
pub const RESPONSE_BYTES_MAX: u32 = TXN_BYTES_MAX as u32 + (64 << 10);

/// A request for the key-value store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeysRequest {
    /// The store's name.
    pub store: String,
    /// The memory that the agent reserves for the response. A larger response is replaced by [`Body::TooLarge`].
    /// Reserving the maximum for every request would allow only a few of them in flight.
    pub response_bytes_max: u32,
    /// The read or the write.
    pub action: Action,
}

/// A read or a write of keys.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Action {
    /// Answers the query at this consistency level.
    Read(ReadLevel, Query),
    /// Changes keys.
    Write(Write),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[doc(hidden)]
pub enum Query {
    Get(String),
    List { prefix: String, after: Option<String>, limit: u32, keys_only: bool },
    Usage,
}

/// One attempt of a write.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Write {
    /// The client's random session id.
    pub session: u64,
    /// The number of this write in its session.
    pub seq: u64,
    /// The lowest number for which the client still awaits a result. The log discards the results below it.
    pub awaited: u64,
    /// A log index that was applied before the first attempt was sent. The log uses it to determine whether it would
    /// still have the result of an earlier attempt.
    pub sent_after: u64,
    /// Whether an earlier attempt may have been applied, or may still be under way.
    pub is_retry: bool,
    /// The caller's idempotency key, if any. Unlike `session` and `seq`, it identifies the write across sessions.
    pub id: Option<IdempotencyKey>,
    /// The change.
    pub mutation: Mutation,
    /// The client's name if it is a team's member, and otherwise empty. It is the
    /// [`SHARED_SCOPE`](crate::append_options::SHARED_SCOPE) if `id` belongs to that. The agent fills it in from the certificate.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub client: String,
}

/// A caller's id for one write.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IdempotencyKey {
    /// The client's name. The agent fills it in from the certificate.
    pub client: String,
    /// The id as the caller has given it.
    pub id: String,
    /// Whether a used id is answered with [`Body::Repeated`] or [`Body::IdReused`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_strict: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[doc(hidden)]
pub enum Mutation {
    Txn(Txn),
    DeletePrefix(String),
    /// Sets the limit on the size of all stores, and on the memory for results of writes if that is given.
    SetLimit {
        bytes_max: u64,
        result_bytes_max: Option<u64>,
    },
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[doc(hidden)]
pub struct Txn {
    #[doc(hidden)]
    pub compares: Vec<Compare>,
    #[doc(hidden)]
    pub operations: Vec<Operation>,
    /// Whether failed comparisons return the current values, and not only the revisions.
    #[doc(hidden)]
    pub returns_values: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[doc(hidden)]
pub enum Operation {
    Put {
        key: String,
        #[serde(with = "binary")]
        value: Bytes,
        ttl_ms: Option<u64>,
    },
    Delete(String),
    Get(String),
}

/// The response to a [`KeysRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeysResponse {
    /// The responder's last applied log index.
    pub applied: u64,
    /// The result.
    pub body: Body,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[doc(hidden)]
pub enum Body {
    Value(Option<KeyValue>),
    Page(Page),
    Usage(Usage),
    Outcome(Outcome),
    /// This attempt was not applied, because the log cannot rule out that it has applied an earlier one.
    Forgotten,
    /// The response needs more memory than the request has reserved. `is_committed` means that the log has the
    /// outcome of the write, and returns it to a retry.
    TooLarge {
        bytes: u32,
        is_committed: bool,
    },
    /// A write with this idempotency key has succeeded, and its outcome is the `result` record at this offset.
    StoredAt(u64),
    /// A write with this strict idempotency key has succeeded, and its last record has this revision.
    Repeated(u64),
    /// This strict idempotency key belongs to a write with other keys or operations. Nothing was written.
    IdReused,
}

/// The result of a write. It is also the value of a `result` record, so its encoding is a stored format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[doc(hidden)]
pub enum Outcome {
    /// Each operation wrote one record, the last one at `revision`. `deleted` counts the keys of a deleted prefix.
    Written { revision: u64, deleted: u64 },
    /// The write succeeded, and had operations that wrote no record.
    Results { revision: u64, results: Vec<OperationResult> },
    /// A comparison failed.
    Conflict { revision: u64, compared: Vec<Compared> },
    /// The write would exceed a limit that depends on the state.
    Refused(Failure),
}

impl KeysRequest {
    /// Validates the request against all limits that do not depend on the state. `record_bytes_max` is the cluster's
    /// limit on the value of a record.
    pub fn check(&self, record_bytes_max: usize) -> Result<(), Illegal> {
        check_store(&self.store)?;
        match &self.action {
            Action::Read(_, Query::Get(key)) => check_key(key),
            Action::Read(_, Query::List { prefix, after, .. }) => {
                check_prefix(prefix).and(after.as_deref().map_or(Ok(()), check_prefix))
            }
            Action::Read(_, Query::Usage) => Ok(()),
            Action::Write(write) => write.check(record_bytes_max.min(VALUE_BYTES_MAX)),
        }
    }

    /// Returns whether the request only reads.
    pub fn is_read(&self) -> bool {
        matches!(self.action, Action::Read(..))
    }
}

impl Write {
    fn check(&self, value_bytes_max: usize) -> Result<(), Illegal> {
        if let Some(IdempotencyKey { id, .. }) = &self.id {
            check_id("id", id)?;
            // The id is written to the log, which the role `read` must not cause.
            let changes_keys = match &self.mutation {
                Mutation::Txn(txn) => !txn.is_read_only(),
                Mutation::DeletePrefix(_) => true,
                Mutation::SetLimit { .. } => false,
            };
            if !changes_keys {
                return Err(out_of_range("id", "only a write with a put or a delete can have one".into()));
            }
        }
        match &self.mutation {
            Mutation::Txn(txn) => txn.check(value_bytes_max),
            Mutation::DeletePrefix(prefix) => check_prefix(prefix),
            Mutation::SetLimit { bytes_max, result_bytes_max } => {
                let largest = (*bytes_max).max(result_bytes_max.unwrap_or(0).saturating_mul(16));
                if largest > TOTAL_BYTES_MAX {
                    let why = format!("at most {TOTAL_BYTES_MAX} bytes (512 MiB), this is {largest}");
                    return Err(out_of_range("limit", why));
                }
                Ok(())
            }
        }
    }
}

impl Txn {
    #[doc(hidden)]
    pub fn check(&self, value_bytes_max: usize) -> Result<(), Illegal> {
        check_txn_counts(self.compares.len(), self.operations.len())?;
        for compare in &self.compares {
            match compare {
                Compare::Revision { key, .. } | Compare::Value { key, .. } | Compare::Absent { key } => check_key(key)?,
                Compare::Held { lock, .. } => check_id("lock name", lock)?,
            }
        }
        for operation in &self.operations {
            check_key(operation.key())?;
            let Operation::Put { key, value, ttl_ms } = operation else { continue };
            if value.len() > value_bytes_max {
                let setting =
                    if value_bytes_max < VALUE_BYTES_MAX { "; `record_bytes_max` sets this limit" } else { "" };
                let why =
                    format!("at most {value_bytes_max} bytes, that of {} has {}{setting}", shown(key), value.len());
                return Err(out_of_range("value", why));
            }
            if ttl_ms.is_some_and(|ms| ms == 0 || u128::from(ms) > DURATION_MAX.as_millis()) {
                return Err(out_of_range("time to live", "use 1 ms to 10 years, or give none".into()));
            }
        }
        if self.bytes() > TXN_BYTES_MAX {
            let why = format!("at most {TXN_BYTES_MAX} bytes of keys and values, this has {}; split it", self.bytes());
            return Err(out_of_range("transaction", why));
        }
        Ok(())
    }

    #[doc(hidden)]
    pub fn is_read_only(&self) -> bool {
        self.operations.iter().all(|operation| matches!(operation, Operation::Get(_)))
    }

    /// Returns the size of all keys and values in the transaction.
    #[doc(hidden)]
    pub fn bytes(&self) -> usize {
        let compared = self.compares.iter().map(|compare| match compare {
            Compare::Value { key, value } => key.len() + value.len(),
            Compare::Revision { key, .. } | Compare::Absent { key } | Compare::Held { lock: key, .. } => key.len(),
        });
        let written = self.operations.iter().map(|operation| match operation {
            Operation::Put { key, value, .. } => key.len() + value.len(),
            Operation::Delete(key) | Operation::Get(key) => key.len(),
        });
        compared.chain(written).sum()
    }
}

impl Operation {
    /// Returns the key that the operation concerns.
    pub fn key(&self) -> &str {
        let (Self::Put { key, .. } | Self::Delete(key) | Self::Get(key)) = self;
        key
    }
}
