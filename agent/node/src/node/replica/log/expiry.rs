//! Finds the exact offset up to which the retention policy deletes records.
//!
//! The replicated state records timestamps and sizes only at checkpoint markers, the log entries at which all members
//! save a checkpoint. These can be far apart: a log without a policy has one every 50,000 entries. The leader therefore
//! reads the entries between two markers. The result is kept only in memory, so a new leader repeats the reads.

use crate::machine::retention::{AGE_CUTOFF_SPEED_MAX, TrimPoint};
use crate::node::context::Context;
use crate::node::io::{FetchFor, StorageOutput};
use quorate_raft::wal::{Entry, EntryHeader};
use quorate_raft::{LogIndex, Mono, Now, Wall};
use std::collections::VecDeque;
use std::time::Duration;

/// The interval between searches for the newest entry that exceeds the retention policy's age limit.
const SEARCH_EVERY: Duration = Duration::from_secs(1);
/// The delay before retrying a log read that returned nothing. The entry may be damaged. In that case the exact cutoff
/// cannot be found, and records are deleted only up to a checkpoint marker (an entry at which all members save a
/// checkpoint).
const RETRY_AFTER: Duration = Duration::from_secs(5);
/// The size cutoff is the position before which records exceed the retention size limit. To find it exactly, the leader
/// scans the entries between the two checkpoint markers around it. The scan starts only after the cutoff has stayed
/// between the same markers for this long. Under load the cutoff moves on quickly, so an immediate scan would be
/// wasted.
const SCAN_AFTER: Duration = Duration::from_secs(2);
/// The maximum size of one read during a scan.
const SCAN_BYTES: usize = 1 << 20;
/// The log's size is known only at checkpoint markers, the entries at which all members save a checkpoint. If the two
/// markers around the size cutoff are at most `1 / GAP_PARTS` of the size limit apart, that precision suffices, and the
/// entries between them are not scanned.
const GAP_PARTS: u64 = 16;
/// A scan for the size cutoff records one position for every `1 / SAMPLE_PARTS` of the retention size limit.
const SAMPLE_PARTS: u64 = 64;
/// The minimum number of log bytes between two positions that a size scan records. The value exceeds the size of the
/// command that deletes expired records. Otherwise, appending that command could itself make the records up to the next
/// position exceed the size limit.
const SAMPLE_BYTES_MIN: u64 = 1 << 10;

/// The leader's searches for the exact age and size cutoffs of the retention policy.
#[derive(Debug, Default)]
pub(super) struct Expiry {
    age: AgeSearch,
    size: Option<SizeScan>,
}

impl Expiry {
    /// Starts the reads that are due. Ages are measured at `time`. The local log begins after the entry `start`.
    pub(super) fn tick(&mut self, cx: &mut Context, now: Now, time: Wall, start: LogIndex) {
        self.age.tick(cx, now, time, start);
        let required = SizeScan::required(cx, now, start);
        if self.size.as_ref().map(SizeScan::key) != required.as_ref().map(SizeScan::key) {
            self.size = required;
        }
        if let Some(scan) = &mut self.size {
            scan.read_next(cx, now);
        }
    }

    /// Handles the result of a read, and returns whether that read was started here.
    pub(super) fn fetched(&mut self, cx: &mut Context, now: Now, token: u64, entries: &[Entry]) -> bool {
        if let Some(probe) = self.age.probe.take_if(|probe| probe.token == token) {
            self.age.probed(cx, now, probe, entries.first().map(Entry::header));
        } else if let Some(scan) = self.size.as_mut().filter(|scan| scan.read == Some(token)) {
            scan.fetched(cx, now, entries);
        } else {
            return false;
        }
        true
    }

    /// Returns the offset before which all records are known to exceed the current retention policy.
    pub(super) fn first(&self, cx: &Context, time: Wall) -> u64 {
        let records = cx.state.keep.policy().records;
        let by_records = records.map_or(0, |records| cx.state.log.next_offset().saturating_sub(records));
        let by_size = self.size.as_ref().and_then(|scan| scan.first(cx));
        by_records.max(self.age.first(cx, time).unwrap_or(0)).max(by_size.unwrap_or(0))
    }
}

