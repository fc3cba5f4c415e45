//! What this process has observed of the voters' clocks. `clock_watch` maintains it.

use crate::machine::internal_command::ClockReport;
use quorate_raft::{Mono, Position, Wall};

/// What this process has observed of the clocks.
#[derive(Debug, Default)]
pub(crate) struct ClockWatch {
    /// The cluster's time, less the monotonic clock and all reported steps. `None` until that time is known.
    pub(super) base_us: Option<i64>,
    /// The lease clock of the last report from before `base_us` was known.
    pub(super) unwatched_report_us: Option<u64>,
    /// The first timestamp that this process saw, less the monotonic clock at that moment.
    pub(super) resumed_us: Option<i64>,
    pub(super) following_since: Option<Mono>,
    /// The timestamp of the first record that is inaccurate and not reported yet.
    pub(super) unreported: Option<i64>,
    /// The report that is not applied yet, and its entry.
    pub(super) in_flight: Option<(ClockReport, Position)>,
    /// The log's next offset at this leader's last report.
    pub(super) reported_offset: u64,
    /// The time of stream policies at the last tick, and the sum of the steps that were reported by then.
    pub(super) stream_time: Option<(Wall, i64)>,
}
