//! Size-based retention under steady load, with disk usage checked continuously.

use super::plan;
use crate::sim::client::{OperationKind, OperationOutcome};
use crate::sim::plan::{MS, SECOND};
use crate::sim::world::World;
use quorate_protocol::retention::Policy;
use std::assert_matches;

/// The size limit of the policy. The log is trimmed at discrete points, so it may retain about 3% (1/32) more.
const RETAINED_BYTES: u64 = 1 << 20;
const SEGMENT_BYTES: u64 = 128 << 10;
const RECORD_BYTES: usize = 4 << 10;
/// The disk space allowed for headers, frames and indexes. Even in files this small, they take less than an eighth of
/// the retained size.
const OVERHEAD_BYTES: u64 = RETAINED_BYTES / 8;

impl World {
    /// Sets the retention policy. Retries until the cluster has reached the feature level (cluster-wide format version)
    /// that retention requires.
    fn set_retention(&mut self, policy: Policy) {
        self.wait_for("the policy is in force", 30 * SECOND, |w| {
            let leader = w.leader().unwrap();
            let operation = w.send_request(None, leader, OperationKind::SetRetention { policy }, 5 * SECOND).unwrap();
            w.run_to(w.at + 500 * MS);
            matches!(w.operations[operation].outcome, Some(OperationOutcome::Answered(Ok(_))))
        });
    }

    /// Returns the size of the largest checkpoint on the agent's disk, in bytes.
    fn largest_checkpoint(&self, agent: usize) -> u64 {
        let disk = &self.machines[agent].disk;
        let states = disk.names().into_iter().filter(|name| name.ends_with(".ckpt"));
        states.filter_map(|name| Some(disk.contents(&name)?.len() as u64)).max().unwrap_or(0)
    }
}

/// Asserts that disk usage never exceeds the retention limit plus one segment and two checkpoints.
fn assert_disk_usage_bounded(minutes: u64, every: u64) {
    let mut steady = plan(3);
    steady.knobs.segment_bytes = SEGMENT_BYTES;
    let mut w = World::new(steady);
    w.wait_converged(15 * SECOND);
    w.set_retention(Policy::new(None, Some(RETAINED_BYTES), None));
    let (end, mut peak) = (w.at + minutes * 60 * SECOND, 0);
    while w.at < end {
        let (next, first) = (w.at + every, w.next_value);
        w.next_value += 1;
        let append = OperationKind::Append { first, count: 1 };
        let operation = w.send_sized_request(None, 0, append, 5 * SECOND, RECORD_BYTES).unwrap();
        w.run_to(next);
        assert_matches!(w.outcome(operation), OperationOutcome::Answered(Ok(_)), "{:?}", w.outcome(operation));
        for agent in 0..3 {
            let used = w.machines[agent].disk.used();
            if used > peak {
                peak = used;
                let allowed =
                    RETAINED_BYTES * 33 / 32 + SEGMENT_BYTES + 2 * w.largest_checkpoint(agent) + OVERHEAD_BYTES;
                assert!(used <= allowed, "{used} bytes are on a disk that may hold {allowed}");
            }
        }
    }
    w.assert_no_violation();
    let written = w.next_value * RECORD_BYTES as u64;
    assert!((0..3).all(|agent| w.trimmed_index(agent) > 0) && written > 3 * RETAINED_BYTES);
    println!("figure: {minutes} min, {written} bytes written, at most {peak} on a disk");
}

#[test]
fn size_retention_bounds_disk_usage() {
    assert_disk_usage_bounded(15, SECOND);
}

#[test]
#[ignore = "takes a quarter of an hour in a debug build"]
fn size_retention_bounds_disk_usage_for_24_hours() {
    assert_disk_usage_bounded(24 * 60, 4 * SECOND);
}

/// The policy retains only one second of writes, while saving a checkpoint takes five seconds. Old entries must still
/// be deleted from every disk.
#[test]
fn retention_frees_disk_when_checkpoint_saves_outlast_retention_window() {
    let mut w = World::formed(3);
    w.checkpoint_duration_us = Some(5 * SECOND);
    w.set_retention(Policy::new(None, None, Some(5)));
    for _ in 0..2 {
        let written = w.checker.committed_len();
        for _ in 0..300 {
            w.append_ok(0);
            w.run_to(w.at + 200 * MS);
        }
        assert!((0..3).all(|agent| w.trimmed_index(agent) > written), "a disk still holds what was there a minute ago");
    }
    w.assert_no_violation();
}
