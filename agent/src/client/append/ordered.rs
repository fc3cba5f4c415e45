//! Appending many records in order: what is handed over first stands in the log first, and nothing stands behind a gap.
//!
//! It never has two requests under way. When the leader changes, an agent tries again what was surely not appended, and a
//! later request can overtake an earlier one there. Whatever comes while a request is under way travels in the next one.

use super::encode;
use crate::api::{Appended, Code};
use crate::client::{Client, ClientError};
use crate::limits::BATCH_RECORDS_MAX;
use crate::record::{Record, decode_batch, join};
use bytes::{Bytes, BytesMut};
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

/// Bytes that a writer holds until they are appended, unless it is told otherwise.
pub(super) const IN_FLIGHT_BYTES_DEFAULT: usize = 8 << 20;
/// What a batch costs besides its bytes.
const BATCH_OVERHEAD_BYTES: usize = 128;
/// Bytes that the first request carries at most.
const REQUEST_BYTES: usize = 64 << 10;
/// However slow the line is, a request may carry so many bytes.
const REQUEST_BYTES_LEAST: usize = 16 << 10;
/// However quick it is, not more than this: larger entries hold up others and gain nothing.
const REQUEST_BYTES_MOST: usize = 1 << 20;
/// A full request that is answered sooner than this may be followed by a larger one.
const QUICK: Duration = Duration::from_millis(50);
/// One that takes longer is followed by a smaller one: on a slow line it must arrive long before its time is over.
const SLOW: Duration = Duration::from_millis(500);

/// Where an [`OrderedWriter`] stopped, and why. Records are counted in the order in which they were handed over.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the writer stopped after {appended} records ({cause}); {}", advice(*.unknown))]
#[non_exhaustive]
pub struct Stopped {
    /// So many records stand in the log, the first ones.
    pub appended: u64,
    /// So many behind those stand in the log all together or not at all, and nobody can say which. Whatever follows was
    /// surely not appended.
    pub unknown: u64,
    /// The record that was refused, counted from 0, if a single one is at fault.
    pub refused: Option<u64>,
    /// What went wrong.
    pub cause: ClientError,
}

fn advice(unknown: u64) -> String {
    match unknown {
        0 => "the records after them were not appended: continue from there".into(),
        n => format!("read the log before you continue: the next {n} records were appended all together or not at all"),
    }
}

/// Appends records in the order in which they are handed over, or stops.
///
/// Each call of [`send`](Self::send) hands over one batch: it is appended as a whole, behind everything that was handed over
/// before, or not at all. After the first failure nothing more is sent, so the log never holds a later record without the
/// earlier ones. Only what surely was not appended is tried again, for as long as the client's timeout allows.
///
/// Dropping the writer drops nothing: what was handed over is still appended, but nobody learns whether it was.
/// [`finish`](Self::finish) waits for it.
///
/// ```no_run
/// # async fn example(client: quorate::client::Client) -> Result<(), Box<dyn std::error::Error>> {
/// use quorate::record::Record;
/// let mut writer = client.writer();
/// for i in 0..100_000 {
///     // Returns at once while there is room, and waits for the cluster when 8 MiB are on their way.
///     writer.send(&[Record::of(format!("line {i}"))]).await?;
/// }
/// println!("{} records stand in the log, in order", writer.finish().await?);
/// # Ok(()) }
/// ```
#[derive(Debug)]
pub struct OrderedWriter {
    client: Client,
    state: Arc<State>,
    room: Arc<Semaphore>,
    room_bytes: u32,
    queue: mpsc::UnboundedSender<Piece>,
    task: Ending,
}

/// Of a writer that takes nothing more.
pub(super) type Ending = JoinHandle<Result<u64, Stopped>>;

/// The outcome of one batch: its place in the log, or where the writer stopped. Dropping it changes nothing.
#[derive(Debug)]
pub struct Pending(oneshot::Receiver<Result<Appended, Stopped>>);

