//! In-memory metadata of the log: first index, last index and runs of equal term, without payloads.
//!
//! It does no I/O and cannot fail. A few dozen runs are enough to look up the term of any entry.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use crate::{LogIndex, Position, Run, Term};

/// Number of recent entries whose size is tracked for flow control (8 bytes each).
const SIZES_MAX: usize = 65_536;
/// Initial size estimate for entries whose size is not tracked, such as those written before a restart. If the estimate
/// is too low, the core plans oversized messages, which the caller may shorten. If the estimate is too high, followers
/// catch up more slowly.
const ESTIMATED_ENTRY_BYTES: u64 = 1024;
/// Lower bound for the entry size estimate, which adapts to disk reads. Messages are also limited by entry count.
const ESTIMATED_ENTRY_BYTES_MIN: u64 = 64;

#[derive(Clone, Debug)]
pub(crate) struct Log {
    start: Position,
    runs: Vec<Run>,
    last: LogIndex,
    /// A running total of entry sizes in bytes, counted since startup, with one element for each recent entry. The
    /// final element is the total up to and including the entry `last`.
    sizes: VecDeque<u64>,
    /// Cumulative size in bytes before the first element of `sizes`.
    sizes_before: u64,
    /// Estimated size in bytes of an entry whose size is not tracked.
    estimated_entry_bytes: u64,
}

impl Log {
    pub(crate) fn new(start: Position, runs: Vec<Run>, last: LogIndex) -> Self {
        Self {
            start,
            runs,
            last,
            sizes: VecDeque::new(),
            sizes_before: 0,
            estimated_entry_bytes: ESTIMATED_ENTRY_BYTES,
        }
    }

    pub(crate) fn start(&self) -> Position {
        self.start
    }

    /// Discards all entries up to and including `after`, which becomes the log start.
    pub(crate) fn compact(&mut self, after: Position) {
        let next = after.index.next();
        let keep = self.runs.partition_point(|run| run.first <= next).saturating_sub(1);
        self.runs.drain(..keep);
        match self.runs.first_mut() {
            Some(_) if after.index == self.last => self.runs.clear(),
            Some(run) => run.first = run.first.max(next),
            None => {}
        }
        self.start = after;
    }

    pub(crate) fn last(&self) -> Position {
        let term = self.runs.last().map_or(self.start.term, |run| run.term);
        Position { index: self.last, term }
    }

    pub(crate) fn runs(&self) -> &[Run] {
        &self.runs
    }

    pub(crate) fn term_at(&self, index: LogIndex) -> Option<Term> {
        if index > self.last || index < self.start.index {
            return None;
        }
        if index == self.start.index {
            return Some(self.start.term);
        }
        let run = self.runs.partition_point(|run| run.first <= index);
        self.runs.get(run.checked_sub(1)?).map(|run| run.term)
    }

    pub(crate) fn position(&self, index: LogIndex) -> Option<Position> {
        self.term_at(index).map(|term| Position { index, term })
    }

    pub(crate) fn append(&mut self, term: Term, bytes: u32) -> Position {
        let index = self.last.next();
        assert!(term >= self.last().term, "terms must not decrease along the log");
        if self.runs.last().is_none_or(|run| run.term != term) {
            self.runs.push(Run { first: index, term });
        }
        self.last = index;
        let total = self.sizes.back().copied().unwrap_or(self.sizes_before);
        self.sizes.push_back(total + u64::from(bytes));
        if self.sizes.len() > SIZES_MAX {
            self.sizes_before = self.sizes.pop_front().unwrap_or(self.sizes_before);
        }
        Position { index, term }
    }

    /// Removes the entry at `from` and all later entries.
    pub(crate) fn truncate(&mut self, from: LogIndex) {
        assert!(from > self.start.index, "cannot truncate at or before the log start");
        while self.last >= from {
            if self.sizes.pop_back().is_none() {
                self.last = from.prev();
                break;
            }
            self.last = self.last.prev();
        }
        let keep = self.runs.partition_point(|run| run.first < from);
        self.runs.truncate(keep);
    }

