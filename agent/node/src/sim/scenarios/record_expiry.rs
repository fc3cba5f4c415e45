//! Retention policies on a log that already has records. A policy makes exactly the records beyond its limit
//! unreadable, even if the boundary lies between two checkpoint markers (the log entries at which members save a
//! checkpoint).

use crate::sim::client::{OperationKind, OperationOutcome};
use crate::sim::plan::{Action, SECOND};
use crate::sim::world::World;
use quorate_protocol::retention::Policy;

const DAY: u64 = 86_400 * SECOND;
const RECORD_BYTES: usize = 2_000;

impl World {
    /// Appends `count` records of [`RECORD_BYTES`], one in each entry.
    fn append_entries(&mut self, count: u64) {
        for _ in 0..count {
            let first = self.next_value;
            self.next_value += 1;
            let append =
                self.send_sized_request(None, 0, OperationKind::Append { first, count: 1 }, 5 * SECOND, RECORD_BYTES);
            self.wait_for_response(append).unwrap();
        }
    }

    fn set_policy(&mut self, age_us: Option<u64>, bytes: Option<u64>, records: Option<u64>) {
        self.request(0, OperationKind::SetRetention { policy: Policy::new(age_us, bytes, records) }).unwrap();
    }

    /// Waits until every agent's first readable offset is in `range`, and checks that it stays there.
    #[track_caller]
    fn assert_first_offset_in(&mut self, range: std::ops::RangeInclusive<u64>) {
        let is_in_range = |w: &mut Self| {
            w.machines
                .iter()
                .all(|machine| machine.process.as_ref().is_some_and(|p| range.contains(&p.main.published.first)))
        };
        self.wait_for("the policy applies", 10 * SECOND, is_in_range);
        self.run_to(self.at + 10 * SECOND);
        self.assert_no_violation();
        assert!(is_in_range(self), "the first offset moved on to {}", self.checker.first_offset());
    }
}

#[test]
fn each_retention_limit_applies_to_existing_records_within_seconds() {
    let mut w = World::formed(3);
    w.append_entries(7);
    w.run_to(w.at + 100 * SECOND);
    w.append_entries(93);
    w.set_policy(Some(90 * SECOND), None, None);
    w.assert_first_offset_in(7..=7);
    w.set_policy(None, None, Some(80));
    w.assert_first_offset_in(20..=20);
    w.append_entries(1);
    w.assert_first_offset_in(21..=21);
    // The first offset is checked as a range, because the size limit counts entries, and each entry is a little
    // larger than its record.
    w.set_policy(None, Some(40 * RECORD_BYTES as u64), None);
    w.assert_first_offset_in(61..=67);
}

#[test]
fn backup_hold_protects_records_between_checkpoint_markers() {
    let mut w = World::formed(3);
    w.append_entries(20);
    w.request(0, OperationKind::Hold).unwrap();
    w.set_policy(None, None, Some(5));
    w.assert_first_offset_in(0..=0);
}

#[test]
fn size_of_checkpoint_markers_does_not_cause_record_deletion_under_small_size_limit() {
    let mut w = World::formed(3);
    w.set_policy(None, Some(2 * RECORD_BYTES as u64), None);
    w.append_entries(1);
    w.run_to(w.at + 60 * SECOND);
    w.assert_first_offset_in(0..=0);
}

#[test]
fn age_limit_set_while_clocks_are_ahead_keeps_recent_records() {
    let mut w = World::formed(3);
    w.append_entries(10);
    for agent in 0..3 {
        w.act(&Action::Clock { agent, by_us: 40 * DAY as i64 });
    }
    w.run_to(w.at + 10 * SECOND);
    w.set_policy(Some(30 * DAY), None, None);
    w.assert_first_offset_in(0..=0);
}

/// Clients compute trim points from the retention status, so that response must be linearizable.
#[test]
fn isolated_leader_does_not_answer_retention_status_request() {
    let mut w = World::formed(3);
    let leader = w.leader().unwrap();
    w.act(&Action::IsolateLeader);
    let show = w.send_request(None, leader, OperationKind::RetentionStatus, 5 * SECOND).unwrap();
    w.wait_for("the request ends", 6 * SECOND, |w| w.is_finished(show));
    assert!(!matches!(w.outcome(show), OperationOutcome::Answered(Ok(_))), "{:?}", w.outcome(show));
}