impl Future for Pending {
    type Output = Result<Appended, Stopped>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.0).poll(context).map(|told| told.unwrap_or_else(|_| Err(abandoned())))
    }
}

/// The runtime of the writer ended before the writer did.
fn abandoned() -> Stopped {
    let cause = ClientError::Unknown { why: "the runtime of the writer has ended".into() };
    Stopped { appended: 0, unknown: u64::MAX, refused: None, cause }
}

#[derive(Debug, Default)]
struct State {
    /// Nothing more shall be sent.
    halt: AtomicBool,
    stopped: OnceLock<Stopped>,
}

/// One batch on its way.
#[derive(Debug)]
struct Piece {
    /// Its bytes, or why it is refused and which of its records is at fault.
    batch: Result<Bytes, Refusal>,
    records: u64,
    told: oneshot::Sender<Result<Appended, Stopped>>,
    /// Given back when the batch has ended.
    _room: OwnedSemaphorePermit,
}

#[derive(Clone, Debug)]
pub(super) struct Refusal {
    cause: ClientError,
    record: Option<u64>,
}

impl From<ClientError> for Refusal {
    fn from(cause: ClientError) -> Self {
        Self { cause, record: None }
    }
}

impl Client {
    /// A writer that keeps the order of what it appends, with at most 8 MiB on their way. Must be called inside a tokio
    /// runtime.
    #[must_use]
    pub fn writer(&self) -> OrderedWriter {
        self.writer_within(IN_FLIGHT_BYTES_DEFAULT)
    }

    /// The same with another bound, in bytes, on what was handed over and is not appended yet. One batch is always taken.
    #[must_use]
    pub fn writer_within(&self, bytes: usize) -> OrderedWriter {
        let client = self.clone();
        self.writer_with(bytes, move |batch, records| {
            let client = client.clone();
            async move {
                let deadline = Instant::now() + client.shared.timeout;
                let ended = client.append_encoded(&batch, records, deadline).await;
                client.explained(&batch, ended).await
            }
        })
    }

    /// The same, and each request has an id of its own where the cluster takes one.
    #[cfg(feature = "cli")]
    pub(crate) fn sure_writer(&self) -> OrderedWriter {
        let client = self.clone();
        self.writer_with(IN_FLIGHT_BYTES_DEFAULT, move |batch, records| {
            let client = client.clone();
            async move {
                let ended = client.append_encoded_surely(&batch, records, client.shared.timeout).await;
                client.explained(&batch, ended).await
            }
        })
    }

    /// A writer that appends its requests like this.
    pub(super) fn writer_with<F, A>(&self, bytes: usize, append: F) -> OrderedWriter
    where
        F: Fn(Bytes, usize) -> A + Send + Sync + 'static,
        A: Future<Output = Result<Appended, Refusal>> + Send + 'static,
    {
        let room_bytes = u32::try_from(bytes.clamp(1, Semaphore::MAX_PERMITS)).unwrap_or(u32::MAX);
        let room = Arc::new(Semaphore::new(room_bytes as usize));
        let (queue, pieces) = mpsc::unbounded_channel();
        let state = Arc::new(State::default());
        let task = tokio::spawn(drive(pieces, state.clone(), room.clone(), append));
        OrderedWriter { client: self.clone(), state, room, room_bytes, queue, task }
    }

    /// How this request ended, and which of its records is at fault if it was refused for one.
    pub(super) async fn explained(
        &self,
        batch: &Bytes,
        ended: Result<Appended, ClientError>,
    ) -> Result<Appended, Refusal> {
        match ended {
            Err(ClientError::Failed(failure)) if failure.code == Code::Invalid => {
                // The cluster may take less than was assumed. Then its limit says which record is at fault.
                let value_max = self.ask_value_max().await.unwrap_or(usize::MAX);
                let stored = decode_batch(batch).unwrap_or_default();
                let mut checked = (0..).zip(&stored).map(|(i, stored)| (i, stored.record.check(value_max)));
                Err(match checked.find_map(|(i, checked)| Some((i, checked.err()?))) {
                    Some((i, why)) => Refusal { cause: ClientError::Invalid { why: why.to_string() }, record: Some(i) },
                    None => ClientError::Failed(failure).into(),
                })
            }
            ended => Ok(ended?),
        }
    }
}

