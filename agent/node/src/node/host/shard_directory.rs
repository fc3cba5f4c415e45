//! What this agent knows about the cluster's shards: the catalog, and each agent's report on its replicas.

use crate::machine::catalog::{Catalog, Content, Shard};
use crate::node::shard_message::{LedShard, ReplicaReport};
use quorate_protocol::capacity::TableUsage;
use quorate_protocol::topics::{LogProblem, ReplicaProblemKind};
use quorate_raft::NodeId;
use std::collections::BTreeMap;

/// The number of replicas that an agent may hold, and the number of further ones that fit on its disk.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Capacity {
    pub(crate) replicas_max: u32,
    pub(crate) disk_slots: u32,
}

impl Capacity {
    pub(crate) fn of(report: &ReplicaReport) -> Self {
        Self { replicas_max: report.replicas_max, disk_slots: report.disk_slots }
    }
}

/// The catalog that this agent acts on, and the latest reports. Written by `shards`.
#[derive(Debug, Default)]
pub(crate) struct ShardDirectory {
    catalog: Catalog,
    /// The number of replicas that the catalog gives to each agent.
    held: BTreeMap<NodeId, u32>,
    /// Whether the disk had a catalog or shards at startup. If so, the agent belongs to a cluster even if it does not have
    /// the main log, and must not bootstrap another.
    pub(crate) was_on_disk: bool,
    /// The only main log that this agent may join while it has none. The node has set aside its votes in another one.
    pub(crate) rejoins: Option<[u8; 16]>,
    /// Whether a new cluster gets the Kafka setting `topics=own` if this agent is its first leader.
    pub(crate) wants_own_kafka_topics: bool,
    /// The reports of this agent and of the connected ones, by node id.
    pub(crate) reports: BTreeMap<NodeId, ReplicaReport>,
    /// The capacity in the last report of each member that has disconnected.
    last_capacities: BTreeMap<NodeId, Capacity>,
    /// Rises whenever a report changes in more than offsets and sizes.
    pub(crate) reports_version: u64,
    /// The notices of the main log, which clients receive along with those of the shards.
    pub(crate) main_notices: Vec<LogProblem>,
    /// The use of the main log's tables, if this agent has that log.
    pub(crate) main_tables: Vec<TableUsage>,
    /// The use of the tables of which the cluster or the agent has only one. Written by `report`.
    pub(crate) cluster_tables: Vec<TableUsage>,
    /// The notices about credentials. Written by `report`.
    pub(crate) access_notices: Vec<LogProblem>,
}

impl ShardDirectory {
    /// Iterates over the use of all tables except those of shards.
    pub(crate) fn tables(&self) -> impl Iterator<Item = &TableUsage> {
        self.cluster_tables.iter().chain(&self.main_tables)
    }

    pub(crate) fn catalog(&self) -> &Catalog {
        &self.catalog
    }

    /// Sets the catalog that this agent acts on, and returns the previous one.
    pub(crate) fn replace_catalog(&mut self, catalog: Catalog) -> Catalog {
        self.held.clear();
        for node in catalog.content().live_shards().flat_map(|(_, shard)| &shard.holders) {
            *self.held.entry(*node).or_default() += 1;
        }
        std::mem::replace(&mut self.catalog, catalog)
    }

    /// Returns the number of replicas that `node` holds, without tombstones.
    pub(crate) fn held_by(&self, node: NodeId) -> u32 {
        self.held.get(&node).copied().unwrap_or(0)
    }

    /// Discards the report of an agent that has disconnected. Its capacity is remembered while `is_member` holds for it.
    pub(crate) fn remove_report(&mut self, node: NodeId, is_member: impl Fn(NodeId) -> bool) {
        if let Some(report) = self.reports.remove(&node) {
            self.last_capacities.insert(node, Capacity::of(&report));
            self.last_capacities.retain(|node, _| is_member(*node));
        }
        self.reports_version += 1;
    }

    /// Returns the capacity that `node` has last reported to this process, even if it has disconnected since.
    pub(crate) fn capacity_of(&self, node: NodeId) -> Option<Capacity> {
        self.reports.get(&node).map(Capacity::of).or_else(|| self.last_capacities.get(&node).copied())
    }

    pub(crate) fn content(&self) -> &Content {
        self.catalog.content()
    }

    /// Returns what must follow the advice for an agent that belongs to another log.
    pub(crate) fn rejoin_advice(&self) -> &'static str {
        if self.content().topics.is_empty() {
            return "";
        }
        "; if the main log was recovered or restored, keep the shards: run `quorate recover --rejoin` on the agents of the old log"
    }

    /// Returns whether `node` reports that its replica of `shard` is lost or unusable.
    pub(crate) fn has_problem(&self, shard: &Shard, node: NodeId) -> bool {
        self.reports.get(&node).is_some_and(|report| report.problems.iter().any(|problem| problem.seed == shard.seed()))
    }

    /// Returns whether `node` reports that the folder of its replica of `shard` is missing or does not open.
    pub(crate) fn has_lost(&self, shard: &Shard, node: NodeId) -> bool {
        let mut problems = self.reports.get(&node).into_iter().flat_map(|report| &report.problems);
        problems.any(|problem| problem.seed == shard.seed() && problem.kind == ReplicaProblemKind::Lost)
    }

    /// Returns the agent that reports to lead `shard` in the highest term, and its report. That agent is a holder unless
    /// this catalog is older than the shard's last move.
    pub(crate) fn leader_of(&self, shard: &Shard) -> Option<(NodeId, &LedShard)> {
        let seed = shard.seed();
        let claim = |node: &NodeId| Some((*node, self.reports.get(node)?.led(seed)?));
        let by_holder = shard.holders.iter().filter_map(claim).max_by_key(|(_, led)| led.term);
        by_holder.or_else(|| self.reports.keys().filter_map(claim).max_by_key(|(_, led)| led.term))
    }
}
