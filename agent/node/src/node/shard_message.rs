//! The messages between agents about the catalog and about their replicas of shards. They are sent only after topics
//! have been enabled.

use crate::machine::catalog_command::Placement;
use quorate_protocol::capacity::TableUsage;
use quorate_protocol::compaction::CompactionStatus;
use quorate_protocol::topics::{LogProblem, ReplicaProblemKind};
use quorate_raft::{NodeId, Term, Wall};
use serde::{Deserialize, Serialize};

/// A message about shards in general.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ShardsMessage {
    /// A member of the main log announces the catalog that it has applied.
    Digest(CatalogDigest),
    /// Requests the recipient's catalog.
    Fetch,
    /// The encoded catalog.
    Catalog(#[serde(with = "serde_bytes")] Vec<u8>),
    /// Measures how long the connection's queues delay a heartbeat.
    Probe(u64),
    /// The immediate response to a `Probe`.
    Probed(u64),
    /// Asks the leader of the main log for the version of its catalog.
    GetVersion,
    /// The response to `GetVersion`, from a leader that has applied all entries of earlier leaders.
    Version(u64),
    /// Replaces the heartbeats of the shards that rest.
    Pulse(Pulse),
    /// The changes to the sender's report.
    Changes(ReportChanges),
    /// Requests the whole report, because `Changes` were lost.
    GetReport,
}

/// Confirms that the sender still leads, or still follows the recipient, in the shards that it has declared.
///
/// It is encoded as an array, because idle agents send little else.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pulse(pub(crate) Wall, pub(crate) PulseVersion, pub(crate) Declarations, pub(crate) WantsAll);

/// The version of the sender's declarations after a pulse. It starts at a random number, and rises with each pulse that
/// has changes.
pub(crate) type PulseVersion = u64;
/// Whether the sender of a pulse requests all declarations of the recipient.
pub(crate) type WantsAll = bool;

/// Shards by their seeds, each with the term in which the sender leads or follows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Declarations {
    Same,
    /// A shard without a term is withdrawn.
    Changed(Vec<(u64, Option<Term>)>),
    All(Vec<(u64, Term)>),
}

/// A report, as far as it differs from an earlier one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReportChanges {
    /// The sequence number of the earlier report, or `None` if `report` is complete.
    pub(crate) base: Option<u64>,
    pub(crate) sequence: u64,
    /// The new report, without the led shards that are unchanged.
    pub(crate) report: ReplicaReport,
    /// The seeds of the shards that the agent no longer leads.
    pub(crate) no_longer_led: Vec<u64>,
}

/// Identifies one version of the catalog.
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
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaReport {
    /// The agent's setting `shard_replicas_max`, or less if the limit on open files is low.
    pub(crate) replicas_max: u32,
    /// The number of further empty replicas that fit on the agent's disk.
    pub(crate) disk_slots: u32,
    /// The disk space for further replicas, in MiB.
    #[serde(default)]
    pub(crate) spare_mib: u32,
    /// The shards that the agent leads, sorted by seed.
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
    /// Returns the disk space for further replicas, in MiB.
    pub(crate) fn space_mib(&self) -> u32 {
        if self.disk_slots > 0 { self.spare_mib.max(1) } else { 0 }
    }

    pub(crate) fn led(&self, seed: u64) -> Option<&LedShard> {
        self.led.binary_search_by_key(&seed, |led| led.seed).ok().map(|at| &self.led[at])
    }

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
    pub(crate) voters: Vec<NodeId>,
    pub(crate) learners: Vec<NodeId>,
    /// The voters that would not acknowledge an append now.
    pub(crate) impaired: Vec<NodeId>,
    pub(crate) first: u64,
    pub(crate) next: u64,
    pub(crate) bytes: u64,
    /// The members that are not connected and do not respond.
    #[serde(default)]
    pub(crate) silent: Vec<NodeId>,
    /// The newest committed placement in the shard's log.
    #[serde(default)]
    pub(crate) placement: Placement,
    /// The progress towards that placement. `None` means that its target is the committed configuration.
    #[serde(default)]
    pub(crate) progress: Option<MoveProgress>,
    #[serde(default, skip_serializing_if = "DownLinks::is_empty")]
    pub(crate) down_links: DownLinks,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) compaction: Option<CompactionStatus>,
    /// The index and term of the leader's last entry. Present only while an agent awaits its readmission.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) last: Option<(u64, u64)>,
}

impl LedShard {
    /// Returns everything except offsets, sizes and the progress of a move.
    pub(crate) fn health(&self) -> impl PartialEq {
        let members = [&self.voters, &self.learners, &self.impaired, &self.silent];
        let has_parts = [self.progress.is_some(), self.last.is_some()];
        ([self.seed, self.term, self.placement.version], has_parts, members, &self.down_links)
    }
}

/// The links between the running members of a log that are down.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DownLinks {
    pub(crate) all: Vec<[NodeId; 2]>,
    /// Those that have been down for longer than a restart explains.
    pub(crate) broken: Vec<[NodeId; 2]>,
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
    pub(crate) lagging: Vec<NodeId>,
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
