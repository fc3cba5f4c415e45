//! `--dev`: runs a local agent without any configuration. Generates the certificate authority, cluster id and identity
//! that an operator would otherwise provide.
//!
//! A dev agent uses only loopback addresses. It never uses the certificate authority of a real cluster.

mod authority;
mod renewal;

use super::output::{CliError, Exit, Ui};
use authority::{authority, certs_error};
use quorate_certs::{AgentName, ClusterId, Identity, Subject, Validity};
use quorate_server::config::{Config, ConfigError, GossipProfile, PORT_DEFAULT, SEEDS_MAX, host_name, is_loopback};
use quorate_server::descriptor::{self, Descriptor};
use quorate_server::server;
use quorate_server::server::dev::{IDENTITY_DIR, has_identity, temporary_dir};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// File in a dev agent's data directory that stores its port.
const PORT_FILE: &str = "dev-port";
/// Polling interval while waiting for the agent named by `--join`.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Interval at which the "waiting for an agent" note is repeated.
const NOTE_INTERVAL: Duration = Duration::from_mins(1);

/// Resources of a dev agent that must live as long as the agent runs.
pub(crate) struct DevHome {
    /// The temporary data directory, which is removed when the agent exits.
    _temporary: Option<TempDir>,
    /// The file that stores the port, if the port was chosen automatically and not by the user.
    pub(crate) port: Option<PathBuf>,
}

/// Rejects the settings that conflict with `--dev`. Writes no file.
pub(super) fn validate(config: &mut Config) -> Result<(), CliError> {
    *config = config.with_addresses()?;
    require_loopback(config)?;
    if config.certs.is_some() {
        let why = "--dev makes its own certificates";
        return Err(ConfigError::new("--certs cannot be used together with --dev", why, "use only one of them").into());
    }
    if config.expect > 0 && config.join.is_empty() {
        let next = "do not use --expect: start one agent with --dev, and the others with --dev --join";
        return Err(ConfigError::new(
            "--expect cannot be used together with --dev",
            "--dev bootstraps a cluster immediately",
            next,
        )
        .into());
    }
    let kept = config.data.as_ref().map(|data| data.join(IDENTITY_DIR));
    if kept.as_deref().is_some_and(|certs| Identity::load_for_renewal(certs).is_ok_and(|it| it.renews_at().is_some())) {
        let why = "its cluster was created with a cluster token or --init";
        return Err(ConfigError::new("--dev cannot be used with this --data", why, "omit --dev").into());
    }
    Ok(())
}

/// Fills in the settings that `--dev` implies, and prints the data directory to stderr.
pub(crate) fn prepare(config: &mut Config, ui: &Ui) -> Result<DevHome, CliError> {
    validate(config)?;
    let kept = config.data.as_ref().map(|data| data.join(IDENTITY_DIR));
    let name = config.name.clone().or_else(|| name_in_identity(kept.as_deref()?)).or_else(host_name);
    let name = name.unwrap_or_else(|| "dev".into());
    let agent = AgentName::new(&name).map_err(|e| certs_error(&e.into()))?;
    let has_identity = kept.as_deref().is_some_and(has_identity);
    // An agent that already has a certificate knows its cluster id from it. Such an agent can restart without waiting
    // for the other agents.
    let joined = match config.join.is_empty() {
        true => None,
        false if has_identity => cluster_at(&config.join)?.ok(),
        false => Some(wait_for_seed(&config.join, &name, ui)?),
    };
    let (data, temporary) = match &config.data {
        Some(data) => (data.clone(), None),
        None => {
            let dir = temporary_dir(&name);
            let dir = dir.map_err(|e| CliError::system("cannot make a temporary directory", &e, "use --data DIR"))?;
            (dir.path().to_owned(), Some(dir))
        }
    };
    let certs = data.join(IDENTITY_DIR);
    let cluster = identity(&certs, agent, joined)?;
    config.name = Some(name.clone());
    config.bootstrap = config.join.is_empty();
    let port = (!config.bind.ip().to_canonical().is_loopback()).then(|| data.join(PORT_FILE));
    let others = if has_identity || joined.is_some() { others(cluster) } else { Vec::new() };
    if let Some(port) = &port {
        // An agent that listens only on `[::1]` is unreachable from 127.0.0.1.
        let is_v6 = !others.is_empty() && others.iter().all(SocketAddr::is_ipv6);
        let host = if is_v6 { Ipv6Addr::LOCALHOST.into() } else { Ipv4Addr::LOCALHOST.into() };
        config.bind = bind(port, host, &config.join);
    }
    if joined.is_some() && !others.is_empty() {
        // Keep only the join addresses that are IP literals of this agent's IP version. A name such as `localhost` may
        // resolve to an IP version that this agent cannot dial. Dropping such names is safe, because the address of a
        // running member is known.
        let is_v6 = config.bind.is_ipv6();
        config.join.retain(|seed| seed.parse().is_ok_and(|seed: SocketAddr| seed.is_ipv6() == is_v6));
    }
    add_seeds(config, &others);
    config.certs = Some(certs);
    config.profile = GossipProfile::Local;
    let kept = if temporary.is_some() { "removed when the agent stops; use --data DIR to keep it" } else { "kept" };
    ui.note(&format!("{name}: a development agent of cluster {cluster}, on loopback only"));
    ui.note(&format!("{name}: data in {} ({kept})", data.display()));
    ui.note(&format!(
        "{name}: try `quorate append hello` and `quorate tail`; more agents: quorate agent --dev --name b --join {}",
        config.join.first().cloned().unwrap_or_else(|| config.bind.to_string())
    ));
    config.data = Some(data);
    Ok(DevHome { _temporary: temporary, port })
}