impl OrderedWriter {
    /// Hands over one batch and returns when there is room for it; its outcome comes with the [`Pending`], which need not be
    /// waited for. Fails once the writer has stopped: then nothing of this batch was appended.
    ///
    /// # Cancel safety
    /// Cancel safe: if the future is dropped, the batch was not handed over.
    pub async fn send(&mut self, records: &[Record]) -> Result<Pending, Stopped> {
        let value_max = self.client.value_max(records).await;
        let batch = encode(records, value_max).map_err(|cause| {
            let record = (0..).zip(records).find_map(|(i, record)| Some((i, record.check(value_max).err()?)));
            match record {
                Some((i, why)) => Refusal { cause: ClientError::Invalid { why: why.to_string() }, record: Some(i) },
                None => cause.into(),
            }
        });
        let bytes = batch.as_ref().map_or(0, Bytes::len) + BATCH_OVERHEAD_BYTES;
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX).min(self.room_bytes);
        let room = self.room.clone().acquire_many_owned(bytes).await.map_err(|_| self.why_stopped())?;
        let (told, pending) = oneshot::channel();
        let piece = Piece { batch, records: records.len() as u64, told, _room: room };
        self.queue.send(piece).map_err(|_| self.why_stopped())?;
        Ok(Pending(pending))
    }

    /// Waits until everything that was handed over is appended, and says how many records that were.
    ///
    /// # Cancel safety
    /// If the future is dropped, the batches that were handed over are still appended, but their outcome is not reported.
    pub async fn finish(self) -> Result<u64, Stopped> {
        self.end().await.unwrap_or_else(|_| Err(abandoned()))
    }

    /// Takes nothing more. It ends when everything that was handed over is appended.
    pub(super) fn end(self) -> Ending {
        self.task
    }

    /// Sends nothing more, waits for the request that is under way, and says how many records stand in the log.
    ///
    /// # Cancel safety
    /// If the future is dropped, the request in flight may still be committed. If it is dropped before its first poll,
    /// the writer is not stopped.
    pub async fn stop(self) -> Result<u64, Stopped> {
        self.state.halt.store(true, Ordering::Relaxed);
        self.finish().await
    }

    /// Has something failed, so that it takes nothing more?
    pub(super) fn has_stopped(&self) -> bool {
        self.state.stopped.get().is_some()
    }

    fn why_stopped(&self) -> Stopped {
        self.state.stopped.get().cloned().unwrap_or_else(abandoned)
    }
}

/// How much one request may carry: it grows while answers come quickly.
struct Pace {
    bytes: usize,
    /// After a refusal: fewer batches, until the one at fault is alone.
    batches: usize,
}

impl Pace {
    fn answered(&mut self, bytes: usize, took: Duration) {
        self.batches = usize::MAX;
        if took > SLOW {
            self.bytes = (self.bytes / 2).max(REQUEST_BYTES_LEAST);
        } else if took < QUICK && bytes > self.bytes / 2 {
            self.bytes = (self.bytes * 2).min(REQUEST_BYTES_MOST);
        }
    }

    /// How many of the batches that wait go together; 0 if the first one is refused already.
    fn take(&self, waiting: &VecDeque<Piece>) -> usize {
        let (mut bytes, mut records) = (0, 0);
        let fits = |piece: &&Piece| {
            let Ok(batch) = &piece.batch else { return false };
            let first = bytes == 0;
            (bytes, records) = (bytes + batch.len(), records + piece.records);
            first || bytes <= self.bytes && records <= BATCH_RECORDS_MAX as u64
        };
        waiting.iter().take(self.batches).take_while(fits).count()
    }
}

