//! An in-memory cache of the newest entries, which replication and the state machines need right after they are
//! appended.
//!
//! An entry that is not durable yet is never evicted, because it could not be read back from disk.

use quorate_raft::LogIndex;
use quorate_raft::wal::{Entry, EntryHeader};
use std::collections::VecDeque;

/// A contiguous range of entries that ends at the last entry of the log.
#[derive(Debug)]
pub(crate) struct TailCache {
    entries: VecDeque<Entry>,
    bytes: usize,
    bytes_max: usize,
    /// The header of the log's last entry, even if the cache is empty.
    last: Option<EntryHeader>,
}

impl TailCache {
    /// Creates an empty cache for a log whose last entry has the header `last`.
    pub(crate) fn new(last: Option<EntryHeader>, bytes_max: usize) -> Self {
        Self { entries: VecDeque::new(), bytes: 0, bytes_max, last }
    }

    /// Returns the header of the log's last entry.
    pub(crate) fn last(&self) -> Option<&EntryHeader> {
        self.last.as_ref()
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn set_bytes_max(&mut self, bytes_max: usize) {
        self.bytes_max = bytes_max;
    }

    /// Evicts all entries except those above `keep_above`, and frees the space for them.
    pub(crate) fn release(&mut self, keep_above: LogIndex) {
        let bytes_max = std::mem::take(&mut self.bytes_max);
        self.trim(keep_above);
        self.bytes_max = bytes_max;
        self.entries.shrink_to_fit();
    }

    fn first_index(&self) -> Option<u64> {
        self.entries.front().map(|e| e.header().index.0)
    }

    /// Returns the index from which all entries are cached.
    pub(crate) fn start(&self) -> LogIndex {
        let after_last = || self.last.map_or(LogIndex::ZERO, |last| last.index.next());
        self.first_index().map_or_else(after_last, LogIndex)
    }

    /// Returns the entry at `index`, if it is cached.
    pub(crate) fn get(&self, index: LogIndex) -> Option<&Entry> {
        let at = index.0.checked_sub(self.first_index()?)?;
        self.entries.get(usize::try_from(at).ok()?)
    }

    /// Returns the entries from `first` to `last`, if all of them are cached.
    pub(crate) fn range(&self, first: LogIndex, last: LogIndex) -> Option<Vec<Entry>> {
        self.get(last)?;
        (first.0..=last.0).map(|i| self.get(LogIndex(i)).cloned()).collect()
    }

    /// Removes the entry at `from` and all later entries.
    pub(crate) fn truncate(&mut self, from: LogIndex) {
        while let Some(back) = self.entries.back()
            && back.header().index >= from
        {
            self.bytes -= back.bytes().len();
            self.entries.pop_back();
        }
        if let Some(back) = self.entries.back() {
            self.last = Some(*back.header());
        }
    }

    /// Appends an entry. Clears the cache first if the entry is not contiguous with it.
    pub(crate) fn push(&mut self, entry: Entry) {
        if self.entries.back().is_some_and(|back| back.header().index.next() != entry.header().index) {
            self.entries.clear();
            self.bytes = 0;
        }
        self.bytes += entry.bytes().len();
        self.last = Some(*entry.header());
        self.entries.push_back(entry);
    }

    /// Evicts the oldest entries until the cache fits its size limit, but none above `keep_above`.
    pub(crate) fn trim(&mut self, keep_above: LogIndex) {
        while self.bytes > self.bytes_max
            && let Some(front) = self.entries.front()
            && front.header().index <= keep_above
        {
            self.bytes -= front.bytes().len();
            self.entries.pop_front();
        }
    }
}
