//! Topics and their shards, in clusters whose main log has three replicas.

mod broken_links;
mod creation;
mod deletion;
mod erasure;
mod false_alarms;
mod isolation;
mod leadership;
mod lost_files;
mod moves;
mod old_logs;
mod overload;
mod placement;
mod rebuild;
mod rest;

use super::plan;
use crate::node::{Reply, ShardKey};
use crate::sim::client::{OperationKind, OperationOutcome, topic_name};
use crate::sim::invariant::Invariant;
use crate::sim::logs::LogName;
use crate::sim::plan::{Plan, SECOND};
use crate::sim::world::World;
use quorate_protocol::api::Failure;
use quorate_protocol::levels::LEVEL_MIN;
use quorate_protocol::topics::TopicResponse;
use quorate_raft::NodeId;

const TIMEOUT_US: u64 = 10 * SECOND;
const MOVE_TIMEOUT_US: u64 = 40 * SECOND;

pub(super) fn topic_plan(agents: usize) -> Plan {
    let mut plan = plan(agents);
    (plan.knobs.replicas_max, plan.knobs.stabilization_us, plan.knobs.flap_window_us) = (3, SECOND, 10 * SECOND);
    plan
}

/// Returns a converged cluster that supports topics.
fn cluster(plan: Plan) -> World {
    let agents = plan.agents.len();
    cluster_of_first(plan, agents)
}

/// Like [`cluster`], with only the first `agents` of the plan. The others wait for [`World::join`].
fn cluster_of_first(plan: Plan, agents: usize) -> World {
    let mut w = World::new(plan);
    w.machines[agents..].iter_mut().for_each(|machine| machine.retired = true);
    w.wait_converged(15 * SECOND);
    w.wait_for("the feature level is raised", 15 * SECOND, |w| w.level() >= LEVEL_MIN);
    w.run_to(w.at + SECOND);
    w
}

/// Returns a cluster with topic 0, and the topic's shards. All replicas have caught up, and the preferred agents lead.
fn cluster_with_topic(agents: usize, shards: u32) -> (World, Vec<ShardKey>) {
    let mut w = cluster(topic_plan(agents));
    let shards = w.create_topic_ok(0, shards);
    w.check_shards();
    w.wait_for("the preferred agents lead", TIMEOUT_US, |w| w.unsettled_shard().is_none());
    (w, shards)
}

/// Returns a plan in which a dead agent's replicas soon move.
fn move_plan(agents: usize) -> Plan {
    let mut plan = topic_plan(agents);
    (plan.knobs.replace_after_us, plan.knobs.name_hold_us) = (3 * SECOND, SECOND);
    plan
}

/// Returns a cluster of the first `agents` of the plan with topic 0, and the topic's shards.
pub(super) fn growing_cluster(plan: Plan, agents: usize, (shards, replicas): (u32, u32)) -> (World, Vec<ShardKey>) {
    let mut w = cluster_of_first(plan, agents);
    w.ask_main_leader(OperationKind::CreateTopic { topic: 0, shards, replicas, nonce: 1 }).unwrap();
    w.check_shards();
    let shards = w.shards_of(0);
    (w, shards)
}

impl World {
    /// Starts an agent for the first time, and waits until it is a member.
    #[track_caller]
    fn join(&mut self, agent: usize) {
        self.machines[agent].retired = false;
        self.start_at(agent, self.at);
        self.wait_for("the agent joins", TIMEOUT_US, |w| w.checker.is_registered(w.machines[agent].node));
    }

    #[track_caller]
    fn wait_settled(&mut self) {
        self.run_until(MOVE_TIMEOUT_US, |w| w.unsettled_placement().is_none());
        self.assert_no_violation();
        assert_eq!(self.unsettled_placement(), None);
    }

    /// Returns the machines that are voters in the shard's committed configuration.
    fn voters_of(&self, shard: ShardKey) -> Vec<usize> {
        let voters = &self.shard_checkers[&shard].configuration().unwrap().voters;
        (0..self.machines.len()).filter(|at| voters.contains(&self.machines[*at].node)).collect()
    }

    #[track_caller]
    fn await_answer(&mut self, operation: Option<usize>) -> Result<Reply, Failure> {
        let operation = operation.expect("the agent is up");
        self.wait_for("the request ends", 2 * TIMEOUT_US, |w| w.is_finished(operation));
        match self.outcome(operation) {
            OperationOutcome::Answered(result) => result.clone(),
            OperationOutcome::Died => panic!("the agent died"),
        }
    }

