//! The status of the cluster or of a shard: the requests that gather it, and its JSON.
//!
//! A field that the agent does not report is still present, as null or an empty value.

use super::pins::{self, Pin};
use super::shard_health::{self, ShardCounts};
use quorate_client::client::{Client, ClientError, Status};
use quorate_protocol::api::{DiskHealth, Holder, Latency, QueueLoad, ReadLevel, RetentionRequest, ScrubState};
use quorate_protocol::diagnosis::reported::AGENT_NOTICES;
use quorate_protocol::diagnosis::shards::ShardCase;
use quorate_protocol::diagnosis::{Cause, Finding};
use quorate_protocol::kv::{STORE_DEFAULT, TOTAL_BYTES_DEFAULT, Usage};
use serde::Serialize;
use std::time::Duration;

/// Timeout for asking the leader which consumers and backups keep the retention policy from deleting old records.
const LEADER_TIMEOUT: Duration = Duration::from_millis(500);
/// Timeout for the size of the keys while there is no leader. An agent that has them answers at once.
const LOCAL_TIMEOUT: Duration = Duration::from_millis(100);

/// An agent's status, and the details that take further requests.
#[doc(hidden)]
pub struct Gathered {
    /// The status, including the problems of shards.
    pub status: Status,
    /// The highest feature level that the agent supports.
    pub level: Option<u64>,
    pub held_by: Option<Vec<Holder>>,
    pub keys: Option<Usage>,
    pub pins: Option<Vec<Pin>>,
    /// The shard that the status describes, or `None` for the main log.
    pub shard: Option<u32>,
    /// The condition of all shards. It is empty if the status is that of one shard.
    pub shards: Result<ShardCase, ClientError>,
    /// The notices of all logs, or of the one shard.
    pub notices: Vec<Notice>,
}

#[doc(hidden)]
impl Gathered {
    /// Reads the status of the log of `client`. This needs no leader: details that only a leader knows are left out
    /// unless it responds quickly.
    pub async fn read(client: &Client, shards_timeout: Duration) -> Result<Self, ClientError> {
        let mut status = client.status().await?;
        let level = client.supported_level().await;
        let shard = Some(client.shard_number()).filter(|number| *number > 0);
        // For one shard, the list adds only notices, which are not worth a long wait.
        let all_shards = shard_health::fetch(client, if shard.is_some() { LEADER_TIMEOUT } else { shards_timeout });
        let leader_tables = async {
            let follows = shard.is_none() && status.leader.as_ref().is_some_and(|leader| *leader != status.name);
            if follows { shard_health::fetch_leader_tables(client, LEADER_TIMEOUT).await } else { Vec::new() }
        };
        let (held_by, keys, pins, mut shards, leader_tables) = tokio::join!(
            held_by(client, &status),
            key_usage(client, &status),
            all_pins(client, &status),
            all_shards,
            leader_tables,
        );
        if let Ok(shards) = &mut shards {
            shards.add_nearly_full(leader_tables);
        }
        let notices = shards.iter().flat_map(|shards| shards.notices(shard));
        let notices = notices.map(Notice::from).collect();
        let shards = if shard.is_some() { Ok(ShardCase::default()) } else { shards };
        if let Ok(shards) = &shards {
            shards.add_problems(&mut status);
        }
        Ok(Self { status, level, held_by, keys, pins, shard, shards, notices })
    }

    pub fn shard_counts(&self) -> Option<ShardCounts> {
        ShardCounts::of(self.shards.as_ref().ok()?, &self.status.name)
    }

    pub fn report(&self) -> Report<'_> {
        Report {
            status: object(&self.status),
            held_by: self.held_by.as_deref(),
            version: &self.status.version,
            feature_level_supported: self.level,
            keys: self.keys.map(KeysObject::from),
            pins: self.pins.as_deref(),
            shard: self.shard,
            shards: self.shard_counts(),
            notices: &self.notices,
        }
    }
}

