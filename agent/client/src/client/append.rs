//! Plain appends, which have no idempotency key. A batch is encoded once, and is retried only if it was certainly not
//! applied.
//!
//! An append never waits past the caller's deadline. If the client cannot tell whether an append was applied, the error
//! says so.

use super::error::ClientError;
use super::retries::Retries;
use super::{Client, bounded, unexpected};
use bytes::Bytes;
use quorate_protocol::api::{Append, Appended};
use quorate_protocol::limits::RECORD_BYTES_MAX_CEILING;
use quorate_protocol::record::{Record, encode_batch};
use quorate_protocol::wire::rpc::{Request, Response};
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::Instant;

pub(super) mod builder;
mod idempotent;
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
        let deadline = Instant::now() + bounded(timeout);
        let batch = encode(records, self.value_max(records).await)?;
        self.append_encoded(&batch, records.len(), deadline).await
    }

    /// Appends an encoded and validated batch that contains `records` records.
    async fn append_encoded(&self, batch: &Bytes, records: usize, deadline: Instant) -> Result<Appended, ClientError> {
        let frame = |id: u64, timeout_ms: u32| {
            let append = Append { timeout_ms, hops: 0, on_behalf_of: Default::default(), batch: batch.clone() };
            Request::Append(append).encode(id)
        };
        match self.request(Retries::once(deadline), frame).await? {
            Response::Appended(appended) if matches_record_count(&appended, records) => Ok(appended),
            // The append was committed, but its offsets are unknown.
            Response::Appended(_) => Err(ClientError::Unknown { why: "the response does not match the batch".into() }),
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

fn matches_record_count(appended: &Appended, records: usize) -> bool {
    appended.last.checked_sub(appended.first).is_some_and(|more| more + 1 == records as u64)
}

fn encode(records: &[Record], value_max: usize) -> Result<Bytes, ClientError> {
    let invalid = |why: String| ClientError::Invalid { why };
    for (i, record) in records.iter().enumerate() {
        record.check(value_max).map_err(|e| {
            let which = if records.len() > 1 { format!("record {} of the batch: ", i + 1) } else { String::new() };
            invalid(format!("{which}{e}"))
        })?;
    }
    encode_batch(records.iter()).map_err(|e| invalid(e.to_string()))
}
