//! Builders for puts, lists and transactions.

use super::once::Deduplicated;
use crate::client::error::ClientError;
use crate::client::{Client, unexpected};
use bytes::Bytes;
use quorate_protocol::api::ReadLevel;
use quorate_protocol::kv::request::{self, Body, Mutation, Operation, Outcome, Query};
use quorate_protocol::kv::{Compare, OperationResult, PAGE_KEYS_MAX, Page, TxnResult};
use quorate_protocol::limits::Illegal;
use std::time::Duration;

/// Converts a time to live to milliseconds, rounding up.
fn millis(ttl: Duration) -> u64 {
    u64::try_from(ttl.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX)
}

/// Returns the error for a write to `key` whose only comparison has failed.
pub(super) fn key_conflict(key: String, outcome: &Outcome) -> ClientError {
    let Outcome::Conflict { compared, .. } = outcome else { return unexpected("write") };
    let current = compared.first().and_then(|compared| compared.current.as_ref());
    ClientError::KeyConflict { key, current: current.map(|current| current.revision) }
}

/// A builder for the write of one key, created by [`Kv::put_builder`](crate::client::Kv::put_builder).
#[derive(Clone, Debug)]
#[must_use = "nothing is written until `send` is awaited"]
pub struct PutBuilder<'a> {
    client: &'a Client,
    store: &'a str,
    key: String,
    value: Bytes,
    ttl: Option<Duration>,
    condition: Option<Compare>,
    id: Option<String>,
}

impl<'a> PutBuilder<'a> {
    pub(super) fn new(client: &'a Client, store: &'a str, key: String, value: Bytes) -> Self {
        Self { client, store, key, value, ttl: None, condition: None, id: None }
    }

    /// Makes the key expire after `ttl`, unless it is written again. Time counts only while the cluster has a leader.
    pub fn ttl(self, ttl: Duration) -> Self {
        Self { ttl: Some(ttl), ..self }
    }

    /// Writes only if the key exists and has `revision`. This replaces an earlier condition.
    pub fn if_revision(self, revision: u64) -> Self {
        Self { condition: Some(Compare::revision(&self.key, revision)), ..self }
    }

    /// Writes only if the key does not exist. This replaces an earlier condition.
    pub fn if_absent(self) -> Self {
        Self { condition: Some(Compare::absent(&self.key)), ..self }
    }

    /// Replaces the condition with one about this key.
    #[doc(hidden)]
    pub fn condition(self, condition: Option<Compare>) -> Self {
        Self { condition, ..self }
    }

    /// Sets an idempotency key, which also covers retries by another process with the same certificate name, or with another
    /// agent's certificate.
    ///
    /// If a put of this key with this id has succeeded, nothing is written and the first revision is returned, even if
    /// the value differs, unless it came from another machine. Ids are retained like those of appends.
    pub fn id(self, id: impl Into<String>) -> Self {
        Self { id: Some(id.into()), ..self }
    }

    /// Writes the key, and returns its new revision.
    ///
    /// # Errors
    /// Returns [`ClientError::KeyConflict`] with the current revision if the condition fails, and
    /// [`ClientError::Conflict`] if the [`id`](Self::id) belongs to a write with other keys or operations.
    ///
    /// # Cancel safety
    /// If the future is dropped, the write may still be committed. With an [`id`](Self::id), it is safe to send it again.
    pub async fn send(mut self) -> Result<u64, ClientError> {
        let id = self.id.take();
        self.send_once(id).await.map(Deduplicated::into_inner)
    }

    /// Like [`send`](Self::send), with the idempotency key `id`.
    #[doc(hidden)]
    pub async fn send_once(self, id: Option<String>) -> Result<Deduplicated<u64>, ClientError> {
        let Self { client, store, key, value, ttl, condition, .. } = self;
        let compared_key = condition.as_ref().map(|_| key.clone()).unwrap_or_default();
        let operations = vec![Operation::Put { key, value, ttl_ms: ttl.map(millis) }];
        let txn = request::Txn { compares: condition.into_iter().collect(), operations, returns_values: false };
        client.write_keys(store, Mutation::Txn(txn), id).await?.and_then(|outcome| match outcome {
            // A put gets results only if another kind of write has used its id.
            Outcome::Written { revision, .. } | Outcome::Results { revision, .. } => Ok(revision),
            outcome => Err(key_conflict(compared_key, &outcome)),
        })
    }
}

/// A builder for one page of a list, created by [`Kv::list_builder`](crate::client::Kv::list_builder).
#[derive(Clone, Debug)]
#[must_use = "nothing is read until `page` is awaited"]
pub struct ListBuilder<'a> {
    pub(super) client: &'a Client,
    pub(super) store: &'a str,
    level: ReadLevel,
    pub(super) prefix: String,
    pub(super) after: Option<String>,
    limit: u32,
    pub(super) keys_only: bool,
}

impl<'a> ListBuilder<'a> {
    pub(super) fn new(client: &'a Client, store: &'a str, level: ReadLevel, prefix: String) -> Self {
        Self { client, store, level, prefix, after: None, limit: PAGE_KEYS_MAX, keys_only: false }
    }

    /// Starts after `key`. To get the next page, pass the last key of the previous one.
    pub fn after(self, key: impl Into<String>) -> Self {
        Self { after: Some(key.into()), ..self }
    }

    /// Returns at most `keys` keys. A page never has more than 1,000, and ends at about 1 MiB.
    pub fn limit(self, keys: u32) -> Self {
        Self { limit: keys, ..self }
    }

