//! The view: the in-memory map from live log entries to segments, with a sparse index into each segment. An entry is
//! live if it is neither trimmed nor superseded by a truncation.
//!
//! The view holds no entries, only one index point per 64 KiB of log, and those only for a few segments. Of the others,
//! it holds just the first point. A reader loads the rest when it needs them.

use std::collections::VecDeque;
use std::sync::Arc;

use super::damaged::{DAMAGED_RANGES_MAX, DamagedRange};
use super::entry::EntryHeader;
use super::frame::{FrameHeader, time_key};
use super::hole::Hole;
use super::meta::Start;
use super::segment::Segment;
use crate::LogIndex;

/// Maximum number of intact segments whose index points are in memory. With the defaults, they take 512 KiB.
pub(super) const LOADED_SEGMENTS_MAX: usize = 16;

/// A point in the sparse index, which maps an entry's log index to its file offset. The offset of the entry's first
/// record and the entry's timestamp serve as further search keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct IndexPoint {
    pub(super) index: u64,
    pub(super) at: u64,
    pub(super) offset: u64,
    pub(super) time: u64,
}

impl IndexPoint {
    pub(super) fn from_entry(header: &EntryHeader, at: u64) -> Self {
        Self { index: header.index.0, at, offset: header.base_offset, time: time_key(header.time) }
    }

    /// Creates an index point from a valid frame header at offset `at`.
    pub(super) fn from_frame(frame: &FrameHeader, at: u64) -> Self {
        Self { index: frame.index, at, offset: frame.offset_key, time: frame.time_key }
    }
}

/// The range `first..next` of the log's entries that are stored in one segment, excluding those that a later segment
/// supersedes.
#[derive(Clone, Debug)]
pub(super) struct Extent {
    pub(super) segment: Arc<Segment>,
    pub(super) first: u64,
    pub(super) next: u64,
    /// The file offset at which the frames end. Nothing was written beyond it.
    pub(super) end: u64,
    /// The sparse index, in ascending order. The first entry always has a point.
    pub(super) points: Vec<IndexPoint>,
    /// Whether `points` is complete. Otherwise a scan is still correct, but may start at the segment's first entry.
    pub(super) is_loaded: bool,
}

/// The segment and index point from which to scan for an entry, and where the scan must stop.
#[derive(Clone, Debug)]
pub(super) struct ScanRange {
    pub(super) segment: Arc<Segment>,
    pub(super) point: IndexPoint,
    pub(super) next: u64,
    pub(super) end: u64,
}

/// The in-memory map of the log: its segments, sparse index and damaged ranges.
#[derive(Debug)]
pub(super) struct View {
    pub(super) start: Start,
    pub(super) extents: Vec<Extent>,
    /// The ranges of the log's entries that are damaged, in ascending order.
    holes: Vec<Hole>,
    /// The sequence number of the active segment.
    pub(super) active: Option<u64>,
    /// The total size of all segment files, in bytes.
    pub(super) bytes: u64,
    /// The sequence numbers of the segments that are loaded, in the order in which they were.
    loaded: VecDeque<u64>,
    pub(super) index_every: u64,
}

impl View {
    pub(super) fn new(start: Start, index_every: u64) -> Self {
        Self {
            start,
            extents: Vec::new(),
            holes: Vec::new(),
            active: None,
            bytes: 0,
            loaded: VecDeque::new(),
            index_every,
        }
    }

    /// Returns the index of the first retained entry or, if the log is empty, of the next entry to be appended.
    pub(super) fn first(&self) -> u64 {
        self.start.position.index.0 + 1
    }

    /// Returns the index after the last entry.
    pub(super) fn next(&self) -> u64 {
        self.extents.last().map_or_else(|| self.first(), |e| e.next)
    }

    /// Moves the log start forward, and returns the sequence number of the first segment that is still needed. That
    /// segment may also contain trimmed entries, which are never returned.
    pub(super) fn trim(&mut self, start: Start) -> Option<u64> {
        let next = self.next();
        assert!((self.first()..next).contains(&start.position.index.0), "the new start is outside the log");
        self.start = start;
        let first = self.first();
        let first_needed = self.extents.iter().position(|extent| extent.next > first);
        let first_needed = first_needed.unwrap_or(self.extents.len().saturating_sub(1));
        self.extents.drain(..first_needed);
        assert_eq!(self.next(), next, "a trim has moved the end of the log");
        let seq = self.extents.first()?.segment.seq;
        self.holes.retain(|hole| hole.segment.seq >= seq);
        Some(seq)
    }

    /// Whether the segment `seq` was removed by trimming.
    pub(super) fn is_trimmed(&self, seq: u64) -> bool {
        self.extents.first().is_some_and(|extent| seq < extent.segment.seq)
    }

