//! Appending: a batch is encoded once and repeated only while it surely does not stand in the log.
//!
//! It never waits past the caller's deadline, and never calls an unknown outcome anything else.

use super::error::ClientError;
use super::{Client, bounded, unexpected};
use crate::api::{Append, Appended};
use crate::limits::RECORD_BYTES_MAX_CEILING;
use crate::record::{Record, encode_batch};
use crate::wire::rpc::{Request, Response};
use bytes::Bytes;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::Instant;

pub(super) mod builder;
mod known;
pub(super) mod ordered;
pub(super) mod producer;
#[cfg(feature = "cli")]
pub(super) mod resumable;

impl Client {
    /// Appends records as one batch: all of them, in this order, at neighbouring offsets, or none. Answers when they
    /// are durable on a quorum.
    ///
    /// Appends that are under way at the same time may stand in the log in any order; [`writer`](Self::writer) keeps it.
    ///
    /// # Cancel safety
    /// If the future is dropped, the append may still be committed. To limit the wait, use the client's timeout instead: its error says
    /// whether the append may have been committed.
    pub async fn append(&self, records: &[Record]) -> Result<Appended, ClientError> {
        self.append_within(records, self.shared.timeout).await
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

    /// Appends a batch that is encoded and within its limits, and holds so many records.
    async fn append_encoded(&self, batch: &Bytes, records: usize, deadline: Instant) -> Result<Appended, ClientError> {
        let frame = |id: u64, timeout_ms: u32| {
            let append = Append { timeout_ms, hops: 0, on_behalf_of: "".into(), batch: batch.clone() };
            Request::Append(append).encode(id)
        };
        match self.request(frame, deadline, false).await? {
            Response::Appended(appended) if fits(&appended, records) => Ok(appended),
            // It stands in the log, but where is not known.
            Response::Appended(_) => Err(ClientError::Unknown { why: "the answer does not fit the batch".into() }),
            _ => Err(unexpected("append")),
        }
    }

    /// The largest value the cluster takes. It is asked only if something is larger than what is known to be taken.
    async fn value_max(&self, records: &[Record]) -> usize {
        let known = self.shared.record_bytes_max.load(Ordering::Relaxed);
        let largest = records.iter().map(|r| r.value.len()).max().unwrap_or(0);
        if largest <= known || largest > RECORD_BYTES_MAX_CEILING {
            return known;
        }
        self.ask_value_max().await.unwrap_or(known)
    }

    /// The largest value that the cluster takes, as an agent says. `None` if none answers.
    async fn ask_value_max(&self) -> Option<usize> {
        let said = usize::try_from(self.status().await.ok()?.record_bytes_max).ok()?;
        self.shared.record_bytes_max.store(said, Ordering::Relaxed);
        Some(said)
    }
}

fn fits(appended: &Appended, records: usize) -> bool {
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
