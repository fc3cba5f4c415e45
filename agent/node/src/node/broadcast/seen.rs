//! Tracks which sequence numbers have been received from one origin, so that each event is delivered once however often
//! and by whatever route it arrives.

use std::collections::BTreeSet;

/// Maximum number of received sequence numbers that are tracked above a gap. If more arrive, the oldest gap is skipped.
const ABOVE_MAX: usize = 65_536;

/// The set of sequence numbers received from one origin.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct SeenSet {
    /// The lowest sequence number that is still awaited. All lower ones have been received or skipped.
    next: u64,
    above: BTreeSet<u64>,
}

impl SeenSet {
    pub(super) fn next(&self) -> u64 {
        self.next
    }

    pub(super) fn contains(&self, seq: u64) -> bool {
        seq < self.next || self.above.contains(&seq)
    }

    /// Stops waiting for sequence numbers below `oldest`, which no member retains any more.
    pub(super) fn skip_before(&mut self, oldest: u64) {
        self.next = self.next.max(oldest);
        self.above = self.above.split_off(&self.next);
        while self.above.remove(&self.next) {
            self.next += 1;
        }
    }

    /// Records `seq`, and returns whether it is new.
    pub(super) fn insert(&mut self, seq: u64) -> bool {
        if self.contains(seq) {
            return false;
        }
        self.above.insert(seq);
        let oldest = if self.above.len() > ABOVE_MAX { self.above.first().copied().unwrap_or(0) } else { 0 };
        self.skip_before(oldest);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sequence_numbers_are_deduplicated_in_any_order() {
        let mut seen = SeenSet::default();
        let all = [0, 3, 1, 1, 3, 2, 0, 4];
        let first: Vec<bool> = all.iter().map(|seq| seen.insert(*seq)).collect();
        assert_eq!(first, [true, true, true, false, false, true, false, true]);
        assert_eq!((seen.next(), seen.above.len()), (5, 0));
    }

    #[test]
    fn expired_sequence_numbers_are_skipped() {
        let mut seen = SeenSet::default();
        assert!(seen.insert(7) && seen.insert(9));
        seen.skip_before(6);
        assert_eq!(seen.next(), 6);
        assert!(seen.insert(6), "it may still come");
        assert_eq!(seen.next(), 8);
        seen.skip_before(2);
        assert_eq!(seen.next(), 8, "never backwards");
    }

    #[test]
    fn seen_set_stays_bounded_with_many_gaps() {
        let mut seen = SeenSet::default();
        for n in 0..2 * ABOVE_MAX as u64 {
            seen.insert(2 * n + 1);
        }
        assert!(seen.above.len() <= ABOVE_MAX);
        assert!(seen.contains(1), "an evicted broadcast is not delivered twice");
    }
}
