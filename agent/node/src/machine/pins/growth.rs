//! Measures how many bytes of records, other than snapshots, the log has gained since an offset.
//!
//! A snapshot names an offset in the past, so a counter alone is not enough. The table of samples is exact for recent
//! entries, and becomes sparser with their distance from the end of the log.

use quorate_protocol::record::RECORD_HEADER_BYTES;
use serde::{Deserialize, Serialize};

/// The number of samples at which the table is thinned out. At most about 760 remain, for any size of log.
const SAMPLES_MAX: usize = 1024;
/// A sample is dropped only if the resulting gap is at most `1 / PARTS` of the bytes that follow the gap.
const PARTS: u64 = 8;

/// The total size of the counted entries, with samples of its history.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Growth {
    /// The offset at which counting began.
    start: u64,
    bytes: u64,
    /// The first offset of an entry, and `bytes` before that entry. Both ascend.
    samples: Vec<(u64, u64)>,
}

impl Growth {
    pub(super) fn starting_at(start: u64) -> Self {
        Self { start, ..Self::default() }
    }

    /// Counts an entry of `bytes` bytes whose first record is at `offset`.
    pub(super) fn add(&mut self, offset: u64, bytes: u64) {
        if self.samples.len() >= SAMPLES_MAX {
            self.thin();
        }
        self.samples.push((offset, self.bytes));
        self.bytes = self.bytes.saturating_add(bytes);
    }

    /// Returns a lower bound for the size of the entries that begin at or after `offset`. It is at least 8/9 of the true
    /// size, unless `offset` is before the start. Records before the start count with the minimum size of a record.
    pub(super) fn bytes_since(&self, offset: u64) -> u64 {
        let at = self.samples.partition_point(|(first, _)| *first < offset);
        let counted = self.samples.get(at).map_or(0, |(_, before)| self.bytes - before);
        counted.saturating_add(self.start.saturating_sub(offset).saturating_mul(RECORD_HEADER_BYTES as u64))
    }

    /// Returns whether a decoded value is consistent.
    pub(super) fn is_valid(&self) -> bool {
        self.samples.len() <= SAMPLES_MAX
            && self.samples.is_sorted_by(|a, b| a.0 < b.0 && a.1 <= b.1)
            && self.samples.last().is_none_or(|(_, before)| *before <= self.bytes)
    }

    fn thin(&mut self) {
        let mut retained: Vec<(u64, u64)> = Vec::with_capacity(SAMPLES_MAX);
        for pair in self.samples.windows(2) {
            let next = pair[1].1;
            if retained.last().is_none_or(|(_, previous)| next - previous > (self.bytes - next) / PARTS) {
                retained.push(pair[0]);
            }
        }
        retained.extend(self.samples.last());
        self.samples = retained;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn estimate_is_a_close_lower_bound_and_table_stays_bounded() {
        let sizes: Vec<u64> = (0..50_000).map(|n| if n % 977 == 0 { 1 << 20 } else { 100 + n % 7 }).collect();
        let mut growth = Growth::default();
        for (n, size) in (0..).zip(&sizes) {
            growth.add(2 * n, *size);
            assert!(growth.samples.len() <= SAMPLES_MAX);
        }
        assert!(growth.is_valid());
        assert_eq!(growth.bytes_since(2 * sizes.len() as u64), 0);
        let mut exact = 0;
        for (n, size) in sizes.iter().enumerate().rev() {
            exact += size;
            let estimate = growth.bytes_since(2 * n as u64);
            assert!(estimate <= exact && estimate >= exact / 9 * 8, "entry {n}: {estimate} of {exact}");
        }
    }

    #[test]
    fn records_before_the_start_count_with_their_minimum_size() {
        let mut growth = Growth::starting_at(10);
        growth.add(10, 500);
        assert_eq!([8, 10, 11].map(|offset| growth.bytes_since(offset)), [548, 500, 0]);
    }
}
