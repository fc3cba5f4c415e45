//! Finds the mistakes in a configuration that would prevent a start, for `quorate agent --check`.

use super::boot;
use crate::config::token::TokenSource;
use crate::config::{AgentOptions, Config, ConfigError, Handler};
use crate::server::access::identity;
use crate::server::data_dir::archive::LOG;
use crate::server::error::Error;
use crate::server::extras::Extras;
use crate::server::network;
use quorate_protocol::log;
use quorate_transport::BindError;
use std::io::{self, ErrorKind};
use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;

/// Validates `config` and the files that it names, and logs warnings. It writes nothing, takes no lock and binds none of
/// the configured ports, so the agent may be running.
#[cfg_attr(not(feature = "gateway"), expect(unused_variables, reason = "only the gateway needs the identity"))]
pub fn check(config: &Config, token: &Arc<TokenSource>) -> Result<(), Error> {
    if let Some(data) = &config.data
        && let Err(source) = std::fs::read_dir(data)
        && source.kind() != ErrorKind::NotFound
    {
        return Err(Error::Data { action: "open", path: data.clone(), source });
    }
    let prepared = if config.dev { None } else { identity::preview(config.clone(), token)? };
    let options = prepared.as_ref().map(AgentOptions::resolve_as::<Error>).transpose()?;
    let identity = options.map(|options| boot::load_identity(&options, None)).transpose()?;
    config.reject_loopback_advertise()?;
    network::resolve_advertised(config.advertise.as_deref())?;
    let extras = Extras::from_config(config, token);
    extras.refuse_missing_features()?;
    #[cfg(feature = "gateway")]
    crate::server::api::ApiPorts::validate(&extras, config.dev, identity.as_deref(), &mut None)?;
    check_ports(config.bind, &extras)?;
    for warning in config.handler.iter().flat_map(Handler::warnings) {
        log::warn!("{warning}");
    }
    if let Some(data) = config.data.as_ref().filter(|data| !data.join(LOG).exists()) {
        log::warn!("{} has no log, so the agent would start as a new member", data.display());
    }
    Ok(())
}

/// Fails if an address is not one of this machine, or if two settings need the same port.
fn check_ports(bind: SocketAddr, extras: &Extras) -> Result<(), Error> {
    if unavailable(bind).is_some() {
        return Err(BindError::NotOurs { addr: bind }.into());
    }
    let endpoints = [("--http", extras.http), ("--dns", extras.dns)];
    let mut tcp: Vec<_> = endpoints.into_iter().filter_map(|(flag, addr)| Some((flag, addr?))).collect();
    tcp.extend(extras.gateway_ports().into_iter().map(|(port, addr)| (port.flag, addr)));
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
