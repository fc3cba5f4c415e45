//! The JSON output of `quorate status`. It is a stable interface: fields are never removed and never change their
//! meaning.
//!
//! A field that an older agent does not report is still present, as null or an empty value.

use super::pins::{self, Pin};
use super::shard_health::ShardCounts;
use crate::api::pins::LEVEL_PINS;
use crate::api::{DiskHealth, Holder, Latency, QueueLoad, ReadLevel, RetentionRequest, ScrubState};
use crate::client::{Client, Status};
use crate::diagnosis::Cause;
use crate::kv::{LEVEL_KEYS, STORE_DEFAULT, TOTAL_BYTES_DEFAULT, Usage};
use serde::Serialize;
use std::time::Duration;

/// Timeout for asking the leader which consumers and backups keep the retention policy from deleting old records.
const LEADER_TIMEOUT: Duration = Duration::from_millis(500);
/// Timeout for the size of the keys while there is no leader. An agent that has them answers at once.
const LOCAL_TIMEOUT: Duration = Duration::from_millis(100);

/// The complete JSON output: the agent's status, plus details that the command fetches separately.
#[derive(Serialize)]
pub(crate) struct Report<'a> {
    #[serde(flatten)]
    pub(crate) status: StatusObject<'a>,
    /// The consumers and backups that keep the retention policy from deleting old records, or null if no leader
    /// responded.
    pub(crate) held_by: Option<Vec<Holder>>,
    pub(crate) version: &'a str,
    /// The highest feature level (cluster-wide format version) that the agent supports. It distinguishes builds that
    /// report the same release number.
    pub(crate) feature_level_supported: Option<u64>,
    /// The size of all stores, or null if keys and locks are not in use or the agent cannot report them.
    pub(crate) keys: Option<KeysObject>,
    /// The pins of state machines and the named pins, or null if no leader responded or the log does not support them.
    pub(crate) pins: Option<Vec<Pin>>,
    /// The shard that the other fields describe. Absent for the main log.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) shard: Option<u32>,
    /// The numbers of shards. Absent if there are no topics.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) shards: Option<ShardCounts>,
}

#[derive(Serialize)]
pub(crate) struct KeysObject {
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
pub(crate) struct StatusObject<'a> {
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

pub(crate) fn object(status: &Status) -> StatusObject<'_> {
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

/// The overall cluster state, as seen by one agent. The state names are a stable interface and are listed in the help.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ClusterState {
    Healthy,
    Alone,
    Degraded,
    NoLeader,
    Forming,
    Removed,
}

impl ClusterState {
    pub(crate) fn of(status: &Status) -> Self {
        let removed = Cause::NodeRemoved.code();
        let max_tolerance = status.voters.len().saturating_sub(1) / 2;
        match &status.leader {
            _ if status.raft == "none" && codes(status).flatten().any(|code| code == removed) => Self::Removed,
            None if status.log_id.is_none() => Self::Forming,
            None => Self::NoLeader,
            Some(_) if !status.healthy || (status.tolerates as usize) < max_tolerance => Self::Degraded,
            Some(_) if status.voters.len() == 1 => Self::Alone,
            Some(_) => Self::Healthy,
        }
    }

    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Healthy => "healthy",
            Self::Alone => "alone",
            Self::Degraded => "degraded",
            Self::NoLeader => "no-leader",
            Self::Forming => "forming",
            Self::Removed => "removed",
        }
    }
}

/// Returns the consumers and backups that keep the retention policy from deleting old records. Only the leader knows
/// them, so the result is `None` if the leader does not respond quickly.
pub(crate) async fn held_by(client: &Client, status: &Status) -> Option<Vec<Holder>> {
    status.leader.as_ref()?;
    let retention = tokio::time::timeout(LEADER_TIMEOUT, client.keep(RetentionRequest::Show)).await;
    Some(retention.ok()?.ok()?.held_by)
}

/// Returns all pins. The result is `None` if the log does not support them, or if the leader does not respond quickly.
pub(crate) async fn all_pins(client: &Client, status: &Status, level: Option<u64>) -> Option<Vec<Pin>> {
    if status.leader.is_none() || level? < LEVEL_PINS.into() {
        return None;
    }
    pins::read_within(client, LEADER_TIMEOUT).await
}

/// Returns the size of all stores, without needing a quorum. Returns `None` if keys and locks are not in use, or if the
/// agent cannot serve them.
pub(crate) async fn key_usage(client: &Client, status: &Status, level: Option<u64>) -> Option<Usage> {
    let has_source = status.leader.is_some() || status.applied_index > 0;
    if level? < LEVEL_KEYS.into() || !has_source || status.draining.contains(&status.name) {
        return None;
    }
    let timeout = if status.leader.is_some() { LEADER_TIMEOUT } else { LOCAL_TIMEOUT };
    let kv = client.kv(STORE_DEFAULT).with_read_level(ReadLevel::Committed);
    let usage = tokio::time::timeout(timeout, kv.usage()).await.ok()?.ok()?;
    (usage.keys > 0 || usage.locks > 0 || usage.bytes_max != TOTAL_BYTES_DEFAULT).then_some(usage)
}

/// Returns the number of records on the agent's disk that are not yet known to be committed.
pub(crate) fn unconfirmed(status: &Status) -> u64 {
    status.queues.iter().find(|queue| queue.name == QueueLoad::UNCONFIRMED).map_or(0, |queue| queue.depth)
}

/// Returns the diagnostic code, such as E0130, of each problem in `status`. Agents of older releases report no codes.
pub(crate) fn codes(status: &Status) -> impl Iterator<Item = Option<&str>> {
    (0..status.problems.len()).map(|at| status.codes.get(at)?.as_deref())
}
