//! Simulates two hosts and the network path between them in virtual time, for congestion control tests. Uses real QUIC
//! and TLS, but no sockets or clock. The path has a bandwidth, a delay and a queue, and drops packets when the queue is
//! full.

use std::collections::{BTreeMap, VecDeque};
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use quinn::TransportConfig;
use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use quinn_proto::{
    Connection, ConnectionHandle, DatagramEvent, Dir, Endpoint, EndpointConfig, ReadError, StreamId, Transmit,
    WriteError,
};
use quorate_certs::{AgentName, Authority, ClusterId, Identity, Subject, Tls, Validity, Verdict};

use crate::tuning;

const ETHERNET_DATAGRAM_BYTES: usize = 1_472;
const ALPN: &[u8] = b"test";

/// The properties of the simulated path, which apply to each direction.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Path {
    pub(crate) bytes_per_second: f64,
    pub(crate) queue_bytes: f64,
    /// One-way propagation delay.
    pub(crate) delay: Duration,
    /// Maximum random delay added to each datagram. Datagrams are never reordered.
    pub(crate) jitter: Duration,
}

/// The datagrams in flight in one direction.
#[derive(Debug)]
struct OneWayLink {
    free_at: Instant,
    last_arrival: Instant,
    seed: u64,
    in_flight: VecDeque<(Instant, BytesMut)>,
}

struct Host {
    addr: SocketAddr,
    endpoint: Endpoint,
    /// This host's connections, keyed by the index of their quinn `ConnectionHandle`.
    connections: BTreeMap<usize, Connection>,
    /// The keys in `connections` of the incoming connections, in the order they were accepted.
    accepted: Vec<usize>,
}

/// Two simulated hosts and the path between them. Host 0 dials and host 1 accepts.
pub(crate) struct SimulatedNetwork {
    pub(crate) now: Instant,
    pub(crate) path: Path,
    /// The largest UDP payload that the path delivers. By default, that of Ethernet.
    pub(crate) datagram_bytes_max: usize,
    hosts: [Host; 2],
    lanes: [OneWayLink; 2],
    tls: Tls,
}

/// Identifies one connection on both hosts, by the index of its quinn `ConnectionHandle` on each.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ConnectionPair([usize; 2]);

impl SimulatedNetwork {
    pub(crate) fn new(path: Path, accepting: Arc<TransportConfig>) -> Self {
        let cluster = ClusterId::random().unwrap();
        let subject = Subject::agent(cluster, AgentName::new("a").unwrap());
        let issued = Authority::create(cluster).unwrap().issue(&subject, Validity::default()).unwrap();
        let tls = Tls::new(&Identity::from_issued(&issued).unwrap()).unwrap();
        let crypto = QuicServerConfig::try_from(tls.server(&[ALPN], &Verdict::new()).unwrap()).unwrap();
        let server = tuning::server(Arc::new(crypto), accepting);
        let now = Instant::now();
        let host = |port, server| {
            let mut config = EndpointConfig::default();
            tuning::apply_endpoint_defaults(&mut config).unwrap();
            Host {
                addr: SocketAddr::from((Ipv4Addr::LOCALHOST, port)),
                endpoint: Endpoint::new(Arc::new(config), server, true, Some([7; 32])),
                connections: BTreeMap::new(),
                accepted: Vec::new(),
            }
        };
        let lane = |seed| OneWayLink { free_at: now, last_arrival: now, seed, in_flight: VecDeque::new() };
        let hosts = [host(1, None), host(2, Some(Arc::new(server)))];
        Self { now, path, datagram_bytes_max: ETHERNET_DATAGRAM_BYTES, hosts, lanes: [lane(1), lane(2)], tls }
    }

    /// Connects host 0 to host 1 and runs the simulation until the handshake completes.
    pub(crate) fn connect(&mut self, transport: Arc<TransportConfig>) -> ConnectionPair {
        let crypto = QuicClientConfig::try_from(self.tls.client(ALPN, &Verdict::new()).unwrap()).unwrap();
        let mut config = quinn::ClientConfig::new(Arc::new(crypto));
        config.transport_config(transport);
        let (addr, name) = (self.hosts[1].addr, self.tls.server_name());
        let (client_handle, connection) = self.hosts[0].endpoint.connect(self.now, config, addr, &name).unwrap();
        self.hosts[0].connections.insert(client_handle.0, connection);
        let before = self.hosts[1].accepted.len();
        let until = self.now + Duration::from_secs(10);
        while self.hosts[1].accepted.len() == before || self.hosts[0].connections[&client_handle.0].is_handshaking() {
            self.step(until);
            assert!(self.now < until, "no handshake");
        }
        ConnectionPair([client_handle.0, self.hosts[1].accepted[before]])
    }

