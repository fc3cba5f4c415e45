//! The records and the state that a recovery is known to lose.

use std::fmt;
use std::ops::Range;

/// The number of ranges that a message names.
const RANGES_NAMED_MAX: usize = 16;

/// What a recovery loses, other than the entries that only other disks had.
#[derive(Clone, Debug, Default)]
pub struct Losses {
    pub offsets: LostOffsets,
    pub state: Option<LostState>,
}

/// The part of the replicated state that the disk lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "lowercase")]
pub enum LostState {
    /// The changes in damaged entries that no checkpoint covers.
    Changes,
    /// Everything from before the log's first readable entry.
    All,
}

/// The offsets whose records are lost, in ascending order.
#[derive(Clone, Debug, Default, serde::Serialize)]
pub struct LostOffsets(Vec<LostRange>);

#[derive(Clone, Copy, Debug, serde::Serialize)]
struct LostRange {
    first: u64,
    /// `None` if the end of the log is unreadable.
    last: Option<u64>,
}

impl LostOffsets {
    pub(super) fn of(ranges: &[Range<u64>]) -> Self {
        let ranges = ranges.iter().filter(|range| !range.is_empty());
        Self(ranges.map(|range| LostRange { first: range.start, last: Some(range.end - 1) }).collect())
    }

    /// Adds all offsets from `first` on.
    pub(super) fn add_rest(&mut self, first: u64) {
        self.0.push(LostRange { first, last: None });
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl fmt::Display for LostOffsets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let describe = |&LostRange { first, last }: &LostRange| match last {
            Some(last) if last == first => first.to_string(),
            Some(last) => format!("{first} to {last}"),
            None => format!("{first} and later"),
        };
        let noun = if matches!(self.0[..], [only] if only.last == Some(only.first)) { "offset" } else { "offsets" };
        write!(f, "{noun} {}", Vec::from_iter(self.0.iter().take(RANGES_NAMED_MAX).map(describe)).join(", "))?;
        match self.0.len().saturating_sub(RANGES_NAMED_MAX) {
            0 => Ok(()),
            more => write!(f, ", and {more} more ranges that `--format json` lists"),
        }
    }
}
