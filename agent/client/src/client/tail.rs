//! Reads the log record by record, extracting the requested records from their entries.
//!
//! [`EntryTail`] does all communication with agents.

use super::Client;
use super::entries::{EntryTail, TailItem};
use super::error::ClientError;
use super::item::Item;
use super::retry_state::TailRetryState;
use futures_core::Stream;
use quorate_protocol::api::{RecordFilter, TailFrom};
use quorate_raft::wal::Entry;
use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, ready};

/// Reads records from a position in the log on. Created by [`Client::tail`]. Use [`next`](Self::next), or use it as a
/// [`Stream`].
pub struct Tail {
    /// The reader. `None` while `pending_read` owns it.
    reader: Option<Box<RecordReader>>,
    /// The read in progress. The mutex is never locked. It only makes `Tail` implement `Sync`, which the boxed future
    /// does not implement.
    pending_read: Mutex<Option<PendingRead>>,
    /// The position that the reader had when `pending_read` took ownership of the reader.
    position: Option<u64>,
    retry_state: Arc<TailRetryState>,
}

/// A future that owns the reader, and returns it together with the next record.
type PendingRead = Pin<Box<dyn Future<Output = (Box<RecordReader>, Option<Result<Item, ClientError>>)> + Send>>;

impl std::fmt::Debug for Tail {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let entries = self.reader.as_ref().map(|reader| &reader.entries);
        f.debug_struct("Tail").field("entries", &entries).field("position", &self.position()).finish_non_exhaustive()
    }
}

impl Client {
    /// Returns a [`Tail`] that reads the records selected by `from`.
    ///
    /// By default, a tail that does not follow the log has every record that was acknowledged before, or fails.
    ///
    /// The tail fails over to another agent if the current agent fails, or stays connected but receives no entries. A
    /// tail reads only one log. It fails with [`ClientError::Conflict`] on reaching an agent whose log was restored
    /// from a backup in the meantime. A tail never skips a record. It fails with
    /// [`Code::NotFound`](quorate_protocol::api::Code::NotFound) if an unread record was trimmed.
    #[must_use]
    pub fn tail(&self, from: TailFrom) -> Tail {
        self.tail_only(from, RecordFilter::default())
    }

    /// Like [`tail`](Self::tail), but returns only the records that match `filter`.
    #[must_use]
    pub fn tail_only(&self, from: TailFrom, filter: RecordFilter) -> Tail {
        Tail::new(EntryTail::new(self.clone(), from, Some(filter.clone())), filter)
    }
}

impl Tail {
    pub(super) fn new(entries: EntryTail, filter: RecordFilter) -> Self {
        let retry_state = entries.retry_state();
        let reader = Some(Box::new(RecordReader { entries, filter, ready: VecDeque::new() }));
        Self { reader, pending_read: Mutex::new(None), position: None, retry_state }
    }

    /// Makes the tail retry indefinitely while no agent is reachable or there is no leader. Afterwards, the tail
    /// resumes where it stopped.
    ///
    /// By default, a tail fails once it has made no progress for the client's timeout. A persistent tail still returns
    /// permanent errors, such as a rejected certificate or a nonexistent offset, but stays usable after them. The next
    /// call tries again, so the caller can either fix the cause (see
    /// [`Client::set_identity`](super::Client::set_identity)) or stop.
    ///
    /// The exception is a record that this version of the client cannot decode, which ends the tail. All agents hold
    /// the same bytes, so a retry cannot help, and continuing would skip the record.
    #[must_use]
    pub fn persistent(self) -> Self {
        self.retry_state.set_persistent();
        self
    }

    /// Returns the reason why no records are currently arriving, if there is one. This is either the last failure of a
    /// [`persistent`](Self::persistent) tail, or an error saying that the tail's agent receives no entries and no other
    /// agent could take over.
    #[must_use]
    pub fn trouble(&self) -> Option<ClientError> {
        self.retry_state.last_error()
    }

    /// Returns a function that reports the [`trouble`](Self::trouble), and can be called while the tail is borrowed.
    pub(crate) fn trouble_reporter(&self) -> impl Fn() -> Option<ClientError> + use<> {
        let retry_state = Arc::clone(&self.retry_state);
        move || retry_state.last_error()
    }

    pub(super) fn retry_state(&self) -> Arc<TailRetryState> {
        Arc::clone(&self.retry_state)
    }

    /// Returns a function that reports why this tail's agent receives no entries, if it is stalled. The function can be
    /// called while the tail is borrowed.
    #[doc(hidden)]
    pub fn stall_reporter(&self) -> impl Fn() -> Option<ClientError> + use<> {
        let retry_state = Arc::clone(&self.retry_state);
        move || retry_state.stall()
    }

    /// Returns the offset after the last record returned, or `None` until the start position is resolved.
    ///
    /// To resume later, save this offset together with the results of processing the records, and pass the offset to
    /// [`Start::Offset`](quorate_protocol::api::Start::Offset). While [`next`](Self::next) is awaited, the position also advances
    /// over records that the filters exclude.
    #[must_use]
    pub fn position(&self) -> Option<u64> {
        self.reader.as_ref().map_or_else(|| self.position.or(self.retry_state.start()), |reader| reader.position())
    }