    pub(crate) fn connection(&mut self, pair: ConnectionPair, host: usize) -> &mut Connection {
        self.hosts[host].connections.get_mut(&pair.0[host]).unwrap()
    }

    pub(crate) fn open(&mut self, pair: ConnectionPair, host: usize) -> StreamId {
        self.connection(pair, host).streams().open(Dir::Bi).unwrap()
    }

    /// Writes as much of `bytes` as the stream accepts, and returns the number of bytes written.
    pub(crate) fn write(&mut self, pair: ConnectionPair, host: usize, stream: StreamId, bytes: &Bytes) -> usize {
        match self.connection(pair, host).send_stream(stream).write_chunks(&mut [bytes.clone()]) {
            Ok(written) => written.bytes,
            Err(WriteError::Blocked) => 0,
            Err(error) => panic!("{error}"),
        }
    }

    /// Reads and discards all available data, and returns the number of bytes read.
    pub(crate) fn read(&mut self, pair: ConnectionPair, host: usize, stream: StreamId) -> usize {
        let connection = self.connection(pair, host);
        let mut recv = connection.recv_stream(stream);
        let Ok(mut chunks) = recv.read(true) else { return 0 };
        let mut got = 0;
        loop {
            match chunks.next(usize::MAX) {
                Ok(Some(chunk)) => got += chunk.bytes.len(),
                Ok(None) | Err(ReadError::Blocked) => break,
                Err(error) => panic!("{error}"),
            }
        }
        let _ = chunks.finalize();
        got
    }

    /// Processes due packets and timers, then advances the time to the next event, but not beyond `until`.
    pub(crate) fn step(&mut self, until: Instant) {
        for host in 0..2 {
            self.receive(host);
            self.send(host);
        }
        let arrivals = self.lanes.iter().filter_map(|lane| lane.in_flight.front().map(|(at, _)| *at));
        let connections = self.hosts.iter_mut().flat_map(|host| host.connections.values_mut());
        let next = connections.filter_map(Connection::poll_timeout).chain(arrivals).fold(until, Instant::min);
        self.now = next.max(self.now);
    }

    fn receive(&mut self, at: usize) {
        let (now, from) = (self.now, self.hosts[1 - at].addr);
        let mut buffer = Vec::new();
        while self.lanes[1 - at].in_flight.front().is_some_and(|(due, _)| *due <= now) {
            let Some((_, data)) = self.lanes[1 - at].in_flight.pop_front() else { break };
            let host = &mut self.hosts[at];
            match host.endpoint.handle(now, from, None, None, data, &mut buffer) {
                Some(DatagramEvent::ConnectionEvent(handle, event)) => {
                    if let Some(connection) = host.connections.get_mut(&handle.0) {
                        connection.handle_event(event);
                    }
                }
                Some(DatagramEvent::NewConnection(incoming)) => {
                    let accepted = host.endpoint.accept(incoming, now, &mut buffer, None);
                    let (handle, connection) = accepted.map_err(|error| error.cause).unwrap();
                    host.connections.insert(handle.0, connection);
                    host.accepted.push(handle.0);
                }
                Some(DatagramEvent::Response(_)) | None => {}
            }
        }
    }

    fn send(&mut self, at: usize) {
        let now = self.now;
        let Self { path, datagram_bytes_max, hosts, lanes, .. } = self;
        let (host, lane) = (&mut hosts[at], &mut lanes[at]);
        let mut buffer = Vec::new();
        for (handle, connection) in &mut host.connections {
            if connection.poll_timeout().is_some_and(|due| due <= now) {
                connection.handle_timeout(now);
            }
            while let Some(event) = connection.poll_endpoint_events() {
                if let Some(event) = host.endpoint.handle_event(ConnectionHandle(*handle), event) {
                    connection.handle_event(event);
                }
            }
            while connection.poll().is_some() {}
            loop {
                buffer.clear();
                let Some(Transmit { size, .. }) = connection.poll_transmit(now, 1, &mut buffer) else { break };
                if size <= *datagram_bytes_max {
                    lane.transmit(path, now, &buffer[..size]);
                }
            }
        }
    }
}

impl OneWayLink {
    fn transmit(&mut self, path: &Path, now: Instant, data: &[u8]) {
        self.free_at = self.free_at.max(now);
        let queued = (self.free_at - now).as_secs_f64() * path.bytes_per_second;
        if queued + data.len() as f64 > path.queue_bytes {
            return;
        }
        self.free_at += Duration::from_secs_f64(data.len() as f64 / path.bytes_per_second);
        self.seed = self.seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        let jitter_fraction = (self.seed >> 33) as f64 / f64::from(1_u32 << 31);
        self.last_arrival = (self.free_at + path.delay + path.jitter.mul_f64(jitter_fraction)).max(self.last_arrival);
        self.in_flight.push_back((self.last_arrival, BytesMut::from(data)));
    }
}