/// The status of the cluster or of one shard, as one agent sees it.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema), schema(as = Status))]
pub struct Report<'a> {
    #[serde(flatten)]
    #[cfg_attr(test, schema(inline))]
    status: StatusObject<'a>,
    /// The consumers and backups that keep the retention policy from deleting old records, or null if no leader
    /// responded.
    #[cfg_attr(test, schema(value_type = Option<Vec<HolderSchema>>, required))]
    held_by: Option<&'a [Holder]>,
    version: &'a str,
    /// The highest feature level (cluster-wide format version) that the agent supports. It distinguishes builds that
    /// report the same release number.
    #[cfg_attr(test, schema(required))]
    feature_level_supported: Option<u64>,
    /// The size of all stores, or null if keys and locks are not in use or the agent cannot report them.
    #[cfg_attr(test, schema(required))]
    keys: Option<KeysObject>,
    /// The pins of state machines and the named pins, or null if no leader responded or the log does not support them.
    #[cfg_attr(test, schema(required))]
    pins: Option<&'a [Pin]>,
    /// The shard that the other fields describe. Absent for the main log.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schema(nullable = false))]
    shard: Option<u32>,
    /// The numbers of shards. Absent if there are no topics.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schema(nullable = false))]
    shards: Option<ShardCounts>,
    /// Absent if there are none.
    #[serde(skip_serializing_if = "<[Notice]>::is_empty")]
    #[cfg_attr(test, schema(required = false))]
    notices: &'a [Notice],
}

/// A problem of a consumer, a pin, a state machine, a table or a credential. It does not make the cluster unhealthy.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[doc(hidden)]
pub struct Notice {
    /// The code for `quorate explain`.
    pub code: String,
    pub text: String,
}

impl From<Finding> for Notice {
    fn from(finding: Finding) -> Self {
        // One code covers all tables, so `quorate explain` cannot name the remedy.
        let text = match finding.next.first() {
            Some(remedy) if finding.cause == Cause::TableNearlyFull => format!("{}; {remedy}", finding.title),
            _ if AGENT_NOTICES.contains(&finding.cause) => finding.evidence.join("; "),
            _ => finding.title,
        };
        Self { code: finding.cause.code(), text }
    }
}

/// A consumer, backup or member that keeps retention from deleting old records.
#[cfg(test)]
#[derive(utoipa::ToSchema)]
#[schema(as = RetentionHolder)]
#[expect(dead_code, reason = "it only describes the JSON of `Holder`")]
struct HolderSchema {
    /// `consumer`, `backup` or `member`.
    kind: String,
    name: String,
    /// The first offset that must not be deleted yet. Null for a member.
    #[schema(required)]
    from: Option<u64>,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema), schema(as = KeysUsage))]
struct KeysObject {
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

/// An agent's status in JSON.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema), schema(as = AgentStatus))]
pub struct StatusObject<'a> {
    v: u32,
    cluster: &'a str,
    #[cfg_attr(test, schema(required))]
    log_id: Option<&'a str>,
    /// The responding agent.
    name: &'a str,
    #[cfg_attr(test, schema(required))]
    leader: Option<&'a str>,
    term: u64,
    healthy: bool,
    /// `healthy`, `alone`, `degraded`, `no-leader`, `forming` or `removed`, as `quorate status --help` explains them.
    state: &'static str,
    voters: &'a [String],
    learners: &'a [String],
    /// The number of further failures of voters that the log tolerates.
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
#[cfg_attr(test, derive(utoipa::ToSchema), schema(as = Queue))]
struct QueueObject<'a> {
    name: &'a str,
    depth: u64,
    #[cfg_attr(test, schema(required))]
    depth_max: Option<u64>,
    #[cfg_attr(test, schema(required))]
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
#[cfg_attr(test, derive(utoipa::ToSchema), schema(as = DiskSpace))]
struct SpaceObject {
    #[cfg_attr(test, schema(required))]
    free: Option<u64>,
    #[cfg_attr(test, schema(required))]
    total: Option<u64>,
    reserve: u64,
    full: bool,
}

/// The health of the log on the agent's disk: corruption, repairs and scrubbing.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema), schema(as = DiskHealth))]
struct DiskObject<'a> {
    damaged_ranges: u64,
    damaged: Vec<DamagedObject<'a>>,
    #[cfg_attr(test, schema(required))]
    suspect_index: Option<u64>,
    repaired: RepairedObject,
    scrub: ScrubObject,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema), schema(as = DamagedRange))]
