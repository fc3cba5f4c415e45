//! The options for running an agent, derived from a validated configuration and the agent's certificate.

use super::interface::Selector;
use super::{Config, ConfigError, GossipProfile};
use quorate_certs::{CertsError, Identity};
use quorate_protocol::address::join_address;
use quorate_protocol::duration::{DURATION_MAX, written};
use quorate_protocol::limits::NAME_BYTES_MAX;
use quorate_protocol::log;
use quorate_protocol::topics::SHARD_REPLICAS_MAX_DEFAULT;
use std::collections::BTreeMap;
use std::io::Write;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tracing::subscriber::NoSubscriber;

/// The complete, validated options for running an agent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AgentOptions {
    /// The agent's name, taken from its certificate.
    pub name: String,
    /// The data directory; created if absent.
    pub data: PathBuf,
    /// The UDP address to listen on.
    pub bind: SocketAddr,
    /// The `HOST:PORT` at which other agents reach this one. If `None`, the agent uses the address at which a seed sees
    /// it. A seed is a member listed in `join`.
    pub advertise: Option<String>,
    /// Seed addresses (`HOST:PORT` or `srv:NAME`) of members to join. Names are resolved again on every attempt.
    pub join: Vec<String>,
    /// Whether to bootstrap a new cluster if no seed responds.
    pub bootstrap: bool,
    /// The total number of agents that bootstrap a new cluster together. 0 disables this joint bootstrap.
    pub expect: u32,
    /// The directory with `ca.pem`, `cert.pem` and `key.pem`. It is reloaded on SIGHUP.
    pub certs: PathBuf,
    /// Key-value labels that are visible to all members.
    pub tags: BTreeMap<String, String>,
    /// Development mode: a single machine, loopback only.
    pub dev: bool,
    /// Maximum size of a record's value, in bytes.
    pub record_bytes_max: usize,
    /// The leader's heartbeat interval.
    pub heartbeat: Duration,
    /// Shortest election timeout.
    pub election_timeout_min: Duration,
    /// Longest election timeout.
    pub election_timeout_max: Duration,
    /// The number of voters that the leader automatically grows the cluster to. Must be odd.
    pub voters_target: u32,
    /// The rate at which the log is reread in the background to detect corruption, in bytes per second. 0 disables this
    /// check.
    pub scrub_bytes_per_second: u64,
    /// The agent stops accepting log entries when free disk space falls below this number of bytes. The value is capped
    /// at a tenth of the file system's size. 0 disables the check.
    pub disk_reserve_bytes: u64,
    /// The gossip timing preset.
    pub gossip_profile: GossipProfile,
}

/// Callbacks from the server into the program that embeds it.
pub struct AgentHooks {
    /// Called on SIGHUP and `quorate reload` to reread the configuration file and apply the settings that can change at run time (the log
    /// level). Returns a description of what changed, or of why the reload failed.
    pub reload: Box<dyn Fn() -> Result<String, String> + Send + Sync>,
}

impl Default for AgentHooks {
    /// Returns hooks whose reload does nothing.
    fn default() -> Self {
        Self { reload: Box::new(|| Ok("nothing to reload".into())) }
    }
}

impl AgentOptions {
    /// Builds the options from a configuration. The data and certificate directories must be set, and the name is taken
    /// from the certificate. An interface or a subnet is replaced by its present address.
    ///
    /// The options do not include `http`, `dns`, `api`, `service`, `handler`, `light`, `feature_level_max` and
    /// `shard_replicas_max`; use `Agent::from_config`
    /// to apply those too. If one of them is set, a warning is logged through `tracing`, or to stderr if the program
    /// has no subscriber.
    pub fn resolve(config: &Config) -> Result<Self, ConfigError> {
        let options = Self::resolve_as::<ConfigError>(config)?;
        if let Some(warning) = ignored_fields_warning(config) {
            if tracing::dispatcher::get_default(|dispatch| dispatch.is::<NoSubscriber>()) {
                let _ = writeln!(std::io::stderr(), "warning: {warning}");
            }
            log::warn!("{warning}");
        }
        Ok(options)
    }

