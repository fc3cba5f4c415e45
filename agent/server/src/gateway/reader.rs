//! Reads the selected records of one or more logs from a cursor on, without a gap.
//!
//! Each log is read by a task of its own, so that a busy shard never cancels the requests of another. The tasks also
//! run while the request waits for memory or for its HTTP client. A tail that is connecting holds the lock of its
//! shard's session, so one that is not polled would block the other requests with the same token.

use super::cursor::{Cursor, Position};
use super::problem::Problem;
use super::selection::Selection;
use quorate_client::client::gaps;
use quorate_client::client::{Client, ClientError, Item, ReadLevel, Start, Tail, TailFrom};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

/// The interval at which a search without matches reports its position. It doubles while the position stays the same.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(900);
const PROGRESS_INTERVAL_MAX: Duration = Duration::from_secs(4);
/// How long a reader that waits for new records retries after a failure. Its client can then try another agent.
const FOLLOW_TIMEOUT: Duration = Duration::from_secs(3);

/// Records of the log with the index `log`, and the offset up to which it has no others.
struct Chunk {
    log: usize,
    items: std::vec::IntoIter<Item>,
    end: u64,
}

pub(super) struct Reader {
    /// The position after the last record that was taken.
    cursor: Cursor,
    current: Option<Chunk>,
    chunks: mpsc::Receiver<Result<Chunk, Problem>>,
    _tasks: JoinSet<()>,
}

impl Reader {
    /// Reads each log up to its offset in `ends`, or waits for new records if there are none.
    pub(super) fn start(selection: &Selection, cursor: Cursor, ends: Option<&[u64]>) -> Self {
        let (sender, chunks) = mpsc::channel(1);
        let mut tasks = JoinSet::new();
        for (log, (client, position)) in selection.logs.iter().zip(&cursor.positions).enumerate() {
            let until = ends.map(|ends| ends[log]).into_iter().chain(position.until).min();
            if until.is_some_and(|until| position.next >= until) {
                continue;
            }
            // An agent without the log may read from another one than that which has reported the end.
            let read = ends.map_or(ReadLevel::Committed, |ends| ReadLevel::After(ends[log] - 1));
            let feed = Feed {
                log,
                client: if ends.is_some() { client.clone() } else { client.with_timeout(FOLLOW_TIMEOUT) },
                selection: Selection {
                    logs: Vec::new(),
                    from: TailFrom { until, follow: ends.is_none(), read, ..selection.from.clone() },
                    filter: selection.filter.clone(),
                },
                position: *position,
                chunks: sender.clone(),
            };
            tasks.spawn(feed.run());
        }
        Self { cursor, current: None, chunks, _tasks: tasks }
    }

    pub(super) fn cursor(&self) -> &Cursor {
        &self.cursor
    }

    /// Returns the next record if it has arrived, without moving the cursor.
    pub(super) fn peek(&self) -> Option<&Item> {
        self.current.as_ref()?.items.as_slice().first()
    }

    /// Passes the next record and the cursor behind it to `accept`, and takes the record if that returns `true`.
    pub(super) fn offer(&mut self, accept: impl FnOnce(&Item, &Cursor) -> bool) -> bool {
        let Some((log, item)) = self.current.as_ref().and_then(|it| Some((it.log, it.items.as_slice().first()?)))
        else {
            return false;
        };
        let before = self.cursor.positions[log];
        self.cursor.pass(log, item);
        let is_accepted = accept(item, &self.cursor);
        self.cursor.positions[log] = before;
        is_accepted && self.take().is_some()
    }

    /// Takes the next record if it has arrived, and moves the cursor behind it.
    pub(super) fn take(&mut self) -> Option<Item> {
        let chunk = self.current.as_mut()?;
        let item = chunk.items.next().inspect(|item| self.cursor.pass(chunk.log, item));
        if chunk.items.len() == 0 {
            let position = &mut self.cursor.positions[chunk.log];
            position.next = position.next.max(chunk.end);
            self.current = None;
        }
        item
    }

