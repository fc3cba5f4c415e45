//! What each log must contain.

use std::collections::{BTreeMap, BTreeSet};

/// The logs of the cluster. The number is that of the shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Log {
    Main = 0,
    Plain = 1,
    /// Its rounds start when it grows, or on request.
    Compacted = 2,
    /// A compacted shard whose maximum lag is a few seconds.
    ShortLag = 3,
}

impl Log {
    pub(super) const ALL: [Self; 4] = [Self::Main, Self::Plain, Self::Compacted, Self::ShortLag];

    pub(super) fn shard(self) -> u32 {
        self as u32
    }

    pub(super) fn is_compacted(self) -> bool {
        matches!(self, Self::Compacted | Self::ShortLag)
    }
}

/// A record. Its value begins with a number that no other write has. A tombstone has none.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Written {
    pub(super) key: String,
    pub(super) number: Option<u64>,
}

pub(super) type Records = BTreeMap<u64, Written>;

/// The expected state of one log.
#[derive(Clone, Debug, Default)]
pub(super) struct LogModel {
    /// All records of the default stream by offset, also the deleted ones.
    pub(super) records: Records,
    pub(super) first: u64,
    pub(super) next: u64,
    /// A round has covered the records before this offset.
    pub(super) boundary: u64,
    /// The first offset at the time of that round.
    pub(super) first_at_round: u64,
    pub(super) has_age_limit: bool,
    /// The value of a key in the log's key-value store.
    pub(super) stored: Option<u64>,
    /// The position of each consumer.
    pub(super) consumers: BTreeMap<String, u64>,
}

impl LogModel {
    pub(super) fn add(&mut self, offset: u64, record: Written) {
        assert_eq!(self.records.insert(offset, record), None, "two records got the offset {offset}");
        self.next = self.next.max(offset + 1);
    }

    /// Returns the offsets before `end` whose keys have a later record before `end`.
    pub(super) fn replaced_before(&self, end: u64) -> BTreeSet<u64> {
        let mut keys = BTreeSet::new();
        let newest_first = self.records.range(..end).rev();
        newest_first.filter(|(_, record)| !keys.insert(&record.key)).map(|(offset, _)| *offset).collect()
    }

    /// Checks the records that a reader of the whole log got. A round that the model does not know may have run.
    pub(super) fn check(&self, log: Log, read: &Records) -> Result<(), String> {
        let replaced = |end| if log.is_compacted() { self.replaced_before(end) } else { BTreeSet::new() };
        let (optional, compacted) = (replaced(self.next), replaced(self.boundary));
        for (offset, record) in read {
            if *offset < self.first || compacted.contains(offset) || self.records.get(offset) != Some(record) {
                return Err(format!("offset {offset} has {record:?}, which was deleted or never written"));
            }
        }
        let mut retained = self.records.range(self.first..);
        match retained.find(|(offset, _)| !optional.contains(offset) && !read.contains_key(offset)) {
            Some((offset, record)) => Err(format!("{record:?} is missing at offset {offset}")),
            None => Ok(()),
        }
    }

    /// Returns the only values that may stay on a disk, or `None` if deleted records may stay beside retained ones.
    pub(super) fn values_after_erasure(&self, log: Log) -> Option<BTreeSet<u64>> {
        let has_had_round = (self.first_at_round, self.boundary) == (self.first, self.next);
        let is_compact = log == Log::ShortLag || log == Log::Compacted && has_had_round;
        (is_compact || self.first == self.next).then(|| {
            let replaced = self.replaced_before(self.next);
            let live = self.records.range(self.first..).filter(|(offset, _)| !replaced.contains(offset));
            live.filter_map(|(_, record)| record.number).collect()
        })
    }
}

/// Returns the value of the write `number`, which [`numbers_in`] finds.
pub(super) fn value(number: u64, padding: usize) -> String {
    format!("<value {number}>{}", "x".repeat(padding))
}

/// Returns the numbers of the values in `bytes`.
pub(super) fn numbers_in(bytes: &[u8]) -> Vec<u64> {
    let number = |start: usize| {
        let digits = bytes[start..].split(|byte| *byte == b'>').next()?;
        std::str::from_utf8(digits).ok()?.parse().ok()
    };
    memchr::memmem::find_iter(bytes, "<value ").filter_map(|at| number(at + "<value ".len())).collect()
}
