//! The retention state machine: the policy, the first readable offset, and the points at which the log can be trimmed.
//!
//! It deletes nothing itself. Every member computes the same state and trims its own disk accordingly.
//!
//! The log can be trimmed directly before a checkpoint marker, an entry at which every member takes a checkpoint, and at
//! the ends of segments that members have requested.
//! Elapsed time is measured on the lease clock, which advances only while the log has a leader.

mod age;
mod compaction;
mod deletion_query;
mod deletions;
mod rewind;
mod rounds;
mod timeline;
mod trim_points;

pub use compaction::Base;
use compaction::CompactionState;
pub(crate) use compaction::Progress;
use deletions::Deletions;
pub(super) use timeline::Span;
pub use trim_points::TrimPoint;

use super::checkpoint_marker::CheckpointMarker;
use super::internal_command::{self, Hold, InternalCommand, StreamRetention};
use super::sections;
use super::traits::{ApplyContext, Machine};
use quorate_protocol::codec;
use quorate_protocol::retention::Policy;
use quorate_raft::wal::{Entry, EntryHeader, EntryKind, Start};
use quorate_raft::{LogIndex, Wall, mutant};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use timeline::Timeline;
use trim_points::{TRIM_POINTS_MAX, thin};

/// The leader writes this many checkpoint markers within the span of log that the retention limit keeps. A marker is an
/// entry at which the log can be trimmed. The log therefore exceeds its limit by at most one interval between markers,
/// about 3%.
const MARKERS_PER_RETENTION_SPAN: u64 = 32;
/// The maximum number of concurrent retention holds.
pub const HOLDS_MAX: usize = 256;
/// The maximum number of streams with their own retention policy.
pub const STREAM_POLICIES_MAX: usize = 4096;
/// Age-based deletion removes records up to a cutoff time. This is the maximum speed at which the cutoff advances, as a
/// multiple of real time. If the wall clock jumps a year ahead, records are therefore lost gradually over hours, and an
/// operator has time to react.
pub(crate) const AGE_CUTOFF_SPEED_MAX: u64 = 22;
/// How long the cutoff for age-based deletion may advance at `AGE_CUTOFF_SPEED_MAX` after each checkpoint marker (an
/// entry at which the log can be trimmed). After this period, the cutoff may advance only in real time. Otherwise a
/// long interval between markers would permit a large deletion after a clock jump. With both limits, the cutoff
/// advances by less than one day per hour.
const AGE_CUTOFF_BURST_US: u64 = 5 * 60_000_000;
/// Per-stream age limits are evaluated against a time that is recorded in the log. This is the interval between the
/// entries that record it. The interval counts only time during which the log has a leader.
const CLOCK_EVERY_US: u64 = 30_000_000;
/// Per-stream age limits are evaluated against a time that is recorded in the log. That time may always run ahead of
/// its last recorded value by this much. After a restart, the agent does not know how much time had elapsed since the
/// value was recorded. Without this slack, records that had already expired would become visible again.
const CLOCK_SLACK_US: u64 = CLOCK_EVERY_US + 5_000_000;
/// The time for per-stream age limits is recorded early if its last value, advanced by the lease clock, is behind by
/// more than this. Members that cannot rely on their own clock use that value.
const CLOCK_LAG_MAX_US: u64 = 2_000_000;

/// A timestamp that may advance only at a limited rate. `running_us` is the moment at which the timestamp was recorded.
/// That moment is measured on a clock that advances only while the log has a leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct RateLimitedTime {
    until_us: i64,
    running_us: u64,
}

impl RateLimitedTime {
    /// Returns the highest value that the rate limit allows for the timestamp. `lease_clock_us` is the total time for
    /// which the log has had a leader so far.
    fn limit(self, lease_clock_us: u64) -> i64 {
        let elapsed = lease_clock_us.saturating_sub(self.running_us);
        let moved = elapsed.saturating_add(elapsed.min(AGE_CUTOFF_BURST_US) * (AGE_CUTOFF_SPEED_MAX - 1));
        self.until_us.saturating_add_unsigned(moved)
    }
}

