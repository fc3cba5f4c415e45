//! The [`Worker`] handle, through which a program reads the records of the shards that it owns.

use super::slot::{BorrowedConsumer, Polled, Slot};
use crate::client::attempts::bounded;
use crate::client::consumer::runtime_ended;
use crate::client::error::ClientError;
use crate::client::item::Item;
use crate::client::topic::ShardError;
use quorate_protocol::api::Effect;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::task::JoinHandle;
use tokio::time::Instant;

/// How long a shard that cannot make progress stays closed. An operator can move its consumer meanwhile.
pub const SHARD_PAUSE: Duration = Duration::from_secs(30);

/// A member of a worker group. The workers of a group divide the shards of a topic evenly, and each shard has one owner
/// at a time, so the records of each key are processed in order. Created by
/// [`WorkerGroup::join`](super::WorkerGroup::join).
///
/// ```no_run
/// # mod quorate { pub use quorate_client::client; }
/// # async fn example(client: quorate::client::Client) -> Result<(), Box<dyn std::error::Error>> {
/// use quorate::client::Start;
///
/// let orders = client.topic("orders").await?;
/// let mut worker = orders.group("mailer").begin(Start::First).join().await?;
/// loop {
///     let order = tokio::select! {
///         order = worker.next() => order?,
///         _ = tokio::signal::ctrl_c() => break,
///     };
///     println!("mail to {}", order.stored.record.key);
///     worker.done(&order);
/// }
/// worker.close().await?;
/// # Ok(()) }
/// ```
///
/// A shard moves to another worker only when all records that were returned from it are marked as
/// [`done`](Self::done), so joining and closing repeat no record. Delivery is still at least once: if a worker crashes
/// or is cut off for ten seconds, another one continues from the committed positions.
///
/// Background tasks renew the membership and the leases, so processing a record may take any time, provided that it
/// does not block the runtime.
///
/// Dropping a worker closes it in the background; [`Client::close`](crate::client::Client::close) waits briefly for
/// that.
#[derive(Debug)]
pub struct Worker {
    id: u64,
    name: String,
    /// All shards of the topic, in order.
    slots: Vec<Arc<Slot>>,
    tasks: Vec<JoinHandle<Result<(), ClientError>>>,
    wake: Arc<Notify>,
    /// The index of the shard that is polled first. It rotates, so that a busy shard cannot starve the others.
    first: usize,
    /// The error that ended the worker.
    failure: Option<ShardError>,
}

impl Worker {
    pub(super) fn new(
        id: u64,
        name: String,
        slots: Vec<Arc<Slot>>,
        tasks: Vec<JoinHandle<Result<(), ClientError>>>,
        wake: Arc<Notify>,
    ) -> Self {
        Self { id, name, slots, tasks, wake, first: 0, failure: None }
    }

    /// Returns the group's name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the worker's random id. `quorate consumer list --topic` shows it as 16 hexadecimal digits.
    #[must_use]
    pub fn id(&self) -> u64 {
        self.id
    }

    /// Returns the numbers of the shards whose consumers this worker has open, in ascending order.
    #[must_use]
    pub fn shards(&self) -> Vec<u32> {
        let owned = self.slots.iter().filter(|slot| slot.read(|state| state.token.is_some()));
        owned.map(|slot| slot.client.shard_number()).collect()
    }

    /// Returns the fencing token of `shard`, if this worker has its consumer open. The token is larger than those of the
    /// shard's previous owners. Tokens of different shards are unrelated.
    #[must_use]
    pub fn token(&self, shard: u32) -> Option<u64> {
        self.slot(shard)?.read(|state| state.token)
    }

    /// Returns the next record of any shard that this worker owns. Waits indefinitely, including through agent and
    /// network failures, and while the worker owns no shard.
    ///
    /// # Errors
    /// - [`ClientError::Trimmed`] if the next record of a shard was deleted. The worker [pauses](Self::pause) that
    ///   shard for 30 seconds and remains usable. Call [`Client::seek_consumer`](crate::client::Client::seek_consumer)
    ///   on the shard to accept the loss.
    /// - Any other error ends the worker, and later calls return it again. The code is
    ///   [`NotFound`](quorate_protocol::api::Code::NotFound) if the topic was deleted, or a shard was recovered.
    ///
    /// # Cancel safety
    /// This method is cancel safe: no record is lost.
    pub async fn next(&mut self) -> Result<Item, ShardError> {
        match self.next_if_any().await? {
            Some(item) => Ok(item),
            None => {
                let client = &self.slots[0].client;
                Err(ShardError { shard: client.shard_number(), cause: client.shared.closing.closed().await })
            }
        }
    }

    /// Like [`next`](Self::next), but returns `None` at the end set by [`until_end`](super::WorkerGroup::until_end).
    ///
    /// # Errors
    /// See [`next`](Self::next).
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn next_if_any(&mut self) -> Result<Option<Item>, ShardError> {
        Ok(self.next_consumer().await?.and_then(|mut consumer| consumer.pop()))
    }