/// Rejects addresses that are not loopback. An HTTP, DNS, API or Kafka address without a host defaults to loopback.
fn require_loopback(config: &mut Config) -> Result<(), ConfigError> {
    let next = "for more than one machine, make certificates with `quorate certs` and do not use --dev";
    for addr in [&mut config.http, &mut config.dns, &mut config.api, &mut config.kafka, &mut config.consul]
        .into_iter()
        .flatten()
    {
        if addr.ip().is_unspecified() {
            addr.set_ip(Ipv4Addr::LOCALHOST.into());
        }
    }
    let bind = Some(config.bind).filter(|bind| *bind != Config::default().bind);
    for (flag, addr) in [
        ("--bind", bind),
        ("--http", config.http),
        ("--dns", config.dns),
        ("--api", config.api),
        ("--kafka", config.kafka),
        ("--consul", config.consul),
    ] {
        if let Some(addr) = addr.filter(|addr| !addr.ip().to_canonical().is_loopback()) {
            return Err(ConfigError::new(format!("{flag} {addr}"), "--dev listens on loopback only", next));
        }
    }
    let remote = config.advertise.iter().chain(&config.join).find(|address| !is_loopback(address));
    match remote {
        Some(address) => {
            Err(ConfigError::new(format!("{address} is not on this machine"), "--dev works on one machine only", next))
        }
        None => Ok(()),
    }
}

/// Returns the agent name in an existing identity, so that a restarted agent keeps its name.
fn name_in_identity(identity: &Path) -> Option<String> {
    Some(Identity::load(identity).ok()?.subject().name().to_string())
}

/// Chooses the loopback address to bind. The choice is made before the agent starts, so that the address can be
/// printed.
///
/// The first choice is the port that this data directory used last, because peers expect the agent there. The second is
/// the default port, unless a join address uses it. Otherwise the OS assigns a port.
fn bind(port_file: &Path, host: IpAddr, join: &[String]) -> SocketAddr {
    let last_port = std::fs::read_to_string(port_file).ok().and_then(|text| text.trim().parse::<u16>().ok());
    let is_seed_port = |port: u16| join.iter().any(|seed| seed.ends_with(&format!(":{port}")));
    let default_port = Some(PORT_DEFAULT).filter(|port| !is_seed_port(*port));
    choose_port(port_file, host, last_port.into_iter().chain(default_port))
}

/// Picks the first free port of `candidates`, or any free port, and stores it in `port_file`.
fn choose_port(port_file: &Path, host: IpAddr, candidates: impl Iterator<Item = u16>) -> SocketAddr {
    let on = |port| SocketAddr::from((host, port));
    let free = |port| UdpSocket::bind(on(port)).and_then(|socket| socket.local_addr()).ok();
    let chosen = candidates.chain([0]).find_map(free).unwrap_or(on(0));
    // Do not overwrite the port file if another agent is using the data directory. A failed write is harmless: dev
    // agents also find each other through the descriptor files in which local agents publish their addresses.
    if !port_file.parent().is_some_and(server::is_in_use) {
        let _ = std::fs::write(port_file, format!("{}\n", chosen.port()));
    }
    chosen
}

/// Returns `chosen`, or another address if its port has since been taken. Agents that start concurrently may pick the
/// same free port.
pub(crate) fn recheck_bind_addr(port_file: &Path, chosen: SocketAddr) -> SocketAddr {
    let actual = choose_port(port_file, chosen.ip(), std::iter::once(chosen.port()));
    if actual != chosen {
        tracing::info!(
            "another process has taken UDP port {}; more agents join this one with --join {actual}",
            chosen.port()
        );
    }
    actual
}

/// Returns the addresses of the dev agents of `cluster` that run on this machine.
fn others(cluster: ClusterId) -> Vec<SocketAddr> {
    let is_ours = |agent: &Descriptor| agent.dev && agent.cluster.parse().is_ok_and(|id: ClusterId| id == cluster);
    let ours = descriptor::find().alive.into_iter().filter(is_ours);
    ours.filter_map(|agent| agent.addr.parse().ok()).collect()
}

