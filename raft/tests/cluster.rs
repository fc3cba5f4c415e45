//! A test cluster: Raft cores with simulated time, network and disks, advanced one event at a time.
//!
//! The cluster only carries out the cores' outputs. [`InvariantChecker`] observes everything that happens and checks it
//! for safety violations.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap, VecDeque};

use quorate_raft::*;

use crate::checker::InvariantChecker;
use crate::machine::*;

pub(crate) type Micros = u64;
pub(crate) const MS: Micros = 1000;

pub(crate) fn node(n: u64) -> NodeId {
    NodeId::new(n).expect("not zero")
}

pub(crate) fn set(nodes: &[u64]) -> BTreeSet<NodeId> {
    nodes.iter().map(|&n| node(n)).collect()
}

/// A scheduled message delivery or fsync completion.
enum Event {
    Deliver(Box<Packet>),
    Flushed(NodeId, BootId, PersistTicket),
}

/// A simulated cluster: its machines, network, clock and event queue.
pub(crate) struct Cluster {
    pub(crate) now: Micros,
    pub(crate) machines: BTreeMap<NodeId, Machine>,
    pub(crate) options: Options,
    /// The fsync latency that a machine gets when it starts.
    pub(crate) fsync: Micros,
    pub(crate) network_faults: NetworkFaults,
    pub(crate) checker: InvariantChecker,
    pub(crate) cut: BTreeSet<(NodeId, NodeId)>,
    /// Message kinds that the network drops.
    pub(crate) dropped_kinds: BTreeSet<&'static str>,
    /// Messages that were intercepted instead of delivered. The test delivers them manually.
    pub(crate) captured: Vec<Packet>,
    pub(crate) capture: BTreeSet<(NodeId, NodeId, &'static str)>,
    pub(crate) sent: BTreeMap<&'static str, u64>,
    /// Entries that a machine cannot read from its disk. A message that would contain such an entry is not sent.
    pub(crate) unreadable: BTreeSet<(NodeId, LogIndex)>,
    /// If set, records a copy of every message that is sent.
    pub(crate) tap: Option<Vec<Packet>>,
    events: BinaryHeap<Reverse<(Micros, u64)>>,
    payloads: BTreeMap<u64, Event>,
    sequence: u64,
    pub(crate) random: Random,
    pub(crate) next_ticket: u64,
    pub(crate) boots: u64,
    pub(crate) truncations: u64,
    pub(crate) replays: u64,
    /// The simulated time of the last step, and the number of steps taken since the clock last advanced.
    steps_at_instant: (Micros, u32),
}

/// Maximum delay of a replayed message.
pub(crate) const REPLAY_DELAY_MAX: Micros = 3_000 * MS;

/// Maximum number of steps that may run without the simulated clock advancing. If a test exceeds this limit, a Raft
/// core keeps requesting a timeout and then fails to handle that timeout.
const STEPS_PER_INSTANT_MAX: u32 = 100_000;

impl Cluster {
    /// Creates a cluster of `n` voters with ids 1 to `n`, each with the initial configuration in its log.
    pub(crate) fn of(n: u64) -> Self {
        let mut c = Self::empty();
        let initial_entry = Entry {
            term: Term(1),
            kind: EntryKind::Configuration(Configuration {
                voters: set(&(1..=n).collect::<Vec<_>>()),
                ..Default::default()
            }),
            data: 0,
            bytes: 0,
        };
        c.checker.committed_log(&initial_entry);
        for i in 1..=n {
            let disk = Disk {
                hard_state: HardState { term: Term(1), vote: None },
                log: vec![initial_entry.clone()],
                ..Disk::default()
            };
            c.add_with(i, disk);
        }
        c
    }

