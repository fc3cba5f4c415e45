//! [`Consumer`]: what the owner of a consumer reads and commits with.

use super::lease::{Lease, runtime_ended};
use super::reading::{Cursor, Reading, place_of};
use super::request::for_owner;
use crate::api::{Appended, ConsumerInfo, Start};
use crate::client::error::ClientError;
use crate::client::item::Item;
use crate::client::{Client, Producer};
use crate::record::Record;
use futures_core::Stream;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::task::JoinHandle;

/// A reader whose position is stored in the log. One program owns it at a time, by a lease that is renewed in the background.
///
/// Read with [`next`](Self::next), with [`next_batch`](Self::next_batch) or as a [`Stream`], and report progress with
/// [`done`](Self::done) or [`commit`](Self::commit).
///
/// Dropping a consumer commits what is done and releases the lease in the background; [`Client::close`] waits briefly for that. If
/// the runtime shuts down first, the lease expires after ten seconds. [`close`](Self::close) reports the outcome.
#[derive(Debug)]
pub struct Consumer {
    client: Client,
    name: String,
    stream: Option<String>,
    lease: Lease,
    /// The offset at which the consumer was opened.
    opened_at: u64,
    /// The position after the last record that was returned. `None` if none was since the consumer was opened or moved.
    returned: Option<Cursor>,
    /// Reading ends before this offset.
    until: Option<u64>,
    /// Records that were fetched and not returned yet.
    buffer: VecDeque<Item>,
    fetch: Fetch,
    /// The [`Stream`] has yielded an error, and so has ended.
    stream_failed: bool,
}

/// Records are fetched by a task, on demand. A future that the caller stopped polling could hold the client's connection lock, and
/// so block the renewal of the lease.
#[derive(Debug)]
enum Fetch {
    /// `None` if reading has to start from the consumer's position.
    Idle(Option<Box<Reading>>),
    Running(JoinHandle<Fetched>),
}

/// The reader, for the next fetch, and what it has read.
type Fetched = (Option<Box<Reading>>, Result<Vec<Item>, ClientError>);

impl Consumer {
    pub(super) fn new(client: Client, info: ConsumerInfo, lease: Lease) -> Self {
        Self {
            client,
            name: info.name,
            stream: info.stream,
            lease,
            opened_at: info.position,
            returned: None,
            until: None,
            buffer: VecDeque::new(),
            fetch: Fetch::Idle(None),
            stream_failed: false,
        }
    }

    /// The name of the consumer.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The fencing token, which is larger than that of every earlier owner. An external system that refuses lower tokens is safe
    /// from an owner that was paused.
    #[must_use]
    pub fn token(&self) -> u64 {
        self.lease.token()
    }

    /// The offset from which the next record is read: the one after the last record returned, or else where the consumer was opened
    /// or moved to. [`Client::consumer_info`] has the committed position.
    #[must_use]
    pub fn position(&self) -> u64 {
        let start = || self.lease.last_seek().map_or(self.opened_at, |seek| seek.position());
        self.returned.map_or_else(start, |cursor| cursor.position)
    }

    /// Resolves when this program can no longer be sure that it owns the consumer, and returns the reason.
    ///
    /// [`ClientError::Fenced`] and [`ClientError::Expired`] are final, as is a closed client. [`ClientError::Unknown`] means that no
    /// renewal was confirmed for eight seconds, so the lease is about to expire if the cluster is serving others. That needs no
    /// answer from any agent. The consumer keeps trying, and stays usable if no other program opens it meanwhile.
    ///
    /// # Cancel safety
    /// Cancel safe: it only waits.
    pub async fn lost(&self) -> ClientError {
        self.lease.watcher().in_doubt().await
    }

    /// The consumer's client, which refuses agents of a restored log.
    #[cfg(feature = "cli")]
    pub(crate) fn client(&self) -> &Client {
        &self.client
    }

    /// Fails if the consumer is lost for good.
    #[cfg(feature = "cli")]
    pub(crate) fn check_lease(&self) -> Result<(), ClientError> {
        self.lease.watcher().check()
    }

    /// Resolves when the consumer is lost for good. Unlike [`lost`](Self::lost), it waits through an outage.
    #[cfg(feature = "cli")]
    pub(crate) async fn ended(&self) -> ClientError {
        self.lease.watcher().ended().await
    }

