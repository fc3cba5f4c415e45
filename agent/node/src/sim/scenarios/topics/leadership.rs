//! The leadership of shards: drains, graceful stops, and the return to the preferred leader.

use super::{TIMEOUT_US, cluster_with_topic, growing_cluster, topic_plan};
use crate::node::ShardKey;
use crate::sim::client::OperationKind;
use crate::sim::logs::LogName;
use crate::sim::plan::{Action, MS, SECOND};
use crate::sim::world::World;
use quorate_protocol::api::Code;

impl World {
    /// Returns the leader of each shard, which must have one.
    #[track_caller]
    fn leaders_of(&mut self, shards: &[ShardKey]) -> Vec<usize> {
        shards.iter().map(|shard| self.shard_leader(*shard).expect("the shard has a leader").0).collect()
    }
}

#[test]
fn drain_moves_all_leaderships_and_no_replica() {
    let (mut w, shards) = cluster_with_topic(5, 6);
    let (agent, held) = w.holder_outside_main_log(&shards);
    assert!(w.leaders_of(&shards).contains(&agent));
    w.ask_main_leader(OperationKind::Drain { agent, undo: false }).unwrap();
    assert!(!w.leaders_of(&shards).contains(&agent));
    assert!(w.has_open_replica(agent, held));
}

#[test]
fn preferred_leader_takes_over_again_after_its_drain_is_undone() {
    let (mut w, shards) = cluster_with_topic(3, 2);
    let preferred = w.leaders_of(&shards);
    let agent = *preferred.iter().find(|agent| Some(**agent) != w.leader()).unwrap();
    w.ask_main_leader(OperationKind::Drain { agent, undo: false }).unwrap();
    w.ask_main_leader(OperationKind::Drain { agent, undo: true }).unwrap();
    w.run_to(w.at + 3 * SECOND);
    assert_ne!(w.leaders_of(&shards), preferred, "a leader first leads for six stabilization times");
    w.wait_for("the preferred agents lead", TIMEOUT_US, |w| w.unsettled_shard().is_none());
}

#[test]
fn drain_is_refused_if_a_shard_would_lose_its_majority() {
    let (mut w, shards) = cluster_with_topic(3, 2);
    w.act(&Action::LoseShardFolder { agent: 1, shard: 0, down_us: SECOND });
    w.assert_shard_serves(shards[1], &[]);
    w.run_to(w.at + 10 * SECOND);
    let failure = w.ask_main_leader(OperationKind::Drain { agent: 2, undo: false }).unwrap_err();
    assert_eq!(failure.code, Code::Refused, "{failure}");
    assert!(failure.what.contains("shard 1 of topic-0"), "{failure}");
}

#[test]
fn graceful_stop_moves_all_leaderships_before_the_process_exits() {
    let (mut w, shards) = cluster_with_topic(3, 6);
    let agent = w.leader().unwrap();
    assert_eq!(w.leaders_of(&shards).iter().filter(|leader| **leader == agent).count(), 2);
    w.act(&Action::Stop { agent, down_us: 5 * SECOND });
    w.wait_for("the process exits", TIMEOUT_US, |w| !w.machines[agent].is_up());
    assert!(!w.leaders_of(&shards).contains(&agent));
}

#[test]
fn preferred_leader_with_a_slow_disk_takes_over_only_once_it_is_fast_again() {
    let (mut w, shards) = cluster_with_topic(3, 1);
    let (preferred, term) = w.shard_leader(shards[0]).unwrap();
    let load = |w: &mut World| {
        for _ in 0..30 {
            w.begin_shard_append((preferred + 1) % 3, shards[0], "", 0);
            w.run_to(w.at + SECOND);
        }
        w.assert_no_violation();
    };
    w.set_sync_time([preferred], 2 * SECOND, 2 * SECOND);
    load(&mut w);
    assert_eq!(w.shard_leader(shards[0]).map(|(leader, term)| (leader == preferred, term)), Some((false, term + 1)));
    w.set_sync_time([preferred], MS, MS);
    load(&mut w);
    assert_eq!(w.shard_leader(shards[0]), Some((preferred, term + 2)));
}

/// An operator takes the leadership from the preferred agent as soon as that has it.
#[test]
fn returns_to_the_preferred_leader_back_off() {
    let mut plan = topic_plan(3);
    plan.knobs.flap_window_us = 600 * SECOND;
    let (mut w, shards) = growing_cluster(plan, 3, (1, 3));
    let (log, holders) = (LogName::Shard(shards[0]), w.holders_of(shards[0]));
    let mut returns = Vec::new();
    for _ in 0..5 {
        w.wait_for("the preferred agent leads", 100 * SECOND, |w| w.unsettled_shard().is_none());
        returns.push(w.at);
        w.run_to(w.at + 100 * MS);
        w.ask_log(holders[0], log, OperationKind::Transfer { to: Some(holders[1]) }).unwrap();
    }
    let intervals: Vec<u64> = returns.windows(2).map(|pair| (pair[1] - pair[0]) / SECOND).collect();
    assert!(intervals[0] < 10 && intervals[3] >= 20, "{intervals:?}");
}