    pub(crate) fn empty() -> Self {
        Self {
            now: 1_000_000,
            machines: BTreeMap::new(),
            options: Options::default(),
            fsync: MS,
            network_faults: NetworkFaults { delay_max: 2 * MS, ..NetworkFaults::default() },
            checker: InvariantChecker::default(),
            cut: BTreeSet::new(),
            dropped_kinds: BTreeSet::new(),
            captured: Vec::new(),
            capture: BTreeSet::new(),
            sent: BTreeMap::new(),
            unreadable: BTreeSet::new(),
            tap: None,
            events: BinaryHeap::new(),
            payloads: BTreeMap::new(),
            sequence: 0,
            random: Random::new(1),
            next_ticket: 0,
            boots: 0,
            truncations: 0,
            replays: 0,
            steps_at_instant: (0, 0),
        }
    }

    /// Reseeds election timeouts and network delays, and restarts all nodes.
    pub(crate) fn seed(mut self, seed: u64) -> Self {
        self.random = Random::new(seed);
        self.restart_all()
    }

    pub(crate) fn restart_all(mut self) -> Self {
        let all: Vec<_> = self.machines.keys().copied().collect();
        for id in all {
            self.crash(id);
            self.restart(id);
        }
        self
    }

    /// Adds a machine with an empty disk.
    pub(crate) fn add(&mut self, n: u64) -> NodeId {
        self.add_with(n, Disk::default())
    }

    pub(crate) fn add_with(&mut self, n: u64, disk: Disk) -> NodeId {
        let id = node(n);
        let machine = Machine {
            raft: None,
            boot: BootId::ZERO,
            log: disk.log.clone(),
            disk,
            writes: VecDeque::new(),
            flushing: None,
            fsync: Some(MS),
            proposed: VecDeque::new(),
            boots_known: BTreeMap::new(),
            alarms: Vec::new(),
            halted: None,
            writes_seen: 0,
        };
        self.checker.disk(id, &machine.disk);
        self.machines.insert(id, machine);
        self.restart(id);
        id
    }

    pub(crate) fn bootstrap(&mut self, id: NodeId) {
        self.input(id, Input::Bootstrap);
    }

    // ---- event loop ----

    pub(crate) fn clock(&self) -> Now {
        Now { mono: Mono(self.now), wall: Wall(0) }
    }

    fn schedule(&mut self, at: Micros, event: Event) {
        self.sequence += 1;
        self.events.push(Reverse((at, self.sequence)));
        self.payloads.insert(self.sequence, event);
    }

    /// Processes the next event or timeout that is due by `until`. Returns false if there is none.
    pub(crate) fn step(&mut self, until: Micros) -> bool {
        self.steps_at_instant =
            if self.steps_at_instant.0 == self.now { (self.now, self.steps_at_instant.1 + 1) } else { (self.now, 0) };
        assert!(
            self.steps_at_instant.1 < STEPS_PER_INSTANT_MAX,
            "simulated time does not advance\n{}",
            self.describe()
        );
        let event = self.events.peek().map(|Reverse((at, _))| *at);
        let timeout = self.machines.iter().filter_map(|(id, m)| Some((m.raft.as_ref()?.poll_timeout()?.0, *id))).min();
        let timeout = timeout.map(|(at, id)| (at.max(self.now), id));
        match (event, timeout) {
            (event, Some((at, id))) if at <= until && event.is_none_or(|event| at <= event) => {
                self.now = self.now.max(at);
                self.input(id, Input::Timeout);
                true
            }
            (Some(at), _) if at <= until => {
                self.now = self.now.max(at);
                if let Some(Reverse((_, key))) = self.events.pop() {
                    match self.payloads.remove(&key) {
                        Some(Event::Deliver(packet)) => self.deliver(*packet),
                        Some(Event::Flushed(id, boot, ticket)) => self.flushed(id, boot, ticket),
                        None => {}
                    }
                }
                true
            }
            _ => {
                self.now = self.now.max(until);
                false
            }
        }
    }

    pub(crate) fn run(&mut self, time: Micros) -> &mut Self {
        let until = self.now + time;
        while self.step(until) {}
        self
    }

    /// Runs until `condition` is true. Panics after ten seconds of simulated time.
    pub(crate) fn until(&mut self, what: &str, condition: impl Fn(&Self) -> bool) -> &mut Self {
        let deadline = self.now + 10_000 * MS;
        while !condition(self) {
            assert!(self.step(deadline), "waited ten seconds for: {what}\n{}", self.describe());
        }
        self
    }

