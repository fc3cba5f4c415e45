use super::trim_points::TRIM_POINTS_MAX;
use super::*;
use crate::machine::{Sections, State};
use bytes::{Bytes, BytesMut};
use quorate_protocol::record::{Record, encode_batch};
use quorate_raft::wal::{CHAIN_GENESIS, EntryFields};
use quorate_raft::{Configuration, NodeId, Term};

const MINUTE: u64 = 60_000_000;
const HOUR: u64 = 60 * MINUTE;
const DAY: u64 = 24 * HOUR;
const YEAR: u64 = 365 * 24 * HOUR;

/// A simulated log with its state machines and clocks.
struct TestLog {
    state: State,
    last: Option<EntryHeader>,
    time: i64,
    lease_clock_us: u64,
}

impl TestLog {
    fn new() -> Self {
        let mut test_log = Self { state: State::default(), last: None, time: 1_000, lease_clock_us: 0 };
        test_log.apply_entry(EntryKind::Noop, Bytes::new(), 0).unwrap();
        test_log
    }

    fn apply_entry(&mut self, kind: EntryKind, payload: Bytes, count: u32) -> Result<(), String> {
        self.time += 1;
        let fields = EntryFields {
            seed: 1,
            index: self.last.map_or(LogIndex(1), |last| last.index.next()),
            term: Term(1),
            kind,
            base_offset: self.last.map_or(0, |last| last.next_offset()),
            count,
            time: Wall(self.time),
            lamport: 1,
            shard: 0,
            session: 0,
            seq: 0,
        };
        let entry = Entry::seal(fields, self.last.map_or(CHAIN_GENESIS, |last| last.chain), &payload);
        self.state.apply(&entry)?;
        self.last = Some(*entry.header());
        Ok(())
    }

    fn records(&mut self, count: usize) {
        let records = vec![Record::of("some value"); count];
        let mut batch = BytesMut::from(&encode_batch(records.iter()).unwrap()[..]);
        let _assigned = crate::machine::log::InFlight::default().number(&self.state.log, &mut batch).unwrap();
        self.apply_entry(EntryKind::Normal, batch.freeze(), count as u32).unwrap();
    }

    /// Advances both the wall clock and the total time with a leader (`lease_clock_us`) by `us` microseconds.
    fn advance(&mut self, us: u64) {
        (self.lease_clock_us, self.time) = (self.lease_clock_us + us, self.time + us as i64);
    }

    fn now(&self) -> Wall {
        Wall(self.time)
    }

    fn marker(&mut self, first: Option<u64>, keep: Option<Policy>) -> Result<(), String> {
        let aged_us = self.state.keep.next_age_cutoff(self.now(), self.now(), self.lease_clock_us);
        let marker = CheckpointMarker { first, keep, aged_us, ..CheckpointMarker::new(9, self.lease_clock_us) };
        let group = Configuration::sole(NodeId::new(1).unwrap());
        self.apply_entry(EntryKind::Configuration, marker.encode(&group).into(), 0)
    }

    fn expired(&self) -> Option<u64> {
        self.state.keep.expired(self.now(), self.lease_clock_us, None)
    }

    /// Simulates `hours` hours. In each hour, appends ten records and then a checkpoint marker, an entry that trims the
    /// expired records. Returns the first readable offset.
    fn run_hours(&mut self, hours: u64) -> u64 {
        for _ in 0..hours {
            self.records(10);
            self.advance(HOUR);
            let first = self.expired();
            self.marker(first, None).unwrap();
        }
        self.state.keep.first()
    }

    /// Simulates a leader for `us` microseconds. The leader appends one record per minute. It appends a checkpoint
    /// marker (an entry at which the log can be trimmed) only when retention needs one. Returns the first readable
    /// offset.
    fn run_with_leader(&mut self, us: u64) -> u64 {
        for _ in 0..us / MINUTE {
            self.records(1);
            self.advance(MINUTE);
            let first = self.expired();
            if first.is_some() || self.state.keep.wants_milestone(self.now(), self.lease_clock_us) {
                self.marker(first, None).unwrap();
            }
        }
        self.state.keep.first()
    }
}

