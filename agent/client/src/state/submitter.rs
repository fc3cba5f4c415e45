//! Appends a handle's commands in batches, and hands each outcome to its caller.

use super::encoding::{BATCH_HEADER, header};
use super::error::{Error, StopReason};
use super::interpreter::Outcome;
use super::snapshots;
use crate::client::{Appended, Client, ClientError, Code, Expect, Item, Producer};
use crate::mutex::lock;
use quorate_protocol::api::MachineInfo;
use quorate_protocol::record::Record;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

/// The maximum number of commands in one append, and in the queue before it. Further callers wait.
pub(super) const BATCH_COMMANDS_MAX: usize = 4096;
/// The size above which an append takes no further command.
const BATCH_BYTES: usize = 1 << 20;

/// Receives the offset and the outcome of a command. It is dropped if the replica stops after the command was sent.
pub(super) type Reply<O> = oneshot::Sender<Result<(u64, Outcome<O>), Error>>;

/// A command that waits to be appended.
pub(super) type Queued<O> = (Record, Reply<O>);

/// The batches that were sent, and that the replica has not reached yet.
#[derive(Debug)]
pub(super) struct Sent<O> {
    /// The start of this handle's values of [`BATCH_HEADER`].
    prefix: String,
    /// The batches by number, or the reason why the replica has stopped.
    batches: Mutex<Result<BTreeMap<u64, SentBatch<O>>, StopReason>>,
}

#[derive(Debug)]
struct SentBatch<O> {
    replies: Vec<Reply<O>>,
    /// The offset of the first command and the time of its acknowledgement. The replica may see the batch before that.
    committed: Option<(u64, Instant)>,
}

impl<O> Sent<O> {
    pub(super) fn new(handle: u64) -> Self {
        Self { prefix: format!("{handle:x}."), batches: Mutex::new(Ok(BTreeMap::new())) }
    }

    fn remove(&self, number: u64) -> Option<Vec<Reply<O>>> {
        Some(lock(&self.batches).as_mut().ok()?.remove(&number)?.replies)
    }

    /// If `item` is the first command of one of these batches, returns the replies for it and the commands after it.
    pub(super) fn claim(&self, item: &Item) -> Option<Vec<Reply<O>>> {
        self.remove(header(&item.stored.record, BATCH_HEADER)?.strip_prefix(&self.prefix)?.parse().ok()?)
    }

    /// Answers the batches that begin before the offset `position`, which a snapshot has skipped, and those that the
    /// replica has not reached within `timeout`.
    pub(super) fn expire(&self, position: u64, timeout: Duration) {
        let Ok(batches) = &mut *lock(&self.batches) else { return };
        batches.retain(|_, batch| match batch.committed {
            Some((first, at)) if first < position || at.elapsed() > timeout => {
                output_unknown(first, batch.replies.drain(..));
                false
            }
            _ => true,
        });
    }

    /// Drops all replies, and refuses further batches.
    pub(super) fn stop(&self, reason: StopReason) {
        *lock(&self.batches) = Err(reason);
    }
}

/// The callers of the batch that the replica is applying.
pub(super) struct Callers<O> {
    /// The callers of the next commands, and when the replica reached their batch.
    waiting: std::vec::IntoIter<Reply<O>>,
    since: Instant,
    applied: Vec<(Reply<O>, u64, Outcome<O>)>,
}

impl<O> Callers<O> {
    pub(super) fn new() -> Self {
        Self { waiting: Vec::new().into_iter(), since: Instant::now(), applied: Vec::new() }
    }

    pub(super) fn begin_batch(&mut self, replies: Vec<Reply<O>>) {
        (self.waiting, self.since) = (replies.into_iter(), Instant::now());
    }

    /// Stores the outcome of the next command for its caller, if it has one.
    pub(super) fn push(&mut self, offset: u64, outcome: Outcome<O>) {
        self.applied.extend(self.waiting.next().map(|reply| (reply, offset, outcome)));
    }

    /// Sends the stored outcomes.
    pub(super) fn answer(&mut self) {
        for (reply, offset, outcome) in self.applied.drain(..) {
            let _ = reply.send(Ok((offset, outcome)));
        }
    }

    /// Answers the callers of the commands from the offset `next` on, whose outcomes the replica will not see.
    pub(super) fn abandon(&mut self, next: u64) {
        output_unknown(next, std::mem::take(&mut self.waiting));
    }

    /// Calls [`abandon`](Self::abandon) if the replica has not finished the batch within `timeout`.
    pub(super) fn expire(&mut self, next: u64, timeout: Duration) {
        if self.since.elapsed() > timeout {
            self.abandon(next);
        }
    }
}

