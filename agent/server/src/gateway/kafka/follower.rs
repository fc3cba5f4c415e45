//! Follows one partition in a task of its own, so that a slow or unavailable log delays no other.

use super::codec::batch::BatchWriter;
use super::codec::response::Fetched;
use super::error::{Error, ErrorCode};
use super::partition::Partition;
use super::record::to_batches;
use crate::gateway::caller::Caller;
use crate::gateway::quota::Permit;
use bytes::Bytes;
use quorate_client::client::gaps::Cursor;
use quorate_client::client::tails::{Batch, Tails};
use quorate_client::client::{ClientError, Item, RecordFilter, TailFrom};
use std::collections::VecDeque;
use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::sync::{Notify, mpsc};
use tokio::time::{Instant, sleep};

/// The shortest interval between two lookups of the high watermark.
const WATERMARK_INTERVAL: Duration = Duration::from_millis(250);
/// How long a log may be idle before a barrier checks that this agent is not cut off from its leader.
const IDLE_MAX: Duration = Duration::from_secs(3);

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
    HighWatermark(u64),
    Failed(Error),
}

/// The batches of a partition from an offset on. Dropping it ends the task.
pub(super) struct Follower {
    /// The offset that the next fetch must name to continue.
    pub(super) offset: u64,
    pub(super) used_at: Instant,
    updates: mpsc::Receiver<Update>,
    /// Makes the task look up the high watermark again.
    in_use: Arc<Notify>,
    batches: VecDeque<Buffered>,
    /// The size of `batches`.
    bytes: usize,
    read_until: u64,
    high_watermark: Option<u64>,
    error: Option<Error>,
}

impl Follower {
    pub(super) fn start(caller: &Arc<Caller>, (name, index): (&str, i32), offset: u64, permit: Permit) -> Self {
        let ((sender, updates), in_use) = (mpsc::channel(1), Arc::new(Notify::new()));
        let task = Task { caller: Arc::clone(caller), name: name.into(), index, sender, in_use: Arc::clone(&in_use) };
        tokio::spawn(async move {
            tokio::select! {
                Err(error) = task.run(offset) => task.send(Update::Failed(error.retriable_as(ErrorCode::NotLeaderOrFollower))).await,
                () = task.sender.closed() => {}
            }
            drop(permit);
        });
        let (used_at, batches) = (Instant::now(), VecDeque::new());
        Self {
            offset,
            used_at,
            updates,
            in_use,
            batches,
            bytes: 0,
            read_until: offset,
            high_watermark: None,
            error: None,
        }
    }

    pub(super) fn mark_used(&mut self) {
        self.used_at = Instant::now();
        self.in_use.notify_one();
    }

