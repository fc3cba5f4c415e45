//! Decides the least possible age of records, for the log's policy, stream policies and previews.

use super::RetentionState;
use quorate_raft::Wall;

impl RetentionState {
    /// Returns the timestamp up to which all records are at least `age_us` old, provided that `now` is not ahead of
    /// true time.
    ///
    /// A record's least possible age is the larger of two measures:
    ///
    /// - The time since its timestamp, less the amount by which that may be behind. This includes downtime, and applies
    ///   only up to the timestamp `limit`.
    /// - The time for which the log has had a leader since. This needs no wall clock, so records also expire if their
    ///   timestamps are inaccurate or in the future.
    pub(crate) fn old_until(&self, age_us: u64, now: Wall, lease_clock_us: u64, limit: i64) -> i64 {
        let by_wall_clock = self.timeline.written_by(now.0.saturating_sub_unsigned(age_us)).min(limit);
        let by_lease_clock = lease_clock_us.checked_sub(age_us).and_then(|then_us| {
            let at = self.trim_points.partition_point(|point| point.running_us <= then_us);
            let by_marker = at.checked_sub(1).and_then(|at| self.trim_points.get(at)).map(|point| point.time.0);
            by_marker.max(self.timeline.written_by_lease_clock(then_us))
        });
        by_wall_clock.max(by_lease_clock.unwrap_or(i64::MIN))
    }

    /// Returns the timestamp up to which records exceed the log's age limit, scaled by `tenths / 10`.
    pub(super) fn expired_until(&self, now: Wall, lease_clock_us: u64, tenths: u64) -> Option<i64> {
        let age_us = self.policy.age_us?;
        let scaled_us = age_us.saturating_mul(tenths) / 10;
        let limit = self.aged_until(now, lease_clock_us).unwrap_or(i64::MIN);
        Some(self.old_until(
            scaled_us,
            now,
            lease_clock_us,
            limit.saturating_sub_unsigned(scaled_us.saturating_sub(age_us)),
        ))
    }

    /// Returns the timestamp up to which a stream's age limit of `age_us` hides records.
    pub(crate) fn hidden_until(&self, age_us: u64, now: Wall, lease_clock_us: u64) -> i64 {
        let limit = self.stream_time(now, lease_clock_us).0.saturating_sub_unsigned(age_us);
        self.old_until(age_us, now, lease_clock_us, limit)
    }
}