#[test]
fn no_records_expire_without_retention_policy() {
    let mut log = TestLog::new();
    assert_eq!((log.run_hours(50), log.expired()), (0, None));
    assert!(log.state.keep.begin().is_none(), "only an untrimmed log holds the first record");
}

#[test]
fn retention_by_count_size_and_age_keeps_at_least_the_limit() {
    for (policy, least, most) in [
        (Policy::new(None, None, Some(100)), 100, 120),
        (Policy::new(Some(10 * HOUR), None, None), 100, 120),
        (Policy::new(None, Some(8_000), None), 60, 200),
        (Policy::new(Some(YEAR), None, Some(100)), 100, 120),
    ] {
        let mut log = TestLog::new();
        log.run_hours(3);
        log.marker(None, Some(policy)).unwrap();
        for _ in 0..40 {
            log.run_hours(1);
            let (keep, next) = (&log.state.keep, log.state.log.next_offset());
            let left = next - keep.first();
            assert!(keep.first() == 0 || (least..=most).contains(&left), "{policy:?}: {left} of {next}");
            assert!(keep.begin().is_none_or(|trim_point| trim_point.next_offset <= keep.first()));
        }
        assert!(log.state.keep.first() > 200, "{policy:?}");
        assert!(log.state.keep.places().count() < 40, "trim points before the log start are dropped");
    }
}

/// The wall clock jumps a year ahead and later back. The test varies the time between the last checkpoint marker (an
/// entry at which the log can be trimmed) and the jump. That time must not affect the amount of deleted data.
#[test]
fn clock_jump_expires_at_most_one_day_of_records_per_hour() {
    for quiet_hours in [0, 11, 22] {
        let mut log = TestLog::new();
        log.marker(None, Some(Policy::new(Some(30 * DAY), None, None))).unwrap();
        log.run_with_leader(33 * DAY);
        log.marker(None, None).unwrap();
        let before = log.run_with_leader(quiet_hours * HOUR);
        assert_eq!(log.state.keep.overdue_us(log.now(), log.lease_clock_us), None);
        log.time += YEAR as i64;
        let overdue = log.state.keep.overdue_us(log.now(), log.lease_clock_us).unwrap();
        assert!((YEAR - DAY..=YEAR + DAY).contains(&overdue), "the operator is told at once");
        // The log can be trimmed only at checkpoint marker entries, so records are deleted in steps. Allow for one
        // extra step, which is 1/32 of the retention limit.
        let (deleted_us, part) =
            ((log.run_with_leader(10 * HOUR) - before) * MINUTE, 30 * DAY / MARKERS_PER_RETENTION_SPAN);
        assert!(
            (8 * DAY..=10 * DAY + part).contains(&deleted_us),
            "records of {} hours went in ten",
            deleted_us / HOUR
        );
        // After the wall clock is corrected, some records have timestamps in the future. They must still expire,
        // measured by the time during which the log had a leader.
        let next = log.state.log.next_offset();
        log.time -= YEAR as i64;
        assert!(
            log.state.keep.first() < next && log.run_with_leader(31 * DAY) >= next,
            "records of the future have gone"
        );
    }
}

/// After a month of downtime, age-based deletion catches up over several hours instead of at once.
#[test]
fn age_retention_catches_up_gradually_after_long_downtime() {
    let mut log = TestLog::new();
    log.marker(None, Some(Policy::new(Some(7 * DAY), None, None))).unwrap();
    let (first, next) = (log.run_with_leader(10 * DAY), log.state.log.next_offset());
    log.time += 30 * DAY as i64;
    let deleted_us = (log.run_with_leader(HOUR) - first) * MINUTE;
    assert!(
        deleted_us <= DAY + 7 * DAY / MARKERS_PER_RETENTION_SPAN,
        "records of {} hours went in one",
        deleted_us / HOUR
    );
    // The log can be trimmed only at checkpoint marker entries. The last records before the downtime lie between the
    // same two markers as some newer records. So allow the records of one such interval to remain.
    assert!(log.run_with_leader(40 * HOUR) >= next - 7 * DAY / MARKERS_PER_RETENTION_SPAN / MINUTE - 1);
    assert_eq!(log.state.keep.overdue_us(log.now(), log.lease_clock_us), None);
}

