//! Tests the connection pool with real gossip cores on a simulated network. The tests check the number of connections
//! and the handshake rate. They also check that no member is suspected merely for being unconnected.

use super::*;
use quorate_membership::{Event, Input, Local, Membership, Now, Options, Output, State, Tags, is_pure_gossip};
use std::net::SocketAddr;

const MS: u64 = 1_000;
const S: u64 = 1_000_000;
/// The duration of a handshake on a LAN: a few round trips and two signatures.
const HANDSHAKE: u64 = 8 * MS;
/// The time after which a dial to a dead agent fails.
const NO_ANSWER: u64 = 3 * S;
/// The tick interval.
const TICK: u64 = 100 * MS;

enum SimEvent {
    Tick,
    Datagram(u64, Vec<u8>),
    ExchangeRequest(u64, Vec<u8>),
    ExchangeReply(u64, Vec<u8>),
    HandshakeDone(u64),
    NoAnswer(u64),
    Closed(u64),
}

struct Agent {
    core: Membership,
    pool: ConnectionPool,
    up: BTreeMap<u64, ()>,
    alive: bool,
    woken: u64,
    failed: Vec<(u64, u64)>,
    suspected: usize,
    peak_connections: usize,
}

struct Simulation {
    now: u64,
    agents: BTreeMap<u64, Agent>,
    queue: BTreeMap<(u64, u64), (u64, SimEvent)>,
    sequence: u64,
    handshakes: u64,
    closed: u64,
    dials: u64,
}

fn addr(node: u64) -> SocketAddr {
    SocketAddr::from(([10, 0, (node >> 8) as u8, node as u8], 7373))
}

fn mono(at: u64) -> quorate_raft::Mono {
    quorate_raft::Mono(at)
}

impl Simulation {
    fn of(n: u64, capacity: usize) -> Self {
        let mut sim = Self {
            now: S,
            agents: BTreeMap::new(),
            queue: BTreeMap::new(),
            sequence: 0,
            handshakes: 0,
            closed: 0,
            dials: 0,
        };
        for node in 1..=n {
            let local = Local {
                node,
                name: format!("a{node}"),
                addr: addr(node),
                epoch: 1,
                boot: 11,
                version: "1".into(),
                tags: Tags::default(),
            };
            let core = Membership::new(Options::lan(), local, node * 7919, sim.clock()).unwrap();
            let mut pool = ConnectionPool::with_capacity(capacity);
            pool.resize(n as usize);
            let agent = Agent {
                core,
                pool,
                up: BTreeMap::new(),
                alive: true,
                woken: 0,
                failed: Vec::new(),
                suspected: 0,
                peak_connections: 0,
            };
            sim.agents.insert(node, agent);
            sim.at(sim.now + node * 997 % TICK, node, SimEvent::Tick);
        }
        sim
    }

    fn clock(&self) -> Now {
        Now { mono: quorate_membership::Mono(self.now), wall_us: 0 }
    }

    fn at(&mut self, at: u64, node: u64, what: SimEvent) {
        self.sequence += 1;
        self.queue.insert((at, self.sequence), (node, what));
    }

    fn input(&mut self, node: u64, input: Input) -> Option<Vec<u8>> {
        let clock = self.clock();
        let agent = self.agents.get_mut(&node).unwrap();
        agent.core.handle(clock, input);
        let mut reply = None;
        while let Some(output) = self.agents.get_mut(&node).unwrap().core.poll_output() {
            match output {
                Output::Datagram { to, bytes, .. } => self.send_or_queue(node, to, OutgoingMessage::Datagram(bytes)),
                Output::Exchange { to, bytes, .. } => self.send_or_queue(node, to, OutgoingMessage::Exchange(bytes)),
                Output::ExchangeReply { bytes, .. } => reply = Some(bytes),
                Output::SeedsWanted if node != 1 => self.dial(node, 1),
                Output::Reconnect { node: to, .. } => {
                    let agent = &self.agents[&node];
                    if !agent.core.is_alive(to) && !agent.up.contains_key(&to) {
                        self.dial(node, to);
                    }
                }
                Output::Event(Event::Failed(member)) => {
                    let now = self.now;
                    self.agents.get_mut(&node).unwrap().failed.push((now, member.node));
                }
                Output::Event(Event::Suspected(_)) => self.agents.get_mut(&node).unwrap().suspected += 1,
                _ => {}
            }
        }
        reply
    }

