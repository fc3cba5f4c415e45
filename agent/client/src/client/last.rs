//! Finds the last N matching records by scanning backwards from the end of the log, in growing steps.
//!
//! Only the offsets of matches are kept in memory, and the scan stops as soon as it has enough.

use crate::client::{Client, ClientError, ReadLevel, RecordFilter, Start, TailFrom};
use crate::mutex::lock;
use quorate_protocol::compaction::ReadGuard;
use quorate_protocol::streams::StreamsRequest;
use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};
use std::pin::Pin;
use std::sync::Mutex;

/// Number of records in the first backward step.
const STEP: u64 = 1_000;
/// Factor by which each step of the backward scan is larger than the previous one. Growing steps keep the number of
/// requests low. In exchange, the scan may read up to about `GROWTH` times as many records as necessary.
const GROWTH: u64 = 4;
/// Maximum step size. It bounds the number of offsets in memory and the duration of one request.
const STEP_MAX: u64 = 1 << 20;

/// A test on the name of a stream.
pub type StreamPredicate<'a> = dyn Fn(&str) -> bool + Sync + 'a;

/// A half-open range of log offsets, `from..end`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OffsetRange {
    /// The first offset.
    pub from: u64,
    /// The offset after the last one.
    pub end: u64,
}

/// Returns the shortest range that ends at the committed end of the log and contains the last `n` records that match
/// `filter` and `only`.
///
/// # Cancel safety
/// Cancel safe: it only reads.
pub async fn offset_range(
    client: &Client,
    (filter, only): (&TailFrom, &RecordFilter),
    n: u64,
) -> Result<OffsetRange, ClientError> {
    offset_range_without(client, (filter, only), None, n).await
}

/// Like [`offset_range`], but does not count the records of the streams for which `is_omitted` returns `true`.
///
/// # Cancel safety
/// Cancel safe: it only reads.
pub async fn offset_range_without(
    client: &Client,
    (filter, only): (&TailFrom, &RecordFilter),
    is_omitted: Option<&StreamPredicate<'_>>,
    n: u64,
) -> Result<OffsetRange, ClientError> {
    let end = end(client, filter.read.resolve(filter.follow)).await?;
    let first = client.status().await?.first;
    let is_filtered = filter.stream.is_some() || filter.key.is_some() || !only.is_all() || client.team().is_some();
    let is_dense = !is_filtered && is_omitted.is_none() && !client.is_compacted();
    if is_dense && (only.includes_internal || !has_internal_records(client, end.saturating_sub(n)).await) {
        return Ok(OffsetRange { from: end.saturating_sub(n).max(first), end });
    }
    let (mut from, mut until, mut remaining, mut step) = (end, end, n, STEP);
    while remaining > 0 && until > first {
        let start = until.saturating_sub(step).max(first);
        let found =
            matches(client, (filter, only), is_omitted, OffsetRange { from: start, end: until }, remaining).await?;
        from = found.front().copied().unwrap_or(from);
        remaining -= found.len() as u64;
        (until, step) = (start, (step * GROWTH).min(STEP_MAX));
    }
    Ok(OffsetRange { from, end })
}

/// Returns whether an internal stream may have a record from the offset `from` on.
async fn has_internal_records(client: &Client, from: u64) -> bool {
    let request = StreamsRequest { prefix: "$".into(), ..StreamsRequest::default() };
    let Ok(streams) = client.streams(&request).await else { return true };
    streams.len() == request.page_size() as usize || streams.iter().any(|stream| !stream.ends_before(from))
}

/// Returns the offset from which the log has `n` records. The future is boxed, because a tail calls this function.
pub(super) fn start_of_last(
    client: Client,
    read: ReadLevel,
    n: u64,
) -> Pin<Box<dyn Future<Output = Result<u64, ClientError>> + Send>> {
    let all = TailFrom { read, ..TailFrom::default() };
    Box::pin(async move { Ok(offset_range(&client, (&all, &RecordFilter::default()), n).await?.from) })
}

/// Returns the client that reads from `start`. The last N records are read by their offsets, but follow no earlier ones.
#[must_use]
pub fn client_for(client: &Client, start: Start) -> Client {
    if matches!(start, Start::BeforeEnd(1..)) { client.guarded(ReadGuard::Fresh) } else { client.clone() }
}

