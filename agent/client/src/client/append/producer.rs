//! Producers, which append records exactly once and in order, across retries and restarts.

use super::ordered::{IN_FLIGHT_BYTES_DEFAULT, OrderedWriter, Pending, WriterTask};
use super::{encode, matches_record_count};
use crate::client::error::ClientError;
use crate::client::retries::Retries;
use crate::client::{Client, new_nonce, unexpected};
use crate::mutex::lock;
use bytes::Bytes;
use quorate_protocol::api::{
    AppendOptions, Appended, Code, Commit, Effect, Expect, Failure, Idempotency, OpenProducerRequest,
    OpenProducerResponse, RequestKind, WriteEffect,
};
use quorate_protocol::record::Record;
use quorate_protocol::wire::rpc::Response;
use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use tokio::time::Instant;

/// A named writer that appends records exactly once and in order, however often they must be resent.
///
/// A name has one owner at a time. The log counts the records of each producer, so a restarted program can resume after
/// [`appended`](Self::appended) records.
///
/// ```no_run
/// # mod quorate { pub use {quorate_client::client, quorate_protocol::record}; }
/// # async fn example(client: quorate::client::Client) -> Result<(), Box<dyn std::error::Error>> {
/// use quorate::record::Record;
/// let lines = std::fs::read_to_string("orders.txt")?;
/// let mut producer = client.producer("orders.txt").await?;
/// // Each line is appended exactly once, however often this program is killed and restarted.
/// for line in lines.lines().skip(producer.appended() as usize) {
///     producer.append(&[Record::of(line.to_owned())]).await?;
/// }
/// # Ok(()) }
/// ```
#[derive(Debug)]
pub struct Producer {
    client: Client,
    token: u64,
    shared: Arc<ProducerShared>,
    writer: OrderedWriter,
    /// The background task of the previous `OrderedWriter`, after a new one has taken its place in `writer`. The task
    /// is stored until it has finished.
    previous_task: Option<WriterTask>,
    /// The number of records submitted to the current `writer`. It excludes rejected records whose error `append` has
    /// already returned to the caller.
    submitted: u64,
    /// The reason why some submitted records were not appended, if that has happened. While this is set, new batches
    /// are rejected, because appending them would leave a gap in the producer's records. The caller clears it by
    /// calling `settle`.
    gap: Option<ClientError>,
    /// The batches of `append` calls that were cancelled (their future was dropped) before they could submit the batch.
    /// The oldest comes first.
    deferred: VecDeque<Vec<Record>>,
    /// The total size of `deferred`. It exceeds [`IN_FLIGHT_BYTES_DEFAULT`] only if there is a single batch.
    deferred_bytes: usize,
}

/// A guard for an `append` call. If the call's future is dropped before the records are submitted, the guard saves the
/// records so that a later call appends them.
struct DeferOnDrop<'a> {
    producer: &'a mut Producer,
    records: Option<&'a [Record]>,
}

impl Drop for DeferOnDrop<'_> {
    fn drop(&mut self) {
        if let Some(records) = self.records {
            self.producer.defer(records);
        }
    }
}

/// The producer state that is shared with the writer task.
#[derive(Debug)]
struct ProducerShared {
    name: String,
    token: u64,
    /// The preconditions of every append.
    expect: Vec<Expect>,
    state: Mutex<ProducerQueue>,
    /// Held while sending, so that a producer has only one request in flight.
    send_lock: tokio::sync::Mutex<()>,
}

#[derive(Debug)]
struct ProducerQueue {
    /// The number of records known to be committed under the producer's name.
    appended: u64,
    /// The requests that are not sent yet or whose outcome is unknown, in order.
    unconfirmed: VecDeque<ProducerRequest>,
    /// The effect of earlier calls that have sent the first request in `unconfirmed`.
    effect: WriteEffect,
    /// The last consumer position that was committed together with an append, and that append's result.
    committed: Option<(Commit, Appended)>,
}

/// One append request of a producer.
#[derive(Clone, Debug)]
struct ProducerRequest {
    batch: Bytes,
    records: usize,
    /// The consumer position to commit atomically with the batch.
    commit: Option<Commit>,
}