    /// Makes `segment` the active segment. It supersedes the entries from `base` on in older segments.
    pub(super) fn begin_segment(&mut self, segment: Arc<Segment>, base: u64, end: u64) {
        assert!(base >= self.first(), "a segment would supersede trimmed entries");
        assert!(base <= self.next(), "a segment would leave a gap in the log");
        // Lookups search the extents by their sequence numbers.
        assert!(self.extents.last().is_none_or(|last| last.segment.seq < segment.seq), "the segment is not the newest");
        self.active = Some(segment.seq);
        while self.extents.last().is_some_and(|e| e.first >= base) {
            self.extents.pop();
        }
        if let Some(last) = self.extents.last_mut() {
            last.next = last.next.min(base);
            let keep = last.points.partition_point(|p| p.index < base);
            last.points.truncate(keep);
        }
        self.holes.retain(|hole| hole.first < base);
        if let Some(hole) = self.holes.last_mut() {
            hole.last = hole.last.min(base - 1);
        }
        self.push_extent(Extent { segment, first: base, next: base, end, points: Vec::new(), is_loaded: true });
    }

    /// Adds the newest segment, which must be loaded.
    pub(super) fn push_extent(&mut self, extent: Extent) {
        let seq = extent.segment.seq;
        self.extents.push(extent);
        self.note_loaded(seq);
    }

    /// Returns the segment `seq`, if the log still needs it.
    pub(super) fn segment(&self, seq: u64) -> Option<Arc<Segment>> {
        self.extents.get(self.position_of(seq)?).map(|extent| extent.segment.clone())
    }

    /// Returns the last entry of the newest segment that has records, all of which precede the offset `first`. `end` is
    /// the offset after the log's last record.
    pub(super) fn last_erasable(&self, first: u64, end: u64) -> Option<u64> {
        let mut end = end;
        for extent in self.extents.iter().rev() {
            // A segment has no points if it is empty or damaged.
            let Some(start) = extent.points.first().map(|point| point.offset) else { continue };
            if start < end && end <= first {
                return Some(extent.next - 1);
            }
            end = start;
        }
        None
    }

    fn position_of(&self, seq: u64) -> Option<usize> {
        self.extents.binary_search_by_key(&seq, |extent| extent.segment.seq).ok()
    }

    /// Records that the segment `seq` is loaded, and unloads others if there are too many. The newest segment still
    /// grows, and a damaged one has points that its sidecar lacks, so those stay.
    fn note_loaded(&mut self, seq: u64) {
        self.loaded.push_back(seq);
        let newest = self.extents.last().map(|extent| extent.segment.seq);
        let mut at = 0;
        while let Some(&oldest) = self.loaded.get(at).filter(|_| self.loaded.len() - at > LOADED_SEGMENTS_MAX) {
            if Some(oldest) == newest || self.holes.iter().any(|hole| hole.segment.seq == oldest) {
                at += 1;
                continue;
            }
            self.loaded.remove(at);
            if let Some(extent) = self.position_of(oldest).and_then(|at| self.extents.get_mut(at)) {
                extent.points = extent.points.first().copied().into_iter().collect();
                extent.is_loaded = false;
            }
        }
    }

    /// Returns the extent of the segment `seq`, unless it is loaded.
    pub(super) fn unloaded(&self, seq: u64) -> Option<Extent> {
        self.extents.get(self.position_of(seq)?).filter(|extent| !extent.is_loaded).cloned()
    }

    /// Returns an extent in which damage was found while it was not loaded. It may lack a point from which to scan.
    pub(super) fn unloaded_with_holes(&self) -> Option<Extent> {
        self.holes.iter().find_map(|hole| self.unloaded(hole.segment.seq))
    }

    /// Loads the segment `seq` with its index `points`.
    pub(super) fn load(&mut self, seq: u64, mut points: Vec<IndexPoint>) {
        points.retain(|point| self.hole_at(point.index).is_none());
        let Some(extent) = self.position_of(seq).and_then(|at| self.extents.get_mut(at)) else { return };
        if !std::mem::replace(&mut extent.is_loaded, true) {
            points.retain(|point| (extent.first..extent.next).contains(&point.index));
            points.append(&mut extent.points);
            points.sort_by_key(|point| point.index);
            points.dedup_by_key(|point| point.index);
            extent.points = points;
            self.note_loaded(seq);
        }
    }

