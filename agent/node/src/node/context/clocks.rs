//! Tracks the voters' wall clocks and computes entry timestamps, which stay close to the voters' median and never
//! decrease.
//!
//! Readings of peer clocks are stored relative to the local monotonic clock, so that a step of the local wall clock
//! does not shift them. Readings expire quickly, because clocks are adjusted and drift.

use quorate_protocol::units::whole_units;
use quorate_raft::{Mono, NodeId, Now, Wall, mutant};
use std::collections::BTreeMap;
use std::time::Duration;

/// How far an entry timestamp may be ahead of the voters' median clock, in microseconds.
const AHEAD_MAX_US: i64 = 1_000_000;
/// The lifetime of a reading of a peer's clock, as a multiple of the maximum election timeout. A short lifetime
/// suffices, because a new leader has just received messages from a majority, and an established one receives them
/// continuously.
const READING_TTL_TIMEOUTS: u32 = 4;

/// The skew at which a clock counts as wrong, in microseconds. The value is far above the error of NTP, and far below a
/// skew that would do harm.
const CLOCK_SKEW_MAX_US: i64 = 10_000_000;

/// The latest wall clock reading of each peer.
#[derive(Clone, Debug)]
pub(crate) struct Clocks {
    readings: BTreeMap<NodeId, Reading>,
    /// The age after which a reading is ignored.
    reading_ttl: Duration,
}

/// The range that contains true time if the clocks of a majority of the voters are right.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct TrueTime {
    pub(super) earliest: Wall,
    pub(super) latest: Wall,
}

/// The wall clock reading from a peer's last message.
#[derive(Clone, Copy, Debug)]
struct Reading {
    /// The peer's wall clock minus the local monotonic clock, in microseconds.
    offset: i64,
    /// The arrival time of the message.
    at: Mono,
}

/// How far entry timestamps may be ahead of the wall clocks before a warning is shown, in microseconds. Beyond this,
/// reading records by age gives misleading results.
const LOG_AHEAD_WARNING_US: i64 = 60_000_000;

/// Returns a warning if the last entry's timestamp `last` is too far ahead of the wall clock time `clocks`. Both are in
/// microseconds since the Unix epoch.
pub(crate) fn log_ahead_warning(last: i64, clocks: i64) -> Option<String> {
    let ahead = last.saturating_sub(clocks);
    (ahead > LOG_AHEAD_WARNING_US).then(|| {
        let ahead = whole_units(ahead.unsigned_abs() / 1_000, [0, 0, 120, 48]);
        format!(
            "the newest entry is dated {ahead} ahead of the clocks, because clocks are or were wrong; the time of the log never goes back, so all new records have nearly the same time until the clocks reach it"
        )
    })
}

pub(super) fn micros(mono: Mono) -> i64 {
    i64::try_from(mono.0).unwrap_or(i64::MAX)
}

impl Clocks {
    /// Creates an empty table. `timeout` is the maximum election timeout. It limits both how long a leader can go
    /// without a response from its quorum, and how long an election lasts.
    pub(crate) fn new(timeout: Duration) -> Self {
        Self { readings: BTreeMap::new(), reading_ttl: timeout * READING_TTL_TIMEOUTS }
    }

    /// Records a peer's wall clock from a message that arrived at `at`.
    pub(crate) fn record(&mut self, node: NodeId, theirs: Wall, at: Mono) {
        self.readings.insert(node, Reading { offset: theirs.0.saturating_sub(micros(at)), at });
    }

    /// Records a peer's wall clock from a pulse that arrived at `at`, unless a message has arrived since.
    pub(crate) fn record_unless_older(&mut self, node: NodeId, theirs: Wall, at: Mono) {
        if self.readings.get(&node).is_none_or(|reading| reading.at < at) {
            self.record(node, theirs, at);
        }
    }

    /// Discards the reading of a disconnected peer.
    pub(crate) fn forget(&mut self, node: NodeId) {
        self.readings.remove(&node);
    }

    /// Estimates a peer's current wall clock. Returns `None` if there is no recent reading.
    fn read(&self, node: NodeId, now: Now) -> Option<i64> {
        let reading = self.readings.get(&node).filter(|reading| now.mono.since(reading.at) <= self.reading_ttl)?;
        Some(reading.offset.saturating_add(micros(now.mono)))
    }

    /// Returns how far a peer's clock is ahead of the local one, in microseconds, or `None` if there is no recent
    /// reading.
    pub(crate) fn ahead(&self, node: NodeId, now: Now) -> Option<i64> {
        self.read(node, now).map(|theirs| theirs.saturating_sub(now.wall.0))
    }