/// Sends what comes, one request after another, until the first failure or the end. How many records were appended.
async fn drive<F, A>(
    mut queue: mpsc::UnboundedReceiver<Piece>,
    state: Arc<State>,
    room: Arc<Semaphore>,
    append: F,
) -> Result<u64, Stopped>
where
    F: Fn(Bytes, usize) -> A,
    A: Future<Output = Result<Appended, Refusal>>,
{
    let mut waiting = VecDeque::new();
    let mut pace = Pace { bytes: REQUEST_BYTES, batches: usize::MAX };
    let mut appended = 0;
    let stopped = loop {
        if waiting.is_empty() {
            match queue.recv().await {
                Some(piece) => waiting.push_back(piece),
                None => return Ok(appended),
            }
        }
        while let Ok(piece) = queue.try_recv() {
            waiting.push_back(piece);
        }
        if state.halt.load(Ordering::Relaxed) {
            let cause = ClientError::TimedOut { why: "the writer was stopped".into() };
            break Stopped { appended, unknown: 0, refused: None, cause };
        }
        let batches = pace.take(&waiting);
        let (batch, records) = match joined(waiting.iter().take(batches.max(1))) {
            Ok(joined) => joined,
            Err(Refusal { cause, record }) => {
                break Stopped { appended, unknown: 0, refused: record.map(|i| appended + i), cause };
            }
        };
        let (bytes, begun) = (batch.len(), Instant::now());
        match append(batch, records as usize).await {
            Ok(acked) => {
                pace.answered(bytes, begun.elapsed());
                let mut first = acked.first;
                for Piece { records, told, .. } in waiting.drain(..batches) {
                    // Nobody may want to know.
                    let _ = told.send(Ok(Appended { first, last: first + records - 1, ..acked }));
                    first += records;
                }
                appended += records;
            }
            Err(Refusal { cause, .. }) if batches > 1 && is_about_one(&cause) => pace.batches = batches / 2,
            Err(Refusal { cause, record }) => {
                let unknown = if cause.effect() == crate::api::Effect::Unknown { records } else { 0 };
                break Stopped { appended, unknown, refused: record.map(|i| appended + i), cause };
            }
        }
    };
    let _ = state.stopped.set(stopped.clone());
    // Who waits for room learns it too; what was handed over meanwhile is told like the rest.
    room.close();
    queue.close();
    while let Ok(piece) = queue.try_recv() {
        waiting.push_back(piece);
    }
    for piece in waiting {
        let _ = piece.told.send(Err(stopped.clone()));
    }
    Err(stopped)
}

/// Is it refused for what a single batch holds, while the others might be taken?
fn is_about_one(cause: &ClientError) -> bool {
    match cause {
        ClientError::Invalid { .. } => true,
        ClientError::Failed(failure) => matches!(failure.code, Code::Invalid | Code::Refused),
        _ => false,
    }
}

/// These batches as one, and how many records it holds.
fn joined<'a>(pieces: impl Iterator<Item = &'a Piece> + Clone) -> Result<(Bytes, u64), Refusal> {
    let bytes = pieces.clone().filter_map(|piece| piece.batch.as_ref().ok()).map(Bytes::len).sum();
    let mut whole = BytesMut::new();
    let mut records = 0;
    for piece in pieces {
        let batch = piece.batch.as_ref().map_err(Refusal::clone)?;
        if batch.len() == bytes {
            return Ok((batch.clone(), piece.records));
        }
        if whole.is_empty() {
            whole.reserve(bytes);
        }
        join(&mut whole, batch).map_err(|e| ClientError::Invalid { why: e.to_string() })?;
        records += piece.records;
    }
    Ok((whole.freeze(), records))
}

#[cfg(test)]
mod tests;
