//! Reading the log record by record: what was asked for, out of the entries that hold it.
//!
//! It never asks an agent anything: [`EntryTail`] does.

use super::Client;
use super::endurance::Endurance;
use super::entries::{EntryTail, Given};
use super::error::ClientError;
use super::item::Item;
use crate::api::{Only, TailFrom};
use crate::record::decode_batch;
use futures_core::Stream;
use quorate_raft::wal::Entry;
use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, ready};

/// Records from a place in the log on: with [`next`](Self::next), or as a [`Stream`].
pub struct Tail {
    /// Away while a poll of the stream waits with it.
    reader: Option<Box<Reader>>,
    /// Never locked, only owned: the lock lets threads share a tail by reference although they could not share this.
    waiting: Mutex<Option<Waiting>>,
    /// Where the reader was when it went.
    position: Option<u64>,
    endurance: Arc<Endurance>,
}

/// A reader that waits for its next record, and comes back with it.
type Waiting = Pin<Box<dyn Future<Output = (Box<Reader>, Option<Result<Item, ClientError>>)> + Send>>;

impl std::fmt::Debug for Tail {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let entries = self.reader.as_ref().map(|reader| &reader.entries);
        f.debug_struct("Tail").field("entries", &entries).field("position", &self.position()).finish_non_exhaustive()
    }
}

impl Client {
    /// Reads records from `from` on.
    ///
    /// The tail continues at another agent when its agent fails, or is connected but receives no entries. It reads one log only: at an
    /// agent of a restored log it fails with [`ClientError::Conflict`]. It never skips a record: if a trim took one that it has not
    /// read, it fails with [`Code::NotFound`](crate::api::Code::NotFound).
    #[must_use]
    pub fn tail(&self, from: TailFrom) -> Tail {
        self.tail_only(from, Only::default())
    }

    /// The same, and of those records only these.
    #[must_use]
    pub fn tail_only(&self, from: TailFrom, only: Only) -> Tail {
        Tail::new(EntryTail::new(self.clone(), from, Some(only.clone())), only)
    }
}

impl Tail {
    fn new(entries: EntryTail, only: Only) -> Self {
        let endurance = entries.endurance();
        let reader = Some(Box::new(Reader { entries, only, ready: VecDeque::new() }));
        Self { reader, waiting: Mutex::new(None), position: None, endurance }
    }

    /// The same tail, and no trouble ends it: while no agent answers, none leads or the network is cut, it waits as long as its
    /// caller does, and goes on where it was.
    ///
    /// Without this a tail gives up when nothing has helped for the client's timeout. What does not pass by itself is told
    /// here too: the certificate is refused, the place was never there. That is no end: the next call tries again, so that a
    /// program can mend the cause ([`Client::set_identity`](super::Client::set_identity)) or give up. Only a record that this
    /// version cannot read ends it: all agents hold the same bytes, and to go on would leave the record out.
    #[must_use]
    pub fn persistent(self) -> Self {
        self.endurance.persist();
        self
    }

    /// Returns why no records arrive at present: the last failure of a [`persistent`](Self::persistent) tail, or that the agent
    /// receives no entries and no other agent does either.
    #[must_use]
    pub fn trouble(&self) -> Option<ClientError> {
        self.endurance.trouble()
    }

    /// Returns a function that reports why the agent of this tail receives no entries. It can be called while the tail is borrowed.
    #[cfg(feature = "cli")]
    pub(crate) fn stall_reporter(&self) -> impl Fn() -> Option<ClientError> + use<> {
        let endurance = Arc::clone(&self.endurance);
        move || endurance.stall()
    }

    /// Where a tail that goes on behind the last record given out begins: save it with what the program has made of the
    /// records, and begin there next time with [`Start::Offset`](crate::api::Start::Offset). `None` before the log has told
    /// what `start` means.
    ///
    /// While [`next`](Self::next) is awaited, the position also advances over records that the filters exclude.
    #[must_use]
    pub fn position(&self) -> Option<u64> {
        self.reader.as_ref().map_or(self.position, |reader| reader.position())
    }