    /// Returns the median of the voters' clocks, including the local one if `own` is a voter. Voters without a recent
    /// reading are ignored. Returns `None` unless a majority has readings, so that a disconnected node does not rely on
    /// its own clock alone.
    pub(crate) fn median(&self, now: Now, own: NodeId, voters: impl Iterator<Item = NodeId>) -> Option<Wall> {
        let (clocks, _) = self.of_majority(now, own, voters)?;
        // Use the lower median. With two clocks the slower one decides, so a faulty fast clock cannot push log time
        // ahead.
        Some(Wall(clocks[(clocks.len() - 1) / 2]))
    }

    /// Returns the bounds of true time, or `None` unless a majority has readings. Any majority of readings includes a
    /// right clock, even if all voters without a reading have right clocks too.
    pub(super) fn true_time(&self, now: Now, own: NodeId, voters: impl Iterator<Item = NodeId>) -> Option<TrueTime> {
        let (clocks, majority) = self.of_majority(now, own, voters)?;
        Some(TrueTime { earliest: Wall(clocks[clocks.len() - majority]), latest: Wall(clocks[majority - 1]) })
    }

    /// Returns the voters' sorted clocks and the size of a majority, if that many are known.
    fn of_majority(&self, now: Now, own: NodeId, voters: impl Iterator<Item = NodeId>) -> Option<(Vec<i64>, usize)> {
        let mut all = 0;
        let read = |v| if v == own { Some(now.wall.0) } else { self.read(v, now) };
        let mut clocks: Vec<i64> = voters.inspect(|_| all += 1).filter_map(read).collect();
        clocks.sort_unstable();
        (clocks.len() > all / 2).then_some((clocks, all / 2 + 1))
    }

    /// Returns the timestamp for a new entry. This is the local time `ours`, capped at 1 s after the voters' `median`
    /// clock. The result is always at least 1 µs after the `previous` entry, even if that exceeds the cap. Without a
    /// median, the result is exactly 1 µs after `previous`.
    pub(crate) fn log_time(ours: Wall, median: Option<Wall>, previous: Option<Wall>) -> Wall {
        let furthest = match (median, previous) {
            _ if mutant!(OneClockSteers) => i64::MAX,
            (Some(median), _) => median.0.saturating_add(AHEAD_MAX_US),
            (None, Some(previous)) => previous.0,
            // This is the first entry of a log, and this node is its only voter.
            (None, None) => ours.0,
        };
        let bounded = ours.0.min(furthest);
        match previous {
            Some(previous) if !mutant!(TimeGoesBack) => Wall(bounded.max(previous.0.saturating_add(1))),
            _ => Wall(bounded),
        }
    }
}

pub(crate) fn is_skewed(ahead_us: i64) -> bool {
    ahead_us.saturating_abs() >= CLOCK_SKEW_MAX_US
}

/// Returns whether a wall clock has made a step between two readings, each with the local time at which it was taken.
pub(crate) fn has_stepped(before: (Mono, Wall), after: (Mono, Wall)) -> bool {
    let offset = |(at, wall): (Mono, Wall)| wall.0.saturating_sub(micros(at));
    is_skewed(offset(after).saturating_sub(offset(before)))
}

