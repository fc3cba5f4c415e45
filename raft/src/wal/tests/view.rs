//! Model-based tests that compare `View`, the in-memory map from log entries to segments, with a plain list of entries
//! and a set of damaged indexes.

use std::collections::BTreeSet;

use proptest::prelude::*;

use super::*;
use crate::wal::frame::{FRAME_HEADER_BYTES, time_key};
use crate::wal::hole::Hole;
use crate::wal::segment::Segment;
use crate::wal::view::IndexPoint;
use crate::{LogIndex, Position};

/// The number of bytes between index points.
const INDEX_EVERY: u64 = 300;
/// The index of the entry before the log start.
const START: u64 = 10;

/// An entry stored in a segment. It may still be part of the log, or a truncation may have superseded it.
#[derive(Clone, Copy, Debug)]
struct StoredEntry {
    seq: u64,
    header: EntryHeader,
    at: u64,
    end: u64,
}

impl StoredEntry {
    fn index(&self) -> u64 {
        self.header.index.0
    }

    fn point(&self) -> IndexPoint {
        IndexPoint::from_entry(&self.header, self.at)
    }
}

struct ViewModel {
    view: View,
    segments: Vec<Arc<Segment>>,
    /// The entries that are currently in the log.
    log: Vec<StoredEntry>,
    /// All entries ever written, including superseded ones.
    written: Vec<StoredEntry>,
    damaged: BTreeSet<u64>,
}

#[derive(Clone, Debug)]
enum Step {
    Push(u64),
    Trim { back: usize },
    Hole { pick: prop::sample::Index, entries: u64 },
    Close(prop::sample::Index),
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        8 => (1..40_u64).prop_map(|eights| Step::Push(eights * 8)),
        1 => (0..6_usize).prop_map(|back| Step::Trim { back }),
        3 => (any::<prop::sample::Index>(), 1..5_u64).prop_map(|(pick, entries)| Step::Hole { pick, entries }),
        2 => any::<prop::sample::Index>().prop_map(Step::Close),
    ]
}

fn hole(segment: &Arc<Segment>, first: u64, last: u64, at: u64, end: u64) -> Hole {
    Hole { segment: segment.clone(), at, end, first, last, what: "rot".to_owned(), before: None }
}

fn segment(seq: u64) -> Arc<Segment> {
    Arc::new(Segment { name: format!("segment {seq}"), seq, uid: seq })
}

fn view() -> View {
    let position = Position { index: LogIndex(START), term: Term(1) };
    View::new(Start { position, chain: 0, next_offset: 20 }, INDEX_EVERY)
}

/// Splits `set` into maximal runs of consecutive indexes.
fn groups(set: &BTreeSet<u64>) -> Vec<(u64, u64)> {
    let mut groups: Vec<(u64, u64)> = Vec::new();
    for index in set {
        match groups.last_mut() {
            Some((_, last)) if *last + 1 == *index => *last = *index,
            _ => groups.push((*index, *index)),
        }
    }
    groups
}

/// Checks, for each index, that the in-memory map `view` reports damage for exactly the entries in `damaged`.
fn check_damage(view: &View, damaged: &BTreeSet<u64>, indexes: std::ops::RangeInclusive<u64>) {
    let groups = groups(damaged);
    let reported: Vec<_> = view.damaged().iter().map(|range| (range.first.0, range.last.0)).collect();
    assert_eq!(reported, groups);
    assert!(view.holes().windows(2).all(|w| w[0].last < w[1].first), "ascending and apart");
    for index in indexes {
        let group = groups.iter().copied().find(|(first, last)| (*first..=*last).contains(&index));
        assert_eq!(view.damaged_run_at(index), group, "{index}");
        assert_eq!(view.range_at(index).map(|range| (range.first.0, range.last.0)), group, "{index}");
        let hole = view.hole_at(index);
        assert_eq!(hole.is_some(), group.is_some(), "{index}");
        assert!(hole.is_none_or(|hole| (hole.first..=hole.last).contains(&index)), "{index}");
    }
}

impl ViewModel {
    fn new() -> Self {
        let mut model =
            Self { view: view(), segments: Vec::new(), log: Vec::new(), written: Vec::new(), damaged: BTreeSet::new() };
        assert_eq!((model.view.first(), model.view.next(), model.view.active), (START + 1, START + 1, None));
        model.apply(Step::Trim { back: 0 });
        model
    }

    fn next(&self) -> u64 {
        START + 1 + self.log.len() as u64
    }