/// Adds the running members to the join addresses, so that the agent finds the cluster even if their ports have
/// changed.
fn add_seeds(config: &mut Config, others: &[SocketAddr]) {
    let capacity = SEEDS_MAX.saturating_sub(config.join.len());
    let more = others.iter().map(SocketAddr::to_string).filter(|addr| !config.join.contains(addr));
    let more = more.take(capacity).collect::<Vec<_>>();
    config.join.extend(more);
}

/// Waits for a dev agent to listen at one of `seeds`, and returns its cluster id. Agents that are started together may
/// come up in any order.
fn wait_for_seed(seeds: &[String], name: &str, ui: &Ui) -> Result<ClusterId, CliError> {
    let mut last_note: Option<(String, Instant)> = None;
    loop {
        let running = match cluster_at(seeds)? {
            Ok(cluster) => return Ok(cluster),
            Err(running) => running,
        };
        if last_note.as_ref().is_none_or(|(last, at)| *last != running || at.elapsed() >= NOTE_INTERVAL) {
            ui.note(&format!(
                "{name}: waiting for an agent with --dev at {} ({running}); start one with `quorate agent --dev`, or omit --join to bootstrap a new cluster",
                seeds.join(", ")
            ));
            last_note = Some((running, Instant::now()));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Returns the cluster id of the dev agent at one of the join addresses `seeds`. The id is read from the descriptor
/// file in which each local agent publishes its connection details. If no dev agent runs at these addresses, the inner
/// error lists the dev agents that are running.
fn cluster_at(seeds: &[String]) -> Result<Result<ClusterId, String>, CliError> {
    let found = descriptor::find();
    let mut problem = None;
    for seed in seeds {
        let addresses: Vec<SocketAddr> =
            quorate_client::resolver::resolve_host(seed).map(Iterator::collect).unwrap_or_default();
        // All dev agents listen on loopback, so `[::1]:7373` and `localhost:7373` also match an agent at
        // 127.0.0.1:7373.
        let is_same = |a: &SocketAddr, b: SocketAddr| {
            *a == b || (a.port() == b.port() && [*a, b].iter().all(|addr| addr.ip().to_canonical().is_loopback()))
        };
        let listens =
            |text: &str| text.parse::<SocketAddr>().is_ok_and(|addr| addresses.iter().any(|seed| is_same(seed, addr)));
        let Some(agent) = found.alive.iter().find(|agent| agent.addr == *seed || listens(&agent.addr)) else {
            continue;
        };
        match agent.cluster.parse() {
            Ok(cluster) if agent.dev => return Ok(Ok(cluster)),
            Ok(_) => {
                problem = Some(format!(
                    "the agent at {seed} was not started with --dev (this user does not have its authority)"
                ));
            }
            Err(_) => {
                problem = Some(format!("the file that describes the agent at {seed} names no cluster (it is damaged)"))
            }
        }
    }
    if let Some(what) = problem {
        let next = "start one with `quorate agent --dev`, or use certificates (`quorate certs`)";
        return Err(CliError::new(Exit::Config, what, next));
    }
    let running: Vec<_> = found.alive.iter().filter(|agent| agent.dev).map(|agent| agent.addr.as_str()).collect();
    Ok(Err(match running.as_slice() {
        [] => "none runs on this machine".to_owned(),
        running => format!("agents run at {}", running.join(", ")),
    }))
}

/// Loads the identity (certificate and key) in `certs`. If there is none, issues one for the cluster `joined`, or for a
/// new cluster if `joined` is `None`. Returns the cluster id.
fn identity(certs: &Path, name: AgentName, joined: Option<ClusterId>) -> Result<ClusterId, CliError> {
    if has_identity(certs) {
        renewal::renew_if_expiring(certs)?;
        let identity = Identity::load(certs).map_err(|e| certs_error(&e))?;
        return match joined {
            Some(cluster) if cluster != identity.cluster() => Err(CliError::new(
                Exit::Config,
                format!(
                    "{} belongs to cluster {} (the agent to join belongs to {cluster})",
                    certs.display(),
                    identity.cluster()
                ),
                "use another --data directory",
            )),
            _ => Ok(identity.cluster()),
        };
    }
    let authority = authority()?;
    let cluster = match joined {
        Some(cluster) => cluster,
        None => ClusterId::random().map_err(|e| certs_error(&e))?,
    };
    let issued = authority.issue(&Subject::agent(cluster, name), Validity::default()).map_err(|e| certs_error(&e))?;
    issued.save(certs).map_err(|e| certs_error(&e))?;
    Ok(cluster)
}