/// A backup places a retention hold, which protects records that are past the age limit. The test then raises the limit
/// above the age of those records. They must therefore remain after the hold has expired.
#[test]
fn raising_age_limit_preserves_records_after_hold_ends() {
    let mut log = TestLog::new();
    log.marker(None, Some(Policy::new(Some(DAY), None, None))).unwrap();
    let hold = Hold { name: "backup".into(), from: 0, until_us: 4 * DAY };
    log.apply_entry(EntryKind::Normal, internal_command::encode(0, &[InternalCommand::Hold(hold)]), 0).unwrap();
    assert_eq!(log.run_with_leader(3 * DAY), 0);
    log.marker(None, Some(Policy::new(Some(30 * DAY), None, None))).unwrap();
    assert_eq!(log.run_with_leader(3 * DAY), 0);
}

#[test]
fn hold_protects_records_until_released_or_expired() {
    let mut log = TestLog::new();
    log.marker(None, Some(Policy::new(None, None, Some(20)))).unwrap();
    log.run_hours(1);
    let hold = Hold { name: "backup".into(), from: 5, until_us: log.lease_clock_us + 10 * HOUR };
    let serve = |log: &mut TestLog, request| {
        log.apply_entry(EntryKind::Normal, internal_command::encode(log.lease_clock_us, &[request]), 0).unwrap()
    };
    serve(&mut log, InternalCommand::Hold(hold.clone()));
    assert_eq!(log.run_hours(8), 5);
    assert!(log.run_hours(8) > 100, "it expires after ten hours of inactivity");
    let from = log.state.keep.first() + 3;
    serve(&mut log, InternalCommand::Hold(Hold { from, until_us: u64::MAX, ..hold }));
    assert_eq!(log.run_hours(8), from);
    serve(&mut log, InternalCommand::Release("backup".into()));
    assert!(log.run_hours(2) > from);
}

/// Each checkpoint marker entry creates a trim point. If no records lie between several markers, only the newest trim
/// point is needed. The second newest is kept as well, and older ones are dropped.
#[test]
fn consecutive_checkpoint_markers_leave_two_trim_points() {
    let mut log = TestLog::new();
    log.records(10);
    for _ in 0..5 {
        log.marker(Some(10), None).unwrap();
    }
    assert_eq!(log.state.keep.places().count(), 2);
}

#[test]
fn out_of_range_first_offset_is_rejected() {
    let mut log = TestLog::new();
    log.records(10);
    log.marker(Some(10), None).unwrap();
    assert_eq!(
        log.state.keep.begin().map(TrimPoint::index),
        Some(LogIndex(3)),
        "everything before the checkpoint marker may be trimmed"
    );
    assert!(log.marker(Some(9), None).is_err() && log.marker(Some(11), None).is_err());
}

#[test]
fn thinning_trim_points_preserves_newest() {
    let mut log = TestLog::new();
    log.records(1);
    for _ in 0..TRIM_POINTS_MAX + 500 {
        log.marker(None, None).unwrap();
    }
    let trim_points: Vec<u64> = log.state.keep.places().map(|trim_point| trim_point.index().0).collect();
    assert!(trim_points.len() <= TRIM_POINTS_MAX);
    assert!(trim_points.is_sorted_by(|a, b| a < b));
    assert_eq!(
        trim_points[trim_points.len() - 1000..],
        (trim_points.last().unwrap() - 999..=*trim_points.last().unwrap()).collect::<Vec<_>>()
    );
    assert!(log.state.keep.place_at(LogIndex(*trim_points.last().unwrap())).is_some());
    assert!(log.state.keep.place_at(LogIndex(1)).is_none());
}

/// When the table of trim points is full, some points are dropped. The point at which the log starts must be kept,
/// however much was appended since the trim. The log of a lagging member is reset to that point.
#[test]
fn thinning_preserves_trim_point_at_log_start() {
    let mut log = TestLog::new();
    log.run_hours(2);
    log.records(10);
    log.marker(Some(30), None).unwrap();
    let begin = log.state.keep.begin().copied();
    log.run_hours(2 * TRIM_POINTS_MAX as u64);
    assert_eq!(log.state.keep.begin().copied(), begin);
}