    /// Records that an entry was appended to the newest segment at the offsets `at..end`.
    pub(super) fn push(&mut self, header: &EntryHeader, at: u64, end: u64) {
        let every = self.index_every;
        let extent = self.extents.last_mut().expect("an entry is appended to a segment");
        assert_eq!(Some(extent.segment.seq), self.active, "an entry was appended to a sealed segment");
        assert_eq!(header.index.0, extent.next, "the entry does not follow the last one");
        assert_eq!(at, extent.end, "the frame does not follow the last one");
        // Scans cannot cross a damaged range, so the first entry after such a range needs a point in the sparse index.
        let follows_hole = self.holes.last().is_some_and(|hole| hole.last + 1 == extent.next);
        if follows_hole || extent.points.last().is_none_or(|p| at - p.at >= every) {
            extent.points.push(IndexPoint::from_entry(header, at));
        }
        extent.next = header.index.0 + 1;
        extent.end = end;
    }

    /// Returns the hole (damaged range) that contains the entry `index`.
    pub(super) fn hole_at(&self, index: u64) -> Option<&Hole> {
        let at = self.holes.partition_point(|hole| hole.last < index);
        self.holes.get(at).filter(|hole| hole.first <= index)
    }

    /// Returns all holes (damaged ranges) in ascending order.
    pub(super) fn holes(&self) -> &[Hole] {
        &self.holes
    }

    /// Returns the damaged ranges in their public form. Adjacent ranges are merged, because a repair can verify them
    /// only together, against the intact entries at their outer ends.
    pub(super) fn damaged(&self) -> Vec<DamagedRange> {
        let mut ranges: Vec<DamagedRange> = Vec::with_capacity(self.holes.len());
        let first = self.first();
        for hole in self.holes.iter().filter(|hole| hole.last >= first) {
            match ranges.last_mut() {
                Some(range) if range.last.0 + 1 == hole.first => range.last = LogIndex(hole.last),
                // The damage may begin before the log start. Report only the part that has not been trimmed.
                _ => ranges.push(DamagedRange { first: LogIndex(hole.first.max(first)), ..hole.range() }),
            }
        }
        ranges
    }

    /// Returns the merged damaged range that contains the entry `index`.
    pub(super) fn range_at(&self, index: u64) -> Option<DamagedRange> {
        let hole = self.hole_at(index)?;
        let (first, last) = self.damaged_run_at(index)?;
        Some(DamagedRange { first: LogIndex(first), last: LogIndex(last), ..hole.range() })
    }

    /// Records the damaged ranges of a segment. Ranges that are already recorded stay unchanged.
    pub(super) fn add_holes(&mut self, holes: Vec<Hole>) {
        for hole in holes {
            self.add_hole(hole);
        }
    }

    /// Records the parts of `hole` that known damage does not already cover, and returns the first new part. Known
    /// ranges may overlap its start, middle or end.
    fn add_hole(&mut self, mut hole: Hole) -> Option<DamagedRange> {
        let mut new = None;
        loop {
            let at = self.holes.partition_point(|existing| existing.last < hole.first);
            let existing = self.holes.get(at).filter(|existing| existing.first <= hole.last);
            let Some(existing) = existing.map(|existing| (existing.first, existing.last, existing.at, existing.end))
            else {
                return new.or(self.insert(at, hole));
            };
            let (first, last, start, end) = existing;
            if first > hole.first {
                let part = Hole { last: first - 1, end: start, ..hole.clone() };
                new = new.or(self.insert(at, part));
            }
            if last >= hole.last {
                return new;
            }
            (hole.first, hole.at, hole.before) = (last + 1, end, None);
        }
    }

    fn insert(&mut self, at: usize, hole: Hole) -> Option<DamagedRange> {
        if self.holes.len() >= DAMAGED_RANGES_MAX
            && let Some(before) = at.checked_sub(1).and_then(|at| self.holes.get_mut(at))
            && before.segment.seq == hole.segment.seq
        {
            (before.last, before.end) = (hole.last, hole.end);
            return None;
        }
        let range = hole.range();
        self.holes.insert(at, hole);
        Some(range)
    }

    /// Records damage found by a read or a scrub. Returns the newly discovered part of the damaged range, excluding
    /// entries that a later segment supersedes. `after` is the next intact frame.
    pub(super) fn record_hole(&mut self, mut hole: Hole, after: Option<IndexPoint>) -> Option<DamagedRange> {
        let seq = hole.segment.seq;
        let extent = self.extents.iter_mut().find(|extent| extent.segment.seq == seq)?;
        if hole.last >= extent.next {
            // No intact frame follows, and the file may have been shortened. The repair needs its original length.
            (hole.last, hole.end) = (extent.next - 1, hole.end.max(extent.end));
        }
        if hole.first < extent.first || hole.first > hole.last {
            return None;
        }
        extent.points.retain(|point| !(hole.first..=hole.last).contains(&point.index));
        if let Some(after) = after.filter(|after| after.index == hole.last + 1 && after.index < extent.next) {
            let at = extent.points.partition_point(|point| point.index < after.index);
            if extent.points.get(at).is_none_or(|point| point.index != after.index) {
                extent.points.insert(at, after);
            }
        }
        self.add_hole(hole)
    }

