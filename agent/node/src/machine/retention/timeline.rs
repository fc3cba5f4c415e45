//! What the leaders have observed about the accuracy of the log's timestamps.
//!
//! The log is divided into spans, each begun by a [`ClockReport`]. A log whose clocks never stalled or jumped has none.
//! Timestamps increase with every entry, so they also serve as positions in the log.

use crate::machine::internal_command::ClockReport;
use quorate_raft::{Wall, mutant};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// The maximum number of spans. Beyond it, short spans are merged, which delays their expiry by a few percent.
const SPANS_MAX: usize = 1024;
/// The lag of timestamps that say nothing about when their entries were written.
const UNKNOWN: i64 = i64::MAX;

/// The entries from one timestamp up to the next span.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::machine) struct Span {
    from: i64,
    /// A reading of the lease clock at which all earlier entries had been written.
    running_us: u64,
    /// The sum of all reported steps of the clocks, up to the start of this span.
    stepped_us: i64,
    /// The sum of the steps since this span. If the clocks are right now, its timestamps are behind by this much.
    lag_us: i64,
    /// The part of the lag that a step back does not cancel.
    lag_min_us: i64,
}

impl Span {
    fn new(from: i64, running_us: u64, stepped_us: i64, is_accurate: bool) -> Self {
        let (lag_us, lag_min_us) = if is_accurate { (0, i64::MIN) } else { (UNKNOWN, UNKNOWN) };
        Self { from, running_us, stepped_us, lag_us, lag_min_us }
    }
}

/// The spans of a log, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Timeline(Arc<Vec<Span>>);

impl Timeline {
    /// Returns whether the timestamps of new entries count as the time at which they were written.
    pub(crate) fn is_accurate(&self) -> bool {
        self.0.last().is_none_or(|span| span.lag_us != UNKNOWN)
    }

    /// Returns the sum of all reported steps of the clocks, in microseconds.
    pub(crate) fn stepped_us(&self) -> i64 {
        self.0.last().map_or(0, |span| span.stepped_us)
    }

    /// Returns the lease clock at the last report.
    pub(crate) fn reported_at_us(&self) -> Option<u64> {
        self.0.last().map(|span| span.running_us)
    }

    /// Returns the timestamp up to which all entries were written by the true time `time_us`.
    pub(super) fn written_by(&self, time_us: i64) -> i64 {
        let mut end = i64::MAX;
        for span in self.0.iter().rev() {
            let until = time_us.saturating_sub(if mutant!(ClockStepIgnored) { 0 } else { span.lag_us.max(0) });
            if span.lag_us != UNKNOWN && until >= span.from {
                return until.min(end);
            }
            end = span.from.saturating_sub(1);
        }
        if self.0.is_empty() { time_us } else { i64::MIN }
    }

    /// Returns a timestamp up to which all entries were written when the lease clock read `lease_clock_us`.
    pub(super) fn written_by_lease_clock(&self, lease_clock_us: u64) -> Option<i64> {
        let at = self.0.partition_point(|span| span.running_us <= lease_clock_us);
        Some(self.0.get(at.checked_sub(1)?)?.from.saturating_sub(1))
    }

    /// Applies a report from an entry with the timestamp `time`.
    pub(super) fn apply(&mut self, report: &ClockReport, time: Wall, lease_clock_us: u64) {
        let stepped_us = self.stepped_us().saturating_add(report.step_us);
        let spans = Arc::make_mut(&mut self.0);
        if spans.is_empty() {
            spans.push(Span::new(i64::MIN, 0, 0, true));
        }
        for span in spans.iter_mut() {
            // A clock may have jumped ahead during a restart. The step that corrects it does not undo an earlier step.
            if !report.is_continuous && span.lag_us > 0 {
                span.lag_min_us = span.lag_us;
            }
            span.lag_us = span.lag_us.saturating_add(report.step_us).max(span.lag_min_us);
        }
        let from = report.inaccurate_from.unwrap_or(time.0).max(spans.last().map_or(i64::MIN, |last| last.from));
        spans.push(Span::new(from, lease_clock_us, stepped_us, report.inaccurate_from.is_none()));
        if spans.len() > SPANS_MAX {
            merge_shortest(spans, lease_clock_us);
        }
    }

