//! The messages between agents about the catalog and about their replicas of shards. They are sent only after topics
//! have been enabled, which requires feature level 8.

use crate::machine::catalog_command::Placement;
use quorate_protocol::capacity::TableUsage;
use quorate_protocol::topics::{LogProblem, ReplicaProblemKind};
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
    /// The number of further empty replicas that fit on the agent's disk.
    pub(crate) disk_slots: u32,
    /// The shards that the agent leads.
    pub(crate) led: Vec<LedShard>,
    /// The seeds of the replicas that the agent must delete, and whose folders are gone.
    pub(crate) released: Vec<u64>,
    /// The seeds of the replicas that the agent runs although the catalog does not name it for them.
    #[serde(default)]
    pub(crate) unlisted: Vec<u64>,
    pub(crate) problems: Vec<FolderProblem>,
    #[serde(default)]
    pub(crate) offers: Vec<OfferedLog>,
    /// The problems of the open replicas, and the notices of the shards that the agent leads.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) log_problems: Vec<LogProblem>,
    /// The tables and shares that are nearly full in the shards that the agent leads.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) nearly_full: Vec<TableUsage>,
    /// The acknowledged appends of the agent's clients to its open replicas.
    #[serde(default)]
    pub(crate) appends: u64,
}

impl ReplicaReport {
    /// Returns whether the report concerns other agents than the leader of the main log.
    pub(crate) fn has_content(&self) -> bool {
        !self.led.is_empty() || !self.problems.is_empty() || !self.log_problems.is_empty() || self.appends > 0
    }
}

/// A log that `recover` or `restore` has made for a shard, and whose only member is the reporting agent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct OfferedLog {
    pub(crate) shard: u32,
    #[serde(with = "serde_bytes")]
    pub(crate) log_id: [u8; 16],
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
    /// The members that are not connected and do not respond.
    #[serde(default)]
    pub(crate) silent: Vec<u64>,
    /// The newest committed placement in the shard's log.
    #[serde(default)]
    pub(crate) placement: Placement,
    /// The progress towards that placement. `None` means that its target is the committed configuration.
    #[serde(default)]
    pub(crate) progress: Option<MoveProgress>,
    #[serde(default, skip_serializing_if = "DownLinks::is_empty")]
    pub(crate) down_links: DownLinks,
}

/// The links between the running members of a log that are down.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DownLinks {
    pub(crate) all: Vec<[u64; 2]>,
    /// Those that have been down for longer than a restart explains.
    pub(crate) broken: Vec<[u64; 2]>,
}

impl DownLinks {
    fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// The progress of a move, as the shard's leader sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MoveProgress {
    /// The new members that cannot become voters yet.
    pub(crate) lagging: Vec<u64>,
    /// The part of the log's entries that the slowest of them has.
    pub(crate) percent: u8,
    /// The time since the slowest of them last received an entry.
    pub(crate) stalled_secs: u32,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FolderProblem {
    pub(crate) shard: u32,
    pub(crate) seed: u64,
    pub(crate) kind: ReplicaProblemKind,
    pub(crate) what: String,
}
