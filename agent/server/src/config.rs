//! Agent configuration: the keys of `config.toml` and their defaults.
//!
//! This module never reads the environment or the command line, and never corrects a value. An out-of-range value is
//! rejected with the file, the line, the reason and a suggested fix.

pub mod addresses;
pub mod api;
mod bounds;
pub(crate) mod checks;
pub mod directory;
mod file;
mod handlers;
pub mod interface;
pub mod issued;
pub mod keys;
pub(crate) mod local_address;
mod options;
pub mod paths;
mod services;
mod syntax_hints;
pub mod token;

pub use checks::Check;
pub use handlers::{Handler, HandlerFormat};
pub use options::host_name;
pub use options::reject_wrong_certs_path;
pub use options::{AgentOptions, is_loopback};
pub use quorate_protocol::address::{PORT_DEFAULT, host_and_port};
pub use services::CheckedService;
pub use services::split_service;

use quorate_certs::CertsError;
use quorate_protocol::kafka_settings::KafkaTopics;
use quorate_protocol::limits;
use quorate_protocol::topics::SHARD_REPLICAS_MAX_DEFAULT;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

/// The default lifetime of agents' certificates in a cluster with its own authority.
pub(crate) const CERT_TTL_DEFAULT: Duration = Duration::from_hours(30 * 24);
/// Maximum size of a configuration file, in bytes.
pub const CONFIG_BYTES_MAX: u64 = 1 << 20;
/// Maximum number of seed addresses in `join`.
pub const SEEDS_MAX: usize = 64;
/// Maximum value of `voters_target`. More voters would make every append wait for a larger quorum.
pub const VOTERS_TARGET_MAX: u32 = 7;
/// Default rate at which the scrubber reads the log to detect corruption, in MiB/s. At this rate it reads 100 GiB in
/// seven minutes, using only a fraction of any disk's bandwidth. The scrubber slows down further if it delays writes.
const SCRUB_MIB_PER_SECOND_DEFAULT: u32 = 256;
/// Maximum scrub rate, in MiB/s. This is faster than current disks.
const SCRUB_MIB_PER_SECOND_MAX: u32 = 4096;
/// Maximum value of `disk_reserve_bytes` (1 TiB). That setting is the disk space that the agent keeps free. Whatever
/// the setting, the agent reserves at most a tenth of the file system.
pub const DISK_RESERVE_BYTES_MAX: u64 = 1 << 40;
/// The valid range of `heartbeat_ms`.
pub const HEARTBEAT_MS: std::ops::RangeInclusive<u64> = 5..=5_000;
/// Maximum election timeout, in milliseconds.
pub const ELECTION_TIMEOUT_MS_MAX: u64 = 60_000;
/// Minimum number of heartbeat intervals per election timeout, so that a single lost packet does not trigger an
/// election.
pub const HEARTBEATS_PER_ELECTION_MIN: u64 = 3;

/// Gossip timing preset, for one machine, one site or several sites.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum GossipProfile {
    /// All agents on one machine: fast probes.
    Local,
    /// All agents in one site.
    #[default]
    Lan,
    /// Several sites: less frequent probes and longer timeouts.
    Wan,
}

/// The output format of log lines.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    /// Human-readable text.
    #[default]
    Text,
    /// One JSON object per line.
    Json,
}

