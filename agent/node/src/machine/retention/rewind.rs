//! Adapts the retention state to a log whose readable entries a recovery copies into a new one.

use super::RetentionState;
use super::compaction::Base;
use quorate_raft::wal::{EntryHeader, Start};
use std::sync::Arc;

impl RetentionState {
    /// Moves to the position before the entry `next`, whose predecessors are lost.
    pub(in crate::machine) fn skip_to(&mut self, next: &EntryHeader) {
        self.last.position.index = next.index.prev();
        self.last.next_offset = next.base_offset;
    }

    /// Prepares for a new log that begins at `start` without a base, and deletes the records before `first`.
    ///
    /// Tombstones before `purged_end` count as purged in all streams.
    pub fn rewind(&mut self, start: Start, first: u64, purged_end: u64) {
        if first > self.first {
            self.deletions.unreported.get_or_insert(self.first);
            self.first = first;
        }
        // The earlier points still show the ages of offsets.
        Arc::make_mut(&mut self.trim_points).retain(|point| point.next_offset < start.next_offset);
        // No backup of the old log can continue, and its hold would keep the new base from being sealed.
        self.holds.clear();
        let mut base = Base::default();
        base.purged = self.compaction.base.purged.clamped(purged_end, start.next_offset);
        self.compaction.base = Arc::new(base);
        self.compaction.round = None;
        self.compaction.tombstones.clear();
        self.last = start;
    }

    /// Makes a round due, as an operator's request does.
    pub fn compact_soon(&mut self) {
        self.request_round();
    }
}
