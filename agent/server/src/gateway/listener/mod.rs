//! Serves a router on a TCP port, within the limits on connections.
//!
//! | part | job |
//! |---|---|
//! | `table` | the open connections, and which one is evicted at the limit |
//! | `connection` | TLS, HTTP/1 and HTTP/2 on one connection |
//! | `activity` | the timeouts of a connection between its requests |
//! | `response` | the bodies of responses, and HTTP/2 streams that stall |
//! | `socket` | peers that accept no bytes, and closing without losing the last response |

mod activity;
mod connection;
mod response;
mod socket;
mod table;

use super::backend::Authenticated;
use crate::accept::AcceptQueue;
use connection::Shared;
pub(crate) use connection::Tls;
use quorate_protocol::log;
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::time::Duration;
use table::Table;
use tokio::sync::{Notify, watch};
use tokio::time::timeout;

/// The maximum number of open connections.
pub(crate) const CONNECTIONS_MAX: usize = 4096;
/// How long a stopping listener waits for the responses in flight.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// A bound port that is not served yet.
#[derive(Debug)]
pub struct Listener {
    socket: TcpListener,
    addr: SocketAddr,
    connections_max: usize,
}

#[doc(hidden)]
impl Listener {
    /// Binds `addr`. The listener uses at most two more file descriptors than `connections_max`.
    pub fn bind(addr: SocketAddr, connections_max: usize) -> io::Result<Self> {
        let socket = TcpListener::bind(addr)?;
        Ok(Self { addr: socket.local_addr()?, socket, connections_max })
    }

    pub fn local_addr(&self) -> SocketAddr {
        self.addr
    }
}

/// Serves `router` until `stop` is true. Then closes the port, and waits up to two seconds for the responses in flight.
pub async fn serve(listener: Listener, tls: Option<Tls>, router: axum::Router, mut stop: watch::Receiver<bool>) {
    let mut queue = match AcceptQueue::new("API", listener.socket) {
        Ok(queue) => queue,
        Err(error) => return log::error!("cannot serve the HTTP API ({error})"),
    };
    let close_idle = Arc::new(Notify::new());
    let mut table = Table::new(listener.connections_max, Arc::clone(&close_idle));
    let shared = Arc::new(Shared { tls, router, close_idle, stop: stop.clone() });
    let accept = async {
        loop {
            let stream = queue.next().await;
            table.wait_for_capacity(&mut queue).await;
            let authenticated = Authenticated::default();
            let connection = connection::serve(stream, authenticated.clone(), Arc::clone(&shared));
            table.spawn(connection, authenticated, queue.protected_until());
        }
    };
    tokio::select! {
        () = accept => {}
        _ = stop.wait_for(|stop| *stop) => {}
    }
    drop(queue);
    let _ = timeout(DRAIN_TIMEOUT, table.wait_until_empty()).await;
}
