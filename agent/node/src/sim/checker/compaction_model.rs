//! The whole history of a compacted shard, with which its bases are compared.

use crate::machine::internal_command::{self, InternalCommand};
use crate::machine::retention::Base;
use crate::machine::round_step::RoundStep;
use crate::sim::invariant::Invariant;
use crate::sim::plan::MS;
use quorate_protocol::compaction::Compaction;
use quorate_protocol::record::{Record, Stored};
use quorate_protocol::wire::found::RecordPosition;
use quorate_raft::LogIndex;
use quorate_raft::wal::{Entry, EntryKind};
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

/// The header with a record's number and the time at which it was sent, as `NUMBER.TIME`. A tombstone has no value
/// that could hold them.
pub(in crate::sim) const ORIGIN_HEADER: &str = "origin";
/// By how much a reading of the lease clock may be old.
pub(super) const CLOCK_PRECISION_US: u64 = 100 * MS;

pub(in crate::sim) type PlacedRecord = (RecordPosition, Stored);
/// The offset of the last record of each stream and key.
pub(in crate::sim) type Table = BTreeMap<(String, String), u64>;

#[derive(Debug, Default)]
pub(in crate::sim) struct CompactionModel {
    /// `None` for a log without compaction.
    pub(in crate::sim) settings: Option<Compaction>,
    /// All committed records.
    pub(in crate::sim) history: Vec<PlacedRecord>,
    /// The time at which each round began, by its marker.
    pub(super) begun: BTreeMap<LogIndex, u64>,
    /// The boundary of each round that was sealed while no pin preceded it, by its marker.
    pub(super) sealed: BTreeMap<LogIndex, u64>,
}

impl CompactionModel {
    /// Returns the last record of each key among `offsets`, which may be a tombstone.
    pub(in crate::sim) fn last_records(&self, offsets: Range<u64>) -> Table {
        offsets.map(|offset| (key_of(self.record(offset)), offset)).collect()
    }

    pub(in crate::sim) fn record(&self, offset: u64) -> &Record {
        &self.history[offset as usize].1.record
    }

    /// Returns the offset after the last record of `stream` before `until` that no round may have deleted.
    pub(super) fn end_of_needed(&self, stream: &str, until: u64) -> u64 {
        let boundary = self.sealed.values().copied().max().unwrap_or(0);
        let live =
            self.last_records(0..boundary).into_values().filter(|it| self.record(*it).effective_value().is_some());
        let needed = live.chain(boundary..until).filter(|it| *it < until && self.record(*it).stream == stream);
        needed.max().map_or(0, |last| last + 1)
    }

    /// Returns whether a base has replaced all entries up to `last`.
    pub(in crate::sim) fn has_replaced(&self, last: LogIndex) -> bool {
        self.sealed.keys().any(|marker| *marker > last)
    }

    /// Returns whether the round of `base` was allowed to leave out the tombstone at `offset`.
    fn may_purge(&self, base: &Base, offset: u64) -> bool {
        let Some((first_round, _)) = self.sealed.iter().find(|(_, boundary)| **boundary > offset) else { return false };
        let kept_us = self.begun[&base.plan.marker] - self.begun[first_round] + CLOCK_PRECISION_US;
        let stream = &self.record(offset).stream;
        *first_round < base.plan.marker
            && self.settings.is_some_and(|it| Duration::from_micros(kept_us) >= it.tombstone_retention)
            && self.history[offset as usize + 1..].iter().any(|(_, later)| later.record.stream == *stream)
    }

    /// Compares the `records` that a replica has read from `base`, beginning at the offset `first`, with the history.
    pub(in crate::sim) fn check_base(
        &self,
        base: &Base,
        first: u64,
        records: &[PlacedRecord],
    ) -> Result<(), (Invariant, String)> {
        if self.sealed.get(&base.plan.marker) != Some(&base.boundary) {
            return Err((Invariant::RoundsWait, format!("its boundary {} has passed a pin", base.boundary)));
        }
        let offsets: Vec<u64> = records.iter().map(|(position, _)| position.offset).collect();
        let changed = records.iter().find(|it| self.history.get(it.0.offset as usize) != Some(it));
        if changed.is_some() || !offsets.is_sorted_by(|a, b| a < b) {
            return Err((Invariant::CarriedUnchanged, format!("it has {changed:?} among the offsets {offsets:?}")));
        }
        let live = self.last_records(first..base.boundary);
        if let Some(dead) = offsets.iter().find(|it| live.get(&key_of(self.record(**it))) != Some(it)) {
            return Err((Invariant::BaseTrue, format!("it has the replaced record {dead}")));
        }
        for offset in live.into_values().filter(|offset| !offsets.contains(offset)) {
            let record = self.record(offset);
            if record.effective_value().is_some() || base.purged.end(Some(&record.stream)) <= offset {
                return Err((Invariant::BaseTrue, format!("it lacks the live record {offset}")));
            }
            if !self.may_purge(base, offset) {
                return Err((Invariant::RoundsWait, format!("the tombstone {offset} was purged too early")));
            }
        }
        Ok(())
    }
}

/// Returns the step of a round that `entry` has, if any.
pub(in crate::sim) fn round_step(entry: &Entry) -> Option<RoundStep> {
    if entry.header().kind != EntryKind::Normal || entry.header().count > 0 {
        return None;
    }
    match internal_command::decode(&entry.payload()).ok()?.1.pop()? {
        InternalCommand::Round(step) => Some(step),
        _ => None,
    }
}

pub(super) fn origin(record: &Record) -> Option<&str> {
    record.headers.iter().find(|(name, _)| name == ORIGIN_HEADER).map(|(_, value)| value.as_str())
}

pub(in crate::sim) fn key_of(record: &Record) -> (String, String) {
    (record.stream.clone(), record.key.clone())
}
