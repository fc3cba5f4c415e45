//! Diagnostics: an agent's own observations, which may explain why its cluster is unavailable or why the agent cannot
//! join. Plain data.
//!
//! The diagnostics come from a running agent or from the data directory of a stopped one. [`crate::diagnosis`]
//! interprets both kinds. Diagnostics contain no keys or tokens. Names and texts are untrusted remote input: escape
//! them before display.
//!
//! Times are given in milliseconds before the response, so that clocks need not be synchronized. Enumerated values are
//! strings instead of enums, so that an older reader can decode the response of a newer agent.

use crate::api::measures::{DiskHealth, DiskSpace, Latency};
use serde::{Deserialize, Serialize};

/// The diagnostics of an agent and its peers: the response to [`crate::api::RequestKind::Facts`].
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ClusterDiagnostics {
    /// The diagnostics of the agent that received the request.
    pub own: AgentDiagnostics,
    /// The results from the other agents. The agent that received the request collected them.
    pub others: Vec<PeerDiagnostics>,
}

/// The result of requesting diagnostics from another agent.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct PeerDiagnostics {
    /// The peer's node id, if known.
    pub node: Option<u64>,
    /// The peer's name, or else the address that was queried.
    pub name: String,
    /// The address that was queried.
    pub addr: String,
    /// The peer's diagnostics. `None` if it did not respond.
    pub facts: Option<AgentDiagnostics>,
    /// The reason why the peer did not respond.
    pub trouble: Option<ConnectFailure>,
}

/// The complete diagnostics of one agent.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct AgentDiagnostics {
    /// The cluster id, in hexadecimal.
    pub cluster: String,
    /// The agent's name.
    pub name: String,
    /// The agent's node id.
    pub node: u64,
    /// The agent's software version.
    pub version: String,
    /// The agent's boot number, which increases with each start.
    pub boot: u64,
    /// The agent's uptime, in milliseconds.
    pub up_ms: u64,
    /// The agent's advertised address.
    pub advertise: String,
    /// The address on which the agent listens.
    pub bind: String,
    /// The agent's data directory.
    pub data: String,
    /// The log id, in hexadecimal. `None` until the agent has joined a log.
    pub log_id: Option<String>,
    /// The agent's bootstrap and join settings, and their progress.
    pub formation: FormationDiagnostics,
    /// The agent's Raft state.
    pub raft: RaftDiagnostics,
    /// The other agents that this agent knows.
    pub members: Vec<MemberDiagnostics>,
    /// The member registry: which node holds each agent name, and which nodes were permanently removed. A node is one
    /// data directory, so a name can pass from one node to another.
    pub registry: RegistryDiagnostics,
    /// Agents that were recently rejected although their certificate was valid.
    pub strangers: Vec<RejectedAgent>,
    /// Recent inbound connection attempts that failed, grouped by source address. Excludes the agents in `strangers`,
    /// which were rejected despite a valid certificate.
    pub knocks: Vec<FailedInbound>,
    /// The join addresses for which the latest attempt failed.
    pub dials: Vec<FailedJoin>,
    /// The state of the agent's disk.
    pub disk: DiskDiagnostics,
    /// The state of the agent's clock.
    pub clock: ClockDiagnostics,
    /// The agent's certificate.
    pub certificate: Option<CertificateDiagnostics>,
    /// The problems that are listed in the agent's status report.
    pub problems: Vec<Problem>,
    /// The feature levels (cluster-wide format versions): the highest that the agent supports, and the one that its log
    /// uses.
    pub level: LevelDiagnostics,
    /// The relevant autopilot settings.
    pub autopilot: AutopilotDiagnostics,
    /// Whether the agent is light.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_light: bool,
}

/// The feature levels (cluster-wide format versions) that an agent supports and that its log uses.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LevelDiagnostics {
    /// The feature level (cluster-wide format version) that the log uses. Every member must support this level. Zero if
    /// not reported.
    pub log: u32,
    /// The highest feature level (cluster-wide format version) that this agent supports.
    pub supports: u32,
}

/// The autopilot settings that the diagnosis rules need.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AutopilotDiagnostics {
    /// The target number of voters. Zero if not reported.
    pub voters_target: u32,
    /// Whether an operator has disabled the automatic replacement of voters that run older versions.
    pub upgrade_off: bool,
}

/// The prefix of the problem message that an agent reports while its peers refuse to admit it.
pub const NOT_ADMITTED: &str = "not admitted by the others";

