//! Reads several logs at once, for the tail of a topic, the command line and the gateway.
//!
//! The logs take turns, and each turn yields one [`Batch`]. A log is read again only once its batch was taken and the
//! caller asks for more, so at most one frame of each log is held in memory.
//!
//! A read that has to wait continues in a task of its own, whether or not the caller polls. A connecting tail holds the
//! lock of its shard's session, so one that is not polled would block the client's other requests. Tasks also ensure
//! that an idle or unavailable log delays no other, and that a wake-up polls only the log that has caused it.

mod feed;

pub use feed::{Batch, Turn};

use super::Client;
use super::entries::EntryTail;
use super::error::ClientError;
use super::gaps::{Cursor, whole_stream};
use super::pool::Lane;
use super::retry_state::TailRetryState;
use super::tail::Tail;
use feed::{Feed, GapCheck};
use quorate_protocol::api::{RecordFilter, Start, TailFrom};
use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use tokio::task::{self, JoinError, JoinSet};

/// The tails of several logs. Nothing is read before the first call of [`fill`](Self::fill).
#[derive(Default)]
pub struct Tails {
    logs: Vec<Log>,
    /// The feeds whose last batch was taken. Until its log ends, a feed is either here, in `reads` or in `arrived`.
    idle: Vec<Feed>,
    reads: JoinSet<(Option<Feed>, Batch)>,
    /// The batches in the order of their turns, each with its feed unless it is the last of its log.
    arrived: VecDeque<(Option<Feed>, Batch)>,
}

/// The state of one log that stays available while a task owns its feed.
pub struct Log {
    shard: u32,
    /// The end of the last batch that was taken, or else the start.
    position: Option<u64>,
    retry_state: Arc<TailRetryState>,
    /// The task that has read the log last.
    task: Option<task::Id>,
}

impl std::fmt::Debug for Tails {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_map().entries(self.logs.iter().map(|log| (log.shard, log.position()))).finish()
    }
}

impl Tails {
    /// Adds a log, of which the records that `from` and `filter` select are read. The logs of one `group` share
    /// connections.
    ///
    /// If the log times out after the runtime was blocked, for example by a slow reader of the process's output, it is
    /// read again.
    pub fn add(&mut self, client: &Client, from: TailFrom, filter: &RecordFilter, turn: Turn, group: Option<u64>) {
        let mut entries = EntryTail::new(client.clone(), from, Some(filter.clone()));
        entries.lane = group.map_or(Lane::Readers, Lane::Group);
        self.push(client, Tail::new(entries, filter.clone()), turn, None);
    }

    /// Adds a log that is read from `cursor` on, for a caller that hands out cursors.
    ///
    /// A [gap](super::gaps) is an error, and so is an agent that receives no entries. A search without matches reports
    /// its position in empty batches.
    pub fn add_at(&mut self, client: &Client, from: TailFrom, filter: &RecordFilter, cursor: Cursor) {
        let gap_check = GapCheck { cursor, stream: whole_stream(&from, filter).map(Into::into), until: from.until };
        let tail = client.tail_only(TailFrom { start: Start::Offset(cursor.position), ..from }, filter.clone());
        self.push(client, tail.reporting_promptly(), Turn::Frame, Some(gap_check));
    }

    fn push(&mut self, client: &Client, tail: Tail, turn: Turn, gap_check: Option<GapCheck>) {
        let (log, shard) = (self.logs.len(), client.shard_number());
        // Most readers have one log, and an agent has thousands of them.
        self.logs.reserve_exact(1);
        self.idle.reserve_exact(1);
        self.arrived.reserve_exact(self.logs.len() + 1);
        self.logs.push(Log { shard, position: tail.position(), retry_state: tail.retry_state(), task: None });
        self.idle.push(Feed { log, client: client.clone(), tail, turn, gap_check });
    }

    /// Returns the logs in the order in which they were added.
    #[must_use]
    pub fn logs(&self) -> &[Log] {
        &self.logs
    }

    /// Returns whether a record is buffered.
    pub(super) fn has_records(&self) -> bool {
        self.arrived.iter().any(|(_, batch)| batch.items.len() > 0) || self.idle.iter().any(|feed| feed.tail.is_ready())
    }

    /// Waits until [`take`](Self::take) has a batch, or all logs have ended.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn fill(&mut self) {
        std::future::poll_fn(|context| self.poll_fill(context)).await;
    }

    pub(super) fn poll_fill(&mut self, context: &mut Context<'_>) -> Poll<()> {
        // The logs that have waited get their turns before those that have just had one.
        while let Some(joined) = self.reads.try_join_next() {
            self.accept(joined);
        }
        for feed in self.idle.drain(..) {
            // Records that have already arrived need no task. A task registers its own waker when it first runs.
            let (log, mut read) = (feed.log, Box::pin(feed.read()));
            match read.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
                Poll::Ready(read) => self.arrived.push_back(read),
                Poll::Pending => self.logs[log].task = Some(self.reads.spawn(read).id()),
            }
        }
        assert!(self.reads.len() + self.arrived.len() <= self.logs.len(), "a log has one read or batch at most");
        if self.arrived.is_empty()
            && let Some(joined) = ready!(self.reads.poll_join_next(context))
        {
            self.accept(joined);
            return self.poll_fill(context);
        }
        Poll::Ready(())
    }

    /// Queues the result of a task. One that was stopped with its runtime, or has panicked, ends its log with an error.
    fn accept(&mut self, joined: Result<(Option<Feed>, Batch), JoinError>) {
        self.arrived.push_back(joined.unwrap_or_else(|error| {
            let log = self.logs.iter().position(|log| log.task == Some(error.id())).expect("each task reads a log");
            let error = Some(ClientError::Unreachable { why: error.to_string() });
            (None, Batch { log, end: self.logs[log].position(), error, is_last: true, ..Batch::default() })
        }));
    }

    /// Takes the next batch if it has arrived.
    pub fn take(&mut self) -> Option<Batch> {
        let (feed, batch) = self.arrived.pop_front()?;
        self.logs[batch.log].position = batch.end;
        self.idle.extend(feed);
        Some(batch)
    }
}

impl Log {
    /// Returns the number of the shard, or 0 for the main log.
    #[must_use]
    pub fn shard(&self) -> u32 {
        self.shard
    }

    /// Returns why the log's agent receives no entries, if it is stalled.
    #[must_use]
    pub fn stall(&self) -> Option<ClientError> {
        self.retry_state.stall()
    }

    /// Returns the offset after the batches that were taken, or `None` until the start position is resolved.
    pub(super) fn position(&self) -> Option<u64> {
        self.position.or_else(|| self.retry_state.start())
    }

    pub(super) fn retry_state(&self) -> &TailRetryState {
        &self.retry_state
    }
}