    pub(crate) fn input(&mut self, id: NodeId, input: Input) {
        let clock = self.clock();
        let Some(raft) = self.machines.get_mut(&id).and_then(|m| m.raft.as_mut()) else { return };
        raft.handle(clock, input);
        self.drain(id, &[]);
    }

    pub(crate) fn drain(&mut self, id: NodeId, arrived: &[(LogIndex, u64)]) {
        loop {
            let Some(machine) = self.machines.get_mut(&id) else { return };
            let Some(output) = machine.raft.as_mut().and_then(Raft::poll_output) else { break };
            self.handle_output(id, output, arrived);
        }
        self.checker.check_node(id, &self.machines);
        self.start_flush(id);
    }

    fn handle_output(&mut self, id: NodeId, output: Output, arrived: &[(LogIndex, u64)]) {
        match output {
            Output::Persist(write) => self.persist(id, write, arrived),
            Output::Send { to, message } => self.send(id, to, message),
            Output::Committed { index } => self.checker.committed(id, index, &self.machines),
            Output::Accepted { ticket, position } => self.checker.accepted(ticket, position),
            Output::Done { ticket, outcome } => self.checker.done(ticket, outcome),
            Output::ReadReady { ticket, index } => self.checker.read_ready(ticket, index),
            Output::RoleChanged | Output::ConfigurationChanged => {}
            Output::Alarm { what, .. } => self.machine(id).alarms.push(what),
            Output::Halted(why) => self.machine(id).halted = Some(why),
        }
    }

    pub(crate) fn machine(&mut self, id: NodeId) -> &mut Machine {
        self.machines.get_mut(&id).expect("a machine of this cluster")
    }

    fn persist(&mut self, id: NodeId, write: Persist, arrived: &[(LogIndex, u64)]) {
        let machine = self.machines.get_mut(&id).expect("known");
        machine.writes_seen += 1;
        let mut entries = Vec::new();
        for shape in &write.append {
            let received = arrived.iter().find(|(index, _)| *index == shape.position.index).map(|(_, data)| *data);
            let data = match (&shape.kind, received) {
                (_, Some(data)) => data,
                (EntryKind::Normal, None) => machine.proposed.pop_front().expect("bytes of this proposal").0,
                (_, None) => 0,
            };
            entries.push(Entry { term: shape.position.term, kind: shape.kind.clone(), data, bytes: shape.bytes });
        }
        if let Some(from) = write.truncate_from {
            machine.log.truncate(from.0 as usize - 1);
            self.truncations += 1;
        }
        if let Some(first) = write.append.first() {
            assert_eq!(first.position.index.0 as usize, machine.log.len() + 1, "appends are contiguous");
        }
        for entry in &entries {
            let before = machine.log.last().map_or(Term::ZERO, |e| e.term);
            if arrived.is_empty() {
                self.checker.check_one_change_at_a_time(machine, entry);
            }
            self.checker.appended(LogIndex(machine.log.len() as u64 + 1), before, entry);
            machine.log.push(entry.clone());
        }
        machine.writes.push_back((write, entries));
    }

    pub(crate) fn start_flush(&mut self, id: NodeId) {
        let now = self.now;
        let jitter = self.random.below(200);
        let Some(machine) = self.machines.get_mut(&id) else { return };
        if machine.flushing.is_some() || machine.raft.is_none() {
            return;
        }
        let (Some(fsync), Some((last, _))) = (machine.fsync, machine.writes.back()) else { return };
        let (ticket, boot) = (last.ticket, machine.boot);
        machine.flushing = Some(ticket);
        self.schedule(now + fsync + jitter, Event::Flushed(id, boot, ticket));
    }

    fn flushed(&mut self, id: NodeId, boot: BootId, ticket: PersistTicket) {
        let machine = self.machine(id);
        if machine.boot != boot || machine.raft.is_none() {
            return;
        }
        machine.flushing = None;
        while machine.writes.front().is_some_and(|(write, _)| write.ticket <= ticket) {
            if let Some((write, entries)) = machine.writes.pop_front() {
                machine.disk.apply(&write, &entries);
            }
        }
        let disk = self.machines[&id].disk.hard_state;
        self.checker.hard_state(id, disk);
        self.input(id, Input::Persisted { ticket });
    }

