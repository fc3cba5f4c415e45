//! Reads several shards at once and merges their records by time, for `tail` and `export`.
//!
//! The records of one shard always stay in order. Between shards the order is best effort. A strict merge would have to
//! stop reading the shards that are ahead, and their unread data would fill the flow-control window of the shared
//! connection and block the shard that the merge waits for.

use super::output::{CliError, Exit};
use super::shards::Shards;
use super::tail::last::{self, OffsetRange, StreamPredicate};
use crate::client::{Client, ClientError, Item, ReadLevel, RecordFilter, Start, Tail, TailFrom};
use crate::offsets::LogPosition;
use futures_core::Stream;
use std::cell::RefCell;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap, VecDeque};
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// The size of the buffered records at which the merge stops waiting for a slower shard.
const BUFFERED_BYTES_MAX: usize = 32 << 20;
/// The number of bytes that one round reads from a shard, so that a fast shard does not starve the others.
const ROUND_BYTES: usize = 128 << 10;
/// How long a merge that follows the shards waits at its start, so that their existing records appear in order.
const FOLLOW_DELAY: Duration = Duration::from_millis(300);
/// A caller that takes this long between two rounds was blocked, usually by a slow reader of its output.
const PAUSE_MIN: Duration = Duration::from_millis(500);

/// The merged records of several tails.
pub(super) struct Merge {
    sources: Vec<Source>,
    buffered_bytes: usize,
    /// The time after which the merge does not wait for a shard without records. `None` if all tails have an end.
    waits_until: Option<Instant>,
    /// The end of the last round. `None` during a round, and after one was cancelled.
    idle_since: Option<Instant>,
}

struct Source {
    client: Client,
    from: TailFrom,
    filter: RecordFilter,
    /// Whether the caller has paused since the last record arrived. The tail's timeout keeps running during a pause, so
    /// its expiry says nothing about the shard.
    was_paused: bool,
    /// `None` after the end or an error.
    tail: Option<Tail>,
    buffer: VecDeque<Item>,
    /// The error that ended the tail. It is returned after the buffered records.
    error: Option<ClientError>,
}

impl Source {
    /// Handles the end of the tail. Resumes it instead if a pause may have caused `error`.
    fn end(&mut self, error: Option<ClientError>) {
        let position = self.tail.take().and_then(|tail| tail.position());
        if std::mem::take(&mut self.was_paused) && error.as_ref().is_some_and(ClientError::is_temporary) {
            self.from.start = position.map_or(self.from.start, Start::Offset);
            self.tail = Some(self.client.tail_only(self.from.clone(), self.filter.clone()));
        } else {
            self.error = error;
        }
    }
}

fn size(item: &Item) -> usize {
    size_of::<Item>() + item.stored.record.encoded_len()
}

impl Merge {
    /// Merges the records that match `filter` in one range of each shard.
    pub(super) fn new(ranges: Vec<(Client, TailFrom)>, filter: &RecordFilter) -> Self {
        let waits_until = ranges.iter().any(|(_, from)| from.follow).then(|| Instant::now() + FOLLOW_DELAY);
        let source = |(client, from): (Client, TailFrom)| Source {
            tail: Some(client.tail_only(from.clone(), filter.clone())),
            client,
            from,
            filter: filter.clone(),
            was_paused: false,
            buffer: VecDeque::new(),
            error: None,
        };
        Self { sources: ranges.into_iter().map(source).collect(), buffered_bytes: 0, waits_until, idle_since: None }
    }

    /// Returns the shards whose agents receive no entries, with the reasons.
    pub(super) fn stalls(&self) -> BTreeMap<u32, ClientError> {
        let stall = |source: &Source| Some((source.client.shard_number(), source.tail.as_ref()?.stall_reporter()()?));
        self.sources.iter().filter_map(stall).collect()
    }

    /// Returns whether [`next`](Self::next) returns without waiting.
    pub(super) fn is_ready(&self) -> bool {
        let is_waiting = |source: &Source| source.tail.is_some() && source.buffer.is_empty();
        !self.sources.iter().any(is_waiting)
            || self.buffered_bytes >= BUFFERED_BYTES_MAX
            || self.buffered_bytes > 0 && self.waits_until.is_some_and(|until| Instant::now() >= until)
            || self.sources.iter().any(|source| source.error.is_some() && source.buffer.is_empty())
    }

