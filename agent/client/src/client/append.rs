//! Plain appends, which have no idempotency key. A batch is encoded once, and is retried only if it was certainly not
//! applied.
//!
//! An append never waits past the caller's deadline. If the client cannot tell whether an append was applied, the error
//! says so.

use super::error::ClientError;
use super::retries::Retries;
use super::session::{Attempt, Session};
use super::{Client, bounded, unexpected};
use bytes::Bytes;
use offsets::{MISMATCH, matches_record_count};
use quorate_protocol::api::{Append, Appended};
use quorate_protocol::limits::RECORD_BYTES_MAX_CEILING;
use quorate_protocol::record::{Record, encode_batch};
use quorate_protocol::wire::rpc::{Request, Response};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::Instant;

pub(super) mod builder;
pub(super) mod held;
mod idempotent;
pub(super) mod merged;
mod offsets;
pub(super) mod ordered;
pub(super) mod producer;
pub(super) mod resumable;

impl Client {
    /// Appends `records` atomically, in order and at consecutive offsets. Returns once they are durable on a quorum.
    ///
    /// Concurrent appends may be committed in any order. Use [`writer`](Self::writer) to preserve their order.
    ///
    /// # Errors
    /// Returns [`ClientError::Unknown`] if the request was sent but its outcome is unknown. The client does not resend
    /// it, because that could duplicate the records. Use [`append_once`](Self::append_once) to make retries safe.
    ///
    /// While the agent cannot keep up, appends wait in the client. One that has waited for half of its timeout fails as
    /// busy, and was not applied.
    ///
    /// # Cancel safety
    /// If the future is dropped, the append may still be committed. To limit the wait, use the client's timeout
    /// instead: its error shows whether the append may have been committed.
    pub async fn append(&self, records: &[Record]) -> Result<Appended, ClientError> {
        self.append_within(records, self.timeout).await
    }

    /// Like [`append`](Self::append), with `timeout` instead of the client's timeout.
    ///
    /// # Cancel safety
    /// If the future is dropped, the append may still be committed.
    pub async fn append_within(&self, records: &[Record], timeout: Duration) -> Result<Appended, ClientError> {
        let started = Instant::now();
        let deadline = started + bounded(timeout);
        check(records, self.value_max(records).await)?;
        // The other paths are boxed, so that the future of each plain append stays small.
        if !merged::is_small(records) {
            return Box::pin(self.append_encoded(&encode_checked(records)?, records.len(), deadline)).await;
        }
        let session = self.session_with_room(started, deadline).await?;
        match self.shared.merger.append(session, records, deadline).await {
            Ok(appended) => Ok(appended),
            Err(first) => Box::pin(self.append_after(first, &encode_checked(records)?, records.len(), deadline)).await,
        }
    }

    /// Returns the session for a plain append that was made at `started`, once the append may be sent.
    async fn session_with_room(&self, started: Instant, deadline: Instant) -> Result<Arc<Session>, ClientError> {
        let session = self.session(deadline).await?;
        if !self.shared.held_appends.is_holding() && !session.is_backed_up(started) {
            return Ok(session);
        }
        drop(session);
        // Boxed, so that the future of each plain append stays small.
        Box::pin(self.session_after_hold(started, deadline)).await
    }

    async fn session_after_hold(&self, started: Instant, deadline: Instant) -> Result<Arc<Session>, ClientError> {
        let shared = Arc::clone(&self.shared);
        let connect = move |deadline| {
            let shared = Arc::clone(&shared);
            async move { shared.session(deadline).await }
        };
        self.shared.held_appends.wait(started, deadline.saturating_duration_since(started), connect).await?;
        self.session(deadline).await
    }

    /// Appends an encoded and validated batch that contains `records` records.
    async fn append_encoded(&self, batch: &Bytes, records: usize, deadline: Instant) -> Result<Appended, ClientError> {
        self.session_with_room(Instant::now(), deadline).await?;
        self.append_after(None, batch, records, deadline).await
    }

    /// Like [`append_encoded`](Self::append_encoded). If the `first` attempt has been made, continues from its result.
    async fn append_after(
        &self,
        first: Option<Box<Attempt>>,
        batch: &Bytes,
        records: usize,
        deadline: Instant,
    ) -> Result<Appended, ClientError> {
        let mut retries = Retries::once(deadline);
        let frame = |id, timeout_ms, _| {
            let append = Append { timeout_ms, hops: 0, on_behalf_of: Default::default(), batch: batch.clone() };
            Request::Append(append).encode(id)
        };
        match self.retry_after(first, &mut retries, frame).await.map_err(|error| error.after(retries.effect))? {
            Response::Appended(appended) if matches_record_count(&appended, records) => Ok(appended),
            Response::Appended(_) => Err(ClientError::Unknown { why: MISMATCH.into() }),
            _ => Err(unexpected("append")),
        }
    }

    /// Returns the cluster's maximum value size. Fetches it from an agent only if a value in `records` exceeds the
    /// cached limit.
    #[doc(hidden)]
    pub async fn value_max(&self, records: &[Record]) -> usize {
        let known = self.shared.record_bytes_max.load(Ordering::Relaxed);
        let largest = records.iter().map(|r| r.value.len()).max().unwrap_or(0);
        if largest <= known || largest > RECORD_BYTES_MAX_CEILING {
            return known;
        }
        // Boxed, so that the future of each plain append stays small.
        Box::pin(self.fetch_value_max()).await.unwrap_or(known)
    }

    /// Fetches and caches the cluster's maximum value size. Returns `None` if no agent responds.
    async fn fetch_value_max(&self) -> Option<usize> {
        let limit = usize::try_from(self.status().await.ok()?.record_bytes_max).ok()?;
        self.shared.record_bytes_max.store(limit, Ordering::Relaxed);
        Some(limit)
    }
}

fn encode(records: &[Record], value_max: usize) -> Result<Bytes, ClientError> {
    check(records, value_max).and_then(|()| encode_checked(records))
}

fn check(records: &[Record], value_max: usize) -> Result<(), ClientError> {
    records.iter().enumerate().try_for_each(|(i, record)| {
        record.check(value_max).map_err(|e| {
            let which = if records.len() > 1 { format!("record {} of the batch: ", i + 1) } else { String::new() };
            ClientError::Invalid { why: format!("{which}{e}") }
        })
    })
}

fn encode_checked(records: &[Record]) -> Result<Bytes, ClientError> {
    encode_batch(records.iter()).map_err(|e| ClientError::Invalid { why: e.to_string() })
}
