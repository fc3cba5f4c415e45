//! Reads a view's records ahead of the database, in batches of whole log entries, and detects gaps.
//!
//! An entry holds only whole appends, so a batch never splits one.

use super::cursor::Position;
use super::definition::{Definition, Retries};
use super::error::ViewError;
use super::report::Notice;
use quorate_client::client::gaps::{Cursor, Located};
use quorate_client::client::{Item, Start, TailFrom};
use quorate_protocol::api::ReadLevel;
use quorate_protocol::compaction::ReadGuard;
use std::sync::Arc;
use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinHandle;

/// The size of a batch in a view of one log. It is large enough to make the commit a small part of a transaction.
pub(super) const BATCH_BYTES: usize = 8 << 20;

/// The records of consecutive entries. A batch without records only advances the position.
#[derive(Debug)]
pub(super) struct Batch {
    pub(super) items: Vec<Item>,
    /// The position after the batch.
    pub(super) end: Position,
    /// The number of entries that the records come from.
    pub(super) entries: usize,
}

impl Batch {
    /// Returns the offsets of the first and the last record.
    pub(super) fn offsets(&self) -> Option<(u64, u64)> {
        Some((self.items.first()?.offset, self.items.last()?.offset))
    }
}

/// A batch of at most one entry, and the permits that it holds of the read-ahead budget.
type Message = Result<(Batch, u32), ViewError>;

/// The receiving end of a task that reads the log.
pub(super) struct Feed {
    receiver: mpsc::UnboundedReceiver<Message>,
    budget: Arc<Semaphore>,
    /// An error that follows the batch that was returned last.
    error: Option<ViewError>,
    task: JoinHandle<()>,
}

impl Feed {
    /// Reads from `position` to the offset `until`. Without `until`, it follows the log through any outage.
    pub(super) fn start(definition: &Definition, position: Position, until: Option<u64>) -> Self {
        let (sender, receiver) = mpsc::unbounded_channel();
        let budget = Arc::new(Semaphore::new(definition.batch_bytes));
        let reader = Reader { definition: definition.clone(), position, until, sender, budget: Arc::clone(&budget) };
        Self { receiver, budget, error: None, task: tokio::spawn(reader.run()) }
    }

    /// Waits for progress, and returns what has arrived, up to `entries_max` entries. Returns `None` at the end. This
    /// method is cancel safe.
    pub(super) async fn next(&mut self, entries_max: usize) -> Result<Option<Batch>, ViewError> {
        if let Some(error) = self.error.take() {
            return Err(error);
        }
        let Some((mut batch, mut permits)) = self.receiver.recv().await.transpose()? else { return Ok(None) };
        while batch.entries < entries_max
            && let Ok(message) = self.receiver.try_recv()
        {
            match message {
                Ok((mut more, more_permits)) => {
                    batch.items.append(&mut more.items);
                    batch.end = more.end;
                    batch.entries += more.entries;
                    permits += more_permits;
                }
                Err(error) => self.error = Some(error),
            }
        }
        self.budget.add_permits(permits as usize);
        Ok(Some(batch))
    }
}

impl Drop for Feed {
    fn drop(&mut self) {
        self.task.abort();
    }
}

struct Reader {
    definition: Definition,
    position: Position,
    until: Option<u64>,
    sender: mpsc::UnboundedSender<Message>,
    budget: Arc<Semaphore>,
}

impl Reader {
    async fn run(mut self) {
        let mut retries = Retries::default();
        // An earlier feed may have extended the end, and stopped before it.
        let mut is_end_checked = !self.definition.client.is_compacted();
        while !std::mem::replace(&mut is_end_checked, true) || !self.is_done() {
            let result = match self.read().await {
                // A trim has overtaken the tail. The next attempt finds out whether it deleted any of these records.
                Err(ViewError::Client(error)) if self.definition.client.is_trim(&error) => Ok(()),
                Err(error) if self.until.is_none() => retries.after(error, &self.definition).await,
                result => result,
            };
            if let Err(error) = result {
                let _ = self.sender.send(Err(error));
                return;
            }
        }
    }

    fn is_done(&self) -> bool {
        self.until.is_some_and(|until| self.position.offset >= until)
    }