impl ProducerShared {
    /// Queues a request after the unconfirmed ones and sends them all. If the future is dropped, the next call sends
    /// the rest.
    async fn append(&self, client: &Client, request: ProducerRequest) -> Result<Appended, ClientError> {
        let _guard = self.send_lock.lock().await;
        lock(&self.state).unconfirmed.push_back(request);
        self.send_all(client).await?.ok_or_else(|| unexpected("append"))
    }

    /// Resends all unconfirmed requests until they are committed or one fails.
    async fn confirm_all(&self, client: &Client) -> Result<(), ClientError> {
        let _guard = self.send_lock.lock().await;
        self.send_all(client).await.map(drop)
    }

    /// Sends all unconfirmed requests in order, and returns the result of the last one, if any.
    async fn send_all(&self, client: &Client) -> Result<Option<Appended>, ClientError> {
        let mut last = None;
        loop {
            let (at, sent, effect) = {
                let mut state = lock(&self.state);
                let Some(sent) = state.unconfirmed.front().cloned() else { return Ok(last) };
                (state.appended, sent, std::mem::replace(&mut state.effect, WriteEffect::Unknown))
            };
            let ProducerRequest { batch, records, commit } = sent;
            let idempotency = Idempotency::Producer { name: self.name.clone(), token: self.token, at };
            let options = AppendOptions { commit, ..AppendOptions::new(Some(idempotency), self.expect.clone()) };
            let deadline = Instant::now() + client.timeout;
            let result = client.append_with_options(&options, &batch, records, deadline, effect).await;
            let mut state = lock(&self.state);
            match result {
                Ok(appended) if matches_record_count(&appended, records) => {
                    state.appended = at + records as u64;
                    state.unconfirmed.pop_front();
                    state.effect = WriteEffect::NotApplied;
                    if let Some(commit) = options.commit {
                        state.committed = Some((commit, appended));
                    }
                    last = Some(appended);
                }
                Ok(_) => return Err(unexpected("append")),
                Err(error) => {
                    if error.effect() != Effect::Unknown {
                        // This request was certainly not appended. Discard the later requests too, because they would
                        // follow a gap.
                        state.unconfirmed.clear();
                        state.effect = WriteEffect::NotApplied;
                    }
                    return Err(error);
                }
            }
        }
    }
}

impl Client {
    /// Opens the producer `name`. This fences its previous owner, whose appends then fail with [`ClientError::Fenced`].
    ///
    /// Producer names are scoped to the name in the client's certificate. Use one name per independent writer, not one
    /// per run: by default the log remembers 65,536 producers, and evicts none that has appended in the last 24 hours.
    ///
    /// # Cancel safety
    /// If the future is dropped, the producer may still be opened and its previous owner fenced.
    pub async fn producer(&self, name: &str) -> Result<Producer, ClientError> {
        self.conditional_producer(name, Vec::new()).await
    }

    /// Opens a producer whose appends all have the preconditions `expect`.
    pub(crate) async fn conditional_producer(&self, name: &str, expect: Vec<Expect>) -> Result<Producer, ClientError> {
        let OpenProducerResponse { token, appended, .. } = self.open_producer(name, new_nonce()?).await?;
        let state = Mutex::new(ProducerQueue {
            appended,
            unconfirmed: VecDeque::new(),
            effect: WriteEffect::NotApplied,
            committed: None,
        });
        let shared = Arc::new(ProducerShared {
            name: name.into(),
            token,
            expect,
            state,
            send_lock: tokio::sync::Mutex::default(),
        });
        let writer = new_writer(self, &shared);
        Ok(Producer {
            client: self.clone(),
            token,
            shared,
            writer,
            previous_task: None,
            submitted: 0,
            gap: None,
            deferred: VecDeque::new(),
            deferred_bytes: 0,
        })
    }

    /// Opens the producer `name` in the log. A repetition with the same `claim` returns the same fencing token.
    #[doc(hidden)]
    pub async fn open_producer(&self, name: &str, claim: u64) -> Result<OpenProducerResponse, ClientError> {
        let request = OpenProducerRequest { who: self.producer_scope.claim().into(), name: name.into(), claim };
        let kind = |timeout_ms| RequestKind::Open { opening: request.clone(), timeout_ms };
        match self.request(Retries::idempotent(Instant::now() + self.timeout), kind).await? {
            Response::Opened(opened) => Ok(opened),
            _ => Err(unexpected("producer")),
        }
    }
}

