//! Follows one partition in a task of its own, so that a slow or unavailable log delays no other.

use super::backend::KafkaBackend;
use super::codec::batch::{BatchWriter, Timestamp};
use super::codec::response::Fetched;
use super::error::{Error, ErrorCode};
use super::names::{poll_version, resolve};
use super::partition::{Extent, Identity, Partition};
use super::record::to_batches;
use super::single_table::SingleTable;
use super::watermark::Watermark;
use crate::gateway::caller::Caller;
use crate::gateway::quota::Permit;
use bytes::Bytes;
use quorate_client::client::gaps::Cursor;
use quorate_client::client::tails::{Batch, Tails};
use quorate_client::client::{ClientError, Item, RecordFilter, TailFrom};
use quorate_protocol::api::Reason;
use std::collections::VecDeque;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep};

/// The delay before a failed lookup of the partition is repeated.
const LOOKUP_RETRY_DELAY: Duration = Duration::from_secs(1);

/// An encoded batch that waits to be fetched.
struct Buffered {
    bytes: Bytes,
    /// The offset after it.
    end: u64,
    _memory: Arc<Permit>,
}

enum Update {
    /// Batches, and the offset up to which the log has no others.
    Read(Vec<Buffered>, u64),
    Failed(Error),
}

/// The batches of a partition from an offset on. Dropping it ends the task.
pub(super) struct Follower {
    /// The offset that the next fetch must name to continue.
    pub(super) offset: u64,
    pub(super) used_at: Instant,
    /// Whether the caller's team had a grant for the stream `default` at the start.
    pub(super) has_grant: bool,
    /// The updates are boxed, because a channel allocates space for 32 messages.
    updates: mpsc::Receiver<Box<Update>>,
    watermark: Arc<Watermark>,
    /// The partition that the task reads, once it has found it.
    origin: Arc<OnceLock<(Identity, Extent)>>,
    batches: VecDeque<Buffered>,
    /// The size of `batches`.
    bytes: usize,
    read_until: u64,
    error: Option<Error>,
    _reader: Permit,
}

impl Follower {
    pub(super) fn start(
        caller: &Arc<Caller>,
        (name, index): (&str, i32),
        offset: u64,
        has_grant: bool,
        reader: Permit,
    ) -> Self {
        let (sender, updates) = mpsc::channel(1);
        let watermark = Arc::<Watermark>::default();
        let origin = Arc::<OnceLock<(Identity, Extent)>>::default();
        let task = Task {
            caller: Arc::clone(caller),
            name: name.into(),
            index,
            has_grant,
            sender,
            watermark: Arc::clone(&watermark),
            origin: Arc::clone(&origin),
        };
        tokio::spawn(async move {
            tokio::select! {
                Err(error) = task.run(offset) => task.send(Update::Failed(error.retriable_as(ErrorCode::NotLeaderOrFollower))).await,
                () = task.sender.closed() => {}
            }
        });
        let (used_at, batches) = (Instant::now(), VecDeque::new());
        Self {
            offset,
            used_at,
            has_grant,
            updates,
            watermark,
            origin,
            batches,
            bytes: 0,
            read_until: offset,
            error: None,
            _reader: reader,
        }
    }

    /// Returns whether the records that were read ahead belong to a topic that no longer has the name.
    pub(super) async fn is_replaced(&self, caller: &Caller, name: &str, index: i32) -> bool {
        let Some((origin, _)) = self.origin.get() else { return false };
        match Partition::locate(caller, name, index).await {
            Ok(current) => *origin != current.identity(),
            Err(error) => error.code == ErrorCode::UnknownTopicOrPartition,
        }
    }

    pub(super) fn mark_used(&mut self) {
        self.used_at = Instant::now();
        self.watermark.refresh_if_behind();
    }

    /// Buffers what has arrived, until there is one batch and `bytes` are reached. Returns the buffered size.
    pub(super) fn poll_fill(&mut self, context: &mut Context<'_>, bytes: usize) -> usize {
        self.watermark.wake_after_lookup(context.waker());
        // A closed channel is always ready. Polling many would use up tokio's budget for the task, and its timers would never fire.
        while self.error.is_none()
            && self.bytes < bytes.max(1)
            && let Poll::Ready(Some(update)) = self.updates.poll_recv(context)
        {
            match *update {
                Update::Read(batches, until) => {
                    self.bytes += batches.iter().map(|batch| batch.bytes.len()).sum::<usize>();
                    self.batches.extend(batches);
                    self.read_until = until;
                }
                Update::Failed(error) => self.error = Some(error),
            }
        }
        self.bytes
    }

    /// Returns the error that ended the partition, once its batches are taken.
    pub(super) fn error(&self) -> Option<&Error> {
        self.error.as_ref().filter(|_| self.batches.is_empty())
    }

