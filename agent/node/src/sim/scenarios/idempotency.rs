//! Idempotent appends that are retried, and conditional appends.

use crate::node::Reply;
use crate::sim::client::{OperationKind, OperationOutcome};
use crate::sim::plan::{Action, MS, SECOND};
use crate::sim::world::World;
use quorate_protocol::api::{Appended, Code};
use std::assert_matches;

impl World {
    /// Retries an append until it is committed, and returns its offsets.
    fn append_until_committed(&mut self, agent: usize, kind: OperationKind) -> Appended {
        for _ in 0..20 {
            let Some(operation) = self.send_request(None, agent, kind, SECOND) else {
                self.run_to(self.at + 100 * MS);
                continue;
            };
            self.wait_for("it ends", 2 * SECOND, |w| w.is_finished(operation));
            if let OperationOutcome::Answered(Ok(Reply::Appended(appended))) = self.outcome(operation) {
                return *appended;
            }
        }
        panic!("{kind:?} was never committed");
    }
}

/// A retry returns the offset of the first append, even at another agent, under another leader, or after restarts.
#[test]
fn idempotent_retry_returns_original_offset_after_leader_change() {
    let mut w = World::formed(3);
    let leader = w.leader().unwrap();
    for first in 1_000..1_010 {
        let request = OperationKind::IdempotentAppend { first, count: 1 };
        // The first attempt may be in the log of a leader that dies.
        w.send_request(None, leader, request, SECOND);
        w.run_to(w.at + (first - 1_000) * MS);
        w.act(&Action::Kill { agent: leader, down_us: 300 * MS });
        let original = w.append_until_committed((leader + 1) % 3, request);
        w.wait_converged(20 * SECOND);
        assert_eq!(w.append_until_committed(leader, request), Appended { deduped: true, ..original });
    }
    w.assert_no_violation();
}

/// The deduplication table is part of the checkpoint, so deduplication works even if the log no longer contains the
/// original append.
#[test]
fn idempotent_retry_is_deduplicated_after_restart_from_checkpoint() {
    let mut w = World::formed(3);
    let originals: Vec<Appended> = (1_000..1_020)
        .map(|first| w.append_until_committed(0, OperationKind::IdempotentAppend { first, count: 1 }))
        .collect();
    w.fill(0, 60);
    w.trim_and_wait(0);
    w.act(&Action::CrashAll { down_us: 200 * MS });
    w.wait_converged(20 * SECOND);
    for (first, original) in (1_000..).zip(originals) {
        assert_eq!(
            w.append_until_committed(first as usize % 3, OperationKind::IdempotentAppend { first, count: 1 }),
            Appended { deduped: true, ..original }
        );
    }
    w.assert_no_violation();
}

/// The age of idempotency keys is measured by the lease clock, which counts the time during which the log had a leader.
/// A restart of the whole cluster must not set that clock back to its value at the last checkpoint. Otherwise a full
/// deduplication table would reject new keys for hours.
#[test]
fn idempotency_keys_keep_their_age_across_cluster_restart() {
    let mut w = World::formed(1);
    w.run_to(w.at + 120 * SECOND);
    w.append_until_committed(0, OperationKind::IdempotentAppend { first: 1_000, count: 1 });
    w.act(&Action::CrashAll { down_us: 200 * MS });
    w.wait_converged(20 * SECOND);
    let lease_clock_us = w.machines[0].process.as_ref().unwrap().node.lease_clock_us();
    assert!(lease_clock_us >= 119 * SECOND, "{lease_clock_us}");
}

/// A partitioned leader has an uncommitted record at the offset that a conditional append requests. That record may
/// still be lost, so the leader must not report a conflict because of it.
#[test]
fn conditional_append_conflicts_only_with_committed_records() {
    let mut w = World::formed(3);
    w.append_ok(0);
    let (leader, next) = (w.leader().unwrap(), w.checker.acked_next());
    for other in (0..3).filter(|o| *o != leader) {
        w.act(&Action::Cut { from: other, to: leader });
    }
    w.begin_append(leader, 300 * MS);
    w.run_to(w.at + 5 * MS);
    let conditional =
        w.send_request(None, leader, OperationKind::ConditionalAppend { first: 1_000, next }, 300 * MS).unwrap();
    w.wait_for("it ends", SECOND, |w| w.is_finished(conditional));
    let OperationOutcome::Answered(Err(failure)) = w.outcome(conditional) else {
        panic!("expected a failure: the append cannot be confirmed")
    };
    assert_ne!(failure.code, Code::Conflict, "{failure}");
    w.act(&Action::Heal);
    w.wait_converged(20 * SECOND);
    w.append_ok(0);
    let stale = w.send_request(None, 1, OperationKind::ConditionalAppend { first: 1_001, next }, SECOND).unwrap();
    w.wait_for("it ends", SECOND, |w| w.is_finished(stale));
    assert_matches!(w.outcome(stale), OperationOutcome::Answered(Err(failure)) if failure.code == Code::Conflict);
    let next = w.checker.acked_next();
    assert_eq!(w.append_until_committed(2, OperationKind::ConditionalAppend { first: 1_002, next }).first, next);
    w.assert_no_violation();
}
