//! Where replicas go when agents join, die or depart.

use super::{MOVE_TIMEOUT_US, growing_cluster, move_plan};
use crate::sim::client::OperationKind;
use crate::sim::logs::LogName;
use crate::sim::plan::{Action, MS, SECOND};
use quorate_protocol::api::Code;

const DEPARTURES: [OperationKind; 2] = [OperationKind::Remove { agent: 2, successor: None }, OperationKind::Leave];

#[test]
fn shard_fills_from_one_replica_to_three_and_to_five() {
    let (mut w, shards) = growing_cluster(move_plan(5), 1, (1, 5));
    for (agent, voters) in [(1, 1), (2, 3), (3, 3), (4, 5)] {
        w.join(agent);
        w.run_to(w.at + 2 * SECOND);
        w.wait_settled();
        assert_eq!(w.voters_of(shards[0]).len(), voters);
    }
    w.assert_shard_serves(shards[0], &[]);
}

#[test]
fn replicas_spread_over_zones_and_a_dead_one_is_replaced_in_its_zone() {
    let mut plan = move_plan(5);
    plan.agents.iter_mut().zip(["x", "x", "y", "z", "z"]).for_each(|(agent, zone)| agent.zone = Some(zone.into()));
    let (mut w, shards) = growing_cluster(plan, 3, (1, 3));
    w.join(3);
    w.wait_settled();
    let voters = w.voters_of(shards[0]);
    assert_eq!(voters[1..], [2, 3]);
    w.join(4);
    w.hold_down(3);
    w.wait_for("the replica is replaced", MOVE_TIMEOUT_US, |w| w.voters_of(shards[0]) != voters);
    assert_eq!(w.voters_of(shards[0]), [voters[0], 2, 4]);
}

#[test]
fn short_restart_moves_nothing_and_a_long_one_moves_replicas_away_and_back() {
    let (mut w, shards) = growing_cluster(move_plan(4), 4, (2, 3));
    let (agent, before) = (w.holders_of(shards[0])[0], w.placement_versions());
    w.act(&Action::Crash { agent, down_us: SECOND });
    w.run_to(w.at + 6 * SECOND);
    assert_eq!(w.placement_versions(), before);
    w.hold_down(agent);
    w.wait_settled();
    assert!(shards.iter().all(|shard| !w.voters_of(*shard).contains(&agent)));
    w.release_held(agent);
    w.wait_settled();
    assert_eq!(shards.iter().filter(|shard| w.voters_of(**shard).contains(&agent)).count(), 1);
}

#[test]
fn departing_agent_first_gives_its_replica_to_another_or_else_the_shard_shrinks() {
    for departure in DEPARTURES {
        for remaining in [&[0, 1, 3][..], &[0, 1]] {
            let (mut w, shards) = growing_cluster(move_plan(remaining.len() + 1), 3, (1, 3));
            remaining[2..].iter().for_each(|agent| w.join(*agent));
            let (node, asked) = (w.machines[2].node, if departure == OperationKind::Leave { 2 } else { 0 });
            w.machines[2].restart_delay_us = None;
            let operation = w.send_to_log(asked, LogName::Main, departure, 15 * SECOND);
            while !w.checker.has_departed(node) && !w.is_finished(operation.unwrap()) {
                w.run_to(w.at + 100);
                w.assert_no_violation();
            }
            assert_eq!(w.voters_of(shards[0]), remaining, "{departure:?}");
            w.await_answer(operation).unwrap();
            w.assert_shard_serves(shards[0], &[]);
        }
    }
}

#[test]
fn departure_is_refused_if_a_shard_would_lose_its_majority() {
    let (mut w, shards) = growing_cluster(move_plan(3), 3, (1, 3));
    w.act(&Action::LoseShardFolder { agent: 1, shard: 0, down_us: 100 * MS });
    w.run_to(w.at + 3 * SECOND);
    for (departure, asked) in DEPARTURES.into_iter().zip([0, 2]) {
        let failure = w.ask_log(asked, LogName::Main, departure).unwrap_err();
        assert!(failure.code == Code::Refused && failure.what.contains("shard 1 of topic-0"), "{failure}");
    }
    assert!(w.checker.catalog().retiring.is_empty());
    w.assert_shard_serves(shards[0], &[1]);
}
