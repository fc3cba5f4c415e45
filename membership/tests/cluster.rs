//! A simulated cluster of membership instances in virtual time, with a model of the agent's network and transport.
//!
//! Each pair of members has one authenticated connection. Datagrams may be lost, while streams are only delayed. A run
//! is fully determined by its seed.

#[path = "looking.rs"]
mod looking;

pub(crate) use looking::{brief, event_kind};
use quorate_membership::{
    Event, Input, Local, Membership, Mono, Now, Options, Output, PACKET_BYTES_MAX, Pool, Tags, is_pure_gossip,
};
use quorate_primitives::{SplitMix64, TokenBucket};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;

pub(crate) type Node = u64;

pub(crate) const MS: u64 = 1_000;
pub(crate) const S: u64 = 1_000_000;
/// Time until the transport notices that a peer is gone.
const IDLE_TIMEOUT: u64 = 5 * S;
/// Maximum number of messages queued per peer while its connection is being established. As in the real agent, a queued
/// message expires after one probe period.
const WAITING_MAX: usize = 8;
/// Minimum age of a connection before it may be evicted to stay within the connection limit, as in the agent.
const EVICTION_AGE_MIN: u64 = 5 * S;
/// Parameters of the token bucket that rate-limits dials: the burst size, the refill rate, and the number of tokens
/// that plain gossip may not use. The bucket applies only if the number of connections is limited.
const DIALS_BURST: u32 = 32;
const DIALS_PER_SECOND: u32 = 16;
const DIALS_RESERVED: u32 = 16;

/// An outgoing message to another member.
#[derive(Debug)]
enum Outgoing {
    Datagram(Vec<u8>),
    Request(Vec<u8>),
}

#[derive(Debug)]
enum SimEvent {
    /// A timer of the node may have expired.
    Wake,
    Datagram {
        from: Node,
        boot: u64,
        bytes: Vec<u8>,
    },
    Request {
        from: Node,
        boot: u64,
        bytes: Vec<u8>,
    },
    Reply {
        from: Node,
        boot: u64,
        bytes: Vec<u8>,
    },
    /// A connection attempt by `from` arrives.
    Dial {
        from: Node,
        boot: u64,
    },
    /// The handshake has completed on the dialling side.
    Connected {
        with: Node,
        boot: u64,
    },
    /// The connection has timed out.
    Lost {
        with: Node,
        boot: u64,
        connection: u64,
    },
}

/// An open connection. It holds the peer's boot id (which changes on restart), a connection number, the opening time,
/// and the time of this side's last use.
#[derive(Clone, Copy, Debug)]
struct Peer {
    boot: u64,
    connection: u64,
    since: u64,
    used: u64,
}

