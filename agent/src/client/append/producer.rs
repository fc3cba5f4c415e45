//! A producer: what it appends stands in the log exactly once and in order, however often it had to be sent.

use super::ordered::{Ending, IN_FLIGHT_BYTES_DEFAULT, OrderedWriter, Pending};
use super::{encode, fits};
use crate::api::{Appended, Ask, Code, Commit, Effect, Failure, Once, Opened, Opening, Terms};
use crate::client::error::ClientError;
use crate::client::level::Needed;
use crate::client::{Client, unexpected};
use crate::record::Record;
use crate::wire::rpc::{Request, Response};
use bytes::Bytes;
use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::time::Instant;

/// What agents need for it.
const NEEDED: Needed = Needed { level: 4, what: "have producers" };

/// Appends under a name that one program has at a time. What it appends stands in the log once and in order, however often it had to be
/// sent, and the log counts its records: a program that starts again goes on behind [`appended`](Self::appended).
///
/// ```no_run
/// # async fn example(client: quorate::client::Client) -> Result<(), Box<dyn std::error::Error>> {
/// use quorate::record::Record;
/// let lines = std::fs::read_to_string("orders.txt")?;
/// let mut producer = client.producer("orders.txt").await?;
/// // However often this program was killed, each line stands once.
/// for line in lines.lines().skip(producer.appended() as usize) {
///     producer.append(&[Record::of(line.to_owned())]).await?;
/// }
/// # Ok(()) }
/// ```
#[derive(Debug)]
pub struct Producer {
    client: Client,
    token: u64,
    course: Arc<Course>,
    writer: OrderedWriter,
    /// The writer before this one, until it has ended.
    former: Option<Ending>,
    /// Records that were handed to the last writer, without those whose refusal was returned to the caller.
    handed: u64,
    /// Why some of those were not appended. Nothing more is taken until the caller has settled that: it would leave a gap.
    gap: Option<ClientError>,
    /// Batches whose `append` was dropped before it could hand them over, oldest first.
    deferred: VecDeque<Vec<Record>>,
    /// Their size, at most [`IN_FLIGHT_BYTES_DEFAULT`] unless there is only one.
    deferred_bytes: usize,
}

/// Defers the records of an `append` that is dropped before it has handed them over.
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

/// How far it is.
#[derive(Debug)]
struct Course {
    name: String,
    token: u64,
    state: Mutex<State>,
    /// Held by whoever sends: a producer has one request under way at a time.
    turn: tokio::sync::Mutex<()>,
}

#[derive(Debug)]
struct State {
    /// Records under the name that surely stand.
    appended: u64,
    /// Requests that are sent next, or may stand already, in their order.
    unsettled: VecDeque<Sent>,
    /// The first of them was sent before. Then a refusal of the next attempt does not prove that it is not in the log.
    may_stand: bool,
    /// The last results that stand with the position of a consumer.
    committed: Option<(Commit, Appended)>,
}

/// One request.
#[derive(Clone, Debug)]
struct Sent {
    batch: Bytes,
    records: usize,
    /// How far a consumer is once it stands.
    commit: Option<Commit>,
}

impl Course {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Appends the next request of this producer, behind those that may stand or not. If this is dropped, the next call sees to it.
    async fn append(&self, client: &Client, sent: Sent) -> Result<Appended, ClientError> {
        let _turn = self.turn.lock().await;
        self.lock().unsettled.push_back(sent);
        self.send_all(client).await?.ok_or_else(|| unexpected("append"))
    }

    /// Makes sure of everything that may stand or not.
    async fn settle(&self, client: &Client) -> Result<(), ClientError> {
        let _turn = self.turn.lock().await;
        self.send_all(client).await.map(drop)
    }

    /// Where the last one stands, if there was any.
    async fn send_all(&self, client: &Client) -> Result<Option<Appended>, ClientError> {
        let mut last = None;
        loop {
            let (at, sent, may_stand) = {
                let mut state = self.lock();
                let Some(sent) = state.unsettled.front().cloned() else { return Ok(last) };
                (state.appended, sent, std::mem::replace(&mut state.may_stand, true))
            };
            let Sent { batch, records, commit } = sent;
            let once = Once::Producer { name: self.name.clone(), token: self.token, at };
            let terms = Terms { commit, ..Terms::new(Some(once), Vec::new()) };
            let deadline = Instant::now() + client.shared.timeout;
            let ended = client.append_known(&terms, &batch, records, deadline, may_stand).await;
            let mut state = self.lock();
            match ended {
                Ok(appended) if fits(&appended, records) => {
                    state.appended = at + records as u64;
                    state.unsettled.pop_front();
                    state.may_stand = false;
                    if let Some(commit) = terms.commit {
                        state.committed = Some((commit, appended));
                    }
                    last = Some(appended);
                }
                Ok(_) => return Err(unexpected("append")),
                Err(error) => {
                    if error.effect() != Effect::Unknown {
                        // Nothing is appended behind one that was refused.
                        state.unsettled.clear();
                        state.may_stand = false;
                    }
                    return Err(error);
                }
            }
        }
    }
}