    pub(super) fn has_read_ahead(&self) -> bool {
        self.bytes > 0 || !self.updates.is_empty()
    }

    /// Returns whether the partition may have records that are still being read.
    pub(super) fn is_catching_up(&self) -> bool {
        self.error.is_none() && self.watermark.get().is_none_or(|end| self.read_until < end)
    }

    /// Returns whether the high watermark is being looked up again.
    pub(super) fn awaits_watermark(&self) -> bool {
        self.error.is_none() && self.watermark.is_refreshing()
    }

    /// Takes the batches that fit into `bytes_max`, and with `at_least_one` the first in any case.
    pub(super) fn take(
        &mut self,
        bytes_max: usize,
        at_least_one: bool,
        backend: &dyn KafkaBackend,
    ) -> Result<Fetched, Error> {
        if let Some(error) = self.error() {
            return Err(error.clone());
        }
        // Past the last record of a stream, the client is at the end too.
        let high_watermark = self.watermark.get().map(|end| end.max(self.offset));
        // Records that were read ahead of a trim are still delivered, so the client has not lost them.
        let log_start = high_watermark.and(self.origin.get()).and_then(|(_, extent)| extent.log_start(backend));
        let log_start = log_start.filter(|start| *start <= self.offset);
        let (mut batches, mut taken) = (Vec::new(), 0);
        // The partition may end with records that are skipped. An empty batch moves the client past them.
        if let Some(end) = high_watermark.filter(|end| self.bytes == 0 && self.offset < *end && *end <= self.read_until)
        {
            batches.push(BatchWriter::new(end - 1, Timestamp::LogAppend(-1)).finish().0);
            self.offset = end;
        }
        let fits = |batch: &Buffered, taken| taken + batch.bytes.len() <= bytes_max || at_least_one && taken == 0;
        while self.batches.front().is_some_and(|batch| fits(batch, taken))
            && let Some(Buffered { bytes, end, .. }) = self.batches.pop_front()
        {
            (taken, self.bytes, self.offset) = (taken + bytes.len(), self.bytes - bytes.len(), end);
            batches.push(bytes);
        }
        Ok(Fetched { log_start, high_watermark, batches })
    }
}

struct Task {
    caller: Arc<Caller>,
    name: String,
    index: i32,
    has_grant: bool,
    sender: mpsc::Sender<Box<Update>>,
    watermark: Arc<Watermark>,
    origin: Arc<OnceLock<(Identity, Extent)>>,
}

impl Task {
    async fn send(&self, update: Update) {
        let _ = self.sender.send(Box::new(update)).await;
    }

    /// Follows the partition. Rare steps are boxed, so that a waiting task needs no memory for them.
    async fn run(&self, offset: u64) -> Result<!, Error> {
        let changes = Changes {
            last_shard: self.caller.last_shard.subscribe(),
            version: self.caller.streams.version.subscribe(),
        };
        let partition = self.find().await?.for_reader(self.has_grant);
        self.origin.get_or_init(|| (partition.identity(), partition.extent()));
        let follow = async {
            let opening = Box::pin(self.open(&partition, offset)).await?;
            tokio::select! {
                biased;
                failed = self.read(&partition, offset, opening) => failed,
                failed = self.report_high_watermark(&partition) => failed,
                error = self.replaced(&partition, changes) => Err(error),
            }
        };
        self.caller.leaders.while_led(partition.log.shard_number(), follow).await.map_err(Error::of_read)?
    }

    async fn find(&self) -> Result<Partition, Error> {
        Box::pin(Partition::find(&self.caller, &self.name, self.index)).await
    }

    /// Validates `offset`, and reports the high watermark. Returns a permit if there are old records to search for.
    async fn open(&self, partition: &Partition, offset: u64) -> Result<Option<Permit>, Error> {
        let end = partition.end_from(offset).await.map_err(Error::of_read)?;
        let end = end.filter(|_| offset >= partition.view.start).ok_or(ErrorCode::OffsetOutOfRange)?;
        self.watermark.looked_up(end);
        Ok(if offset < end { Some(self.caller.quota.searches.wait_for(1).await) } else { None })
    }

