//! The status report of one agent.

use super::measures::{AppendStages, DiskHealth, DiskSpace, QueueLoad};
use serde::{Deserialize, Serialize};

/// The status of one agent, and of the cluster as that agent sees it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Status {
    /// The cluster id, in hexadecimal.
    pub cluster: String,
    /// The log id, in hexadecimal. `None` until the agent has joined a log.
    pub log_id: Option<String>,
    /// The name of the responding agent.
    pub name: String,
    /// The agent's node id.
    pub node: u64,
    /// The agent's software version.
    pub version: String,
    /// The leader's name, if known.
    pub leader: Option<String>,
    /// The current Raft term.
    pub term: u64,
    /// The agent's Raft role: `leader`, `voter`, `learner` or `none`.
    pub raft: String,
    /// Whether `problems` is empty.
    pub healthy: bool,
    /// Names of the voters.
    pub voters: Vec<String>,
    /// Names of the learners.
    pub learners: Vec<String>,
    /// The number of further voter failures that the cluster tolerates, in addition to voters that have already failed.
    pub tolerates: u32,
    /// The first readable offset.
    pub first: u64,
    /// The next offset: one past the last committed record.
    pub next: u64,
    /// The Raft commit index.
    pub committed_index: u64,
    /// The index of the last applied entry.
    pub applied_index: u64,
    /// The size of the log on this agent's disk, in bytes.
    pub bytes: u64,
    /// Problems that need an operator's attention, one sentence each.
    pub problems: Vec<String>,
    /// The maximum size of a record value in this log, in bytes.
    pub record_bytes_max: u64,
    /// The latency of recent appends at this agent, by stage.
    #[serde(default)]
    pub append: AppendStages,
    /// The corruption, repair and scrub status of this agent's log files.
    #[serde(default)]
    pub disk: DiskHealth,
    /// The free space on this agent's disk.
    #[serde(default)]
    pub space: DiskSpace,
    /// The names of the agents that are drained (prepared for shutdown) or being drained.
    #[serde(default)]
    pub draining: Vec<String>,
    /// The error code (such as `E0130`) of each item in `problems`, if it has one. See [`crate::diagnosis`].
    #[serde(default)]
    pub codes: Vec<Option<String>>,
    /// The depth and capacity of the agent's internal queues.
    #[serde(default)]
    pub queues: Vec<QueueLoad>,
}