impl Client {
    /// Takes the name of a producer. Whoever had it before is shut out from now on: its appends fail with
    /// [`ClientError::Fenced`].
    ///
    /// The name is one of this client's own certificate name. Use one for each program that writes on its own, and not one for each
    /// run: the log remembers 65,536 of them, and forgets none that has appended something in the last 24 hours.
    ///
    /// # Cancel safety
    /// If the future is dropped, the name may still be taken, and its former owner fenced.
    pub async fn producer(&self, name: &str) -> Result<Producer, ClientError> {
        let mut claim = [0; 8];
        getrandom::fill(&mut claim)
            .map_err(|e| ClientError::Invalid { why: format!("this system has no randomness: {e}") })?;
        let opening = Opening { who: String::new(), name: name.into(), claim: u64::from_le_bytes(claim) };
        let deadline = Instant::now() + self.shared.timeout;
        let frame =
            |id: u64, timeout_ms: u32| Request::Ask(Ask::Open { opening: opening.clone(), timeout_ms }).encode(id);
        let Response::Opened(Opened { token, appended, .. }) = self.request_of(NEEDED, frame, deadline, true).await?
        else {
            return Err(unexpected("producer"));
        };
        let state = Mutex::new(State { appended, unsettled: VecDeque::new(), may_stand: false, committed: None });
        let course = Arc::new(Course { name: name.into(), token, state, turn: tokio::sync::Mutex::default() });
        let writer = writer_of(self, &course);
        Ok(Producer {
            client: self.clone(),
            token,
            course,
            writer,
            former: None,
            handed: 0,
            gap: None,
            deferred: VecDeque::new(),
            deferred_bytes: 0,
        })
    }
}

/// The writer of a producer.
fn writer_of(client: &Client, course: &Arc<Course>) -> OrderedWriter {
    let (of, course) = (client.clone(), course.clone());
    client.writer_with(IN_FLIGHT_BYTES_DEFAULT, move |batch, records| {
        let (client, course) = (of.clone(), course.clone());
        async move {
            let ended = course.append(&client, Sent { batch: batch.clone(), records, commit: None }).await;
            client.explained(&batch, ended).await
        }
    })
}

impl Producer {
    /// For systems outside of the log: it is larger than that of whoever had the name before. They refuse whoever shows a lower one.
    #[must_use]
    pub fn token(&self) -> u64 {
        self.token
    }

    /// Records that surely stand under this name, those of earlier runs among them.
    #[must_use]
    pub fn appended(&self) -> u64 {
        self.course.lock().appended
    }

    /// Appends the records as one batch, behind everything that was handed over before, and says where they stand.
    ///
    /// # Errors
    /// [`ClientError::Unknown`]: the cluster did not serve in time. Do not append the same records again: the next call first sees
    /// to it that they stand, and fails if it cannot.
    ///
    /// # Cancel safety
    /// Once the future has been polled, dropping it does not withdraw the records, so do not append them again. They are appended
    /// before those of later calls, at the latest by the next call of this producer. If they cannot be, that call fails, and
    /// [`settle`](Self::settle) returns the count to continue from. That also happens if dropped calls pile up more than 8 MiB.
    pub async fn append(&mut self, records: &[Record]) -> Result<Appended, ClientError> {
        let pending = {
            let mut guard = DeferOnDrop { producer: self, records: Some(records) };
            let pending = guard.producer.send(records).await;
            guard.records = None;
            pending
        };
        let ended = pending?.await.map_err(|stopped| stopped.cause);
        if ended.as_ref().is_err_and(ClientError::is_safe_to_repeat) {
            self.handed -= records.len() as u64;
        }
        ended
    }

    /// Hands over one batch and returns when there is room for it; its outcome comes with the [`Pending`]. So many appends are under way
    /// at once, and their order is kept. After one that failed, those that were handed over behind it are not appended.
    ///
    /// # Errors
    /// An earlier batch was not appended, or that is not known yet; nothing of this one was appended. Call [`settle`](Self::settle),
    /// and go on behind the records that it counts.
    ///
    /// # Cancel safety
    /// Cancel safe: if the future is dropped, the batch was not handed over.
    pub async fn send(&mut self, records: &[Record]) -> Result<Pending, ClientError> {
        if self.writer.has_stopped() || self.former.is_some() || self.gap.is_some() || !self.deferred.is_empty() {
            self.flush().await.map_err(behind)?;
        }
        let pending = self.writer.send(records).await.map_err(|stopped| behind(stopped.cause))?;
        self.handed += records.len() as u64;
        Ok(pending)
    }