    fn send_or_queue(&mut self, node: u64, to: u64, outgoing: OutgoingMessage) {
        let now = mono(self.now);
        let agent = self.agents.get_mut(&node).unwrap();
        if agent.up.contains_key(&to) {
            agent.pool.mark_used(to, now);
            return self.deliver(node, to, outgoing);
        }
        let is_update_only = matches!(&outgoing, OutgoingMessage::Datagram(bytes) if is_pure_gossip(bytes));
        if agent.pool.enqueue(to, now, outgoing, Options::lan().probe_period, is_update_only) {
            self.dial(node, to);
        }
    }

    fn deliver(&mut self, node: u64, to: u64, outgoing: OutgoingMessage) {
        let at = self.now + MS;
        match outgoing {
            OutgoingMessage::Datagram(bytes) => self.at(at, to, SimEvent::Datagram(node, bytes)),
            OutgoingMessage::Exchange(bytes) => self.at(at, to, SimEvent::ExchangeRequest(node, bytes)),
            OutgoingMessage::Message(_) => {}
        }
    }

    fn dial(&mut self, node: u64, to: u64) {
        self.dials += 1;
        if self.agents.get(&to).is_some_and(|agent| agent.alive) {
            self.at(self.now + HANDSHAKE, node, SimEvent::HandshakeDone(to));
        } else {
            self.at(self.now + NO_ANSWER, node, SimEvent::NoAnswer(to));
        }
    }

    fn connect(&mut self, node: u64, with: u64) {
        let now = mono(self.now);
        let agent = self.agents.get_mut(&node).unwrap();
        if agent.up.insert(with, ()).is_some() {
            return;
        }
        agent.peak_connections = agent.peak_connections.max(agent.up.len());
        let waiting = agent.pool.up(with, now);
        let (name, addr) = (format!("a{with}"), addr(with));
        self.input(node, Input::Contact { node: with, name, addr, epoch: 1, boot: 11, version: "1".into() });
        waiting.into_iter().for_each(|outgoing| self.deliver(node, with, outgoing));
    }

    fn close(&mut self, node: u64, with: u64) {
        let agent = self.agents.get_mut(&node).unwrap();
        if agent.up.remove(&with).is_some() {
            agent.pool.down(with);
            self.input(node, Input::Released { node: with });
        }
    }

    fn handle_event(&mut self, node: u64, what: SimEvent) {
        if !self.agents[&node].alive {
            return;
        }
        let now = mono(self.now);
        let receive_from = |sim: &mut Self, from: u64| {
            let agent = sim.agents.get_mut(&node).unwrap();
            agent.pool.mark_used(from, now);
            agent.up.contains_key(&from)
        };
        match what {
            SimEvent::Tick => {
                let agent = self.agents.get_mut(&node).unwrap();
                let members = agent.core.alive_count();
                let closed = agent.pool.take_unwanted(now, members, |_| false);
                self.closed += closed.len() as u64;
                for with in closed {
                    self.close(node, with);
                    self.at(self.now + MS, with, SimEvent::Closed(node));
                }
                self.at(self.now + TICK, node, SimEvent::Tick);
            }
            SimEvent::Datagram(from, bytes) => {
                if receive_from(self, from) {
                    self.input(node, Input::Datagram { from, bytes });
                }
            }
            SimEvent::ExchangeRequest(from, bytes) => {
                if receive_from(self, from)
                    && let Some(bytes) = self.input(node, Input::Exchange { from, bytes })
                {
                    self.at(self.now + MS, from, SimEvent::ExchangeReply(node, bytes));
                }
            }
            SimEvent::ExchangeReply(from, bytes) => {
                if receive_from(self, from) {
                    self.input(node, Input::ExchangeReply { from, bytes });
                }
            }
            SimEvent::HandshakeDone(to) => {
                if self.agents[&to].alive {
                    self.handshakes += 1;
                    self.connect(to, node);
                    self.connect(node, to);
                }
            }
            SimEvent::NoAnswer(to) => self.agents.get_mut(&node).unwrap().pool.failed(to, now),
            SimEvent::Closed(with) => self.close(node, with),
        }
    }

    fn run(&mut self, span: u64) {
        let end = self.now + span;
        loop {
            let timer = self.agents.iter().filter(|(_, a)| a.alive);
            let timer = timer.filter_map(|(n, a)| Some((a.core.poll_timeout()?.0, *n))).min();
            let next = self.queue.first_key_value().map(|((at, _), _)| *at);
            match (timer, next) {
                (Some((at, node)), next) if next.is_none_or(|next| at <= next) && at <= end => {
                    self.now = self.now.max(at);
                    self.agents.get_mut(&node).unwrap().woken += 1;
                    self.input(node, Input::Timeout);
                }
                (_, Some(at)) if at <= end => {
                    self.now = self.now.max(at);
                    if let Some(((_, _), (node, what))) = self.queue.pop_first() {
                        self.handle_event(node, what);
                    }
                }
                _ => break,
            }
        }
        self.now = end;
    }