    /// Drops the spans that end before `time`.
    pub(super) fn trim(&mut self, time: Wall) {
        let ended = self.0.partition_point(|span| span.from <= time.0).saturating_sub(1);
        if ended > 0 {
            Arc::make_mut(&mut self.0).drain(..ended);
        }
    }

    /// Returns the timeline of a copy of the log that ends at the timestamp `last`.
    pub(super) fn until(&self, last: Wall, lease_clock_us: u64) -> Self {
        let mut spans: Vec<Span> = self.0.iter().copied().take_while(|span| span.from <= last.0).collect();
        if spans.len() < self.0.len() {
            spans.push(Span::new(last.0.saturating_add(1), lease_clock_us, 0, false));
        }
        Self(Arc::new(spans))
    }

    pub(in crate::machine) fn spans(&self) -> &[Span] {
        &self.0
    }

    /// Adds the next span of a checkpoint. Returns `None` if it is invalid.
    pub(in crate::machine) fn load(&mut self, span: Span) -> Option<()> {
        let is_next = self.0.last().is_none_or(|last| last.from <= span.from && last.running_us <= span.running_us);
        (is_next && self.0.len() < SPANS_MAX).then(|| Arc::make_mut(&mut self.0).push(span))
    }
}

/// Merges the two adjacent spans that are shortest relative to their age. The larger lag applies to both. The first span
/// is left alone, because its length is unknown.
fn merge_shortest(spans: &mut Vec<Span>, lease_clock_us: u64) {
    let share = |at: &usize| {
        let (start, end) = (spans[at - 1].running_us, spans[at + 1].running_us);
        (u128::from(end.saturating_sub(start)) << 32) / (u128::from(lease_clock_us.saturating_sub(end)) + 1)
    };
    let Some(at) = (2..spans.len() - 1).min_by_key(share) else { return };
    let removed = spans.remove(at);
    let merged = &mut spans[at - 1];
    (merged.lag_us, merged.lag_min_us) = (merged.lag_us.max(removed.lag_us), merged.lag_min_us.max(removed.lag_min_us));
}

#[cfg(test)]
mod tests {
    use super::*;

    fn step(step_us: i64, is_continuous: bool) -> ClockReport {
        ClockReport { step_us, inaccurate_from: None, is_continuous }
    }

    fn stall(from: i64) -> ClockReport {
        ClockReport { inaccurate_from: Some(from), ..step(0, true) }
    }

    #[test]
    fn step_back_cancels_step_forward_unless_a_restart_lies_between() {
        for (is_continuous, written_by) in [(true, 900), (false, 400)] {
            let mut timeline = Timeline::default();
            timeline.apply(&step(500, false), Wall(1_500), 10);
            assert_eq!((timeline.written_by(900), timeline.written_by(1_600)), (400, 1_600));
            timeline.apply(&ClockReport { inaccurate_from: Some(1_501), ..step(-500, is_continuous) }, Wall(1_501), 11);
            assert_eq!((timeline.written_by(900), timeline.written_by(9_000)), (written_by, 1_500));
        }
    }

    #[test]
    fn full_timeline_delays_expiry_by_a_few_percent_and_never_advances_it() {
        let (mut timeline, end) = (Timeline::default(), 5 * SPANS_MAX as i64);
        (1..=end).for_each(|at| timeline.apply(&stall(at), Wall(at), at as u64));
        assert_eq!((timeline.spans().len(), timeline.written_by(i64::MAX)), (SPANS_MAX, 0));
        for age in 0..end {
            let late = end - age - 1 - timeline.written_by_lease_clock((end - age) as u64).unwrap();
            assert!((0..=age / 32).contains(&late), "{late} late at the age {age}");
        }
    }

    /// A restored log reuses the timestamps after its last record.
    #[test]
    fn copy_does_not_date_new_entries_by_reports_that_it_lacks() {
        let mut timeline = Timeline::default();
        (1..=3).for_each(|at| timeline.apply(&stall(100 * at), Wall(100 * at), at as u64));
        assert_eq!(timeline.until(Wall(150), 3).written_by_lease_clock(9), Some(150));
    }
}
