//! The replicated state of compaction: the current base, and the round that builds the next.

use super::trim_points::TrimPoint;
use crate::machine::round_step::{Carry, Purged, RoundPlan, Size, TombstoneGroup};
use crate::machine::sections::ExtraSection;
use crate::sizes;
use quorate_protocol::codec;
use quorate_protocol::compaction::{BaseInfo, CompactionStatus};
use quorate_raft::LogIndex;
use quorate_raft::wal::EntryHeader;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// The live records before an offset, and where they are in the log. Without compaction it is empty.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Base {
    /// The round that has built it. The log needs no entry before that round's marker.
    pub plan: RoundPlan,
    /// The offset from which the log has all records.
    pub boundary: u64,
    /// The tombstones that this and all earlier rounds have purged.
    pub purged: Purged,
    /// The offset before which all live records are carried.
    pub(crate) carried_until: u64,
    /// The carried records.
    pub size: Size,
    pub(crate) tombstone_end: u64,
    /// The entry that has made this the current base.
    pub(crate) sealed_at: LogIndex,
    /// The log's first offset at that entry.
    pub(crate) first: u64,
    /// The number of entries with records. Every `1 << seek_shift`-th has a seek point.
    entries: u64,
    seek_shift: u32,
    seek_points: Vec<SeekPoint>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct SeekPoint {
    from: u64,
    time: i64,
    index: LogIndex,
}

impl Base {
    /// Describes the base to a reader of `stream`, or of all streams. `first` is the log's first offset.
    #[must_use]
    pub fn info(&self, first: u64, stream: Option<&str>) -> BaseInfo {
        BaseInfo { first, boundary: self.boundary, purged_end: self.purged.end(stream) }
    }

    /// Returns an entry at or before the one that covers `offset`.
    pub(crate) fn seek(&self, offset: u64) -> LogIndex {
        let before = &self.seek_points[..self.seek_points.partition_point(|point| point.from <= offset)];
        before.last().map_or(self.plan.marker, |point| point.index)
    }

    /// Returns an offset before which all records are older than `time`.
    pub(crate) fn seek_time(&self, time: i64) -> u64 {
        self.seek_points.iter().take_while(|point| point.time < time).last().map_or(0, |point| point.from)
    }

    fn add(&mut self, carry: &Carry, index: LogIndex) {
        self.carried_until = carry.next;
        self.size.records += carry.size.records;
        self.size.bytes += carry.size.bytes;
        self.tombstone_end = self.tombstone_end.max(carry.tombstone_end);
        self.purged.merge(&carry.purged);
        if carry.size.records == 0 {
            return;
        }
        if self.entries.trailing_zeros() >= self.seek_shift {
            self.seek_points.push(SeekPoint { from: carry.from, time: carry.time, index });
        }
        self.entries += 1;
        if self.seek_points.len() > sizes::current().seek_points_max {
            self.seek_points = self.seek_points.iter().step_by(2).copied().collect();
            self.seek_shift += 1;
        }
    }
}

/// A point in the log, with the measures by which a round becomes due.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Progress {
    pub(crate) index: LogIndex,
    pub(crate) offset: u64,
    pub(crate) bytes: u64,
    pub(crate) lease_clock_us: u64,
}

impl From<&TrimPoint> for Progress {
    fn from(point: &TrimPoint) -> Self {
        Self { index: point.index(), offset: point.next_offset, bytes: point.bytes, lease_clock_us: point.running_us }
    }
}

/// The last round that has ended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LastRound {
    number: u64,
    pub(crate) marker: Progress,
    pub(crate) first: u64,
    pub(crate) live: Size,
    time: Option<i64>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct CompactionState {
    pub(crate) base: Arc<Base>,
    /// The unfinished base.
    pub(crate) round: Option<Base>,
    pub(crate) last: LastRound,
    pub(crate) tombstones: Vec<TombstoneGroup>,
    /// The entry of the newest request that no round has covered yet.
    pub(crate) requested: Option<LogIndex>,
    /// If the last round was postponed, the lease clock at which the maximum lag of its records began.
    pub(crate) postponed_since_us: Option<u64>,
}

impl CompactionState {
    pub(crate) fn status(&self) -> CompactionStatus {
        let LastRound { number, live, time, .. } = self.last;
        CompactionStatus {
            boundary: self.base.boundary,
            live_records: live.records,
            live_bytes: live.bytes,
            rounds: number,
            last_round: time,
        }
    }

    /// Returns whether the records before the request in the entry `request` are compacted.
    pub(crate) fn has_covered(&self, request: LogIndex) -> bool {
        self.requested.is_none() || self.base.plan.marker >= request
    }

    /// Returns the entry after which the marker of the next round must lie.
    pub(crate) fn settled_until(&self) -> LogIndex {
        self.base.sealed_at.max(self.last.marker.index)
    }

