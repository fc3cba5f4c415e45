//! Idle shards rest. `sim::resting` has the generated runs.

use super::*;
use crate::sim::plan::{Action, MS};

/// Returns the number of bytes that a cluster with `shards` idle shards sends in two minutes.
fn idle_bytes(shards: u32) -> u64 {
    let (mut w, _) = cluster_with_topic(3, shards);
    w.run_to(w.at + 15 * SECOND);
    let before = w.counters.get("message bytes");
    w.run_to(w.at + 120 * SECOND);
    w.assert_no_violation();
    w.counters.get("message bytes") - before
}

#[test]
fn idle_shard_sends_a_few_bytes_a_second() {
    let (few, many) = (idle_bytes(3), idle_bytes(43));
    let per_shard = (many - few) / 40 / 120;
    assert!(per_shard <= 20, "{per_shard} bytes a second");
}

#[test]
fn resting_leader_that_is_cut_off_serves_no_read() {
    let (mut w, shards) = cluster_with_topic(3, 1);
    w.run_to(w.at + 15 * SECOND);
    let (log, leader) = (LogName::Shard(shards[0]), w.holders_of(shards[0])[0]);
    assert!(w.succeeds(leader, log, OperationKind::Read, SECOND));
    w.act(&Action::Isolate { agent: leader });
    assert!(!w.succeeds(leader, log, OperationKind::Read, 100 * MS), "the last pulse is recent, but confirms nothing");
}

#[test]
fn resting_leader_with_a_hung_disk_is_replaced_after_a_write() {
    let (mut w, shards) = cluster_with_topic(3, 1);
    w.run_to(w.at + 15 * SECOND);
    let (leader, follower) = (w.holders_of(shards[0])[0], w.holders_of(shards[0])[1]);
    w.act(&Action::SlowDisk { agent: leader, sync_us: 60 * SECOND, for_us: 60 * SECOND });
    w.append_to_shard(follower, shards[0], 0).unwrap();
    w.wait_for("another agent leads", TIMEOUT_US, |w| w.shard_leader(shards[0]).is_some_and(|(it, _)| it != leader));
}

#[test]
fn agent_that_has_missed_changes_of_a_report_requests_all_of_it() {
    let (mut w, shards) = cluster_with_topic(3, 6);
    w.run_to(w.at + 15 * SECOND);
    let leader = w.holders_of(shards[0])[0];
    let led: Vec<ShardKey> = shards.into_iter().filter(|shard| w.holders_of(*shard)[0] == leader).collect();
    let records =
        |w: &mut World| w.list_topics_at((leader + 1) % 3).topics[0].shards.iter().map(|it| it.next).sum::<u64>();
    let before = records(&mut w);
    for (shard, lost_changes) in led.iter().zip([100, 0]) {
        w.network.lost_changes = lost_changes;
        w.append_to_shard(leader, *shard, 0).unwrap();
        w.run_to(w.at + 5 * SECOND);
    }
    assert!(w.counters.get("reports lost") >= 2);
    assert_eq!(records(&mut w), before + 2);
}

/// Every shard has a waiting append, so the agents are crowded. The first elections fail, because their votes are lost.
#[test]
fn agents_with_hundreds_of_busy_shards_replace_a_dead_leader() {
    let mut w = cluster(topic_plan(3));
    let shards: Vec<ShardKey> = (0..2).flat_map(|topic| w.create_topic_ok(topic, 120)).collect();
    w.run_to(w.at + 10 * SECOND);
    w.hold_down(2);
    w.network.loses_votes = true;
    for _ in 0..4 {
        shards.iter().for_each(|shard| (0..2).for_each(|agent| _ = w.begin_shard_append(agent, *shard, "", 0)));
        w.run_to(w.at + 500 * MS);
    }
    w.network.loses_votes = false;
    assert!(w.counters.get("votes lost") > 32);
    w.wait_for("all shards have leaders", 6 * SECOND, |w| {
        shards.iter().all(|shard| w.shard_leader_among(*shard, None).is_some())
    });
}

/// In this run, leadership returns to an agent 50 ms after its partition has healed.
#[test]
fn preferred_leader_learns_the_lease_clock_before_it_takes_over() {
    let report = crate::sim::run(Plan::draw_with(377, crate::sim::Faults::Rest), false);
    assert_eq!(report.violation, None);
}
