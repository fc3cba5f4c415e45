//! The HTTP (metrics, health) and DNS endpoints. They run on their own thread, so that they never delay a heartbeat.

mod coalesced;
mod connections;
mod dns;
pub(super) mod health;
mod http;
mod metrics;

use super::error::Error;
use super::rpc::context::{Context, stopped};
use crate::config::{self, Config, ConfigError};
use quorate_protocol::log;
use std::io;
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::thread;

/// The sockets of the HTTP and DNS endpoints, bound early during startup.
#[derive(Debug)]
pub(super) struct EndpointSockets {
    http: Option<TcpListener>,
    dns: Option<(UdpSocket, TcpListener)>,
    dns_domain: Option<String>,
    datacenter: String,
}

impl EndpointSockets {
    pub(super) fn bind(config: &Config) -> Result<Self, Error> {
        let listen_error = |flag, addr| move |source| Error::Listen { flag, addr, source };
        let http = config.http.map(|addr| listen(addr).map_err(listen_error("--http", addr))).transpose()?;
        let dns = config.dns.map(|addr| bind_udp_and_tcp(addr).map_err(listen_error("--dns", addr))).transpose()?;
        let dns_domain = config.dns_domain.as_deref().map(config::api::dns_domain).transpose();
        let dns_domain = dns_domain.map_err(|why| ConfigError::new("--dns-domain", why, "correct it"))?;
        if dns_domain.is_some() && dns.is_none() {
            log::warn!("--dns-domain has no effect without --dns");
        }
        Ok(Self { http, dns, dns_domain, datacenter: config.datacenter_name()? })
    }

    pub(super) fn http(&self) -> Option<SocketAddr> {
        self.http.as_ref()?.local_addr().ok()
    }

    pub(super) fn dns(&self) -> Option<SocketAddr> {
        self.dns.as_ref()?.0.local_addr().ok()
    }

    /// Spawns the thread that serves the endpoints until the agent stops.
    pub(super) fn serve(self, context: Context) -> io::Result<thread::JoinHandle<()>> {
        if let Some(addr) = self.http() {
            log::info!(%addr, "metrics and health are served at http://{addr}");
        }
        if let Some(addr) = self.dns() {
            log::info!(%addr, "DNS queries for services are answered at {addr}");
        }
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let body = move || {
            let mut stop = context.stop.clone();
            runtime.block_on(async {
                if let Some(listener) = self.http {
                    tokio::spawn(http::serve(listener, context.clone()));
                }
                if let Some(sockets) = self.dns {
                    tokio::spawn(dns::serve(sockets, context.clone(), self.dns_domain, self.datacenter));
                }
                stopped(&mut stop).await;
            });
            // Don't wait for a DNS lookup that is blocked on an unresponsive name server.
            runtime.shutdown_background();
        };
        thread::Builder::new().name("endpoints".into()).spawn(body)
    }
}

fn listen(addr: SocketAddr) -> io::Result<TcpListener> {
    let listener = TcpListener::bind(addr)?;
    listener.set_nonblocking(true)?;
    Ok(listener)
}

/// Binds the same port for UDP and TCP, as DNS requires. With port 0 it retries, because the TCP port that the OS picks
/// may be in use for UDP.
fn bind_udp_and_tcp(addr: SocketAddr) -> io::Result<(UdpSocket, TcpListener)> {
    let mut tries = if addr.port() == 0 { 16 } else { 1 };
    loop {
        let listener = listen(addr)?;
        match UdpSocket::bind(listener.local_addr()?) {
            Ok(socket) => {
                socket.set_nonblocking(true)?;
                return Ok((socket, listener));
            }
            Err(error) if tries == 1 => return Err(error),
            Err(_) => tries -= 1,
        }
    }
}
