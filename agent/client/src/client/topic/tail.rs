//! Reads all shards of a topic, and interleaves their records.

use super::handle::{ShardError, Topic};
use crate::client::entries::EntryTail;
use crate::client::error::ClientError;
use crate::client::item::Item;
use crate::client::new_nonce;
use crate::client::pool::Lane;
use crate::client::tail::Tail;
use futures_core::Stream;
use quorate_protocol::api::{ReadLevel, RecordFilter, Start, TailFrom};
use std::collections::BTreeMap;
use std::pin::Pin;
use std::task::{Context, Poll};

/// The maximum number of consecutive records from one shard while others have records too.
const RUN_RECORDS_MAX: usize = 64;

/// Reads the records of all shards of a topic. Created by [`Topic::tail`]. Use [`next`](Self::next), or use it as a
/// [`Stream`].
///
/// The records of one shard, and therefore of one key, arrive in order. Shards take turns, and one that is idle or
/// unavailable does not delay the others.
///
/// ```no_run
/// # mod quorate { pub use quorate_client::client; }
/// # async fn example(orders: quorate::client::Topic) -> Result<(), Box<dyn std::error::Error>> {
/// use quorate::client::{RecordFilter, TailFrom};
///
/// # let saved = Default::default();
/// let from = TailFrom { follow: true, ..TailFrom::default() };
/// let mut tail = orders.resume_tail(from, RecordFilter::default(), &saved)?.persistent();
/// while let Some(item) = tail.next().await {
///     let item = item?;
///     println!("{}/{}", item.shard, item.offset);
///     // Save the positions with the result of processing the record, to resume after a restart.
///     let _saved = tail.positions();
/// }
/// # Ok(()) }
/// ```
#[derive(Debug)]
pub struct TopicTail {
    /// Never empty.
    shards: Vec<ShardTail>,
    /// The index of the shard that is polled first.
    turn: usize,
    /// The number of consecutive records from that shard.
    run: usize,
}

#[derive(Debug)]
struct ShardTail {
    number: u32,
    tail: Tail,
    has_ended: bool,
}

impl Topic {
    /// Returns a [`TopicTail`] that reads the records selected by `from`.
    ///
    /// `from` applies to each shard: [`Start::BeforeEnd`] with 10 returns up to ten records of each. If `from` has a
    /// key, only the shard of that key is read.
    ///
    /// # Errors
    /// Returns [`ClientError::Invalid`] if `from` has an offset but no key, because each shard has its own offsets. Use
    /// [`resume_tail`](Self::resume_tail), or read one of the [`shards`](Self::shards).
    pub fn tail(&self, from: TailFrom) -> Result<TopicTail, ClientError> {
        self.tail_only(from, RecordFilter::default())
    }

    /// Like [`tail`](Self::tail), but returns only the records that match `filter`.
    ///
    /// # Errors
    /// See [`tail`](Self::tail).
    pub fn tail_only(&self, from: TailFrom, filter: RecordFilter) -> Result<TopicTail, ClientError> {
        self.resume_tail(from, filter, &BTreeMap::new())
    }

    /// Like [`tail_only`](Self::tail_only), but continues from the [`positions`](TopicTail::positions) of an earlier
    /// tail. A shard without a position starts as `from` says.
    ///
    /// # Errors
    /// Also returns [`ClientError::Invalid`] if a position belongs to a shard of another topic, such as a deleted one
    /// with the same name.
    pub fn resume_tail(
        &self,
        from: TailFrom,
        filter: RecordFilter,
        positions: &BTreeMap<u32, u64>,
    ) -> Result<TopicTail, ClientError> {
        let key = from.key.as_ref().filter(|key| !key.is_empty());
        let has_offset =
            matches!(from.start, Start::Offset(_)) || from.until.is_some() || matches!(from.read, ReadLevel::After(_));
        if has_offset && key.is_none() {
            let why = format!("each shard of the topic {} has its own offsets; select a shard or a key", self.name());
            return Err(ClientError::Invalid { why });
        }
        if let Some(other) = positions.keys().find(|n| self.shards().iter().all(|shard| shard.shard_number() != **n)) {
            let why = format!("shard {other} is not part of the topic {}; start without its position", self.name());
            return Err(ClientError::Invalid { why });
        }
        let lane = Lane::Group(new_nonce()?);
        let clients = key.map_or(self.shards(), |key| std::slice::from_ref(self.of_key(key)));
        let shards = clients.iter().map(|client| {
            let number = client.shard_number();
            let start = positions.get(&number).map_or(from.start, |offset| Start::Offset(*offset));
            let mut entries = EntryTail::new(client.clone(), TailFrom { start, ..from.clone() }, Some(filter.clone()));
            if clients.len() > 1 {
                entries.lane = lane;
            }
            ShardTail { number, tail: Tail::new(entries, filter.clone()), has_ended: false }
        });
        Ok(TopicTail { shards: shards.collect(), turn: 0, run: 0 })
    }
}

impl TopicTail {
    /// Makes the tail retry each shard indefinitely. See [`Tail::persistent`].
    #[must_use]
    pub fn persistent(self) -> Self {
        self.shards.iter().for_each(|shard| shard.tail.retry_state().set_persistent());
        self
    }

    /// Returns the offset after the last record returned, by shard number. A shard is missing until its start position
    /// is resolved. Pass the result to [`Topic::resume_tail`] to continue later.
    #[must_use]
    pub fn positions(&self) -> BTreeMap<u32, u64> {
        self.shards.iter().filter_map(|shard| Some((shard.number, shard.tail.position()?))).collect()
    }

    /// Returns the shards from which no records can currently arrive, with the reasons. See [`Tail::trouble`].
    #[must_use]
    pub fn trouble(&self) -> Vec<ShardError> {
        let trouble = |shard: &ShardTail| Some(ShardError { shard: shard.number, cause: shard.tail.trouble()? });
        self.shards.iter().filter_map(trouble).collect()
    }

    /// Returns `true` if a record is buffered, so that [`next`](Self::next) returns without waiting.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.shards[self.turn..].iter().chain(&self.shards[..self.turn]).any(|shard| shard.tail.is_ready())
    }

    /// Returns the next matching record, or `None` once all shards have ended.
    ///
    /// An error ends only its shard, and not even that if the tail is [`persistent`](Self::persistent). Further calls
    /// return the records of the other shards.
    ///
    /// # Cancel safety
    /// This method is cancel safe: if the future is dropped, no record is lost.
    pub async fn next(&mut self) -> Option<Result<Item, ShardError>> {
        std::future::poll_fn(|context| Pin::new(&mut *self).poll_next(context)).await
    }

    fn advance(&mut self) {
        (self.turn, self.run) = ((self.turn + 1) % self.shards.len(), 0);
    }
}

/// Yields the same items as [`TopicTail::next`], for use with stream combinators.
impl Stream for TopicTail {
    type Item = Result<Item, ShardError>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = self.get_mut();
        for _ in 0..this.shards.len() {
            let ShardTail { number, tail, has_ended } = &mut this.shards[this.turn];
            if !*has_ended && let Poll::Ready(item) = Pin::new(tail).poll_next(context) {
                *has_ended = item.is_none();
                if let Some(item) = item {
                    let item = item.map_err(|cause| ShardError { shard: *number, cause });
                    this.run += 1;
                    if this.run >= RUN_RECORDS_MAX || item.is_err() {
                        this.advance();
                    }
                    return Poll::Ready(Some(item));
                }
            }
            this.advance();
        }
        if this.shards.iter().all(|shard| shard.has_ended) { Poll::Ready(None) } else { Poll::Pending }
    }
}