    /// Returns the oldest buffered record, or the error that ended a shard. The other shards continue after an error.
    ///
    /// Cancel safe: records are buffered in `self`.
    pub(super) async fn next(&mut self) -> Option<Result<Item, (u32, ClientError)>> {
        while !self.is_ready() {
            if self.idle_since.take().is_some_and(|since| since.elapsed() >= PAUSE_MIN) {
                self.sources.iter_mut().for_each(|source| source.was_paused = true);
            }
            let deadline = self.waits_until.filter(|until| Instant::now() < *until);
            let round = poll_fn(|context| self.poll_round(context));
            match deadline {
                Some(deadline) => drop(timeout_at(deadline, round).await),
                None => round.await,
            }
            self.idle_since = Some(Instant::now());
        }
        let mut drained = self.sources.iter_mut().filter(|source| source.buffer.is_empty());
        if let Some(failed) = drained.find_map(|source| Some((source.client.shard_number(), source.error.take()?))) {
            return Some(Err(failed));
        }
        let buffers = self.sources.iter_mut().map(|source| &mut source.buffer).filter(|buffer| !buffer.is_empty());
        let item = buffers.min_by_key(|buffer| buffer[0].time)?.pop_front()?;
        self.buffered_bytes -= size(&item);
        Some(Ok(item))
    }

    /// Buffers the records that have arrived from each shard. Is ready if any tail has made progress.
    fn poll_round(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let mut progress = Poll::Pending;
        for source in &mut self.sources {
            let mut bytes = 0;
            while bytes < ROUND_BYTES
                && let Some(tail) = &mut source.tail
                && let Poll::Ready(next) = Pin::new(tail).poll_next(context)
            {
                progress = Poll::Ready(());
                match next {
                    Some(Ok(item)) => {
                        bytes += size(&item);
                        source.buffer.push_back(item);
                        source.was_paused = false;
                    }
                    end => source.end(end.and_then(Result::err)),
                }
            }
            self.buffered_bytes += bytes;
        }
        progress
    }
}

/// The newest records among those offered so far, up to a limit. Each is a time, a shard and an offset.
pub(super) struct Newest {
    limit: u64,
    records: RefCell<BinaryHeap<Reverse<(i64, u32, u64)>>>,
}

impl Newest {
    pub(super) fn new(limit: u64) -> Self {
        Self { limit, records: RefCell::default() }
    }

    /// Offers the last matching records of one shard, and returns the end of that shard.
    pub(super) async fn read(
        &self,
        client: &Client,
        (filter, only): (&TailFrom, &RecordFilter),
        is_omitted: Option<&StreamPredicate<'_>>,
    ) -> Result<u64, ClientError> {
        let OffsetRange { from, end } =
            last::offset_range_without(client, (filter, only), is_omitted, self.limit).await?;
        if from >= end {
            return Ok(end);
        }
        let range = TailFrom { start: Start::Offset(from), until: Some(end), follow: false, ..filter.clone() };
        let mut tail = client.tail_only(range, only.clone());
        while let Some(item) = tail.next().await.transpose()? {
            if !is_omitted.is_some_and(|is_omitted| is_omitted(&item.stored.record.stream)) {
                self.offer(item.time, client.shard_number(), item.offset);
            }
        }
        Ok(end)
    }

    fn offer(&self, time: i64, shard: u32, offset: u64) {
        let mut records = self.records.borrow_mut();
        records.push(Reverse((time, shard, offset)));
        if records.len() as u64 > self.limit {
            records.pop();
        }
    }

    /// Returns `from`, narrowed to the part of the newest records that is in `shard`, which ends at `end`. Returns
    /// `None` if there is nothing to read.
    pub(super) fn narrow(&self, from: &TailFrom, shard: u32, end: u64) -> Option<TailFrom> {
        let records = self.records.borrow();
        let offsets = records.iter().filter(|Reverse((_, of, _))| *of == shard).map(|Reverse((.., offset))| *offset);
        let first = offsets.min().or(from.follow.then_some(end))?;
        Some(TailFrom { start: Start::Offset(first), until: (!from.follow).then_some(end), ..from.clone() })
    }
}

/// Fails if several shards are selected and `from` names an offset.
pub(super) fn check_range(shards: &Shards, from: &TailFrom) -> Result<(), CliError> {
    let position = LogPosition { start: from.start, until: from.until };
    if matches!(from.read, ReadLevel::After(_)) && shards.only().is_none() {
        let hint = "choose it with --shard N or --key KEY, or use --read linear";
        return Err(CliError::new(Exit::Usage, "--read after= needs the one shard that has this offset", hint));
    }
    shards.check_position(position)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn newest_records_are_counted_over_all_shards() {
        let newest = Newest::new(3);
        for (time, shard, offset) in [(10, 1, 0), (30, 1, 1), (30, 1, 2), (20, 2, 7), (40, 2, 8), (5, 3, 0)] {
            newest.offer(time, shard, offset);
        }
        let range = |follow, shard, end| {
            let from = newest.narrow(&TailFrom { follow, ..TailFrom::default() }, shard, end)?;
            Some((from.start, from.until))
        };
        assert_eq!(range(false, 1, 3), Some((Start::Offset(1), Some(3))));
        assert_eq!(range(false, 2, 9), Some((Start::Offset(8), Some(9))));
        assert_eq!(range(false, 3, 1), None);
        assert_eq!(range(true, 3, 1), Some((Start::Offset(1), None)));
    }
}