/// The retention state of a log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RetentionState {
    policy: Policy,
    first: u64,
    lease_clock_us: u64,
    /// The timestamp up to which records have been deleted by age.
    age_cutoff: Option<RateLimitedTime>,
    /// The clock for the age limits of per-stream retention policies. It is set only while a stream has an age limit,
    /// and only from feature level 5 (a cluster-wide format version) on.
    clock: Option<RateLimitedTime>,
    /// The total size in bytes of all entries since the first checkpoint marker (an entry at which the log can be
    /// trimmed). Earlier entries, and those that carry a base, are not counted.
    bytes: u64,
    trim_points: Arc<VecDeque<TrimPoint>>,
    holds: BTreeMap<String, Hold>,
    /// The per-stream retention policies.
    streams: Arc<BTreeMap<String, Policy>>,
    /// How many of those have an age limit.
    streams_with_age: usize,
    pub(crate) timeline: Timeline,
    pub(crate) deletions: Deletions,
    pub(crate) compaction: CompactionState,
    /// The position of the last applied entry.
    last: Start,
}

/// One item of the retention section in a checkpoint.
#[derive(Serialize, Deserialize)]
enum Item {
    Policy(Policy),
    Numbers { first: u64, running_us: u64, bytes: u64 },
    Aged(RateLimitedTime),
    Place(TrimPoint),
    Hold(Hold),
    Stream(StreamRetention),
}

impl RetentionState {
    /// Creates an empty retention state positioned after the entry `last`.
    #[must_use]
    pub fn after(last: &EntryHeader) -> Self {
        Self { last: start_of(last), ..Self::default() }
    }

    /// Returns the current retention policy.
    #[must_use]
    pub fn policy(&self) -> Policy {
        self.policy
    }

    /// Returns the first readable offset.
    #[must_use]
    pub fn first(&self) -> u64 {
        self.first
    }

    /// Returns this state, adapted to a copy of the log. The copy ends at `last`, and its chain hashes (running hashes
    /// over all entries) were recomputed. `chain` looks up the new hash of an entry by its index.
    ///
    /// Each trim point belongs to a checkpoint marker entry, and is dropped if the copy lacks that entry. The entry
    /// just before the copy's first entry keeps its old hash.
    #[must_use]
    pub fn resealed(&self, last: &EntryHeader, chain: impl Fn(LogIndex) -> Option<u64>) -> Self {
        let moved = |trim_point: &TrimPoint| {
            let before_chain = chain(trim_point.before.index).unwrap_or(trim_point.before_chain);
            Some(TrimPoint { before_chain, chain: chain(trim_point.index())?, ..*trim_point })
        };
        Self {
            trim_points: Arc::new(self.trim_points.iter().filter_map(moved).collect()),
            last: start_of(last),
            ..self.clone()
        }
    }

    /// Completes the state of a log that was restored from a backup with the state `original`, and whose last entry has
    /// the timestamp `last`. A backup does not say when its records were written on the lease clock, so all count as
    /// written at its end.
    pub fn restored(mut self, original: &Self, last: Wall) -> Self {
        let lease_clock_us = self.lease_clock_us;
        Arc::make_mut(&mut self.trim_points).iter_mut().for_each(|point| point.running_us = lease_clock_us);
        self.compaction.tombstones.iter_mut().for_each(|group| group.since_us = lease_clock_us);
        let deletions = original.deletions.restored(self.first);
        Self { timeline: original.timeline.until(last, lease_clock_us), deletions, ..self }
    }

    /// Adopts the policies of `original`. The time since then counts as downtime.
    pub fn with_policies_of(self, original: &Self) -> Self {
        let &Self { policy, age_cutoff, clock, streams_with_age, .. } = original;
        Self { policy, age_cutoff, clock, streams: Arc::clone(&original.streams), streams_with_age, ..self }
    }

    /// Returns the lease clock as recorded in the log: the total time during which the log had a leader, in
    /// microseconds.
    #[must_use]
    pub fn running_us(&self) -> u64 {
        self.lease_clock_us
    }

    /// Returns the points at which the log can be trimmed, oldest first.
    pub fn places(&self) -> impl DoubleEndedIterator<Item = &TrimPoint> {
        self.trim_points.iter()
    }

