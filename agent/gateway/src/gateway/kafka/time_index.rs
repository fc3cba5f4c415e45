//! Searches a partition by its producers' timestamps, which are in no order.
//!
//! A search reads the partition once, and remembers the latest timestamp of each block of records. Later searches read
//! only the block with their answer, and new records.

use super::codec::response::Position;
use super::error::{Error, ErrorCode};
use super::names::READ_TIMEOUT;
use super::partition::Partition;
use super::record::take_timestamp;
use quorate_client::client::{ClientError, ReadLevel, Start, TailFrom};
use std::collections::HashMap;
use std::ops::Range;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout};

/// The size of the records in a block. The index takes 8 KiB for each GiB of them.
const BLOCK_BYTES: usize = 4 << 20;
/// The number of blocks that are read at a time.
const READS_MAX: usize = 8;
/// How long an index is retained without a search.
const UNUSED_MAX: Duration = Duration::from_hours(1);

/// The record that a search looks for.
#[derive(Clone, Copy)]
pub(super) enum Wanted {
    /// The first with at least this timestamp.
    From(i64),
    /// The first with the latest timestamp.
    Latest,
}

struct Block {
    offsets: Range<u64>,
    /// An upper bound, because records may have been deleted since the block was read.
    latest_ms: i64,
    bytes: usize,
}

/// The id of a log, and the streams that are read from it.
type Key = (String, Vec<String>);
/// Consecutive blocks. A search holds the lock.
type Index = Arc<tokio::sync::Mutex<Vec<Block>>>;

/// The indexes of the partitions that were searched lately.
pub(super) struct TimeIndexes {
    indexes: Mutex<HashMap<Key, (Index, Instant)>>,
    reads: Arc<Semaphore>,
}

impl TimeIndexes {
    pub(super) fn new() -> Self {
        Self { indexes: Mutex::default(), reads: Arc::new(Semaphore::new(READS_MAX)) }
    }

    /// Returns the wanted record's position. The result is linearizable.
    ///
    /// # Errors
    /// A long search fails with an error that clients retry, and continues in the background.
    pub(super) async fn search(&self, partition: &Partition, wanted: Wanted) -> Result<Position, Error> {
        let log_id = partition.log.log_id().await.map_err(Error::of_read)?;
        let index = self.index((log_id, partition.streams().map(Into::into).collect()));
        let search = Search { partition: partition.clone(), reads: Arc::clone(&self.reads) };
        let searched = async {
            let mut blocks = index.lock_owned().await;
            tokio::spawn(async move { search.run(&mut blocks, wanted).await }).await
        };
        match timeout(READ_TIMEOUT, searched).await {
            Ok(Ok(found)) => Ok(found.map_err(Error::of_read)?.unwrap_or(Position::NONE)),
            _ => Err(Error::new(ErrorCode::NotLeaderOrFollower, "the timestamps are still being indexed; ask again")),
        }
    }

    fn index(&self, key: Key) -> Index {
        let mut indexes = self.indexes.lock().unwrap_or_else(PoisonError::into_inner);
        let now = Instant::now();
        if !indexes.contains_key(&key) {
            indexes.retain(|_, (_, used_at)| now < *used_at + UNUSED_MAX);
        }
        let (index, used_at) = indexes.entry(key).or_insert_with(|| (Index::default(), now));
        *used_at = now;
        Arc::clone(index)
    }
}

struct Search {
    partition: Partition,
    reads: Arc<Semaphore>,
}

impl Search {
    async fn run(&self, blocks: &mut Vec<Block>, wanted: Wanted) -> Result<Option<Position>, ClientError> {
        let end = self.partition.log.barrier().await?;
        let first = self.partition.first_from(Start::First).await?.map_or(end, |item| item.offset);
        blocks.retain(|block| block.offsets.end > first);
        if let Some(oldest) = blocks.first_mut() {
            oldest.offsets.start = first;
        }
        loop {
            let indexed_end = blocks.last().map_or(first, |block| block.offsets.end);
            let from_ms = match wanted {
                Wanted::From(time_ms) => Some(time_ms),
                // A negative timestamp means that the record has none.
                Wanted::Latest if indexed_end >= end => blocks.iter().map(|block| block.latest_ms.max(0)).max(),
                Wanted::Latest => None,
            };
            if let Some(from_ms) = from_ms
                && let Some(candidate) = blocks.iter_mut().find(|block| block.latest_ms >= from_ms)
            {
                let (current, found) = self.read(candidate.offsets.clone(), Some(from_ms)).await?;
                if found.is_some() {
                    return Ok(found);
                }
                *candidate = current;
            } else if indexed_end < end {
                add(blocks, self.read(indexed_end..end, None).await?.0);
            } else {
                return Ok(None);
            }
        }
    }

    /// Reads `offsets` up to the first record with at least the timestamp `from_ms`, which it returns. Without `from_ms`,
    /// it reads one block.
    async fn read(&self, offsets: Range<u64>, from_ms: Option<i64>) -> Result<(Block, Option<Position>), ClientError> {
        let Partition { log, stream, .. } = &self.partition;
        let _read = self.reads.acquire().await;
        let start = Start::Offset(offsets.start);
        let tailed = self.partition.only_stream().map(Into::into);
        let mut tail = log.tail(TailFrom { start, stream: tailed, read: ReadLevel::Linear, ..TailFrom::default() });
        let mut block = Block { offsets, latest_ms: i64::MIN, bytes: 0 };
        while let Some(mut item) = tail.next().await.transpose()?.filter(|item| item.offset < block.offsets.end) {
            if from_ms.is_none() && block.bytes >= BLOCK_BYTES {
                block.offsets.end = item.offset;
                break;
            }
            block.bytes += item.stored.record.encoded_len();
            if stream.is_none() && item.is_dead_letter() || !self.partition.selects(&item) {
                continue;
            }
            let time_ms = take_timestamp(&mut item, self.partition.traits.keeps_timestamps).ms();
            if from_ms.is_some_and(|from_ms| time_ms >= from_ms) {
                return Ok((block, Some(Position { offset: item.offset as i64, time_ms })));
            }
            block.latest_ms = block.latest_ms.max(time_ms);
        }
        Ok((block, None))
    }
}

/// Appends a block, or extends a small last one, so that frequent searches do not enlarge the index.
fn add(blocks: &mut Vec<Block>, next: Block) {
    let Some(last) = blocks.last_mut().filter(|last| last.bytes < BLOCK_BYTES) else { return blocks.push(next) };
    last.offsets.end = next.offsets.end;
    last.latest_ms = last.latest_ms.max(next.latest_ms);
    last.bytes += next.bytes;
}