    #[track_caller]
    fn ask_log(&mut self, agent: usize, log: LogName, kind: OperationKind) -> Result<Reply, Failure> {
        let operation = self.send_to_log(agent, log, kind, TIMEOUT_US);
        self.await_answer(operation)
    }

    #[track_caller]
    fn ask_main_leader(&mut self, kind: OperationKind) -> Result<Reply, Failure> {
        self.wait_for("the main log has a leader", TIMEOUT_US, |w| w.leader().is_some());
        self.ask_log(self.leader().unwrap(), LogName::Main, kind)
    }

    fn creation_of(&mut self, topic: u8, shards: u32) -> OperationKind {
        OperationKind::CreateTopic { topic, shards, replicas: 3, nonce: self.streams.operator.next() }
    }

    fn deletion_of(&self, topic: u8) -> OperationKind {
        OperationKind::DeleteTopic { topic, first_shard: self.shards_of(topic)[0].number }
    }

    #[track_caller]
    fn create_topic_ok(&mut self, topic: u8, shards: u32) -> Vec<ShardKey> {
        let kind = self.creation_of(topic, shards);
        self.ask_main_leader(kind).unwrap();
        self.shards_of(topic)
    }

    fn shards_of(&self, topic: u8) -> Vec<ShardKey> {
        let numbers = self.checker.catalog().topics[&topic_name(topic)].shards();
        self.checker.known_shards().map(|shard| shard.key).filter(|key| numbers.contains(&key.number)).collect()
    }

    /// Returns the machines in the shard's target, the preferred leader first.
    fn holders_of(&self, shard: ShardKey) -> Vec<usize> {
        let machine = |node: &NodeId| self.machines.iter().position(|m| m.node == *node);
        self.checker.known_shard(shard).unwrap().target.iter().filter_map(machine).collect()
    }

    /// Returns a holder that has no replica of the main log, and its shard.
    fn holder_outside_main_log(&self, shards: &[ShardKey]) -> (usize, ShardKey) {
        let mut replicas = shards.iter().flat_map(|shard| self.holders_of(*shard).into_iter().map(|at| (at, *shard)));
        replicas.find(|(holder, _)| !self.main_members().contains(holder)).expect("replicas are spread over all agents")
    }

    /// Returns the running holder that leads the shard in the highest term, and that term.
    fn shard_leader(&mut self, shard: ShardKey) -> Option<(usize, u64)> {
        self.leader_among(self.holders_of(shard), LogName::Shard(shard))
    }

    fn begin_shard_append(&mut self, agent: usize, shard: ShardKey, key: &str, bytes: usize) -> Option<usize> {
        let kind = OperationKind::Append { first: self.next_value, count: 1 };
        self.next_value += 1;
        let body = kind.to_keyed_request(TIMEOUT_US, bytes, key);
        self.send_body_to_log(agent, LogName::Shard(shard), kind, TIMEOUT_US, body)
    }

    #[track_caller]
    fn append_to_shard(&mut self, agent: usize, shard: ShardKey, bytes: usize) -> Result<Reply, Failure> {
        let operation = self.begin_shard_append(agent, shard, "", bytes);
        self.await_answer(operation)
    }

    /// Asserts that each of the shard's holders that is not kept down, except `except`, serves an append and a read.
    #[track_caller]
    fn assert_shard_serves(&mut self, shard: ShardKey, except: &[usize]) {
        let mut holders = self.holders_of(shard);
        holders.retain(|holder| !self.held_down.contains(holder) && !except.contains(holder));
        assert!(holders.len() >= 2, "{holders:?} are no majority");
        self.check_shard_serves(shard, &holders, Invariant::ShardsServe);
        self.assert_no_violation();
    }

    fn has_open_replica(&self, agent: usize, shard: ShardKey) -> bool {
        self.machines[agent].replica(LogName::Shard(shard)).is_some()
    }

    #[track_caller]
    fn list_topics_at(&mut self, agent: usize) -> TopicResponse {
        match self.ask_log(agent, LogName::Main, OperationKind::ListTopics) {
            Ok(Reply::Topics(list)) => list,
            other => panic!("{other:?}"),
        }
    }
}
