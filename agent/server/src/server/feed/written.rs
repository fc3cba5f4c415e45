//! The entries that the node has written to the log, but that are not readable yet.

use quorate_raft::LogIndex;
use quorate_raft::wal::{Batch, Entry};
use std::collections::VecDeque;
use std::ops::Range;

/// The limit on their size: four of the largest entries. It is exceeded only while this member catches up.
const BYTES_MAX: usize = 32 << 20;

/// The newest entries with records, in log order.
#[derive(Debug, Default)]
pub(super) struct Written {
    entries: VecDeque<Entry>,
    bytes: usize,
}

impl Written {
    /// Changes the entries as the write `batch` changes the log.
    pub(super) fn apply(&mut self, batch: &Batch) {
        let is_truncated = |entry: &Entry| batch.truncate_from.is_some_and(|from| entry.header().index >= from);
        while self.entries.back().is_some_and(is_truncated) {
            self.bytes -= self.entries.pop_back().map_or(0, |entry| entry.bytes().len());
        }
        for entry in batch.append.iter().filter(|entry| entry.header().count > 0) {
            self.bytes += entry.bytes().len();
            self.entries.push_back(entry.clone());
        }
        while self.bytes > BYTES_MAX {
            self.pop();
        }
    }

    pub(super) fn clear(&mut self) {
        *self = Self::default();
    }

    fn pop(&mut self) -> Option<Entry> {
        self.entries.pop_front().inspect(|entry| self.bytes -= entry.bytes().len())
    }

    /// Removes the entries up to the index `last`. Returns them unless they lack some of the records in `offsets`.
    pub(super) fn take(&mut self, offsets: Range<u64>, last: LogIndex) -> Option<Vec<Entry>> {
        let mut taken = Vec::new();
        let mut next = offsets.start;
        while self.entries.front().is_some_and(|entry| entry.header().index <= last) {
            if let Some(entry) = self.pop().filter(|entry| entry.header().base_offset == next) {
                next = entry.header().next_offset();
                taken.push(entry);
            }
        }
        (next == offsets.end).then_some(taken)
    }
}
