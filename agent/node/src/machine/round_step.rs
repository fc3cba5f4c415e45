//! The steps of a round of compaction, as the leader writes them to the log.

use quorate_protocol::wire::found::RecordPosition;
use quorate_raft::LogIndex;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The maximum number of streams whose purged tombstones are tracked one by one.
const PURGED_STREAMS_MAX: usize = 1024;

/// One step. A step that does not continue the current round has no effect.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RoundStep {
    /// Starts a round for the records before a checkpoint marker.
    Begin(RoundPlan),
    /// Adds the live records that follow in the same entry.
    Carry(Carry),
    /// Switches readers to the carried records.
    Seal {
        /// The index of the round's marker.
        marker: LogIndex,
        /// The groups of tombstones whose retention has not ended, oldest first.
        tombstones: Vec<TombstoneGroup>,
    },
    /// Ends a round that would free too little.
    Skip {
        /// The index of the round's marker.
        marker: LogIndex,
        /// What the round would have carried.
        live: Size,
    },
    /// Like `Skip`, but the round has found records to erase, so the maximum lag keeps running. Needs feature level 13.
    #[doc(hidden)]
    Postpone { marker: LogIndex, live: Size },
}

/// What a round compacts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoundPlan {
    /// The index of the marker, which also identifies the round.
    pub marker: LogIndex,
    pub(crate) trigger: Trigger,
    /// The tombstones before this offset have outlived their retention.
    pub(crate) purge_before: u64,
}

impl RoundPlan {
    /// Returns the plan of a round that purges nothing.
    #[must_use]
    pub fn at(marker: LogIndex) -> Self {
        Self { marker, ..Self::default() }
    }
}

/// Why a round was started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Trigger {
    /// An operator has requested it, or the retention of tombstones has ended. Such a round is never skipped.
    #[default]
    Required,
    /// The maximum lag has passed, or the disks are full.
    Overdue,
    /// The log has grown.
    Size,
}

/// Describes the records in one entry of a base.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Carry {
    /// The index of the round's marker.
    pub marker: LogIndex,
    /// The offset at which the previous entry has ended, or 0.
    pub from: u64,
    /// The entry has all live records from `from` to before this offset.
    pub next: u64,
    /// The records in the entry.
    pub size: Size,
    /// The timestamp of the first record.
    pub time: i64,
    /// The offset after the last tombstone in the entry, or 0.
    pub tombstone_end: u64,
    /// The tombstones that were left out.
    pub purged: Purged,
}

impl Carry {
    /// Counts the next record, whose encoding has the length `bytes`.
    pub fn note(&mut self, position: RecordPosition, bytes: usize, is_tombstone: bool) {
        if self.size.records == 0 {
            self.time = position.time;
        }
        if is_tombstone {
            self.tombstone_end = position.offset + 1;
        }
        self.size.records += 1;
        self.size.bytes += bytes as u64;
    }
}

/// An amount of records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Size {
    /// Their number.
    pub records: u64,
    /// The length of their encoding.
    pub bytes: u64,
}

/// The tombstones that began their retention together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TombstoneGroup {
    /// The offset after the last of them.
    pub end: u64,
    /// The lease clock at the end of the round that first carried that one.
    pub since_us: u64,
}

/// The offset after each stream's last purged tombstone.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Purged {
    /// By a hash of the stream's name. Streams with the same hash share an upper bound.
    streams: BTreeMap<u32, u64>,
    /// An upper bound for the streams that are not listed.
    others: u64,
}

impl Purged {
    /// Returns the offset after the last purged tombstone of `stream`, or of any stream.
    #[must_use]
    pub fn end(&self, stream: Option<&str>) -> u64 {
        match stream {
            Some(stream) => self.streams.get(&hash_of(stream)).map_or(self.others, |end| self.others.max(*end)),
            None => self.streams.values().copied().fold(self.others, u64::max),
        }
    }

    pub(crate) fn add(&mut self, stream: &str, end: u64) {
        self.raise(hash_of(stream), end);
    }

    fn raise(&mut self, stream: u32, end: u64) {
        if let Some(known) = self.streams.get_mut(&stream) {
            *known = end.max(*known);
        } else if self.streams.len() < PURGED_STREAMS_MAX {
            self.streams.insert(stream, end);
        } else {
            self.others = self.others.max(end);
        }
    }

    /// Returns the table in which every stream's end is at least `min`, and at most `max`.
    pub(super) fn clamped(&self, min: u64, max: u64) -> Self {
        let streams = self.streams.iter().map(|(stream, end)| (*stream, max.min(*end))).collect();
        Self { streams, others: self.others.max(min).min(max) }
    }

    pub(super) fn merge(&mut self, other: &Self) {
        self.others = self.others.max(other.others);
        other.streams.iter().for_each(|(stream, end)| self.raise(*stream, *end));
    }
}

fn hash_of(stream: &str) -> u32 {
    xxhash_rust::xxh3::xxh3_64(stream.as_bytes()) as u32
}