    /// Returns the trim point directly before the entry at log index `marker`. That entry is a checkpoint marker, an
    /// entry at which the log can be trimmed.
    #[must_use]
    pub fn place_at(&self, marker: LogIndex) -> Option<&TrimPoint> {
        let at = self.trim_points.partition_point(|trim_point| trim_point.index() < marker);
        self.trim_points.get(at).filter(|trim_point| trim_point.index() == marker)
    }

    /// Returns the number of bytes and records appended since the newest checkpoint marker (an entry at which the log
    /// can be trimmed). Returns `None` if there is no marker.
    #[must_use]
    pub fn since_milestone(&self) -> Option<(u64, u64)> {
        let newest = self.trim_points.back()?;
        Some((self.bytes - newest.bytes, self.last.next_offset - newest.next_offset))
    }

    /// Returns the latest trim point that preserves all readable records.
    #[must_use]
    pub fn begin(&self) -> Option<&TrimPoint> {
        let at = self.trim_points.partition_point(|trim_point| trim_point.next_offset <= self.first);
        self.trim_points.get(at.checked_sub(1)?)
    }

    /// Returns the lowest offset that an unexpired retention hold protects from deletion.
    #[must_use]
    pub fn held_back(&self, lease_clock_us: u64) -> Option<u64> {
        self.holds.values().filter(|hold| hold.until_us > lease_clock_us).map(|hold| hold.from).min()
    }

    /// Returns the retention holds, each with its name and the first offset that it protects.
    pub fn holds(&self) -> impl Iterator<Item = &Hold> {
        self.holds.values()
    }

    /// Returns the per-stream retention policies.
    #[must_use]
    pub fn streams(&self) -> &Arc<BTreeMap<String, Policy>> {
        &self.streams
    }

    /// Returns the timestamp beyond which the wall clock expires no record, or `None` if the policy has no age limit.
    /// This timestamp advances by at most one day per hour, even if the wall clock jumps ahead.
    #[must_use]
    pub fn aged_until(&self, now: Wall, lease_clock_us: u64) -> Option<i64> {
        Some(self.wall_clock_cutoff(now)?.min(self.age_cutoff?.limit(lease_clock_us)))
    }

    /// Returns the age cutoff for a checkpoint marker with the timestamp `time`. Clocks that are behind do not lower
    /// it, because it would be slow to catch up again.
    pub(crate) fn next_age_cutoff(&self, now: Wall, time: Wall, lease_clock_us: u64) -> Option<i64> {
        let unchanged = self.aged_until(time, lease_clock_us)?.min(self.age_cutoff?.until_us);
        self.aged_until(now, lease_clock_us).max(Some(unchanged))
    }

    /// Returns the last recorded time for per-stream age limits, advanced by the lease clock.
    pub(crate) fn recorded_stream_time(&self, lease_clock_us: u64) -> Option<Wall> {
        let RateLimitedTime { until_us, running_us } = self.clock?;
        Some(Wall(until_us.saturating_add_unsigned(lease_clock_us.saturating_sub(running_us))))
    }

    /// Returns the time against which per-stream age limits are evaluated. Normally this is `now`. The result is
    /// earlier if the wall clock has advanced too fast, because this time may advance only at a limited rate.
    pub(crate) fn stream_time(&self, now: Wall, lease_clock_us: u64) -> Wall {
        let limit = |clock: RateLimitedTime| {
            clock.limit(lease_clock_us).max(clock.until_us.saturating_add_unsigned(CLOCK_SLACK_US))
        };
        self.clock.map_or(now, |clock| now.min(Wall(limit(clock))))
    }

    /// Returns the current time for per-stream age limits, if a new log entry should record that time now.
    pub(crate) fn due_stream_time(&self, now: Wall, lease_clock_us: u64) -> Option<i64> {
        let Some(clock) = self.clock else { return self.has_stream_age().then_some(now.0) };
        let lags = self.recorded_stream_time(lease_clock_us)?.0 < now.0.saturating_sub_unsigned(CLOCK_LAG_MAX_US);
        let is_due = lags || lease_clock_us.saturating_sub(clock.running_us) >= CLOCK_EVERY_US;
        // If the wall clock goes backwards, keep the recorded time. That time may advance only at a limited rate, so it
        // would be slow to catch up again.
        is_due.then(|| now.0.clamp(clock.until_us, clock.limit(lease_clock_us)))
    }