    /// Reads from `position` on. `opening` is held until the first records have arrived and count against the quota.
    async fn read(&self, partition: &Partition, mut position: u64, mut opening: Option<Permit>) -> Result<!, Error> {
        let (Partition { log, stream, .. }, pool, mut reserved) = (partition, &self.caller.quota.read_ahead, None);
        let mut oldest_visible = 0;
        let mut reported = position;
        let mut table = Box::pin(SingleTable::of(partition, &self.name)).await?;
        'open: loop {
            let (mut tails, from) = (
                Tails::default(),
                TailFrom { stream: partition.only_stream().map(Into::into), follow: true, ..TailFrom::default() },
            );
            tails.add_at(log, from, &RecordFilter::with_placeholders(), Cursor { position, next_seq: None });
            let error = loop {
                tails.fill().await;
                drop(opening.take());
                let Batch { mut items, end, is_behind, error, .. } =
                    tails.take().ok_or(ErrorCode::NotLeaderOrFollower)?;
                if !items.as_slice().iter().all(|item| partition.selects(item)) {
                    items = items.filter(|item| partition.selects(item)).collect::<Vec<_>>().into_iter();
                }
                if let Some(table) = &mut table {
                    items.as_slice().iter().try_for_each(|item| table.admit(&item.stored.record.stream))?;
                }
                // A stream ends with its last record, and a whole shard with its log.
                let last = items.as_slice().last().map(|item| item.offset + 1);
                self.watermark.raise_to(if stream.is_some() { last } else { end }.unwrap_or(0));
                // Progress beyond the partition's end changes no response, and would wake a fetch of many partitions.
                if last.is_none() && error.is_none() && self.watermark.get().is_some_and(|high| high <= reported) {
                    position = end.unwrap_or(position);
                    self.watermark.set_behind(is_behind);
                    continue;
                }
                // This task does not see the records that arrive while it waits for memory or for a fetch.
                self.watermark.set_behind(true);
                let size = items.as_slice().iter().map(|item| item.stored.record.encoded_len()).sum();
                let Some(memory) = reserved.take().or_else(|| pool.try_acquire(size)).map(Arc::new) else {
                    // The records, and those that the tail has read ahead, must not stay in memory without a quota.
                    drop((items, tails));
                    reserved = Some(pool.wait_for(size).await);
                    continue 'open;
                };
                if let Some(hidden) = items.as_slice().iter().find(|item| item.is_placeholder())
                    && Box::pin(partition.begins_after(hidden.offset, &mut oldest_visible))
                        .await
                        .map_err(Error::of_read)?
                {
                    return Err(ErrorCode::OffsetOutOfRange.into());
                }
                position = end.unwrap_or(position);
                let is_skipped = |item: &Item| item.is_placeholder() || stream.is_none() && item.is_dead_letter();
                if items.as_slice().iter().any(is_skipped) {
                    items = items.filter(|item| !is_skipped(item)).collect::<Vec<_>>().into_iter();
                }
                let batches = to_batches(items.as_mut_slice(), partition.traits.keeps_timestamps).into_iter();
                let batches =
                    batches.map(|(bytes, end)| Buffered { bytes, end, _memory: Arc::clone(&memory) }).collect();
                drop((items, memory));
                self.send(Update::Read(batches, position)).await;
                reported = position;
                self.watermark.set_behind(is_behind);
                if let Some(error) = error {
                    break error;
                }
            };
            match error {
                ClientError::Trimmed { .. } => position = Box::pin(partition.skip_trim(position)).await?,
                // Clients would retry the usual code without reporting it.
                error if error.has_reason(Reason::TooManyReaders) => {
                    return Err(Error::new(ErrorCode::PolicyViolation, error));
                }
                error => return Err(Box::pin(self.read_failed(error)).await),
            }
        }
    }

    async fn report_high_watermark(&self, partition: &Partition) -> Result<!, Error> {
        loop {
            self.watermark.refresh_requested().await;
            let lookup = async { partition.high_watermark(partition.log.wait_for(0).await?).await };
            self.watermark.looked_up(Box::pin(lookup).await.map_err(Error::of_read)?);
        }
    }

    /// Resolves with an error for the client when the partition's name has been deleted, or means another log.
    async fn replaced(&self, partition: &Partition, mut changes: Changes) -> Error {
        // The readers of a shard learn of its deletion from the shard.
        let is_stream = partition.log.shard_number() == 0;
        loop {
            tokio::select! {
                _ = changes.last_shard.changed() => {}
                _ = changes.version.changed(), if is_stream => {}
                never = poll_version(&self.caller), if is_stream => never,
            }
            match self.find().await {
                Ok(current) if current.identity() == partition.identity() => {}
                Ok(_) => return ErrorCode::NotLeaderOrFollower.into(),
                Err(error) if error.code == ErrorCode::UnknownTopicOrPartition => return error,
                // A failed lookup changes nothing: the log is still readable.
                Err(_) => {
                    sleep(LOOKUP_RETRY_DELAY).await;
                    changes.last_shard.mark_changed();
                }
            }
        }
    }

    /// Converts the error of a read. If the shard is gone, the name may be unknown by now.
    async fn read_failed(&self, error: ClientError) -> Error {
        if error.is_not_found()
            && let Err(unknown) = resolve(&self.caller, &self.name).await
        {
            return unknown;
        }
        Error::of_read(error)
    }
}

/// The signs that a name may have another meaning.
struct Changes {
    last_shard: watch::Receiver<u32>,
    version: watch::Receiver<Option<u64>>,
}