    /// Returns the next record. It waits as long as that takes, whatever happens to agents and networks.
    ///
    /// # Errors
    /// [`ClientError::Fenced`]: another program owns the consumer. [`ClientError::Expired`]: it was dropped, or the log was restored.
    /// [`ClientError::Trimmed`]: its next record was deleted; it continues only after a [`seek`](Self::seek). It also fails once the
    /// client is closed.
    ///
    /// # Cancel safety
    /// Cancel safe: no record is lost, and the next call continues the same read.
    pub async fn next(&mut self) -> Result<Item, ClientError> {
        match self.next_if_any().await? {
            Some(item) => Ok(item),
            None => Err(self.lease.watcher().ended().await),
        }
    }

    /// Like [`next`](Self::next), but returns `None` at the end of a consumer that reads [`until_end`](Self::until_end).
    ///
    /// # Errors
    /// As [`next`](Self::next).
    ///
    /// # Cancel safety
    /// Cancel safe, as [`next`](Self::next) is.
    pub async fn next_if_any(&mut self) -> Result<Option<Item>, ClientError> {
        poll_fn(|context| self.poll_item(context)).await
    }

    /// Waits for the next record, and returns it with those that arrived with it, `max` at most. It does not wait to fill the batch.
    ///
    /// The batch is empty only at the end of a consumer that reads [`until_end`](Self::until_end). Pass its last record to
    /// [`done`](Self::done) or [`commit`](Self::commit) to commit all of it.
    ///
    /// # Errors
    /// As [`next`](Self::next), and [`ClientError::Invalid`] if `max` is zero. The records before an error are returned first.
    ///
    /// # Cancel safety
    /// Cancel safe, as [`next`](Self::next) is.
    pub async fn next_batch(&mut self, max: usize) -> Result<Vec<Item>, ClientError> {
        if max == 0 {
            return Err(ClientError::Invalid { why: "the size of a batch must be at least 1".into() });
        }
        poll_fn(|context| self.poll_fill(context)).await?;
        Ok(std::iter::from_fn(|| self.pop()).take(max).collect())
    }

    /// Limits reading to the records that are in the log now.
    ///
    /// # Errors
    /// No agent reported the end of the log in time. The consumer is dropped.
    ///
    /// # Cancel safety
    /// Dropping the future drops the consumer, which releases its lease.
    pub async fn until_end(mut self) -> Result<Self, ClientError> {
        self.until = Some(self.client.barrier().await?);
        self.restart_reading();
        Ok(self)
    }

    /// Marks this record and all before it as done. The position is committed within about a tenth of a second;
    /// [`commit`](Self::commit) waits for that. If the program dies earlier, the next owner gets those records again.
    ///
    /// After a [`seek`](Self::seek), a record is ignored until the consumer has returned it again. So is a record of another stream.
    pub fn done(&self, item: &Item) {
        if let Ok(after) = self.cursor_after(item) {
            self.lease.advance(after);
        }
    }

    /// Marks this record and all before it as done, and waits until the position is committed.
    ///
    /// # Errors
    /// [`ClientError::Fenced`]: another program owns the consumer, and gets this record again. [`ClientError::Unknown`]: the cluster
    /// did not answer in time; the consumer keeps trying. [`ClientError::Invalid`]: a record that [`done`](Self::done) ignores.
    ///
    /// # Cancel safety
    /// Once the future has been polled, dropping it is the same as calling [`done`](Self::done).
    pub async fn commit(&mut self, item: &Item) -> Result<(), ClientError> {
        let after = self.cursor_after(item)?;
        self.lease.advance(after);
        self.lease.committed(after.position).await
    }

    /// Commits the position after `item` and appends `results` atomically. So each record has its results exactly once, whatever
    /// crashes.
    ///
    /// # Errors
    /// [`ClientError::Fenced`]: another program owns the consumer or the producer. [`ClientError::Unknown`]: the cluster did not
    /// answer in time; repeat the call for the same record, before any seek, and its results are appended once.
    /// [`ClientError::Invalid`]: a record that [`done`](Self::done) ignores.
    ///
    /// # Cancel safety
    /// If the future is dropped, both the commit and the append may still happen, or neither. Repeat the call for the same record.
    pub async fn commit_with(
        &mut self,
        item: &Item,
        producer: &mut Producer,
        results: &[Record],
    ) -> Result<Appended, ClientError> {
        let after = self.cursor_after(item)?;
        let appended = producer.append_and_commit(results, after.commit(&self.name, self.token())).await?;
        self.lease.advance(after);
        Ok(appended)
    }

