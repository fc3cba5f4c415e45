//! The cluster of a run together with its model, and the commands that all procedures use.

use super::backups::Backup;
use super::model::{Log, LogModel, Records, Written, numbers_in};
use super::writer::Writer;
use crate::harness::cluster::{Cluster, wait_until};
use crate::harness::output::CommandOutput;
use crate::topics::fixture::{cluster_of, create_topic, create_topic_with};
use quorate::topics::{Compaction, TopicOptions};
use quorate_certs::Role;
use serde_json::Value;
use std::collections::BTreeMap;
use std::time::Duration;

const SHORT_LAG: Duration = Duration::from_secs(5);

pub(super) struct Random {
    seed: u64,
    drawn: u64,
}

impl Random {
    pub(super) fn below(&mut self, bound: u64) -> u64 {
        self.drawn += 1;
        xxhash_rust::xxh3::xxh3_64_with_seed(&self.drawn.to_le_bytes(), self.seed) % bound
    }

    pub(super) fn one_in(&mut self, count: u64) -> bool {
        self.below(count) == 0
    }

    pub(super) fn pick<T: Clone>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len() as u64) as usize].clone()
    }

    /// Returns a generator whose use does not change this one's later numbers.
    pub(super) fn fork(&mut self) -> Self {
        Self { seed: self.below(u64::MAX), drawn: 0 }
    }
}

pub(super) struct Trial {
    pub(super) cluster: Cluster,
    pub(super) random: Random,
    pub(super) logs: BTreeMap<Log, LogModel>,
    /// The newest full backup and those that continue it.
    pub(super) backups: Vec<Backup>,
    pub(super) writer: Option<Writer>,
    last_number: u64,
}

impl Trial {
    pub(super) fn new(seed: u64) -> Self {
        println!("QUORATE_SEED={seed}");
        let cluster = cluster_of(3);
        create_topic(&cluster, "plain", 1);
        let compaction = Compaction::default().min_lag(Duration::ZERO);
        create_topic_with(&cluster, "compacted", TopicOptions::new(1).compact(compaction));
        create_topic_with(&cluster, "short-lag", TopicOptions::new(1).compact(compaction.max_lag(SHORT_LAG)));
        let logs = Log::ALL.map(|log| (log, LogModel::default())).into();
        let random = Random { seed, drawn: 0 };
        let trial = Self { cluster, random, logs, backups: Vec::new(), writer: None, last_number: 3 };
        trial.run("autopilot config --set stabilization=0s --set flaps_max=16").ok();
        trial
    }

    /// Returns a number for the name of a new agent, file or consumer.
    pub(super) fn new_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    pub(super) fn model(&mut self, log: Log) -> &mut LogModel {
        self.logs.get_mut(&log).unwrap()
    }

    pub(super) fn any_agent(&self) -> String {
        self.cluster.running().swap_remove(0)
    }

    /// Runs `line` without an agent. Paths are relative to the directory of the cluster.
    #[track_caller]
    pub(super) fn run_offline(&self, line: &str) -> CommandOutput {
        println!("quorate {line}");
        let mut command = self.cluster.command(&["--format", "json"]);
        CommandOutput::run(command.args(line.split(' ')).current_dir(self.cluster.path("")))
    }

    #[track_caller]
    pub(super) fn run(&self, line: &str) -> CommandOutput {
        println!("quorate {line}");
        self.run_via(&self.any_agent(), line)
    }

    #[track_caller]
    pub(super) fn run_via(&self, agent: &str, line: &str) -> CommandOutput {
        let certs = self.cluster.client_certs("admin", Role::Admin);
        let mut command = self.cluster.command_via(agent, &certs, &["--format", "json", "--timeout", "60s"]);
        CommandOutput::run(command.args(line.split(' ')).current_dir(self.cluster.path("")))
    }

    /// Returns the records that the command `line` prints.
    #[track_caller]
    pub(super) fn read(&self, agent: &str, log: Log, line: &str) -> Records {
        let output = self.run_via(agent, &format!("{line} --shard {}", log.shard()));
        let record = |line: &str| {
            let record: Value = serde_json::from_str(line).unwrap();
            assert_eq!(record["stream"], "default", "a reader of all streams got {record}");
            let number = numbers_in(record["value"].as_str().unwrap_or_default().as_bytes()).pop();
            (record["offset"].as_u64().unwrap(), Written { key: record["key"].as_str().unwrap().into(), number })
        };
        output.ok().lines().map(record).collect()
    }

    /// Returns the retention policy of `log`, with its first and next offset.
    #[track_caller]
    pub(super) fn retention(&self, log: Log) -> Value {
        self.run_via(&self.any_agent(), &format!("log keep --shard {}", log.shard())).json()
    }

    #[track_caller]
    pub(super) fn offsets(&self, log: Log) -> (u64, u64) {
        let retention = self.retention(log);
        (retention["first"].as_u64().unwrap(), retention["next"].as_u64().unwrap())
    }

    /// Waits until each running agent is a voter of each log, and no replica moves.
    #[track_caller]
    pub(super) fn wait_whole(&self) {
        let (agents, client) = (self.cluster.running(), self.cluster.pinned(&self.any_agent()));
        self.cluster.wait_group(agents.len(), 0);
        wait_until("each agent has each shard", || {
            let topics = self.cluster.block_on(client.topics()).ok()?;
            let is_whole = topics.iter().flat_map(|topic| &topic.shards).all(|shard| {
                let has_all = agents.iter().all(|agent| shard.voters.contains(agent));
                has_all && shard.voters.len() == agents.len() && shard.moving.is_none() && shard.leader.is_some()
            });
            (is_whole && topics.len() == Log::ALL.len() - 1).then_some(())
        });
    }
}
