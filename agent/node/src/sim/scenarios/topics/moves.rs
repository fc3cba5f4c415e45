//! Moves of replicas that are interrupted, repeated or stalled.

use super::{MOVE_TIMEOUT_US, TIMEOUT_US, cluster_with_topic, growing_cluster, move_plan};
use crate::node::ShardKey;
use crate::sim::client::OperationKind;
use crate::sim::logs::LogName;
use crate::sim::plan::{Action, MS, SECOND};
use crate::sim::shard_files;
use crate::sim::world::World;

impl World {
    /// Like `wait_for`, but stops so soon that no message sent at that moment has arrived.
    #[track_caller]
    pub(super) fn stop_when(&mut self, what: &str, condition: impl Fn(&Self) -> bool) {
        let deadline = self.at + MOVE_TIMEOUT_US;
        while !condition(self) {
            self.assert_no_violation();
            assert!(self.at < deadline, "{what}: not in time");
            self.run_to(self.at + 100);
        }
    }

    fn is_moving(&self, shard: ShardKey) -> bool {
        self.checker.catalog().shards[&shard.number].is_moving()
    }

    pub(super) fn lose_replica(&mut self, agent: usize, shard: ShardKey) {
        let shard = shard_files::list(&self.machines[agent].disk).range(..shard).count();
        self.act(&Action::LoseShardFolder { agent, shard, down_us: 100 * MS });
    }
}

/// `stale` still counts `returning` as a voter, so an empty replica there would elect it beside the real leader.
#[test]
fn returned_replica_does_not_elect_a_member_that_missed_its_removal() {
    let mut plan = move_plan(4);
    plan.knobs.replace_after_us = 5 * SECOND;
    let (mut w, shards) = growing_cluster(plan, 3, (2, 3));
    w.join(3);
    w.stop_when("a replica starts to move", |w| shards.iter().any(|shard| w.is_moving(*shard)));
    let shard = *shards.iter().find(|shard| w.is_moving(**shard)).unwrap();
    let returning = (0..3).find(|agent| !w.holders_of(shard).contains(agent)).unwrap();
    let stale = (0..3).find(|agent| *agent != returning && Some(*agent) != w.leader()).unwrap();
    w.hold_down(stale);
    w.stop_when("the replica is deleted", |w| !w.has_folder(returning, shard));
    w.stop_when("it is placed there again", |w| w.machines[returning].is_saved_holder(shard));
    w.act(&Action::Halves { left: vec![returning, stale] });
    w.release_held(stale);
    w.wait_for("both replicas run", TIMEOUT_US, |w| [returning, stale].iter().all(|at| w.has_open_replica(*at, shard)));
    w.run_to(w.at + 4 * SECOND);
    let [returned, outdated] = [returning, stale].map(|agent| &w.machines[agent].shards[&shard].log);
    assert!(returned.durable.log.is_empty());
    assert!(outdated.configurations.values().next_back().unwrap().is_voter(w.machines[returning].node));
    assert_eq!(w.status_of(stale, LogName::Shard(shard)).unwrap().leader, None);
    w.append_to_shard(3, shard, 0).unwrap();
    w.act(&Action::Heal);
    w.wait_settled();
    w.assert_shard_serves(shard, &[]);
}

#[test]
fn lost_replica_is_replaced_and_returns_to_its_agent_only_after_a_wipe() {
    let (mut w, shards) = growing_cluster(move_plan(4), 3, (1, 3));
    let shard = shards[0];
    w.join(3);
    w.lose_replica(1, shard);
    w.wait_settled();
    assert_eq!(w.voters_of(shard), [0, 2, 3]);
    w.lose_replica(2, shard);
    w.run_to(w.at + 5 * SECOND);
    assert!(w.voters_of(shard) == [0, 2, 3] && !w.has_folder(1, shard));
    w.act(&Action::Wipe { agent: 1, down_us: 100 * MS });
    w.wait_for("the new node gets a replica", MOVE_TIMEOUT_US, |w| w.voters_of(shard) == [0, 1, 3]);
    w.wait_settled();
    w.assert_shard_serves(shard, &[]);
}

