//! The UDP socket that quinn uses on Linux. Unlike quinn's own, it reports the addresses at which a port is closed.
//!
//! It also makes fewer system calls: it is not woken when a sent packet frees buffer space, does not read again after a
//! read that emptied the queue, and joins the batches of a bulk transfer (`coalesce`).

mod coalesce;
mod icmp;
pub(crate) mod stable_source;

use std::fmt;
use std::io::{self, IoSliceMut};
use std::net::{SocketAddr, UdpSocket};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use quinn::udp::{RecvMeta, Transmit, UdpSocketState};
use quinn::{AsyncUdpSocket, UdpPoller};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::time::{Sleep, sleep};

use crate::lock::lock;
use crate::socket_load::SocketLoad;
use coalesce::Run;
use icmp::SentPackets;

/// How long a connection waits after it has found the send buffer full.
const SEND_RETRY_DELAY: Duration = Duration::from_millis(1);
/// The kernel fails one send or read for each ICMP message that it has received, whichever peer that concerns.
const ATTEMPTS: usize = 4;
/// Maximum number of ICMP messages that are read before other tasks may run.
const ERROR_BATCH_MAX: usize = 32;

/// A socket for one QUIC endpoint.
pub(crate) struct Socket {
    shared: Arc<Shared>,
    load: Option<Arc<SocketLoad>>,
    /// The loop that reads ICMP messages. quinn's receiving task polls it, so that it ends with the endpoint.
    errors: Mutex<Pin<Box<dyn Future<Output = ()> + Send>>>,
}

struct Shared {
    io: AsyncFd<UdpSocket>,
    quic: UdpSocketState,
    sent: SentPackets,
    /// The packets that wait for more, and whether a task will send them.
    run: Mutex<(Option<Run>, bool)>,
    is_send_buffer_full: AtomicBool,
    /// Set if an ICMP message may have interrupted a read, so that datagrams are left without a readiness event.
    may_have_unread: AtomicBool,
}

impl Socket {
    /// Wraps `socket`. `on_closed_port` is called with the destination of each packet that was refused.
    pub(crate) fn new(
        socket: UdpSocket,
        load: Option<Arc<SocketLoad>>,
        on_closed_port: impl Fn(SocketAddr) + Send + 'static,
    ) -> io::Result<Self> {
        let quic = UdpSocketState::new((&socket).into())?;
        if let Err(error) = icmp::enable(&socket) {
            tracing::debug!("crashed agents are detected only by timeouts: {error}");
        }
        #[allow(
            deprecated,
            reason = "unsound only for a type that does not own its descriptor; the successor is unsafe"
        )]
        let io = AsyncFd::with_interest(socket, Interest::READABLE | Interest::ERROR)?;
        let shared = Arc::new(Shared {
            io,
            quic,
            sent: SentPackets::default(),
            run: Mutex::default(),
            is_send_buffer_full: AtomicBool::new(false),
            may_have_unread: AtomicBool::new(false),
        });
        let errors = Box::pin(read_errors(shared.clone(), on_closed_port));
        Ok(Self { shared, load, errors: Mutex::new(errors) })
    }

    /// Reads datagrams. Returns 0 if there are none now, and yields to other tasks during a flood of ICMP messages.
    fn read(&self, cx: &Context<'_>, bufs: &mut [IoSliceMut<'_>], meta: &mut [RecvMeta]) -> Poll<io::Result<usize>> {
        for _ in 0..ATTEMPTS {
            match self.shared.quic.recv(self.shared.io.get_ref().into(), bufs, meta) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Poll::Ready(Ok(0)),
                // quinn would end the endpoint after this error.
                Err(error) if icmp::may_have_caused(&error) => {}
                Err(error) => return Poll::Ready(Err(error)),
                Ok(count) => {
                    if let Some(load) = &self.load {
                        load.record(count, meta[..count].iter().map(|meta| meta.len).sum());
                        load.set_has_unread(count == bufs.len());
                    }
                    return Poll::Ready(Ok(count));
                }
            }
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }
}

