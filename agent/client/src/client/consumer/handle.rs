//! The [`Consumer`] handle, through which the owner reads records and commits its position.

use super::lease::{Lease, runtime_ended};
use super::reader::{ConsumerReader, check_stored_offset, resolve_cursor, with_guard_of};
use super::request::to_owner_error;
use crate::client::error::ClientError;
use crate::client::gaps::Cursor;
use crate::client::item::Item;
use crate::client::{Client, LeaseDeadline, Producer};
use futures_core::Stream;
use quorate_protocol::api::{Appended, ConsumerInfo, Start};
use quorate_protocol::record::Record;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::task::JoinHandle;

/// A reader whose position is stored in the log. One program owns it at a time, through a lease that is renewed in the
/// background.
///
/// Read with [`next`](Self::next), with [`next_batch`](Self::next_batch) or as a [`Stream`], and report progress with
/// [`done`](Self::done) or [`commit`](Self::commit). A consumer of all streams skips dead letters.
///
/// Dropping a consumer commits the records marked as done and releases the lease in the background; [`Client::close`]
/// waits briefly for that. If the runtime shuts down first, the lease expires on its own. Use
/// [`close`](Self::close) to get the result.
#[derive(Debug)]
pub struct Consumer {
    client: Client,
    name: String,
    stream: Option<String>,
    lease: Lease,
    /// The offset at which the consumer was opened.
    opened_at: u64,
    /// The position after the last returned record. `None` if no record was returned since the consumer was opened or
    /// moved.
    returned: Option<Cursor>,
    /// The position after the dead letters that directly follow the returned records, if there are any.
    skipped: Option<Cursor>,
    /// The offset before which reading ends, if any.
    until: Option<u64>,
    /// Records that were fetched and not returned yet.
    buffer: VecDeque<Item>,
    fetch: Fetch,
    /// Whether the [`Stream`] has yielded an error and therefore ended.
    stream_failed: bool,
}

/// The state of the background task that fetches records on demand. Fetching needs its own task because the caller may
/// stop polling a plain future at any time. If that future held the client's connection lock, lease renewal would be
/// blocked.
#[derive(Debug)]
enum Fetch {
    /// No fetch is running. Holds the reader, or `None` if reading must restart from the consumer's position.
    Idle(Option<Box<ConsumerReader>>),
    Running(JoinHandle<Fetched>),
}

/// The output of a fetch task: the reader to reuse, and the records that it read.
type Fetched = (Option<Box<ConsumerReader>>, Result<Vec<Item>, ClientError>);

impl Consumer {
    pub(super) fn new(client: Client, info: ConsumerInfo, lease: Lease) -> Self {
        Self {
            client,
            name: info.name,
            stream: info.stream,
            lease,
            opened_at: info.position,
            returned: None,
            skipped: None,
            until: None,
            buffer: VecDeque::new(),
            fetch: Fetch::Idle(None),
            stream_failed: false,
        }
    }

    /// Returns the consumer's name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the fencing token, which is larger than that of every previous owner. An external system can reject
    /// stale owners by refusing lower tokens.
    #[must_use]
    pub fn token(&self) -> u64 {
        self.lease.token()
    }

    /// Returns the offset from which the next record is read. This is normally the offset after the last returned
    /// record. If no record has been returned since the consumer was opened or moved, the result is the offset that the
    /// consumer was opened at or moved to.
    ///
    /// For the committed position, use [`Client::consumer_info`].
    #[must_use]
    pub fn position(&self) -> u64 {
        let start = || self.lease.last_seek().map_or(self.opened_at, |seek| seek.position());
        self.returned.map_or_else(start, |cursor| cursor.position)
    }

