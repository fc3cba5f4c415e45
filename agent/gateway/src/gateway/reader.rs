//! Reads the selected records of one or more logs from a cursor on, without a gap.

use super::cursor::Cursor;
use super::problem::{Problem, ProblemCode};
use super::selection::Selection;
use quorate_client::client::tails::{Batch, Tails};
use quorate_client::client::{Client, Item, ReadLevel, TailFrom, gaps};
use quorate_protocol::compaction::ReadGuard;
use std::time::Duration;

/// How long a reader that waits for new records retries after a failure. Its client can then try another agent.
const FOLLOW_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) struct Reader {
    /// The position after the last record that was taken.
    cursor: Cursor,
    /// The logs that have something to read.
    tails: Tails,
    /// For each log of `tails`, the index of its position in the cursor.
    indexes: Vec<usize>,
    /// What is left of the batch that was taken last.
    batch: Batch,
    is_compacted: bool,
}

impl Reader {
    /// Reads each log up to its offset in `ends`, or waits for new records if there are none.
    pub(super) fn start(selection: &Selection, cursor: Cursor, ends: Option<&[u64]>) -> Self {
        let (mut tails, mut indexes) = (Tails::default(), Vec::new());
        for (log, (client, position)) in selection.logs.iter().zip(&cursor.positions).enumerate() {
            let until = ends.map(|ends| ends[log]).into_iter().chain(position.until).min();
            if until.is_some_and(|until| position.next >= until) {
                continue;
            }
            // An agent without the log may read from another one than that which has reported the end.
            let read = ends.map_or(ReadLevel::Committed, |ends| ReadLevel::After(ends[log] - 1));
            let client = client.guarded(ReadGuard::Since(position.boundary.unwrap_or(0)));
            let client = if ends.is_some() { client } else { client.with_timeout(FOLLOW_TIMEOUT) };
            let from = TailFrom { until, follow: ends.is_none(), read, ..selection.from.clone() };
            let start = gaps::Cursor { position: position.next, next_seq: position.next_seq };
            tails.add_at(&client, from, &selection.filter, start);
            indexes.push(log);
        }
        let is_compacted = selection.logs.iter().any(Client::is_compacted);
        Self { cursor, tails, indexes, batch: Batch::default(), is_compacted }
    }

    pub(super) fn cursor(&self) -> &Cursor {
        &self.cursor
    }

    /// Returns the next record if it has arrived, without moving the cursor.
    pub(super) fn peek(&self) -> Option<&Item> {
        self.batch.items.as_slice().first()
    }

    /// Returns the cursor behind the next record.
    pub(super) fn cursor_after_next(&self) -> Option<Cursor> {
        let mut cursor = self.cursor.clone();
        self.peek().map(|item| cursor.pass(self.indexes[self.batch.log], item)).map(|()| cursor)
    }

    /// Passes the next record and the cursor behind it to `accept`, and takes the record if that returns `true`.
    pub(super) fn offer(&mut self, accept: impl FnOnce(&Item, &Cursor) -> bool) -> bool {
        let Some(item) = self.batch.items.as_slice().first() else { return false };
        let log = self.indexes[self.batch.log];
        let before = self.cursor.positions[log];
        self.cursor.pass(log, item);
        let is_accepted = accept(item, &self.cursor);
        self.cursor.positions[log] = before;
        is_accepted && self.take().is_some()
    }

    /// Takes the next record if it has arrived, and moves the cursor behind it.
    pub(super) fn take(&mut self) -> Option<Item> {
        let log = *self.indexes.get(self.batch.log)?;
        let item = self.batch.items.next().inspect(|item| self.cursor.pass(log, item));
        if self.peek().is_none() {
            let position = &mut self.cursor.positions[log];
            position.next = position.next.max(self.batch.end.unwrap_or(0));
        }
        item
    }

    /// Waits until a record has arrived, the cursor has moved or a log has ended. Returns `false` once all logs have
    /// ended. Cancel safe.
    pub(super) async fn fill(&mut self) -> Result<bool, Problem> {
        if self.peek().is_none() && self.batch.error.is_none() {
            // The buffer of the last batch may be large, and the wait long.
            self.batch.items = Default::default();
            self.tails.fill().await;
            let Some(batch) = self.tails.take() else { return Ok(false) };
            self.batch = batch;
            if self.peek().is_none() {
                self.take();
            }
        }
        let Some(error) = self.batch.error.take_if(|_| self.batch.items.len() == 0) else { return Ok(true) };
        let (mut problem, shard) = (Problem::of_read(error), self.tails.logs()[self.batch.log].shard());
        // A trim deletes tombstones too.
        if self.is_compacted && problem.code() == ProblemCode::Trimmed {
            problem = problem.missing_tombstones();
        }
        Err(if shard > 0 { problem.with("shard", &shard) } else { problem })
    }
}
