//! Agents whose folders of shards or catalog file are missing, damaged or outdated.

use super::{TIMEOUT_US, cluster, cluster_with_topic, topic_plan};
use crate::node::ShardKey;
use crate::sim::plan::{Action, MS, SECOND};
use crate::sim::shard_files;
use crate::sim::world::World;
use quorate_protocol::api::Code;
use quorate_protocol::topics::ReplicaProblemKind;

impl World {
    /// Waits until `observer` lists a problem of this kind with the folder of `shard` on `agent`.
    #[track_caller]
    pub(super) fn wait_for_problem(
        &mut self,
        observer: usize,
        agent: usize,
        shard: ShardKey,
        kind: ReplicaProblemKind,
    ) {
        let expected = (self.machines[agent].name.clone(), shard.number, kind);
        self.wait_for("the problem is listed", TIMEOUT_US, |w| {
            let lists = |w: &mut Self| {
                w.list_topics_at(observer).problems.into_iter().any(|p| (p.agent, p.shard, p.kind) == expected)
            };
            w.machines[observer].is_up() && lists(w)
        });
    }

    /// Asserts that `agent` takes no part in the shard `lost`, and that everything else serves.
    #[track_caller]
    fn assert_only_one_replica_is_lost(&mut self, agent: usize, lost: ShardKey, intact: ShardKey) {
        self.wait_for_problem((agent + 1) % 3, agent, lost, ReplicaProblemKind::Lost);
        self.assert_shard_serves(intact, &[]);
        self.assert_shard_serves(lost, &[agent]);
        self.append_ok(agent);
        self.run_to(self.at + 12 * SECOND);
        assert_eq!(self.append_to_shard(agent, lost, 0).unwrap_err().code, Code::Unavailable);
    }
}

#[test]
fn removed_folder_is_not_created_again() {
    let (mut w, shards) = cluster_with_topic(3, 2);
    w.act(&Action::LoseShardFolder { agent: 1, shard: 0, down_us: 100 * MS });
    w.assert_only_one_replica_is_lost(1, shards[0], shards[1]);
    assert!(!w.has_folder(1, shards[0]));
}

#[test]
fn removed_folder_is_not_created_again_after_the_catalog_file_is_lost_too() {
    let (mut w, shards) = cluster_with_topic(3, 2);
    w.act(&Action::LoseShardFolder { agent: 1, shard: 0, down_us: 100 * MS });
    w.act(&Action::LoseCatalog { agent: 1, down_us: 100 * MS });
    w.assert_only_one_replica_is_lost(1, shards[0], shards[1]);
    let later = w.create_topic_ok(1, 1);
    w.assert_shard_serves(later[0], &[]);
}

/// After a restart, all members of the main log announce the catalog of their checkpoints, which lacks the newer topic.
#[test]
fn lost_catalog_file_is_not_rebuilt_from_an_outdated_catalog() {
    let mut plan = topic_plan(3);
    plan.knobs.checkpoint_entries = 10_000;
    let mut w = cluster(plan);
    let older = w.create_topic_ok(0, 1)[0];
    for agent in 0..3 {
        w.act(&Action::Stop { agent, down_us: 100 * MS });
        w.wait_for("it restarts from a checkpoint", TIMEOUT_US, |w| w.machines[agent].start_count == 2);
        w.wait_converged(TIMEOUT_US);
    }
    w.run_to(w.at + 2 * SECOND);
    let newer = w.create_topic_ok(1, 1)[0];
    w.assert_shard_serves(newer, &[]);
    w.act(&Action::CrashAll { down_us: 100 * MS });
    w.act(&Action::LoseShardFolder { agent: 1, shard: 1, down_us: 100 * MS });
    w.act(&Action::LoseCatalog { agent: 1, down_us: 100 * MS });
    w.wait_for_problem(0, 1, newer, ReplicaProblemKind::Lost);
    w.assert_shard_serves(older, &[]);
}

#[test]
fn folder_that_does_not_open_stays_until_its_topic_is_deleted() {
    let (mut w, shards) = cluster_with_topic(3, 2);
    w.act(&Action::Kill { agent: 1, down_us: 100 * MS });
    for copy in ["meta.a", "meta.b"] {
        assert!(w.machines[1].disk.flip_bit(&format!("shards/{}/{copy}", shards[0]), 40, 0));
    }
    w.assert_only_one_replica_is_lost(1, shards[0], shards[1]);
    assert!(w.has_folder(1, shards[0]));
    w.ask_main_leader(w.deletion_of(0)).unwrap();
    w.wait_for("all replicas are deleted", TIMEOUT_US, |w| w.undeleted_shard().is_none());
}

#[test]
fn folders_wait_for_a_catalog_that_lists_them() {
    for is_outdated in [false, true] {
        let (mut w, _) = cluster_with_topic(5, 2);
        let older: Vec<_> = w.machines.iter().map(|m| m.catalog.clone().unwrap()).collect();
        let shards = w.create_topic_ok(1, 2);
        w.check_shards();
        let (holder, shard) = w.holder_outside_main_log(&shards);
        w.act(&Action::Isolate { agent: holder });
        w.act(&Action::LoseCatalog { agent: holder, down_us: 100 * MS });
        if is_outdated {
            shard_files::save_catalog(&w.machines[holder].disk, &older[holder]).unwrap();
        }
        w.run_to(w.at + 15 * SECOND);
        w.assert_no_violation();
        assert!(w.has_folder(holder, shard) && !w.has_open_replica(holder, shard));
        w.act(&Action::Heal);
        w.assert_shard_serves(shard, &[]);
    }
}

#[test]
fn folder_that_no_catalog_lists_is_reported_and_kept() {
    let (mut w, shards) = cluster_with_topic(3, 1);
    let unknown = ShardKey { number: shards[0].number, seed: !shards[0].seed };
    w.act(&Action::Kill { agent: 1, down_us: 100 * MS });
    shard_files::rename_into_place(&w.machines[1].disk, unknown).unwrap();
    w.wait_for_problem(0, 1, unknown, ReplicaProblemKind::UnknownFolder);
    w.assert_shard_serves(shards[0], &[]);
    w.ask_main_leader(w.deletion_of(0)).unwrap();
    w.wait_for("all replicas are deleted", TIMEOUT_US, |w| w.undeleted_shard().is_none());
    assert!(w.has_folder(1, unknown));
}
