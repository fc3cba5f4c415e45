//! The order to run one agent, from a checked configuration and the certificate that it names.

use super::{Config, ConfigError, GossipProfile};
use crate::duration::{DURATION_MAX, written};
use quorate_certs::{CertsError, Identity};
use std::collections::BTreeMap;
use std::io::Write;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tracing::subscriber::NoSubscriber;

/// A complete, checked order to run one agent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AgentOptions {
    /// The name, as in the certificate.
    pub name: String,
    /// The data directory; created if absent.
    pub data: PathBuf,
    /// The UDP address to listen on.
    pub bind: SocketAddr,
    /// `HOST:PORT` at which others reach this agent; `None`: the address a seed sees.
    pub advertise: Option<String>,
    /// `HOST:PORT` of members to join; names are resolved again at each try.
    pub join: Vec<String>,
    /// Found a new cluster if nobody answers.
    pub bootstrap: bool,
    /// Found a new cluster together with so many agents in all; 0 for not.
    pub expect: u32,
    /// The directory with `ca.pem`, `cert.pem` and `key.pem`; read again at SIGHUP.
    pub certs: PathBuf,
    /// Labels that all members see.
    pub tags: BTreeMap<String, String>,
    /// One machine, loopback only.
    pub dev: bool,
    /// Most bytes of one record's value.
    pub record_bytes_max: usize,
    /// How often a leader shows that it lives.
    pub heartbeat: Duration,
    /// Shortest election timeout.
    pub election_timeout_min: Duration,
    /// Longest election timeout.
    pub election_timeout_max: Duration,
    /// How many voters the autopilot grows the cluster to; odd.
    pub voters_target: u32,
    /// Bytes a second that may be read to look for damage; 0 for never.
    pub scrub_bytes_per_second: u64,
    /// Free bytes below which the agent takes no more entries, at most a tenth of its file system; 0 for none.
    pub disk_reserve_bytes: u64,
    /// How gossip paces itself.
    pub gossip_profile: GossipProfile,
}

/// What the server asks of the program around it.
pub struct AgentHooks {
    /// On SIGHUP: read the configuration file again and apply what can change while running (the log level). Answers
    /// what was done, or why nothing was.
    pub reload: Box<dyn Fn() -> Result<String, String> + Send + Sync>,
}

impl Default for AgentHooks {
    /// Nothing can be reloaded.
    fn default() -> Self {
        Self { reload: Box::new(|| Ok("nothing to reload".into())) }
    }
}

impl AgentOptions {
    /// Turns a checked configuration into options: data and certificates must be known, and the name is the
    /// certificate's.
    ///
    /// The options do not hold `http`, `dns`, `service`, `handler` and `feature_level_max`; `Agent::from_config` uses those too. If
    /// one of them is set, a warning names it. The warning goes to `tracing`, or to stderr if the program has no subscriber.
    pub fn resolve(config: &Config) -> Result<Self, ConfigError> {
        let options = Self::resolve_as::<ConfigError>(config)?;
        if let Some(warning) = ignored_fields_warning(config) {
            if tracing::dispatcher::get_default(|dispatch| dispatch.is::<NoSubscriber>()) {
                let _ = writeln!(std::io::stderr(), "warning: {warning}");
            }
            tracing::warn!("{warning}");
        }
        Ok(options)
    }

    /// Refuses durations that would overflow the timers. The fields are public, so they need not come from a checked configuration.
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

    /// The same for who has to know what is wrong with the certificates: some of that passes.
    pub(crate) fn resolve_as<E: From<ConfigError> + From<CertsError>>(config: &Config) -> Result<Self, E> {
        config.check()?;
        let data = config.data.clone().ok_or_else(|| {
            ConfigError::new(
                "--data is missing",
                "an agent needs a data directory",
                "add --data DIR, or --dev to try it out",
            )
        })?;
        let certs = config.certs.clone().ok_or_else(|| {
            let next = "make them with `quorate certs init` and `quorate certs issue agent NAME`, or use --dev";
            ConfigError::new("--certs is missing", "an agent needs a certificate", next)
        })?;
        refuse_neighbour(&certs)?;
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
        if let Some(asked) = &config.name
            && *asked != name
        {
            let why = format!("the certificate in {} has the name {name}", certs.display());
            let next = "omit --name, or use a certificate with that name";
            return Err(ConfigError::new(format!("--name {asked} is not this agent's name"), why, next).into());
        }
        config.refuse_lonely_advertise()?;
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

/// Names the fields that are set in `config` and that [`AgentOptions`] does not hold.
fn ignored_fields_warning(config: &Config) -> Option<String> {
    let fields = [
        ("`http`", config.http.is_some()),
        ("`dns`", config.dns.is_some()),
        ("`service`", !config.service.is_empty()),
        ("`handler`", !config.handler.is_empty()),
        ("`feature_level_max`", config.feature_level_max.is_some()),
    ];
    let set: Vec<&str> = fields.into_iter().filter_map(|(field, is_set)| is_set.then_some(field)).collect();
    (!set.is_empty()).then(|| {
        format!("`AgentOptions::resolve` ignores {} of the configuration; use `Agent::from_config`", set.join(", "))
    })
}

impl Config {
    /// A loopback address means "this machine" to everybody: others would dial themselves.
    pub(super) fn refuse_lonely_advertise(&self) -> Result<(), ConfigError> {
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

/// Refuses what lies beside a directory of identity files: one of the files in it, or the directory of the authority above it.
pub(crate) fn refuse_neighbour(certs: &Path) -> Result<(), ConfigError> {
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

/// Does this `HOST:PORT` surely mean this machine? A name other than `localhost` may mean any.
#[must_use]
pub fn is_loopback(address: &str) -> bool {
    crate::services::is_loopback(address)
}
