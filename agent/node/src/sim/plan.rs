//! The complete description of a simulation run, which can be printed, replayed and shrunk.
//! The faults and requests in a plan are fixed. Everything else that is random in a run, such as packet delays, is
//! derived from the plan's seed.

pub(super) use super::action::{Action, TokenFile};
use super::clock::NOMINAL_RATE;
use super::random::Random;
use super::script::{Call, ConsumerPlan};
use crate::machine::settings::Settings;
use serde::{Deserialize, Serialize};
use std::fmt;

/// Microseconds in a millisecond.
pub(super) const MS: u64 = 1_000;
/// Microseconds in a second.
pub(super) const SECOND: u64 = 1_000_000;

/// The kinds of faults in a generated plan.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Faults {
    /// All kinds of faults.
    #[default]
    All,
    /// Only faults of members and their connections; no clock or disk faults.
    Membership,
    /// Topics and their shards, with all faults except corrupted or copied disks.
    Topics,
    /// Small and short runs with a topic, whose replicas move often.
    Moves,
    /// An own authority, with tokens, renewals, revocations and rotations, and all faults except corrupted or copied disks.
    Access,
    /// Disks or links that are slow from start to end, with crashes, pauses and partitions.
    Slow,
    /// Runs of the other kinds, with more agents than may form a mesh.
    Large,
    /// Links between followers that are cut for good.
    Links,
    /// All kinds of faults, with producer epochs, conditional commits and frequent trims.
    Fences,
    /// Long runs with events and services, in which agents restart, pause for over ten minutes and take over addresses.
    Fleet,
    /// Shards that rest between single faults.
    Rest,
    /// A compacted shard, with faults at each step of its rounds.
    Compaction,
    /// Repeated short outages and restarts under the default settings, in some runs of a restored log.
    Outages,
    /// A fleet that boots with late networks, wrong clocks, slow names and wrong token files, and has light agents.
    Booting,
}

impl Faults {
    const NAMES: &[(&str, Self)] = &[
        ("all", Self::All),
        ("membership", Self::Membership),
        ("topics", Self::Topics),
        ("moves", Self::Moves),
        ("access", Self::Access),
        ("slow", Self::Slow),
        ("large", Self::Large),
        ("links", Self::Links),
        ("fences", Self::Fences),
        ("fleet", Self::Fleet),
        ("rest", Self::Rest),
        ("compaction", Self::Compaction),
        ("outages", Self::Outages),
        ("booting", Self::Booting),
    ];
}

impl std::str::FromStr for Faults {
    type Err = String;

    /// Parses the name of a variant in lower case.
    fn from_str(text: &str) -> Result<Self, String> {
        Self::NAMES.iter().find(|(name, _)| *name == text).map(|(_, faults)| *faults).ok_or_else(|| {
            let names: Vec<&str> = Self::NAMES.iter().map(|(name, _)| *name).collect();
            format!("{text} is not a fault set; write one of: {}", names.join(", "))
        })
    }
}

/// The description of one simulation run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Plan {
    /// The seed for random values such as packet delays.
    pub seed: u64,
    /// The participating agents.
    pub agents: Vec<AgentPlan>,
    /// The network, disk and node parameters.
    pub knobs: Knobs,
    /// The requests of each client, in order.
    pub script: Vec<Vec<Call>>,
    /// The readers that tail the log.
    pub consumers: Vec<ConsumerPlan>,
    /// The time at which all faults are healed and the cluster must start to converge, in microseconds.
    pub calm_at_us: u64,
    /// The faults and operator commands to inject before `calm_at_us`.
    pub steps: Vec<Step>,
}

