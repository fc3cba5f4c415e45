//! Reads several shards at once and merges their records by time, for `tail` and `export`.
//!
//! The records of one shard always stay in order. Between shards the order is best effort. A strict merge would have to
//! stop reading the shards that are ahead, and their unread data would fill the flow-control window of the shared
//! connection and block the shard that the merge waits for.

use super::output::{CliError, Exit};
use super::shards::Shards;
use quorate_client::client::tails::{Tails, Turn};
use quorate_client::client::{Client, ClientError, Item, ReadLevel, RecordFilter, TailFrom};
use quorate_protocol::offsets::LogPosition;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// The size of the buffered records at which the merge stops waiting for a slower shard.
const BUFFERED_BYTES_MAX: usize = 32 << 20;
/// The number of bytes that one round reads from a shard, so that a fast shard does not starve the others.
const ROUND_BYTES: usize = 128 << 10;
/// How long a merge that follows the shards waits at its start, so that their existing records appear in order.
const FOLLOW_DELAY: Duration = Duration::from_millis(300);

/// The merged records of several tails.
pub(crate) struct Merge {
    tails: Tails,
    /// One for each log of `tails`.
    sources: Vec<Source>,
    buffered_bytes: usize,
    /// The time after which the merge does not wait for a shard without records. `None` if all tails have an end.
    waits_until: Option<Instant>,
}

#[derive(Default)]
struct Source {
    buffer: VecDeque<Item>,
    has_ended: bool,
    /// The error that ended the tail. It is returned after the buffered records.
    error: Option<ClientError>,
}

impl Merge {
    /// Merges the records that match `filter` in one range of each shard.
    pub(crate) fn new(ranges: Vec<(Client, TailFrom)>, filter: &RecordFilter) -> Self {
        let waits_until = ranges.iter().any(|(_, from)| from.follow).then(|| Instant::now() + FOLLOW_DELAY);
        let (mut tails, mut sources) = (Tails::default(), Vec::new());
        for (client, from) in ranges {
            tails.add(&client, from, filter, Turn::Bytes(ROUND_BYTES), None);
            sources.push(Source::default());
        }
        Self { tails, sources, buffered_bytes: 0, waits_until }
    }

    /// Returns the shards whose agents receive no entries, with the reasons.
    pub(crate) fn stalls(&self) -> BTreeMap<u32, ClientError> {
        self.tails.logs().iter().filter_map(|log| Some((log.shard(), log.stall()?))).collect()
    }

    /// Returns whether [`next`](Self::next) returns without waiting.
    pub(crate) fn is_ready(&self) -> bool {
        let is_waiting = |source: &Source| !source.has_ended && source.buffer.is_empty();
        !self.sources.iter().any(is_waiting)
            || self.buffered_bytes >= BUFFERED_BYTES_MAX
            || self.buffered_bytes > 0 && self.waits_until.is_some_and(|until| Instant::now() >= until)
            || self.sources.iter().any(|source| source.error.is_some() && source.buffer.is_empty())
    }

    /// Returns the oldest buffered record, or the error that ended a shard. The other shards continue after an error.
    ///
    /// Cancel safe: records are buffered in `self`.
    pub(crate) async fn next(&mut self) -> Option<Result<Item, (u32, ClientError)>> {
        while !self.is_ready() {
            match self.waits_until.filter(|until| Instant::now() < *until) {
                Some(deadline) => drop(timeout_at(deadline, self.tails.fill()).await),
                None => self.tails.fill().await,
            }
            while let Some(batch) = self.tails.take() {
                self.buffered_bytes += batch.items.as_slice().iter().map(Item::size).sum::<usize>();
                let source = &mut self.sources[batch.log];
                source.buffer.extend(batch.items);
                (source.has_ended, source.error) = (batch.is_last, batch.error);
            }
        }
        let mut drained = self.sources.iter_mut().zip(self.tails.logs()).filter(|(source, _)| source.buffer.is_empty());
        if let Some(failed) = drained.find_map(|(source, log)| Some((log.shard(), source.error.take()?))) {
            return Some(Err(failed));
        }
        let buffers = self.sources.iter_mut().map(|source| &mut source.buffer).filter(|buffer| !buffer.is_empty());
        let item = buffers.min_by_key(|buffer| buffer[0].time)?.pop_front()?;
        self.buffered_bytes -= item.size();
        Some(Ok(item))
    }
}

/// Fails if several shards are selected and `from` names an offset.
pub(crate) fn check_range(shards: &Shards, from: &TailFrom) -> Result<(), CliError> {
    let position = LogPosition { start: from.start, until: from.until };
    if matches!(from.read, ReadLevel::After(_)) && shards.only().is_none() {
        let hint = "choose it with --shard N or --key KEY, or omit --read";
        return Err(CliError::new(Exit::Usage, "--read after= needs the one shard that has this offset", hint));
    }
    shards.check_position(position)
}
