//! The handle of one store, with its reads and single writes.

use super::builders::{ListBuilder, PutBuilder, Txn, key_conflict};
use super::once::Deduplicated;
use super::watch::KeyWatch;
use crate::client::error::ClientError;
use crate::client::lock::{self, Lock, LockBuilder};
use crate::client::{Client, unexpected};
use bytes::Bytes;
use quorate_protocol::api::{ReadLevel, Start};
use quorate_protocol::kv::locks::LockName;
use quorate_protocol::kv::request::{self, Body, Mutation, Operation, Outcome, Query};
use quorate_protocol::kv::{Compare, Deleted, KeyValue, LockInfo, Page, STORE_DEFAULT, Usage};
use std::sync::Arc;
use std::time::Duration;

/// A key-value store with its locks. Created by [`Client::kv`]. Cloning is cheap.
///
/// ```no_run
/// # mod quorate { pub use quorate_client::client; }
/// # async fn example(client: quorate::client::Client) -> Result<(), quorate::client::ClientError> {
/// let kv = client.kv("default");
/// let revision = kv.put("config/colour", "blue").await?;
/// // Succeeds only if the key has not changed since.
/// kv.update("config/colour", "green", revision).await?;
/// assert_eq!(kv.get("config/colour").await?.unwrap().value, "green");
/// # Ok(()) }
/// ```
///
/// # Retries
/// A write is applied at most once. If its response is lost, the client retries it through another agent and gets the
/// first result. It fails with [`ClientError::Unknown`] only if that result is still unavailable at the timeout.
/// Concurrent writes are applied in any order.
#[derive(Clone, Debug)]
pub struct Kv {
    client: Client,
    store: Arc<str>,
    level: ReadLevel,
}

impl Client {
    /// Returns the store with this name. A store exists as soon as it is written to. An invalid name fails each request.
    #[must_use]
    pub fn kv(&self, store: &str) -> Kv {
        Kv { client: self.clone(), store: store.into(), level: ReadLevel::Linear }
    }

    /// Waits for a lock of the default store. See [`Kv::lock`].
    ///
    /// # Cancel safety
    /// If the future is dropped, the client leaves the queue, or releases the lock if it was just granted.
    pub async fn lock(&self, name: &str, ttl: Duration) -> Result<Lock, ClientError> {
        self.kv(STORE_DEFAULT).lock(name, ttl).await
    }

    /// Takes a lock of the default store, or returns `None` if it is held. See [`Kv::lock`].
    ///
    /// # Cancel safety
    /// If the future is dropped, the client releases the lock if it was granted.
    pub async fn try_lock(&self, name: &str, ttl: Duration) -> Result<Option<Lock>, ClientError> {
        self.kv(STORE_DEFAULT).try_lock(name, ttl).await
    }

    /// Sets the limit on the total size of the keys in all stores, at most 512 MiB. Needs the role `admin`.
    ///
    /// A limit below the current size deletes nothing. Writes that would grow the keys are then refused.
    ///
    /// # Cancel safety
    /// If the future is dropped, the limit may still be set.
    pub async fn set_kv_limit(&self, bytes_max: u64) -> Result<(), ClientError> {
        self.write_keys(STORE_DEFAULT, Mutation::SetLimit { bytes_max, result_bytes_max: None }, None).await.map(drop)
    }
}

impl Kv {
    /// Returns the name of the store.
    #[must_use]
    pub fn store(&self) -> &str {
        &self.store
    }

    /// Returns a handle that reads keys at `level`. The default is [`ReadLevel::Linear`]. [`ReadLevel::Committed`] needs
    /// no quorum, but may return old values.
    #[must_use]
    pub fn with_read_level(&self, level: ReadLevel) -> Self {
        Self { level: level.resolve(false), ..self.clone() }
    }