    pub(crate) fn has_stream_age(&self) -> bool {
        self.streams_with_age > 0
    }

    fn set_stream_policy(&mut self, StreamRetention { stream, policy }: StreamRetention) {
        let streams = Arc::make_mut(&mut self.streams);
        self.streams_with_age -= usize::from(streams.remove(&stream).is_some_and(|old| old.age_us.is_some()));
        if !policy.is_off() && streams.len() < STREAM_POLICIES_MAX {
            streams.insert(stream, policy);
            self.streams_with_age += usize::from(policy.age_us.is_some());
        }
    }

    /// Returns the cutoff of the age limit according to the wall clock, without rate limiting.
    fn wall_clock_cutoff(&self, now: Wall) -> Option<i64> {
        Some(now.0.saturating_sub_unsigned(self.policy.age_us?))
    }

    /// Returns how far age-based deletion lags behind the wall clock, in microseconds, or `None` if no record's
    /// deletion is delayed. A lag arises when the wall clock jumps ahead, or while the log has no leader.
    #[must_use]
    pub fn overdue_us(&self, now: Wall, lease_clock_us: u64) -> Option<u64> {
        let (wall_clock_cutoff, until) = (self.wall_clock_cutoff(now)?, self.aged_until(now, lease_clock_us)?);
        let waits = |trim_point: &TrimPoint| {
            trim_point.next_offset > self.first && until < trim_point.time.0 && trim_point.time.0 <= wall_clock_cutoff
        };
        self.trim_points.iter().any(waits).then(|| wall_clock_cutoff.abs_diff(until))
    }

    /// Returns whether retention needs another checkpoint marker, an entry at which the log can be trimmed. One is
    /// needed when 1/32 of the retention limit has accumulated since the last marker, or when age-based deletion lags
    /// behind the wall clock and must catch up.
    #[must_use]
    pub fn wants_milestone(&self, now: Wall, lease_clock_us: u64) -> bool {
        let (Some(newest), Some((bytes, records))) = (self.trim_points.back(), self.since_milestone()) else {
            return false;
        };
        let (policy, elapsed) = (self.policy, lease_clock_us.saturating_sub(newest.running_us));
        let is_over =
            |limit: Option<u64>, value: u64| limit.is_some_and(|limit| value > limit / MARKERS_PER_RETENTION_SPAN);
        let is_behind =
            elapsed >= AGE_CUTOFF_BURST_US && self.aged_until(now, lease_clock_us) < self.wall_clock_cutoff(now);
        // The size limit triggers a checkpoint marker (an entry at which the log can be trimmed) only if there are new
        // records. Markers take up space too. With a small limit, each marker would otherwise trigger the next one,
        // until all records were deleted.
        let by_bytes = records > 0 && is_over(policy.bytes, bytes);
        is_behind || by_bytes || is_over(policy.records, records) || is_over(policy.age_us, elapsed)
    }

    /// Returns the new first offset under the retention policy, or `None` if no record expires. `now` is the wall-clock
    /// time, and `lease_clock_us` is the total time during which the log had a leader. `consumed` is the first offset
    /// that a consumer still needs. The records from that offset on are retained until they exceed twice the policy's
    /// limit.
    #[must_use]
    pub fn expired(&self, now: Wall, lease_clock_us: u64, consumed: Option<u64>) -> Option<u64> {
        self.clamp_to_holds(self.passed(now, lease_clock_us, 10)?, now, lease_clock_us, consumed)
    }

    /// `first` is the new first offset that the retention policy calls for. This method lowers it, to keep the records
    /// that consumers and retention holds still need. Returns `None` if no record can be deleted.
    pub(crate) fn clamp_to_holds(
        &self,
        mut first: u64,
        now: Wall,
        lease_clock_us: u64,
        consumed: Option<u64>,
    ) -> Option<u64> {
        if let Some(consumed) = consumed.filter(|consumed| *consumed < first) {
            first = consumed.max(self.passed(now, lease_clock_us, 20).unwrap_or(0));
        }
        let first = first.min(self.held_back(lease_clock_us).unwrap_or(u64::MAX));
        (first > self.first).then_some(first)
    }