    fn alive(&self) -> impl Iterator<Item = &Agent> {
        self.agents.values().filter(|agent| agent.alive)
    }

    fn is_converged(&self) -> bool {
        let count = self.alive().count();
        self.alive().all(|agent| agent.core.alive_count() == count)
    }

    fn run_until(&mut self, limit: u64, what: &str, done: impl Fn(&Self) -> bool) -> u64 {
        let start = self.now;
        while !done(self) {
            assert!(self.now - start < limit, "{what}: not within {} s", limit / S);
            self.run(200 * MS);
        }
        self.now - start
    }

    fn kill(&mut self, node: u64) {
        self.agents.get_mut(&node).unwrap().alive = false;
        let others: Vec<u64> = self.agents[&node].up.keys().copied().collect();
        // Peers notice the closed connection after the transport's idle timeout.
        others.into_iter().for_each(|with| self.at(self.now + 4 * S, with, SimEvent::Closed(node)));
    }
}

/// Simulates a gossip cluster of `n` agents. All must converge, stay near the connection limit, handshake rarely,
/// suspect no healthy member, and detect a killed one.
fn run_scenario(n: u64, capacity: usize, quiet_period: u64) {
    let mut sim = Simulation::of(n, capacity);
    let converged_after = sim.run_until(120 * S, "all find together", Simulation::is_converged);
    sim.run(60 * S);
    let (handshakes, closed, dials) = (sim.handshakes, sim.closed, sim.dials);
    let suspected: usize = sim.alive().map(|a| a.suspected).sum();
    sim.agents.values_mut().for_each(|agent| agent.peak_connections = agent.up.len());
    sim.run(quiet_period);
    let agents = n as f64 * (quiet_period / S) as f64;
    let rate = (sim.handshakes - handshakes) as f64 / agents;
    let most = sim.alive().map(|agent| agent.peak_connections).max().unwrap();
    let mean = sim.alive().map(|agent| agent.up.len()).sum::<usize>() / n as usize;
    let new_suspicions = sim.alive().map(|a| a.suspected).sum::<usize>() - suspected;
    assert!(sim.alive().all(|agent| agent.failed.is_empty()), "no member is declared failed");
    assert_eq!(new_suspicions, 0, "a cold connection causes no suspicion");
    assert!(sim.is_converged());
    // Simultaneous dials cause a few extra handshakes, so the bound is loose. It still fails if every message causes a
    // handshake.
    assert!(rate < 4.0, "{rate} handshakes a second and agent");
    assert!(most <= capacity + capacity / 2, "{most} connections");
    assert!(sim.dials - dials < 6 * n * (quiet_period / S));
    sim.kill(n);
    let dead = n;
    let begun = sim.now;
    let known = sim.run_until(60 * S, "it is known to be dead", |sim| {
        sim.alive().all(|agent| agent.core.member(dead).is_none_or(|m| m.state == State::Failed))
    });
    let first = sim.alive().flat_map(|a| &a.failed).filter(|(_, of)| *of == dead).map(|(at, _)| at - begun).min();
    assert!(
        sim.alive().all(|agent| agent.failed.iter().all(|(_, of)| *of == dead)),
        "no other member is declared failed"
    );
    // Dials to a dead member must back off: one after a second, then less and less often.
    let before = sim.dials;
    let handshakes_before = sim.handshakes;
    sim.run(10 * S);
    let failed_dials = (sim.dials - before).saturating_sub(sim.handshakes - handshakes_before);
    println!(
        "{n} agents, room for {capacity}: whole after {:.1} s; connections {mean} on average, {most} at most; \
         {rate:.2} handshakes and {:.2} closings a second and agent; a death known to the first after {:.1} s, to all \
         after {:.1} s; {failed_dials} dials in vain in the 10 s after",
        converged_after as f64 / S as f64,
        (sim.closed - closed) as f64 / agents,
        first.unwrap_or_default() as f64 / S as f64,
        known as f64 / S as f64,
    );
    assert!(failed_dials < 3 * n, "{failed_dials} failed dials");
}

#[test]
#[ignore = "`.ci/full-tests` runs it"]
fn seventy_agents_converge_with_sixteen_connections_each() {
    run_scenario(70, 16, 20 * S);
}

