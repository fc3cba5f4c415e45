//! Operator commands for topics and shards, and faults that destroy an agent's folder of a shard or its catalog file.
//!
//! These faults may cost a shard its majority before the replica is replaced. Its safety is still checked, but not its progress.

use crate::sim::client::{OperationKind, topic_name};
use crate::sim::event::Event;
use crate::sim::logs::LogName;
use crate::sim::plan::{MS, SECOND, letter};
use crate::sim::random::random_index;
use crate::sim::shard_files;
use crate::sim::world::World;

/// The timeout of one attempt of a command.
const COMMAND_TIMEOUT_US: u64 = 3 * SECOND;
/// The interval at which the operator looks for the result of an attempt.
const POLL_INTERVAL_US: u64 = 250 * MS;
const ATTEMPTS_MAX: u64 = 30;

impl World {
    pub(super) fn create_topic(&mut self, topic: u8, shards: u32, replicas: u32) -> bool {
        let nonce = self.streams.operator.next();
        self.attempt_topic_command(OperationKind::CreateTopic { topic, shards, replicas, nonce }, ATTEMPTS_MAX);
        true
    }

    pub(super) fn delete_topic(&mut self, topic: u8) -> bool {
        let Some(known) = self.checker.catalog().topics.get(&topic_name(topic)) else { return false };
        self.attempt_topic_command(OperationKind::DeleteTopic { topic, first_shard: known.first_shard }, ATTEMPTS_MAX);
        true
    }

    pub(super) fn rebuild_replicas(&mut self, agent: usize) -> bool {
        self.attempt_topic_command(OperationKind::Rebuild { agent }, ATTEMPTS_MAX);
        true
    }

    /// Sends a command to any agent.
    fn attempt_topic_command(&mut self, kind: OperationKind, attempts: u64) {
        let machine = random_index(&mut self.streams.operator, self.machines.len());
        let operation = self.send_request(None, machine, kind, COMMAND_TIMEOUT_US);
        // The leader may work on the command until its timeout, even if the agent that received it dies.
        self.operators_until = self.operators_until.max(self.at + COMMAND_TIMEOUT_US + SECOND);
        self.push(self.at + POLL_INTERVAL_US, Event::PollTopicCommand { kind, operation, attempts_left: attempts - 1 });
    }

    /// Repeats a command until it succeeds or the fault phase ends.
    pub(in crate::sim) fn poll_topic_command(
        &mut self,
        kind: OperationKind,
        operation: Option<usize>,
        attempts_left: u64,
    ) {
        match operation.map(|operation| &self.operations[operation].outcome) {
            Some(None) => {
                self.push(self.at + POLL_INTERVAL_US, Event::PollTopicCommand { kind, operation, attempts_left })
            }
            Some(Some(outcome)) if outcome.label() == "ok" => {}
            _ if attempts_left > 0 && self.clients_run => self.attempt_topic_command(kind, attempts_left),
            _ => {}
        }
    }

    /// Trims one of the existing shards, at any of its replicas.
    pub(super) fn trim_shard(&mut self, shard: usize, behind: u64) -> bool {
        let live: Vec<_> = self.checker.known_shards().filter(|known| !known.is_deleted).collect();
        let Some(log) = live.get(shard % live.len().max(1)).map(|known| LogName::Shard(known.key)) else {
            return false;
        };
        let before = self.checker_of(log).map_or(0, |checker| checker.acked_next()).saturating_sub(behind);
        let open: Vec<usize> = (0..self.machines.len()).filter(|m| self.machines[*m].replica(log).is_some()).collect();
        let Some(machine) = self.streams.operator.pick(&open).filter(|_| before > 0) else { return false };
        self.send_to_log(machine, log, OperationKind::Trim { before }, COMMAND_TIMEOUT_US).is_some()
    }

    /// Kills the agent and removes one of its folders of shards.
    pub(super) fn lose_shard_folder(&mut self, agent: usize, shard: usize, down_us: u64) -> bool {
        let folders = shard_files::list(&self.machines[agent].disk);
        let Some(key) = folders.iter().nth(shard % folders.len().max(1)).copied() else { return false };
        self.log(format_args!("the folder {key} of {} is removed", letter(agent)));
        self.kill(agent, down_us);
        shard_files::erase(&self.machines[agent].disk, key);
        self.machines[agent].shards.entry(key).or_default().is_erased = true;
        true
    }

    /// Kills the agent and removes its catalog file.
    pub(super) fn lose_catalog(&mut self, agent: usize, down_us: u64) -> bool {
        if self.machines[agent].catalog.is_none() {
            return false;
        }
        self.kill(agent, down_us);
        let machine = &mut self.machines[agent];
        (machine.catalog, machine.has_lost_catalog) = (None, true);
        shard_files::erase_catalog(&machine.disk)
    }
}