    fn apply(&mut self, step: Step) {
        match step {
            Step::Push(bytes) => {
                let seq = self.segments.len() as u64;
                let at = self.written.iter().rfind(|s| s.seq == seq).map_or(SEGMENT_HEADER_BYTES as u64, |s| s.end);
                let index = self.next();
                let mut header = *entry_after(None, 1, b"").header();
                (header.index, header.base_offset, header.time) = (LogIndex(index), 2 * index, Wall(index as i64));
                let stored = StoredEntry { seq, header, at, end: at + bytes };
                self.view.push(&header, at, stored.end);
                self.log.push(stored);
                self.written.push(stored);
            }
            Step::Trim { back } => {
                self.log.truncate(self.log.len().saturating_sub(back));
                let base = self.next();
                self.damaged.retain(|index| *index < base);
                self.segments.push(segment(self.segments.len() as u64 + 1));
                self.view.begin_segment(self.segments.last().unwrap().clone(), base, SEGMENT_HEADER_BYTES as u64);
            }
            Step::Hole { pick, entries } => self.discover_damage(pick, entries),
            Step::Close(pick) => self.repair_hole(pick),
        }
        self.check();
    }

    /// Simulates a read that finds damage in a segment, either in current entries of the log or in superseded ones.
    fn discover_damage(&mut self, pick: prop::sample::Index, entries: u64) {
        let Some(first) = (!self.written.is_empty()).then(|| *pick.get(&self.written)) else { return };
        let in_file = |index: u64| self.written.iter().find(|s| s.seq == first.seq && s.index() == index);
        let in_log = |s: &StoredEntry| self.log.iter().any(|l| (l.seq, l.at) == (s.seq, s.at));
        let mut last = first;
        // Extend the damage up to the next intact frame.
        while let Some(next) = in_file(last.index() + 1)
            && (last.index() + 1 < first.index() + entries || in_log(next) && self.damaged.contains(&next.index()))
        {
            last = *next;
        }
        let after = in_file(last.index() + 1).map(StoredEntry::point);
        let segment = self.segments[first.seq as usize - 1].clone();
        let new = (first.index()..=last.index())
            .filter(|index| in_log(&first) && in_file(*index).is_some_and(in_log) && !self.damaged.contains(index));
        let new: Vec<u64> = new.collect();
        self.damaged.extend(&new);
        let hole = hole(&segment, first.index(), last.index(), first.at, last.end);
        let reported = self.view.record_hole(hole, after);
        assert_eq!(reported.map(|range| range.first.0), new.first().copied());
    }

    /// Simulates the repair of one damaged range.
    fn repair_hole(&mut self, pick: prop::sample::Index) {
        let holes = self.view.holes();
        let Some(hole) = (!holes.is_empty()).then(|| pick.get(holes).clone()) else { return };
        // Also supply a point of the sparse index for the entry after the repaired range, even if a truncation has
        // superseded that entry.
        let near = (hole.first..=hole.last + 1).filter(|index| !self.damaged.contains(index) || *index <= hole.last);
        let near: Vec<u64> = near.collect();
        let of_segment = self.written.iter().filter(|s| s.seq == hole.segment.seq);
        let points: Vec<IndexPoint> =
            of_segment.filter(|s| near.contains(&s.index())).map(StoredEntry::point).collect();
        self.view.close_holes(hole.segment.seq, hole.first, hole.last, &points);
        self.damaged.retain(|index| !(hole.first..=hole.last).contains(index));
    }

    fn check(&self) {
        let (view, active) = (&self.view, self.segments.len() as u64);
        assert_eq!((view.first(), view.next(), view.active), (START + 1, self.next(), Some(active)));
        check_damage(view, &self.damaged, 0..=self.next() + 1);
        for index in 0..=self.next() + 1 {
            let stored = index.checked_sub(START + 1).and_then(|at| self.log.get(at as usize));
            let route = view.route(index);
            let Some(stored) = stored.filter(|_| !self.damaged.contains(&index)) else {
                assert!(route.is_none(), "there is no way to {index}");
                continue;
            };
            let route = route.unwrap_or_else(|| panic!("there is a way to {index}"));
            self.check_route(&route, stored);
        }
        let seqs = 0..=active + 1;
        for seq in seqs {
            for index in 0..=self.next() + 1 {
                let holds = self.log.iter().any(|s| s.seq == seq && s.index() == index);
                assert_eq!(view.segment_contains(seq, index), holds, "{index} in {seq}");
            }
            // Scrubs skip the active segment and segments whose entries are all superseded.
            let next = self.log.iter().find(|s| s.seq >= seq).map(|s| s.seq).filter(|seq| *seq != active);
            let at_rest = next.map(|seq| {
                let of: Vec<u64> = self.log.iter().filter(|s| s.seq == seq).map(StoredEntry::index).collect();
                (seq, of[0], of[of.len() - 1] + 1)
            });
            let reported = view.next_sealed(seq).map(|(segment, first, next)| (segment.seq, first, next));
            assert_eq!(reported, at_rest, "from {seq}");
        }
        self.check_search();
    }