struct DamagedObject<'a> {
    file: &'a str,
    offset: u64,
    what: &'a str,
    first_index: u64,
    last_index: u64,
    lost: bool,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema), schema(as = Repaired))]
struct RepairedObject {
    entries: u64,
    bytes: u64,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema), schema(as = Scrub))]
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
#[cfg_attr(test, derive(utoipa::ToSchema), schema(as = AppendLatency))]
struct AppendObject {
    queue: LatencyObject,
    fsync: LatencyObject,
    replicate: LatencyObject,
    total: LatencyObject,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema), schema(as = Latency))]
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
#[cfg_attr(test, derive(utoipa::ToSchema), schema(as = LogStatus))]
struct LogObject {
    /// The first offset that was not trimmed.
    first: u64,
    /// The offset of the next record.
    next: u64,
    committed_index: u64,
    applied_index: u64,
    bytes: u64,
    /// Number of records from `next` on that are on the agent's disk but that no leader has confirmed as committed.
    unconfirmed: u64,
}

/// Returns the JSON form of `status`.
pub fn object(status: &Status) -> StatusObject<'_> {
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
#[doc(hidden)]
pub enum ClusterState {
    Healthy,
    Alone,
    Degraded,
    NoLeader,
    Forming,
    Removed,
}

impl ClusterState {
    /// Derives the state from an agent's status.
    pub fn of(status: &Status) -> Self {
        let removed = Cause::NodeRemoved.code();
        let max_tolerance = status.voters.len().saturating_sub(1) / 2;
        match &status.leader {
            _ if codes(status).flatten().any(|code| code == Cause::NodeLeft.code()) => Self::Removed,
            _ if status.raft == "none" && codes(status).flatten().any(|code| code == removed) => Self::Removed,
            None if status.log_id.is_none() => Self::Forming,
            None => Self::NoLeader,
            Some(_) if !status.healthy || (status.tolerates as usize) < max_tolerance => Self::Degraded,
            Some(_) if status.voters.len() == 1 => Self::Alone,
            Some(_) => Self::Healthy,
        }
    }

    /// Returns the word that JSON and the command line show.
    pub fn as_str(self) -> &'static str {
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
async fn held_by(client: &Client, status: &Status) -> Option<Vec<Holder>> {
    status.leader.as_ref()?;
    let retention = tokio::time::timeout(LEADER_TIMEOUT, client.keep(RetentionRequest::Show)).await;
    Some(retention.ok()?.ok()?.held_by)
}

/// Returns all pins. The result is `None` if the leader does not respond quickly.
async fn all_pins(client: &Client, status: &Status) -> Option<Vec<Pin>> {
    status.leader.as_ref()?;
    pins::read_within(client, LEADER_TIMEOUT).await
}

/// Returns the size of all stores, without needing a quorum. Returns `None` if keys and locks are not in use, or if the
/// agent cannot serve them.
async fn key_usage(client: &Client, status: &Status) -> Option<Usage> {
    let has_source = status.leader.is_some() || status.applied_index > 0;
    if !has_source || status.draining.contains(&status.name) {
        return None;
    }
    let timeout = if status.leader.is_some() { LEADER_TIMEOUT } else { LOCAL_TIMEOUT };
    let kv = client.kv(STORE_DEFAULT).with_read_level(ReadLevel::Committed);
    let usage = tokio::time::timeout(timeout, kv.usage()).await.ok()?.ok()?;
    (usage.keys > 0 || usage.locks > 0 || usage.bytes_max != TOTAL_BYTES_DEFAULT).then_some(usage)
}

/// Returns the number of records on the agent's disk that are not yet known to be committed.
pub fn unconfirmed(status: &Status) -> u64 {
    status.queues.iter().find(|queue| queue.name == QueueLoad::UNCONFIRMED).map_or(0, |queue| queue.depth)
}

/// Returns the diagnostic code, such as E0130, of each problem in `status`. A problem may have none.
pub fn codes(status: &Status) -> impl Iterator<Item = Option<&str>> {
    (0..status.problems.len()).map(|at| status.codes.get(at)?.as_deref())
}