    /// Returns the number of log bytes from `trim_point` to the end of the log.
    pub(crate) fn bytes_since(&self, trim_point: &TrimPoint) -> u64 {
        self.bytes.saturating_sub(trim_point.bytes)
    }

    /// Returns the trim points before and after the position that is `bytes` from the end of the log.
    pub(crate) fn trim_points_around(&self, bytes: u64) -> (Option<&TrimPoint>, Option<&TrimPoint>) {
        let at = self.trim_points.partition_point(|trim_point| self.bytes_since(trim_point) >= bytes);
        // Bytes are counted from the first marker on, so the points that were added before it have the same number.
        let later = self.trim_points.range(at..);
        let end = later.take_while(|point| point.bytes == self.trim_points[at].bytes).last();
        (at.checked_sub(1).and_then(|before| self.trim_points.get(before)), end)
    }

    /// Estimates the number of log bytes between two offsets, by rounding each offset down to a trim point.
    #[must_use]
    pub fn bytes_between(&self, from: u64, to: u64) -> u64 {
        let bytes_at = |offset: u64| {
            let at = self.trim_points.partition_point(|trim_point| trim_point.next_offset <= offset);
            self.trim_points.get(at.saturating_sub(1)).map_or(0, |trim_point| trim_point.bytes)
        };
        bytes_at(to).saturating_sub(bytes_at(from.max(self.first)))
    }

    /// Returns the first offset to retain if the policy's limits are scaled by `tenths / 10`.
    #[must_use]
    pub fn passed(&self, now: Wall, lease_clock_us: u64, tenths: u64) -> Option<u64> {
        self.trim_points.iter().rev().find(self.is_past(now, lease_clock_us, tenths)).map(|newest| newest.next_offset)
    }

    /// Returns whether the policy would delete the record at `offset`. Age and size are known only at trim points.
    pub(crate) fn is_expired(&self, offset: u64, now: Wall, lease_clock_us: u64) -> bool {
        let next = self.trim_points.get(self.trim_points.partition_point(|point| point.next_offset <= offset));
        self.policy.records.is_some_and(|most| offset < self.last.next_offset.saturating_sub(most))
            || next.filter(self.is_past(now, lease_clock_us, 10)).is_some()
    }

    /// Returns a test for whether all records before a trim point exceed the policy's limits, scaled by `tenths / 10`.
    fn is_past(&self, now: Wall, lease_clock_us: u64, tenths: u64) -> impl Fn(&&TrimPoint) -> bool {
        let Policy { bytes, records, .. } = self.policy;
        let scaled = move |limit: u64| limit.saturating_mul(tenths) / 10;
        let expired_until = self.expired_until(now, lease_clock_us, tenths);
        move |trim_point: &&TrimPoint| {
            let by_age = expired_until.is_some_and(|until| trim_point.time.0 <= until);
            let by_bytes = bytes.is_some_and(|most| self.bytes - trim_point.bytes >= scaled(most));
            let by_records = records.is_some_and(|most| self.last.next_offset - trim_point.next_offset >= scaled(most));
            by_age || by_bytes || by_records
        }
    }

    /// Applies `entry`. A trim stops at `lowest_pin`, which may have been set after the leader proposed the trim.
    pub(crate) fn apply_with(&mut self, entry: &Entry, lowest_pin: u64) -> Result<(), String> {
        let header = entry.header();
        match header.kind {
            EntryKind::Configuration => {
                if let Some(marker) = CheckpointMarker::of(&entry.payload()).map_err(|e| e.to_string())? {
                    self.apply_marker(header, &marker, lowest_pin)?;
                }
            }
            EntryKind::Normal if header.count == 0 => self.apply_commands(header, &entry.payload(), lowest_pin)?,
            EntryKind::Normal | EntryKind::Noop | EntryKind::Founding | EntryKind::Registry => {}
        }
        // Older releases do not count bytes. Counting therefore starts at the first checkpoint marker, an entry at
        // which the log can be trimmed. That entry creates the first trim point.
        if !self.trim_points.is_empty() && !internal_command::is_carry(entry) {
            self.bytes += header.encoded_len() as u64;
        }
        if header.count == 0 {
            self.compaction.trim(self.first, header.next_offset());
        }
        self.last = start_of(header);
        Ok(())
    }

