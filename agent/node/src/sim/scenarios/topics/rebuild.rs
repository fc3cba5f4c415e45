//! Lost replicas that are rebuilt on the same agent.

use super::{TIMEOUT_US, cluster_with_topic};
use crate::node::ShardKey;
use crate::sim::client::OperationKind;
use crate::sim::logs::LogName;
use crate::sim::plan::{Action, MS, SECOND};
use crate::sim::world::World;
use quorate_protocol::api::Effect;
use quorate_protocol::topics::ReplicaProblemKind;

impl World {
    pub(super) fn lose_and_report(&mut self, agent: usize, shard: ShardKey) {
        self.lose_replica(agent, shard);
        self.wait_for_problem((agent + 1) % 3, agent, shard, ReplicaProblemKind::Lost);
    }

    #[track_caller]
    pub(super) fn assert_rebuilt(&mut self, agent: usize, shard: ShardKey) {
        self.ask_main_leader(OperationKind::Rebuild { agent }).unwrap();
        assert_eq!(self.voters_of(shard), [0, 1, 2]);
        self.assert_shard_serves(shard, &[]);
        assert_eq!(self.list_topics_at(self.leader().unwrap()).problems, []);
    }
}

#[test]
fn three_agents_rebuild_each_replica_in_turn() {
    let (mut w, shards) = cluster_with_topic(3, 2);
    for agent in [0, 1, 2, 0] {
        w.append_to_shard(agent, shards[0], 0).unwrap();
        w.lose_and_report(agent, shards[0]);
        w.assert_rebuilt(agent, shards[0]);
    }
    assert_eq!(w.counters.get("lost replicas rebuilt"), 4);
}

#[test]
fn replica_that_does_not_open_is_rebuilt() {
    let (mut w, shards) = cluster_with_topic(3, 1);
    w.act(&Action::Kill { agent: 1, down_us: 100 * MS });
    for copy in ["meta.a", "meta.b"] {
        assert!(w.machines[1].disk.flip_bit(&format!("shards/{}/{copy}", shards[0]), 40, 0));
    }
    w.wait_for_problem(0, 1, shards[0], ReplicaProblemKind::Lost);
    w.assert_rebuilt(1, shards[0]);
}

#[test]
fn replicas_are_rebuilt_after_the_catalog_file_is_lost_too() {
    let (mut w, shards) = cluster_with_topic(3, 2);
    w.act(&Action::LoseCatalog { agent: 1, down_us: 100 * MS });
    shards.iter().for_each(|shard| w.lose_replica(1, *shard));
    shards.iter().for_each(|shard| w.wait_for_problem(0, 1, *shard, ReplicaProblemKind::Lost));
    shards.iter().for_each(|shard| w.assert_rebuilt(1, *shard));
}

#[test]
fn rebuild_is_refused_and_names_recover_if_any_shard_has_no_majority() {
    let (mut w, shards) = cluster_with_topic(3, 2);
    w.lose_and_report(1, shards[1]);
    w.lose_and_report(1, shards[0]);
    w.lose_and_report(2, shards[0]);
    let version = w.checker.catalog().version;
    let failure = w.ask_main_leader(OperationKind::Rebuild { agent: 1 }).unwrap_err();
    assert_eq!(failure.effect, Effect::NotApplied);
    assert!(failure.hint.contains("quorate recover --shard 1"), "{failure:?}");
    assert_eq!(w.checker.catalog().version, version);
}

#[test]
fn rebuild_on_a_drained_agent_is_refused() {
    let (mut w, shards) = cluster_with_topic(3, 1);
    w.ask_main_leader(OperationKind::Drain { agent: 1, undo: false }).unwrap();
    w.lose_and_report(1, shards[0]);
    let failure = w.ask_main_leader(OperationKind::Rebuild { agent: 1 }).unwrap_err();
    assert!(failure.effect == Effect::NotApplied && failure.hint.contains("--undo"), "{failure:?}");
}

/// The first readmission is still in the catalog when the folder is lost again, but no longer covers what it held.
#[test]
fn replica_that_is_lost_again_needs_another_rebuild() {
    let (mut w, shards) = cluster_with_topic(3, 1);
    let (shard, lost) = (shards[0], (w.leader().unwrap() + 1) % 3);
    // The copy takes several messages, so the second loss interrupts it.
    (0..40).for_each(|_| _ = w.append_to_shard(lost, shard, 50_000).unwrap());
    w.lose_and_report(lost, shard);
    // The rebuild outlasts this request, which would otherwise also handle the second loss.
    w.send_request(None, w.leader().unwrap(), OperationKind::Rebuild { agent: lost }, 50 * MS);
    w.stop_when("the new replica has entries", |w| {
        w.has_open_replica(lost, shard)
            && !w.machines[lost].stored(LogName::Shard(shard)).unwrap().durable.log.is_empty()
    });
    w.lose_replica(lost, shard);
    w.run_to(w.at + SECOND);
    // A new version of the catalog makes the agent look at its readmissions again.
    w.create_topic_ok(1, 1);
    w.run_to(w.at + TIMEOUT_US);
    w.assert_no_violation();
    assert_eq!(w.counters.get("replicas returned"), 1);
    w.assert_rebuilt(lost, shard);
}
