//! Ordered, pipelined appends: batches are committed in submission order, without gaps.
//!
//! Only one request is in flight at a time. With several in flight, a later request could overtake an earlier one that
//! an agent is retrying after a leader change. Batches that are submitted while a request is in flight are combined
//! into the next request.

use super::encode;
use crate::client::{Client, ClientError};
use bytes::{Bytes, BytesMut};
use quorate_protocol::api::{Appended, Code};
use quorate_protocol::limits::BATCH_RECORDS_MAX;
use quorate_protocol::record::{BATCH_HEADER_BYTES, Record, decode_batch, join};
use std::collections::VecDeque;
use std::future::Future;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio::time::Instant;

/// The default limit for the bytes that a writer buffers until they are committed.
pub(in crate::client) const IN_FLIGHT_BYTES_DEFAULT: usize = 8 << 20;
/// A fixed overhead in bytes. It is added to each batch's size when the batch is counted against the writer's buffer
/// limit.
const BATCH_OVERHEAD_BYTES: usize = 128;
/// The initial size limit for a request, in bytes. The limit then adapts to how fast responses arrive.
const REQUEST_BYTES_INITIAL: usize = 64 << 10;
/// The lower bound of the adaptive request size limit.
const REQUEST_BYTES_MIN: usize = 16 << 10;
/// The upper bound of the adaptive request size limit. Larger entries delay other writers and gain nothing.
const REQUEST_BYTES_MAX: usize = 1 << 20;
/// A request is fast if it completes within this time. The request size limit doubles after a fast request that was
/// larger than half the limit.
const FAST_RESPONSE: Duration = Duration::from_millis(50);
/// The request size limit halves after a request takes longer than this, so that requests on a slow link finish well
/// before their timeout.
const SLOW_RESPONSE: Duration = Duration::from_millis(500);

/// The error of an [`OrderedWriter`]: its cause, and how many records were appended. Records are counted in submission
/// order.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the writer stopped after {appended} records ({cause}); {}", advice(*.unknown))]
#[non_exhaustive]
pub struct Stopped {
    /// The number of records that are committed, counted from the first record submitted to the writer.
    pub appended: u64,
    /// The number of records with an unknown outcome, which directly follow the `appended` ones. Either all or none of
    /// them are committed. Any later records were certainly not appended.
    pub unknown: u64,
    /// If a single record caused the failure, its zero-based index among all records submitted to the writer.
    pub refused: Option<u64>,
    /// The underlying error.
    pub cause: ClientError,
}

impl Stopped {
    /// Describes a writer that has stopped before any record was committed.
    #[doc(hidden)]
    pub fn new(unknown: u64, cause: ClientError) -> Self {
        Self { appended: 0, unknown, refused: None, cause }
    }

    /// Replaces the counts, for an input of which the writer got only a part.
    #[doc(hidden)]
    #[must_use]
    pub fn renumbered(self, appended: u64, refused: Option<u64>) -> Self {
        Self { appended, refused, ..self }
    }
}

fn advice(unknown: u64) -> String {
    match unknown {
        0 => "the records after them were not appended: continue from there".into(),
        n => format!("read the log before you continue: the next {n} records were appended all together or not at all"),
    }
}

/// A writer that appends batches in submission order, and stops at the first failure.
///
/// Each call to [`send`](Self::send) submits one batch, which is appended atomically after all earlier batches, or not
/// at all. Nothing is sent after the first failure, so the log never contains a later record without the earlier ones.
/// A request is retried, up to the client's timeout, only if it was certainly not applied.
///
/// Dropping the writer does not cancel submitted batches: they are still appended in the background. Call
/// [`finish`](Self::finish) to wait for the result.
///
/// ```no_run
/// # mod quorate { pub use {quorate_client::client, quorate_protocol::record}; }
/// # async fn example(client: quorate::client::Client) -> Result<(), Box<dyn std::error::Error>> {
/// use quorate::record::Record;
/// let mut writer = client.writer();
/// for i in 0..100_000 {
///     // Returns immediately, unless 8 MiB are already waiting to be committed.
///     writer.send(&[Record::of(format!("line {i}"))]).await?;
/// }
/// println!("{} records were appended in order", writer.finish().await?);
/// # Ok(()) }
/// ```
#[derive(Debug)]
pub struct OrderedWriter {
    client: Client,
    state: Arc<WriterState>,
    capacity: Arc<Semaphore>,
    capacity_bytes: u32,
    queue: mpsc::UnboundedSender<QueuedBatch>,
    task: WriterTask,
}