    /// Waits for the next record, and returns up to `max` available records of its shard. To mark the whole batch, pass
    /// its last record to [`done`](Self::done) or [`commit`](Self::commit).
    ///
    /// The batch is empty only at the end set by [`until_end`](super::WorkerGroup::until_end).
    ///
    /// # Errors
    /// See [`next`](Self::next). Also returns [`ClientError::Invalid`] if `max` is zero.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn next_batch(&mut self, max: usize) -> Result<Vec<Item>, ShardError> {
        if max == 0 {
            let cause = ClientError::Invalid { why: "the size of a batch must be at least 1".into() };
            return Err(ShardError { shard: self.slots[0].client.shard_number(), cause });
        }
        let Some(mut consumer) = self.next_consumer().await? else { return Ok(Vec::new()) };
        Ok(std::iter::from_fn(|| consumer.pop()).take(max).collect())
    }

    /// Marks `item` and all earlier records of its shard as processed, without waiting for the commit.
    ///
    /// The call is ignored if the worker has lost the shard. The next owner then receives the record again.
    pub fn done(&self, item: &Item) {
        if let Some(slot) = self.slot(item.shard) {
            slot.done(item);
        }
    }

    /// Marks `item` and all earlier records of its shard as processed, and waits until the position is committed.
    ///
    /// # Errors
    /// - [`ClientError::Fenced`] if the worker has lost the shard. The next owner receives this record again.
    /// - [`ClientError::Unknown`] if the cluster did not respond in time. The worker keeps retrying.
    /// - [`ClientError::Invalid`] for a record of another topic or stream.
    ///
    /// The worker remains usable after each of them.
    ///
    /// # Cancel safety
    /// Once the future has been polled, dropping it is equivalent to calling [`done`](Self::done).
    pub async fn commit(&mut self, item: &Item) -> Result<(), ShardError> {
        let shard = item.shard;
        let commit = async {
            let other_topic = || ClientError::Invalid { why: "the record belongs to another topic".into() };
            let slot = self.slot(shard).ok_or_else(other_topic)?;
            if let Some(mut consumer) = slot.borrow_for(item).await {
                return consumer.commit(item).await;
            }
            // After a call of `done`, the release of the shard may have committed the position.
            if slot.client.consumer_info(&self.name).await?.is_some_and(|info| info.position > item.offset) {
                return Ok(());
            }
            let what = format!("the worker lost the shard before offset {} was committed", item.offset);
            Err(ClientError::Fenced { what, effect: Effect::NotApplied })
        };
        commit.await.map_err(|cause| ShardError { shard, cause })
    }

    /// Closes `shard` in the background, and does not open it for `duration`. Its records that are not marked as done
    /// are delivered again afterwards. Use this for a record that cannot be processed now, so that the other shards
    /// continue.
    ///
    /// The shard stays assigned to this worker, unless the members of the group change.
    pub fn pause(&self, shard: u32, duration: Duration) {
        if let Some(slot) = self.slot(shard) {
            slot.pause(Instant::now() + bounded(duration));
        }
    }

    /// Commits the records marked as done, releases all shards and leaves the group. The other workers take the shards
    /// in about a second.
    ///
    /// # Errors
    /// Returns the first failure of a commit, as described for [`commit`](Self::commit).
    ///
    /// # Cancel safety
    /// If the future is dropped, the worker closes in the background.
    pub async fn close(mut self) -> Result<(), ShardError> {
        self.slots.iter().for_each(|slot| slot.close());
        let mut result = Ok(());
        for (task, slot) in self.tasks.iter_mut().zip(&self.slots) {
            let closed = task.await.unwrap_or_else(|_| Err(runtime_ended()));
            result = result.and(closed.map_err(|cause| ShardError { shard: slot.client.shard_number(), cause }));
        }
        result
    }

    /// Leaves the group, and releases each shard as soon as its returned records are done.
    #[doc(hidden)]
    pub fn leave(&self) {
        self.slots.iter().for_each(|slot| slot.leave());
    }

    /// Returns the shards that have begun to wait for disk space since the last call, with their refusals.
    #[doc(hidden)]
    pub fn take_full_shards(&self) -> Vec<ShardError> {
        let refusal = |slot: &Arc<Slot>| Some(ShardError::new(slot.client.shard_number(), slot.take_no_space()?));
        self.slots.iter().filter_map(refusal).collect()
    }

    /// Leaves `shard` to the other workers, and does not wait for it to reach its end.
    #[doc(hidden)]
    pub fn abandon(&self, shard: u32) {
        if let Some(slot) = self.slot(shard) {
            slot.finish();
            slot.close();
        }
    }

    /// Waits until the consumer of a shard has a record, and borrows it. Returns `None` at the end. Cancel safe.
    #[doc(hidden)]
    pub async fn next_consumer(&mut self) -> Result<Option<BorrowedConsumer>, ShardError> {
        let wake = Arc::clone(&self.wake);
        loop {
            tokio::select! {
                biased;
                next = poll_fn(|context| self.poll_shards(context)) => return next,
                () = wake.notified() => {}
            }
        }
    }

    fn poll_shards(&mut self, context: &mut Context<'_>) -> Poll<Result<Option<BorrowedConsumer>, ShardError>> {
        if let Some(failure) = &self.failure {
            return Poll::Ready(Err(failure.clone()));
        }
        let mut is_finished = true;
        for index in (self.first..self.slots.len()).chain(0..self.first) {
            match self.slots[index].poll(context) {
                Polled::Ready(consumer) => {
                    self.first = (index + 1) % self.slots.len();
                    return Poll::Ready(Ok(Some(consumer)));
                }
                Polled::Pending => is_finished = false,
                Polled::Finished => {}
                Polled::Failed(cause) => {
                    let error = ShardError { shard: self.slots[index].client.shard_number(), cause };
                    if matches!(error.cause, ClientError::Trimmed { .. }) && self.token(error.shard).is_some() {
                        self.pause(error.shard, SHARD_PAUSE);
                    } else {
                        self.failure = Some(error.clone());
                        self.leave();
                    }
                    return Poll::Ready(Err(error));
                }
            }
        }
        if is_finished { Poll::Ready(Ok(None)) } else { Poll::Pending }
    }

    fn slot(&self, shard: u32) -> Option<&Arc<Slot>> {
        self.slots.get(shard.checked_sub(self.slots[0].client.shard_number())? as usize)
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        self.slots.iter().for_each(|slot| slot.close());
    }
}
