//! The authoritative DNS server for the zone `quorate.`, over UDP and TCP.
//!
//! `message` holds the rules of the protocol, `zone` the names and their records, and `directory` the data behind them.

mod directory;
mod hosts;
mod message;
mod udp;
mod zone;

use self::directory::Directory;
use self::message::Transport;
use super::connections::{self, EVICTION};
use crate::server::rpc::context::Context;
use quorate_gateway::accept::{self, Acceptor, EvictionGuard};
use quorate_protocol::log;
use std::future::pending;
use std::io;
use std::net::{TcpListener, UdpSocket};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::yield_now;
use tokio::time::timeout;

/// Maximum number of open TCP connections. Together with HTTP connections and host lookups, they use fewer than 256
/// file descriptors.
const CONNECTIONS_MAX: usize = 64;
/// Timeout for one query and its response on a TCP connection, including the wait for the query.
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(5);

/// Answers queries until the agent stops.
pub(super) async fn serve(
    (socket, listener): (UdpSocket, TcpListener),
    context: Context,
    domain: Option<String>,
    datacenter: String,
) {
    let limit = connections::scaled_to_file_limit(CONNECTIONS_MAX);
    let (socket, acceptor) = match (udp::Socket::new(socket), Acceptor::new("DNS", listener, limit, EVICTION)) {
        (Ok(socket), Ok(acceptor)) => (socket, acceptor),
        (Err(error), _) | (_, Err(error)) => return log::error!("cannot answer DNS queries ({error})"),
    };
    let directory = Arc::new(Directory::new(context, domain, datacenter));
    let follower = Arc::clone(&directory);
    tokio::spawn(async move { follower.follow().await });
    tokio::spawn(udp::serve(socket, Arc::clone(&directory)));
    acceptor
        .run(pending(), move |stream, protection| serve_connection(stream, protection, Arc::clone(&directory)))
        .await;
}

/// Answers the queries of one connection in order, until it fails, ends or is idle.
async fn serve_connection(mut stream: TcpStream, protection: EvictionGuard, directory: Arc<Directory>) {
    // Nagle's algorithm would delay the responses to pipelined queries.
    let _ = stream.set_nodelay(true);
    // Protect the connection from eviction only during its first query. Otherwise continuously busy clients could
    // occupy all connections.
    let mut first = Some(&protection);
    while let Ok(Ok(())) = timeout(EXCHANGE_TIMEOUT, exchange(&mut stream, first.take(), &directory)).await {
        protection.set(Duration::ZERO);
        // Yield, because the health probes share this thread.
        yield_now().await;
    }
}

/// Reads one query and writes its response. Each has a length prefix of two bytes (RFC 1035, section 4.2.2).
async fn exchange(stream: &mut TcpStream, protection: Option<&EvictionGuard>, directory: &Directory) -> io::Result<()> {
    let mut query = vec![0; stream.read_u16().await?.into()];
    stream.read_exact(&mut query).await?;
    let protect = |duration| protection.inspect(|protection| protection.set(duration));
    protect(EXCHANGE_TIMEOUT);
    let local = stream.local_addr()?.ip();
    let response = message::respond(&query, Transport::Tcp, local, directory).await;
    let bytes = response.and_then(|response| response.encode(u16::MAX)).ok_or(io::ErrorKind::InvalidData)?;
    let length = u16::try_from(bytes.len()).map_err(io::Error::other)?;
    protect(accept::GRACE);
    stream.write_all(&[&length.to_be_bytes(), bytes.as_slice()].concat()).await
}