impl Shared {
    /// Sends packets. Fails only if the send buffer is full.
    fn send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        for _ in 0..ATTEMPTS {
            match self.quic.try_send(self.io.get_ref().into(), transmit) {
                Ok(()) => break,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    self.is_send_buffer_full.store(true, Ordering::Relaxed);
                    return Err(error);
                }
                Err(error) if icmp::may_have_caused(&error) => {}
                // QUIC treats a packet that could not be sent as lost.
                Err(error) => {
                    tracing::debug!("cannot send to {}: {error}", transmit.destination);
                    break;
                }
            }
        }
        Ok(())
    }

    /// Sends the packets of `run`. They stay there if the send buffer is full.
    fn flush(&self, run: &mut Option<Run>) -> io::Result<()> {
        run.as_ref().map_or(Ok(()), |run| self.send(&run.transmit()))?;
        *run = None;
        Ok(())
    }
}

/// Sends the waiting packets once every other task has run without adding to them.
async fn flush_when_complete(shared: Weak<Shared>) {
    let mut seen_bytes = 0;
    loop {
        let flushed = {
            let Some(shared) = shared.upgrade() else { return };
            let (run, has_task) = &mut *lock(&shared.run);
            let bytes = run.as_ref().map_or(0, Run::len);
            let has_grown = bytes > std::mem::replace(&mut seen_bytes, bytes);
            let flushed = if has_grown { Ok(()) } else { shared.flush(run) };
            if run.is_none() {
                return *has_task = false;
            }
            flushed
        };
        match flushed {
            Ok(()) => requeue().await,
            Err(_) => sleep(SEND_RETRY_DELAY).await,
        }
    }
}

/// Moves this task to the end of the run queue. After `yield_now`, it would wait until the runtime has polled for I/O.
async fn requeue() {
    let mut is_queued = false;
    let poll = |cx: &mut Context<'_>| {
        if std::mem::replace(&mut is_queued, true) {
            return Poll::Ready(());
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    };
    std::future::poll_fn(poll).await;
}

async fn read_errors(shared: Arc<Shared>, on_closed_port: impl Fn(SocketAddr)) {
    while let Ok(mut ready) = shared.io.ready(Interest::ERROR).await {
        shared.may_have_unread.store(true, Ordering::Relaxed);
        for _ in 0..ERROR_BATCH_MAX {
            match icmp::read(shared.io.get_ref(), &shared.sent) {
                Ok(Some(addr)) => on_closed_port(addr),
                Ok(None) => {}
                Err(_) => {
                    ready.clear_ready();
                    break;
                }
            }
        }
        tokio::task::yield_now().await;
    }
    // The runtime is shutting down, which the next read reports.
    std::future::pending().await
}

impl AsyncUdpSocket for Socket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(SendPoller { socket: self, delay: None })
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        self.shared.sent.record(transmit.destination, transmit.contents);
        self.load.iter().for_each(|load| load.record(1, transmit.contents.len()));
        let (run, has_task) = &mut *lock(&self.shared.run);
        if let Some(waiting) = run {
            let is_added = waiting.extend(transmit);
            if is_added && waiting.expects_more() {
                return Ok(());
            }
            // If the send buffer is full, the task sends the run later.
            let flushed = self.shared.flush(run);
            if is_added {
                return Ok(());
            }
            flushed?;
        }
        *run = Run::start(transmit, self.shared.quic.max_gso_segments());
        if run.is_none() {
            return self.shared.send(transmit);
        }
        if !std::mem::replace(has_task, true) {
            tokio::spawn(flush_when_complete(Arc::downgrade(&self.shared)));
        }
        Ok(())
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        bufs: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let _ = lock(&self.errors).as_mut().poll(cx);
        if self.shared.may_have_unread.load(Ordering::Relaxed) {
            match ready!(self.read(cx, bufs, meta))? {
                0 => self.shared.may_have_unread.store(false, Ordering::Relaxed),
                count => return Poll::Ready(Ok(count)),
            }
        }
        loop {
            let mut readiness = ready!(self.shared.io.poll_read_ready(cx))?;
            let count = ready!(self.read(cx, bufs, meta))?;
            if count < bufs.len() {
                readiness.clear_ready();
            }
            if count > 0 {
                return Poll::Ready(Ok(count));
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.shared.io.get_ref().local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        self.shared.quic.max_gso_segments()
    }

    fn max_receive_segments(&self) -> usize {
        self.shared.quic.gro_segments()
    }

    fn may_fragment(&self) -> bool {
        self.shared.quic.may_fragment()
    }
}

