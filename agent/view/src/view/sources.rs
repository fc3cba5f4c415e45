//! The logs that a view reads, and how its stored cursors correspond to them.

use super::cursor::{Cursor, Position};
use super::definition::Definition;
use super::error::ViewError;
use super::report::Notice;
use quorate_client::client::Topic;
use std::sync::Arc;

/// The read-ahead of all shards of a topic together, and the least that one shard gets.
const TOPIC_BATCH_BYTES: usize = 32 << 20;
const SHARD_BATCH_BYTES_MIN: usize = 256 << 10;

/// One log, or the shards of a topic.
pub(super) struct Sources {
    topic: Option<String>,
    /// Never empty.
    pub(super) logs: Vec<Source>,
}

pub(super) struct Source {
    pub(super) log_id: String,
    /// The view's definition with the client of this log.
    pub(super) definition: Definition,
}

impl Sources {
    pub(super) async fn of_log(definition: &Definition) -> Result<Self, ViewError> {
        let (log_id, definition) = definition.bind().await?;
        Ok(Self { topic: None, logs: vec![Source { log_id, definition }] })
    }

    /// Sends no request, so it works while shards are unavailable.
    pub(super) fn of_topic(definition: &Definition, topic: &Topic) -> Self {
        let batch_bytes =
            (TOPIC_BATCH_BYTES / topic.shards().len()).clamp(SHARD_BATCH_BYTES_MIN, definition.batch_bytes);
        let logs = topic.shards().iter().zip(topic.log_ids()).map(|(client, log_id)| {
            let (shard, notify) = (client.shard_number(), Arc::clone(&definition.notify));
            let definition = Definition {
                client: client.clone(),
                shard: Some(shard),
                batch_bytes,
                notify: Arc::new(move |notice| notify(&Notice::Shard { shard, notice: Box::new(notice.clone()) })),
                ..definition.clone()
            };
            Source { log_id, definition }
        });
        Self { topic: Some(topic.name().into()), logs: logs.collect() }
    }

    /// Checks that the `stored` cursors were made for these logs, and returns the position in each. Returns `None` if
    /// the view does not exist.
    pub(super) fn positions(&self, stored: &[Cursor]) -> Result<Option<Vec<Position>>, ViewError> {
        let Some(own) = stored.iter().find(|cursor| cursor.shard.is_none()) else { return Ok(None) };
        let other_topic =
            || ViewError::OtherTopic { stored: own.topic().map(str::to_owned), requested: self.topic.clone() };
        if own.topic() != self.topic.as_deref() {
            return Err(other_topic());
        }
        let position = |Source { log_id, definition }: &Source| {
            // A topic that is created again gets other shard numbers.
            let cursor = stored.iter().find(|cursor| cursor.shard == definition.shard).ok_or_else(other_topic)?;
            match definition.verify(cursor, log_id) {
                Err(error @ ViewError::OtherLog { .. }) => Err(error.in_shard(definition.shard)),
                result => result.map(|()| cursor.position),
            }
        };
        self.logs.iter().map(position).collect::<Result<_, _>>().map(Some)
    }

    /// Returns the cursors for a new set of tables, the view's own first. `positions` has one for each log.
    pub(super) fn new_cursors(&self, positions: &[Position]) -> Result<Vec<Cursor>, ViewError> {
        let first = self.logs[0].definition.new_cursor("", Position::default())?;
        let own = self.topic.as_deref().map(|topic| first.clone().of_topic(topic));
        let of_logs = self.logs.iter().zip(positions).map(|(source, position)| Cursor {
            shard: source.definition.shard,
            log_id: source.log_id.clone(),
            position: *position,
            ..first.clone()
        });
        Ok(own.into_iter().chain(of_logs).collect())
    }
}