    /// Rejects durations that would overflow the timers. The fields are public, so their values may not have been
    /// validated.
    pub(crate) fn check_timing(&self) -> Result<(), ConfigError> {
        let durations = [
            ("heartbeat", self.heartbeat),
            ("election_timeout_min", self.election_timeout_min),
            ("election_timeout_max", self.election_timeout_max),
        ];
        durations.into_iter().find(|(_, duration)| *duration > DURATION_MAX).map_or(Ok(()), |(field, _)| {
            let why = format!("it is longer than {}", written(DURATION_MAX));
            Err(ConfigError::new(format!("`{field}` of the agent's options"), why, "choose a shorter time"))
        })
    }

    /// Like [`resolve`](Self::resolve), but generic over the error type, so that the caller can recognize certificate
    /// errors, some of which are temporary.
    #[doc(hidden)]
    pub fn resolve_as<E: From<ConfigError> + From<CertsError>>(config: &Config) -> Result<Self, E> {
        config.check()?;
        let config = &config.with_addresses()?;
        let data = config.data.clone().ok_or_else(|| {
            ConfigError::new(
                "--data is missing",
                "an agent needs a data directory",
                "add --data DIR, or --dev to try it out",
            )
        })?;
        let certs = config.certs.clone().ok_or_else(|| {
            let next = "for a new cluster, use --expect N and a token from `quorate token generate`, or --init; use QUORATE_TOKEN and --join to join one, or --dev; or make them with `quorate certs init` and `quorate certs issue agent NAME`";
            ConfigError::new("--certs is missing", "an agent needs a certificate", next)
        })?;
        reject_wrong_certs_path(&certs)?;
        let identity = Identity::load(&certs)?;
        if !identity.subject().is_agent() {
            let why = format!("it belongs to {}", identity.subject());
            let next = "issue a certificate for an agent with `quorate certs issue agent NAME`";
            return Err(ConfigError::new(
                format!("the certificate in {} cannot be used by an agent", certs.display()),
                why,
                next,
            )
            .into());
        }
        let name = identity.subject().name().as_str().to_owned();
        if let Some(configured) = &config.name
            && *configured != name
        {
            let why = format!("the certificate in {} has the name {name}", certs.display());
            let next = "omit --name, or use a certificate with that name";
            return Err(ConfigError::new(format!("--name {configured} is not this agent's name"), why, next).into());
        }
        config.reject_loopback_advertise()?;
        Ok(Self {
            name,
            data,
            bind: config.bind,
            advertise: config.advertise.clone(),
            join: config.join.clone(),
            bootstrap: config.bootstrap,
            expect: config.expect,
            certs,
            tags: config.tags.clone(),
            dev: config.dev,
            record_bytes_max: config.record_bytes_max,
            heartbeat: Duration::from_millis(config.heartbeat_ms),
            election_timeout_min: Duration::from_millis(config.election_timeout_ms_min),
            election_timeout_max: Duration::from_millis(config.election_timeout_ms_max),
            voters_target: config.voters_target,
            scrub_bytes_per_second: u64::from(config.scrub_mib_per_second) << 20,
            disk_reserve_bytes: config.disk_reserve_bytes,
            gossip_profile: config.profile,
        })
    }
}

/// Returns a warning that lists the fields that are set in `config` but not included in [`AgentOptions`].
fn ignored_fields_warning(config: &Config) -> Option<String> {
    let fields = [
        ("`token_file`", config.token_file.is_some()),
        ("`light`", config.light),
        ("`http`", config.http.is_some()),
        ("`dns`", config.dns.is_some()),
        ("`api`", config.api.is_some()),
        ("`kafka`", config.kafka.is_some()),
        ("`kafka_topics`", config.kafka_topics.is_some()),
        ("`service`", !config.service.is_empty()),
        ("`handler`", !config.handler.is_empty()),
        ("`feature_level_max`", config.feature_level_max.is_some()),
        ("`shard_replicas_max`", config.shard_replicas_max != SHARD_REPLICAS_MAX_DEFAULT),
    ];
    let set: Vec<&str> = fields.into_iter().filter_map(|(field, is_set)| is_set.then_some(field)).collect();
    (!set.is_empty()).then(|| {
        format!("`AgentOptions::resolve` ignores {} of the configuration; use `Agent::from_config`", set.join(", "))
    })
}

