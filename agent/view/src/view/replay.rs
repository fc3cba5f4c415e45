//! Replays a view's logs into separate tables, and then compares them with the live tables or replaces those.
//!
//! Both operations first catch up without disturbing the running view. They then freeze the live cursors, and apply only
//! the few records that have arrived in the meantime. The shards of a topic are replayed one after the other.

use super::cursor::Position;
use super::database::{Purpose, Scratch};
use super::definition::{Definition, Retries};
use super::error::ViewError;
use super::feed::{Feed, boundary};
use super::report::{Notice, TableComparison};
use super::sources::{Source, Sources};
use quorate_protocol::limits::check_readable_stream;
use std::pin::pin;
use std::time::Duration;

/// How long to wait for the deletion of the replay's tables. If it fails, the next replay deletes them.
const DISCARD_TIMEOUT: Duration = Duration::from_secs(10);

/// The result of a check or a rebuild.
pub(super) struct Replayed {
    /// One for each source.
    pub(super) positions: Vec<Position>,
    /// Empty after a rebuild.
    pub(super) tables: Vec<TableComparison>,
}

/// Checks or rebuilds a view. Returns `None` if `stop` resolves first.
pub(super) async fn replay(
    definition: &Definition,
    sources: impl Future<Output = Result<Sources, ViewError>>,
    purpose: Purpose,
    stop: impl Future<Output = ()>,
) -> Result<Option<Replayed>, ViewError> {
    definition.stream.as_deref().map_or(Ok(()), check_readable_stream)?;
    let mut scratch = None;
    let result = tokio::select! {
        result = async { attempt_until_done(definition, sources.await?, purpose, &mut scratch).await } => result.map(Some),
        () = pin!(stop) => Ok(None),
    };
    if let Some(mut scratch) = scratch {
        let _ = tokio::time::timeout(DISCARD_TIMEOUT, scratch.discard()).await;
    }
    result
}

/// Starts again with new tables whenever the database connection fails. The current tables are in `slot`.
async fn attempt_until_done(
    definition: &Definition,
    mut sources: Sources,
    purpose: Purpose,
    slot: &mut Option<Box<dyn Scratch>>,
) -> Result<Replayed, ViewError> {
    let stored = definition.connect().await?.cursors().await?;
    let includes_internal = stored.iter().any(|cursor| cursor.includes_internal);
    sources.logs.iter_mut().for_each(|source| source.definition.includes_internal = includes_internal);
    check_compaction(definition, &sources, purpose).await?;
    let checked = match purpose {
        Purpose::Check => {
            sources.logs.iter_mut().for_each(|source| source.definition.skips_trimmed = false);
            Some(sources.positions(&stored)?.ok_or(ViewError::NotFound)?)
        }
        Purpose::Rebuild | Purpose::Trial => None,
    };
    let mut retries = Retries::default();
    loop {
        let attempt = async {
            let scratch = slot.insert(definition.database.0.scratch(&definition.name, purpose).await?);
            let positions = vec![Position::default(); sources.logs.len()];
            let replay = Replay { sources: &sources, scratch: &mut **scratch, positions };
            match &checked {
                Some(reached) => replay.check(reached).await,
                None => replay.rebuild().await,
            }
        };
        match attempt.await {
            Err(error @ ViewError::Unavailable { .. }) => {
                *slot = None;
                retries.after(error, definition).await?;
            }
            result => return result,
        }
    }
}

/// Warns if compaction has deleted records that the live view may have applied. Its default table cannot be checked then.
async fn check_compaction(definition: &Definition, sources: &Sources, purpose: Purpose) -> Result<(), ViewError> {
    for source in &sources.logs {
        if boundary(&source.definition).await? == 0 {
            continue;
        }
        if matches!(purpose, Purpose::Check) && definition.database.0.has_default_table() {
            return Err(ViewError::invalid(
                "the table cannot be checked, because compaction has deleted some of its records; use a mapping that keeps one row for each key",
            ));
        }
        let text = "only the last record of each key is replayed, so tables that count or list older ones will differ";
        (definition.notify)(&Notice::Warning { code: "view_compacted", text: text.into() });
        break;
    }
    Ok(())
}

struct Replay<'a> {
    sources: &'a Sources,
    scratch: &'a mut dyn Scratch,
    /// One for each source.
    positions: Vec<Position>,
}

impl Replay<'_> {
    /// Compares the live tables with the logs. The live view has reached the positions `reached`.
    async fn check(mut self, reached: &[Position]) -> Result<Replayed, ViewError> {
        for (index, &Position { offset, .. }) in reached.iter().enumerate() {
            if offset > self.end_of(index).await? {
                return Err(ViewError::AheadOfLog { offset }.in_shard(self.sources.logs[index].definition.shard));
            }
            self.apply_until(index, offset).await?;
        }
        let live = self.sources.positions(&self.scratch.freeze().await?)?.ok_or(ViewError::Rebuilt)?;
        for (index, position) in live.iter().enumerate() {
            if position.offset < reached[index].offset {
                return Err(ViewError::Rebuilt);
            }
            self.apply_until(index, position.offset).await?;
            if self.positions[index].offset > position.offset {
                let what = "compaction has passed the view, so its state cannot be replayed; let it catch up first";
                return Err(ViewError::invalid(what).in_shard(self.sources.logs[index].definition.shard));
            }
        }
        Ok(Replayed { positions: live, tables: self.scratch.compare().await? })
    }

    async fn rebuild(mut self) -> Result<Replayed, ViewError> {
        // The second pass applies what was appended during the first, so that the lock is short.
        self.apply_until_end().await?;
        self.apply_until_end().await?;
        self.scratch.freeze().await?;
        // The live view cannot advance any more, so after this pass no reader sees the tables move backward.
        self.apply_until_end().await?;
        self.scratch.swap(self.sources.new_cursors(&self.positions)?).await?;
        for (Source { definition, .. }, position) in self.sources.logs.iter().zip(&self.positions) {
            if definition.pins {
                definition.pin(position.offset).await.map_err(|e| ViewError::from(e).in_shard(definition.shard))?;
            }
        }
        Ok(Replayed { positions: self.positions, tables: Vec::new() })
    }

    async fn end_of(&mut self, index: usize) -> Result<u64, ViewError> {
        let definition = &self.sources.logs[index].definition;
        definition.client.barrier().await.map_err(|error| ViewError::from(error).in_shard(definition.shard))
    }

    async fn apply_until_end(&mut self) -> Result<(), ViewError> {
        for index in 0..self.positions.len() {
            let end = self.end_of(index).await?;
            self.apply_until(index, end).await?;
        }
        Ok(())
    }

    async fn apply_until(&mut self, index: usize, until: u64) -> Result<(), ViewError> {
        let definition = &self.sources.logs[index].definition;
        let explain = |error| match error {
            ViewError::Trimmed { first, .. } => ViewError::Incomplete { first }.in_shard(definition.shard),
            error => error.in_shard(definition.shard),
        };
        let mut feed = Feed::start(definition, self.positions[index], Some(until));
        while let Some(batch) = feed.next(usize::MAX).await.map_err(explain)? {
            if let offsets @ Some(_) = batch.offsets() {
                self.scratch.apply(batch.items).await.map_err(|failure| explain(failure.in_batch(offsets)))?;
                definition.report_warnings();
            }
            self.positions[index] = batch.end;
        }
        Ok(())
    }
}
