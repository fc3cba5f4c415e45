//! The JSON output of `quorate status`. It is a stable interface: fields are never removed and never change their
//! meaning.
//!
//! A field that an older agent does not report is still present, as null or an empty value.

use super::{ClusterState, codes, unconfirmed};
use crate::api::{DiskHealth, Holder, Latency, QueueLoad, ScrubState};
use crate::cli::pins::Pin;
use crate::cli::shard_health::ShardCounts;
use crate::client::Status;
use crate::kv::Usage;
use serde::Serialize;

/// The complete JSON output: the agent's status, plus details that the command fetches separately.
#[derive(Serialize)]
pub(super) struct Report<'a> {
    #[serde(flatten)]
    pub(super) status: StatusObject<'a>,
    /// The consumers and backups that keep the retention policy from deleting old records, or null if no leader
    /// responded.
    pub(super) held_by: Option<Vec<Holder>>,
    pub(super) version: &'a str,
    /// The highest feature level (cluster-wide format version) that the agent supports. It distinguishes builds that
    /// report the same release number.
    pub(super) feature_level_supported: Option<u64>,
    /// The size of all stores, or null if keys and locks are not in use or the agent cannot report them.
    pub(super) keys: Option<KeysObject>,
    /// The pins of state machines and the named pins, or null if no leader responded or the log does not support them.
    pub(super) pins: Option<Vec<Pin>>,
    /// The shard that the other fields describe. Absent for the main log.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) shard: Option<u32>,
    /// The numbers of shards. Absent if there are no topics.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) shards: Option<ShardCounts>,
}

#[derive(Serialize)]
pub(super) struct KeysObject {
    count: u64,
    bytes: u64,
    bytes_max: u64,
    locks: u64,
    waiters: u64,
}

impl From<Usage> for KeysObject {
    fn from(Usage { keys, bytes, bytes_max, locks, waiters, .. }: Usage) -> Self {
        Self { count: keys, bytes, bytes_max, locks, waiters }
    }
}

#[derive(Serialize)]
pub(super) struct StatusObject<'a> {
    v: u32,
    cluster: &'a str,
    log_id: Option<&'a str>,
    name: &'a str,
    leader: Option<&'a str>,
    term: u64,
    healthy: bool,
    /// The cluster state, as one of the names listed in `quorate status --help`.
    state: &'static str,
    voters: &'a [String],
    learners: &'a [String],
    tolerates: u32,
    log: LogObject,
    problems: &'a [String],
    /// For each problem, its code for `quorate explain`, or null.
    problem_codes: Vec<Option<&'a str>>,
    draining: &'a [String],
    append: AppendObject,
    disk: DiskObject<'a>,
    space: SpaceObject,
    queues: Vec<QueueObject<'a>>,
}

/// The depth and size of a queue, with their limits. A value is null if there is no limit or it is unknown.
#[derive(Serialize)]
struct QueueObject<'a> {
    name: &'a str,
    depth: u64,
    depth_max: Option<u64>,
    bytes: Option<u64>,
    bytes_max: u64,
    dropped: u64,
}

impl<'a> From<&'a QueueLoad> for QueueObject<'a> {
    fn from(queue: &'a QueueLoad) -> Self {
        let QueueLoad { name, depth, depth_max, bytes, bytes_max, dropped } = queue;
        Self { name, depth: *depth, depth_max: *depth_max, bytes: *bytes, bytes_max: *bytes_max, dropped: *dropped }
    }
}

/// Disk space in bytes. A value is null if the operating system does not report it.
#[derive(Serialize)]
struct SpaceObject {
    free: Option<u64>,
    total: Option<u64>,
    reserve: u64,
    full: bool,
}

/// The health of the log on the agent's disk: corruption, repairs and scrubbing.
#[derive(Serialize)]
struct DiskObject<'a> {
    damaged_ranges: u64,
    damaged: Vec<DamagedObject<'a>>,
    suspect_index: Option<u64>,
    repaired: RepairedObject,
    scrub: ScrubObject,
}

#[derive(Serialize)]
struct DamagedObject<'a> {
    file: &'a str,
    offset: u64,
    what: &'a str,
    first_index: u64,
    last_index: u64,
    lost: bool,
}

#[derive(Serialize)]
struct RepairedObject {
    entries: u64,
    bytes: u64,
}

#[derive(Serialize)]
struct ScrubObject {
    cycles: u64,
    cycle_bytes: u64,
    bytes: u64,
    errors: u64,
    bytes_per_second: u64,
}

impl<'a> From<&'a DiskHealth> for DiskObject<'a> {
    fn from(disk: &'a DiskHealth) -> Self {
        let damaged = disk.damaged.iter().map(|range| DamagedObject {
            file: &range.file,
            offset: range.at,
            what: &range.what,
            first_index: range.first,
            last_index: range.last,
            lost: range.lost,
        });
        let ScrubState { cycles, bytes, bytes_total, errors, bytes_per_second } = disk.scrub;
        Self {
            damaged_ranges: disk.damaged_ranges,
            damaged: damaged.collect(),
            suspect_index: disk.suspect,
            repaired: RepairedObject { entries: disk.repaired_entries, bytes: disk.repaired_bytes },
            scrub: ScrubObject { cycles, cycle_bytes: bytes, bytes: bytes_total, errors, bytes_per_second },
        }
    }
}

/// Append latency by stage, in microseconds, over the last 30 to 60 seconds.
#[derive(Serialize)]
struct AppendObject {
    queue: LatencyObject,
    fsync: LatencyObject,
    replicate: LatencyObject,
    total: LatencyObject,
}

#[derive(Serialize)]
struct LatencyObject {
    count: u64,
    p50_us: u64,
    p90_us: u64,
    p99_us: u64,
    max_us: u64,
}

impl From<&Latency> for LatencyObject {
    fn from(latency: &Latency) -> Self {
        let Latency { count, p50_us, p90_us, p99_us, max_us } = *latency;
        Self { count, p50_us, p90_us, p99_us, max_us }
    }
}

#[derive(Serialize)]
struct LogObject {
    first: u64,
    next: u64,
    committed_index: u64,
    applied_index: u64,
    bytes: u64,
    /// Number of records from `next` on that are on the agent's disk but that no leader has confirmed as committed.
    unconfirmed: u64,
}

pub(super) fn object(status: &Status) -> StatusObject<'_> {
    StatusObject {
        v: 1,
        cluster: &status.cluster,
        log_id: status.log_id.as_deref(),
        name: &status.name,
        leader: status.leader.as_deref(),
        term: status.term,
        healthy: status.healthy,
        state: ClusterState::of(status).as_str(),
        voters: &status.voters,
        learners: &status.learners,
        tolerates: status.tolerates,
        log: LogObject {
            first: status.first,
            next: status.next,
            committed_index: status.committed_index,
            applied_index: status.applied_index,
            bytes: status.bytes,
            unconfirmed: unconfirmed(status),
        },
        problems: &status.problems,
        problem_codes: codes(status).collect(),
        draining: &status.draining,
        append: AppendObject {
            queue: (&status.append.queue).into(),
            fsync: (&status.append.fsync).into(),
            replicate: (&status.append.replicate).into(),
            total: (&status.append.total).into(),
        },
        disk: (&status.disk).into(),
        space: SpaceObject {
            free: status.space.free,
            total: status.space.total,
            reserve: status.space.reserve,
            full: status.space.full,
        },
        queues: status.queues.iter().map(QueueObject::from).collect(),
    }
}
