//! Finds the mistakes in a configuration that would prevent a start, for `quorate agent --check`.

use super::{boot, light};
use crate::config::token::TokenSource;
use crate::config::{AgentOptions, Config, ConfigError, Handler};
use crate::server::access::identity;
use crate::server::data_dir::archive::{IDENTITY, LOG};
use crate::server::error::Error;
use crate::server::process_state::ProcessState;
use crate::server::{blame_owner, checks, data_dir, network};
use quorate_certs::ClusterId;
use quorate_protocol::log;
use quorate_raft::wal::{self, OsDisk};
use quorate_transport::BindError;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::net::{SocketAddr, UdpSocket};
use std::path::Path;
use std::sync::Arc;

/// Validates `config` and the files that it names, and logs warnings. It writes nothing, takes no lock and binds none of
/// the configured ports, so the agent may be running.
pub fn check(config: &Config, token: &Arc<TokenSource>) -> Result<(), Error> {
    let mut config = config.with_addresses().map_err(Error::NoAddress)?;
    if let Some(data) = &config.data {
        check_readable(data).map_err(|error| blame_owner(error, data))?;
    }
    let prepared = if config.dev { None } else { identity::preview(config.clone(), token)? };
    let options = prepared.as_ref().map(AgentOptions::resolve::<Error>).transpose()?;
    let identity = options.map(|options| boot::load_identity(&options, None)).transpose()?;
    if let (Some(data), Some(identity)) = (&config.data, &identity) {
        check_cluster(data, identity.cluster())?;
    }
    config.reject_loopback_advertise()?;
    network::resolve_advertised(config.advertise.as_deref())?;
    config.light |= ProcessState::new(&config, token).has_light_token();
    config.refuse_missing_features()?;
    if let Some(data) = &config.data {
        light::check(data, &config)?;
    }
    #[cfg(feature = "gateway")]
    crate::server::api::ApiPorts::validate(&config, identity.as_deref(), &mut None)?;
    check_ports(&config)?;
    for warning in config.handler.iter().flat_map(Handler::warnings).chain(checks::unusable_ca_files(&config.service)) {
        log::warn!("{warning}");
    }
    #[cfg(unix)]
    if let Some(owner) = config.data.as_deref().and_then(data_dir::ownership::owner_if_root) {
        log::warn!(
            "root can read files that the agent cannot; run this check as user {owner}, who owns the data directory"
        );
    }
    if let Some(data) = config.data.as_ref().filter(|data| !data.join(LOG).exists()) {
        log::warn!("{} has no log, so the agent would start as a new member", data.display());
    }
    Ok(())
}

/// Fails if this user cannot read the data directory, its log or its certificate, for example after root has run the agent.
fn check_readable(data: &Path) -> Result<(), Error> {
    let folders = [data.join(LOG), data.join(IDENTITY)];
    let files = folders.iter().flat_map(fs::read_dir).flatten().flatten().map(|entry| entry.path());
    let listed = [data.to_owned()].into_iter().chain(folders.clone()).map(|path| (fs::read_dir(&path).err(), path));
    for (error, path) in listed.chain(files.map(|path| (File::open(&path).err(), path))) {
        if let Some(source) = error.filter(|error| error.kind() != ErrorKind::NotFound) {
            return Err(Error::Data { action: "open", path, source });
        }
    }
    Ok(())
}

/// Fails if `data` has the log of another cluster. A damaged log is left to `doctor`.
fn check_cluster(data: &Path, cluster: ClusterId) -> Result<(), Error> {
    let path = data.join(LOG);
    let meta = OsDisk::open_to_look(&path).ok().and_then(|disk| wal::peek(&disk).ok());
    meta.map_or(Ok(()), |meta| data_dir::refuse_other_cluster(path, &meta, cluster))
}

/// Fails if an address is not one of this machine, or if two settings need the same port.
fn check_ports(config: &Config) -> Result<(), Error> {
    let bind = config.bind;
    if unavailable(bind).is_some() {
        return Err(BindError::NotOurs { addr: bind }.into());
    }
    let endpoints = [("--http", config.http), ("--dns", config.dns)];
    let mut tcp: Vec<_> = endpoints.into_iter().filter_map(|(flag, addr)| Some((flag, addr?))).collect();
    tcp.extend(config.gateway_ports().into_iter().map(|(port, addr)| (port.flag, addr)));
    for (index, &(flag, addr)) in tcp.iter().enumerate() {
        if let Some(source) = unavailable(addr) {
            return Err(Error::Listen { flag, addr, source });
        }
        let udp = (flag == "--dns").then_some(("--bind", bind));
        let mut others = tcp[..index].iter().copied().chain(udp);
        if let Some((other, _)) = others.find(|(_, other)| covers(addr, *other) || covers(*other, addr)) {
            let why = format!("{other} has the same port");
            return Err(ConfigError::new(format!("{flag} {addr}"), why, "choose another port").into());
        }
    }
    Ok(())
}

/// Returns whether a socket at `a` also occupies `b`.
fn covers(a: SocketAddr, b: SocketAddr) -> bool {
    let has_host = a.ip() == b.ip() || a.ip().is_unspecified() && (a.is_ipv6() || b.is_ipv4());
    has_host && a.port() == b.port() && a.port() != 0
}

/// Returns the system's error if this machine does not have the IP address of `addr`.
fn unavailable(mut addr: SocketAddr) -> Option<io::Error> {
    addr.set_port(0);
    UdpSocket::bind(addr)
        .err()
        .filter(|error| error.kind() == ErrorKind::AddrNotAvailable && !addr.ip().is_unspecified())
}