    /// Marks the entries `first..=last` of segment `seq` as repaired, and adds their index `points`.
    pub(super) fn close_holes(&mut self, seq: u64, first: u64, last: u64, points: &[IndexPoint]) {
        self.holes.retain(|hole| hole.segment.seq != seq || hole.last < first || hole.first > last);
        let Some(extent) = self.extents.iter_mut().find(|extent| extent.segment.seq == seq) else { return };
        for point in points.iter().filter(|point| (extent.first..extent.next).contains(&point.index)) {
            let at = extent.points.partition_point(|existing| existing.index < point.index);
            if extent.points.get(at).is_none_or(|existing| existing.index != point.index) {
                extent.points.insert(at, *point);
            }
        }
    }

    /// Returns where to start scanning for the entry `index`, or `None` if it is absent or damaged.
    pub(super) fn route(&self, index: u64) -> Option<ScanRange> {
        let at = self.extents.partition_point(|e| e.first <= index).checked_sub(1)?;
        let extent = self.extents.get(at)?;
        if index >= extent.next || self.hole_at(index).is_some() {
            return None;
        }
        let point = extent.points.partition_point(|p| p.index <= index).checked_sub(1)?;
        let point = extent.points.get(point)?;
        // Scans cannot cross a damaged range. If such a range lies between the nearest index point and the entry, start
        // at the end of that range instead.
        let preceding = self.holes.partition_point(|hole| hole.last < index).checked_sub(1);
        let hole = preceding.and_then(|at| self.holes.get(at)).filter(|hole| hole.segment.seq == extent.segment.seq);
        let preceding = hole.filter(|hole| hole.last >= point.index);
        let point = preceding.map_or(*point, |hole| IndexPoint { index: hole.last + 1, at: hole.end, ..*point });
        Some(self.route_from(extent, &point))
    }

    /// Returns where to start scanning for the frame at the byte `at` of the segment `seq`.
    pub(super) fn route_to_byte(&self, seq: u64, at: u64) -> Option<ScanRange> {
        let extent = self.extents.get(self.position_of(seq)?)?;
        let point = extent.points.partition_point(|point| point.at <= at).saturating_sub(1);
        self.route(extent.points.get(point)?.index)
    }

    /// Builds a `ScanRange` from `point` to the next damaged range or the end of the segment's entries.
    fn route_from(&self, extent: &Extent, point: &IndexPoint) -> ScanRange {
        let hole = self.holes.partition_point(|hole| hole.last < point.index);
        let next = self.holes.get(hole).map_or(extent.next, |hole| extent.next.min(hole.first));
        ScanRange { segment: extent.segment.clone(), point: *point, next, end: extent.end }
    }

    /// Returns the first and last index of the run of adjacent damaged ranges that contains the entry `index`.
    pub(super) fn damaged_run_at(&self, index: u64) -> Option<(u64, u64)> {
        let at = self.holes.partition_point(|hole| hole.last < index);
        let hole = self.holes.get(at).filter(|hole| hole.first <= index)?;
        let (mut first, mut last) = (hole.first, hole.last);
        for before in self.holes.get(..at).unwrap_or_default().iter().rev() {
            if before.last + 1 != first {
                break;
            }
            first = before.first;
        }
        for next in self.holes.get(at + 1..).unwrap_or_default() {
            if next.first != last + 1 {
                break;
            }
            last = next.last;
        }
        Some((first.max(self.first()), last))
    }

    /// Whether the log's current entry at `index` is stored in the segment `seq`.
    pub(super) fn segment_contains(&self, seq: u64, index: u64) -> bool {
        self.extents.iter().any(|e| e.segment.seq == seq && (e.first..e.next).contains(&index))
    }

    /// Returns the first nonempty sealed segment numbered `seq` or higher, with the index range `first..next` of its
    /// entries that no later segment supersedes.
    pub(super) fn next_sealed(&self, seq: u64) -> Option<(Arc<Segment>, u64, u64)> {
        let extent = self.extents.iter().find(|e| e.segment.seq >= seq && e.first < e.next)?;
        (Some(extent.segment.seq) != self.active).then(|| (extent.segment.clone(), extent.first, extent.next))
    }

    /// Returns where to start scanning for the last entry that satisfies `before`. The predicate must be true for a
    /// prefix of the log and false afterwards.
    pub(super) fn search(&self, before: impl Fn(&IndexPoint) -> bool) -> Option<ScanRange> {
        let filled = |e: &&Extent| !e.points.is_empty();
        let extent = self.extents.iter().filter(filled).rev().find(|e| e.points.first().is_some_and(&before))?;
        let point = extent.points.partition_point(&before).checked_sub(1)?;
        Some(self.route_from(extent, extent.points.get(point)?))
    }
}