/// The writer's background task, which returns the number of appended records.
pub(super) type WriterTask = JoinHandle<Result<u64, Stopped>>;

/// A future for the result of one batch: its offsets, or the error that stopped the writer. Dropping it does not cancel
/// the batch.
#[derive(Debug)]
pub struct Pending(oneshot::Receiver<Result<Appended, Stopped>>);

impl Future for Pending {
    type Output = Result<Appended, Stopped>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.0).poll(context).map(|result| result.unwrap_or_else(|_| Err(abandoned())))
    }
}

/// Returns the error for a writer whose runtime shut down before it finished.
fn abandoned() -> Stopped {
    let cause = ClientError::Unknown { why: "the runtime of the writer has ended".into() };
    Stopped { appended: 0, unknown: u64::MAX, refused: None, cause }
}

#[derive(Debug, Default)]
struct WriterState {
    /// Whether the caller has asked the writer to stop sending.
    halt: AtomicBool,
    stopped: OnceLock<Stopped>,
}

/// A submitted batch that is not committed yet.
#[derive(Debug)]
struct QueuedBatch {
    /// The encoded batch, or its validation error.
    batch: Result<Bytes, BatchError>,
    records: u64,
    result_tx: oneshot::Sender<Result<Appended, Stopped>>,
    /// The batch's share of the buffer limit, released when the batch completes.
    _permit: OwnedSemaphorePermit,
}

#[derive(Clone, Debug)]
pub(super) struct BatchError {
    cause: ClientError,
    record: Option<u64>,
}

impl BatchError {
    /// Returns the error for the first of `records` that is invalid.
    fn first_invalid<'a>(records: impl IntoIterator<Item = &'a Record>, value_max: usize) -> Option<Self> {
        let (index, why) = (0..).zip(records).find_map(|(i, record)| Some((i, record.check(value_max).err()?)))?;
        Some(Self { cause: ClientError::Invalid { why: why.to_string() }, record: Some(index) })
    }
}

impl From<ClientError> for BatchError {
    fn from(cause: ClientError) -> Self {
        Self { cause, record: None }
    }
}

impl Client {
    /// Returns an [`OrderedWriter`] that buffers up to 8 MiB of uncommitted batches. Must be called inside a tokio
    /// runtime.
    #[must_use]
    pub fn writer(&self) -> OrderedWriter {
        self.writer_within(IN_FLIGHT_BYTES_DEFAULT)
    }

    /// Like [`writer`](Self::writer), but buffers up to `bytes` of uncommitted batches. A single larger batch is still
    /// accepted.
    #[must_use]
    pub fn writer_within(&self, bytes: usize) -> OrderedWriter {
        let client = self.clone();
        self.writer_with(bytes, move |batch, records| {
            let client = client.clone();
            async move {
                let deadline = Instant::now() + client.timeout;
                let result = client.append_encoded(&batch, records, deadline).await;
                client.locate_invalid_record(&batch, result).await
            }
        })
    }

    /// Like [`writer`](Self::writer), but each request gets a generated idempotency key if the cluster accepts one.
    #[doc(hidden)]
    pub fn deduplicating_writer(&self) -> OrderedWriter {
        self.deduplicating_writer_within(IN_FLIGHT_BYTES_DEFAULT)
    }

    pub(in crate::client) fn deduplicating_writer_within(&self, bytes: usize) -> OrderedWriter {
        let client = self.clone();
        self.writer_with(bytes, move |batch, records| {
            let client = client.clone();
            async move {
                let result = client.append_encoded_deduplicated(&batch, records, client.timeout).await;
                client.locate_invalid_record(&batch, result).await
            }
        })
    }

    /// Returns a writer that sends each request by calling `append`.
    pub(super) fn writer_with<F, A>(&self, bytes: usize, append: F) -> OrderedWriter
    where
        F: Fn(Bytes, usize) -> A + Send + Sync + 'static,
        A: Future<Output = Result<Appended, BatchError>> + Send + 'static,
    {
        let capacity_bytes = u32::try_from(bytes.clamp(1, Semaphore::MAX_PERMITS)).unwrap_or(u32::MAX);
        let capacity = Arc::new(Semaphore::new(capacity_bytes as usize));
        let (queue, queued_batches) = mpsc::unbounded_channel();
        let state = Arc::new(WriterState::default());
        let task = tokio::spawn(drive(queued_batches, state.clone(), capacity.clone(), append));
        OrderedWriter { client: self.clone(), state, capacity, capacity_bytes, queue, task }
    }