    /// Is there a record at hand, so that [`next`](Self::next) answers without waiting?
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.reader.as_ref().is_some_and(|reader| !reader.ready.is_empty())
    }

    /// The next record that was asked for; `None` when the end is reached. After an error it is `None` too, unless the tail is
    /// [`persistent`](Self::persistent).
    ///
    /// # Cancel safety
    /// Cancel safe: if the future is dropped, no record is lost.
    pub async fn next(&mut self) -> Option<Result<Item, ClientError>> {
        match &mut self.reader {
            Some(reader) => reader.next().await,
            // It was polled as a stream before, and that wait goes on.
            None => std::future::poll_fn(|context| self.poll(context)).await,
        }
    }

    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Item, ClientError>>> {
        let waiting = self.waiting.get_mut().unwrap_or_else(PoisonError::into_inner);
        if let Some(mut reader) = self.reader.take() {
            if let Some(item) = reader.ready.pop_front() {
                self.reader = Some(reader);
                return Poll::Ready(Some(Ok(item)));
            }
            self.position = reader.position();
            *waiting = Some(Box::pin(async move {
                let item = reader.next().await;
                (reader, item)
            }));
        }
        // Either the reader is here or somebody waits with it.
        let Some(future) = waiting else { return Poll::Ready(None) };
        let (reader, item) = ready!(future.as_mut().poll(context));
        *waiting = None;
        self.reader = Some(reader);
        Poll::Ready(item)
    }
}

/// The same as [`Tail::next`], for whoever combines streams.
impl Stream for Tail {
    type Item = Result<Item, ClientError>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.get_mut().poll(context)
    }
}

/// Takes the records that were asked for out of entries.
struct Reader {
    entries: EntryTail,
    only: Only,
    ready: VecDeque<Item>,
}

impl Reader {
    fn position(&self) -> Option<u64> {
        // The last entry may hold records from `until` on, which were not returned.
        let end = self.entries.from.until.map_or(u64::MAX, |until| until.max(self.entries.floor()));
        self.ready.front().map_or_else(|| Some(self.entries.position()?.min(end)), |item| Some(item.offset))
    }

    async fn next(&mut self) -> Option<Result<Item, ClientError>> {
        loop {
            if let Some(item) = self.ready.pop_front() {
                return Some(Ok(item));
            }
            let entry = match self.entries.next_given().await? {
                Ok(Given::Entry(entry)) => entry,
                Ok(Given::Record(item)) => {
                    self.ready.push_back(*item);
                    // So that nobody waits for those that came with it.
                    while matches!(self.entries.ready.front(), Some(Given::Record(_))) {
                        let Some(Given::Record(item)) = self.entries.ready.pop_front() else { break };
                        self.ready.push_back(*item);
                    }
                    continue;
                }
                Err(error) => return Some(Err(error)),
            };
            if let Err(error) = self.unpack(&entry) {
                // Its checksums are good, so every agent has the same: going on would leave it out.
                self.entries.ended = true;
                self.entries.ready.clear();
                return Some(Err(error));
            }
        }
    }

    fn unpack(&mut self, entry: &Entry) -> Result<(), ClientError> {
        let header = *entry.header();
        let corrupt =
            |why: String| ClientError::Corrupt { why: format!("the entry at offset {}: {why}", header.base_offset) };
        let records = decode_batch(&entry.payload()).map_err(|e| corrupt(e.to_string()))?;
        if records.len() != header.count as usize {
            return Err(corrupt("its count of records is wrong".into()));
        }
        let from = &self.entries.from;
        let floor = self.entries.floor();
        let until = from.until.unwrap_or(u64::MAX);
        let last = u64::from(header.count) - 1;
        let producer = (header.session != 0).then_some((header.session, header.seq));
        for (i, stored) in (0_u64..).zip(records) {
            let offset = header.base_offset + i;
            let wanted = offset >= floor
                && offset < until
                && from.stream.as_ref().is_none_or(|stream| *stream == stored.record.stream)
                && from.key.as_ref().is_none_or(|key| *key == stored.record.key)
                && self.only.takes(&stored.record);
            if wanted {
                self.ready.push_back(Item {
                    offset,
                    term: header.term.0,
                    time: header.time.0,
                    // The header carries the clock of the entry's last record.
                    lamport: header.lamport.saturating_sub(last - i),
                    shard: header.shard,
                    producer,
                    stored,
                });
            }
        }
        Ok(())
    }
}