/// Creates the ordered writer through which a producer appends.
fn new_writer(client: &Client, shared: &Arc<ProducerShared>) -> OrderedWriter {
    let (of, shared) = (client.clone(), shared.clone());
    client.writer_with(IN_FLIGHT_BYTES_DEFAULT, move |batch, records| {
        let (client, shared) = (of.clone(), shared.clone());
        async move {
            let result = shared.append(&client, ProducerRequest { batch: batch.clone(), records, commit: None }).await;
            client.locate_invalid_record(&batch, result).await
        }
    })
}

impl Producer {
    /// Returns the fencing token, which is larger than that of every previous owner. An external system can reject
    /// stale owners by refusing lower tokens.
    #[must_use]
    pub fn token(&self) -> u64 {
        self.token
    }

    /// Returns the number of records known to be committed under this producer's name, including those appended by its
    /// previous owners.
    #[must_use]
    pub fn appended(&self) -> u64 {
        lock(&self.shared.state).appended
    }

    /// Appends `records` atomically after all previously submitted batches, and returns their offsets.
    ///
    /// # Errors
    /// Returns [`ClientError::Unknown`] if the cluster stays unavailable until the timeout. Do not append the same
    /// records again. The producer's next call first completes this append, and fails if that is impossible.
    ///
    /// # Cancel safety
    /// Once the future has been polled, dropping it does not withdraw the records, so do not append them again. The
    /// producer appends them before any later records, at the latest during its next call. That next call fails if the
    /// records cannot be appended, or if the records of dropped futures total more than 8 MiB. [`settle`](Self::settle)
    /// then returns the record count to continue from.
    pub async fn append(&mut self, records: &[Record]) -> Result<Appended, ClientError> {
        let pending = {
            let mut guard = DeferOnDrop { producer: self, records: Some(records) };
            let pending = guard.producer.send(records).await;
            guard.records = None;
            pending
        };
        let result = pending?.await.map_err(|stopped| stopped.cause);
        if result.as_ref().is_err_and(ClientError::is_safe_to_repeat) {
            self.submitted -= records.len() as u64;
        }
        result
    }

    /// Submits one batch, waiting for buffer capacity if necessary. The returned [`Pending`] resolves to the batch's
    /// result.
    ///
    /// Use this to pipeline many appends while preserving their order. If a batch fails, the batches submitted after it
    /// are not appended.
    ///
    /// # Errors
    /// Fails if an earlier batch was not appended or its outcome is still unknown. No record of this batch is appended
    /// in that case. Call [`settle`](Self::settle), and continue from the record count that it returns.
    ///
    /// # Cancel safety
    /// This method is cancel safe: if the future is dropped, the batch was not submitted.
    pub async fn send(&mut self, records: &[Record]) -> Result<Pending, ClientError> {
        if self.writer.has_stopped() || self.previous_task.is_some() || self.gap.is_some() || !self.deferred.is_empty()
        {
            self.flush().await.map_err(error_for_later_batch)?;
        }
        let pending = self.writer.send(records).await.map_err(|stopped| error_for_later_batch(stopped.cause))?;
        self.submitted += records.len() as u64;
        Ok(pending)
    }

    /// Recovers from a failure: completes any append whose outcome is unknown, and returns the number of committed
    /// records, as [`appended`](Self::appended) does. Records submitted beyond that count were not appended.
    ///
    /// # Cancel safety
    /// This method is cancel safe: if the future is dropped, the next call continues the work.
    pub async fn settle(&mut self) -> Result<u64, ClientError> {
        self.drain().await?;
        self.gap = None;
        Ok(self.appended())
    }

    /// Waits until all submitted batches are committed. Fails if any of them was not.
    async fn flush(&mut self) -> Result<(), ClientError> {
        self.drain().await?;
        self.gap.clone().map_or(Ok(()), Err)
    }

