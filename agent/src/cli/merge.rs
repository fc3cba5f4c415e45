//! Reads several shards at once and merges their records by time, for `tail` and `export`.
//!
//! The records of one shard always stay in order. Between shards the order is best effort. A strict merge would have to
//! stop reading the shards that are ahead, and their unread data would fill the flow-control window of the shared
//! connection and block the shard that the merge waits for.

use super::output::{CliError, Exit};
use super::shards::Shards;
use futures_core::Stream;
use quorate_client::client::{Client, ClientError, Item, ReadLevel, RecordFilter, Start, Tail, TailFrom};
use quorate_protocol::offsets::LogPosition;
use std::collections::{BTreeMap, VecDeque};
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

/// Fails if several shards are selected and `from` names an offset.
pub(super) fn check_range(shards: &Shards, from: &TailFrom) -> Result<(), CliError> {
    let position = LogPosition { start: from.start, until: from.until };
    if matches!(from.read, ReadLevel::After(_)) && shards.only().is_none() {
        let hint = "choose it with --shard N or --key KEY, or use --read linear";
        return Err(CliError::new(Exit::Usage, "--read after= needs the one shard that has this offset", hint));
    }
    shards.check_position(position)
}