    /// Waits until this program can no longer be sure that it owns the consumer, and returns the reason.
    ///
    /// After [`ClientError::Fenced`], [`ClientError::Expired`], the removal of a grant that the consumer needs, or the
    /// closing of the client, the lease is permanently lost.
    ///
    /// [`ClientError::Unknown`] means that no renewal was confirmed for four fifths of the lease. If other clients can
    /// still use the cluster, the lease is about to expire. The client detects this case locally, without a response from any
    /// agent. The consumer keeps retrying, and remains usable unless another program opens it in the meantime.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn lost(&self) -> ClientError {
        self.lease.watcher().in_doubt().await
    }

    /// Returns the consumer's client. That client only uses the current log. It rejects agents whose log was restored
    /// from a backup, because a restored log has a new id.
    #[doc(hidden)]
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Returns the stream that the consumer reads, or `None` if it reads all records.
    #[doc(hidden)]
    pub fn stream(&self) -> Option<&str> {
        self.stream.as_deref()
    }

    /// Returns `false` if the lease may have expired.
    #[doc(hidden)]
    pub fn is_lease_certain(&self) -> bool {
        self.lease.watcher().is_certain()
    }

    /// Waits until a renewal is so recent that the lease cannot have expired. Fails if the lease is permanently lost.
    #[doc(hidden)]
    pub async fn certain(&self) -> Result<(), ClientError> {
        self.lease.watcher().certain().await
    }

    /// Returns the deadline for a program that runs under this consumer's lease.
    #[doc(hidden)]
    pub fn deadline(&self) -> LeaseDeadline {
        self.lease.watcher().deadline()
    }

    /// Returns the offset after the last record that is marked as done.
    #[doc(hidden)]
    pub fn done_position(&self) -> u64 {
        self.lease.done()
    }

    /// Returns whether every returned record is marked as done.
    pub(in crate::client) fn is_all_done(&self) -> bool {
        self.done_position() >= self.position()
    }

    pub(in crate::client) fn has_buffered(&self) -> bool {
        !self.buffer.is_empty()
    }

    /// Sets the offset before which reading ends.
    pub(in crate::client) fn until(mut self, until: Option<u64>) -> Self {
        self.until = until;
        self.restart_reading();
        self
    }

    /// Fails if the lease is permanently lost.
    #[doc(hidden)]
    pub fn check_lease(&self) -> Result<(), ClientError> {
        self.lease.watcher().check()
    }

    /// Waits until the lease is permanently lost. Unlike [`lost`](Self::lost), it does not resolve during an outage.
    #[doc(hidden)]
    pub async fn ended(&self) -> ClientError {
        self.lease.watcher().ended().await
    }

    /// Reports progress for an owner that reads the log by itself. `next_seq` is the sequence number of the stream's
    /// next record. Like [`done`](Self::done), it does not wait, and never moves the position backward.
    #[doc(hidden)]
    pub fn report(&self, position: u64, next_seq: Option<u64>) {
        self.lease.advance(Cursor { position, next_seq });
    }

    /// Like [`report`](Self::report), but moves the position in either direction.
    #[doc(hidden)]
    pub fn reset(&self, position: u64, next_seq: Option<u64>) -> Result<(), ClientError> {
        self.lease.seek(Cursor { position, next_seq })
    }

    /// Returns the next record. Waits indefinitely, including through agent and network failures.
    ///
    /// # Errors
    /// - [`ClientError::Fenced`] if another program owns the consumer.
    /// - [`ClientError::Expired`] if the consumer was deleted or the log was restored.
    /// - [`ClientError::Trimmed`] if the next record was deleted. Call [`seek`](Self::seek) to continue.
    ///
    /// It also fails once the client is closed or revoked, or its team has lost the right to the consumer or the stream.
    ///
    /// # Cancel safety
    /// This method is cancel safe: no record is lost, and the next call continues the same read.
    pub async fn next(&mut self) -> Result<Item, ClientError> {
        match self.next_if_any().await? {
            Some(item) => Ok(item),
            None => Err(self.lease.watcher().ended().await),
        }
    }

    /// Like [`next`](Self::next), but returns `None` at the end set by [`until_end`](Self::until_end).
    ///
    /// # Errors
    /// See [`next`](Self::next).
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn next_if_any(&mut self) -> Result<Option<Item>, ClientError> {
        poll_fn(|context| self.poll_item(context)).await
    }

    /// Waits for the next record, and returns up to `max` records that are available. It does not wait to fill the
    /// batch.
    ///
    /// The batch is empty only at the end set by [`until_end`](Self::until_end). To commit the whole batch, pass its
    /// last record to [`done`](Self::done) or [`commit`](Self::commit).
    ///
    /// # Errors
    /// See [`next`](Self::next). Also returns [`ClientError::Invalid`] if `max` is zero. Records that precede an error
    /// are returned first.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn next_batch(&mut self, max: usize) -> Result<Vec<Item>, ClientError> {
        if max == 0 {
            return Err(ClientError::Invalid { why: "the size of a batch must be at least 1".into() });
        }
        poll_fn(|context| self.poll_fill(context)).await?;
        Ok(std::iter::from_fn(|| self.pop()).take(max).collect())
    }

    /// Limits reading to the records that are currently in the log.
    ///
    /// # Errors
    /// Fails if no agent reports the end of the log in time. The consumer is dropped in that case.
    ///
    /// # Cancel safety
    /// Dropping the future drops the consumer, which releases its lease.
    pub async fn until_end(self) -> Result<Self, ClientError> {
        let end = self.client.barrier().await?;
        Ok(self.until(Some(end)))
    }

    /// Marks `item` and all earlier records as processed, without waiting for the commit.
    ///
    /// The position is committed within about 100 ms; use [`commit`](Self::commit) to wait for that. If the program
    /// crashes earlier, the next owner receives those records again.
    ///
    /// Records of another stream are ignored. After a [`seek`](Self::seek), a record is also ignored until the consumer
    /// has returned it again.
    pub fn done(&self, item: &Item) {
        if let Ok(after) = self.cursor_after(item) {
            self.advance(after);
        }
    }

    /// Marks `item` and all earlier records as processed, and waits until the position is committed.
    ///
    /// # Errors
    /// - [`ClientError::Fenced`] if another program owns the consumer. That program receives this record again.
    /// - [`ClientError::Unknown`] if the cluster did not respond in time. The consumer keeps retrying.
    /// - [`ClientError::Invalid`] for a record that [`done`](Self::done) would ignore.
    ///
    /// # Cancel safety
    /// Once the future has been polled, dropping it is equivalent to calling [`done`](Self::done).
    pub async fn commit(&mut self, item: &Item) -> Result<(), ClientError> {
        let after = self.cursor_after(item)?;
        self.advance(after);
        self.lease.committed(after.position).await
    }

    /// Atomically commits the position after `item` and appends `results`, so that the results of each record are
    /// appended exactly once, even across crashes.
    ///
    /// # Errors
    /// - [`ClientError::Fenced`] if another program owns the consumer or the producer.
    /// - [`ClientError::Unknown`] if the cluster did not respond in time. Retry with the same record before any seek;
    ///   its results are appended only once.
    /// - [`ClientError::Invalid`] for a record that [`done`](Self::done) would ignore.
    ///
    /// # Cancel safety
    /// If the future is dropped, either both the commit and the append happen, or neither does. Retry with the same
    /// record.
    pub async fn commit_with(
        &mut self,
        item: &Item,
        producer: &mut Producer,
        results: &[Record],
    ) -> Result<Appended, ClientError> {
        let after = self.cursor_after(item)?;
        let appended = producer.append_and_commit(results, after.commit(&self.name, self.token())).await?;
        self.advance(after);
        Ok(appended)
    }

    /// Moves the consumer forward or backward. This issues a new fencing [`token`](Self::token).
    ///
    /// # Errors
    /// - [`ClientError::Fenced`] if another program owns the consumer.
    /// - [`ClientError::Unknown`] if the cluster did not respond in time. The consumer keeps retrying, and reads from
    ///   the new position once the seek is confirmed.
    ///
    /// # Cancel safety
    /// If the future is dropped, the seek either has no effect or completes in the background.
    /// [`position`](Self::position) shows which, and the consumer remains usable.
    pub async fn seek(&mut self, to: Start) -> Result<(), ClientError> {
        check_stored_offset(&self.client, to, self.stream.as_deref()).await?;
        let to = resolve_cursor(&self.client, to, self.stream.as_deref()).await?;
        self.lease.seek(to)?;
        (self.returned, self.skipped) = (None, None);
        self.restart_reading();
        self.lease.committed(to.position).await
    }

    /// Commits the records marked as done and releases the lease, so that another program can open the consumer
    /// immediately.
    ///
    /// # Errors
    /// See [`commit`](Self::commit).
    ///
    /// # Cancel safety
    /// Dropping the future drops the consumer, which commits and releases in the background.
    pub async fn close(self) -> Result<(), ClientError> {
        self.lease.release().await
    }

    /// Returns the position to commit once `item` is processed.
    fn cursor_after(&self, item: &Item) -> Result<Cursor, ClientError> {
        let why = if self.stream.as_ref().is_some_and(|stream| *stream != item.stored.record.stream) {
            "belongs to a different stream than the consumer reads"
        } else if self.lease.last_seek().is_some() && item.offset >= self.position() {
            // After a seek backwards, committing a record that was read before the seek would skip the records that the
            // seek is meant to deliver again.
            "has not been read since the consumer was moved"
        } else {
            return Ok(Cursor::after(item, self.stream.is_some()));
        };
        Err(ClientError::Invalid { why: format!("the record at offset {} {why}", item.offset) })
    }

    /// Marks the records before `to` as done. If those are all returned ones, it includes the skipped records after them.
    fn advance(&self, to: Cursor) {
        self.lease
            .advance(self.skipped.filter(|end| (self.position()..end.position).contains(&to.position)).unwrap_or(to));
    }

    /// Removes the dead letters and the records of internal streams from the front of the buffer.
    fn skip_hidden(&mut self) {
        while self.stream.is_none()
            && self.buffer.front().is_some_and(|item| item.is_dead_letter() || item.is_internal())
        {
            self.skipped = self.buffer.pop_front().map(|item| Cursor::after(&item, false));
            self.advance(Cursor { position: self.done_position(), next_seq: None });
        }
    }

    pub(in crate::client) fn pop(&mut self) -> Option<Item> {
        let item = self.buffer.pop_front()?;
        (self.returned, self.skipped) = (Some(Cursor::after(&item, self.stream.is_some())), None);
        self.skip_hidden();
        Some(item)
    }

    fn poll_item(&mut self, context: &mut Context<'_>) -> Poll<Result<Option<Item>, ClientError>> {
        self.poll_fill(context).map_ok(|()| self.pop())
    }

    /// Polls until the buffer contains a record, or until the end is reached, which leaves the buffer empty.
    pub(in crate::client) fn poll_fill(&mut self, context: &mut Context<'_>) -> Poll<Result<(), ClientError>> {
        self.lease.watcher().check()?;
        while self.buffer.is_empty() {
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
                    if self.buffer.is_empty() {
                        break;
                    }
                    self.skip_hidden();
                }
            }
        }
        Poll::Ready(Ok(()))
    }

    fn start_fetch(&self, mut reading: Option<Box<ConsumerReader>>) -> Fetch {
        let (lease, seek, returned) =
            (self.lease.watcher().clone(), self.lease.last_seek(), self.skipped.or(self.returned));
        let (client, stream, until) = (self.client.clone(), self.stream.clone(), self.until);
        let name = reading.is_none().then(|| self.name.clone());
        Fetch::Running(tokio::spawn(async move {
            let fetch = async {
                let start = lease.start_of(seek).await?;
                let client = match name {
                    Some(name) => Box::pin(with_guard_of(client, &name)).await?,
                    None => client,
                };
                let open = || Box::new(ConsumerReader::new(client, stream, returned.unwrap_or(start), until));
                reading.get_or_insert_with(open).next_chunk().await.map_err(to_owner_error)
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