    /// Waits until the outcome of every submitted batch is known.
    async fn drain(&mut self) -> Result<(), ClientError> {
        // Keep the old writer's task in `self`, so that dropping this future does not interrupt the submitted batches.
        let previous_task = match self.previous_task.take() {
            Some(previous_task) => previous_task,
            None => std::mem::replace(&mut self.writer, new_writer(&self.client, &self.shared)).end(),
        };
        if let Ok(Err(stopped)) = self.previous_task.insert(previous_task).await
            && stopped.appended + stopped.unknown < self.submitted
        {
            self.gap = Some(error_for_later_batch(stopped.cause));
        }
        (self.previous_task, self.submitted) = (None, 0);
        self.queue_deferred().await;
        self.shared.confirm_all(&self.client).await
    }

    fn defer(&mut self, records: &[Record]) {
        let bytes = records.iter().map(Record::encoded_len).sum::<usize>() + self.deferred_bytes;
        if bytes > IN_FLIGHT_BYTES_DEFAULT && !self.deferred.is_empty() {
            let why = "too many calls of `append` were dropped before they could be sent".into();
            self.gap.get_or_insert_with(|| error_for_later_batch(ClientError::TimedOut { why }));
        } else {
            self.deferred.push_back(records.to_vec());
            self.deferred_bytes = bytes;
        }
    }

    /// Moves the batches of cancelled `append` calls (`deferred`) to the end of the queue of unconfirmed requests. If
    /// earlier records were not appended, the batches are discarded instead, because appending them would leave a gap.
    /// The writer must be idle.
    async fn queue_deferred(&mut self) {
        while let Some(records) = self.deferred.front().filter(|_| self.gap.is_none()) {
            match encode(records, self.client.value_max(records).await) {
                Ok(batch) => lock(&self.shared.state).unconfirmed.push_back(ProducerRequest {
                    batch,
                    records: records.len(),
                    commit: None,
                }),
                Err(error) => self.gap = Some(error_for_later_batch(error)),
            }
            self.deferred_bytes -= records.iter().map(Record::encoded_len).sum::<usize>();
            self.deferred.pop_front();
        }
        self.deferred.clear();
        self.deferred_bytes = 0;
    }

    /// Appends `records` and commits a consumer position atomically, in the same entry.
    pub(in crate::client) async fn append_and_commit(
        &mut self,
        records: &[Record],
        commit: Commit,
    ) -> Result<Appended, ClientError> {
        // Flush earlier batches first. One of the unconfirmed requests may already commit the same consumer position.
        // This call is then a retry of that request, and returns that request's outcome.
        let is_retry = lock(&self.shared.state).unconfirmed.iter().any(|sent| sent.commit.as_ref() == Some(&commit));
        let flushed = self.flush().await;
        if let Some((_, appended)) = lock(&self.shared.state).committed.as_ref().filter(|(last, _)| *last == commit) {
            return Ok(Appended { deduped: true, ..*appended });
        }
        flushed.map_err(|error| if is_retry { error } else { error_for_later_batch(error) })?;
        let batch = encode(records, self.client.value_max(records).await)?;
        self.shared.append(&self.client, ProducerRequest { batch, records: records.len(), commit: Some(commit) }).await
    }

    /// Waits until all submitted batches are committed, and returns the producer's total record count.
    ///
    /// # Cancel safety
    /// If the future is dropped, some of the outstanding batches may still be appended, in order. Open the producer
    /// again to get the record count.
    pub async fn close(mut self) -> Result<u64, ClientError> {
        self.flush().await.map(|()| self.appended())
    }
}

/// Returns the error for a batch that was not appended because an earlier batch failed with `earlier`. The returned
/// error says that the later batch was certainly not appended.
fn error_for_later_batch(earlier: ClientError) -> ClientError {
    let effect = Effect::NotApplied;
    match earlier {
        ClientError::Fenced { what, .. } => ClientError::Fenced { what, effect },
        ClientError::Expired { what, .. } => ClientError::Expired { what, effect },
        ClientError::Failed(failure) if failure.code == Code::Refused => ClientError::Failed(failure),
        earlier => ClientError::Failed(Failure {
            code: Code::Refused,
            effect,
            what: format!("an earlier append of this producer has not succeeded ({})", earlier.what()),
            hint: "call `settle`, and continue from the record count that it returns".into(),
        }),
    }
}