    /// Moves the consumer forward or back, and gets a new [`token`](Self::token).
    ///
    /// # Errors
    /// [`ClientError::Fenced`]: another program owns the consumer. [`ClientError::Unknown`]: the cluster did not answer in time; the
    /// consumer keeps trying, and reads from the new position once it is confirmed.
    ///
    /// # Cancel safety
    /// If the future is dropped, the seek either has no effect or completes in the background. [`position`](Self::position) shows
    /// which, and the consumer stays usable.
    pub async fn seek(&mut self, to: Start) -> Result<(), ClientError> {
        let to = place_of(&self.client, to, self.stream.as_deref()).await?;
        self.lease.seek(to)?;
        self.returned = None;
        self.restart_reading();
        self.lease.committed(to.position).await
    }

    /// Commits what is done and releases the lease, so that another program can open the consumer at once.
    ///
    /// # Errors
    /// As [`commit`](Self::commit).
    ///
    /// # Cancel safety
    /// Dropping the future drops the consumer, which does the same in the background.
    pub async fn close(self) -> Result<(), ClientError> {
        self.lease.release().await
    }

    /// The position to commit when `item` is done.
    fn cursor_after(&self, item: &Item) -> Result<Cursor, ClientError> {
        let why = if self.stream.as_ref().is_some_and(|stream| *stream != item.stored.record.stream) {
            "belongs to another stream than the consumer reads"
        } else if self.lease.last_seek().is_some() && item.offset >= self.position() {
            // Committing it would skip the records that the seek is meant to deliver again.
            "has not been read since the consumer was moved"
        } else {
            return Ok(Cursor::after(item, self.stream.is_some()));
        };
        Err(ClientError::Invalid { why: format!("the record at offset {} {why}", item.offset) })
    }

    fn pop(&mut self) -> Option<Item> {
        let item = self.buffer.pop_front()?;
        self.returned = Some(Cursor::after(&item, self.stream.is_some()));
        Some(item)
    }

    fn poll_item(&mut self, context: &mut Context<'_>) -> Poll<Result<Option<Item>, ClientError>> {
        self.poll_fill(context).map_ok(|()| self.pop())
    }

    /// Ready when the buffer has a record, or stays empty because the end is reached.
    fn poll_fill(&mut self, context: &mut Context<'_>) -> Poll<Result<(), ClientError>> {
        self.lease.watcher().check()?;
        if !self.buffer.is_empty() {
            return Poll::Ready(Ok(()));
        }
        loop {
            match &mut self.fetch {
                Fetch::Idle(reading) => {
                    let reading = reading.take();
                    self.fetch = self.start_fetch(reading);
                }
                Fetch::Running(task) => {
                    let (reading, fetched) = match ready!(Pin::new(task).poll(context)) {
                        Ok(output) => output,
                        Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
                        Err(_) => (None, Err(runtime_ended())),
                    };
                    self.fetch = Fetch::Idle(reading);
                    self.buffer = fetched?.into();
                    return Poll::Ready(Ok(()));
                }
            }
        }
    }

    fn start_fetch(&self, mut reading: Option<Box<Reading>>) -> Fetch {
        let (lease, seek, returned) = (self.lease.watcher().clone(), self.lease.last_seek(), self.returned);
        let (client, stream, until) = (self.client.clone(), self.stream.clone(), self.until);
        Fetch::Running(tokio::spawn(async move {
            let fetch = async {
                let start = lease.start_of(seek).await?;
                let open = || Box::new(Reading::new(client, stream, returned.unwrap_or(start), until));
                reading.get_or_insert_with(open).next_chunk().await.map_err(for_owner)
            };
            let fetched = tokio::select! {
                biased;
                error = lease.ended() => Err(error),
                fetched = fetch => fetched,
            };
            (reading, fetched)
        }))
    }

    fn restart_reading(&mut self) {
        self.buffer.clear();
        (self.fetch, self.stream_failed) = (Fetch::Idle(None), false);
    }
}

/// Yields the records of [`Consumer::next_if_any`]. The stream ends after an error; a [`seek`](Consumer::seek) starts it again.
impl Stream for Consumer {
    type Item = Result<Item, ClientError>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = self.get_mut();
        if this.stream_failed {
            return Poll::Ready(None);
        }
        let next = ready!(this.poll_item(context));
        this.stream_failed = next.is_err();
        Poll::Ready(next.transpose())
    }
}

impl Drop for Fetch {
    fn drop(&mut self) {
        if let Self::Running(task) = self {
            task.abort();
        }
    }
}