/// The configuration of one agent.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AgentPlan {
    /// The time of the agent's first start, in microseconds.
    pub start_us: u64,
    /// Whether the agent starts with `--bootstrap`.
    pub bootstrap: bool,
    /// The value of `--expect`; 0 if the flag is not used.
    #[serde(default)]
    pub expect: usize,
    /// The indexes of the agents passed to `--join`.
    pub join: Vec<usize>,
    /// The offset of the agent's wall clock, in microseconds.
    pub wall_us: i64,
    /// The rate of the agent's monotonic clock until the faults are healed, in thousandths of real time.
    pub pace: u64,
    /// The agent's name. Defaults to the letter for its index.
    #[serde(default)]
    pub name: Option<String>,
    /// Whether the agent's certificate belongs to another cluster. Such an agent must never be admitted.
    #[serde(default)]
    pub foreign: bool,
    /// The value of the agent's `zone` tag.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
    /// Whether the agent runs an older version until it is upgraded.
    #[serde(default)]
    pub old: bool,
    /// Whether the agent is light.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub light: bool,
    /// The cluster tokens that the agent has at first.
    #[serde(default)]
    pub tokens: TokenFile,
    /// A name for several machines, which replaces `join`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub join_name: Option<String>,
}

/// The network, disk and node parameters of a run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Knobs {
    /// The size of a log segment, in bytes.
    pub segment_bytes: u64,
    /// The minimum duration of an fsync, in microseconds.
    pub sync_us_min: u64,
    /// The maximum duration of an fsync, in microseconds.
    pub sync_us_max: u64,
    /// The minimum packet delay, in microseconds.
    pub delay_us_min: u64,
    /// The maximum packet delay, in microseconds.
    pub delay_us_max: u64,
    /// The packet loss rate, in thousandths. A lost datagram is dropped; a lost frame is retransmitted and arrives
    /// late.
    pub loss: u64,
    /// The share of datagrams that are duplicated, in thousandths.
    pub duplicate: u64,
    /// The share of packets that are delayed long enough for many later ones to overtake them, in thousandths.
    pub reorder: u64,
    /// The maximum number of undeliverable frames queued on a connection. Further frames are rejected.
    pub queue_frames: u64,
    /// The idle timeout of a connection, in microseconds.
    pub idle_us: u64,
    /// The window in which inputs are batched into one tick of the agent's event loop, in microseconds.
    pub turn_us: u64,
    /// The maximum number of entries in one append message.
    pub append_entries_max: u32,
    /// The maximum number of bytes in one append message.
    pub append_bytes_max: u32,
    /// The maximum number of unacknowledged bytes per peer.
    pub window_bytes: u32,
    /// The maximum number of uncommitted bytes.
    pub uncommitted_bytes_max: u64,
    /// The free space below which an agent stops accepting entries, in bytes.
    pub disk_reserve_bytes: u64,
    /// How long an unresponsive node (one data directory) keeps its agent name reserved, in microseconds. After that
    /// time, another node may take the name.
    pub name_hold_us: u64,
    /// The number of entries between two checkpoints.
    pub checkpoint_entries: u64,
    /// How long a voter must be dead before a standby learner replaces it, in microseconds.
    #[serde(default = "replace_after")]
    pub replace_after_us: u64,
    /// How long a standby learner must be stable before it can replace a voter, in microseconds.
    #[serde(default = "stabilization")]
    pub stabilization_us: u64,
    /// The time window within which repeated failures mark an agent as unstable (flapping), in microseconds.
    #[serde(default = "flap_window")]
    pub flap_window_us: u64,
    /// The interval between broadcast events, in microseconds; 0 disables them.
    #[serde(default)]
    pub events_us: u64,
    /// The maximum pause between two steps of the simulated applications that use producers and consumers, in
    /// microseconds. A value of 0 disables these applications.
    #[serde(default)]
    pub programs_us: u64,
    /// The maximum pause between two steps of the clients that use keys and locks, in microseconds. A value of 0
    /// disables these clients.
    #[serde(default)]
    pub keys_us: u64,
    /// Whether those clients set small limits on the size of all keys and on the memory for the results of writes.
    #[serde(default)]
    pub small_key_limits: bool,
    /// The maximum pause between two steps of the clients of users' state machines and pins, in microseconds. A value of
    /// 0 disables these clients.
    #[serde(default)]
    pub pins_us: u64,
    /// The maximum pause between two steps of the clients of topics, in microseconds. A value of 0 disables these
    /// clients and the final checks of shards.
    #[serde(default)]
    pub topics_us: u64,
    /// The maximum number of agents that hold the main log.
    #[serde(default = "replicas_max")]
    pub replicas_max: usize,
    /// Whether a run with topics ends once its replicas have settled and serve, without the final checks that take long.
    #[serde(default)]
    pub ends_once_settled: bool,
    /// The maximum pause between two steps of the admins, clients and agents that use an own authority, in microseconds.
    /// With 0, the cluster has an outside authority.
    #[serde(default)]
    pub access_us: u64,
    /// Whether the agents found and join the cluster with a cluster token. It needs `access_us` and `--expect`.
    #[serde(default)]
    pub has_cluster_token: bool,
    /// The lifetime of the certificates that the own authority signs, in seconds.
    #[serde(default)]
    pub cert_ttl_secs: u64,
    /// The maximum number of members in a full mesh. Above it, they use two rings. With 0, the real limits apply.
    #[serde(default)]
    pub mesh_max: usize,
    /// Whether the run ends with links between followers being cut for good, instead of the usual final checks.
    #[serde(default)]
    pub cuts_links: bool,
    /// The maximum pause between two steps of the clients of producer epochs and conditional commits, in microseconds.
    /// A value of 0 disables these clients.
    #[serde(default)]
    pub fences_us: u64,
    /// Whether every agent offers services, and the run checks events and lists after each quiet period.
    #[serde(default)]
    pub is_fleet: bool,
    /// How long failed and left members are listed, in microseconds. With 0, the real limit applies.
    #[serde(default)]
    pub tombstone_us: u64,
    /// Whether the run ends with shards that rest between single faults, instead of the usual final checks.
    #[serde(default)]
    pub rests: bool,
    /// Whether the run ends with a compacted shard under faults, instead of the usual final checks.
    #[serde(default)]
    pub compacts: bool,
    /// Whether the only final check is that the cluster settles, which then follows the faults directly.
    #[serde(default)]
    pub only_settles: bool,
    /// Whether the run ends with the checks of a fleet that has booted, instead of the usual final checks.
    #[serde(default)]
    pub boots: bool,
    /// If set, the first agent starts with a restored log instead of bootstrapping one. The backup had this many trimmed
    /// records, and this many readable ones.
    #[serde(default)]
    pub restored: Option<(u64, u64)>,
}