/// Answers the callers of consecutive commands from the offset `first` on.
fn output_unknown<O>(first: u64, replies: impl Iterator<Item = Reply<O>>) {
    for (offset, reply) in (first..).zip(replies) {
        let _ = reply.send(Err(Error::OutputUnknown { offset }));
    }
}

fn fail<O>(replies: Vec<Reply<O>>, error: &Error) {
    for reply in replies {
        let _ = reply.send(Err(error.clone()));
    }
}

/// The task that appends a handle's commands, one batch at a time.
pub(super) struct Submitter<O> {
    client: Client,
    machine: MachineInfo,
    sent: Arc<Sent<O>>,
    /// Opened for the first command, so that a replica which only reads writes nothing.
    producer: Option<Producer>,
    batches: u64,
}

impl<O> Submitter<O> {
    pub(super) fn new(client: Client, machine: MachineInfo, sent: Arc<Sent<O>>) -> Self {
        Self { client, machine, sent, producer: None, batches: 0 }
    }

    pub(super) async fn run(mut self, mut queue: mpsc::Receiver<Queued<O>>) {
        let mut waiting: Vec<Queued<O>> = Vec::new();
        while !waiting.is_empty() || queue.recv_many(&mut waiting, BATCH_COMMANDS_MAX).await > 0 {
            waiting.retain(|(_, reply)| !reply.is_closed());
            let mut bytes = 0;
            let fits = |(record, _): &&Queued<O>| {
                bytes += record.encoded_len();
                bytes <= BATCH_BYTES
            };
            let count = waiting.iter().take_while(fits).count().max(1).min(waiting.len());
            let (records, replies) = waiting.drain(..count).unzip();
            if let Err(error) = self.submit(records, replies).await {
                // Each further batch would wait for its own timeout.
                if error.is_temporary() {
                    let not_sent = ClientError::TimedOut { why: format!("an earlier append failed: {}", error.what()) };
                    fail(waiting.drain(..).map(|(_, reply)| reply).collect(), &not_sent.into());
                }
            }
        }
    }

    async fn submit(&mut self, mut records: Vec<Record>, replies: Vec<Reply<O>>) -> Result<(), ClientError> {
        let Some(first) = records.first_mut() else { return Ok(()) };
        self.batches += 1;
        first.headers.push((BATCH_HEADER.into(), format!("{}{}", self.sent.prefix, self.batches)));
        match &mut *lock(&self.sent.batches) {
            Ok(batches) => drop(batches.insert(self.batches, SentBatch { replies, committed: None })),
            Err(reason) => {
                fail(replies, &reason.clone().into());
                return Ok(());
            }
        }
        let mut result = self.append(&records).await;
        // The log forgets a producer that was idle for long.
        if matches!(&result, Err(error @ ClientError::Expired { .. }) if error.is_safe_to_repeat()) {
            result = self.append(&records).await;
        }
        match result {
            Ok(appended) => {
                if let Some(batch) = lock(&self.sent.batches).as_mut().ok().and_then(|all| all.get_mut(&self.batches)) {
                    batch.committed = Some((appended.first, Instant::now()));
                }
                Ok(())
            }
            Err(error) => {
                let replies = self.sent.remove(self.batches).unwrap_or_default();
                fail(replies, &explain(&self.client, &self.machine, error.clone()).await);
                Err(error)
            }
        }
    }

    /// Appends a batch at most once. After an error the producer is opened again, which fences the failed append: it
    /// cannot be committed after a later one.
    async fn append(&mut self, records: &[Record]) -> Result<Appended, ClientError> {
        let mut producer = match self.producer.take() {
            Some(producer) => producer,
            None => {
                let name = format!("machine.{}submit", self.sent.prefix);
                let exists = Expect::Machine { name: self.machine.name.clone(), id: self.machine.id };
                self.client.conditional_producer(&name, vec![exists]).await.map_err(not_sent)?
            }
        };
        let appended = producer.append(records).await?;
        self.producer = Some(producer);
        Ok(appended)
    }
}

/// Converts the error of an append, which is refused once the machine is dropped.
async fn explain(client: &Client, machine: &MachineInfo, error: ClientError) -> Error {
    if matches!(&error, ClientError::Failed(failure) if failure.code == Code::Refused)
        && error.is_safe_to_repeat()
        && let Err(dropped @ Error::Stopped(_)) = snapshots::refresh(client, machine).await
    {
        return dropped;
    }
    error.into()
}

/// Converts the error of opening a producer. Whatever happened to that request, no command was sent.
fn not_sent(error: ClientError) -> ClientError {
    if error.is_safe_to_repeat() { error } else { ClientError::TimedOut { why: error.what() } }
}