    /// Converts an append result, identifying the offending record if the batch was rejected as invalid.
    pub(super) async fn locate_invalid_record(
        &self,
        batch: &Bytes,
        result: Result<Appended, ClientError>,
    ) -> Result<Appended, BatchError> {
        match result {
            Err(ClientError::Failed(failure)) if failure.code == Code::Invalid => {
                // The cluster's limit on record size may be lower than the client assumed. Fetch it to find the
                // offending record.
                let value_max = self.fetch_value_max().await.unwrap_or(usize::MAX);
                let stored = decode_batch(batch).unwrap_or_default();
                let invalid = BatchError::first_invalid(stored.iter().map(|stored| &stored.record), value_max);
                Err(invalid.unwrap_or_else(|| ClientError::Failed(failure).into()))
            }
            result => Ok(result?),
        }
    }
}

impl OrderedWriter {
    /// Submits one batch, waiting for buffer capacity if necessary. The returned [`Pending`] resolves to the batch's
    /// result; awaiting it is optional.
    ///
    /// # Errors
    /// Fails if the writer has stopped. No record of this batch is appended in that case.
    ///
    /// # Cancel safety
    /// This method is cancel safe: if the future is dropped, the batch was not submitted.
    pub async fn send(&mut self, records: &[Record]) -> Result<Pending, Stopped> {
        let value_max = self.client.value_max(records).await;
        let batch = encode(records, value_max)
            .map_err(|cause| BatchError::first_invalid(records, value_max).unwrap_or_else(|| cause.into()));
        let bytes = batch.as_ref().map_or(0, Bytes::len) + BATCH_OVERHEAD_BYTES;
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX).min(self.capacity_bytes);
        let capacity = self.capacity.clone().acquire_many_owned(bytes).await.map_err(|_| self.stop_reason())?;
        let (result_tx, pending) = oneshot::channel();
        let queued = QueuedBatch { batch, records: records.len() as u64, result_tx, _permit: capacity };
        self.queue.send(queued).map_err(|_| self.stop_reason())?;
        Ok(Pending(pending))
    }

    /// Waits until all submitted batches are committed, and returns the total number of records.
    ///
    /// # Cancel safety
    /// If the future is dropped, the submitted batches are still appended, but their outcome is not reported.
    pub async fn finish(self) -> Result<u64, Stopped> {
        self.end().await.unwrap_or_else(|_| Err(abandoned()))
    }

    /// Closes the writer and returns its task, which completes once all submitted batches are appended.
    pub(super) fn end(self) -> WriterTask {
        self.task
    }

    /// Discards the unsent batches, waits for the request in flight, and reports how many records were committed.
    ///
    /// # Cancel safety
    /// If the future is dropped, the request in flight may still be committed. If it is dropped before its first poll,
    /// the writer is not stopped.
    pub async fn stop(self) -> Result<u64, Stopped> {
        self.halt();
        self.finish().await
    }

    /// Makes the writer discard the batches that it has not sent.
    pub(in crate::client) fn halt(&self) {
        self.state.halt.store(true, Ordering::Relaxed);
    }

    /// Returns `true` if [`send`](Self::send) would wait for capacity before it accepts `record`.
    pub(in crate::client) fn is_full_for(&self, record: &Record) -> bool {
        let bytes = record.encoded_len() + BATCH_HEADER_BYTES + BATCH_OVERHEAD_BYTES;
        !self.has_stopped() && self.capacity.available_permits() < bytes.min(self.capacity_bytes as usize)
    }

    /// Returns `true` if the writer has failed and accepts no more batches.
    pub(in crate::client) fn has_stopped(&self) -> bool {
        self.state.stopped.get().is_some()
    }

    fn stop_reason(&self) -> Stopped {
        self.state.stopped.get().cloned().unwrap_or_else(abandoned)
    }
}

/// Adapts the size limit of requests: it grows while responses are fast and shrinks when they are slow.
struct RequestSizer {
    bytes: usize,
    /// The maximum number of batches that are combined into one request. Each rejection of a combined request halves
    /// this number, until the batch that causes the rejection is sent alone.
    batches: usize,
}

impl RequestSizer {
    fn on_response(&mut self, bytes: usize, took: Duration) {
        self.batches = usize::MAX;
        if took > SLOW_RESPONSE {
            self.bytes = (self.bytes / 2).max(REQUEST_BYTES_MIN);
        } else if took < FAST_RESPONSE && bytes > self.bytes / 2 {
            self.bytes = (self.bytes * 2).min(REQUEST_BYTES_MAX);
        }
    }

