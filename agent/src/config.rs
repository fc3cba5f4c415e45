//! What an agent is told: the keys of `config.toml` and their defaults.
//!
//! It never reads the environment or the command line, and never repairs a value: what is out of bounds is refused
//! with file, line, reason and next step.

pub(crate) mod addresses;
mod bounds;
mod file;
mod handlers;
mod misread;
mod options;
pub(crate) mod paths;
mod services;
#[cfg(feature = "cli")]
pub(crate) mod tags;
mod text;

pub use addresses::host_and_port;
pub use handlers::{Handler, HandlerFormat};
#[cfg(feature = "cli")]
pub(crate) use options::refuse_neighbour;
pub use options::{AgentHooks, AgentOptions, is_loopback};
#[cfg(feature = "cli")]
pub(crate) use services::split_service;
pub use services::{Check, CheckedService};

use crate::limits;
use quorate_certs::CertsError;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;

/// The UDP port of an agent unless said otherwise.
pub const PORT_DEFAULT: u16 = 7373;
/// Most bytes of a configuration file.
pub const CONFIG_BYTES_MAX: u64 = 1 << 20;
/// Most seeds in `join`.
pub const SEEDS_MAX: usize = 64;
/// Most voters that `voters_target` may ask for; more cost every append a wider quorum.
pub const VOTERS_TARGET_MAX: u32 = 7;
/// Read to look for damage, in MiB a second: a log of 100 GiB in seven minutes, a fraction of what any disk can, and less
/// while writes suffer.
const SCRUB_MIB_PER_SECOND_DEFAULT: u32 = 256;
/// Faster than any disk today.
const SCRUB_MIB_PER_SECOND_MAX: u32 = 4096;
/// Most bytes that `disk_reserve_bytes` may keep free: a TiB. A tenth of the file system is never exceeded anyway.
pub const DISK_RESERVE_BYTES_MAX: u64 = 1 << 40;
/// Bounds of `heartbeat_ms`.
pub const HEARTBEAT_MS: std::ops::RangeInclusive<u64> = 5..=5_000;
/// The longest election timeout, in milliseconds.
pub const ELECTION_TIMEOUT_MS_MAX: u64 = 60_000;
/// An election timeout holds at least this many heartbeats, so that one lost packet deposes nobody.
pub const HEARTBEATS_PER_ELECTION_MIN: u64 = 3;

/// How gossip paces itself: for one machine, one site or several sites.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum GossipProfile {
    /// All agents on one machine: fast probes.
    Local,
    /// One site.
    #[default]
    Lan,
    /// Several sites: slow and patient.
    Wan,
}

/// How log lines are written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    /// For people.
    #[default]
    Text,
    /// One JSON object a line.
    Json,
}

/// The keys of `config.toml`. A key that is absent has its default.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// The agent's name; by default the one in its certificate, and never another.
    pub name: Option<String>,
    /// The data directory. Required, except with `dev`.
    pub data: Option<PathBuf>,
    /// The UDP address to listen on.
    #[serde(deserialize_with = "addresses::socket_of_file")]
    pub bind: SocketAddr,
    /// `HOST:PORT` at which others reach this agent; by default the address a seed saw.
    pub advertise: Option<String>,
    /// `HOST:PORT` of members to join.
    #[serde(deserialize_with = "addresses::of_file")]
    pub join: Vec<String>,
    /// Found a new cluster if nobody answers; ignored on a directory that holds a log.
    pub bootstrap: bool,
    /// Found a new cluster together with so many agents in all, all told the same; 0 for not. Ignored on a directory that
    /// holds a log.
    pub expect: u32,
    /// The directory with `ca.pem`, `cert.pem` and `key.pem`.
    pub certs: Option<PathBuf>,
    /// A log filter: `info`, or e.g. `info,quorate::server=debug`.
    pub log: String,
    /// How log lines are written.
    #[serde(deserialize_with = "file::in_any_case")]
    pub log_format: LogFormat,
    /// One machine, loopback only, certificates made on the spot.
    pub dev: bool,
    /// Most bytes of one record's value.
    pub record_bytes_max: usize,
    /// How often a leader shows that it lives, in milliseconds.
    pub heartbeat_ms: u64,
    /// Shortest election timeout, in milliseconds.
    pub election_timeout_ms_min: u64,
    /// Longest election timeout, in milliseconds.
    pub election_timeout_ms_max: u64,
    /// How many voters the autopilot grows the cluster to; odd.
    pub voters_target: u32,
    /// How fast the log is read to look for damage, in MiB a second; 0 for never.
    pub scrub_mib_per_second: u32,
    /// Free bytes below which the agent takes no more entries; 0 for none.
    pub disk_reserve_bytes: u64,
    /// The highest feature level that this agent claims to support; by default all that its program does. While one agent holds it
    /// down, all can go back to the program before.
    pub feature_level_max: Option<u32>,
    /// How gossip paces itself. Members need not agree on it: each judges the others by its own patience.
    #[serde(alias = "gossip_profile", deserialize_with = "file::in_any_case")]
    pub profile: GossipProfile,
    /// Commands that run when something happens.
    pub handler: Vec<Handler>,
    /// Services beside this agent, which it checks and tells of.
    pub service: Vec<CheckedService>,
    /// Where it serves metrics and its health over HTTP; nowhere by default.
    #[serde(deserialize_with = "addresses::socket_or_none")]
    pub http: Option<SocketAddr>,
    /// Where it answers DNS queries for services; nowhere by default.
    #[serde(deserialize_with = "addresses::socket_or_none")]
    pub dns: Option<SocketAddr>,
    /// Labels that all members see.
    pub tags: BTreeMap<String, String>,
}

/// What `profile` was called when it had no flag; still read.
const PROFILE_FORMERLY: &str = "gossip_profile";

/// All keys, as they are written in the file; a test keeps this list equal to the struct.
const KEYS: [&str; 25] = [
    "name",
    "data",
    "bind",
    "advertise",
    "join",
    "bootstrap",
    "expect",
    "certs",
    "log",
    "log_format",
    "dev",
    "record_bytes_max",
    "heartbeat_ms",
    "election_timeout_ms_min",
    "election_timeout_ms_max",
    "voters_target",
    "scrub_mib_per_second",
    "disk_reserve_bytes",
    "feature_level_max",
    "profile",
    "handler",
    "service",
    "http",
    "dns",
    "tags",
];

impl Default for Config {
    fn default() -> Self {
        Self {
            name: None,
            data: None,
            bind: SocketAddr::from((std::net::Ipv6Addr::UNSPECIFIED, PORT_DEFAULT)),
            advertise: None,
            join: Vec::new(),
            bootstrap: false,
            expect: 0,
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
            profile: GossipProfile::Lan,
            handler: Vec::new(),
            service: Vec::new(),
            http: None,
            dns: None,
            tags: BTreeMap::new(),
        }
    }
}

/// A configuration that cannot be used. Nothing was started or written.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}; {next}")]
pub struct ConfigError {
    /// Which thing, and what is wrong with it.
    pub message: String,
    /// What to do.
    pub next: String,
}

impl ConfigError {
    /// An error about `what`.
    pub fn new(what: impl fmt::Display, why: impl fmt::Display, next: impl Into<String>) -> Self {
        Self { message: format!("{what} ({why})"), next: next.into() }
    }

    /// What went wrong, and what to do next. The text of the error is both.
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
