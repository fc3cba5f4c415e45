//! Serves a TCP port of the gateway, within the limits on connections.
//!
//! At the limit, the oldest connection that has shown no token is evicted. If all have shown one, those that are idle are
//! asked to close.
//!
//! | part | job |
//! |---|---|
//! | `accepted` | TLS, and the close |
//! | `connection` | HTTP/1 and HTTP/2 on one connection |
//! | `activity` | the timeouts of a connection between its requests |
//! | `response` | the bodies of responses, and HTTP/2 streams that stall |
//! | `socket` | peers that accept no bytes, and closing without losing the last response |

mod accepted;
mod activity;
pub(super) mod connection;
mod response;
mod socket;

use super::backend::Authenticated;
use crate::accept::{Acceptor, Eviction};
pub(super) use accepted::Accepted;
#[cfg(feature = "kafka")]
pub(super) use accepted::Handshake;
use accepted::Shared;
pub use accepted::Tls;
use quorate_protocol::limits::READERS_MAX;
use quorate_protocol::log;
pub(super) use socket::Socket;
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::time::timeout;

/// The maximum number of open connections: one for each reader, and further ones for other requests.
pub const CONNECTIONS_MAX: usize = READERS_MAX + 4096;
/// How long a stopping listener waits for the responses in flight.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// A bound port that is not served yet.
#[derive(Debug)]
pub struct Listener {
    socket: TcpListener,
    addr: SocketAddr,
    connections_max: usize,
}

impl Listener {
    /// Binds `addr`. The listener uses at most two more file descriptors than `connections_max`.
    pub fn bind(addr: SocketAddr, connections_max: usize) -> io::Result<Self> {
        let socket = TcpListener::bind(addr)?;
        Ok(Self { addr: socket.local_addr()?, socket, connections_max })
    }

    /// Returns the address that the port is bound to.
    pub fn local_addr(&self) -> SocketAddr {
        self.addr
    }
}

impl Listener {
    /// Runs `serve` for each connection until `stop` is true. Then closes the port, and waits up to two seconds for the
    /// connections to end. `protocol` names the port in the log.
    pub(super) async fn run<F>(
        self,
        protocol: &'static str,
        tls: Option<Tls>,
        mut stop: watch::Receiver<bool>,
        serve: impl Fn(Socket, Accepted) -> F,
    ) where
        F: Future<Output = ()> + Send + 'static,
    {
        let close_idle = Arc::new(Notify::new());
        // Only a token changes a connection's protection, so that of the oldest connection without one ends first.
        let eviction = Eviction {
            compared: 1,
            victims: "the oldest that have shown no token",
            close_idle: Some(Arc::clone(&close_idle)),
        };
        let acceptor = match Acceptor::new(protocol, self.socket, self.connections_max, eviction) {
            Ok(acceptor) => acceptor,
            Err(error) => return log::error!("cannot serve the {protocol} port ({error})"),
        };
        let shared = Arc::new(Shared { protocol, tls, close_idle, stop: stop.clone() });
        let serve = |stream, protection| {
            serve(
                Socket::new(stream),
                Accepted { authenticated: Authenticated(protection), shared: Arc::clone(&shared) },
            )
        };
        let mut open = acceptor.run(async { drop(stop.wait_for(|stop| *stop).await) }, serve).await;
        let _ = timeout(DRAIN_TIMEOUT, async { while open.join_next().await.is_some() {} }).await;
    }
}

/// Serves `router` until `stop` is true.
pub async fn serve(listener: Listener, tls: Option<Tls>, router: axum::Router, stop: watch::Receiver<bool>) {
    listener
        .run("API", tls, stop, |socket, accepted| {
            connection::serve(socket, accepted, router.clone(), connection::HeaderCase::Lower)
        })
        .await;
}