    /// Replaces the terms of a range of entries with the terms in `runs`. The range starts with the first run and ends
    /// at index `last`. Does nothing if a term would then decrease along the log, or if the term of the log's last
    /// entry would change.
    pub(crate) fn correct_terms(&mut self, runs: &[Run], last: LogIndex) {
        let (Some(head), Some(tail)) = (runs.first(), runs.last()) else { return };
        let ascend = runs.windows(2).all(|pair| pair[0].first < pair[1].first && pair[0].term < pair[1].term);
        let inside = head.first > self.start.index && tail.first <= last && last <= self.last;
        let before = self.term_at(head.first.prev()).is_some_and(|before| before <= head.term);
        let next = if last == self.last { Some(tail.term) } else { self.term_at(last.next()) };
        let keeps_end = last < self.last || tail.term == self.last().term;
        let Some(next) = next.filter(|next| ascend && inside && before && keeps_end && tail.term <= *next) else {
            return;
        };
        let mut all: Vec<Run> = Vec::with_capacity(self.runs.len() + runs.len() + 1);
        let run_after = Run { first: last.next(), term: next };
        let kept_before = self.runs.iter().copied().filter(|run| run.first < head.first);
        let kept_after = self.runs.iter().copied().filter(|run| run.first > last.next());
        let run_after = (last < self.last).then_some(run_after);
        for run in kept_before.chain(runs.iter().copied()).chain(run_after).chain(kept_after) {
            if all.last().is_none_or(|known| known.term != run.term) {
                all.push(run);
            }
        }
        self.runs = all;
    }

    /// Returns the total size in bytes of the entries in `after + 1 ..= to`.
    pub(crate) fn bytes(&self, after: LogIndex, to: LogIndex) -> u64 {
        let to = to.min(self.last);
        if after >= to {
            return 0;
        }
        let first_known = LogIndex(self.last.0 + 1 - self.sizes.len() as u64);
        let upto = |index: LogIndex| match index.0.checked_sub(first_known.0) {
            Some(i) => self.sizes.get(usize::try_from(i).unwrap_or(usize::MAX)).copied().unwrap_or(self.sizes_before),
            None => self.sizes_before,
        };
        let untracked_entries = to.0.min(first_known.0 - 1).saturating_sub(after.0);
        upto(to) - upto(after) + untracked_entries.saturating_mul(self.estimated_entry_bytes)
    }

    /// Updates the size estimate for untracked entries from the average size of those last read from disk.
    pub(crate) fn set_entry_size_estimate(&mut self, entry_bytes: u64) {
        self.estimated_entry_bytes = entry_bytes.max(ESTIMATED_ENTRY_BYTES_MIN);
    }

    /// Returns the last index of a batch that starts at `first` and respects both limits. A batch has at least one
    /// entry.
    pub(crate) fn batch(&self, first: LogIndex, bytes_max: u32, entries_max: u32) -> LogIndex {
        let furthest = self.last.0.min(first.0.saturating_add(u64::from(entries_max.max(1)) - 1));
        let (mut low, mut high) = (first.0, furthest.max(first.0));
        // Binary search invariant: `low` fits or is `first`, and `high + 1` does not fit or is out of range.
        while low < high {
            let middle = low + (high - low).div_ceil(2);
            if self.bytes(first.prev(), LogIndex(middle)) <= u64::from(bytes_max) {
                low = middle;
            } else {
                high = middle - 1;
            }
        }
        LogIndex(low)
    }

    /// Caps `index` at the last index of the log. Returns the capped index, and the latest term runs (ranges of entries
    /// with the same term) that start at or before it. At most `runs_max` runs are returned, in ascending order.
    pub(crate) fn latest_runs(&self, index: LogIndex, runs_max: usize) -> (LogIndex, Vec<Run>) {
        let covered = index.min(self.last);
        let to = self.runs.partition_point(|run| run.first <= covered);
        let from = to.saturating_sub(runs_max.max(1));
        (covered, self.runs[from..to].to_vec())
    }