    fn apply_marker(&mut self, header: &EntryHeader, marker: &CheckpointMarker, lowest_pin: u64) -> Result<(), String> {
        self.lease_clock_us = self.lease_clock_us.max(marker.running_us);
        if let Some(first) = marker.first {
            if first < self.first || first > header.next_offset() {
                return Err(format!(
                    "it sets the first offset to {first}, which is not between {} and {}",
                    self.first,
                    header.next_offset()
                ));
            }
            self.first = self.first.max(if mutant!(TrimIgnoresPinInFlight) { first } else { first.min(lowest_pin) });
        }
        if let Some(until_us) = marker.aged_us {
            self.age_cutoff = Some(RateLimitedTime { until_us, running_us: marker.running_us });
        }
        let Start { position, chain, next_offset } = self.last;
        let trim_point = TrimPoint {
            before: position,
            before_chain: chain,
            next_offset,
            term: header.term,
            chain: header.chain,
            time: header.time,
            running_us: marker.running_us,
            bytes: self.bytes,
        };
        if let Some(policy) = marker.keep {
            if let (Some(age_us), None) = (policy.age_us, self.policy.age_us) {
                // Records that already exceed the new age limit are deleted gradually, oldest first, instead of all at
                // once.
                let oldest = self.trim_points.front().map_or(header.time.0, |oldest| oldest.time.0);
                let until_us = oldest.saturating_sub(1).min(header.time.0.saturating_sub_unsigned(age_us));
                self.age_cutoff = Some(RateLimitedTime { until_us, running_us: marker.running_us });
            }
            self.policy = policy;
        }
        Arc::make_mut(&mut self.trim_points).push_back(trim_point);
        if let Some(time) = self.begin().map(|begin| begin.time) {
            self.timeline.trim(time);
        }
        let begin = self.begin().map(TrimPoint::index);
        let trim_points = Arc::make_mut(&mut self.trim_points);
        // Keep one extra trim point before the one that the first readable offset needs. The log on disk may still
        // start at that earlier point, because two checkpoints are retained and the log is trimmed only up to the older
        // one.
        while begin.is_some_and(|begin| trim_points.get(1).is_some_and(|second| second.index() < begin)) {
            trim_points.pop_front();
        }
        thin(trim_points, |index| self.compaction.needs_marker(index));
        self.holds.retain(|_, hold| hold.until_us > marker.running_us);
        Ok(())
    }

    fn apply_commands(&mut self, header: &EntryHeader, payload: &[u8], lowest_pin: u64) -> Result<(), String> {
        let (lease_clock_us, requests) = internal_command::decode(payload)?;
        self.lease_clock_us = self.lease_clock_us.max(lease_clock_us);
        for request in requests {
            match request {
                InternalCommand::Hold(hold) if self.holds.len() < HOLDS_MAX || self.holds.contains_key(&hold.name) => {
                    self.holds.insert(hold.name.clone(), hold);
                }
                InternalCommand::Hold(_) => {}
                InternalCommand::Release(name) => drop(self.holds.remove(&name)),
                InternalCommand::Stream(retention) => {
                    self.set_stream_policy(retention);
                    self.clock = self.clock.filter(|_| self.has_stream_age());
                }
                InternalCommand::Expire(before) if before > self.last.next_offset => {
                    return Err(format!(
                        "it sets the first offset to {before}, but the next offset is {}",
                        self.last.next_offset
                    ));
                }
                InternalCommand::Expire(before) => self.first = self.first.max(before.min(lowest_pin)),
                InternalCommand::Clock(until_us) => {
                    self.clock =
                        self.has_stream_age().then_some(RateLimitedTime { until_us, running_us: lease_clock_us })
                }
                InternalCommand::ClockReport(report) => self.timeline.apply(&report, header.time, self.lease_clock_us),
                InternalCommand::DeletionReport(report) => self.deletions.apply_report(report, self.first),
                InternalCommand::Round(step) => self.apply_round_step(header, step, lowest_pin),
                InternalCommand::SegmentEnd(end) if end.next_offset <= self.first && self.base().is_none() => {
                    trim_points::insert(Arc::make_mut(&mut self.trim_points), end);
                }
                InternalCommand::SegmentEnd(_)
                | InternalCommand::Open(_)
                | InternalCommand::Consume(_)
                | InternalCommand::Commits(_)
                | InternalCommand::Renewals(_)
                | InternalCommand::Remember(_)
                | InternalCommand::Machine(_) => {}
            }
        }
        Ok(())
    }
}

