//! Reads all shards of a topic, and interleaves their records.

use super::handle::{ShardError, Topic};
use crate::client::error::ClientError;
use crate::client::item::Item;
use crate::client::new_nonce;
use crate::client::tails::{Batch, Log, Tails, Turn};
use futures_core::Stream;
use quorate_protocol::api::{ReadLevel, RecordFilter, Start, TailFrom};
use std::collections::BTreeMap;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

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
    tails: Tails,
    /// What is left of the batch that was taken last.
    batch: Batch,
}

impl Topic {
    /// Returns a [`TopicTail`] that reads the records selected by `from`.
    ///
    /// `from` applies to each shard: [`Start::BeforeEnd`] with 10 returns up to ten records of each. If `from` has a
    /// key, all shards are searched, because Kafka's producers can put it into any. An offset refers to the shard of
    /// [`of_key`](Self::of_key), so with one, only that shard is read.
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
        let clients = key.filter(|_| has_offset).map_or(self.shards(), |key| std::slice::from_ref(self.of_key(key)));
        let (mut tails, group) = (Tails::default(), (clients.len() > 1).then_some(new_nonce()?));
        for client in clients {
            let start = positions.get(&client.shard_number()).map_or(from.start, |offset| Start::Offset(*offset));
            tails.add(client, TailFrom { start, ..from.clone() }, &filter, Turn::Records(RUN_RECORDS_MAX), group);
        }
        Ok(TopicTail { tails, batch: Batch::default() })
    }
}

impl TopicTail {
    /// Makes the tail retry each shard indefinitely. See [`Tail::persistent`](crate::client::Tail::persistent).
    #[must_use]
    pub fn persistent(self) -> Self {
        self.tails.logs().iter().for_each(|log| log.retry_state().set_persistent());
        self
    }

    /// Returns the offset after the last record returned, by shard number. A shard is missing until its start position
    /// is resolved. Pass the result to [`Topic::resume_tail`] to continue later.
    #[must_use]
    pub fn positions(&self) -> BTreeMap<u32, u64> {
        let logs = self.tails.logs();
        let mut positions: BTreeMap<_, _> =
            logs.iter().filter_map(|log| Some((log.shard(), log.position()?))).collect();
        positions.extend(self.batch.items.as_slice().first().map(|next| (logs[self.batch.log].shard(), next.offset)));
        positions
    }

    /// Returns the shards from which no records can currently arrive, with the reasons. See
    /// [`Tail::trouble`](crate::client::Tail::trouble).
    #[must_use]
    pub fn trouble(&self) -> Vec<ShardError> {
        let trouble = |log: &Log| Some(ShardError { shard: log.shard(), cause: log.retry_state().last_error()? });
        self.tails.logs().iter().filter_map(trouble).collect()
    }

    /// Returns `true` if a record is buffered, so that [`next`](Self::next) returns without waiting.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.batch.items.len() > 0 || self.tails.has_records()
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
}

/// Yields the same items as [`TopicTail::next`], for use with stream combinators.
impl Stream for TopicTail {
    type Item = Result<Item, ShardError>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let Self { tails, batch } = self.get_mut();
        loop {
            if let Some(next) = batch.items.next().map(Ok).or_else(|| batch.error.take().map(Err)) {
                return Poll::Ready(Some(
                    next.map_err(|cause| ShardError { shard: tails.logs()[batch.log].shard(), cause }),
                ));
            }
            ready!(tails.poll_fill(context));
            let Some(next) = tails.take() else { return Poll::Ready(None) };
            *batch = next;
        }
    }
}