    /// Waits until a record has arrived or the cursor has moved. Returns `false` at the end. Cancel safe.
    pub(super) async fn fill(&mut self) -> Result<bool, Problem> {
        if self.current.is_none() {
            let Some(chunk) = self.chunks.recv().await.transpose()? else { return Ok(false) };
            self.current = Some(chunk);
            if self.peek().is_none() {
                self.take();
            }
        }
        Ok(true)
    }
}

/// Reads one log.
struct Feed {
    log: usize,
    client: Client,
    selection: Selection,
    position: Position,
    chunks: mpsc::Sender<Result<Chunk, Problem>>,
}

impl Feed {
    async fn run(mut self) {
        let result = loop {
            match self.read().await {
                Err(error) if self.client.is_trim(&error) => match self.skip_trimmed().await {
                    Ok(()) => {}
                    failed => break failed,
                },
                result => break result,
            }
        };
        if let Err(error) = result {
            let (problem, shard) = (Problem::of_read(error), self.client.shard_number());
            let _ = self.chunks.send(Err(if shard > 0 { problem.with("shard", &shard) } else { problem })).await;
        }
    }

    /// Continues after a trim, if that has deleted only records of other streams.
    async fn skip_trimmed(&mut self) -> Result<(), ClientError> {
        let Position { next: position, next_seq, .. } = self.position;
        match (gaps::Cursor { position, next_seq }).check_trim(&self.client, self.selection.whole_stream()).await? {
            (first, true) if first > position => self.position.next = first,
            (first, _) => return Err(ClientError::Trimmed { position, first }),
        }
        Ok(())
    }

    /// Sends chunks until the end, or until the reader is gone.
    async fn read(&mut self) -> Result<(), ClientError> {
        let from = TailFrom { start: Start::Offset(self.position.next), ..self.selection.from.clone() };
        let mut tail = self.client.tail_only(from, self.selection.filter.clone());
        let mut interval = PROGRESS_INTERVAL;
        loop {
            let (mut items, before) = (Vec::new(), self.position.next);
            let result = match tokio::time::timeout(interval, self.take_ready(&mut tail, &mut items)).await {
                Ok(result) => result,
                Err(_) => tail.stall_reporter()().map_or(Ok(true), Err),
            };
            // After a gap, the tail is past a record that was not taken.
            if !matches!(result, Err(ClientError::Trimmed { .. })) {
                let end = self.selection.from.until.filter(|_| result == Ok(false));
                self.position.next = self.position.next.max(end.or(tail.position()).unwrap_or(0));
            }
            let has_moved = self.position.next > before;
            interval = if has_moved { PROGRESS_INTERVAL } else { PROGRESS_INTERVAL_MAX.min(2 * interval) };
            let chunk = Chunk { log: self.log, items: items.into_iter(), end: self.position.next };
            if has_moved && self.chunks.send(Ok(chunk)).await.is_err() || !result? {
                return Ok(());
            }
            // Decode no more records until the reader has taken these.
            drop(self.chunks.reserve().await);
        }
    }

    /// Waits for a record, and moves it to `items` with those that have arrived with it. Returns `false` at the end.
    async fn take_ready(&mut self, tail: &mut Tail, items: &mut Vec<Item>) -> Result<bool, ClientError> {
        while items.is_empty() || tail.is_ready() {
            let Some(item) = tail.next().await.transpose()? else { return Ok(false) };
            if (gaps::Cursor { position: self.position.next, next_seq: self.position.next_seq }).has_gap_before(&item) {
                return Err(ClientError::Trimmed { position: self.position.next, first: item.offset });
            }
            self.position.next = item.offset + 1;
            self.position.next_seq = self.selection.whole_stream().map(|_| item.stored.seq + 1);
            items.push(item);
        }
        Ok(true)
    }
}
