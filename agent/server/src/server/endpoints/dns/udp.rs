//! DNS over UDP. A response is sent from the address that was queried, because clients drop responses from any other
//! address (RFC 2181, section 4.1).

use super::directory::Directory;
use super::message::{self, Transport, UNFRAGMENTED_BYTES};
use quinn_udp::{RecvMeta, Transmit, UdpSocketState};
use quorate_protocol::log;
use std::io::{self, IoSliceMut};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::Interest;
use tokio::net::UdpSocket;
use tokio::task::yield_now;
use tokio::time::sleep;

/// The largest payload of a UDP datagram over IPv4.
const DATAGRAM_BYTES_MAX: u16 = 65_507;
/// Delay after a failed receive, so that a persistent error does not cause a busy loop.
const RECEIVE_RETRY_DELAY: Duration = Duration::from_millis(10);

/// A UDP socket that knows the local address of each datagram.
pub(super) struct Socket {
    io: UdpSocket,
    bound: IpAddr,
    /// Reads and sets the local address of each datagram. Present only if the socket is bound to all addresses. Other
    /// sockets do not use `UdpSocketState`, because it also disables fragmentation.
    wildcard: Option<UdpSocketState>,
}

impl Socket {
    pub(super) fn new(socket: std::net::UdpSocket) -> io::Result<Self> {
        let bound = socket.local_addr()?.ip();
        let wildcard = bound.is_unspecified().then(|| UdpSocketState::new((&socket).into())).transpose()?;
        // Re-enable IPv4 fragmentation, because HAProxy requests large responses and does not retry over TCP.
        #[cfg(target_os = "linux")]
        if wildcard.is_some() {
            use rustix::net::sockopt::{Ipv4PathMtuDiscovery, set_ip_mtu_discover};
            set_ip_mtu_discover(&socket, Ipv4PathMtuDiscovery::WANT)?;
        }
        Ok(Self { io: UdpSocket::from_std(socket)?, bound, wildcard })
    }

    /// Receives one datagram. If the kernel has coalesced several datagrams from one client, receives them all, and
    /// each is `stride` bytes long.
    async fn receive(&self, buffer: &mut [u8]) -> io::Result<RecvMeta> {
        let Some(state) = &self.wildcard else {
            let mut meta = RecvMeta::default();
            (meta.len, meta.addr) = self.io.recv_from(buffer).await?;
            meta.stride = meta.len;
            return Ok(meta);
        };
        let mut meta = [RecvMeta::default()];
        let receive = || state.recv((&self.io).into(), &mut [IoSliceMut::new(buffer)], &mut meta);
        self.io.async_io(Interest::READABLE, receive).await?;
        Ok(meta[0])
    }

    /// Sends a datagram without waiting: if the send buffer is full, the client retries.
    fn send(&self, contents: &[u8], local: IpAddr, destination: SocketAddr) -> io::Result<()> {
        let Some(state) = &self.wildcard else {
            return socket2::SockRef::from(&self.io).send_to(contents, &destination.into()).map(drop);
        };
        let transmit = Transmit { destination, ecn: None, contents, segment_size: None, src_ip: Some(local) };
        state.try_send((&self.io).into(), &transmit)
    }
}

/// Answers UDP queries forever, each in its own task. `directory` limits how many queries can wait for data at once.
pub(super) async fn serve(socket: Socket, directory: Arc<Directory>) {
    let socket = Arc::new(socket);
    let mut buffer = vec![0; u16::MAX.into()];
    loop {
        let meta = match socket.receive(&mut buffer).await {
            Ok(meta) => meta,
            Err(error) => {
                log::debug!("cannot receive a DNS query ({error})");
                sleep(RECEIVE_RETRY_DELAY).await;
                continue;
            }
        };
        let local = meta.dst_ip.unwrap_or(socket.bound);
        for query in buffer[..meta.len].chunks(meta.stride.max(1)) {
            tokio::spawn(answer(query.to_vec(), local, meta.addr, Arc::clone(&socket), Arc::clone(&directory)));
            // Yield so that this query is answered before the next is read, and other tasks on this thread still run
            // during a flood.
            yield_now().await;
        }
    }
}

async fn answer(query: Vec<u8>, local: IpAddr, client: SocketAddr, socket: Arc<Socket>, directory: Arc<Directory>) {
    let Some(response) = message::respond(&query, Transport::Udp, local, &directory).await else { return };
    // The OS may reject a response that exceeds the MTU. In that case send a truncated one, so that the client can
    // retry over TCP.
    for limit in [DATAGRAM_BYTES_MAX, UNFRAGMENTED_BYTES] {
        let Some(bytes) = response.encode(limit) else { return };
        match socket.send(&bytes, local, client) {
            Ok(()) => return,
            Err(error) => log::debug!(%client, "cannot send a DNS response of {} bytes ({error})", bytes.len()),
        }
    }
}