pub(crate) struct Agent {
    pub(crate) core: Membership,
    pub(crate) addr: SocketAddr,
    pub(crate) epoch: u64,
    pub(crate) boot: u64,
    pub(crate) up: bool,
    pub(crate) seeds: Vec<SocketAddr>,
    /// Open connections, by peer.
    peers: BTreeMap<Node, Peer>,
    /// The time of the next scheduled wake-up.
    wake_at: Option<u64>,
    dialling: BTreeMap<SocketAddr, u64>,
    /// Messages that wait for a connection, by peer, each with its expiry time.
    waiting: BTreeMap<Node, VecDeque<(u64, Outgoing)>>,
    dials: TokenBucket<std::time::Duration>,
    pub(crate) events: Vec<(u64, Event)>,
    pub(crate) alarms: Vec<(Node, &'static str)>,
    pub(crate) left: bool,
}

pub(crate) struct Cluster {
    pub(crate) now: u64,
    pub(crate) agents: BTreeMap<Node, Agent>,
    queue: BTreeMap<(u64, u64), (Node, SimEvent)>,
    sequence: u64,
    random: SplitMix64,
    /// Number of datagrams lost per thousand.
    pub(crate) loss_per_mille: u64,
    /// Whether all datagrams are dropped. Streams still work.
    pub(crate) datagrams_blocked: bool,
    /// The (sender, recipient) pairs whose datagrams are dropped. Streams still work.
    pub(crate) blocked: BTreeSet<(Node, Node)>,
    /// Number of messages corrupted per thousand. This models a malicious peer, because a real transport would reject
    /// messages that were corrupted in transit.
    pub(crate) corruption_per_mille: u64,
    cut: BTreeSet<(Node, Node)>,
    pub(crate) options: Options,
    pub(crate) datagrams: u64,
    pub(crate) bytes: u64,
    /// Total bytes of all requests and responses sent over streams.
    pub(crate) stream_bytes: u64,
    pub(crate) streams: u64,
    node_at: BTreeMap<SocketAddr, Node>,
    pub(crate) largest: usize,
    /// A hash of every output of every node. Set it to `Some` to enable hashing. Two runs with the same seed must
    /// produce the same hash.
    pub(crate) trace: Option<u64>,
    connections: u64,
    /// Maximum number of connections per agent. Beyond it, the least recently used connection is closed.
    pub(crate) connections_max: usize,
    /// Number of completed handshakes, counted on both sides.
    pub(crate) handshakes: u64,
    /// Number of connection attempts, including those to a peer that is already connected.
    pub(crate) dials: u64,
    /// A pool through which the members share identical data, to save memory in large simulations. If a pool is set,
    /// the simulation also saves memory by counting events instead of storing them.
    pub(crate) pool: Option<Pool>,
    pub(crate) event_counts: BTreeMap<&'static str, u64>,
    /// The member whose events are recorded, with their times, in `watched_events`.
    pub(crate) watched: Node,
    pub(crate) watched_events: Vec<(u64, &'static str)>,
}

pub(crate) fn addr(n: u64) -> SocketAddr {
    SocketAddr::from(([10, 0, (n >> 8) as u8, n as u8], 7373))
}

impl Cluster {
    pub(crate) fn new(seed: u64) -> Self {
        Self {
            now: S,
            agents: BTreeMap::new(),
            queue: BTreeMap::new(),
            sequence: 0,
            random: SplitMix64::new(seed),
            loss_per_mille: 0,
            datagrams_blocked: false,
            blocked: BTreeSet::new(),
            corruption_per_mille: 0,
            cut: BTreeSet::new(),
            options: Options::default(),
            datagrams: 0,
            bytes: 0,
            stream_bytes: 0,
            streams: 0,
            node_at: BTreeMap::new(),
            largest: 0,
            trace: None,
            connections: 0,
            connections_max: usize::MAX,
            handshakes: 0,
            dials: 0,
            pool: None,
            event_counts: BTreeMap::new(),
            watched: 0,
            watched_events: vec![],
        }
    }

    /// Starts `n` agents at once. All others use the first as their join seed.
    pub(crate) fn of(n: u64, seed: u64) -> Self {
        let mut cluster = Self::new(seed);
        for node in 1..=n {
            let seeds = if node == 1 { vec![] } else { vec![addr(1)] };
            cluster.start(node, seeds);
        }
        cluster
    }

    fn random(&mut self) -> u64 {
        self.random.next_u64()
    }

    /// Returns a random number below `sides`.
    pub(crate) fn dice(&mut self, sides: u64) -> u64 {
        self.random() % sides
    }

    fn at(&mut self, when: u64, node: Node, what: SimEvent) {
        self.sequence += 1;
        self.queue.insert((when, self.sequence), (node, what));
    }

    fn delay(&mut self) -> u64 {
        200 + self.random() % 1800
    }

    pub(crate) fn start(&mut self, node: Node, seeds: Vec<SocketAddr>) {
        self.boot(node, addr(node), seeds, Tags::default());
    }

    pub(crate) fn boot(&mut self, node: Node, addr: SocketAddr, seeds: Vec<SocketAddr>, tags: Tags) {
        let name = format!("agent-{node}");
        self.boot_named(node, &name, addr, seeds, tags);
    }

