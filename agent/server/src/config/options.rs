//! The options for running an agent, derived from a validated configuration and the agent's certificate.

use super::interface::Selector;
use super::{Config, ConfigError};
use quorate_certs::{CertsError, Identity};
use quorate_protocol::address::join_address;
use quorate_protocol::limits::NAME_BYTES_MAX;
use std::path::{Path, PathBuf};

/// The complete, validated options for running an agent.
#[derive(Clone, Debug)]
pub struct AgentOptions {
    /// The agent's name, taken from its certificate.
    pub name: String,
    /// The data directory; created if absent.
    pub data: PathBuf,
    /// The directory with `ca.pem`, `cert.pem` and `key.pem`. It is reloaded on SIGHUP.
    pub certs: PathBuf,
    /// The other settings, with addresses in place of interfaces and subnets.
    pub config: Config,
}

impl AgentOptions {
    /// Validates `config`, which must name the data and certificate directories. The caller chooses the error type, so
    /// that it can recognize certificate errors, some of which are temporary.
    pub fn resolve<E: From<ConfigError> + From<CertsError>>(config: &Config) -> Result<Self, E> {
        config.check()?;
        let config = config.with_addresses()?;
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
        Ok(Self { name, data, certs, config })
    }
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
