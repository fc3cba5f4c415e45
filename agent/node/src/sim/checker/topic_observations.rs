//! The invariant checker's observations of topics and shards.

use crate::machine::catalog::Catalog;
use crate::machine::catalog_command::Placement;
use crate::machine::registry::Registry;
use crate::node::ShardKey;
use crate::sim::counters::Counters;
use quorate_raft::{NodeId, Term};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// Observations of the main log's catalog.
#[derive(Debug, Default)]
pub(super) struct TopicObservations {
    pub(super) registry: Registry,
    pub(super) catalog: Catalog,
    /// Every committed version of the catalog.
    pub(super) versions: BTreeMap<u64, Catalog>,
    /// Every shard that was ever created, by number.
    pub(super) shards: BTreeMap<u32, KnownShard>,
}

/// A shard that a committed entry has created.
#[derive(Clone, Debug)]
pub(in crate::sim) struct KnownShard {
    pub(in crate::sim) key: ShardKey,
    /// The numbers of all shards of its topic.
    pub(in crate::sim) topic: Range<u32>,
    /// The nodes that should hold the replicas, as last committed. The first should lead.
    pub(in crate::sim) target: Vec<NodeId>,
    /// The nodes that write the first entry.
    pub(in crate::sim) initial_members: Vec<NodeId>,
    /// Whether a committed entry has deleted its topic.
    pub(in crate::sim) is_deleted: bool,
    /// Whether a deletion of its topic has reported success.
    pub(in crate::sim) is_reported_deleted: bool,
}

/// Observations of the moves of replicas.
#[derive(Debug, Default)]
pub(super) struct MoveObservations {
    /// The newest placement that a shard has committed.
    pub(super) placement: Placement,
    /// The term and index of the entry that has last removed each node.
    pub(super) removals: BTreeMap<NodeId, (Term, u64)>,
    pub(super) counts: Counters,
}

/// Observations of the keys in one shard.
#[derive(Debug, Default)]
pub(super) struct KeyOrder {
    /// The shard's index in its topic, and the topic's number of shards. `None` for the main log.
    pub(super) position: Option<(u32, u32)>,
    /// The last committed value of each key. A key has one client, whose values increase.
    pub(super) last: BTreeMap<String, u64>,
    /// The values whose append ended with an unknown outcome, and was not retried.
    pub(super) abandoned: BTreeSet<u64>,
}