/// A binary search for the newest entry that exceeds the age limit. It relies on entry timestamps never decreasing.
#[derive(Debug, Default)]
struct AgeSearch {
    /// The newest entry known to be expired. `retained` is the oldest one known not to be.
    expired: Option<EntryHeader>,
    retained: Option<EntryHeader>,
    /// The log's first timestamp. Needed only if the log does not start with a checkpoint marker, an entry
    /// whose timestamp the replicated state records.
    origin: Option<Wall>,
    probe: Option<Probe>,
    not_before: Mono,
}

/// A pending read of one entry for the binary search.
#[derive(Clone, Copy, Debug)]
struct Probe {
    token: u64,
    index: LogIndex,
    /// The current search range, or `None` if this read fetches the log's first timestamp.
    range: Option<SearchRange>,
}

/// The bounds of the binary search. Entries up to `low` need no read, and those from `high` on are newer than `cutoff`.
#[derive(Clone, Copy, Debug)]
struct SearchRange {
    low: LogIndex,
    high: LogIndex,
    cutoff: i64,
}

impl AgeSearch {
    /// Returns the timestamp up to which entries are expired.
    fn cutoff(&self, cx: &Context, time: Wall) -> Option<i64> {
        let (retention, lease_clock_us) = (&cx.state.keep, cx.lease_clock.us());
        // Guard against a wall clock that is far ahead. Cap the current time, based on the timestamp of the log's start
        // and on how long the log has had a leader since then (the lease clock). The replicated state also limits how
        // fast the cutoff advances. But that limit starts from the wall clock time at which the policy was set, and
        // that time may have been wrong.
        let (since, running_then) = match retention.begin() {
            Some(trim_point) => (trim_point.time, trim_point.running_us),
            None => (self.origin?, 0),
        };
        let latest = since
            .0
            .saturating_add_unsigned(lease_clock_us.saturating_sub(running_then).saturating_mul(AGE_CUTOFF_SPEED_MAX));
        let age_us = retention.policy().age_us?;
        let limit = retention.aged_until(time.min(Wall(latest)), lease_clock_us)?;
        Some(retention.old_until(age_us, time, lease_clock_us, limit))
    }

    fn first(&self, cx: &Context, time: Wall) -> Option<u64> {
        let cutoff = self.cutoff(cx, time)?;
        self.expired.filter(|entry| entry.time.0 <= cutoff).map(|entry| entry.next_offset())
    }

    fn tick(&mut self, cx: &mut Context, now: Now, time: Wall, start: LogIndex) {
        let retention = &cx.state.keep;
        let has_work = retention.policy().age_us.is_some() && retention.first() < cx.state.log.next_offset();
        if !has_work || self.probe.is_some() || now.mono < self.not_before {
            return;
        }
        let Some(cutoff) = self.cutoff(cx, time) else { return self.read(cx, start.next(), None) };
        self.not_before = now.mono.after(SEARCH_EVERY);
        let (low, high) =
            (retention.begin().map_or(start, TrimPoint::index).max(start), cx.applied.index.min(cx.raft.durable()));
        let mut range = SearchRange { low, high: high.next(), cutoff };
        retention.places().for_each(|trim_point| range.narrow(trim_point.index(), trim_point.time));
        for entry in [self.expired.take(), self.retained.take()].into_iter().flatten() {
            self.learn(&mut range, entry);
        }
        self.bisect(cx, range);
    }

    fn probed(&mut self, cx: &mut Context, now: Now, probe: Probe, entry: Option<&EntryHeader>) {
        match (entry.filter(|entry| entry.index == probe.index), probe.range) {
            (None, _) => self.not_before = now.mono.after(RETRY_AFTER),
            // The first entry of a jointly bootstrapped log has no timestamp.
            (Some(entry), None) if entry.time == Wall(0) => self.read(cx, entry.index.next(), None),
            (Some(entry), None) => self.origin = Some(entry.time),
            (Some(entry), Some(mut range)) => {
                self.learn(&mut range, *entry);
                self.bisect(cx, range);
            }
        }
    }

    fn learn(&mut self, range: &mut SearchRange, entry: EntryHeader) {
        range.narrow(entry.index, entry.time);
        if entry.time.0 <= range.cutoff {
            self.expired = Some(entry);
        } else {
            self.retained = Some(entry);
        }
    }