    /// Returns the last index at which this log matches another log. `runs` holds the other log's latest term runs
    /// (ranges of entries with the same term), which end at `last`. By log matching (§3.5), equal terms at one index
    /// imply equal prefixes. If no run matches, returns the index before the first run, which is an upper bound for the
    /// match.
    pub(crate) fn match_point(&self, last: LogIndex, runs: &[Run]) -> LogIndex {
        let mut end = last;
        for run in runs.iter().rev() {
            if let Some(i) = self.runs.iter().rposition(|mine| mine.term == run.term) {
                let mine_end = self.runs.get(i + 1).map_or(self.last, |next| next.first.prev());
                let common = end.min(mine_end);
                if common >= run.first && common >= self.runs[i].first {
                    return common;
                }
            }
            end = run.first.prev();
        }
        end.min(self.last)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn log_of(terms: &[u64]) -> Log {
        let mut log = Log::new(Position::ZERO, Vec::new(), LogIndex::ZERO);
        for &term in terms {
            log.append(Term(term), 10);
        }
        log
    }

    /// Generates the terms of two logs that share a prefix and then diverge, and the length of that prefix.
    fn two_logs() -> impl Strategy<Value = (Vec<u64>, Vec<u64>, usize)> {
        let steps = || proptest::collection::vec(0u64..2, 0..12);
        (steps(), steps(), steps()).prop_map(|(shared, a, b)| {
            let mut term = 1;
            let mut prefix = Vec::new();
            for step in shared {
                term += step;
                prefix.push(term);
            }
            let tail = |steps: Vec<u64>, mut term: u64| {
                let mut out = Vec::new();
                for step in steps {
                    term += step * 2;
                    out.push(term);
                }
                out
            };
            let at = prefix.len();
            // One tail uses even terms and the other odd terms, because each term has only one leader.
            let base = term + (term & 1);
            let (a, b) = (tail(a, base + 2), tail(b, base + 1));
            ([prefix.clone(), a].concat(), [prefix, b].concat(), at)
        })
    }

    /// Builds a log with the given terms that is compacted up to index 5, term 1.
    fn compacted_log(terms: &[u64]) -> Log {
        let mut log = Log::new(Position { index: LogIndex(5), term: Term(1) }, Vec::new(), LogIndex(5));
        for &term in terms {
            log.append(Term(term), 10);
        }
        log
    }

    #[test]
    fn term_correction_with_run_after_its_range_is_ignored() {
        let mut log = compacted_log(&[1, 1, 1, 3]);
        let before = log.runs().to_vec();
        log.correct_terms(&[Run { first: LogIndex(9), term: Term(2) }], LogIndex(8));
        assert_eq!(log.runs(), before);
    }

    proptest! {
        /// A term correction is applied if it yields a valid log, and ignored otherwise.
        #[test]
        fn term_correction_applies_only_if_log_stays_valid(
            steps in proptest::collection::vec(0u64..2, 1..9),
            run_steps in proptest::collection::vec((0u64..4, 0u64..3), 0..4),
            (first, term, len) in (4u64..15, 0u64..6, 0u64..7),
        ) {
            let mut terms = Vec::from([1]);
            for step in steps {
                terms.push(terms[terms.len() - 1] + step);
            }
            let mut log = compacted_log(&terms[1..]);
            let (mut runs, mut next) = (Vec::new(), Run { first: LogIndex(first), term: Term(term) });
            for (entries, more) in run_steps {
                runs.push(next);
                next = Run { first: LogIndex(next.first.0 + entries), term: Term(next.term.0 + more) };
            }
            let last = LogIndex(first + len);
            log.correct_terms(&runs, last);

            let ascend = runs.windows(2).all(|pair| pair[0].first < pair[1].first && pair[0].term < pair[1].term);
            let end = 4 + terms.len() as u64;
            let inside = first > 5 && runs.last().is_some_and(|run| run.first <= last) && last.0 <= end;
            if ascend && inside {
                let mut expected = terms.clone();
                for index in first..=last.0 {
                    let run = runs.iter().rev().find(|run| run.first.0 <= index);
                    expected[index as usize - 5] = run.map_or(0, |run| run.term.0);
                }
                // The correction is valid if terms do not decrease and the last entry keeps its term.
                if expected.is_sorted() && expected.last() == terms.last() {
                    terms = expected;
                }
            }
            for index in 0..=end + 1 {
                let term = index.checked_sub(5).and_then(|at| terms.get(at as usize));
                prop_assert_eq!(log.term_at(LogIndex(index)), term.map(|term| Term(*term)), "{}", index);
            }
            let distinct: Vec<Term> = log.runs().iter().map(|run| run.term).collect();
            prop_assert!(distinct.is_sorted_by(|a, b| a < b), "{:?}", distinct);
        }

        #[test]
        fn match_point_of_diverged_logs_is_found_in_one_round_trip((a, b, at) in two_logs()) {
            let (leader, follower) = (log_of(&a), log_of(&b));
            let (last, runs) = follower.latest_runs(LogIndex(u64::MAX), 128);
            prop_assert_eq!(leader.match_point(last, &runs), LogIndex(at as u64));
        }

        #[test]
        fn backtracking_with_few_term_runs_never_overshoots_common_prefix((a, b, at) in two_logs(), runs_max in 1usize..4) {
            let (leader, follower) = (log_of(&a), log_of(&b));
            let mut from = LogIndex(b.len() as u64);
            for _ in 0..=b.len() {
                let (last, runs) = follower.latest_runs(from, runs_max);
                let point = leader.match_point(last, &runs);
                if leader.term_at(point).is_some() && leader.term_at(point) == follower.term_at(point) {
                    prop_assert!(point.0 <= at as u64);
                    break;
                }
                prop_assert!(point < from, "no progress at {}", from);
                from = point;
            }
        }

        #[test]
        fn entry_terms_and_sizes_match_vec_model(steps in proptest::collection::vec((0u64..2, 0u32..50), 1..60), cut in 0usize..60) {
            let mut log = Log::new(Position::ZERO, Vec::new(), LogIndex::ZERO);
            let mut list = Vec::new();
            let mut term = 1;
            for (step, bytes) in steps {
                term += step;
                log.append(Term(term), bytes);
                list.push((term, u64::from(bytes)));
            }
            if cut > 0 && cut < list.len() {
                log.truncate(LogIndex(cut as u64 + 1));
                list.truncate(cut);
            }
            prop_assert_eq!(log.last().index.0 as usize, list.len());
            for a in 0..=list.len() {
                let term = list.get(a.wrapping_sub(1)).map_or(0, |e| e.0);
                prop_assert_eq!(log.term_at(LogIndex(a as u64)), Some(Term(term)));
                for b in a..=list.len() {
                    let sum: u64 = list[a..b].iter().map(|e| e.1).sum();
                    prop_assert_eq!(log.bytes(LogIndex(a as u64), LogIndex(b as u64)), sum);
                }
            }
        }
    }

    /// Generates a log start index and runs of ascending terms, as (term, length) pairs.
    fn shape() -> impl Strategy<Value = (u64, Vec<(u64, u64)>)> {
        (0u64..4, proptest::collection::vec((1u64..3, 1u64..4), 0..5)).prop_map(|(start, steps)| {
            let mut term = 0;
            let of = |(step, length)| {
                term += step;
                (term, length)
            };
            (start, steps.into_iter().map(of).collect())
        })
    }

    fn log_after((start, runs): &(u64, Vec<(u64, u64)>)) -> Log {
        let start = Position { index: LogIndex(*start), term: Term::ZERO };
        let mut log = Log::new(start, Vec::new(), start.index);
        for (term, length) in runs {
            (0..*length).for_each(|_| {
                log.append(Term(*term), 1);
            });
        }
        log
    }

    proptest! {
        /// The match point of two logs is the greatest index at which their terms are equal. This holds even if the
        /// logs have different starts or could not arise in Raft. If there is no such index, the match point is the
        /// index before the first term run that the other log reported.
        #[test]
        fn match_point_is_last_index_with_equal_terms(a in shape(), b in shape(), runs_max in 1usize..4) {
            let (mine, other) = (log_after(&a), log_after(&b));
            let (last, runs) = other.latest_runs(LogIndex(u64::MAX), runs_max);
            let inside = |log: &Log, index: u64| (index > log.start().index.0).then(|| log.term_at(LogIndex(index))).flatten();
            let first_reported = runs.first().map_or(last.0 + 1, |run| run.first.0);
            let equal = (first_reported..=last.0).rev().find(|&i| inside(&mine, i).is_some() && inside(&mine, i) == inside(&other, i));
            let expected = equal.unwrap_or((first_reported - 1).min(mine.last().index.0));
            prop_assert_eq!(mine.match_point(last, &runs), LogIndex(expected));
        }

        /// Compares `batch` with a brute-force search for the longest batch within both limits.
        #[test]
        fn batch_is_longest_within_byte_and_entry_limits(
            sizes in proptest::collection::vec(0u32..40, 1..40), first in 1usize..40, bytes in 0u32..200, entries in 0u32..50
        ) {
            prop_assume!(first <= sizes.len());
            let mut log = Log::new(Position::ZERO, Vec::new(), LogIndex::ZERO);
            sizes.iter().for_each(|&size| {
                log.append(Term(1), size);
            });
            let fits = |last: usize| {
                let sum: u32 = sizes[first - 1..last].iter().sum();
                last == first || (sum <= bytes && last < first + entries.max(1) as usize)
            };
            let longest = (first..=sizes.len()).rev().find(|&last| fits(last)).expect("one entry always fits");
            prop_assert_eq!(log.batch(LogIndex(first as u64), bytes, entries), LogIndex(longest as u64));
        }

        #[test]
        fn term_runs_match_vec_model(terms in proptest::collection::vec(1u64..5, 0..30)) {
            let mut terms = terms;
            terms.sort_unstable();
            let log = log_of(&terms);
            let is_first = |i: &usize| *i == 0 || terms[*i - 1] != terms[*i];
            let runs: Vec<_> = (0..terms.len()).filter(is_first).map(|i| Run { first: LogIndex(i as u64 + 1), term: Term(terms[i]) }).collect();
            prop_assert_eq!(log.runs(), &runs[..]);
        }
    }

    proptest! {
        /// Recovery guesses the terms of unreadable entries. Replacing the guesses with the actual terms restores the
        /// original log. A wrong correction never makes the log invalid.
        #[test]
        fn correcting_guessed_terms_restores_original_log(terms in proptest::collection::vec(1u64..6, 1..30), from in 0usize..30, len in 1usize..10, wrong_term in 1u64..9) {
            let mut terms = terms;
            terms.sort_unstable();
            let from = from % terms.len();
            let to = (from + len).min(terms.len());
            let mut guess = terms.clone();
            // The term of the last entry is always known, so it is never guessed.
            let guessed = from..to.min(terms.len() - 1).max(from);
            let before = from.checked_sub(1).map_or(1, |at| terms[at]);
            guess[guessed].fill(before);
            let truth = log_of(&terms);
            let mut log = log_of(&guess);
            let mut runs: Vec<Run> = Vec::new();
            for (at, term) in terms.iter().enumerate().take(to).skip(from) {
                if runs.last().is_none_or(|run| run.term.0 != *term) {
                    runs.push(Run { first: LogIndex(at as u64 + 1), term: Term(*term) });
                }
            }
            let mut wrong_runs = runs.clone();
            wrong_runs[0].term = Term(wrong_term);
            let mut miscorrected = log.clone();
            miscorrected.correct_terms(&wrong_runs, LogIndex(to as u64));
            prop_assert!(miscorrected.runs().windows(2).all(|pair| pair[0].first < pair[1].first && pair[0].term < pair[1].term));
            prop_assert_eq!(miscorrected.last(), log.last());
            log.correct_terms(&runs, LogIndex(to as u64));
            prop_assert_eq!((log.runs(), log.last()), (truth.runs(), truth.last()));
        }
    }

    proptest! {
        /// After compaction, the retained entries keep their terms and the discarded ones have none.
        #[test]
        fn compaction_preserves_remaining_entries(mut terms in proptest::collection::vec(1u64..6, 1..30), after in 1usize..30) {
            terms.sort_unstable();
            let after = after.min(terms.len());
            let original = log_of(&terms);
            let mut log = original.clone();
            log.compact(original.position(LogIndex(after as u64)).expect("an entry of it"));
            prop_assert_eq!(log.last(), original.last());
            for index in 0..=terms.len() as u64 + 1 {
                let term = original.term_at(LogIndex(index)).filter(|_| index >= after as u64);
                prop_assert_eq!(log.term_at(LogIndex(index)), term, "{}", index);
            }
            prop_assert!(log.runs().first().is_none_or(|run| run.first.0 == after as u64 + 1));
            prop_assert_eq!(log.runs().is_empty(), after == terms.len());
        }
    }

    /// For entries written before a restart, the size estimate is the average entry size in the latest disk read,
    /// subject to a lower bound.
    #[test]
    fn entry_size_estimate_follows_last_disk_read() {
        let runs = Vec::from([Run { first: LogIndex(1), term: Term(1) }]);
        let mut log = Log::new(Position::ZERO, runs, LogIndex(20));
        assert_eq!(log.bytes(LogIndex(0), LogIndex(4)), 4 * ESTIMATED_ENTRY_BYTES);
        log.append(Term(1), 7);
        for (seen, each) in [
            (5_000, 5_000),
            (0, ESTIMATED_ENTRY_BYTES_MIN),
            (ESTIMATED_ENTRY_BYTES_MIN + 1, ESTIMATED_ENTRY_BYTES_MIN + 1),
        ] {
            log.set_entry_size_estimate(seen);
            assert_eq!(log.bytes(LogIndex(0), LogIndex(4)), 4 * each);
            assert_eq!(log.bytes(LogIndex(18), LogIndex(21)), 2 * each + 7);
        }
    }

    /// The sizes of the latest `SIZES_MAX` entries are exact. All older entries share one estimate.
    #[test]
    fn entry_sizes_are_exact_for_recent_and_estimated_for_old_entries() {
        let earlier = alloc::vec![Run { first: LogIndex(1), term: Term(1) }];
        let mut log = Log::new(Position::ZERO, earlier, LogIndex(10));
        let more = SIZES_MAX as u64 + 5;
        (0..more).for_each(|i| {
            log.append(Term(1), (i % 7) as u32);
        });
        let exact = |after: u64, to: u64| (after..to).map(|index| (index - 10) % 7).sum::<u64>();
        let last = 10 + more;
        assert_eq!(log.sizes.len(), SIZES_MAX);
        // Entry 16 is the oldest with a tracked size. Earlier entries use the estimate.
        for (after, to) in [(15, 16), (15, 40), (last - 3, last), (15, last), (100, 60_000)] {
            assert_eq!(log.bytes(LogIndex(after), LogIndex(to)), exact(after, to), "{after}..{to}");
        }
        assert_eq!(log.bytes(LogIndex(0), LogIndex(3)), 3 * ESTIMATED_ENTRY_BYTES);
        assert_eq!(log.bytes(LogIndex(3), LogIndex(15)), 12 * ESTIMATED_ENTRY_BYTES);
        assert_eq!(log.bytes(LogIndex(14), LogIndex(17)), ESTIMATED_ENTRY_BYTES + exact(15, 17));
        assert_eq!(
            log.bytes(LogIndex(last - 1), LogIndex(last + 50)),
            exact(last - 1, last),
            "nothing lies beyond the end"
        );
    }

    #[test]
    fn batch_respects_limits_but_contains_at_least_one_entry() {
        let log = log_of(&[1; 20]);
        assert_eq!(log.batch(LogIndex(1), 100, 1000), LogIndex(10));
        assert_eq!(log.batch(LogIndex(1), 99, 1000), LogIndex(9));
        assert_eq!(log.batch(LogIndex(1), 100, 3), LogIndex(3));
        assert_eq!(log.batch(LogIndex(7), 1, 1000), LogIndex(7));
        assert_eq!(log.batch(LogIndex(15), 1000, 1000), LogIndex(20));
    }
}
