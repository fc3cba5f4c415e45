//! The item type that tails and consumers return.

use super::error::ClientError;
use quorate_protocol::limits::is_reserved_stream;
use quorate_protocol::record::{Stored, dead_letter, decode_batch};
use quorate_raft::wal::Entry;

/// A record read from the log, with its offset and metadata.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Item {
    /// The record's offset in the log.
    pub offset: u64,
    /// The Raft term of the entry that contains the record.
    pub term: u64,
    /// The timestamp of the log entry that contains the record, in microseconds since the Unix epoch.
    pub time: i64,
    /// The record's Lamport time.
    pub lamport: u64,
    /// The number of the shard that the record belongs to, or 0 for the main log.
    pub shard: u32,
    /// If a producer wrote the record: the producer's session id, and the sequence number within that session.
    pub producer: Option<(u64, u64)>,
    /// The record and its sequence number within its stream.
    pub stored: Stored,
}

impl Item {
    /// Returns about how many bytes the item occupies in memory.
    #[doc(hidden)]
    #[must_use]
    pub fn size(&self) -> usize {
        size_of::<Self>() + self.stored.record.encoded_len()
    }

    /// Returns whether the item replaces hidden records. A tail gets such items only on request.
    #[doc(hidden)]
    #[must_use]
    pub fn is_placeholder(&self) -> bool {
        self.stored.seq == 0
    }

    /// Returns whether the item is a dead letter, which only the readers that name its stream process.
    #[doc(hidden)]
    pub fn is_dead_letter(&self) -> bool {
        dead_letter::is_in(&self.stored.record, self.shard)
    }

    /// Returns whether the item belongs to an internal stream, which only the readers that name it get.
    #[doc(hidden)]
    pub fn is_internal(&self) -> bool {
        is_reserved_stream(&self.stored.record.stream)
    }

    /// Decodes the records of an entry.
    pub(crate) fn all_of(entry: &Entry) -> Result<impl Iterator<Item = Self> + use<>, ClientError> {
        let header = *entry.header();
        let corrupt =
            |why: String| ClientError::Corrupt { why: format!("the entry at offset {}: {why}", header.base_offset) };
        let records = decode_batch(&entry.payload()).map_err(|e| corrupt(e.to_string()))?;
        if records.len() != header.count as usize {
            return Err(corrupt("its count of records is wrong".into()));
        }
        let last = u64::from(header.count) - 1;
        let producer = (header.session != 0).then_some((header.session, header.seq));
        Ok((0_u64..).zip(records).map(move |(i, stored)| Self {
            offset: header.base_offset + i,
            term: header.term.0,
            time: header.time.0,
            // The entry header carries the Lamport time of the entry's last record, so count back from it.
            lamport: header.lamport.saturating_sub(last - i),
            shard: header.shard,
            producer,
            stored,
        }))
    }
}