    /// Omits the values.
    pub fn keys_only(self) -> Self {
        Self { keys_only: true, ..self }
    }

    /// Reads a state that is at least as new as that of a page with this `next_revision`, without asking the leader if
    /// the agent has it.
    #[doc(hidden)]
    pub fn not_before(self, next_revision: u64) -> Self {
        Self { level: next_revision.checked_sub(1).map_or(self.level, ReadLevel::After), ..self }
    }

    /// Reads the page. It is a snapshot of its keys.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn page(self) -> Result<Page, ClientError> {
        let Self { client, store, level, prefix, after, limit, keys_only } = self;
        match client.read_keys(store, level, Query::List { prefix, after, limit, keys_only }).await? {
            Body::Page(page) => Ok(page),
            _ => Err(unexpected("list")),
        }
    }
}

/// A transaction, created by [`Kv::txn`](crate::client::Kv::txn).
///
/// If all comparisons are true, the operations are applied atomically and in order. Otherwise nothing changes, and the
/// result has the current values of the compared keys.
///
/// ```no_run
/// # mod quorate { pub use {quorate_client::client, quorate_protocol::kv}; }
/// # async fn example(kv: quorate::client::Kv, revision: u64) -> Result<(), quorate::client::ClientError> {
/// use quorate::kv::Compare;
///
/// let conditions = [Compare::revision("jobs/todo/7", revision), Compare::absent("jobs/running/7")];
/// let moved = kv.txn().when(conditions).delete("jobs/todo/7").put("jobs/running/7", "worker-1").commit().await?;
/// if !moved.succeeded {
///     println!("another worker was faster");
/// }
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
#[must_use = "nothing is written until `commit` is awaited"]
pub struct Txn<'a> {
    client: &'a Client,
    store: &'a str,
    txn: request::Txn,
}

impl<'a> Txn<'a> {
    pub(super) fn new(client: &'a Client, store: &'a str) -> Self {
        Self { client, store, txn: request::Txn { returns_values: true, ..Default::default() } }
    }

    /// Validates the transaction for a cluster whose values have at most `value_bytes_max` bytes.
    #[doc(hidden)]
    pub fn check(&self, value_bytes_max: usize) -> Result<(), Illegal> {
        self.txn.check(value_bytes_max)
    }

    /// Adds comparisons.
    pub fn when(mut self, compares: impl IntoIterator<Item = Compare>) -> Self {
        self.txn.compares.extend(compares);
        self
    }

    fn then(mut self, operation: Operation) -> Self {
        self.txn.operations.push(operation);
        self
    }

    /// Adds a write of `key` without a time to live.
    pub fn put(self, key: impl Into<String>, value: impl Into<Bytes>) -> Self {
        self.then(Operation::Put { key: key.into(), value: value.into(), ttl_ms: None })
    }

    /// Adds a write of `key` that expires after `ttl`.
    pub fn put_with_ttl(self, key: impl Into<String>, value: impl Into<Bytes>, ttl: Duration) -> Self {
        self.then(Operation::Put { key: key.into(), value: value.into(), ttl_ms: Some(millis(ttl)) })
    }

    /// Adds a deletion of `key`.
    pub fn delete(self, key: impl Into<String>) -> Self {
        self.then(Operation::Delete(key.into()))
    }

    /// Adds a read of `key`, which sees the earlier operations of this transaction.
    pub fn get(self, key: impl Into<String>) -> Self {
        self.then(Operation::Get(key.into()))
    }

    /// Runs the transaction. A failed comparison is not an error: see [`TxnResult::succeeded`].
    ///
    /// # Cancel safety
    /// If the future is dropped, the transaction may still be committed.
    pub async fn commit(self) -> Result<TxnResult, ClientError> {
        self.commit_once(None).await.map(Deduplicated::into_inner)
    }

    /// Like [`commit`](Self::commit), with the idempotency key `id` unless the operations only read.
    #[doc(hidden)]
    pub async fn commit_once(self, id: Option<String>) -> Result<Deduplicated<TxnResult>, ClientError> {
        let id = id.filter(|_| !self.txn.is_read_only());
        let deletes: Vec<bool> = self.txn.operations.iter().map(|op| matches!(op, Operation::Delete(_))).collect();
        let has_reads = self.txn.operations.iter().any(|op| matches!(op, Operation::Get(_)));
        let outcome = self.client.write_keys(self.store, Mutation::Txn(self.txn), id).await?;
        outcome.and_then(|outcome| txn_result(outcome, deletes, has_reads))
    }
}

/// Converts the outcome of a transaction. `deletes` says for each operation whether it is a delete.
fn txn_result(outcome: Outcome, deletes: Vec<bool>, has_reads: bool) -> Result<TxnResult, ClientError> {
    let (revision, results) = match outcome {
        // Another transaction has used the id.
        Outcome::Written { revision, .. } if has_reads => (revision, Vec::new()),
        Outcome::Written { revision, .. } => {
            let first = revision.saturating_add(1).saturating_sub(deletes.len() as u64);
            let result = |(offset, is_delete)| match is_delete {
                true => OperationResult::Delete(Some(offset)),
                false => OperationResult::Put(offset),
            };
            (revision, (first..=revision).zip(deletes).map(result).collect())
        }
        Outcome::Results { revision, results } => (revision, results),
        Outcome::Conflict { revision, compared } => {
            return Ok(TxnResult { succeeded: false, revision, results: Vec::new(), compared });
        }
        Outcome::Refused(failure) => return Err(ClientError::Failed(failure)),
    };
    Ok(TxnResult { succeeded: true, revision, results, compared: Vec::new() })
}