fn start_of(last: &EntryHeader) -> Start {
    Start { position: last.position(), chain: last.chain, next_offset: last.next_offset() }
}

/// Stores the time used for per-stream age limits, from feature level 5 (a cluster-wide format version) on. This time
/// has its own checkpoint section. Clients of earlier releases would reject an extra item in the main retention section
/// (kind 7).
impl sections::ExtraSection<0x8007> for RetentionState {
    fn items(&self) -> usize {
        usize::from(self.clock.is_some())
    }

    fn save<E>(&self, sink: &mut dyn FnMut(&[u8]) -> Result<(), E>) -> Result<(), E> {
        self.clock.iter().try_for_each(|clock| sink(&codec::encode(clock)))
    }

    fn load(&mut self, item: &[u8]) -> Option<()> {
        self.clock = Some(codec::decode(item, "clock of stream policies").ok()?);
        Some(())
    }
}

impl Machine for RetentionState {
    const SECTION: u16 = 7;

    /// Applies `entry` to a log without pins. [`State`](super::State) respects the pins.
    fn apply(&mut self, _at: &ApplyContext, entry: &Entry) -> Result<(), String> {
        self.apply_with(entry, u64::MAX)
    }

    fn items(&self) -> usize {
        let items = self.trim_points.len() + self.holds.len() + self.streams.len();
        if items > 0 || self.lease_clock_us > 0 { 2 + usize::from(self.age_cutoff.is_some()) + items } else { 0 }
    }

    fn save<E>(&self, sink: &mut dyn FnMut(&[u8]) -> Result<(), E>) -> Result<(), E> {
        if self.items() == 0 {
            return Ok(());
        }
        let Self { first, lease_clock_us, bytes, .. } = *self;
        let numbers = [Item::Policy(self.policy), Item::Numbers { first, running_us: lease_clock_us, bytes }];
        let trim_points = self.trim_points.iter().copied().map(Item::Place);
        let holds = self.holds.values().cloned().map(Item::Hold);
        let streams = self.streams.iter();
        let streams = streams.map(|(stream, policy)| StreamRetention { stream: stream.clone(), policy: *policy });
        let all = numbers.into_iter().chain(self.age_cutoff.map(Item::Aged)).chain(trim_points).chain(holds);
        let mut all = all.chain(streams.map(Item::Stream));
        all.try_for_each(|item| sink(&codec::encode(&item)))
    }

    fn load(&mut self, item: &[u8]) -> Option<()> {
        match codec::decode(item, "what is kept").ok()? {
            Item::Policy(policy) => self.policy = policy,
            Item::Numbers { first, running_us: lease_clock_us, bytes } => {
                (self.first, self.lease_clock_us, self.bytes) = (first, lease_clock_us, bytes);
            }
            Item::Aged(age_cutoff) => self.age_cutoff = Some(age_cutoff),
            Item::Place(trim_point) => {
                let is_next = self
                    .trim_points
                    .back()
                    .is_none_or(|last| last.index() < trim_point.index() && last.bytes <= trim_point.bytes);
                if !is_next || trim_point.bytes > self.bytes || self.trim_points.len() > TRIM_POINTS_MAX {
                    return None;
                }
                Arc::make_mut(&mut self.trim_points).push_back(trim_point);
            }
            Item::Hold(hold) if self.holds.len() < HOLDS_MAX => drop(self.holds.insert(hold.name.clone(), hold)),
            Item::Stream(keep) if self.streams.len() < STREAM_POLICIES_MAX => self.set_stream_policy(keep),
            Item::Hold(_) | Item::Stream(_) => return None,
        }
        Some(())
    }
}

#[cfg(test)]
mod tests;