    /// Returns the value of `key`, or `None` if it does not exist.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn get(&self, key: impl Into<String>) -> Result<Option<KeyValue>, ClientError> {
        match self.client.read_keys(&self.store, self.level, Query::Get(key.into())).await? {
            Body::Value(value) => Ok(value),
            _ => Err(unexpected("get")),
        }
    }

    /// Writes `key` without a time to live, and returns its new revision.
    ///
    /// # Cancel safety
    /// If the future is dropped, the write may still be committed.
    pub async fn put(&self, key: impl Into<String>, value: impl Into<Bytes>) -> Result<u64, ClientError> {
        self.put_builder(key, value).send().await
    }

    /// Writes `key` if it does not exist, and returns its revision.
    ///
    /// # Errors
    /// Returns [`ClientError::KeyConflict`] with the current revision if the key exists.
    ///
    /// # Cancel safety
    /// If the future is dropped, the write may still be committed.
    pub async fn create(&self, key: impl Into<String>, value: impl Into<Bytes>) -> Result<u64, ClientError> {
        self.put_builder(key, value).if_absent().send().await
    }

    /// Writes `key` if it has `revision` (compare-and-swap), and returns its new revision.
    ///
    /// # Errors
    /// Returns [`ClientError::KeyConflict`] with the current revision if the key has another one or does not exist.
    ///
    /// # Cancel safety
    /// If the future is dropped, the write may still be committed.
    pub async fn update(
        &self,
        key: impl Into<String>,
        value: impl Into<Bytes>,
        revision: u64,
    ) -> Result<u64, ClientError> {
        self.put_builder(key, value).if_revision(revision).send().await
    }

    /// Returns a builder for a write with a time to live, a condition or an idempotency key.
    pub fn put_builder(&self, key: impl Into<String>, value: impl Into<Bytes>) -> PutBuilder<'_> {
        PutBuilder::new(&self.client, &self.store, key.into(), value.into())
    }

    /// Deletes `key`. It is no error if the key does not exist.
    ///
    /// # Cancel safety
    /// If the future is dropped, the deletion may still be committed.
    pub async fn delete(&self, key: impl Into<String>) -> Result<Deleted, ClientError> {
        self.delete_once(key.into(), None, None).await.map(Deduplicated::into_inner)
    }

    /// Deletes `key` if it has `revision`.
    ///
    /// # Errors
    /// Returns [`ClientError::KeyConflict`] with the current revision if the key has another one or does not exist.
    ///
    /// # Cancel safety
    /// If the future is dropped, the deletion may still be committed.
    pub async fn delete_if_revision(&self, key: impl Into<String>, revision: u64) -> Result<Deleted, ClientError> {
        let key = key.into();
        self.delete_once(key.clone(), Some(Compare::revision(key, revision)), None).await.map(Deduplicated::into_inner)
    }

    /// Deletes `key` if `condition` is true, and at most once for the idempotency key `id`.
    #[doc(hidden)]
    pub async fn delete_once(
        &self,
        key: String,
        condition: Option<Compare>,
        id: Option<String>,
    ) -> Result<Deduplicated<Deleted>, ClientError> {
        let compares = condition.into_iter().collect();
        let txn = request::Txn { compares, operations: vec![Operation::Delete(key.clone())], returns_values: false };
        let outcome = self.client.write_keys(&self.store, Mutation::Txn(txn), id).await?;
        outcome.and_then(|outcome| match outcome {
            Outcome::Written { revision, .. } => Ok(Deleted { count: 1, revision }),
            Outcome::Results { revision, .. } => Ok(Deleted { count: 0, revision }),
            outcome => Err(key_conflict(key, &outcome)),
        })
    }

    /// Atomically deletes all keys that start with `prefix`. An empty prefix deletes every key of the store.
    ///
    /// # Cancel safety
    /// If the future is dropped, the deletion may still be committed.
    pub async fn delete_prefix(&self, prefix: impl Into<String>) -> Result<Deleted, ClientError> {
        self.delete_prefix_once(prefix.into(), None).await.map(Deduplicated::into_inner)
    }

    /// Like [`delete_prefix`](Self::delete_prefix), with the idempotency key `id`.
    #[doc(hidden)]
    pub async fn delete_prefix_once(
        &self,
        prefix: String,
        id: Option<String>,
    ) -> Result<Deduplicated<Deleted>, ClientError> {
        let outcome = self.client.write_keys(&self.store, Mutation::DeletePrefix(prefix), id);
        outcome.await?.and_then(|outcome| match outcome {
            Outcome::Written { revision, deleted } => Ok(Deleted { count: deleted, revision }),
            Outcome::Results { revision, .. } => Ok(Deleted { count: 0, revision }),
            _ => Err(unexpected("delete")),
        })
    }

    /// Returns all keys that start with `prefix`, as one page.
    ///
    /// They are the keys of one moment, even if that takes several requests. A watch from the page's
    /// [`next_revision`](Page::next_revision) reports every later change.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn list(&self, prefix: impl Into<String>) -> Result<Page, ClientError> {
        self.list_builder(prefix).snapshot(usize::MAX, usize::MAX).await
    }

    /// Returns a builder for one page of the keys that start with `prefix`.
    pub fn list_builder(&self, prefix: impl Into<String>) -> ListBuilder<'_> {
        ListBuilder::new(&self.client, &self.store, self.level, prefix.into())
    }

    /// Watches the keys that start with `prefix`, from the revision `start` on.
    ///
    /// With [`Start::End`], the watch reports every change that is made after this method returns.
    ///
    /// # Errors
    /// Fails if `start` is a revision beyond the end of the log, which may mean that the log was restored.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn watch(&self, prefix: impl Into<String>, start: Start) -> Result<KeyWatch, ClientError> {
        KeyWatch::open(&self.client, &self.store, prefix.into(), Some(start)).await
    }

    /// Like [`watch`](Self::watch), but first reports each existing key as a put, in the order of the keys.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn watch_with_initial(&self, prefix: impl Into<String>) -> Result<KeyWatch, ClientError> {
        KeyWatch::open(&self.client, &self.store, prefix.into(), None).await
    }

    /// Starts a transaction.
    pub fn txn(&self) -> Txn<'_> {
        Txn::new(&self.client, &self.store)
    }

    /// Returns the size of all stores together, and their limit.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn usage(&self) -> Result<Usage, ClientError> {
        match self.client.read_keys(&self.store, self.level, Query::Usage).await? {
            Body::Usage(usage) => Ok(usage),
            _ => Err(unexpected("usage")),
        }
    }

    /// Waits for the lock `name`. Waiters get it in the order of their arrival.
    ///
    /// The client renews the lock in the background. If it stops, the lock expires after `ttl` (1 s to 24 h). Once the
    /// client is in the queue, it waits without a timeout, also while the cluster is unavailable. A waiter that is silent
    /// for 10 s loses its place. A lock is not reentrant: a second call of the same client waits for the first.
    ///
    /// # Errors
    /// If the client cannot join the queue within its timeout, the outcome may be unknown. The lock may then be granted to
    /// this call after all, and stay held until its time to live ends.
    ///
    /// # Cancel safety
    /// If the future is dropped, the client leaves the queue, or releases the lock if it was just granted.
    pub async fn lock(&self, name: &str, ttl: Duration) -> Result<Lock, ClientError> {
        self.lock_builder(name, ttl).acquire().await
    }

    /// Like [`lock`](Self::lock), but returns `None` at once if the lock is held.
    ///
    /// # Cancel safety
    /// If the future is dropped, the client releases the lock if it was granted.
    pub async fn try_lock(&self, name: &str, ttl: Duration) -> Result<Option<Lock>, ClientError> {
        self.lock_builder(name, ttl).try_acquire().await
    }

    /// Returns a builder for a lock with a value.
    pub fn lock_builder(&self, name: &str, ttl: Duration) -> LockBuilder {
        LockBuilder::new(self.client.clone(), self.lock_name(name), ttl)
    }

    /// Lists the locks that are held and whose names start with `prefix`.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn locks(&self, prefix: &str) -> Result<Vec<LockInfo>, ClientError> {
        lock::list(&self.client, &self.store, prefix, None, usize::MAX).await.map(|(locks, _)| locks)
    }

    /// Like [`locks`](Self::locks), but returns at most `limit` locks after the name `after`, and whether more follow.
    #[doc(hidden)]
    pub async fn locks_page(
        &self,
        prefix: &str,
        after: Option<String>,
        limit: usize,
    ) -> Result<(Vec<LockInfo>, bool), ClientError> {
        lock::list(&self.client, &self.store, prefix, after, limit).await
    }

    /// Returns a handle for the lock `name` whose caller renews and releases it.
    #[doc(hidden)]
    pub fn manual_lock(&self, name: &str) -> lock::ManualLock {
        lock::ManualLock { client: self.client.clone(), lock: self.lock_name(name) }
    }

    /// Takes the lock `name` from the holder with the fencing token `token`, and grants it to the first waiter. Returns
    /// `false` if it is not held with that token any more. Needs the role `admin`.
    ///
    /// The holder notices only at its next renewal, so until then only the fencing token protects against it.
    ///
    /// # Cancel safety
    /// If the future is dropped, the lock may still be released. It is safe to retry.
    pub async fn unlock(&self, name: &str, token: u64) -> Result<bool, ClientError> {
        lock::unlock(&self.client, self.lock_name(name), token).await
    }

    /// Returns the holder of the lock `name`, or `None` if the lock is free.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn holder(&self, name: &str) -> Result<Option<LockInfo>, ClientError> {
        lock::holder(&self.client, self.lock_name(name)).await
    }

    /// Waits until the holder of the lock `name` is no longer the one with `token`, and returns the new holder. `None`
    /// means a free lock. Use this to follow the leader of an election. It waits without a timeout, and may skip
    /// holders that come and go quickly.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn holder_changed(&self, name: &str, token: Option<u64>) -> Result<Option<LockInfo>, ClientError> {
        lock::holder_changed(&self.client, self.lock_name(name), token).await
    }

    fn lock_name(&self, name: &str) -> LockName {
        LockName { store: self.store.to_string(), name: name.into() }
    }
}
