//! Moves and departures must not be reported as faults of shards, and must not hide real ones.

use super::{MOVE_TIMEOUT_US, TIMEOUT_US, growing_cluster, move_plan};
use crate::node::ShardKey;
use crate::sim::client::OperationKind;
use crate::sim::logs::LogName;
use crate::sim::plan::{Action, MS};
use crate::sim::world::World;
use quorate_membership::State;
use quorate_protocol::diagnosis::Cause;
use quorate_protocol::diagnosis::shards::ShardCase;

/// Returns a cluster in which a shard is moving back to an agent, which has copied a part of it.
fn shard_moving_back() -> (World, ShardKey, usize) {
    let (mut w, shards) = growing_cluster(move_plan(4), 3, (2, 3));
    for shard in &shards {
        (0..30).for_each(|_| drop(w.append_to_shard(0, *shard, 20_000).unwrap()));
    }
    w.join(3);
    w.wait_settled();
    let shard = *shards.iter().find(|shard| w.voters_of(**shard).contains(&3)).unwrap();
    let returning = (0..3).find(|agent| !w.voters_of(shard).contains(agent)).unwrap();
    assert!(!w.has_folder(returning, shard));
    w.act(&Action::SlowLinks { bytes_per_second: Some(50_000) });
    w.hold_down(3);
    w.stop_when("the copy has begun", |w| w.has_open_replica(returning, shard) && w.copied(returning, shard) >= 8);
    (w, shard, returning)
}

impl World {
    fn copied(&self, agent: usize, shard: ShardKey) -> usize {
        self.machines[agent].shards[&shard].log.durable.log.len()
    }

    fn shard_findings(&mut self, agent: usize) -> Vec<Cause> {
        ShardCase::from(self.list_topics_at(agent)).findings().iter().map(|finding| finding.cause).collect()
    }

    /// Returns whether `agent` reports lost entries in the list of topics, in its replica's problems, and in its
    /// replica's disk health.
    fn reports_loss(&mut self, agent: usize, shard: ShardKey) -> [bool; 3] {
        let status = self.status_of(agent, LogName::Shard(shard)).unwrap();
        let is_listed = self.shard_findings(agent).contains(&Cause::DiskForgot);
        [is_listed, status.codes.contains(&Some(Cause::DiskForgot.code())), status.disk.suspect.is_some()]
    }

    /// Kills `agent`, lets `damage` change its disk, and runs until its replica has been open for a while.
    fn restart_holder(&mut self, agent: usize, shard: ShardKey, damage: impl FnOnce(&mut Self)) {
        self.hold_down(agent);
        damage(self);
        self.release_held(agent);
        self.wait_for("the replica opens", TIMEOUT_US, |w| w.has_open_replica(agent, shard));
        self.run_to(self.at + 1_500 * MS);
    }
}

#[test]
fn shard_that_moves_back_is_not_reported_as_lost_data() {
    let (mut w, shard, returning) = shard_moving_back();
    assert_eq!(w.reports_loss(returning, shard), [false; 3]);
    w.restart_holder(returning, shard, |_| {});
    assert!(w.copied(returning, shard) < 30, "the restart must interrupt the copy");
    w.wait_for("the copy ends", MOVE_TIMEOUT_US, |w| {
        assert_eq!(w.reports_loss(returning, shard), [false; 3]);
        w.run_to(w.at + 100 * MS);
        w.voters_of(shard).contains(&returning) && w.copied(returning, shard) > 30
    });
}

#[test]
fn data_that_is_lost_while_a_shard_moves_back_is_reported_across_restarts() {
    let (mut w, shard, returning) = shard_moving_back();
    w.restart_holder(returning, shard, |w| {
        let machine = &mut w.machines[returning];
        let is_used = |name: &String| machine.disk.contents(name).unwrap().iter().skip(4096).any(|byte| *byte != 0);
        let is_segment = |name: &String| name.starts_with(&format!("shards/{shard}/")) && name.ends_with(".wal");
        let newest = machine.disk.names().into_iter().filter(is_segment).filter(is_used).max().unwrap();
        assert!(machine.disk.stale_tail(&newest, 4) > 0);
        machine.shards.get_mut(&shard).unwrap().was_corrupted = true;
    });
    assert_eq!(w.reports_loss(returning, shard), [true; 3]);
    w.restart_holder(returning, shard, |_| {});
    assert_eq!(w.reports_loss(returning, shard), [true; 3]);
    w.act(&Action::SlowLinks { bytes_per_second: None });
    w.wait_for("the report ends", MOVE_TIMEOUT_US, |w| {
        w.run_to(w.at + 100 * MS);
        w.reports_loss(returning, shard) == [false; 3]
    });
}

/// The others close their connections while the agent still announces its departure.
#[test]
fn agent_that_has_left_reports_only_that() {
    let (mut w, _) = growing_cluster(move_plan(4), 4, (2, 3));
    let agent = *w.main_members().iter().find(|member| Some(**member) != w.leader()).unwrap();
    let node = w.machines[agent].node;
    w.send_to_log(agent, LogName::Main, OperationKind::Leave, MOVE_TIMEOUT_US).unwrap();
    while w.machines[agent].process.as_mut().unwrap().node.membership().member(node.get()).unwrap().state
        == State::Alive
    {
        assert!(w.at < MOVE_TIMEOUT_US, "the agent does not leave");
        w.run_to(w.at + 100);
    }
    w.act(&Action::Isolate { agent });
    w.act(&Action::Reset { agent });
    w.run_to(w.at + 100 * MS);
    assert_eq!(w.shard_findings(agent), []);
    assert_eq!(w.status(agent).unwrap().codes, [Some(Cause::NodeLeft.code())]);
}