    fn bisect(&mut self, cx: &mut Context, range: SearchRange) {
        if range.low.next() < range.high {
            self.read(cx, LogIndex(range.low.0.midpoint(range.high.0)), Some(range));
        }
    }

    fn read(&mut self, cx: &mut Context, index: LogIndex, range: Option<SearchRange>) {
        let token = cx.token();
        self.probe = Some(Probe { token, index, range });
        cx.emit_storage(StorageOutput::Fetch { token, from: index, to: index, bytes_max: 1, whom: FetchFor::Itself });
    }
}

impl SearchRange {
    fn narrow(&mut self, index: LogIndex, time: Wall) {
        if time.0 <= self.cutoff {
            self.low = self.low.max(index);
        } else {
            self.high = self.high.min(index);
        }
    }
}

/// A scan that finds the exact position at which the log exceeds the retention size limit. Entries do not store their
/// byte position, and sizes are known only at checkpoint markers. The scan therefore reads the entries between the two
/// markers around that position.
#[derive(Debug)]
struct SizeScan {
    limit: u64,
    /// The log position and size at the newer of the two checkpoint markers, where the scan ends.
    end: TrimPoint,
    /// The next entry to read. `bytes` is the total size read before it.
    next: LogIndex,
    bytes: u64,
    /// Evenly spaced samples of `(bytes read, next offset)`. They span the last `limit` bytes, so there are about
    /// [`SAMPLE_PARTS`].
    samples: VecDeque<(u64, u64)>,
    read: Option<u64>,
    not_before: Mono,
}

impl SizeScan {
    /// Returns the scan that the policy needs now, if any.
    fn required(cx: &Context, now: Now, start: LogIndex) -> Option<Self> {
        let retention = &cx.state.keep;
        let limit = retention.policy().bytes?;
        let (previous, end) = retention.trim_points_around(limit);
        let end = *end.filter(|end| end.next_offset > retention.first())?;
        if previous.is_some_and(|previous| end.bytes - previous.bytes <= limit / GAP_PARTS) {
            return None;
        }
        let next = previous.map_or(LogIndex::ZERO, TrimPoint::index).max(start.next());
        let not_before = now.mono.after(SCAN_AFTER);
        Some(Self { limit, end, next, bytes: 0, samples: VecDeque::new(), read: None, not_before })
    }

    fn key(&self) -> (u64, LogIndex) {
        (self.limit, self.end.index())
    }

    fn is_complete(&self) -> bool {
        self.next >= self.end.index()
    }

    fn first(&self, cx: &Context) -> Option<u64> {
        let retention = &cx.state.keep;
        if !self.is_complete() || retention.policy().bytes != Some(self.limit) {
            return None;
        }
        let total = self.bytes + retention.bytes_since(&self.end);
        self.samples.iter().rev().find(|(bytes, _)| total - bytes >= self.limit).map(|(_, offset)| *offset)
    }

    fn read_next(&mut self, cx: &mut Context, now: Now) {
        if self.read.is_none() && !self.is_complete() && now.mono >= self.not_before {
            let (token, from, to) = (cx.token(), self.next, self.end.before.index);
            self.read = Some(token);
            // Rate-limit this read like a read for a lagging member. The scan can be arbitrarily large if it covers the
            // entries before the first checkpoint marker.
            cx.emit_storage(StorageOutput::Fetch { token, from, to, bytes_max: SCAN_BYTES, whom: FetchFor::CatchUp });
        }
    }

    fn fetched(&mut self, cx: &mut Context, now: Now, entries: &[Entry]) {
        self.read = None;
        if entries.first().is_none_or(|entry| entry.header().index != self.next) {
            self.not_before = now.mono.after(RETRY_AFTER);
            return;
        }
        let distance = (self.limit / SAMPLE_PARTS).max(SAMPLE_BYTES_MIN);
        for header in entries.iter().map(Entry::header) {
            (self.next, self.bytes) = (header.index.next(), self.bytes + header.encoded_len() as u64);
            if self.samples.back().is_none_or(|(bytes, _)| self.bytes - bytes >= distance) {
                self.samples.push_back((self.bytes, header.next_offset()));
            }
            while self.samples.get(1).is_some_and(|(bytes, _)| self.bytes - bytes >= self.limit) {
                self.samples.pop_front();
            }
        }
        if cx.raft.is_leader() {
            self.read_next(cx, now);
        }
    }
}