    /// Stalls (`true`) or resumes the fsyncs of a node.
    pub(crate) fn set_disk_stalled(&mut self, id: NodeId, stalled: bool) {
        self.machine(id).fsync = (!stalled).then_some(MS);
        self.start_flush(id);
    }

    /// Simulates a full disk: makes the terms and votes of all pending writes durable, but not their entries.
    pub(crate) fn persist_hard_states_only(&mut self, id: NodeId) {
        let machine = self.machine(id);
        let mut newest = None;
        for (write, _) in &mut machine.writes {
            if let Some(hard_state) = write.hard_state.take() {
                machine.disk.hard_state = hard_state;
                newest = Some(write.ticket);
            }
        }
        let disk = machine.disk.hard_state;
        if let Some(ticket) = newest {
            self.checker.hard_state(id, disk);
            self.input(id, Input::HardStatePersisted { ticket });
        }
    }

    fn send(&mut self, from: NodeId, to: NodeId, message: Message) {
        *self.sent.entry(message.kind()).or_default() += 1;
        self.checker.sent(from, to, &message, &self.machines[&from]);
        let sender = &self.machines[&from];
        let mut entries = Vec::new();
        let mut data = Vec::new();
        if let Some((first, last)) = message.entries() {
            for index in first.0..=last.0 {
                if self.unreadable.contains(&(from, LogIndex(index))) {
                    return;
                }
                let Some(entry) = sender.log.get(index as usize - 1) else { return };
                let position = Position { index: LogIndex(index), term: entry.term };
                entries.push(EntryShape { position, kind: entry.kind.clone(), bytes: entry.bytes });
                data.push((LogIndex(index), entry.data));
            }
        }
        let packet = Packet { from, from_boot: sender.boot, to, message, entries, data };
        if let Some(tap) = &mut self.tap {
            tap.push(packet.clone());
        }
        let kind = packet.message.kind();
        if self.capture.contains(&(from, to, kind)) {
            return self.captured.push(packet);
        }
        if self.cut.contains(&(from, to))
            || self.dropped_kinds.contains(kind)
            || self.random.chance(self.network_faults.drop)
        {
            return;
        }
        let delay = 100 + self.network_faults.latency + self.random.below(self.network_faults.delay_max);
        if self.random.chance(self.network_faults.duplicate) {
            let again = delay + self.random.below(20 * MS);
            self.schedule(self.now + again, Event::Deliver(Box::new(packet.clone())));
        }
        if self.random.chance(self.network_faults.replay) {
            self.replays += 1;
            let again = delay + self.random.below(REPLAY_DELAY_MAX);
            self.schedule(self.now + again, Event::Deliver(Box::new(packet.clone())));
        }
        self.schedule(self.now + delay, Event::Deliver(Box::new(packet)));
    }

    pub(crate) fn deliver(&mut self, packet: Packet) {
        let Packet { from, from_boot, to, message, entries, data } = packet;
        if self.machines.get(&to).is_none_or(|m| m.raft.is_none()) || self.cut.contains(&(from, to)) {
            return;
        }
        // Simulate the handshake at the start of a connection, in which each side learns the other's boot id (which
        // changes with every restart).
        if self.machines[&from].boot == from_boot && self.machines[&from].raft.is_some() {
            self.handshake(from, to);
            self.handshake(to, from);
        }
        let clock = self.clock();
        if let Some(raft) = self.machine(to).raft.as_mut() {
            raft.handle(clock, Input::Message { from, message, entries });
        }
        self.drain(to, &data);
    }

    fn handshake(&mut self, to: NodeId, peer: NodeId) {
        let boot = self.machines[&peer].boot;
        if self.machine(to).boots_known.insert(peer, boot) != Some(boot) {
            self.input(to, Input::PeerUp { peer, boot });
        }
    }
}