impl fmt::Debug for Socket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.shared.io.get_ref().fmt(f)
    }
}

/// Delays one connection after a full send buffer.
///
/// It cannot wait for writability: tokio takes an error event on a writable socket to mean that the socket is closed for
/// writing, and would report it as ready from then on.
#[derive(Debug)]
struct SendPoller {
    socket: Arc<Socket>,
    delay: Option<Pin<Box<Sleep>>>,
}

impl UdpPoller for SendPoller {
    fn poll_writable(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.delay.is_none() && self.socket.shared.is_send_buffer_full.swap(false, Ordering::Relaxed) {
            self.delay = Some(Box::pin(sleep(SEND_RETRY_DELAY)));
        }
        if let Some(delay) = &mut self.delay {
            ready!(delay.as_mut().poll(cx));
            self.delay = None;
        }
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::poll_fn;
    use tokio::sync::mpsc;

    fn open(addr: &str) -> Option<(Socket, mpsc::UnboundedReceiver<SocketAddr>)> {
        let (closed, reports) = mpsc::unbounded_channel();
        let udp = crate::socket::bind(addr.parse().unwrap()).ok()?;
        Some((Socket::new(udp, None, move |addr| closed.send(addr).unwrap()).unwrap(), reports))
    }

    fn send(socket: &Socket, destination: SocketAddr, contents: &[u8]) {
        socket.try_send(&Transmit { destination, ecn: None, contents, segment_size: None, src_ip: None }).unwrap();
    }

    async fn receive(socket: &Socket) -> Vec<u8> {
        let (mut buffer, mut meta) = ([0; 64], [RecvMeta::default()]);
        poll_fn(|cx| socket.poll_recv(cx, &mut [IoSliceMut::new(&mut buffer)], &mut meta)).await.unwrap();
        buffer[..meta[0].len].to_vec()
    }

    #[tokio::test]
    async fn closed_port_is_reported_in_each_address_family() {
        for (local, remote) in [("127.0.0.1:0", "127.0.0.1:0"), ("[::]:0", "127.0.0.1:0"), ("[::1]:0", "[::1]:0")] {
            // The machine may lack IPv6.
            let Some((socket, mut reports)) = open(local) else { continue };
            let closed = UdpSocket::bind(remote).unwrap().local_addr().unwrap();
            send(&socket, closed, &[0x41; 32]);
            tokio::select! {
                reported = reports.recv() => assert_eq!(reported, Some(closed)),
                _ = receive(&socket) => panic!("nothing was sent to this socket"),
            }
        }
    }

    #[tokio::test]
    async fn closed_port_loses_no_packet_of_another_peer() {
        let ((socket, _reports), (peer, _)) = (open("127.0.0.1:0").unwrap(), open("127.0.0.1:0").unwrap());
        let closed = UdpSocket::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
        for round in 0..100 {
            send(&socket, closed, &[0x41; 32]);
            send(&socket, peer.local_addr().unwrap(), &[round]);
            assert_eq!(receive(&peer).await, [round]);
            send(&peer, socket.local_addr().unwrap(), &[round]);
            send(&socket, closed, &[0x41; 32]);
            assert_eq!(receive(&socket).await, [round]);
        }
    }
}
