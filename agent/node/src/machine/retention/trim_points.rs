//! Trim points: the positions at which the log can be trimmed, and the bounded table that stores them.
//!
//! A log can be of any length, so some points are dropped when the table is full. The remaining points are spread over
//! the whole log by size, record count and time. If the table covered only the recent part of the log, a policy that
//! retains more than that part would find no point at which to trim.

use crate::machine::internal_command::SegmentEnd;
use quorate_raft::wal::Start;
use quorate_raft::{LogIndex, Position, Term, Wall};
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;

/// The maximum number of trim points in the table.
pub(super) const TRIM_POINTS_MAX: usize = 4096;
/// The number of oldest trim points that are never dropped when the full table is thinned out. The log on disk starts
/// at one of them.
const OLDEST_KEPT: usize = 2;
/// The number of newest trim points that are never dropped when the full table is thinned out. Members take and compare
/// checkpoints at these points.
const NEWEST_KEPT: usize = 1024;
/// When the table is full, a trim point is dropped only if the resulting gap is at most `1 / PARTS` of the log. This
/// must hold for three measures: bytes, records and time. Up to two trim points may therefore remain per `1 / PARTS` of
/// the log, for each measure.
const PARTS: u64 = 256;

/// A position at which the log can be trimmed. It lies directly before a checkpoint marker, an entry at which every
/// member takes a checkpoint. Once all earlier records are deleted, it can also lie between two markers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrimPoint {
    /// The position of the last entry before this trim point.
    pub before: Position,
    /// The chain hash of the last entry before this trim point. A chain hash is a running hash of an entry and all
    /// earlier ones.
    pub before_chain: u64,
    /// The offset of the first record after this trim point.
    pub next_offset: u64,
    /// The Raft term of the first entry after this trim point (the checkpoint marker).
    pub term: Term,
    /// The chain hash of the first entry after this trim point (the checkpoint marker). A chain hash is a running hash
    /// of an entry and all earlier ones.
    pub chain: u64,
    /// The timestamp of the first entry after this trim point (the checkpoint marker).
    pub time: Wall,
    /// The total time during which the log had a leader up to this trim point, in microseconds.
    pub running_us: u64,
    /// The number of log bytes from the first trim point ever recorded to this one.
    pub bytes: u64,
}

impl TrimPoint {
    /// Returns a trim point of which only the [start](Self::start) is known.
    pub(crate) fn at(Start { position: before, chain: before_chain, next_offset }: Start) -> Self {
        Self { before, before_chain, next_offset, term: before.term, chain: 0, time: Wall(0), running_us: 0, bytes: 0 }
    }

    /// Returns the log index of the first entry after this trim point (the checkpoint marker).
    #[must_use]
    pub fn index(&self) -> LogIndex {
        self.before.index.next()
    }

    /// Returns the start position of a write-ahead log that is trimmed at this point.
    #[must_use]
    pub fn start(&self) -> Start {
        Start { position: self.before, chain: self.before_chain, next_offset: self.next_offset }
    }
}

/// Adds the trim point at `end`, if a marker follows it. A log that starts there gets its configuration from that marker.
pub(super) fn insert(trim_points: &mut VecDeque<TrimPoint>, end: SegmentEnd) {
    let SegmentEnd { before, before_chain, next_offset, term, chain, time } = end;
    let at = trim_points.partition_point(|point| point.before.index < before.index);
    let Some(next) = trim_points.get(at).filter(|next| next.before.index > before.index) else { return };
    if trim_points.len() >= TRIM_POINTS_MAX {
        return;
    }
    // Neither measure is known here. These bounds never make a record look older than it is.
    let running_us = next.running_us;
    let bytes = trim_points[at.saturating_sub(1)].bytes;
    trim_points.insert(at, TrimPoint { before, before_chain, next_offset, term, chain, time, running_us, bytes });
}

/// Returns the distance between two trim points in bytes, in records, and in time during which the log had a leader.
fn gap(from: &TrimPoint, to: &TrimPoint) -> [u64; 3] {
    let measures = |trim_point: &TrimPoint| [trim_point.bytes, trim_point.next_offset, trim_point.running_us];
    let (from, to) = (measures(from), measures(to));
    std::array::from_fn(|measure| to[measure].saturating_sub(from[measure]))
}

/// Drops closely spaced trim points if the table exceeds its limit.
pub(super) fn thin(trim_points: &mut VecDeque<TrimPoint>, is_needed: impl Fn(LogIndex) -> bool) {
    if trim_points.len() <= TRIM_POINTS_MAX {
        return;
    }
    let all = &*trim_points.make_contiguous();
    let add = |sum: [u64; 3], gap: [u64; 3]| std::array::from_fn(|measure| sum[measure].saturating_add(gap[measure]));
    let total = all.windows(2).map(|pair| gap(&pair[0], &pair[1])).fold([0; 3], add);
    let is_small = |gap: [u64; 3]| gap.iter().zip(total).all(|(gap, total)| *gap <= total / PARTS);
    let newest = all.len() - NEWEST_KEPT;
    let mut retained = all[..OLDEST_KEPT].to_vec();
    for pair in all[OLDEST_KEPT..=newest].windows(2) {
        if is_needed(pair[0].index()) || !retained.last().is_some_and(|before| is_small(gap(before, &pair[1]))) {
            retained.push(pair[0]);
        }
    }
    retained.extend(&all[newest..]);
    *trim_points = retained.into();
}

/// Drops most of the points before the entry `start`, if there are many. Compaction has deleted their entries, so they
/// only show the ages of offsets.
pub(super) fn thin_before(trim_points: &mut VecDeque<TrimPoint>, start: LogIndex) {
    let count = trim_points.partition_point(|point| point.index() < start);
    if count as u64 <= PARTS {
        return;
    }
    let distance_us = trim_points[count - 1].running_us.saturating_sub(trim_points[0].running_us) / (PARTS / 2);
    let mut next_us = 0;
    trim_points.retain(|point| {
        let is_kept = point.index() >= start || point.running_us >= next_us;
        if is_kept {
            next_us = point.running_us + distance_us + 1;
        }
        is_kept
    });
}