#[test]
fn leader_with_an_older_catalog_does_not_move_the_replica_back() {
    let (mut w, shards) = cluster_with_topic(5, 2);
    let (leader, shard) = w.holder_outside_main_log(&shards);
    let (older, before) = (w.machines[leader].catalog.clone().unwrap(), w.voters_of(shard));
    w.lose_replica(*before.iter().find(|voter| **voter != leader).unwrap(), shard);
    w.wait_settled();
    let after = w.voters_of(shard);
    let newcomer = *after.iter().find(|voter| !before.contains(voter)).unwrap();
    w.act(&Action::Halves { left: vec![leader, newcomer] });
    w.act(&Action::LoseCatalog { agent: leader, down_us: 100 * MS });
    shard_files::save_catalog(&w.machines[leader].disk, &older).unwrap();
    w.assert_shard_serves(
        shard,
        &after.iter().copied().filter(|at| ![leader, newcomer].contains(at)).collect::<Vec<_>>(),
    );
    if w.shard_checkers[&shard].last_leader() != Some(w.machines[leader].node) {
        w.ask_log(newcomer, LogName::Shard(shard), OperationKind::Transfer { to: Some(leader) }).unwrap();
    }
    w.run_to(w.at + 3 * SECOND);
    w.assert_no_violation();
    assert_eq!(w.shard_checkers[&shard].last_leader(), Some(w.machines[leader].node));
    assert_eq!(w.machines[leader].catalog.as_ref().unwrap().catalog, older.catalog);
    assert_eq!((w.voters_of(shard), w.shard_checkers[&shard].configuration().unwrap().learners.len()), (after, 0));
}

#[test]
fn trimmed_shard_moves_and_no_other_log_of_the_new_holder_notices() {
    let (mut w, shards) = growing_cluster(move_plan(4), 4, (2, 3));
    let (shard, log) = (shards[0], LogName::Shard(shards[0]));
    let (holders, newcomer) = (w.holders_of(shard), (0..4).find(|at| !w.holders_of(shard).contains(at)).unwrap());
    w.wait_for("the shard is trimmed", MOVE_TIMEOUT_US, |w| {
        (0..10).for_each(|_| drop(w.append_to_shard(holders[0], shard, 1_000).unwrap()));
        let before = w.shard_checkers[&shard].acked_next();
        w.ask_log(holders[0], log, OperationKind::Trim { before }).unwrap();
        w.run_to(w.at + SECOND);
        holders.iter().all(|holder| w.machines[*holder].replica(log).unwrap().1.reader.first_index().0 > 2)
    });
    let epochs = |w: &World| {
        [LogName::Main, LogName::Shard(shards[1])]
            .map(|log| w.machines[newcomer].stored(log).unwrap().durable.boot_epoch)
    };
    let before = epochs(&w);
    w.lose_replica(holders[1], shard);
    w.wait_settled();
    assert!(w.voters_of(shard).contains(&newcomer));
    w.assert_shard_serves(shard, &[]);
    assert_eq!((w.counters.get("shard replicas reset"), epochs(&w)), (1, before));
}

#[test]
#[ignore = "simulates ten minutes; `.ci/release-check` runs it"]
fn move_without_progress_for_ten_minutes_gets_another_target() {
    let (mut w, shards) = growing_cluster(move_plan(5), 3, (1, 3));
    let shard = shards[0];
    [3, 4].into_iter().for_each(|agent| w.join(agent));
    w.wait_settled();
    w.lose_replica(1, shard);
    w.stop_when("the move starts", |w| w.is_moving(shard));
    let (stalled, other) = if w.holders_of(shard).contains(&3) { (3, 4) } else { (4, 3) };
    w.act(&Action::HangDisk { agent: stalled, for_us: 3_600 * SECOND });
    w.run_to(w.at + 595 * SECOND);
    assert!(w.is_moving(shard) && w.holders_of(shard).contains(&stalled));
    w.wait_for("the other agent takes the replica", MOVE_TIMEOUT_US, |w| w.voters_of(shard) == [0, 2, other]);
}