/// Each checkpoint marker entry creates a trim point. Here, the retained part of the log contains far more markers than
/// the table of trim points can store.
#[test]
#[ignore = "`.ci/full-tests` runs it"]
fn very_long_log_is_trimmed_close_to_retention_limit() {
    let hours = 5 * TRIM_POINTS_MAX as u64;
    for policy in [Policy::new(None, None, Some(10 * hours)), Policy::new(Some(hours * HOUR), None, None)] {
        let mut log = TestLog::new();
        log.marker(None, Some(policy)).unwrap();
        assert_eq!(log.run_hours(hours - 1), 0);
        for _ in 0..8 {
            let first = log.run_hours(hours / 8);
            let left = log.state.log.next_offset() - first;
            assert!((10 * hours..=10 * hours * 33 / 32).contains(&left), "{policy:?}: {left} are left");
            assert!(log.state.keep.places().count() <= TRIM_POINTS_MAX);
        }
    }
}

impl TestLog {
    fn apply_command(&mut self, request: InternalCommand) -> Result<(), String> {
        self.apply_entry(EntryKind::Normal, internal_command::encode(self.lease_clock_us, &[request]), 0)
    }

    fn limit_stream(&mut self, age_us: Option<u64>) {
        self.apply_command(InternalCommand::Stream(StreamRetention {
            stream: "s".into(),
            policy: Policy::new(age_us, None, None),
        }))
        .unwrap();
    }

    /// Advances time by `us` while a simulated leader periodically records the time used for per-stream age limits.
    /// Returns that time at the end.
    fn stream_time_after(&mut self, us: u64) -> i64 {
        for _ in 0..us / CLOCK_EVERY_US {
            if let Some(time) = self.state.keep.due_stream_time(self.now(), self.lease_clock_us) {
                self.apply_command(InternalCommand::Clock(time)).unwrap();
            }
            self.advance(CLOCK_EVERY_US);
        }
        self.state.keep.stream_time(self.now(), self.lease_clock_us).0
    }
}

#[test]
fn stream_policy_clock_advances_at_most_one_day_per_hour() {
    let mut log = TestLog::new();
    log.limit_stream(Some(7 * DAY));
    let before = log.stream_time_after(HOUR);
    assert_eq!(before, log.time);
    let restarted = log.state.keep.stream_time(log.now(), log.state.keep.running_us());
    assert_eq!(restarted.0, before, "lost running time reveals no record");

    log.time += YEAR as i64;
    let moved = log.stream_time_after(HOUR).abs_diff(before);
    assert!((20 * HOUR..=DAY).contains(&moved), "{} hours", moved / HOUR);
    log.time -= 2 * YEAR as i64;
    assert_eq!(log.stream_time_after(HOUR), log.time);
    log.time += YEAR as i64;
    assert_eq!(log.stream_time_after(0), log.time, "a clock that was behind leaves no delay");

    log.limit_stream(None);
    assert_eq!(log.state.keep.due_stream_time(log.now(), u64::MAX), None);
}

#[test]
fn expire_command_only_advances_first_offset_within_log() {
    let mut log = TestLog::new();
    log.records(10);
    for before in [7, 3] {
        log.apply_command(InternalCommand::Expire(before)).unwrap();
        assert_eq!(log.state.keep.first(), 7);
    }
    assert!(log.apply_command(InternalCommand::Expire(11)).is_err());
}

/// The lease clock of a restored log's markers comes from the file that was being read, and can be far too low.
#[test]
fn restored_records_count_as_written_at_the_end_of_the_backup() {
    let mut log = TestLog::new();
    log.records(10);
    log.marker(None, None).unwrap();
    log.lease_clock_us += DAY;
    log.marker(None, None).unwrap();
    let restored = log.state.keep.clone().restored(&log.state.keep, log.now());
    assert!(restored.old_until(HOUR, log.now(), DAY, i64::MAX) < 0);
    assert_eq!(restored.old_until(HOUR, log.now(), DAY + HOUR, i64::MAX), log.time);
}

