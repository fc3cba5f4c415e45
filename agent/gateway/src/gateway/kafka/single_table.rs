//! Keeps a team from reading two streams of a compacted partition as one.
//!
//! Equal keys in different streams are different keys, so each stream has its own last record and its own tombstones.
//! A consumer would build another table from them before a round of compaction than after it.

use super::error::{Error, ErrorCode};
use super::partition::Partition;

/// The only stream that has had records so far, of the two that a team may read.
pub(super) struct SingleTable<'a> {
    topic: &'a str,
    stream: Option<String>,
}

impl<'a> SingleTable<'a> {
    /// Returns the check for `partition` of `topic`, if that needs one. Fails if both streams have had records.
    pub(super) async fn of(partition: &Partition, topic: &'a str) -> Result<Option<Self>, Error> {
        if !partition.adds_default || !partition.log.is_compacted() {
            return Ok(None);
        }
        let mut table = Self { topic, stream: None };
        for stream in partition.streams() {
            if partition.log.stream_info(stream).await.map_err(Error::of_read)?.is_some() {
                table.admit(stream)?;
            }
        }
        Ok(Some(table))
    }

    /// Records that `stream` has a record. Fails if the other stream has had one too.
    pub(super) fn admit(&mut self, stream: &str) -> Result<(), Error> {
        let known = self.stream.get_or_insert_with(|| stream.into());
        if known == stream {
            return Ok(());
        }
        let why = format!(
            "the compacted topic {} has records in both {known} and {stream}, whose keys do not replace each other; \
             use a topic for each, or remove the team's grant for the stream default",
            self.topic
        );
        Err(Error::new(ErrorCode::PolicyViolation, why))
    }
}