/// Simulates a large gossip cluster with the production connection limit. Runs only if a cluster size is given:
/// `QUORATE_WARM_AGENTS=500 cargo test --release -p quorate-node --lib pool`.
#[test]
fn large_cluster_converges_with_default_connection_limit() {
    if let Some(n) = std::env::var("QUORATE_WARM_AGENTS").ok().and_then(|text| text.parse().ok()) {
        run_scenario(n, WARM_MAX, 120 * S);
    }
}

#[test]
fn unreachable_member_is_dialed_with_exponential_backoff() {
    let mut pool = ConnectionPool::default();
    pool.resize(100);
    let outgoing = || OutgoingMessage::Datagram(vec![1]);
    let (mut dialled, mut at) = (Vec::new(), 0);
    while at < 200 * S {
        if pool.enqueue(7, mono(at), outgoing(), Duration::from_millis(500), false) {
            dialled.push(at / S);
            pool.failed(7, mono(at));
        }
        at += 100 * MS;
    }
    assert_eq!(dialled, [0, 1, 3, 7, 15, 31, 61, 91, 121, 151, 181], "1 s, doubled up to 30 s");
    // An incoming connection from the member clears its backoff.
    pool.up(7, mono(at));
    pool.down(7);
    assert!(pool.enqueue(7, mono(at), outgoing(), Duration::from_millis(500), false));
}

#[test]
fn dials_are_rate_limited_with_reserve_for_probes() {
    let mut pool = ConnectionPool::default();
    pool.resize(100);
    let ttl = Duration::from_millis(500);
    let mut enqueue = |node: u64, is_update_only| {
        let dialled = pool.enqueue(node, mono(0), OutgoingMessage::Datagram(vec![1]), ttl, is_update_only);
        if dialled {
            pool.up(node, mono(0));
        }
        dialled
    };
    assert_eq!((1..=100).filter(|node| enqueue(*node, true)).count(), 16);
    assert_eq!((101..=200).filter(|node| enqueue(*node, false)).count(), 16);
    let later =
        |pool: &mut ConnectionPool, at| pool.enqueue(999, mono(at), OutgoingMessage::Datagram(vec![1]), ttl, false);
    assert!(!later(&mut pool, 60 * MS) && later(&mut pool, 63 * MS), "sixteen a second");
}

#[test]
fn messages_queued_for_pending_dial_are_bounded_and_expire() {
    let mut pool = ConnectionPool::default();
    pool.resize(100);
    let ttl = Duration::from_millis(500);
    assert!(pool.enqueue(7, mono(0), OutgoingMessage::Datagram(vec![0]), ttl, false));
    for i in 1..=9 {
        assert!(
            !pool.enqueue(7, mono(u64::from(i) * 50 * MS), OutgoingMessage::Datagram(vec![i]), ttl, false),
            "once is enough"
        );
    }
    let flushed = pool.up(7, mono(700 * MS));
    assert_eq!(
        flushed,
        [4, 5, 6, 7, 8, 9].map(|i| OutgoingMessage::Datagram(vec![i])),
        "at most eight, none later than it is worth"
    );
}

#[test]
fn pool_closes_least_recently_used_connections_but_never_pinned_ones() {
    let mut pool = ConnectionPool::with_capacity(10);
    pool.resize(200);
    for node in 0..30 {
        pool.up(node, mono(node * MS));
    }
    assert_eq!(pool.take_unwanted(mono(S), 200, |_| false), [0; 0], "too new to be evicted");
    pool.mark_used(0, mono(6 * S));
    let closed = pool.take_unwanted(mono(6 * S), 200, |node| node == 2);
    assert_eq!(closed, [1, 3, 4, 5, 6, 7, 8, 9], "a few at a time");
    closed.into_iter().for_each(|node| pool.down(node));
    pool.mark_used(29, mono(50 * S));
    let unused = pool.take_unwanted(mono(61 * S), 200, |node| node == 2);
    assert_eq!(unused.len(), 8);
    assert!(!unused.contains(&29) && !unused.contains(&2));
    // The long idle timeout applies if the cluster is small enough for every member to be probed within that time.
    let mut small = ConnectionPool::with_capacity(100);
    small.resize(100);
    small.up(1, mono(0));
    assert_eq!(small.take_unwanted(mono(149 * S), 100, |_| false), [0; 0]);
    assert_eq!(small.take_unwanted(mono(150 * S), 100, |_| false), [1]);
}

#[test]
fn switch_between_full_mesh_and_sparse_mode_has_hysteresis() {
    let mut pool = ConnectionPool::default();
    let mut after = |members| {
        pool.resize(members);
        pool.is_sparse()
    };
    assert_eq!([64, 65, 64, 49, 48, 64, 65].map(&mut after), [false, true, true, true, false, false, true]);
}