fn replicas_max() -> usize {
    crate::node::REPLICAS_MAX_DEFAULT
}

fn flap_window() -> u64 {
    Settings::default().flap_window_ms * MS
}

fn replace_after() -> u64 {
    Settings::default().replace_after_ms * MS
}

fn stabilization() -> u64 {
    Settings::default().stabilization_ms * MS
}

impl Knobs {
    /// Returns the parameters for a reliable network and a fast disk.
    #[must_use]
    pub fn calm() -> Self {
        Self {
            segment_bytes: 8 << 10,
            sync_us_min: MS,
            sync_us_max: 5 * MS,
            delay_us_min: 200,
            delay_us_max: 2 * MS,
            loss: 0,
            duplicate: 0,
            reorder: 0,
            queue_frames: 100_000,
            idle_us: 4 * SECOND,
            turn_us: 0,
            append_entries_max: 1024,
            append_bytes_max: 256 << 10,
            window_bytes: crate::node::WINDOW_BYTES_MAX,
            uncommitted_bytes_max: 64 << 20,
            disk_reserve_bytes: 64 << 10,
            name_hold_us: 30 * SECOND,
            checkpoint_entries: 20,
            replace_after_us: replace_after(),
            stabilization_us: stabilization(),
            flap_window_us: flap_window(),
            events_us: 0,
            programs_us: 0,
            keys_us: 0,
            small_key_limits: false,
            pins_us: 0,
            topics_us: 0,
            replicas_max: replicas_max(),
            ends_once_settled: false,
            access_us: 0,
            cert_ttl_secs: 0,
            has_cluster_token: false,
            mesh_max: 0,
            cuts_links: false,
            fences_us: 0,
            is_fleet: false,
            tombstone_us: 0,
            rests: false,
            compacts: false,
            only_settles: false,
            boots: false,
            restored: None,
        }
    }

