//! An agent's disk, append latency and queue metrics, as reported in its status and to `quorate doctor`.
//!
//! This is plain data. Other modules decide what counts as too full, too slow or unrecoverable.

use serde::{Deserialize, Serialize};

/// The space on the file system that holds an agent's log, in bytes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskSpace {
    /// The space available to the agent. `None` if the operating system does not report it.
    pub free: Option<u64>,
    /// The total size of the file system.
    pub total: Option<u64>,
    /// The space that the agent keeps free. The agent stops accepting entries when free space falls below this amount.
    pub reserve: u64,
    /// Whether the agent currently rejects entries for lack of space.
    pub full: bool,
}

/// The usage and capacity of one of an agent's queues.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueLoad {
    /// The queue's name: `gossip_updates`, `gossip_records`, `tags`, `tags_unproven`, or [`Self::UNCONFIRMED`] while
    /// there is no leader.
    pub name: String,
    /// The number of queued items.
    pub depth: u64,
    /// The maximum number of items. `None` if only the size in bytes is bounded.
    pub depth_max: Option<u64>,
    /// The size of the queued items, in bytes. `None` if unknown.
    pub bytes: Option<u64>,
    /// The maximum size of the queued items, in bytes.
    pub bytes_max: u64,
    /// The number of items dropped because the queue was full, since the agent started.
    pub dropped: u64,
}

impl QueueLoad {
    /// The name of the queue of records that are on the agent's disk but that no leader has confirmed as committed.
    pub const UNCONFIRMED: &'static str = "records_unconfirmed";

    /// Returns `true` if the queue is more than half full.
    #[must_use]
    pub fn is_backlog(&self) -> bool {
        self.depth_max.is_some_and(|max| self.depth * 2 > max) || self.bytes.is_some_and(|b| b * 2 > self.bytes_max)
    }
}

/// The integrity of an agent's log files, and the repairs made since the agent started.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskHealth {
    /// The first few ranges of unreadable entries.
    pub damaged: Vec<DamagedEntries>,
    /// The total number of corrupt ranges.
    pub damaged_ranges: u64,
    /// The index of the last entry that the agent may have acknowledged but no longer has. Until the agent recovers
    /// that entry, it starts no election. It also refuses to vote for a candidate whose log ends before that entry.
    pub suspect: Option<u64>,
    /// The number of entries repaired with copies from other members.
    pub repaired_entries: u64,
    /// The total size of the repaired entries, in bytes.
    pub repaired_bytes: u64,
    /// The scrubber's progress.
    pub scrub: ScrubState,
}

/// A range of entries that cannot be read from an agent's disk.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DamagedEntries {
    /// The segment file.
    pub file: String,
    /// The byte offset in the file at which the corruption begins.
    pub at: u64,
    /// A description of the corruption.
    pub what: String,
    /// The index of the first unreadable entry.
    pub first: u64,
    /// The index of the last unreadable entry.
    pub last: u64,
    /// Whether no member has a readable copy of these entries.
    pub lost: bool,
}

/// The progress of the scrubber, which repeatedly reads the entire log to detect corruption.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScrubState {
    /// The number of completed passes since the agent started.
    pub cycles: u64,
    /// The bytes read in the current pass. Zero between passes.
    pub bytes: u64,
    /// The bytes read since the agent started.
    pub bytes_total: u64,
    /// The number of corrupt ranges found.
    pub errors: u64,
    /// The current read rate, in bytes per second. It is throttled below the configured rate while scrubbing would slow
    /// down writes.
    pub bytes_per_second: u64,
}

/// Append latency by stage, over the last 30 to 60 seconds. Only the leader reports the stages other than `fsync`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AppendStages {
    /// The time from the arrival of an append until its entry is proposed.
    pub queue: Latency,
    /// The time from submitting a write to the local disk until it is synced.
    pub fsync: Latency,
    /// The time from proposing an entry until it is durable on a quorum.
    pub replicate: Latency,
    /// The time from the arrival of an append until its response.
    pub total: Latency,
}

/// A latency histogram, accumulated since the agent started.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Histogram {
    /// The number of samples.
    pub count: u64,
    /// The sum of all samples, in microseconds.
    pub sum_us: u64,
    /// The number of samples per bucket (not cumulative). [`Self::BOUNDS_US`] gives each bucket's inclusive upper
    /// bound.
    pub buckets: Vec<u64>,
}

impl Histogram {
    /// The upper bounds of the buckets, in microseconds: from 0.1 ms to 10 s.
    pub const BOUNDS_US: [u64; 16] = [
        100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000, 1_000_000, 2_500_000,
        5_000_000, 10_000_000,
    ];

    /// Records a sample, in microseconds.
    pub fn add(&mut self, took_us: u64) {
        self.count += 1;
        self.sum_us = self.sum_us.saturating_add(took_us);
        if self.buckets.is_empty() {
            self.buckets = vec![0; Self::BOUNDS_US.len()];
        }
        // A linear search is enough: most samples fall into the first buckets.
        if let Some((bucket, _)) = self.buckets.iter_mut().zip(Self::BOUNDS_US).find(|(_, bound)| took_us <= *bound) {
            *bucket += 1;
        }
    }
}

/// Latency percentiles, in microseconds, accurate to one percent.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Latency {
    /// The number of samples.
    pub count: u64,
    /// The median latency, in microseconds.
    pub p50_us: u64,
    /// The 90th percentile of the latency, in microseconds.
    pub p90_us: u64,
    /// The 99th percentile of the latency, in microseconds.
    pub p99_us: u64,
    /// The highest latency, in microseconds.
    pub max_us: u64,
}
