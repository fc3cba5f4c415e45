//! Follows the committed records and rounds of a compacted shard.

use super::InvariantChecker;
use super::compaction_model::{CLOCK_PRECISION_US, origin, round_step};
use crate::compaction::position_in;
use crate::machine::round_step::RoundStep;
use crate::sim::invariant::Invariant;
use quorate_protocol::record;
use quorate_raft::LogIndex;
use quorate_raft::wal::Entry;
use std::time::Duration;

impl InvariantChecker {
    /// Follows a committed entry of a compacted shard, and checks that a round respects the minimum lag.
    pub(super) fn check_compaction(&mut self, entry: &Entry, at: u64) {
        let Some(settings) = self.compaction.settings else { return };
        let header = entry.header();
        if header.count > 0 {
            let positions = (header.base_offset..header.next_offset()).map(|offset| position_in(header, offset));
            self.compaction.history.extend(positions.zip(record::decode_batch(&entry.payload()).unwrap_or_default()));
        }
        let boundary_at = |marker: LogIndex| self.ledger[marker.0 as usize - 1].next_offset;
        match round_step(entry) {
            Some(RoundStep::Begin(plan)) => {
                let last = boundary_at(plan.marker) - 1;
                let sent_at = origin(self.compaction.record(last)).and_then(|it| it.split_once('.')?.1.parse().ok());
                let age = Duration::from_micros(at - sent_at.unwrap_or(at) + CLOCK_PRECISION_US);
                self.compaction.begun.entry(plan.marker).or_insert(at);
                self.check(age >= settings.min_lag, Invariant::RoundsWait, || {
                    format!("a round includes the record {last}, which is only {age:?} old")
                });
            }
            Some(RoundStep::Seal { marker, .. }) if boundary_at(marker) <= self.pins.model.lowest() => {
                self.compaction.sealed.insert(marker, boundary_at(marker));
            }
            _ => {}
        }
    }
}