    /// Returns the disk space that the current or the next round is expected to need.
    pub(crate) fn reserve_bytes(&self) -> u64 {
        self.last.live.bytes.saturating_sub(self.round.as_ref().map_or(0, |round| round.size.bytes))
    }

    /// Returns whether the current or the unfinished base refers to the marker at `index`.
    pub(super) fn needs_marker(&self, index: LogIndex) -> bool {
        self.round.iter().chain([&*self.base]).any(|base| base.plan.marker == index)
    }

    pub(super) fn begin(&mut self, plan: RoundPlan, boundary: u64) {
        if self.round.is_none() && plan.marker > self.settled_until() {
            self.round = Some(Base { plan, boundary, purged: self.base.purged.clone(), ..Base::default() });
        }
    }

    pub(super) fn carry(&mut self, carry: &Carry, index: LogIndex) {
        let continues = |round: &&mut Base| round.plan.marker == carry.marker && round.carried_until == carry.from;
        if let Some(round) = self.round.as_mut().filter(continues) {
            round.add(carry, index);
        }
    }

    pub(super) fn seal(&mut self, marker: Progress, tombstones: Vec<TombstoneGroup>, at: &EntryHeader, first: u64) {
        let is_complete = |round: &mut Base| round.plan.marker == marker.index && round.carried_until == round.boundary;
        let Some(round) = self.round.take_if(is_complete) else { return };
        self.end_round(marker, round.size, at, first);
        self.base = Arc::new(Base { sealed_at: at.index, first, ..round });
        self.tombstones = tombstones;
        self.requested.take_if(|request| *request < marker.index);
    }

    pub(super) fn skip(&mut self, marker: Progress, live: Size, at: &EntryHeader, first: u64) {
        if self.round.take_if(|round| round.plan.marker == marker.index).is_some() {
            self.end_round(marker, live, at, first);
        }
    }

    /// Ends a round without counting it. Only the growth that makes the next one due is measured from its marker.
    pub(super) fn postpone(&mut self, marker: Progress, live: Size, first: u64) {
        if self.round.take_if(|round| round.plan.marker == marker.index).is_some() {
            self.postponed_since_us.get_or_insert(self.last.marker.lease_clock_us);
            self.last = LastRound { marker, first, live, ..self.last };
        }
    }

    fn end_round(&mut self, marker: Progress, live: Size, at: &EntryHeader, first: u64) {
        self.postponed_since_us = None;
        self.last = LastRound { number: self.last.number + 1, marker, first, live, time: Some(at.time.0) };
    }

    /// Forgets what concerns only deleted records, now that the log has the offsets `first..next`.
    pub(super) fn trim(&mut self, first: u64, next: u64) {
        self.round.take_if(|round| round.boundary <= first);
        self.tombstones.retain(|group| group.end > first);
        self.requested.take_if(|_| first >= next);
        if self.last.marker.offset <= first {
            (self.last.live, self.postponed_since_us) = (Size::default(), None);
        }
    }
}

#[derive(Serialize, Deserialize)]
enum Item {
    Base(Base),
    Round(Option<Base>),
    Schedule(LastRound, Vec<TombstoneGroup>, Option<LogIndex>),
}

/// Releases reject an unknown section below 0x8000. They therefore cannot mistake the log for one without a base.
impl ExtraSection<10> for CompactionState {
    fn items(&self) -> usize {
        if *self == Self::default() { 0 } else { 3 }
    }

    fn save<E>(&self, sink: &mut dyn FnMut(&[u8]) -> Result<(), E>) -> Result<(), E> {
        let schedule = Item::Schedule(self.last, self.tombstones.clone(), self.requested);
        let items = [Item::Base(Base::clone(&self.base)), Item::Round(self.round.clone()), schedule];
        items.iter().try_for_each(|item| sink(&codec::encode(item)))
    }

    fn load(&mut self, item: &[u8]) -> Option<()> {
        match codec::decode(item, "state of compaction").ok()? {
            Item::Base(base) => self.base = Arc::new(base),
            Item::Round(round) => self.round = round,
            Item::Schedule(last, tombstones, requested) => {
                (self.last, self.tombstones, self.requested) = (last, tombstones, requested);
            }
        }
        Some(())
    }
}

impl ExtraSection<0x801A> for CompactionState {
    fn items(&self) -> usize {
        usize::from(self.postponed_since_us.is_some())
    }

    fn save<E>(&self, sink: &mut dyn FnMut(&[u8]) -> Result<(), E>) -> Result<(), E> {
        self.postponed_since_us.iter().try_for_each(|since_us| sink(&codec::encode(since_us)))
    }

    fn load(&mut self, item: &[u8]) -> Option<()> {
        self.postponed_since_us = Some(codec::decode(item, "postponed round").ok()?);
        Some(())
    }
}
