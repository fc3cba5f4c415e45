//! Places where the log may begin, and which of them are remembered.
//!
//! Their table has a bound, and a log may be of any length. Those that stay are spread over the whole log by each measure that a policy
//! can use. Otherwise a policy that keeps more than the table covers would find no place to cut at.

use quorate_raft::wal::Start;
use quorate_raft::{LogIndex, Position, Term, Wall};
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;

/// Places that are remembered.
pub(super) const PLACES_MAX: usize = 4096;
/// The log on disk begins at one of the first two.
const OLDEST_KEPT: usize = 2;
/// States are saved and compared at the newest ones.
const NEWEST_KEPT: usize = 1024;
/// A forgotten place leaves a gap of at most one of so many parts of the log. Two places for each part and measure may stay.
const PARTS: u64 = 256;

/// Where the log may begin: directly before a milestone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Place {
    /// The entry before the milestone.
    pub before: Position,
    /// The hash of that and all before it.
    pub before_chain: u64,
    /// The offset of the next record.
    pub next_offset: u64,
    /// The term of the milestone.
    pub term: Term,
    /// Its hash.
    pub chain: u64,
    /// Its time.
    pub time: Wall,
    /// For how long somebody had led the log by then, in microseconds.
    pub running_us: u64,
    /// Bytes of log from the first place that was remembered up to here.
    pub bytes: u64,
}

impl Place {
    /// The index of the milestone.
    #[must_use]
    pub fn index(&self) -> LogIndex {
        self.before.index.next()
    }

    /// The same for a log on disk.
    #[must_use]
    pub fn start(&self) -> Start {
        Start { position: self.before, chain: self.before_chain, next_offset: self.next_offset }
    }
}

/// From one place to a later one: bytes, records and running time.
fn gap(from: &Place, to: &Place) -> [u64; 3] {
    let measures = |place: &Place| [place.bytes, place.next_offset, place.running_us];
    let (from, to) = (measures(from), measures(to));
    std::array::from_fn(|measure| to[measure].saturating_sub(from[measure]))
}

/// Forgets places if there are too many.
pub(super) fn thin(places: &mut VecDeque<Place>) {
    if places.len() <= PLACES_MAX {
        return;
    }
    let all = &*places.make_contiguous();
    let add = |sum: [u64; 3], gap: [u64; 3]| std::array::from_fn(|measure| sum[measure].saturating_add(gap[measure]));
    let whole = all.windows(2).map(|pair| gap(&pair[0], &pair[1])).fold([0; 3], add);
    let is_small = |gap: [u64; 3]| gap.iter().zip(whole).all(|(gap, whole)| *gap <= whole / PARTS);
    let newest = all.len() - NEWEST_KEPT;
    let mut kept = all[..OLDEST_KEPT].to_vec();
    for pair in all[OLDEST_KEPT..=newest].windows(2) {
        if !kept.last().is_some_and(|before| is_small(gap(before, &pair[1]))) {
            kept.push(pair[0]);
        }
    }
    kept.extend(&all[newest..]);
    *places = kept.into();
}
