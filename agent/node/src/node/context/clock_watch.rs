//! Compares the voters' wall clocks with the local monotonic clock, to detect steps and inaccurate timestamps.
//!
//! The leader reports both in the log. Followers watch too, so that a step during a leader change is not mistaken for
//! downtime.

use super::Context;
use super::clocks::{TrueTime, micros};
use crate::machine::internal_command::ClockReport;
use crate::node::host::Host;
use quorate_raft::wal::EntryHeader;
use quorate_raft::{Mono, Now, Wall, mutant};
use std::time::Duration;

/// The difference up to which two times agree, in microseconds. It allows for network delays, and for timestamps that
/// are one second ahead of the voters' median.
const TOLERANCE_US: u64 = 2_000_000;
/// The minimum interval between reports that only record the progress of time, in microseconds.
const REPORT_INTERVAL_US: u64 = 1_000_000;
/// How long a follower waits before it relies on its leader's clock. A leader with a wrong clock has resigned by then.
const FOLLOW_AFTER: Duration = Duration::from_secs(3);

fn agree(a: Wall, b: Wall) -> bool {
    a.0.abs_diff(b.0) <= TOLERANCE_US
}

impl TrueTime {
    fn agreed(self) -> Option<Wall> {
        agree(self.earliest, self.latest).then_some(self.latest)
    }
}

impl Context {
    /// Returns what the voters' clocks show if they have made no step since the last report.
    fn expected_time(&self, now: Mono) -> Option<Wall> {
        let offset = self.clock_watch.base_us?.saturating_add(self.state.keep.timeline.stepped_us());
        Some(Wall(offset.saturating_add(micros(now))))
    }

    /// Returns the time that timestamps follow while the voters' clocks disagree.
    pub(super) fn continued_time(&self, now: Mono) -> Option<Wall> {
        self.expected_time(now).or_else(|| Some(Wall(self.clock_watch.resumed_us?.saturating_add(micros(now)))))
    }

    /// Returns the time up to which the applied reports describe the clocks, if there is a limit.
    pub(super) fn reported_until(&self, now: Mono) -> Option<Wall> {
        let in_flight = self.clock_watch.in_flight.and_then(|(report, _)| report.inaccurate_from);
        let unapplied = in_flight.filter(|_| self.state.keep.timeline.is_accurate());
        let limits = [self.expected_time(now), self.clock_watch.unreported.map(Wall), unapplied.map(Wall)];
        limits.into_iter().flatten().min()
    }

    /// Observes the clocks on each tick. `last` is the timestamp of the log's last entry.
    pub(crate) fn watch_clocks(&mut self, host: &Host, now: Now, last: Wall) {
        let (is_leader, term) = (self.raft.is_leader(), self.raft.term());
        let time = if is_leader {
            self.true_time(host, now).and_then(TrueTime::agreed)
        } else {
            self.own_skew(host, now).map(|_| self.cluster_time(host, now))
        };
        let (expected, timeline) = (self.expected_time(now.mono), &self.state.keep.timeline);
        let (watch, applied) = (&mut self.clock_watch, &self.applied);
        watch.resumed_us.get_or_insert(last.0.saturating_sub(micros(now.mono)));
        watch.in_flight.take_if(|(_, entry)| entry.term != term || entry.index <= applied.index);
        watch.unreported.take_if(|_| !is_leader);
        let time = time.filter(|_| applied.term == term && (is_leader || timeline.is_accurate()));
        watch.following_since = time.and(watch.following_since.or(Some(now.mono)));
        let is_settled = is_leader || watch.following_since.is_some_and(|at| now.mono.since(at) >= FOLLOW_AFTER);
        let Some(time) = time.filter(|_| is_settled) else { return };
        let base = |time: Wall| time.0.saturating_sub(micros(now.mono)).saturating_sub(timeline.stepped_us());
        match expected {
            // Clocks that are behind an accurate timestamp have stepped back.
            None if timeline.is_accurate() && !agree(time, last) => watch.base_us = Some(base(time.max(last))),
            None => watch.base_us = Some(base(time)),
            // The leader reports drift, so a follower must not add it up.
            Some(expected) if !is_leader && time.0.abs_diff(expected.0) <= 2 * TOLERANCE_US => {
                watch.base_us = Some(base(time));
            }
            Some(_) => {}
        }
        if expected.is_none() {
            watch.unwatched_report_us = timeline.reported_at_us();
        }
    }

    /// Checks the timestamp of records that this leader has appended. It can be inaccurate before a tick notices.
    pub(crate) fn watch_timestamp(&mut self, now: Now, time: Wall) {
        if agree(time, self.expected_time(now.mono).unwrap_or(now.wall)) || self.clock_watch.unreported.is_some() {
            return;
        }
        let in_flight = self.clock_watch.in_flight.map(|(report, _)| report.inaccurate_from.is_none());
        if in_flight.unwrap_or_else(|| self.state.keep.timeline.is_accurate()) {
            self.clock_watch.unreported = Some(time.0);
            self.request_tick(now);
        }
    }

    /// Returns the report that the leader must propose, if any. `last` is the timestamp of the log's last entry.
    pub(crate) fn due_clock_report(&self, host: &Host, now: Now, last: Wall) -> Option<ClockReport> {
        let (watch, timeline) = (&self.clock_watch, &self.state.keep.timeline);
        // On full disks, a report would use up the reserved space that a trim needs.
        let has_space = self.leading.no_space_since.is_none() && !self.disk.is_low();
        if !has_space || !self.is_ready_leader() || watch.in_flight.is_some() {
            return None;
        }
        let (time, true_time) = (self.timestamp(host, now, Some(last)), self.true_time(host, now));
        let agreed = true_time.and_then(TrueTime::agreed);
        let is_accurate = watch.unreported.is_none()
            && true_time.map_or(timeline.is_accurate(), |_| agreed.is_some_and(|agreed| agree(agreed, time)))
            || mutant!(StalledTimestampTrusted);
        let step_us = agreed.zip(self.expected_time(now.mono)).map_or(0, |(is, was)| is.0.saturating_sub(was.0));
        let has_waited =
            timeline.reported_at_us().is_none_or(|at| self.lease_clock.us().saturating_sub(at) >= REPORT_INTERVAL_US);
        let is_due = if timeline.is_accurate() {
            !is_accurate
        } else {
            // Records with inaccurate timestamps are dated by the next report.
            has_waited && (is_accurate || watch.reported_offset != self.state.log.next_offset())
        };
        (is_due || step_us.unsigned_abs() > TOLERANCE_US).then(|| ClockReport {
            step_us,
            inaccurate_from: (!is_accurate).then(|| watch.unreported.unwrap_or(time.0)),
            is_continuous: watch.base_us.is_some() && watch.unwatched_report_us != timeline.reported_at_us(),
        })
    }

    /// Records that `report` was appended as `entry`.
    pub(crate) fn clock_report_proposed(&mut self, report: ClockReport, entry: &EntryHeader) {
        let watch = &mut self.clock_watch;
        // A report that begins at an earlier record does not date that record.
        let reported_offset = if watch.unreported.take().is_some() { 0 } else { entry.next_offset() };
        (watch.in_flight, watch.reported_offset) = (Some((report, entry.position())), reported_offset);
    }
}