    pub(crate) fn boot_named(&mut self, node: Node, name: &str, addr: SocketAddr, seeds: Vec<SocketAddr>, tags: Tags) {
        let epoch = self.agents.get(&node).map_or(1, |agent| agent.epoch + 1);
        let boot = self.random() | 1;
        let local = Local { node, name: name.to_string(), addr, epoch, boot, version: "0.1.0".to_string(), tags };
        let seed = self.random();
        let mut core = Membership::new(self.options.clone(), local, seed, self.clock()).unwrap();
        if let Some(pool) = &self.pool {
            core.share(pool.clone());
        }
        let agent = Agent {
            core,
            addr,
            epoch,
            boot,
            up: true,
            seeds,
            peers: BTreeMap::new(),
            wake_at: None,
            dialling: BTreeMap::new(),
            waiting: BTreeMap::new(),
            dials: TokenBucket::new(DIALS_PER_SECOND, DIALS_BURST, std::time::Duration::ZERO),
            events: vec![],
            alarms: vec![],
            left: false,
        };
        self.agents.insert(node, agent);
        self.node_at.insert(addr, node);
        self.at(self.now, node, SimEvent::Wake);
    }

    /// Kills the process without notifying its peers.
    pub(crate) fn crash(&mut self, node: Node) {
        self.agents.get_mut(&node).unwrap().up = false;
        let boot = self.agents[&node].boot;
        let peers: Vec<_> =
            self.agents.iter().filter(|(_, a)| a.peers.get(&node).is_some_and(|p| p.boot == boot)).collect();
        let peers: Vec<_> = peers.iter().map(|(n, a)| (**n, a.peers[&node].connection)).collect();
        for (peer, connection) in peers {
            self.at(self.now + IDLE_TIMEOUT, peer, SimEvent::Lost { with: node, boot, connection });
        }
    }

    /// Pauses the process for `span`. Messages that arrive in the meantime are lost.
    pub(crate) fn sleep(&mut self, node: Node, span: u64) {
        self.agents.get_mut(&node).unwrap().up = false;
        self.run(span);
        self.agents.get_mut(&node).unwrap().up = true;
        self.at(self.now, node, SimEvent::Wake);
    }

    /// Pauses the process until [`wake`](Self::wake). Messages that arrive in the meantime are lost.
    pub(crate) fn stop(&mut self, node: Node) {
        self.agents.get_mut(&node).unwrap().up = false;
    }

    pub(crate) fn wake(&mut self, node: Node) {
        self.agents.get_mut(&node).unwrap().up = true;
        self.at(self.now, node, SimEvent::Wake);
    }

    /// Restarts the process with its persisted state: its join seeds and the last known member addresses.
    pub(crate) fn restart(&mut self, node: Node, addr: SocketAddr) {
        let mut seeds = self.agents[&node].seeds.clone();
        seeds.extend(self.agents[&node].core.addresses().into_values());
        seeds.sort_unstable();
        seeds.dedup();
        self.boot(node, addr, seeds, Tags::default());
    }

    pub(crate) fn cut(&mut self, left: &[Node], right: &[Node]) {
        for &a in left {
            for &b in right {
                self.cut.insert((a, b));
                self.cut.insert((b, a));
                for (x, y) in [(a, b), (b, a)] {
                    if let Some(Peer { boot, connection, .. }) = self.agents[&x].peers.get(&y).copied() {
                        self.at(self.now + IDLE_TIMEOUT, x, SimEvent::Lost { with: y, boot, connection });
                    }
                }
            }
        }
    }

    pub(crate) fn heal(&mut self) {
        self.cut.clear();
    }

    pub(crate) fn heal_between(&mut self, left: &[Node], right: &[Node]) {
        self.cut.retain(|(a, b)| !(left.contains(a) && right.contains(b) || left.contains(b) && right.contains(a)));
    }

    /// Returns the total number of tag fetches of all agents.
    pub(crate) fn fetches(&self) -> u64 {
        self.agents.values().map(|agent| agent.core.status().counters.fetches).sum()
    }

    pub(crate) fn clock(&self) -> Now {
        Now { mono: Mono(self.now), wall_us: self.now as i64 }
    }

