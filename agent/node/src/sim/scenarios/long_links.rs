//! Links with long round trips: an append takes one of them, and a member catches up without resends.

use super::plan;
use crate::sim::plan::{MS, SECOND};
use crate::sim::world::World;

const ROUND_TRIP_US: u64 = 80 * MS;

/// Returns three voters that are `ROUND_TRIP_US` apart, and their leader.
fn distant_voters() -> (World, usize) {
    let mut plan = plan(3);
    plan.knobs.segment_bytes = 1 << 20;
    plan.knobs.checkpoint_entries = 10_000;
    let mut w = World::new(plan);
    w.wait_converged(15 * SECOND);
    w.set_delay(ROUND_TRIP_US / 2);
    w.run_to(w.at + SECOND);
    let leader = w.leader().unwrap();
    (w, leader)
}

/// Starts `count` appends `gap_us` apart, and returns the longest time that one has taken, to a millisecond.
fn longest_append(w: &mut World, leader: usize, count: usize, gap_us: u64) -> u64 {
    let (mut pending, mut longest) = (Vec::new(), 0);
    let mut collect = |w: &World, pending: &mut Vec<(usize, u64)>| {
        for (operation, sent_at) in pending.extract_if(.., |(operation, _)| w.is_finished(*operation)) {
            assert_eq!(w.outcome(operation).label(), "ok");
            longest = longest.max(w.at - sent_at);
        }
    };
    for _ in 0..count {
        pending.push((w.begin_sized_append(leader, 5 * SECOND, 0), w.at));
        w.run_to(w.at + gap_us);
        collect(w, &mut pending);
    }
    while !pending.is_empty() {
        w.run_to(w.at + MS);
        collect(w, &mut pending);
    }
    longest
}

#[test]
fn append_waits_for_no_earlier_one() {
    for (count, gap_us) in [(100, 5 * MS), (20, 10)] {
        let (mut w, leader) = distant_voters();
        let longest = longest_append(&mut w, leader, count, gap_us);
        assert!(longest < ROUND_TRIP_US * 5 / 4, "{longest} us with appends {gap_us} us apart");
    }
}

#[test]
fn frequent_appends_still_share_entries() {
    let (mut w, leader) = distant_voters();
    let before = w.machines[leader].main.durable.log.len();
    longest_append(&mut w, leader, 500, 100);
    let entries = w.machines[leader].main.durable.log.len() - before;
    assert!(entries <= 60, "{entries} entries in 50 ms");
}

/// More appends are in flight than the leader reads at once, and the newest entries are cached.
#[test]
fn member_catches_up_from_disk_and_cache_without_gaps() {
    let (mut w, leader) = distant_voters();
    let behind = (leader + 1) % 3;
    w.hold_down(behind);
    for _ in 0..8 {
        let appends: Vec<_> = (0..60).map(|_| w.begin_sized_append(leader, 30 * SECOND, 60_000)).collect();
        w.wait_for("the appends end", 30 * SECOND, |w| appends.iter().all(|append| w.is_finished(*append)));
    }
    let (conflicts, resent) = (w.counters.get("conflicts"), w.counters.get("entries sent again"));
    w.release_held(behind);
    let length = w.machines[leader].main.durable.log.len();
    w.wait_for("it has caught up", 3 * SECOND, |w| w.machines[behind].main.durable.log.len() >= length);
    let (conflicts, resent) = (w.counters.get("conflicts") - conflicts, w.counters.get("entries sent again") - resent);
    assert!(conflicts <= 1 && resent <= 2, "{conflicts} messages found a gap, and {resent} entries were sent again");
}