/// The contents of `config.toml`. Missing keys take their default values.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// The agent's name. Defaults to the name in its certificate, and must match it if set. An agent that has no
    /// certificate yet defaults to the name of its host.
    pub name: Option<String>,
    /// The data directory. Required, except with `dev`.
    pub data: Option<PathBuf>,
    /// The UDP address to listen on.
    #[serde(deserialize_with = "addresses::deserialize_socket")]
    pub bind: SocketAddr,
    /// An interface or a subnet, such as `eth0` or `10.0.0.0/8`, whose address on this machine replaces that of `bind`.
    /// `:PORT` may follow. In a file, write it as the value of `bind`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bind_interface: Option<String>,
    /// The `HOST:PORT` at which other agents reach this one. Defaults to this agent's source address, as observed by a
    /// seed (an agent that this one joins through).
    pub advertise: Option<String>,
    /// Like `bind_interface`, instead of `advertise`. The port defaults to that of `bind`. The agent follows a change of
    /// the address.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub advertise_interface: Option<String>,
    /// Seed addresses of existing members to join: `HOST:PORT`, `HOST` with the default port, or `srv:NAME` for the
    /// targets of SRV records.
    #[serde(deserialize_with = "addresses::deserialize_list")]
    pub join: Vec<String>,
    /// Whether to bootstrap a new cluster if no seed responds. Ignored if the data directory already contains a log.
    pub bootstrap: bool,
    /// The total number of agents that bootstrap a new cluster together, or 0 to disable this. All of them must use the
    /// same value. Ignored if the data directory already contains a log.
    pub expect: u32,
    /// Whether to create a new cluster with its own certificate authority. Ignored if the data directory already
    /// contains a certificate. The agent first tries the other `join` addresses for 10 s, and fails if one answers.
    pub init: bool,
    /// The lifetime of agents' certificates in the cluster that `init` creates. Defaults to 30 days.
    #[serde(with = "file::optional_duration")]
    pub cert_ttl: Option<Duration>,
    /// A file with a join token, which is exchanged for a certificate at one of the `join` addresses. Ignored if the
    /// agent already has a certificate.
    pub token_file: Option<PathBuf>,
    /// Whether this is a light agent: a member that never stores a log or a shard, votes or gets the signing key.
    pub light: bool,
    /// The directory with `ca.pem`, `cert.pem` and `key.pem`. Not needed in a cluster with its own authority.
    pub certs: Option<PathBuf>,
    /// A log filter: `info`, or e.g. `info,quorate::server=debug`.
    pub log: String,
    /// The output format of log lines.
    #[serde(deserialize_with = "file::deserialize_case_insensitive")]
    pub log_format: LogFormat,
    /// Development mode: a single machine, loopback only, with automatically generated certificates.
    pub dev: bool,
    /// Maximum size of a record's value, in bytes.
    pub record_bytes_max: usize,
    /// The leader's heartbeat interval, in milliseconds.
    pub heartbeat_ms: u64,
    /// Shortest election timeout, in milliseconds.
    pub election_timeout_ms_min: u64,
    /// Longest election timeout, in milliseconds.
    pub election_timeout_ms_max: u64,
    /// The target number of voters. The autopilot, which manages the set of voters, promotes agents until this number
    /// is reached. Must be odd.
    pub voters_target: u32,
    /// The rate at which the log is read to detect corruption, in MiB/s. 0 disables scrubbing.
    pub scrub_mib_per_second: u32,
    /// The agent stops accepting entries when free disk space falls below this number of bytes. 0 disables this limit.
    pub disk_reserve_bytes: u64,
    /// The highest feature level that this agent advertises. The feature level is a cluster-wide version number that
    /// determines which features and formats the cluster may use. Defaults to the highest level that the agent's binary
    /// supports. While any agent keeps the cluster at the previous release's level, the whole cluster can be rolled
    /// back to that release. It must be at least 13.
    pub feature_level_max: Option<u32>,
    /// The maximum number of replicas of shards that this agent is given, from 0 to 4,096. Excess replicas move away.
    pub shard_replicas_max: u32,
    /// The gossip timing preset. Members may use different presets. Each member then uses its own timeouts when it
    /// probes the others.
    #[serde(alias = "gossip_profile", deserialize_with = "file::deserialize_case_insensitive")]
    pub profile: GossipProfile,
    /// Event handlers: commands that run when an event occurs.
    pub handler: Vec<Handler>,
    /// Local services that this agent health-checks and announces to the cluster.
    pub service: Vec<CheckedService>,
    /// The address of the HTTP endpoint for metrics and health. Disabled by default.
    #[serde(deserialize_with = "api::deserialize_address")]
    pub http: Option<SocketAddr>,
    /// The address of the DNS endpoint for service lookups. Disabled by default.
    #[serde(deserialize_with = "api::deserialize_address")]
    pub dns: Option<SocketAddr>,
    /// A domain that `dns` serves in addition to `quorate`, such as `consul`.
    pub dns_domain: Option<String>,
    /// The datacenter's name for Consul's clients, and in names below `dns_domain`. Defaults to `dc1`.
    pub datacenter: Option<String>,
    /// The address of the HTTP API and the web console. Disabled by default. Only loopback is served without TLS.
    #[serde(deserialize_with = "api::deserialize_address")]
    pub api: Option<SocketAddr>,
    /// The directory with `cert.pem` and `key.pem` for `api` and `kafka`. Not needed on loopback, or in a cluster with its
    /// own authority.
    pub api_certs: Option<PathBuf>,
    /// The origins of the web pages that may call the HTTP API, such as `https://app.example.com`.
    #[serde(deserialize_with = "api::deserialize_origins")]
    pub api_origin: Vec<String>,
    /// The address of the Kafka port. Disabled by default. It uses TLS like `api`, with the same certificate.
    #[serde(deserialize_with = "api::deserialize_address")]
    pub kafka: Option<SocketAddr>,
    /// The `HOST:PORT` at which Kafka clients reach this agent. Defaults to `kafka`, with this agent's IP address if that
    /// names all interfaces.
    pub kafka_advertise: Option<String>,
    /// The Kafka setting `topics` of a cluster that this agent creates. With `expect`, give it to all initial members.
    pub kafka_topics: Option<KafkaTopics>,
    /// The address of the port for Consul's clients. Disabled by default. It uses TLS like `api`, with the same certificate.
    #[serde(deserialize_with = "api::deserialize_address")]
    pub consul: Option<SocketAddr>,
    /// A file with the API token for requests to `consul` that have none. It needs a loopback address.
    pub consul_token_file: Option<PathBuf>,
    /// Key-value labels that are visible to all members.
    pub tags: BTreeMap<String, String>,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            name: None,
            data: None,
            bind: SocketAddr::from((std::net::Ipv6Addr::UNSPECIFIED, PORT_DEFAULT)),
            bind_interface: None,
            advertise: None,
            advertise_interface: None,
            join: Vec::new(),
            bootstrap: false,
            expect: 0,
            init: false,
            cert_ttl: None,
            token_file: None,
            light: false,
            certs: None,
            log: "info".into(),
            log_format: LogFormat::Text,
            dev: false,
            record_bytes_max: limits::RECORD_BYTES_MAX_DEFAULT,
            heartbeat_ms: 50,
            election_timeout_ms_min: 250,
            election_timeout_ms_max: 500,
            voters_target: 5,
            scrub_mib_per_second: SCRUB_MIB_PER_SECOND_DEFAULT,
            disk_reserve_bytes: limits::DISK_RESERVE_BYTES_DEFAULT,
            feature_level_max: None,
            shard_replicas_max: SHARD_REPLICAS_MAX_DEFAULT,
            profile: GossipProfile::Lan,
            handler: Vec::new(),
            service: Vec::new(),
            http: None,
            dns: None,
            dns_domain: None,
            datacenter: None,
            api: None,
            api_certs: None,
            api_origin: Vec::new(),
            kafka: None,
            kafka_advertise: None,
            kafka_topics: None,
            consul: None,
            consul_token_file: None,
            tags: BTreeMap::new(),
        }
    }
}

/// An invalid configuration. Nothing was started or written.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}; {next}")]
pub struct ConfigError {
    /// The affected setting or file, and what is wrong with it.
    pub message: String,
    /// The suggested fix.
    pub next: String,
}

impl ConfigError {
    /// Creates an error from its subject (`what`), the reason (`why`) and the suggested fix (`next`).
    pub fn new(what: impl fmt::Display, why: impl fmt::Display, next: impl Into<String>) -> Self {
        Self { message: format!("{what} ({why})"), next: next.into() }
    }

    /// Returns the problem description and the suggested fix. The `Display` output contains both.
    #[must_use]
    pub fn what_and_next(&self) -> [String; 2] {
        [self.message.clone(), self.next.clone()]
    }
}

impl From<CertsError> for ConfigError {
    fn from(error: CertsError) -> Self {
        let [message, next] = error.what_and_next();
        Self { message, next }
    }
}

#[cfg(test)]
mod tests;