/// Formats a clock skew, for example as `31 s ahead of`.
pub(crate) fn format_skew(ahead_us: i64) -> String {
    let span = whole_units(ahead_us.unsigned_abs() / 1_000, [0, 600, 600, 2_400]);
    if ahead_us < 0 { format!("{span} behind") } else { format!("{span} ahead of") }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id_for_tests::node_id;

    fn now(mono: u64, wall: i64) -> Now {
        Now { mono: Mono(mono), wall: Wall(wall) }
    }

    #[test]
    fn log_time_is_monotonic_and_ignores_one_fast_clock() {
        let mut clocks = Clocks::new(Duration::from_millis(500));
        clocks.record(node_id(2), Wall(100), Mono(7));
        clocks.record(node_id(3), Wall(110), Mono(7));
        let median = clocks.median(now(7, 1_000_000_100), node_id(1), [1, 2, 3].map(node_id).into_iter());
        assert_eq!(median, Some(Wall(110)));
        assert_eq!(Clocks::log_time(Wall(1_000_000_100), median, None), Wall(1_000_110));
        assert_eq!(Clocks::log_time(Wall(5), Some(Wall(5)), Some(Wall(9))), Wall(10));
        assert_eq!(Clocks::log_time(Wall(50), Some(Wall(50)), Some(Wall(9))), Wall(50));
    }

    #[test]
    fn warns_when_log_time_is_over_one_minute_ahead() {
        const MINUTE: i64 = 60_000_000;
        assert_eq!(
            (log_ahead_warning(0, MINUTE), log_ahead_warning(MINUTE, 0), log_ahead_warning(i64::MIN, i64::MAX)),
            (None, None, None)
        );
        let warning = |minutes: i64| log_ahead_warning(minutes * MINUTE, 0).unwrap_or_default();
        assert!(warning(2).contains("dated 2 min ahead") && warning(60 * 24 * 365).contains("dated 365 days ahead"));
        assert!(warning(180).contains("dated 3 h ahead"), "{}", warning(180));
    }

    /// The local wall clock jumps between two peer messages. The peer estimates are unaffected, so even the next
    /// entry's timestamp follows the peers.
    #[test]
    fn local_clock_jump_does_not_shift_peer_readings() {
        let mut clocks = Clocks::new(Duration::from_millis(500));
        clocks.record(node_id(2), Wall(1_000), Mono(50));
        clocks.record(node_id(3), Wall(1_001), Mono(50));
        let jumped = now(60, 1 << 60);
        let median = clocks.median(jumped, node_id(1), [1, 2, 3].map(node_id).into_iter());
        assert_eq!(median, Some(Wall(1_011)));
        assert_eq!(Clocks::log_time(jumped.wall, median, Some(Wall(1_000))), Wall(1_001_011));
        assert_eq!(clocks.ahead(node_id(2), now(60, 1_000)), Some(10));
    }

    /// One local clock is not a majority of three voters, so entry timestamps barely advance until the clocks of a
    /// majority are known again.
    #[test]
    fn log_time_stalls_without_majority_of_clock_readings() {
        let mut clocks = Clocks::new(Duration::from_millis(500));
        let jumped = now(60, 1 << 60);
        assert_eq!(clocks.median(jumped, node_id(1), [node_id(1)].into_iter()), Some(jumped.wall));
        let alone = clocks.median(jumped, node_id(1), [1, 2, 3].map(node_id).into_iter());
        assert_eq!(alone, None);
        assert_eq!(Clocks::log_time(jumped.wall, alone, Some(Wall(1_000))), Wall(1_001));
        clocks.record(node_id(2), Wall(1_000), Mono(50));
        assert_eq!(clocks.median(jumped, node_id(1), [1, 2, 3].map(node_id).into_iter()), Some(Wall(1_010)));
        clocks.forget(node_id(2));
        assert_eq!(clocks.median(jumped, node_id(1), [1, 2, 3].map(node_id).into_iter()), None);
    }

    /// Two of three clocks were an hour ahead at the last election and have since been corrected. Their stale readings
    /// must not form a majority at the next election.
    #[test]
    fn stale_clock_readings_are_ignored() {
        const HOUR: i64 = 3_600_000_000;
        let mut clocks = Clocks::new(Duration::from_millis(500));
        clocks.record(node_id(2), Wall(HOUR), Mono(0));
        clocks.record(node_id(3), Wall(HOUR), Mono(0));
        let lasts = now(2_000_000, 2_000_000);
        assert_eq!(clocks.median(lasts, node_id(1), [1, 2, 3].map(node_id).into_iter()), Some(Wall(HOUR + 2_000_000)));
        let later = now(2_000_001, 2_000_001);
        assert_eq!(
            (clocks.median(later, node_id(1), [1, 2, 3].map(node_id).into_iter()), clocks.ahead(node_id(2), later)),
            (None, None)
        );
        clocks.record(node_id(2), Wall(2_000_000), later.mono);
        assert_eq!(clocks.median(later, node_id(1), [1, 2, 3].map(node_id).into_iter()), Some(Wall(2_000_000)));
    }

    /// The median of three of five clocks can be wrong, although a majority of the five is right.
    #[test]
    fn bounds_of_true_time_allow_for_voters_without_readings() {
        let mut clocks = Clocks::new(Duration::from_millis(500));
        let mut bounds_with = |node, wall| {
            clocks.record(node, Wall(wall), Mono(0));
            clocks.true_time(now(0, 100), node_id(1), (1..=5).map(node_id)).map(|time| (time.earliest.0, time.latest.0))
        };
        assert_eq!(bounds_with(node_id(2), 900), None);
        assert_eq!(bounds_with(node_id(3), 900), Some((100, 900)));
        assert_eq!(bounds_with(node_id(4), 100), Some((100, 900)));
        assert_eq!(bounds_with(node_id(5), 100), Some((100, 100)));
    }

    #[test]
    fn clock_skew_threshold_is_ten_seconds() {
        assert!(is_skewed(CLOCK_SKEW_MAX_US) && is_skewed(-CLOCK_SKEW_MAX_US) && is_skewed(i64::MIN));
        assert!(!is_skewed(CLOCK_SKEW_MAX_US - 1) && !is_skewed(1 - CLOCK_SKEW_MAX_US));
    }

    #[test]
    fn clock_skew_is_formatted_in_readable_units() {
        assert_eq!(format_skew(31_000_000), "31 s ahead of");
        assert_eq!(format_skew(-10_000_000), "10 s behind");
        assert_eq!(format_skew(74 * 31_557_600 * 1_000_000), "27028 days ahead of");
    }
}
