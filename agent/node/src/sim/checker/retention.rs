//! Checks retention: the log may delete only the records that operators have allowed it to delete.

use super::InvariantChecker;
use crate::machine::checkpoint_marker::CheckpointMarker;
use crate::machine::internal_command::{self, InternalCommand};
use crate::sim::client::OperationKind;
use crate::sim::invariant::Invariant;
use quorate_raft::wal::{Entry, EntryKind};

/// The true age of a record may be short of an age limit by one in this many parts, because it is measured from the
/// record's commit, and the lease clock advances in ticks.
const AGE_ERROR_PARTS: u64 = 50;

impl InvariantChecker {
    /// Returns the first offset, the timestamp and the true time of the commit of each entry with records.
    #[cfg(test)]
    pub(in crate::sim) fn record_times(&self) -> impl Iterator<Item = (u64, quorate_raft::Wall, u64)> {
        let with_records = self.ledger.windows(2).filter(|pair| pair[0].next_offset < pair[1].next_offset);
        with_records.map(|pair| (pair[0].next_offset, pair[1].time, pair[1].at))
    }

    /// Returns the first readable offset according to the committed entries.
    pub(in crate::sim) fn first_offset(&self) -> u64 {
        self.retention.first
    }

    /// Records an operator's trim request or retention policy.
    pub(in crate::sim) fn on_request(&mut self, kind: OperationKind) {
        match kind {
            OperationKind::Trim { before } => self.retention.trimmed_to = self.retention.trimmed_to.max(before),
            OperationKind::SetRetention { policy } => {
                let least = |known: Option<u64>, new: Option<u64>| known.into_iter().chain(new).min();
                self.retention.records_min = least(self.retention.records_min, policy.records);
                self.retention.bytes_min = least(self.retention.bytes_min, policy.bytes);
                self.retention.age_us_min = least(self.retention.age_us_min, policy.age_us);
            }
            _ => {}
        }
    }

    /// Checks that a committed entry deletes only records that an operator asked to delete.
    pub(super) fn check_deletion(&mut self, entry: &Entry, at: u64) {
        let Some(first_offset) = first_set_by(entry) else { return };
        let next = entry.header().next_offset();
        let by_policy = self.retention.records_min.map_or(0, |least| next.saturating_sub(least));
        let written = self.ledger.last().map_or(0, |last| last.bytes);
        let by_bytes = self.retention.bytes_min.map_or(0, |least| {
            let expired = self.ledger.partition_point(|committed| written - committed.bytes >= least);
            expired.checked_sub(1).map_or(0, |last| self.ledger[last].next_offset)
        });
        let by_age = self.retention.age_us_min.map_or(0, |least| {
            let cutoff = entry.header().time.0.saturating_sub_unsigned(least);
            // Timestamps can stall or lie in the future, so a record may also expire by its true age.
            let is_old = |committed_at: u64| at - committed_at >= least - least / AGE_ERROR_PARTS;
            let expired = self.ledger.partition_point(|committed| committed.time.0 <= cutoff || is_old(committed.at));
            expired.checked_sub(1).map_or(0, |last| self.ledger[last].next_offset)
        });
        let allowed = self.retention.trimmed_to.max(by_policy).max(by_bytes).max(by_age);
        self.check(first_offset <= allowed && first_offset >= self.retention.first, Invariant::KeptStays, || {
            format!(
                "entry {} makes {first_offset} the first offset, but operators allowed at most {allowed}",
                entry.header().index
            )
        });
        let lowest_pin = self.pins.model.lowest();
        self.pins.trims_clamped += u64::from(lowest_pin < first_offset);
        self.retention.first = first_offset.min(lowest_pin);
    }
}

/// Returns the first readable offset that `entry` sets, if any. Two kinds of entries can delete old records in this
/// way: a checkpoint marker (an entry at which members save a checkpoint), and an internal command.
fn first_set_by(entry: &Entry) -> Option<u64> {
    match entry.header().kind {
        EntryKind::Configuration => CheckpointMarker::of(&entry.payload()).ok()??.first,
        EntryKind::Normal if entry.header().count == 0 => {
            let (_, requests) = internal_command::decode(&entry.payload()).ok()?;
            requests
                .iter()
                .find_map(|request| if let InternalCommand::Expire(first) = request { Some(*first) } else { None })
        }
        _ => None,
    }
}