    /// Checks the scan range `route` for the entry `stored`: all frames from the start of the range to that entry are
    /// intact, and the range stops before damaged or superseded entries.
    fn check_route(&self, route: &crate::wal::view::ScanRange, stored: &StoredEntry) {
        let index = stored.index();
        assert!(route.point.index <= index && index < route.next, "{index}: {route:?}");
        let scanned: Vec<_> =
            self.log.iter().filter(|s| (route.point.index..route.next).contains(&s.index())).collect();
        assert_eq!(scanned[0].point(), route.point);
        assert!(scanned.iter().all(|s| s.seq == route.segment.seq && !self.damaged.contains(&s.index())), "{route:?}");
        let could_continue = self
            .log
            .iter()
            .any(|s| s.seq == stored.seq && s.index() == route.next && !self.damaged.contains(&route.next));
        assert!(!could_continue, "{route:?} could go on");
        let end = self.written.iter().rfind(|s| s.seq == stored.seq).map(|s| s.end);
        assert_eq!(Some(route.end), end);
    }

    /// Checks that the points of the sparse index are sorted and refer to current entries of the log, and that `search`
    /// returns the last point that satisfies its predicate.
    fn check_search(&self) {
        let points: Vec<IndexPoint> = self.view.extents.iter().flat_map(|extent| extent.points.clone()).collect();
        assert!(points.windows(2).all(|w| w[0].index < w[1].index), "{points:?}");
        for point in &points {
            let at = self.log.iter().find(|s| s.index() == point.index).map(StoredEntry::point);
            assert_eq!(at.as_ref(), Some(point), "a point is an entry of the log in force");
        }
        for limit in 0..=2 * self.next() + 2 {
            let found = self.view.search(|point| point.offset < limit).map(|route| route.point);
            assert_eq!(found, points.iter().rfind(|point| point.offset < limit).copied(), "below {limit}");
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: Sweep::random(400), failure_persistence: None, ..ProptestConfig::default()
    })]

    /// Every intact entry of the log can be reached by scanning intact frames of its own segment, starting at a point
    /// of the sparse index. Damaged and superseded entries cannot be reached.
    #[test]
    fn index_lookup_finds_every_entry_except_damaged_and_superseded_ones(steps in prop::collection::vec(step(), 1..60)) {
        let mut model = ViewModel::new();
        for step in steps {
            model.apply(step);
        }
    }

    /// Damaged ranges added in any order, with overlaps or duplicates, yield the union of their entries.
    #[test]
    fn overlapping_damaged_ranges_merge_into_their_union(ranges in prop::collection::vec((START + 1..60, 1..6_u64), 1..20)) {
        let mut view = view();
        let mut damaged = BTreeSet::new();
        for (first, len) in ranges {
            damaged.extend(first..first + len);
            view.add_holes(vec![hole(&segment(first / 16), first, first + len - 1, first * 100, (first + len) * 100)]);
            check_damage(&view, &damaged, 0..=70);
            for hole in view.holes() {
                assert_eq!((hole.at, hole.end), (hole.first * 100, (hole.last + 1) * 100));
            }
        }
    }
}

/// A failing disk must not exhaust memory, so the number of damaged ranges is limited. At the limit, a new range is
/// merged with the preceding range in the same segment, and the entries between the two count as damaged too. A range
/// in another segment is still added separately.
#[test]
fn damaged_ranges_are_merged_beyond_count_limit() {
    let (mut view, one) = (view(), segment(1));
    let max = crate::wal::DAMAGED_RANGES_MAX as u64;
    view.add_holes((1..=max).map(|n| hole(&one, 10 * n, 10 * n, 1_000 * n, 1_000 * n + 100)).collect());
    assert_eq!(view.holes().len() as u64, max);
    let last = 10 * max;
    view.add_holes(vec![hole(&one, last + 5, last + 6, 1_000 * max + 500, 1_000 * max + 700)]);
    assert_eq!(view.holes().len() as u64, max);
    let grown = view.hole_at(last + 3).unwrap();
    assert_eq!((grown.first, grown.last, grown.at, grown.end), (last, last + 6, 1_000 * max, 1_000 * max + 700));
    assert!(view.hole_at(last + 7).is_none());
    // A damaged range with no earlier one in its own segment cannot be merged, so it is added although that exceeds the
    // limit.
    view.add_holes(vec![hole(&one, 5, 5, 50, 60)]);
    view.add_holes(vec![hole(&segment(2), last + 20, last + 20, 0, 100)]);
    assert_eq!(view.holes().len() as u64, max + 2);
}

/// An index point is the same whether it is built from the entry header or from the frame header.
#[test]
fn index_point_is_same_from_entry_header_and_frame_header() {
    let entry = entry_after(None, 1, b"x");
    let mut bytes = Vec::new();
    frame::encode(&mut bytes, 5, 4096, 0, &entry);
    let header = frame::decode_header(&bytes[..FRAME_HEADER_BYTES], 5, 4096).unwrap();
    assert_eq!(IndexPoint::from_frame(&header, 4096), IndexPoint::from_entry(entry.header(), 4096));
    assert_eq!(IndexPoint::from_entry(entry.header(), 4096).time, time_key(entry.header().time));
    let times = [i64::MIN, -1, 0, 1, i64::MAX].map(|time| time_key(Wall(time)));
    assert!(times.is_sorted() && times[0] == 0 && times[4] == u64::MAX);
}
