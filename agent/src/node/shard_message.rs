//! The messages between agents about the catalog and about their replicas of shards. They are sent only after topics
//! have been enabled, which requires feature level 8.

use crate::topics::ReplicaProblemKind;
use serde::{Deserialize, Serialize};

/// A message about shards in general.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ShardsMessage {
    /// A member of the main log announces the catalog that it has applied.
    Digest(CatalogDigest),
    /// Requests the recipient's catalog.
    Fetch,
    /// The encoded catalog.
    Catalog(#[serde(with = "serde_bytes")] Vec<u8>),
    /// The sender's replicas. It replaces the previous report.
    Report(ReplicaReport),
    /// Measures how long the connection's queues delay a heartbeat.
    Probe(u64),
    /// The immediate response to a `Probe`.
    Probed(u64),
    /// Asks the leader of the main log for the version of its catalog.
    GetVersion,
    /// The response to `GetVersion`, from a leader that has applied all entries of earlier leaders.
    Version(u64),
}

/// Identifies one version of the catalog.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CatalogDigest {
    #[serde(with = "serde_bytes")]
    pub(crate) main_log: [u8; 16],
    pub(crate) version: u64,
    /// The SHA-256 hash of the encoded catalog.
    #[serde(with = "serde_bytes")]
    pub(crate) hash: [u8; 32],
}

/// An agent's capacity for replicas, and the state of those that it has.
#[doc(hidden)]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaReport {
    /// The agent's setting `shard_replicas_max`, or less if the limit on open files is low.
    pub(crate) replicas_max: u32,
    /// The number of further replicas that fit on the agent's disk.
    pub(crate) disk_slots: u32,
    /// The shards that the agent leads.
    pub(crate) led: Vec<LedShard>,
    /// The seeds of the tombstones that name the agent, and whose folders are gone.
    pub(crate) released: Vec<u64>,
    pub(crate) problems: Vec<FolderProblem>,
}

/// A shard as its leader sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LedShard {
    pub(crate) seed: u64,
    pub(crate) term: u64,
    pub(crate) voters: Vec<u64>,
    pub(crate) learners: Vec<u64>,
    /// The voters that would not acknowledge an append now.
    pub(crate) impaired: Vec<u64>,
    pub(crate) first: u64,
    pub(crate) next: u64,
    pub(crate) bytes: u64,
}

/// A problem with the folder of a shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FolderProblem {
    pub(crate) shard: u32,
    pub(crate) seed: u64,
    pub(crate) kind: ReplicaProblemKind,
    pub(crate) what: String,
}
