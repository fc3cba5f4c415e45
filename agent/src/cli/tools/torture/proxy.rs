//! A UDP proxy for agents on this machine. All their datagrams pass through it, and each directed link can have its own
//! faults.
//!
//! It does not inspect datagrams and needs no privileges.
//!
//! Each agent advertises a socket of the proxy, so no peer knows its real address. A datagram from agent A to B's
//! public socket is recognized by its source address and forwarded to B from A's public socket. B therefore sees A at
//! its advertised address and replies there. Any other sender is a client, and gets its own socket toward the agent so
//! that responses can be routed back.

use super::link::{Link, LinkCounters, LinkPolicy};
use super::rng::Rng;
use crate::cli::output::CliError;
use quorate_client::mutex::lock;
use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};
use tokio::net::UdpSocket;
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;

/// Maximum size of a datagram.
const DATAGRAM_BYTES_MAX: usize = 65_536;
/// Maximum number of (client, agent) pairs, each of which uses one socket. At the limit, the pair that has been idle
/// longest is evicted.
const CLIENTS_MAX: usize = 1_024;
/// Maximum number of delayed datagrams. If each link carries 1,000 datagrams per second, this is enough for several
/// seconds of delay.
const DELAYED_MAX: usize = 65_536;
/// Size of each socket's kernel receive buffer. It is large because several agents may each send a full QUIC window in
/// one burst.
const SOCKET_BYTES: usize = 4 << 20;

struct OutgoingDatagram {
    socket: Arc<UdpSocket>,
    to: SocketAddr,
    bytes: Vec<u8>,
}

impl OutgoingDatagram {
    /// Sends the datagram. If the kernel's queue is full, the datagram is dropped, as on a real network. The write
    /// bypasses tokio, which would not send on a new socket before it has seen the socket become writable.
    fn send(&self) {
        let _ = socket2::SockRef::from(&*self.socket).send_to(&self.bytes, &self.to.into());
    }
}

/// The proxy's socket for one client talking to one agent.
struct ClientSocket {
    socket: Arc<UdpSocket>,
    last: Instant,
    _reader: JoinSet<()>,
}

struct State {
    /// The address on which each agent really listens, behind the proxy. `None` until it is set.
    real: Vec<Option<SocketAddr>>,
    /// The links, indexed by sender and receiver. The last row and column represent the clients.
    links: Vec<Vec<Link>>,
    /// The delayed datagrams, by due time and then in the order of their arrival.
    delayed: BTreeMap<(Instant, u64), OutgoingDatagram>,
    number: u64,
    client_sockets: BTreeMap<(SocketAddr, usize), ClientSocket>,
}

struct Shared {
    state: Mutex<State>,
    /// Notified when a delayed datagram is queued.
    wakeup: Notify,
}

impl Shared {
    /// Passes `bytes` over the link between two agents, where `None` is a client. Each copy that the link delivers is
    /// sent through `socket` to `to`, at once or after its delay.
    fn forward(&self, link: [Option<usize>; 2], socket: &Arc<UdpSocket>, to: SocketAddr, bytes: &[u8]) {
        let now = Instant::now();
        let state = &mut *lock(&self.state);
        let [sender, receiver] = link.map(|agent| agent.unwrap_or(state.real.len()));
        for delay in state.links[sender][receiver].pass(now, bytes.len()).into_iter().flatten() {
            let datagram = OutgoingDatagram { socket: socket.clone(), to, bytes: bytes.to_vec() };
            if delay.is_zero() {
                datagram.send();
            } else if state.delayed.len() < DELAYED_MAX {
                state.number += 1;
                state.delayed.insert((now + delay, state.number), datagram);
                self.wakeup.notify_one();
            }
        }
    }
}

/// The proxy, which runs on its own thread.
pub(super) struct Proxy {
    shared: Arc<Shared>,
    public: Vec<SocketAddr>,
    /// The policy of every link when no fault is injected.
    base_policy: LinkPolicy,
    stop: watch::Sender<bool>,
    thread: Option<JoinHandle<()>>,
}