/// A problem that an agent reports.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Problem {
    /// The error code, such as `E0130`, if the problem has one.
    pub code: Option<String>,
    /// A human-readable description.
    pub text: String,
}

/// The reason why a connection to or from a peer failed, in machine-readable form.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ConnectFailure {
    /// The kind of failure: `no_answer`, `not_trusted` (we rejected the peer's certificate), `they_refused` (the peer
    /// rejected ours), `closed` (by the peer's policy), `we_refused` (by our policy), `version`, `other_node`,
    /// `address`, `unresolved` or `failed`.
    pub word: String,
    /// The certificate error (such as `expired` or `other_authority`), or the reason for a policy rejection (`copy`,
    /// `stale`, `forgotten`, `superseded`, `name_held`, `name_kept`, or the name of a close code).
    pub detail: String,
    /// A human-readable description.
    pub text: String,
}

/// An agent's settings and progress in bootstrapping or joining a log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FormationDiagnostics {
    /// Whether the agent was started with `--bootstrap`.
    pub bootstrap: bool,
    /// The `--join` addresses, and those remembered from before the agent restarted.
    pub seeds: Vec<String>,
    /// Whether the agent is searching for existing members before it bootstraps a new log.
    pub founding: bool,
    /// The number of agents that must meet before they bootstrap a log.
    pub expect: Option<u32>,
    /// The names of the agents that have been found for the bootstrap so far.
    pub seen: Vec<String>,
    /// A description of what the agent is waiting for, such as the reason why a leader has not added it yet.
    pub waiting: Option<String>,
}

/// The Raft state of one agent.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RaftDiagnostics {
    /// Whether the agent considers itself a voter or learner of its log.
    pub member: bool,
    /// The Raft role: `leader`, `candidate`, `pre-candidate` or `follower`.
    pub role: String,
    /// The current term.
    pub term: u64,
    /// The leader's node id.
    pub leader: Option<u64>,
    /// The leader's name.
    pub leader_name: Option<String>,
    /// The time for which no leader has been known, in milliseconds.
    pub leaderless_ms: Option<u64>,
    /// The name of the last known leader.
    pub last_leader: Option<String>,
    /// The node ids of the voters. During joint consensus, this includes both configurations.
    pub voters: Vec<u64>,
    /// The voters of the outgoing configuration during joint consensus, which needs its own majority.
    pub outgoing: Vec<u64>,
    /// Node ids of the learners.
    pub learners: Vec<u64>,
    /// The time for which this agent has been the leader, in milliseconds.
    pub leads_ms: Option<u64>,
    /// Whether this agent, as leader, has committed an entry of its own term.
    pub own_term_committed: bool,
    /// The index of the last entry in the agent's log.
    pub last: u64,
    /// The index of the last entry that is synced to disk.
    pub durable: u64,
    /// The commit index.
    pub committed: u64,
    /// The applied index.
    pub applied: u64,
    /// The reason why Raft has halted on this agent, if it has.
    pub halted: Option<String>,
    /// The reason why the state machines have stopped or are waiting, if they are.
    pub machine: Option<String>,
    /// The highest index that the agent acknowledged and then lost from its disk. `None` if no such entries were lost.
    pub missing: Option<u64>,
    /// The name of a leader whose entries conflicted with entries committed on this agent.
    pub contradicted_by: Option<String>,
    /// Whether the agent's log records that this node is no longer a member.
    pub departed: bool,
    /// The number of term increases in the last minute that were caused by election timeouts.
    pub terms_moved: u64,
    /// The members whose election timeouts raised the term in the last minute, as (name, number of increases). The
    /// highest count comes first.
    pub movers: Vec<(String, u64)>,
    /// The minimum election timeout, in milliseconds.
    pub election_timeout_min_ms: u64,
    /// The maximum election timeout, in milliseconds.
    pub election_timeout_max_ms: u64,
}

