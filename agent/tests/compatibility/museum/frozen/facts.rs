//! The diagnostics types that `quorate doctor` requests from agents, as the first release defined them in its module
//! `quorate::facts`.

use super::api::{DiskHealth, DiskSpace, Latency};
use serde::{Deserialize, Serialize};

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Picture {
    own: Facts,
    others: Vec<Heard>,
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Heard {
    node: Option<u64>,
    name: String,
    addr: String,
    facts: Option<Facts>,
    trouble: Option<Trouble>,
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Facts {
    cluster: String,
    name: String,
    node: u64,
    version: String,
    boot: u64,
    up_ms: u64,
    advertise: String,
    bind: String,
    data: String,
    log_id: Option<String>,
    formation: FormationFacts,
    raft: RaftFacts,
    members: Vec<MemberFacts>,
    registry: RegistryFacts,
    strangers: Vec<StrangerFacts>,
    knocks: Vec<KnockFacts>,
    dials: Vec<DialFacts>,
    disk: DiskFacts,
    clock: ClockFacts,
    certificate: Option<CertificateFacts>,
    problems: Vec<Problem>,
    level: LevelFacts,
    autopilot: AutopilotFacts,
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct LevelFacts {
    log: u32,
    supports: u32,
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct AutopilotFacts {
    voters_target: u32,
    upgrade_off: bool,
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Problem {
    code: Option<String>,
    text: String,
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Trouble {
    word: String,
    detail: String,
    text: String,
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct FormationFacts {
    bootstrap: bool,
    seeds: Vec<String>,
    founding: bool,
    expect: Option<u32>,
    seen: Vec<String>,
    waiting: Option<String>,
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct RaftFacts {
    member: bool,
    role: String,
    term: u64,
    leader: Option<u64>,
    leader_name: Option<String>,
    leaderless_ms: Option<u64>,
    last_leader: Option<String>,
    voters: Vec<u64>,
    outgoing: Vec<u64>,
    learners: Vec<u64>,
    leads_ms: Option<u64>,
    own_term_committed: bool,
    last: u64,
    durable: u64,
    committed: u64,
    applied: u64,
    halted: Option<String>,
    machine: Option<String>,
    missing: Option<u64>,
    contradicted_by: Option<String>,
    departed: bool,
    terms_moved: u64,
    movers: Vec<(String, u64)>,
    election_timeout_min_ms: u64,
    election_timeout_max_ms: u64,
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct MemberFacts {
    node: u64,
    name: String,
    addr: String,
    state: String,
    since_ms: u64,
    proven: bool,
    connected: bool,
    last_up_ms: Option<u64>,
    trouble: Option<Trouble>,
    version: String,
    log_id: Option<String>,
    boot: u64,
    clock_ahead_us: Option<i64>,
    full: bool,
    unheard_ms: Option<u64>,
    rtt_us: Option<u64>,
    supports: Option<u32>,
    sent_packets: u64,
    lost_packets: u64,
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct RegistryFacts {
    holders: Vec<(String, u64, u64)>,
    forgotten: Vec<u64>,
    superseded: Vec<(u64, u64)>,
    draining: Vec<(u64, u64)>,
    pinned: Vec<(u64, String)>,
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct StrangerFacts {
    node: u64,
    name: String,
    addr: String,
    detail: String,
    why: String,
    ago_ms: u64,
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct KnockFacts {
    from: String,
    trouble: Trouble,
    count: u64,
    ago_ms: u64,
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct DialFacts {
    seed: String,
    trouble: Trouble,
    ago_ms: u64,
    count: u64,
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct DiskFacts {
    health: DiskHealth,
    space: DiskSpace,
    fsync: Latency,
    hangs_ms: Option<u64>,
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct ClockFacts {
    wall_us: i64,
    ahead_us: Option<i64>,
    sick: bool,
    jumped: Option<(i64, u64)>,
    stalled: Option<(u64, u64)>,
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct CertificateFacts {
    dir: String,
    subject: String,
    not_before: i64,
    not_after: i64,
}