impl Config {
    /// Returns this valid configuration with the present addresses in place of interfaces and subnets, and with the
    /// default port in `join`. Fails if this machine has no such address yet.
    #[doc(hidden)]
    pub fn with_addresses(&self) -> Result<Self, ConfigError> {
        let select = |flag: &str, text: &str, bind, next: &str| {
            let found = Selector::parse(text).and_then(|selector| selector.addresses(bind));
            found
                .map(|addrs| addrs[0])
                .map_err(|why| ConfigError::new(format!("{flag} {text} has no address"), why, next))
        };
        let mut config = self.clone();
        if let Some(text) = config.bind_interface.take() {
            let next = "if the network is up, give an interface, a subnet or an IP address of this machine";
            config.bind = select("--bind", &text, config.bind, next)?;
        }
        if let Some(text) = config.advertise_interface.take() {
            let next = "if the network is up, give an interface or a subnet of this machine, or HOST:PORT";
            config.advertise = Some(select("--advertise", &text, config.bind, next)?.to_string());
        }
        config.join = config.join.into_iter().map(|seed| join_address(&seed).unwrap_or(seed)).collect();
        Ok(config)
    }

    /// Rejects a loopback address for this agent if one of the `join` addresses is remote. Remote agents that dialled
    /// the loopback address would connect to their own machine.
    pub(crate) fn reject_loopback_advertise(&self) -> Result<(), ConfigError> {
        let remote = self.join.iter().find(|seed| !is_loopback(seed));
        let own = match &self.advertise {
            Some(address) => is_loopback(address).then(|| ("--advertise", address.clone())),
            None => self.bind.ip().is_loopback().then(|| ("--bind", self.bind.to_string())),
        };
        match (own, remote) {
            (Some((flag, own)), Some(seed)) => Err(ConfigError::new(
                format!("{flag} {own} cannot be reached from {seed}"),
                "a loopback address can only be reached from the same machine",
                "use an address of this machine that other machines can reach",
            )),
            _ => Ok(()),
        }
    }
}

/// Rejects two common mistakes in `--certs`: the path of a file inside the certificate directory, and the path of the
/// CA directory above it.
pub fn reject_wrong_certs_path(certs: &Path) -> Result<(), ConfigError> {
    if certs.join("ca.key").exists() && !certs.join("cert.pem").exists() {
        let what = format!("--certs {} is the directory of the authority", certs.display());
        let next = format!("use the directory of an agent or client in it: --certs {}", certs.join("NAME").display());
        return Err(ConfigError::new(what, "it contains no certificate of an agent or client", next));
    }
    if !certs.is_file() {
        return Ok(());
    }
    let dir = certs.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let why = "--certs needs the directory that contains ca.pem, cert.pem and key.pem";
    Err(ConfigError::new(
        format!("--certs {} is a file", certs.display()),
        why,
        format!("use --certs {}", dir.display()),
    ))
}

/// Returns the default name of an agent on this machine, if the machine's name gives one.
pub fn host_name() -> Option<String> {
    #[cfg(unix)]
    let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
    #[cfg(not(unix))]
    let host = std::env::var("COMPUTERNAME").unwrap_or_default();
    name_of_host(&host)
}

/// Returns the first label of `host` in lower case, with hyphens in place of other punctuation: `Web_01` gives `web-01`.
/// A name in another script gives none, because many such hosts would get the same one.
pub(super) fn name_of_host(host: &str) -> Option<String> {
    let label = host.split('.').next().filter(|label| label.is_ascii() && *label != "(none)")?;
    let name = label.to_ascii_lowercase().replace(|c: char| !c.is_ascii_alphanumeric(), "-");
    let name = name.trim_matches('-');
    (1..=NAME_BYTES_MAX).contains(&name.len()).then(|| name.to_owned())
}

/// Returns whether this `HOST:PORT` is certain to refer to the local machine. Names other than `localhost` are not
/// resolved and yield `false`.
#[must_use]
pub fn is_loopback(address: &str) -> bool {
    quorate_protocol::services::is_loopback(address)
}
