//! Bandwidth-limited links: saturation causes no election, replication makes full use of fast or high-latency links,
//! and the copy to a new member is completed.

use super::plan;
use crate::sim::plan::{MS, SECOND};
use crate::sim::store_request::{put, txn};
use crate::sim::world::World;

/// Runs three voters on links with the given bandwidth and one-way delay, keeping `in_flight` appends of `bytes` each
/// pending for six seconds.
///
/// Returns the link utilization of the last four seconds, in percent. Panics on an election or a failed append.
fn saturate(seed: u64, bytes_per_second: u64, delay_us: u64, in_flight: usize, bytes: usize) -> u64 {
    let mut plan = plan(3);
    plan.seed = seed;
    plan.knobs.segment_bytes = 1 << 20;
    plan.knobs.checkpoint_entries = 10_000;
    let mut w = World::new(plan);
    w.wait_converged(15 * SECOND);
    w.set_delay(delay_us);
    w.network.bytes_per_second = Some(bytes_per_second);
    let (leader, term, end) = (w.leader().unwrap(), w.checker.term(), w.at + 6 * SECOND);
    let (mut pending, mut acknowledged) = (Vec::new(), 0);
    while w.at < end {
        pending.resize_with(in_flight, || w.begin_sized_append(leader, 30 * SECOND, bytes));
        w.run_to(w.at + 5 * MS);
        for operation in pending.extract_if(.., |operation| w.is_finished(*operation)) {
            assert_eq!(w.outcome(operation).label(), "ok", "{:?}", w.outcome(operation));
            if w.at + 4 * SECOND > end {
                acknowledged += bytes as u64;
            }
        }
    }
    w.assert_no_violation();
    assert_eq!((w.leader(), w.checker.term()), (Some(leader), term), "there was an election");
    acknowledged * 100 / (4 * bytes_per_second)
}

#[test]
fn saturated_link_causes_no_election() {
    let used = saturate(1, 200_000, MS, 500, 1_000);
    assert!(used >= 70, "{used} % of the link");
}

/// Sending a single record takes longer than an election timeout on this link, but must not cause an election.
#[test]
fn record_larger_than_send_window_causes_no_election() {
    let used: Vec<_> = (0..12).map(|seed| saturate(seed, 80_000, MS, 8, 60_000)).collect();
    // The first record may be sent twice, and each record is a fifth of what the link carries while it is measured.
    assert!(used.iter().all(|used| *used >= 50) && used.iter().any(|used| *used >= 70), "{used:?} % of the link");
}

/// The leader's send window (its limit on unacknowledged bytes) must grow far beyond its initial size to saturate a
/// link with a round trip of 160 ms.
#[test]
fn send_window_grows_to_saturate_high_latency_link() {
    let used = saturate(1, 1_000_000, 80 * MS, 100, 8_000);
    assert!(used >= 70, "{used} % of the link");
}

/// A window of 1 MiB would use 55 % of this link.
#[test]
fn send_window_exceeds_that_of_a_local_link() {
    let used = saturate(1, 10_000_000, 90 * MS, 80, 60_000);
    assert!(used >= 80, "{used} % of the link");
}

/// The log has fewer entries than a learner may lack, but copying them takes 25 s. New voters that still lacked them
/// would block the appends meanwhile.
#[test]
fn learner_becomes_a_voter_only_when_it_has_nearly_all_bytes() {
    let mut plan = plan(3);
    plan.knobs.segment_bytes = 1 << 20;
    plan.knobs.checkpoint_entries = 10_000;
    let mut w = World::new(plan);
    w.machines[1..].iter_mut().for_each(|machine| machine.retired = true);
    w.wait_for("one agent leads", 15 * SECOND, |w| w.leader().is_some());
    let append = |w: &mut World, bytes| {
        let operation = w.begin_sized_append(0, 15 * SECOND, bytes);
        w.wait_for("an append ends", 16 * SECOND, |w| w.is_finished(operation));
        assert_eq!(w.outcome(operation).label(), "ok");
    };
    (0..42).for_each(|_| append(&mut w, 60_000));
    w.run_to(w.at + 5 * SECOND);
    w.network.bytes_per_second = Some(100_000);
    for agent in 1..3 {
        w.machines[agent].retired = false;
        w.start_at(agent, w.at);
    }
    for _ in 0..10 {
        w.run_to(w.at + 3 * SECOND);
        append(&mut w, 0);
    }
    assert_eq!(w.voters(), 3);
}

/// The snapshot takes twice as long as a member waits for it at first.
#[test]
fn snapshot_arrives_over_a_slow_link() {
    let mut w = World::new(plan(3));
    w.wait_converged(15 * SECOND);
    w.run_to(w.at + SECOND);
    let leader = w.leader().unwrap();
    for key in 0..50 {
        w.write_ok(leader, txn(Vec::new(), vec![put(&format!("key{key}"), vec![b'x'; 4_000], None)]));
    }
    let member = (leader + 1) % 3;
    w.fall_behind_trim(member);
    w.network.bytes_per_second = Some(10_000);
    w.wait_for("the member has a snapshot", 240 * SECOND, |w| w.counters.get("states taken from others") > 0);
    w.wait_for("it has a state", 10 * SECOND, |w| w.machines[member].has_state());
}