    async fn read(&mut self) -> Result<(), ViewError> {
        let until = self.until.unwrap_or(u64::MAX);
        if self.definition.client.is_compacted() {
            self.resume_in_compacted_shard().await?;
        }
        match locate(&self.definition, self.position).await? {
            Located::Intact(offset) => self.skip_to(offset.min(until)).await,
            Located::Gap(resume) => {
                self.accept_gap(resume.position)?;
                self.send(Vec::new(), position_at(resume, self.position.boundary)).await;
            }
        }
        let (start, stream) = (Start::Offset(self.position.offset), self.definition.stream.clone());
        let from = TailFrom { start, stream: stream.clone(), until: self.until, follow: true, ..TailFrom::default() };
        let tail = self.definition.client.guarded(ReadGuard::Since(self.position.boundary)).records_by_entry(from);
        let mut tail = if self.until.is_none() { tail.persistent() } else { tail };
        if let Some(group) = self.definition.tail_group {
            tail.join_group(group);
        }
        while !self.is_done() {
            let Some(entry) = tail.next_or_progress().await.transpose()? else {
                self.skip_to(tail.position().unwrap_or(0).min(until)).await;
                break;
            };
            let Some((mut items, end)) = entry else {
                self.skip_to(tail.position().unwrap_or(0).min(until)).await;
                continue;
            };
            let offsets = self.position.offset..until;
            items.retain(|item| offsets.contains(&item.offset) && self.definition.selects(item));
            // The read-ahead budget does not count unused capacity.
            items.shrink_to_fit();
            let mut position = self.position;
            for item in items.iter().filter(|_| stream.is_some()) {
                // A record whose number was already applied shows that the stored position is wrong.
                if cursor_at(position).has_gap_before(&self.definition.client, item)
                    || item.stored.seq <= position.number
                {
                    self.accept_gap(item.offset)?;
                }
                position.number = item.stored.seq;
            }
            self.send(items, Position { offset: end.min(until), ..position }).await;
        }
        // Compaction may have replaced some of the records by later ones.
        if self.until.is_some() {
            self.until = Some(until.max(boundary(&self.definition).await?));
        }
        Ok(())
    }

    /// Completes the position with what the table does not store.
    async fn resume_in_compacted_shard(&mut self) -> Result<(), ViewError> {
        let (position, current) = (&mut self.position, boundary(&self.definition).await?);
        // A restored shard may have a lower boundary.
        position.boundary = if position.offset == 0 { current } else { position.boundary.min(current) };
        if let Some(stream) = &self.definition.stream
            && let Some(info) = self.definition.client.read_your_writes().stream_info(stream).await?
            && info.ends_before(position.offset)
        {
            position.number = position.number.max(info.records);
        }
        Ok(())
    }

    /// Fails unless the view may continue at the offset `first`, without the records before it.
    fn accept_gap(&self, first: u64) -> Result<(), ViewError> {
        let offset = self.position.offset;
        if !self.definition.skips_trimmed {
            return Err(ViewError::Trimmed { offset, first });
        }
        (self.definition.notify)(&Notice::Skipped { from: offset, to: first });
        Ok(())
    }

    /// Advances over offsets at which the view has no records.
    async fn skip_to(&mut self, offset: u64) {
        if offset > self.position.offset {
            self.send(Vec::new(), Position { offset, ..self.position }).await;
        }
    }

    async fn send(&mut self, items: Vec<Item>, end: Position) {
        let bytes: usize = items.iter().map(Item::size).sum();
        let permits = (size_of::<Message>() + bytes).min(self.definition.batch_bytes) as u32;
        if let Ok(acquired) = self.budget.acquire_many(permits).await {
            acquired.forget();
        }
        self.position = end;
        let _ = self
            .sender
            .send(Ok((Batch { entries: usize::from(!items.is_empty()), items, end: end.storable() }, permits)));
    }
}

/// Finds the view's next record after `position`.
pub(super) async fn locate(definition: &Definition, position: Position) -> Result<Located, ViewError> {
    let (client, stream) = (definition.client.read_your_writes(), definition.stream.as_deref());
    let end = client.barrier().await?;
    let info = match stream {
        Some(stream) => Some(client.stream_info(stream).await?.unwrap_or_default()),
        None => None,
    };
    if position.offset > end || info.as_ref().is_some_and(|info| info.records < position.number) {
        return Err(ViewError::AheadOfLog { offset: position.offset });
    }
    let client = client.guarded(ReadGuard::Since(position.boundary));
    Ok(cursor_at(position).locate(&client, stream.zip(info.as_ref()), end).await?)
}

/// Returns the offset from which the view's log has all records, which is 0 unless it is compacted.
pub(super) async fn boundary(definition: &Definition) -> Result<u64, ViewError> {
    Ok(definition.client.base_info(definition.stream.as_deref(), ReadLevel::Linear).await?.boundary)
}

/// Converts a view's position. Only a view of one stream may use the sequence number of the result.
fn cursor_at(position: Position) -> Cursor {
    Cursor { position: position.offset, next_seq: Some(position.number + 1) }
}

pub(super) fn position_at(cursor: Cursor, boundary: u64) -> Position {
    Position {
        offset: cursor.position,
        number: cursor.next_seq.map_or(0, |next_seq| next_seq.saturating_sub(1)),
        boundary,
    }
}