impl Proxy {
    /// Starts the proxy with one public socket per agent and `base_policy` on every link.
    pub(super) fn start(agents: usize, base_policy: LinkPolicy, mut rng: Rng) -> Result<Self, CliError> {
        let failed = |e: std::io::Error| CliError::system("cannot start the UDP proxy", &e, "");
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(failed)?;
        let now = Instant::now();
        let mut row = || (0..=agents).map(|_| Link::new(base_policy, rng.fork(), now)).collect();
        let links = (0..=agents).map(|_| row()).collect();
        let state = State {
            real: vec![None; agents],
            links,
            delayed: BTreeMap::new(),
            number: 0,
            client_sockets: BTreeMap::new(),
        };
        let shared = Arc::new(Shared { state: Mutex::new(state), wakeup: Notify::new() });
        let sockets = {
            // A socket must be created in the runtime that polls it.
            let _entered = runtime.enter();
            (0..agents).map(|_| bind().map(Arc::new)).collect::<Result<Vec<_>, _>>().map_err(failed)?
        };
        let public = sockets.iter().map(|socket| socket.local_addr()).collect::<Result<_, _>>().map_err(failed)?;
        let (stop, mut stopped) = watch::channel(false);
        let work = {
            let shared = shared.clone();
            move || {
                runtime.block_on(async {
                    let mut tasks = JoinSet::new();
                    for at in 0..sockets.len() {
                        tasks.spawn(serve(at, sockets.clone(), shared.clone()));
                    }
                    tasks.spawn(send_delayed(shared.clone()));
                    let _ = stopped.wait_for(|stop| *stop).await;
                    lock(&shared.state).client_sockets.clear();
                });
            }
        };
        let thread = std::thread::Builder::new().name("udp-proxy".into()).spawn(work).map_err(failed)?;
        Ok(Self { shared, public, base_policy, stop, thread: Some(thread) })
    }

    /// Returns the address at which peers and clients reach this agent.
    pub(super) fn public(&self, agent: usize) -> SocketAddr {
        self.public[agent]
    }

    /// Sets the real listen address of this agent.
    pub(super) fn set_real(&self, agent: usize, real: SocketAddr) {
        lock(&self.shared.state).real[agent] = Some(real);
    }

    /// Sets each link's faults, in addition to the base policy. Indexed by sender and receiver; the last index
    /// represents the clients.
    pub(super) fn set_policies(&self, policies: &[Vec<LinkPolicy>]) {
        let mut state = lock(&self.shared.state);
        for (links, policies) in state.links.iter_mut().zip(policies) {
            for (link, policy) in links.iter_mut().zip(policies) {
                link.policy = policy.and(self.base_policy);
            }
        }
    }

    /// Returns the counters of every link.
    pub(super) fn counts(&self) -> Vec<Vec<LinkCounters>> {
        let state = lock(&self.shared.state);
        state.links.iter().map(|links| links.iter().map(|link| link.counts).collect()).collect()
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.stop.send_replace(true);
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

/// Binds a loopback socket. Must be called within the runtime.
fn bind() -> std::io::Result<UdpSocket> {
    let socket = std::net::UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))?;
    socket.set_nonblocking(true)?;
    // Failing to enlarge the buffer is harmless: bursts may then lose datagrams, which QUIC retransmits.
    let _ = socket2::SockRef::from(&socket).set_recv_buffer_size(SOCKET_BYTES);
    UdpSocket::from_std(socket)
}

/// Forwards the datagrams that arrive at the public socket of agent `to`.
async fn serve(to: usize, sockets: Vec<Arc<UdpSocket>>, shared: Arc<Shared>) {
    let mut buffer = vec![0; DATAGRAM_BYTES_MAX];
    loop {
        let Ok((len, source)) = sockets[to].recv_from(&mut buffer).await else {
            tokio::task::yield_now().await;
            continue;
        };
        let known = lock(&shared.state).real.iter().position(|real| *real == Some(source));
        let socket = match known {
            Some(from) => Some(sockets[from].clone()),
            None => client_socket(source, to, &sockets[to], &shared),
        };
        let Some(socket) = socket else { continue };
        // Drop the datagram if the receiving agent's real address has not been set yet.
        let Some(real) = lock(&shared.state).real[to] else { continue };
        shared.forward([known, Some(to)], &socket, real, &buffer[..len]);
    }
}

/// Returns the socket from which the proxy forwards the datagrams of the client `source` to agent `at`. Creates it on
/// the client's first datagram.
fn client_socket(
    source: SocketAddr,
    at: usize,
    public: &Arc<UdpSocket>,
    shared: &Arc<Shared>,
) -> Option<Arc<UdpSocket>> {
    let now = Instant::now();
    if let Some(client_socket) = lock(&shared.state).client_sockets.get_mut(&(source, at)) {
        client_socket.last = now;
        return Some(client_socket.socket.clone());
    }
    let socket = Arc::new(bind().ok()?);
    let _reader = JoinSet::from_iter([forward_responses(source, at, socket.clone(), public.clone(), shared.clone())]);
    let mut state = lock(&shared.state);
    if state.client_sockets.len() >= CLIENTS_MAX
        && let Some(oldest) =
            state.client_sockets.iter().min_by_key(|(_, client_socket)| client_socket.last).map(|(key, _)| *key)
    {
        state.client_sockets.remove(&oldest);
    }
    state.client_sockets.insert((source, at), ClientSocket { socket: socket.clone(), last: now, _reader });
    Some(socket)
}

/// Forwards an agent's responses to one client.
async fn forward_responses(
    source: SocketAddr,
    from: usize,
    socket: Arc<UdpSocket>,
    public: Arc<UdpSocket>,
    shared: Arc<Shared>,
) {
    let mut buffer = vec![0; DATAGRAM_BYTES_MAX];
    loop {
        let Ok((len, _)) = socket.recv_from(&mut buffer).await else {
            tokio::task::yield_now().await;
            continue;
        };
        shared.forward([Some(from), None], &public, source, &buffer[..len]);
    }
}