/// Returns the offset after the last committed record, at the consistency level `read`.
///
/// # Cancel safety
/// Cancel safe: it only reads.
pub async fn end(client: &Client, read: ReadLevel) -> Result<u64, ClientError> {
    // An agent that has just started may not have caught up, and would report an outdated end of the log. An agent
    // answers a read that starts at a timestamp only after it has caught up. So first send such a read, with a
    // timestamp that matches no record.
    let future = TailFrom { start: Start::Time(i64::MAX), read, ..TailFrom::default() };
    client.tail(future).next().await.transpose()?;
    let mut end = client.tail(TailFrom { start: Start::End, read, ..TailFrom::default() });
    while end.next().await.transpose()?.is_some() {}
    Ok(end.position().unwrap_or_default())
}

/// Returns the offsets of the last `n` matching records in `offset_range`.
async fn matches(
    client: &Client,
    (filter, only): (&TailFrom, &RecordFilter),
    is_omitted: Option<&StreamPredicate<'_>>,
    offset_range: OffsetRange,
    n: u64,
) -> Result<VecDeque<u64>, ClientError> {
    let start = Start::Offset(offset_range.from);
    let offset_range = TailFrom { start, until: Some(offset_range.end), follow: false, ..filter.clone() };
    let mut tail = client.guarded(ReadGuard::Unchecked).tail_only(offset_range, only.clone());
    let mut last = VecDeque::new();
    while let Some(item) = tail.next().await.transpose()? {
        if is_omitted.is_some_and(|is_omitted| is_omitted(&item.stored.record.stream)) {
            continue;
        }
        if last.len() as u64 == n {
            last.pop_front();
        }
        last.push_back(item.offset);
    }
    Ok(last)
}

/// The newest records among those offered so far, up to a limit. Each is a time, a shard and an offset.
pub struct Newest {
    limit: u64,
    records: Mutex<BinaryHeap<Reverse<(i64, u32, u64)>>>,
}

impl Newest {
    /// Creates an empty set that keeps the newest `limit` records.
    pub fn new(limit: u64) -> Self {
        Self { limit, records: Mutex::default() }
    }

    /// Offers the last matching records of one shard, and returns the end of that shard.
    ///
    /// # Cancel safety
    /// If the future is dropped, only some of the records may have been offered.
    pub async fn read(
        &self,
        client: &Client,
        (filter, only): (&TailFrom, &RecordFilter),
        is_omitted: Option<&StreamPredicate<'_>>,
    ) -> Result<u64, ClientError> {
        let OffsetRange { from, end } = offset_range_without(client, (filter, only), is_omitted, self.limit).await?;
        if from >= end {
            return Ok(end);
        }
        let range = TailFrom { start: Start::Offset(from), until: Some(end), follow: false, ..filter.clone() };
        let mut tail = client.guarded(ReadGuard::Unchecked).tail_only(range, only.clone());
        while let Some(item) = tail.next().await.transpose()? {
            if !is_omitted.is_some_and(|is_omitted| is_omitted(&item.stored.record.stream)) {
                self.offer(item.time, client.shard_number(), item.offset);
            }
        }
        Ok(end)
    }

    fn offer(&self, time: i64, shard: u32, offset: u64) {
        let mut records = lock(&self.records);
        records.push(Reverse((time, shard, offset)));
        if records.len() as u64 > self.limit {
            records.pop();
        }
    }

    /// Returns the offset of the oldest of the newest records that are in `shard`.
    pub fn first_in(&self, shard: u32) -> Option<u64> {
        let records = lock(&self.records);
        let offsets = records.iter().filter(|Reverse((_, of, _))| *of == shard).map(|Reverse((.., offset))| *offset);
        offsets.min()
    }

    /// Returns `from`, narrowed to the part of the newest records that is in `shard`, which ends at `end`. Returns
    /// `None` if there is nothing to read. A compacted shard is always read, because a round may have replaced its part
    /// during the search.
    pub fn narrow(&self, from: &TailFrom, shard: u32, end: u64, is_compacted: bool) -> Option<TailFrom> {
        let first = self.first_in(shard).or((from.follow || is_compacted).then_some(end))?;
        Some(TailFrom { start: Start::Offset(first), until: (!from.follow).then_some(end), ..from.clone() })
    }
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
            let from = newest.narrow(&TailFrom { follow, ..TailFrom::default() }, shard, end, false)?;
            Some((from.start, from.until))
        };
        assert_eq!(range(false, 1, 3), Some((Start::Offset(1), Some(3))));
        assert_eq!(range(false, 2, 9), Some((Start::Offset(8), Some(9))));
        assert_eq!(range(false, 3, 1), None);
        assert_eq!(range(true, 3, 1), Some((Start::Offset(1), None)));
        let compacted = newest.narrow(&TailFrom::default(), 3, 1, true).unwrap();
        assert_eq!((compacted.start, compacted.until), (Start::Offset(1), Some(1)));
    }
}