    /// Buffers what has arrived, until there is one batch and `bytes` are reached. Returns the buffered size.
    pub(super) fn poll_fill(&mut self, context: &mut Context<'_>, bytes: usize) -> usize {
        while self.bytes < bytes.max(1)
            && let Poll::Ready(Some(update)) = self.updates.poll_recv(context)
        {
            match update {
                Update::Read(batches, until) => {
                    self.bytes += batches.iter().map(|batch| batch.bytes.len()).sum::<usize>();
                    self.high_watermark = self.high_watermark.max(batches.last().map(|batch| batch.end));
                    self.batches.extend(batches);
                    self.read_until = until;
                }
                Update::HighWatermark(end) => self.high_watermark = self.high_watermark.max(Some(end)),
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
        self.error.is_none() && self.high_watermark.is_none_or(|end| self.read_until < end)
    }

    /// Takes the batches that fit into `bytes_max`, and with `at_least_one` the first in any case.
    pub(super) fn take(&mut self, bytes_max: usize, at_least_one: bool) -> Result<Fetched, Error> {
        if let Some(error) = self.error() {
            return Err(error.clone());
        }
        // Past the last record of a stream, the client is at the end too.
        let high_watermark = self.high_watermark.map(|end| end.max(self.offset));
        let (mut batches, mut taken) = (Vec::new(), 0);
        // The partition may end with records that are skipped. An empty batch moves the client past them.
        if let Some(end) = high_watermark.filter(|end| self.bytes == 0 && self.offset < *end && *end <= self.read_until)
        {
            batches.push(BatchWriter::new(end - 1, -1).finish().0);
            self.offset = end;
        }
        let fits = |batch: &Buffered, taken| taken + batch.bytes.len() <= bytes_max || at_least_one && taken == 0;
        while self.batches.front().is_some_and(|batch| fits(batch, taken))
            && let Some(Buffered { bytes, end, .. }) = self.batches.pop_front()
        {
            (taken, self.bytes, self.offset) = (taken + bytes.len(), self.bytes - bytes.len(), end);
            batches.push(bytes);
        }
        Ok(Fetched { high_watermark, batches })
    }
}

struct Task {
    caller: Arc<Caller>,
    name: String,
    index: i32,
    sender: mpsc::Sender<Update>,
    in_use: Arc<Notify>,
}

impl Task {
    async fn send(&self, update: Update) {
        let _ = self.sender.send(update).await;
    }

    async fn run(&self, offset: u64) -> Result<Infallible, Error> {
        let partition = Partition::find(&self.caller, &self.name, self.index).await?;
        let shard = partition.log.shard_number();
        self.caller.leaders.while_led(shard, self.follow(partition, offset)).await.map_err(Error::of_read)?
    }

    async fn follow(&self, partition: Partition, offset: u64) -> Result<Infallible, Error> {
        let mut log_end = partition.log.wait_for(0).await.map_err(Error::of_read)?;
        // `OFFSET_OUT_OF_RANGE` makes the client skip or repeat everything, so it must not come from a lagging replica.
        if offset > log_end {
            log_end = partition.log.barrier().await.map_err(Error::of_read)?;
        }
        if offset > log_end {
            return Err(ErrorCode::OffsetOutOfRange.into());
        }
        let end = partition.high_watermark(log_end).await.map_err(Error::of_read)?;
        self.send(Update::HighWatermark(end)).await;
        let opening = if offset < end { Some(self.caller.quota.searches.wait_for(1).await) } else { None };
        tokio::select! {
            failed = self.read(&partition, offset, opening) => failed,
            failed = self.report_high_watermark(&partition, log_end) => failed,
        }
    }

    /// Reads from `position` on. `opening` is held until the first records have arrived and count against the quota.
    async fn read(
        &self,
        partition: &Partition,
        mut position: u64,
        mut opening: Option<Permit>,
    ) -> Result<Infallible, Error> {
        let (Partition { log, stream, .. }, pool, mut reserved) = (partition, &self.caller.quota.read_ahead, None);
        let mut oldest_visible = 0;
        'open: loop {
            let (mut tails, from) =
                (Tails::default(), TailFrom { stream: stream.clone(), follow: true, ..TailFrom::default() });
            tails.add_at(log, from, &RecordFilter::with_placeholders(), Cursor { position, next_seq: None });
            let error = loop {
                tails.fill().await;
                drop(opening.take());
                let Batch { mut items, end, error, .. } = tails.take().ok_or(ErrorCode::NotLeaderOrFollower)?;
                let size = items.as_slice().iter().map(|item| item.stored.record.encoded_len()).sum();
                let Some(memory) = reserved.take().or_else(|| pool.try_acquire(size)).map(Arc::new) else {
                    // The records, and those that the tail has read ahead, must not stay in memory without a quota.
                    drop((items, tails));
                    reserved = Some(pool.wait_for(size).await);
                    continue 'open;
                };
                if let Some(hidden) = items.as_slice().iter().find(|item| item.is_placeholder())
                    && partition.begins_after(hidden.offset, &mut oldest_visible).await.map_err(Error::of_read)?
                {
                    return Err(ErrorCode::OffsetOutOfRange.into());
                }
                let is_skipped = |item: &Item| item.is_placeholder() || stream.is_none() && item.is_dead_letter();
                if items.as_slice().iter().any(is_skipped) {
                    items = items.filter(|item| !is_skipped(item)).collect::<Vec<_>>().into_iter();
                }
                position = end.unwrap_or(position);
                let batches = to_batches(items.as_slice()).into_iter();
                let batches =
                    batches.map(|(bytes, end)| Buffered { bytes, end, _memory: Arc::clone(&memory) }).collect();
                drop((items, memory));
                self.send(Update::Read(batches, position)).await;
                if let Some(error) = error {
                    break error;
                }
            };
            match error {
                ClientError::Trimmed { first, .. } => position = partition.skip_trim(position, first).await?,
                error => return Err(Error::of_read(error)),
            }
        }
    }

    async fn report_high_watermark(&self, partition: &Partition, mut log_end: u64) -> Result<Infallible, Error> {
        let mut confirmed_at = Instant::now();
        loop {
            sleep(WATERMARK_INTERVAL).await;
            self.in_use.notified().await;
            // A topic may have been created under the name of the stream, or been replaced. A failed lookup changes
            // nothing: the log is still readable.
            let now = Partition::find(&self.caller, &self.name, self.index).await;
            if now.is_ok_and(|now| now.log.shard_number() != partition.log.shard_number()) {
                return Err(ErrorCode::NotLeaderOrFollower.into());
            }
            let now = match partition.log.wait_for(0).await {
                Ok(now) if now == log_end && confirmed_at.elapsed() < IDLE_MAX => continue,
                Ok(now) if now == log_end => partition.log.barrier().await,
                now => now,
            };
            confirmed_at = Instant::now();
            if std::mem::replace(&mut log_end, now.map_err(Error::of_read)?) != log_end {
                let end = partition.high_watermark(log_end).await.map_err(Error::of_read)?;
                self.send(Update::HighWatermark(end)).await;
            }
        }
    }
}