/// Sends delayed datagrams when they are due.
async fn send_delayed(shared: Arc<Shared>) {
    loop {
        let next = {
            let mut state = lock(&shared.state);
            let now = Instant::now();
            while let Some(due) = state.delayed.first_entry().filter(|first| first.key().0 <= now) {
                due.remove().send();
            }
            state.delayed.keys().next().map(|(at, _)| at.saturating_duration_since(now))
        };
        let wait = next.unwrap_or(Duration::from_hours(1));
        tokio::select! {
            () = tokio::time::sleep(wait) => {}
            () = shared.wakeup.notified() => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::UdpSocket as Plain;

    fn plain() -> Plain {
        let socket = Plain::bind("127.0.0.1:0").unwrap();
        socket.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
        socket
    }

    fn received(at: &Plain) -> (Vec<u8>, SocketAddr) {
        let mut buffer = [0; 64];
        let (len, from) = at.recv_from(&mut buffer).unwrap();
        (buffer[..len].to_vec(), from)
    }

    /// Agents see each other's datagrams as coming from their advertised addresses. A client receives the response from
    /// the same address to which it sent its request.
    #[test]
    fn proxy_forwards_datagrams_from_advertised_addresses() {
        let proxy = Proxy::start(2, LinkPolicy::default(), Rng::new(1)).unwrap();
        let (a, b, client) = (plain(), plain(), plain());
        proxy.set_real(0, a.local_addr().unwrap());
        proxy.set_real(1, b.local_addr().unwrap());
        a.send_to(b"to b", proxy.public(1)).unwrap();
        assert_eq!(received(&b), (b"to b".to_vec(), proxy.public(0)));
        b.send_to(b"to a", proxy.public(0)).unwrap();
        assert_eq!(received(&a), (b"to a".to_vec(), proxy.public(1)));
        client.send_to(b"ask", proxy.public(1)).unwrap();
        let (bytes, client_socket) = received(&b);
        assert_eq!(bytes, b"ask");
        b.send_to(b"answer", client_socket).unwrap();
        assert_eq!(received(&client), (b"answer".to_vec(), proxy.public(1)));
        let counts = proxy.counts();
        assert_eq!((counts[0][1].datagrams, counts[1][0].datagrams), (1, 1));
        assert_eq!((counts[2][1].datagrams, counts[1][2].datagrams), (1, 1));
    }

    /// One direction is cut while the other delays and duplicates. Removing the policies restores a healthy link.
    #[test]
    fn proxy_link_policy_affects_only_one_direction() {
        let proxy = Proxy::start(2, LinkPolicy::default(), Rng::new(1)).unwrap();
        let (a, b) = (plain(), plain());
        proxy.set_real(0, a.local_addr().unwrap());
        proxy.set_real(1, b.local_addr().unwrap());
        let mut policies = vec![vec![LinkPolicy::default(); 3]; 3];
        policies[0][1].cut = true;
        policies[1][0] = LinkPolicy { delay_ms: 50, duplicate: 1_000, ..LinkPolicy::default() };
        proxy.set_policies(&policies);
        a.send_to(b"lost", proxy.public(1)).unwrap();
        let sent = Instant::now();
        b.send_to(b"late", proxy.public(0)).unwrap();
        assert_eq!((received(&a).0, received(&a).0), (b"late".to_vec(), b"late".to_vec()));
        assert!(sent.elapsed() >= Duration::from_millis(50));
        while proxy.counts()[0][1].cut == 0 {
            std::thread::yield_now();
        }
        proxy.set_policies(&vec![vec![LinkPolicy::default(); 3]; 3]);
        a.send_to(b"again", proxy.public(1)).unwrap();
        assert_eq!(received(&b).0, b"again");
        assert_eq!((proxy.counts()[0][1].cut, proxy.counts()[1][0].duplicated), (1, 1));
    }

    /// The base delay between distant agents remains when fault policies are replaced.
    #[test]
    fn proxy_base_delay_survives_policy_changes() {
        let far = LinkPolicy { delay_ms: 30, ..LinkPolicy::default() };
        let proxy = Proxy::start(2, far, Rng::new(1)).unwrap();
        let (a, b) = (plain(), plain());
        proxy.set_real(0, a.local_addr().unwrap());
        proxy.set_real(1, b.local_addr().unwrap());
        for _ in 0..2 {
            let sent = Instant::now();
            a.send_to(b"far", proxy.public(1)).unwrap();
            assert_eq!(received(&b).0, b"far");
            assert!(sent.elapsed() >= Duration::from_millis(30));
            proxy.set_policies(&vec![vec![LinkPolicy::default(); 3]; 3]);
        }
    }
}
