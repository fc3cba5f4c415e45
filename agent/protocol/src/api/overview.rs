//! A snapshot of one agent's metrics and of the cluster as that agent sees it, for monitoring and `quorate top`.

use super::measures::{DiskSpace, Histogram};
use super::members::Member;
use super::status::Status;
use crate::capacity::TableUsage;
use crate::compaction::CompactionStatus;
use crate::kv::Usage;
use crate::services::Service;
use serde::{Deserialize, Serialize};

/// An agent's status, members, services, counters and latency histograms.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Overview {
    /// The status of the agent and its Raft group.
    pub status: Status,
    /// The cluster members, as seen by the agent.
    pub members: Vec<Member>,
    /// The services, as seen by the agent.
    pub services: Vec<Service>,
    /// The agent's counters since it started.
    pub counts: Counts,
    /// The time that appends waited at this agent before they were proposed.
    pub queue: Histogram,
    /// The time from proposing an entry until a quorum had stored it.
    pub replicate: Histogram,
    /// The total latency of appends.
    pub total: Histogram,
    /// The time from submitting a disk write until it was synced.
    pub fsync: Histogram,
    /// The expiry time of the agent's certificate, in seconds since the Unix epoch.
    pub certificate_ends: Option<i64>,
    /// Whether the certificate should have been renewed, if the agent renews it. It stays in the agent's process.
    #[serde(skip)]
    #[doc(hidden)]
    pub is_renewal_overdue: Option<bool>,
    /// The metrics of keys and locks. They stay in the agent's process, because clients of 0.1.5 reject further fields.
    #[serde(skip)]
    #[doc(hidden)]
    pub keys: KeyMetrics,
    /// The metrics of state machines and pins, if the agent has a copy of them. They stay in the agent's process too.
    #[serde(skip)]
    #[doc(hidden)]
    pub pins: Option<PinMetrics>,
    /// The metrics of the agent's open replicas of shards. They stay in the agent's process too.
    #[serde(skip)]
    #[doc(hidden)]
    pub shards: Vec<ShardMetrics>,
    /// On the leader, the consumers that lag most, with their lags in records. They stay in the agent's process too.
    #[serde(skip)]
    #[doc(hidden)]
    pub lags: Vec<(String, u64)>,
    /// The use of the bounded tables. It stays in the agent's process too.
    #[serde(skip)]
    #[doc(hidden)]
    pub tables: Vec<TableUsage>,
}

/// An agent's metrics of its replica of one shard.
#[derive(Clone, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub struct ShardMetrics {
    pub topic: String,
    pub shard: u32,
    /// The number of further voters that may fail, or `None` if the replica does not lead.
    pub tolerates: Option<u32>,
    /// For how many seconds a move has made no progress, or `None` if the replica does not lead a moving shard.
    pub move_stalled_secs: Option<u32>,
    /// The offset after the last committed record.
    pub next: u64,
    pub bytes: u64,
    /// The appends and leader changes since the replica was opened.
    pub counts: Counts,
    pub space: DiskSpace,
    /// On the leader, the consumers that lag most, with their lags in records.
    pub lags: Vec<(String, u64)>,
    /// Set if the topic is compacted.
    pub compaction: Option<CompactionStatus>,
}

/// An agent's metrics of state machines and pins.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PinMetrics {
    /// The number of state machines.
    pub machines: u64,
    /// The number of state machines whose replicas disagree.
    pub diverged_machines: u64,
    /// The number of state machines with a replica that has reported that it has stopped.
    pub stopped_machines: u64,
    /// The number of records from the lowest pin to the end of the log.
    pub pinned_records: u64,
}

/// An agent's metrics of keys and locks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyMetrics {
    /// The size of all stores, or `None` if the agent has no copy of them.
    pub usage: Option<Usage>,
    /// The gets and pages that this agent has answered.
    pub reads: u64,
    /// The attempts of writes that this agent has answered as the leader, by result.
    pub writes_acked: u64,
    /// Those whose condition did not hold.
    pub writes_conflicting: u64,
    /// Those that were refused.
    pub writes_refused: u64,
    /// Those whose outcome is unknown.
    pub writes_unknown: u64,
    /// The expiries that this agent has proposed as the leader.
    pub expired_keys: u64,
    /// Likewise for the leases of locks.
    pub expired_leases: u64,
}

/// An agent's counters since it started.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counts {
    /// The agent's uptime, in milliseconds.
    pub up_ms: u64,
    /// The number of appends from the agent's clients that were committed.
    pub appends_acked: u64,
    /// The number of appends from the agent's clients that were certainly not applied.
    pub appends_refused: u64,
    /// The number of appends from the agent's clients whose outcome is unknown.
    pub appends_unknown: u64,
    /// The number of leader changes that the agent observed.
    pub leader_changes: u64,
    /// The number of times the agent suspected a member of having failed.
    pub suspicions: u64,
    /// The number of times the agent declared a member failed.
    pub failures: u64,
    /// The number of events that the agent received.
    pub events: u64,
}

impl Overview {
    #[doc(hidden)]
    pub fn new(status: Status, members: Vec<Member>, services: Vec<Service>, counts: Counts) -> Self {
        let (queue, replicate) = Default::default();
        let (total, fsync) = Default::default();
        let keys = KeyMetrics::default();
        Self {
            status,
            members,
            services,
            counts,
            queue,
            replicate,
            total,
            fsync,
            certificate_ends: None,
            is_renewal_overdue: None,
            keys,
            pins: None,
            shards: Vec::new(),
            lags: Vec::new(),
            tables: Vec::new(),
        }
    }
}