    /// Makes sure of what may stand or not: after this it stands, and [`appended`](Self::appended) counts it. Whatever was handed over
    /// behind it was not appended.
    ///
    /// # Cancel safety
    /// Cancel safe: if the future is dropped, the next call continues the work.
    pub async fn settle(&mut self) -> Result<u64, ClientError> {
        self.drain().await?;
        self.gap = None;
        Ok(self.appended())
    }

    /// Everything that was handed over stands when this succeeds.
    async fn flush(&mut self) -> Result<(), ClientError> {
        self.drain().await?;
        self.gap.clone().map_or(Ok(()), Err)
    }

    /// Waits until the outcome of everything that was handed over is known.
    async fn drain(&mut self) -> Result<(), ClientError> {
        // What was handed over is not interrupted, even if this is dropped.
        let former = match self.former.take() {
            Some(former) => former,
            None => std::mem::replace(&mut self.writer, writer_of(&self.client, &self.course)).end(),
        };
        if let Ok(Err(stopped)) = self.former.insert(former).await
            && stopped.appended + stopped.unknown < self.handed
        {
            self.gap = Some(behind(stopped.cause));
        }
        (self.former, self.handed) = (None, 0);
        self.queue_deferred().await;
        self.course.settle(&self.client).await
    }

    fn defer(&mut self, records: &[Record]) {
        let bytes = records.iter().map(Record::encoded_len).sum::<usize>() + self.deferred_bytes;
        if bytes > IN_FLIGHT_BYTES_DEFAULT && !self.deferred.is_empty() {
            let why = "too many calls of `append` were dropped before they could be sent".into();
            self.gap.get_or_insert_with(|| behind(ClientError::TimedOut { why }));
        } else {
            self.deferred.push_back(records.to_vec());
            self.deferred_bytes = bytes;
        }
    }

    /// Queues the deferred batches behind the unsettled ones, or discards them if they would follow a gap. The writer must be idle.
    async fn queue_deferred(&mut self) {
        while let Some(records) = self.deferred.front().filter(|_| self.gap.is_none()) {
            match encode(records, self.client.value_max(records).await) {
                Ok(batch) => {
                    self.course.lock().unsettled.push_back(Sent { batch, records: records.len(), commit: None })
                }
                Err(error) => self.gap = Some(behind(error)),
            }
            self.deferred_bytes -= records.iter().map(Record::encoded_len).sum::<usize>();
            self.deferred.pop_front();
        }
        self.deferred.clear();
        self.deferred_bytes = 0;
    }

    /// Appends the records, and says in the same entry how far a consumer is.
    pub(in crate::client) async fn append_and_commit(
        &mut self,
        records: &[Record],
        commit: Commit,
    ) -> Result<Appended, ClientError> {
        // Behind everything that was handed over before. If this call repeats an unsettled request, the outcome of that is its own.
        let is_retry = self.course.lock().unsettled.iter().any(|sent| sent.commit.as_ref() == Some(&commit));
        let flushed = self.flush().await;
        if let Some((_, appended)) = self.course.lock().committed.as_ref().filter(|(last, _)| *last == commit) {
            return Ok(Appended { deduped: true, ..*appended });
        }
        flushed.map_err(|error| if is_retry { error } else { behind(error) })?;
        let batch = encode(records, self.client.value_max(records).await)?;
        self.course.append(&self.client, Sent { batch, records: records.len(), commit: Some(commit) }).await
    }

    /// Waits until everything that was handed over stands, and says how many records the name has.
    ///
    /// # Cancel safety
    /// If the future is dropped, some of the outstanding batches may still be appended, in order. Open the producer again
    /// to learn how many records were.
    pub async fn close(mut self) -> Result<u64, ClientError> {
        self.flush().await.map(|()| self.appended())
    }
}

/// What the failure of one batch means for a later one: that was surely not appended.
fn behind(earlier: ClientError) -> ClientError {
    let effect = Effect::NotApplied;
    match earlier {
        ClientError::Fenced { what, .. } => ClientError::Fenced { what, effect },
        ClientError::Expired { what, .. } => ClientError::Expired { what, effect },
        ClientError::Failed(failure) if failure.code == Code::Refused => ClientError::Failed(failure),
        earlier => ClientError::Failed(Failure {
            code: Code::Refused,
            effect,
            what: format!("an earlier append of this producer has not succeeded ({})", earlier.what()),
            hint: "call `settle`, and go on behind the records that it counts".into(),
        }),
    }
}