    pub(crate) fn input(&mut self, node: Node, input: Input) -> Option<Vec<u8>> {
        let now = self.clock();
        let agent = self.agents.get_mut(&node).unwrap();
        agent.core.handle(now, input);
        let mut outputs = VecDeque::new();
        while let Some(output) = agent.core.poll_output() {
            outputs.push_back(output);
        }
        let wake = agent.core.poll_timeout();
        let boot = agent.boot;
        let mut reply = None;
        for output in outputs {
            if let Some(trace) = &mut self.trace {
                for byte in format!("{} {node} {output:?}", self.now).bytes() {
                    *trace = (*trace ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
                }
            }
            match output {
                Output::Datagram { to, addr, bytes } => {
                    assert!(bytes.len() <= PACKET_BYTES_MAX, "a datagram of {} bytes", bytes.len());
                    self.datagrams += 1;
                    self.bytes += bytes.len() as u64;
                    self.largest = self.largest.max(bytes.len());
                    self.send(node, boot, to, addr, Outgoing::Datagram(bytes));
                }
                Output::Exchange { to, addr, bytes } => self.send(node, boot, to, addr, Outgoing::Request(bytes)),
                Output::ExchangeReply { bytes, .. } => {
                    assert!(reply.replace(bytes).is_none(), "one reply to a request");
                }
                Output::Reconnect { node: peer, addr } => {
                    if !self.is_connected(node, peer) {
                        self.dial(node, addr);
                    }
                }
                Output::SeedsWanted => {
                    for seed in self.agents[&node].seeds.clone() {
                        self.dial(node, seed);
                    }
                }
                Output::Event(event) => {
                    self.record_event(node, event);
                }
                Output::LeaveDone => self.agents.get_mut(&node).unwrap().left = true,
                Output::Alarm { from, what, .. } => self.agents.get_mut(&node).unwrap().alarms.push((from, what)),
                Output::SaveMembers => {}
            }
        }
        self.wake_at(node, wake);
        reply
    }

    fn wake_at(&mut self, node: Node, at: Option<Mono>) {
        if let Some(at) = at.map(|at| at.0.max(self.now))
            && self.agents[&node].wake_at.is_none_or(|set| at < set)
        {
            self.agents.get_mut(&node).unwrap().wake_at = Some(at);
            self.at(at, node, SimEvent::Wake);
        }
    }

    fn record_event(&mut self, node: Node, event: Event) {
        let (what, of) = event_kind(&event);
        if of == self.watched {
            self.watched_events.push((self.now, what));
        }
        if self.pool.is_some() {
            *self.event_counts.entry(what).or_default() += 1;
        } else {
            let now = self.now;
            self.agents.get_mut(&node).unwrap().events.push((now, event));
        }
    }

    /// Sends a message if a connection exists; otherwise queues it and dials.
    fn send(&mut self, node: Node, boot: u64, to: Node, addr: SocketAddr, message: Outgoing) {
        if self.touch_connection(node, to) {
            return self.transmit(node, boot, to, message);
        }
        let now = self.now;
        let is_dialled = self.agents[&node].dialling.get(&addr).is_some_and(|until| *until > now);
        let is_gossip = matches!(&message, Outgoing::Datagram(bytes) if is_pure_gossip(bytes));
        if !is_dialled && !self.may_dial(node, is_gossip) {
            return;
        }
        let until = now + u64::try_from(self.options.probe_period.as_micros()).unwrap();
        let waiting = self.agents.get_mut(&node).unwrap().waiting.entry(to).or_default();
        waiting.retain(|(until, _)| now <= *until);
        if waiting.len() == WAITING_MAX {
            waiting.pop_front();
        }
        waiting.push_back((until, message));
        self.dial(node, addr);
    }

    fn transmit(&mut self, node: Node, boot: u64, to: Node, message: Outgoing) {
        match message {
            Outgoing::Datagram(bytes) => {
                let blocked = self.datagrams_blocked || self.blocked.contains(&(node, to));
                if !blocked && self.random() % 1000 >= self.loss_per_mille {
                    let delay = self.delay();
                    self.at(self.now + delay, to, SimEvent::Datagram { from: node, boot, bytes });
                }
            }
            Outgoing::Request(bytes) => {
                self.streams += 1;
                self.stream_bytes += bytes.len() as u64;
                let delay = self.stream_delay();
                self.at(self.now + delay, to, SimEvent::Request { from: node, boot, bytes });
            }
        }
    }

    fn corrupt(&mut self, mut bytes: Vec<u8>) -> Vec<u8> {
        if self.corruption_per_mille > 0 && self.random() % 1000 < self.corruption_per_mille && !bytes.is_empty() {
            let at = usize::try_from(self.random()).unwrap() % bytes.len();
            match self.random() % 3 {
                0 => bytes[at] ^= 1 << (self.random() % 8),
                1 => bytes.truncate(at),
                _ => bytes.insert(at, self.random().to_le_bytes()[0]),
            }
        }
        bytes
    }

    /// Returns the latency of a stream message. Each lost packet is retransmitted, which adds 50 ms.
    fn stream_delay(&mut self) -> u64 {
        let mut delay = self.delay();
        while self.random() % 1000 < self.loss_per_mille {
            delay += 50 * MS;
        }
        delay
    }

    fn is_connected(&self, from: Node, to: Node) -> bool {
        self.agents[&from].peers.contains_key(&to)
    }

    /// Returns whether a connection exists, and marks it as used.
    fn touch_connection(&mut self, from: Node, to: Node) -> bool {
        let now = self.now;
        let peer = self.agents.get_mut(&from).unwrap().peers.get_mut(&to);
        peer.map(|peer| peer.used = now).is_some()
    }

    /// If `node` is at its connection limit, closes the node's least recently used connections to make space for a new
    /// one. Both ends of each closed connection get `Input::Released`.
    fn evict_connections(&mut self, node: Node, new_peer: Node) {
        let peers = &self.agents[&node].peers;
        if peers.len() < self.connections_max || peers.contains_key(&new_peer) {
            return;
        }
        let mut old: Vec<(u64, Node)> =
            peers.iter().filter(|(_, p)| self.now - p.since >= EVICTION_AGE_MIN).map(|(n, p)| (p.used, *n)).collect();
        old.sort_unstable();
        old.truncate(peers.len() + 1 - self.connections_max);
        for (_, peer) in old {
            for (at, with) in [(node, peer), (peer, node)] {
                if self.agents.get_mut(&at).unwrap().peers.remove(&with).is_some() && self.agents[&at].up {
                    self.input(at, Input::Released { node: with });
                }
            }
        }
    }

    /// Returns whether `node` may dial a peer to send a message, and takes a rate-limit token if so. Without a
    /// connection limit, dials are rare and always allowed.
    fn may_dial(&mut self, node: Node, is_gossip: bool) -> bool {
        let now = std::time::Duration::from_micros(self.now);
        let reserved = if is_gossip { DIALS_RESERVED } else { 0 };
        let may = self.agents.get_mut(&node).unwrap().dials.take_leaving(reserved, now);
        may || self.connections_max == usize::MAX
    }

    fn reaches(&self, from: Node, to: Node) -> bool {
        !self.cut.contains(&(from, to)) && self.agents.get(&to).is_some_and(|agent| agent.up)
    }

    /// Dials an address unless a dial to it is in progress. An unanswered dial times out after a second.
    fn dial(&mut self, from: Node, to: SocketAddr) {
        let now = self.now;
        let agent = self.agents.get_mut(&from).unwrap();
        if agent.dialling.get(&to).is_some_and(|until| *until > now) || to.ip().is_unspecified() {
            return;
        }
        agent.dialling.insert(to, now + S);
        self.dials += 1;
        let boot = agent.boot;
        if let Some(target) = self.node_at.get(&to).copied()
            && target != from
            && self.agents.get(&target).is_some_and(|agent| agent.addr == to && agent.up)
        {
            let delay = self.stream_delay();
            self.at(now + delay, target, SimEvent::Dial { from, boot });
        }
    }

    fn connect(&mut self, node: Node, with: Node, boot: u64) {
        self.evict_connections(node, with);
        self.handshakes += 1;
        self.connections += 1;
        let connection = self.connections;
        let (epoch, addr) = {
            let peer = &self.agents[&with];
            (peer.epoch, peer.addr)
        };
        let name = self.agents[&with].core.member(with).unwrap().name.to_string();
        self.agents
            .get_mut(&node)
            .unwrap()
            .peers
            .insert(with, Peer { boot, connection, since: self.now, used: self.now });
        self.agents.get_mut(&node).unwrap().dialling.remove(&addr);
        let version = "0.1.0".to_string();
        self.input(node, Input::Contact { node: with, name, addr, epoch, boot, version });
        let agent = self.agents.get_mut(&node).unwrap();
        let (mine, waiting) = (agent.boot, agent.waiting.remove(&with).unwrap_or_default());
        for (until, message) in waiting {
            if self.now <= until && self.touch_connection(node, with) {
                self.transmit(node, mine, with, message);
            }
        }
    }

    fn is_current(&self, node: Node, boot: u64) -> bool {
        self.agents[&node].boot == boot
    }

    fn dispatch(&mut self, node: Node, what: SimEvent) {
        if !self.agents[&node].up {
            // A paused process notices a lost connection when it resumes.
            match what {
                SimEvent::Lost { .. } => self.at(self.now + S, node, what),
                SimEvent::Wake => self.agents.get_mut(&node).unwrap().wake_at = None,
                _ => {}
            }
            return;
        }
        match what {
            SimEvent::Wake => {
                self.agents.get_mut(&node).unwrap().wake_at.take_if(|at| *at <= self.now);
                match self.agents[&node].core.poll_timeout() {
                    Some(at) if at.0 <= self.now => drop(self.input(node, Input::Timeout)),
                    // The timer was postponed in the meantime.
                    later => self.wake_at(node, later),
                }
            }
            SimEvent::Datagram { from, boot, bytes } => {
                let known = self.agents[&node].peers.get(&from).is_some_and(|peer| peer.boot == boot);
                if known && self.reaches(from, node) {
                    self.input(node, Input::Datagram { from, bytes });
                }
            }
            SimEvent::Request { from, boot, bytes } => {
                let known = self.agents[&node].peers.get(&from).is_some_and(|peer| peer.boot == boot);
                if known && self.reaches(from, node) {
                    let reply = self.input(node, Input::Exchange { from, bytes }).expect("a reply");
                    self.stream_bytes += reply.len() as u64;
                    let (delay, boot) = (self.stream_delay(), self.agents[&node].boot);
                    self.at(self.now + delay, from, SimEvent::Reply { from: node, boot, bytes: reply });
                }
            }
            SimEvent::Reply { from, boot, bytes } => {
                let known = self.agents[&node].peers.get(&from).is_some_and(|peer| peer.boot == boot);
                if known && self.reaches(from, node) {
                    assert!(self.input(node, Input::ExchangeReply { from, bytes }).is_none());
                }
            }
            SimEvent::Dial { from, boot } => {
                if self.reaches(from, node) && self.reaches(node, from) && self.is_current(from, boot) {
                    let mine = self.agents[&node].boot;
                    let delay = self.stream_delay();
                    self.at(self.now + delay, from, SimEvent::Connected { with: node, boot: mine });
                    self.connect(node, from, boot);
                }
            }
            SimEvent::Connected { with, boot } => {
                if self.reaches(with, node) && self.is_current(with, boot) {
                    self.connect(node, with, boot);
                }
            }
            SimEvent::Lost { with, boot, connection } => {
                let same =
                    self.agents[&node].peers.get(&with).is_some_and(|p| (p.boot, p.connection) == (boot, connection));
                let answers = self.agents[&with].up && self.reaches(with, node) && self.is_current(with, boot);
                if same && !answers {
                    self.agents.get_mut(&node).unwrap().peers.remove(&with);
                    self.input(node, Input::Lost { node: with });
                }
            }
        }
    }

    pub(crate) fn run_until(&mut self, end: u64) {
        while let Some(entry) = self.queue.first_entry()
            && entry.key().0 <= end
        {
            let (when, (node, what)) = (entry.key().0, entry.remove());
            self.now = when;
            let what = match what {
                SimEvent::Datagram { from, boot, bytes } => {
                    SimEvent::Datagram { from, boot, bytes: self.corrupt(bytes) }
                }
                SimEvent::Request { from, boot, bytes } => SimEvent::Request { from, boot, bytes: self.corrupt(bytes) },
                SimEvent::Reply { from, boot, bytes } => SimEvent::Reply { from, boot, bytes: self.corrupt(bytes) },
                other => other,
            };
            self.dispatch(node, what);
        }
        self.now = end;
    }

    pub(crate) fn run(&mut self, span: u64) {
        self.run_until(self.now + span);
    }

    /// Runs in steps of 10 ms until `done` holds, and returns the elapsed time. Panics after `limit`.
    pub(crate) fn wait_until(&mut self, limit: u64, label: &str, done: impl Fn(&Self) -> bool) -> u64 {
        let start = self.now;
        while !done(self) {
            assert!(self.now - start < limit, "{label}: not within {} s\n{}", limit / S, self.describe());
            self.run(10 * MS);
        }
        self.now - start
    }
}
