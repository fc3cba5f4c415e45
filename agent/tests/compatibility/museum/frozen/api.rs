//! The types of `quorate::api`, including its metrics, as released clients define them.

use super::facts::Picture;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum Ask {
    Members,
    Status,
    Leave { timeout_ms: u32 },
    Barrier,
    Await { next: u64 },
    Transfer { to: Option<String>, timeout_ms: u32 },
    Forget { name: String, timeout_ms: u32 },
    Operate { name: String, verb: Verb, timeout_ms: u32 },
    Autopilot { ask: AutopilotAsk, timeout_ms: u32 },
    Tags { name: Option<String>, change: TagsChange, timeout_ms: u32 },
    Facts { others: bool },
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct TagsChange {
    set: BTreeMap<String, String>,
    delete: Vec<String>,
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct TagsOf {
    name: String,
    tags: BTreeMap<String, String>,
    notes: Vec<String>,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum Verb {
    Drain,
    Undrain,
    Remove { replace_with: Option<String> },
    Promote { allow_even: bool },
    Demote { allow_even: bool },
    Unpin,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum AutopilotAsk {
    Config { set: Vec<(String, String)> },
    State,
    Explain { name: String },
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum AutopilotAnswer {
    Config { settings: Vec<(String, String)> },
    State(AutopilotState),
    Explained(AutopilotExplained),
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct AutopilotState {
    leader: String,
    term: u64,
    leads_ms: u64,
    level: u32,
    supports: u32,
    voters_target: u32,
    step: Option<String>,
    members: Vec<AutopilotMember>,
    decisions: Vec<AutopilotDecision>,
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct AutopilotMember {
    name: String,
    id: u64,
    raft: String,
    healthy: bool,
    stable_ms: u64,
    gone_ms: Option<u64>,
    flaps: u32,
    zone: Option<String>,
    version: String,
    supports: Option<u32>,
    should: String,
    why: String,
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct AutopilotDecision {
    number: u64,
    time_us: i64,
    rule: String,
    what: String,
    inputs: String,
    outcome: String,
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct AutopilotExplained {
    member: AutopilotMember,
    decisions: Vec<AutopilotDecision>,
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct TailFrom {
    start: Start,
    until: Option<u64>,
    follow: bool,
    stream: Option<String>,
    key: Option<String>,
    read: ReadLevel,
    hops: u8,
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) enum Start {
    #[default]
    First,
    End,
    Offset(u64),
    AfterFirst(u64),
    BeforeEnd(u64),
    Time(i64),
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) enum ReadLevel {
    #[default]
    Committed,
    Linear,
    After(u64),
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum Answer {
    Members(Vec<Member>),
    Status(Box<Status>),
    Removed,
    Readable { next: u64 },
    Transferred(Transferred),
    Forgotten { name: String, nodes: Vec<u64> },
    Operated(Operated),
    Autopilot(Box<AutopilotAnswer>),
    Tags(TagsOf),
    Facts(Box<Picture>),
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Operated {
    name: String,
    node: u64,
    raft: String,
    changed: bool,
    present: bool,
    heir: Option<String>,
    voters: Vec<String>,
    tolerates: u32,
    ms: u64,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Transferred {
    from: String,
    to: String,
    ms: u64,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Member {
    name: String,
    id: u64,
    addr: String,
    state: String,
    raft: String,
    lag: Option<u64>,
    rtt_ms: Option<f64>,
    version: String,
    tags: BTreeMap<String, String>,
    #[serde(default)]
    draining: bool,
    #[serde(default)]
    pinned: Option<String>,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Status {
    cluster: String,
    log_id: Option<String>,
    name: String,
    node: u64,
    version: String,
    leader: Option<String>,
    term: u64,
    raft: String,
    healthy: bool,
    voters: Vec<String>,
    learners: Vec<String>,
    tolerates: u32,
    first: u64,
    next: u64,
    committed_index: u64,
    applied_index: u64,
    bytes: u64,
    problems: Vec<String>,
    record_bytes_max: u64,
    #[serde(default)]
    append: AppendStages,
    #[serde(default)]
    disk: DiskHealth,
    #[serde(default)]
    space: DiskSpace,
    #[serde(default)]
    draining: Vec<String>,
    #[serde(default)]
    codes: Vec<Option<String>>,
    #[serde(default)]
    queues: Vec<QueueLoad>,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum Code {
    NoQuorum,
    Unknown,
    NotAuthorised,
    Invalid,
    Busy,
    NotFound,
    Refused,
    Conflict,
    Unavailable,
    Corrupt,
    NoSpace,
    Late,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum Effect {
    NotApplied,
    Unknown,
    None,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Failure {
    code: Code,
    effect: Effect,
    what: String,
    hint: String,
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct DiskSpace {
    free: Option<u64>,
    total: Option<u64>,
    reserve: u64,
    full: bool,
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct QueueLoad {
    name: String,
    depth: u64,
    depth_max: Option<u64>,
    bytes: Option<u64>,
    bytes_max: u64,
    dropped: u64,
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct DiskHealth {
    damaged: Vec<DamagedEntries>,
    damaged_ranges: u64,
    suspect: Option<u64>,
    repaired_entries: u64,
    repaired_bytes: u64,
    scrub: ScrubState,
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct DamagedEntries {
    file: String,
    at: u64,
    what: String,
    first: u64,
    last: u64,
    lost: bool,
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct ScrubState {
    cycles: u64,
    bytes: u64,
    bytes_total: u64,
    errors: u64,
    bytes_per_second: u64,
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct AppendStages {
    queue: Latency,
    fsync: Latency,
    replicate: Latency,
    total: Latency,
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Latency {
    count: u64,
    p50_us: u64,
    p90_us: u64,
    p99_us: u64,
    max_us: u64,
}