/// One agent's view of another member.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct MemberDiagnostics {
    /// The member's node id.
    pub node: u64,
    /// The member's name.
    pub name: String,
    /// The address used to connect to the member.
    pub addr: String,
    /// The gossip state: `alive`, `suspect`, `leaving`, `left`, `failed`, or `unseen` if gossip has never reported the
    /// member.
    pub state: String,
    /// The time for which the member has been in its current gossip state, in milliseconds.
    pub since_ms: u64,
    /// Whether this agent has had a connection to the member since this agent started.
    pub proven: bool,
    /// Whether the member is currently connected.
    pub connected: bool,
    /// The time since the member was last connected, in milliseconds.
    pub last_up_ms: Option<u64>,
    /// The reason why the member is not connected.
    pub trouble: Option<ConnectFailure>,
    /// The member's software version.
    pub version: String,
    /// The id of the member's log, in hexadecimal.
    pub log_id: Option<String>,
    /// The member's latest known boot number.
    pub boot: u64,
    /// The offset by which the member's clock is ahead of this agent's, in microseconds.
    pub clock_ahead_us: Option<i64>,
    /// Whether the member's disk is too full to accept entries. Only the leader reports this.
    pub full: bool,
    /// The time since the member last responded to Raft, in milliseconds, if that exceeds the election timeout. Only
    /// the leader reports this.
    pub unheard_ms: Option<u64>,
    /// The round-trip time, in microseconds.
    pub rtt_us: Option<u64>,
    /// The highest feature level (cluster-wide format version) that the member supports. `None` if the member is not
    /// connected.
    pub supports: Option<u32>,
    /// The number of packets sent on the connection.
    pub sent_packets: u64,
    /// The number of sent packets that were lost.
    pub lost_packets: u64,
}

/// The member registry (which node holds each agent name, and related membership state), as of the last entry that the
/// agent has applied.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RegistryDiagnostics {
    /// The registered members, as (name, node id, latest registered boot number).
    pub holders: Vec<(String, u64, u64)>,
    /// The nodes that an operator has permanently removed.
    pub forgotten: Vec<u64>,
    /// The nodes (data directories) whose agent name has passed to another node, as (old node id, new node id).
    pub superseded: Vec<(u64, u64)>,
    /// The nodes being drained (prepared for shutdown), as (node id, milliseconds since this agent learned of the
    /// drain). The time starts again from zero when this agent restarts.
    pub draining: Vec<(u64, u64)>,
    /// The nodes whose role an operator has pinned, with that role: `voter` or `learner`.
    pub pinned: Vec<(u64, String)>,
}

/// An agent that was rejected although its certificate was valid.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RejectedAgent {
    /// The rejected agent's node id.
    pub node: u64,
    /// The name in the rejected agent's certificate.
    pub name: String,
    /// The address from which the rejected agent connected.
    pub addr: String,
    /// The machine-readable reason for the rejection, as in [`ConnectFailure::detail`].
    pub detail: String,
    /// The human-readable reason for the rejection.
    pub why: String,
    /// The time since the rejected agent last tried to connect, in milliseconds.
    pub ago_ms: u64,
}

/// The failed inbound connection attempts from one address.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FailedInbound {
    /// The source address. The port is omitted, because it changes with each attempt.
    pub from: String,
    /// The reason for the failure.
    pub trouble: ConnectFailure,
    /// The number of recent attempts.
    pub count: u64,
    /// The time since the last attempt, in milliseconds.
    pub ago_ms: u64,
}

/// A join address through which the agent failed to join.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FailedJoin {
    /// The join address, as configured.
    pub seed: String,
    /// The reason for the failure.
    pub trouble: ConnectFailure,
    /// The time since the last attempt, in milliseconds.
    pub ago_ms: u64,
    /// The number of consecutive failures.
    pub count: u64,
}

/// The state of one agent's disk.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DiskDiagnostics {
    /// The corruption, repair and scrub status.
    pub health: DiskHealth,
    /// The free and total space.
    pub space: DiskSpace,
    /// The latency of recent fsync calls.
    pub fsync: Latency,
    /// The time for which a pending write has been waiting to complete, in milliseconds.
    pub hangs_ms: Option<u64>,
}

/// The state of one agent's clock.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ClockDiagnostics {
    /// The current wall-clock time, in microseconds since the Unix epoch.
    pub wall_us: i64,
    /// How far this agent's clock is ahead of the reference time, in microseconds. The reference is the median of the
    /// voters' clocks, or the leader's clock.
    pub ahead_us: Option<i64>,
    /// Whether the clock offset has exceeded the limit for some time.
    pub sick: bool,
    /// The last wall-clock jump, as (size in microseconds, milliseconds since it happened).
    pub jumped: Option<(i64, u64)>,
    /// The last process pause, as (duration in milliseconds, milliseconds since it ended).
    pub stalled: Option<(u64, u64)>,
}

/// The certificate of one agent.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CertificateDiagnostics {
    /// The directory that contains the certificate files.
    pub dir: String,
    /// The certificate's subject.
    pub subject: String,
    /// The start of the validity period, in seconds since the Unix epoch.
    pub not_before: i64,
    /// The end of the validity period (inclusive), in seconds since the Unix epoch.
    pub not_after: i64,
}