    /// Enables the clients of keys and locks for some seeds. No other random choice of the plan depends on this.
    pub(super) fn maybe_use_keys(&mut self, seed: u64, pause_us_max: u64) {
        let mut random = Random::of(seed, "has keys", 0);
        if random.chance(400) {
            (self.keys_us, self.small_key_limits) = (pause_us_max, random.chance(500));
        }
    }

    /// Returns the autopilot settings for these parameters.
    pub(super) fn autopilot(&self) -> Settings {
        Settings {
            replace_after_ms: self.replace_after_us / MS,
            stabilization_ms: self.stabilization_us / MS,
            flap_window_ms: self.flap_window_us / MS,
            ..Settings::default()
        }
    }
}

/// An action scheduled for a given time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Step {
    /// The simulated time, in microseconds.
    pub at_us: u64,
    /// The action to perform.
    pub action: Action,
}

/// Returns the letter for an agent index, which is the agent's default name.
pub(super) fn letter(agent: usize) -> char {
    let at = u8::try_from(agent).unwrap_or(25).min(25);
    char::from(b'a' + at)
}

impl Plan {
    /// Returns a plan for `n` agents whose clients and faults come from its final checks.
    pub(super) fn without_steps(seed: u64, n: usize, knobs: Knobs) -> Self {
        let agent = |at| AgentPlan {
            start_us: at as u64 * 10 * MS,
            bootstrap: at == 0,
            join: (0..n).collect(),
            pace: super::clock::NOMINAL_RATE,
            ..AgentPlan::default()
        };
        let (script, consumers, steps) = (Vec::new(), Vec::new(), Vec::new());
        Self { seed, agents: (0..n).map(agent).collect(), knobs, script, consumers, calm_at_us: 5 * SECOND, steps }
    }

    /// Returns the rate of the fastest clock, in thousandths of real time.
    pub(super) fn clock_rate_max(&self) -> u64 {
        self.clock_rates().fold(NOMINAL_RATE, u64::max)
    }

    /// Returns by how much two clocks can disagree about a duration of `us` microseconds.
    pub(super) fn clock_error_max(&self, us: u64) -> u64 {
        let slowest = self.clock_rates().fold(NOMINAL_RATE, u64::min).max(1);
        us * (self.clock_rate_max() - slowest) / slowest
    }

    fn clock_rates(&self) -> impl Iterator<Item = u64> {
        let rate_of = |step: &Step| if let Action::Pace { pace, .. } = step.action { Some(pace) } else { None };
        self.agents.iter().map(|agent| agent.pace).chain(self.steps.iter().filter_map(rate_of))
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let calls: usize = self.script.iter().map(Vec::len).sum();
        let (agents, clients) = (self.agents.len(), self.script.len());
        writeln!(f, "seed {}: {agents} agents, {clients} clients with {calls} requests", self.seed)?;
        for (at, agent) in self.agents.iter().enumerate() {
            let join: String = agent.join.iter().map(|j| letter(*j)).collect();
            let bootstrap = match (agent.bootstrap, agent.expect) {
                (true, _) => " --bootstrap".to_owned(),
                (false, 0) => String::new(),
                (false, expect) => format!(" --expect {expect}"),
            };
            let foreign = if agent.foreign { ", of another cluster" } else { "" };
            let start = agent.start_us as f64 / SECOND as f64;
            writeln!(
                f,
                "  {} starts at {start:.3} s{bootstrap} --join [{join}], clock {:+} us at {} in 1000{foreign}",
                letter(at),
                agent.wall_us,
                agent.pace
            )?;
        }
        writeln!(f, "  {:?}", self.knobs)?;
        for consumer in &self.consumers {
            writeln!(f, "  {consumer:?}")?;
        }
        for step in &self.steps {
            writeln!(f, "  {:>9.3} s {:?}", step.at_us as f64 / SECOND as f64, step.action)?;
        }
        write!(f, "  {:>9.3} s calm", self.calm_at_us as f64 / SECOND as f64)
    }
}