    /// Returns `true` if a record is buffered, so that [`next`](Self::next) returns without waiting.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.reader.as_ref().is_some_and(|reader| !reader.ready.is_empty())
    }

    /// Adapts a new tail for a caller that passes its position and its outages on. [`next`](Self::next) then also
    /// returns `None` when the position may have advanced, and fails if the agent receives no entries.
    pub(super) fn reporting_promptly(mut self) -> Self {
        self.reader.iter_mut().for_each(|reader| reader.entries.report_promptly());
        self
    }

    /// Returns whether the agent has reported that the log continues after the records that have arrived.
    pub(super) fn is_behind(&self) -> bool {
        self.reader.as_ref().is_some_and(|reader| reader.position() < Some(reader.entries.committed))
    }

    /// Frees the space for buffered records, if the tail is about to wait for new ones.
    pub(super) fn shrink_if_idle(&mut self) {
        if !self.is_behind()
            && let Some(reader) = self.reader.as_mut().filter(|reader| reader.ready.is_empty())
        {
            reader.ready.shrink_to_fit();
            reader.entries.ready.shrink_to_fit();
        }
    }

    /// Returns whether no further record will follow.
    pub(super) fn has_ended(&self) -> bool {
        self.reader.as_ref().is_some_and(|reader| reader.entries.ended && reader.ready.is_empty())
    }

    /// Returns the next record if it is buffered, without taking it.
    pub(super) fn peek(&self) -> Option<&Item> {
        self.reader.as_ref()?.ready.front()
    }

    /// Returns the next record if it is buffered.
    pub(super) fn take_ready(&mut self) -> Option<Item> {
        self.reader.as_mut()?.ready.pop_front()
    }

    /// Makes a tail that has just returned an error read again, from `offset` or else from its position.
    pub(super) fn restart(&mut self, offset: Option<u64>) {
        self.reader.as_mut().expect("no read is pending after an error").entries.restart(offset);
    }

    /// Returns the next matching record, or `None` at the end.
    ///
    /// After an error, this returns `None` unless the tail is [`persistent`](Self::persistent).
    ///
    /// # Cancel safety
    /// This method is cancel safe: if the future is dropped, no record is lost.
    pub async fn next(&mut self) -> Option<Result<Item, ClientError>> {
        match &mut self.reader {
            Some(reader) => reader.next().await,
            // An earlier `poll_next` started a read, so continue that one.
            None => std::future::poll_fn(|context| self.poll(context)).await,
        }
    }

    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Item, ClientError>>> {
        let pending_read = self.pending_read.get_mut().unwrap_or_else(PoisonError::into_inner);
        if let Some(mut reader) = self.reader.take() {
            if let Some(item) = reader.ready.pop_front() {
                self.reader = Some(reader);
                return Poll::Ready(Some(Ok(item)));
            }
            self.position = reader.position();
            *pending_read = Some(Box::pin(async move {
                let item = reader.next().await;
                (reader, item)
            }));
        }
        // The reader is always either in `self.reader` or owned by the pending future.
        let Some(future) = pending_read else { return Poll::Ready(None) };
        let (reader, item) = ready!(future.as_mut().poll(context));
        *pending_read = None;
        self.reader = Some(reader);
        Poll::Ready(item)
    }
}

/// Yields the same items as [`Tail::next`], for use with stream combinators.
impl Stream for Tail {
    type Item = Result<Item, ClientError>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.get_mut().poll(context)
    }
}

/// Extracts the requested records from entries.
struct RecordReader {
    entries: EntryTail,
    filter: RecordFilter,
    ready: VecDeque<Item>,
}

impl RecordReader {
    fn position(&self) -> Option<u64> {
        // Cap the position at the requested end offset, `until`. The last entry may also hold records at or after that
        // offset. The position must not pass those records, because they were not returned.
        let end = self.entries.from.until.map_or(u64::MAX, |until| until.max(self.entries.start_offset()));
        self.ready.front().map_or_else(|| Some(self.entries.position()?.min(end)), |item| Some(item.offset))
    }

    async fn next(&mut self) -> Option<Result<Item, ClientError>> {
        loop {
            if let Some(item) = self.ready.pop_front() {
                return Some(Ok(item));
            }
            match self.entries.next_item().await? {
                Ok(TailItem::Entry(entry)) => {
                    if let Err(error) = self.unpack(&entry) {
                        // The entry cannot be decoded although its checksums are valid. Every agent therefore has the
                        // same bytes, and a retry cannot help. End the tail rather than skip the entry.
                        self.entries.ended = true;
                        self.entries.ready.clear();
                        return Some(Err(error));
                    }
                }
                Ok(TailItem::Record(item)) => {
                    self.ready.push_back(*item);
                    // Also buffer the other records of the same frame, so that they count as ready.
                    while matches!(self.entries.ready.front(), Some(TailItem::Record(_))) {
                        let Some(TailItem::Record(item)) = self.entries.ready.pop_front() else { break };
                        self.ready.push_back(*item);
                    }
                }
                Err(error) => return Some(Err(error)),
            }
            if self.entries.hides_internal() {
                self.ready.retain(|item| !item.is_internal());
                if self.ready.is_empty() && self.entries.reports_progress_now() {
                    return None;
                }
            }
        }
    }

    fn unpack(&mut self, entry: &Entry) -> Result<(), ClientError> {
        let from = &self.entries.from;
        let offsets = self.entries.start_offset()..from.until.unwrap_or(u64::MAX);
        self.ready.extend(Item::all_of(entry)?.filter(|item| {
            let record = &item.stored.record;
            offsets.contains(&item.offset)
                && from.stream.as_ref().is_none_or(|stream| *stream == record.stream)
                && from.key.as_ref().is_none_or(|key| record.has_key(key))
                && self.filter.takes(record)
        }));
        Ok(())
    }
}