    /// Returns the number of queued batches that fit in the next request, or 0 if the first one is invalid.
    fn take(&self, waiting: &VecDeque<QueuedBatch>) -> usize {
        let (mut bytes, mut records) = (0, 0);
        let fits = |queued: &&QueuedBatch| {
            let Ok(batch) = &queued.batch else { return false };
            let first = bytes == 0;
            (bytes, records) = (bytes + batch.len(), records + queued.records);
            first || bytes <= self.bytes && records <= BATCH_RECORDS_MAX as u64
        };
        waiting.iter().take(self.batches).take_while(fits).count()
    }
}

/// Sends the queued batches, one request at a time, until the queue closes or a request fails. Returns the number of
/// appended records.
async fn drive<F, A>(
    mut queue: mpsc::UnboundedReceiver<QueuedBatch>,
    state: Arc<WriterState>,
    capacity: Arc<Semaphore>,
    append: F,
) -> Result<u64, Stopped>
where
    F: Fn(Bytes, usize) -> A,
    A: Future<Output = Result<Appended, BatchError>>,
{
    let mut waiting = VecDeque::new();
    let mut sizer = RequestSizer { bytes: REQUEST_BYTES_INITIAL, batches: usize::MAX };
    let mut appended = 0;
    let stopped = loop {
        if waiting.is_empty() {
            match queue.recv().await {
                Some(queued) => waiting.push_back(queued),
                None => return Ok(appended),
            }
        }
        while let Ok(queued) = queue.try_recv() {
            waiting.push_back(queued);
        }
        if state.halt.load(Ordering::Relaxed) {
            let cause = ClientError::TimedOut { why: "the writer was stopped".into() };
            break Stopped { appended, unknown: 0, refused: None, cause };
        }
        let batches = sizer.take(&waiting);
        let (batch, records) = match joined(waiting.iter().take(batches.max(1))) {
            Ok(joined) => joined,
            Err(BatchError { cause, record }) => {
                break Stopped { appended, unknown: 0, refused: record.map(|i| appended + i), cause };
            }
        };
        let (bytes, started) = (batch.len(), Instant::now());
        match append(batch, records as usize).await {
            Ok(acked) => {
                sizer.on_response(bytes, started.elapsed());
                let mut first = acked.first;
                for QueuedBatch { records, result_tx: notification, .. } in waiting.drain(..batches) {
                    // Ignore a send error, which means that the caller has dropped the batch's `Pending` future.
                    let _ = notification.send(Ok(Appended { first, last: first + records - 1, ..acked }));
                    first += records;
                }
                appended += records;
            }
            Err(BatchError { cause, .. }) if batches > 1 && is_batch_specific(&cause) => sizer.batches = batches / 2,
            Err(BatchError { cause, record }) => {
                let unknown = if cause.effect() == quorate_protocol::api::Effect::Unknown { records } else { 0 };
                break Stopped { appended, unknown, refused: record.map(|i| appended + i), cause };
            }
        }
    };
    let _ = state.stopped.set(stopped.clone());
    // Wake the callers that wait for capacity, and fail all batches that were submitted in the meantime.
    capacity.close();
    queue.close();
    while let Ok(queued) = queue.try_recv() {
        waiting.push_back(queued);
    }
    for queued in waiting {
        let _ = queued.result_tx.send(Err(stopped.clone()));
    }
    Err(stopped)
}

/// Returns `true` if a single batch may have caused the error, so that the other batches could still succeed.
fn is_batch_specific(cause: &ClientError) -> bool {
    match cause {
        ClientError::Invalid { .. } => true,
        ClientError::Failed(failure) => matches!(failure.code, Code::Invalid | Code::Refused),
        _ => false,
    }
}

/// Concatenates batches into one, and returns it with its record count.
fn joined<'a>(queued_batches: impl Iterator<Item = &'a QueuedBatch> + Clone) -> Result<(Bytes, u64), BatchError> {
    let bytes = queued_batches.clone().filter_map(|queued| queued.batch.as_ref().ok()).map(Bytes::len).sum();
    let mut combined = BytesMut::new();
    let mut records = 0;
    for queued in queued_batches {
        let batch = queued.batch.as_ref().map_err(BatchError::clone)?;
        if batch.len() == bytes {
            return Ok((batch.clone(), queued.records));
        }
        if combined.is_empty() {
            combined.reserve(bytes);
        }
        join(&mut combined, batch).map_err(|e| ClientError::Invalid { why: e.to_string() })?;
        records += queued.records;
    }
    Ok((combined.freeze(), records))
}

#[cfg(test)]
mod tests;