struct CapturedItems(Vec<(u16, Vec<u8>)>, u16);

impl Sections for CapturedItems {
    type Error = !;

    fn section(&mut self, kind: u16, _items: usize) -> Result<(), Self::Error> {
        self.1 = kind;
        Ok(())
    }

    fn item(&mut self, item: &[u8]) -> Result<(), Self::Error> {
        self.0.push((self.1, item.to_vec()));
        Ok(())
    }
}

/// A log that does not use retention writes checkpoints that older releases can read. Otherwise, the whole retention
/// state is saved and restored.
#[test]
fn retention_state_round_trips_and_is_omitted_when_unused() {
    let mut log = TestLog::new();
    for is_used in [false, true] {
        let mut written = CapturedItems(Vec::new(), 0);
        log.records(3);
        log.state.save(&mut written).unwrap();
        assert_eq!(written.0.iter().any(|(kind, _)| *kind == RetentionState::SECTION), is_used);
        for skipped in [0x8007, 0x800E] {
            assert_eq!(written.0.iter().any(|(kind, _)| *kind == skipped), is_used, "released clients skip the clocks");
        }
        let last = log.last.unwrap();
        let mut loaded = State {
            keep: RetentionState::after(&last),
            log: crate::machine::log::LogMachine::at(last.next_offset()),
            ..State::default()
        };
        written.0.iter().for_each(|(kind, item)| loaded.load(*kind, item).unwrap());
        assert!(loaded == log.state, "{:?} {:?}", loaded.keep, log.state.keep);
        log.marker(None, Some(Policy::new(Some(5 * HOUR), None, Some(20)))).unwrap();
        let hold = Hold { name: "x".into(), from: 1, until_us: 9 };
        log.apply_entry(EntryKind::Normal, internal_command::encode(0, &[InternalCommand::Hold(hold)]), 0).unwrap();
        log.limit_stream(Some(DAY));
        log.stream_time_after(MINUTE);
        let report = internal_command::ClockReport { step_us: 5, inaccurate_from: None, is_continuous: false };
        log.apply_command(InternalCommand::ClockReport(report)).unwrap();
    }
}

#[test]
fn deletions_count_from_level_11_and_survive_checkpoints_and_restores() {
    use crate::machine::internal_command::DeletionReport;
    use crate::machine::registry::Command;
    use crate::machine::sections::ExtraSection;

    let bounds = |log: &TestLog, stream: &str| {
        let end = log.state.keep.deletions.deleted_end(&log.state.view(log.now(), 0), stream);
        (end.min, end.max)
    };
    let mut log = TestLog::new();
    log.state.registry.command(Command::RaiseLevel { level: 10 });
    log.records(10);
    log.marker(Some(2), None).unwrap();
    assert_eq!(log.state.keep.deletions.items(), 0);
    log.state.registry.command(Command::RaiseLevel { level: 11 });
    assert_eq!(bounds(&log, "default"), (0, 0));

    log.marker(Some(4), None).unwrap();
    log.apply_command(InternalCommand::Expire(6)).unwrap();
    assert_eq!((bounds(&log, "default"), bounds(&log, "other")), ((0, 6), (0, 0)));
    for until in [4, 6] {
        let report = DeletionReport { ends: vec![("default".into(), until)], until };
        log.apply_command(InternalCommand::DeletionReport(report)).unwrap();
        assert_eq!(bounds(&log, "default"), (until, 6));
    }
    log.marker(Some(10), None).unwrap();
    assert_eq!(bounds(&log, "default"), (10, 10));

    let (keep, mut loaded) = (&log.state.keep, State::default());
    keep.deletions.save(&mut |item| loaded.load(0x8011, item).ok_or(())).unwrap();
    assert_eq!(loaded.keep.deletions, keep.deletions);
    let restored = |first| RetentionState { first, ..RetentionState::default() }.restored(keep, log.now()).deletions;
    assert_eq!(restored(10), keep.deletions);
    assert_eq!((restored(4).end("default"), restored(4).unreported), (4, None));
    assert_eq!(restored(0), Deletions::default());
}
