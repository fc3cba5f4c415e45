//! Applies the steps of compaction, and derives from its base where the log may start on disk.

use super::RetentionState;
use super::compaction::{Base, Progress};
use super::trim_points::{TrimPoint, thin_before};
use crate::machine::round_step::RoundStep;
use quorate_raft::wal::EntryHeader;
use quorate_raft::{LogIndex, mutant};
use std::sync::Arc;

/// The number of markers that follow a round. Each member keeps as many checkpoints, and all must know the new base.
const MARKERS_AFTER_ROUND: usize = 2;

impl RetentionState {
    /// Returns the base of a compacted log, unless all its records are trimmed.
    #[must_use]
    pub fn base(&self) -> Option<&Base> {
        Some(&*self.compaction.base).filter(|base| base.boundary > self.first)
    }

    /// Returns the latest point at which a disk's log may start, or `None` if it needs all entries.
    #[must_use]
    pub fn disk_start(&self) -> Option<&TrimPoint> {
        match self.base() {
            Some(base) if mutant!(BaseTrimmedByOffset) => self.places().rfind(|it| it.next_offset <= base.boundary),
            Some(base) => self.place_at(base.plan.marker),
            // A log that has all its records also keeps its bootstrap entry.
            None => self.begin().filter(|_| self.first > 0),
        }
    }

    /// Returns the latest point from which a log has all readable records. Unlike [`disk_start`](Self::disk_start), it
    /// exists even if no record was deleted: a restored log starts at a checkpoint marker from the beginning.
    pub(crate) fn latest_start(&self) -> Option<&TrimPoint> {
        self.disk_start().or(self.begin())
    }

    /// Returns whether a log that starts after the entry `last_trimmed` has all readable records.
    #[must_use]
    pub fn is_served_from(&self, last_trimmed: LogIndex) -> bool {
        last_trimmed <= self.latest_start().map_or(LogIndex::ZERO, |start| start.before.index)
    }

    /// Returns the last of the markers that the current base needs, once it is applied.
    pub(crate) fn marker_after_round(&self) -> Option<LogIndex> {
        let sealed_at = self.base()?.sealed_at;
        let first = self.trim_points.partition_point(|point| point.index() < sealed_at);
        self.trim_points.get(first + MARKERS_AFTER_ROUND - 1).map(TrimPoint::index)
    }

    pub(crate) fn awaits_markers(&self) -> bool {
        self.base().is_some() && self.marker_after_round().is_none()
    }

    /// Returns the point after the last applied entry.
    pub(crate) fn progress(&self, lease_clock_us: u64) -> Progress {
        Progress {
            index: self.last.position.index.next(),
            offset: self.last.next_offset,
            bytes: self.bytes,
            lease_clock_us,
        }
    }

    /// Returns the size of the entries that a disk needs before the marker at `index`.
    pub(crate) fn bytes_before(&self, index: LogIndex) -> u64 {
        let [start, end] = [self.disk_start(), self.place_at(index)].map(|point| point.map_or(0, |it| it.bytes));
        end.saturating_sub(start) + self.base().map_or(0, |base| base.size.bytes)
    }

    /// Returns the offset from which a pin or a backup needs every record.
    pub(crate) fn protected_from(&self, lowest_pin: u64, lease_clock_us: u64) -> u64 {
        if mutant!(RoundIgnoresPins) {
            return u64::MAX;
        }
        lowest_pin.min(self.held_back(lease_clock_us).unwrap_or(u64::MAX))
    }

    /// Records that the last applied entry requests a round, and returns its index.
    pub(crate) fn request_round(&mut self) -> LogIndex {
        self.compaction.requested = (self.first < self.last.next_offset).then_some(self.last.position.index);
        self.last.position.index
    }

    pub(super) fn apply_round_step(&mut self, header: &EntryHeader, step: RoundStep, lowest_pin: u64) {
        let marker = match &step {
            RoundStep::Begin(plan) => plan.marker,
            RoundStep::Carry(carry) => carry.marker,
            RoundStep::Seal { marker, .. } | RoundStep::Skip { marker, .. } | RoundStep::Postpone { marker, .. } => {
                *marker
            }
        };
        let Some(marker) = self.place_at(marker).map(Progress::from) else { return };
        match step {
            RoundStep::Begin(plan) => self.compaction.begin(plan, marker.offset),
            RoundStep::Carry(carry) => self.compaction.carry(&carry, header.index),
            RoundStep::Skip { live, .. } => self.compaction.skip(marker, live, header, self.first),
            RoundStep::Postpone { live, .. } => self.compaction.postpone(marker, live, self.first),
            // A pin or a backup may have come after the leader proposed the step.
            RoundStep::Seal { .. } if self.protected_from(lowest_pin, self.lease_clock_us) < marker.offset => {}
            RoundStep::Seal { tombstones, .. } => {
                thin_before(Arc::make_mut(&mut self.trim_points), self.compaction.base.plan.marker);
                self.compaction.seal(marker, tombstones, header, self.first);
            }
        }
    }
}
