//! The state of a simulation run: virtual time, machines, network and clients, driven by one event queue.
//! `World` replaces the server (I/O layer). It passes inputs to the production `Node`, executes the node's outputs, and
//! makes no decisions for an agent.

use super::access_request::AccessClients;
use super::checker::InvariantChecker;
use super::client::Operation;
use super::counters::Counters;
use super::event::{Dial, Event, ProcessEvent};
use super::event_history::EventHistory;
use super::fake_signer::{CLUSTER_TOKEN, LIGHT_TOKEN};
use super::fence_request::FenceClients;
use super::invariant::Invariant;
use super::key_client::KeyClients;
use super::lock_client::LockClient;
use super::logs::LogName;
use super::machine::Machine;
use super::network::{Link, Network};
use super::pin_request::SentPinRequest;
use super::plan::{MS, Plan, letter};
use super::program::Program;
use super::random::{Random, RandomStreams};
use super::report::Report;
use super::script::Consumer;
use super::store_request::{SentRequest, StoreRequest};
use super::topic_client::TopicClient;
use super::trace::Trace;
use crate::node::{Input, ShardKey};
use crate::sizes;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap, VecDeque};

/// The interval at which the transport checks for idle connections.
const HOUSEKEEPING_US: u64 = 250 * MS;
/// The number of events per simulated second above which agents are assumed to be in an endless message loop. Even busy
/// runs stay below a tenth of this number.
const EVENTS_PER_SECOND_MAX: u64 = 200_000;

/// The complete state of one simulation run.
pub(super) struct World {
    pub(super) at: u64,
    pub(super) plan: Plan,
    pub(super) machines: Vec<Machine>,
    pub(super) moves: Vec<u8>,
    pub(super) network: Network,
    pub(super) streams: RandomStreams,
    /// The checker of the main log and of the cluster as a whole. It also keeps the first violation in any shard.
    pub(super) checker: InvariantChecker,
    /// The checker of each shard that has ever had a folder.
    pub(super) shard_checkers: BTreeMap<ShardKey, InvariantChecker>,
    pub(super) counters: Counters,
    /// The IDs of all logs that any agent has created or joined.
    pub(super) log_ids: BTreeSet<[u8; 16]>,
    pub(super) trace: Trace,
    pub(super) operations: Vec<Operation>,
    pub(super) next_value: u64,
    /// The index of the next call in each client's script.
    pub(super) calls_made: Vec<usize>,
    pub(super) consumers: Vec<Consumer>,
    pub(super) event_history: EventHistory,
    pub(super) programs: Vec<Program>,
    pub(super) key_clients: KeyClients,
    pub(super) lock_clients: Vec<LockClient>,
    pub(super) topic_clients: Vec<TopicClient>,
    pub(super) access_clients: AccessClients,
    pub(super) fence_clients: FenceClients,
    /// The unanswered requests about keys and locks, by their index in `operations`.
    pub(super) store_requests: BTreeMap<usize, SentRequest>,
    /// The unanswered appends and queries of the clients of users' state machines, by their index in `operations`.
    pub(super) pin_requests: BTreeMap<usize, SentPinRequest>,
    /// Whether clients are still sending requests. This becomes `false` when the fault phase ends.
    pub(super) clients_run: bool,
    /// The time of the most recent disk loss.
    pub(super) wiped_at: u64,
    /// The latest time at which a pending operator command may still start.
    pub(super) operators_until: u64,
    /// The time until which a leave may still be in progress.
    pub(super) leaving_until: u64,
    /// The pending exchanges of gossip membership tables. Maps the responding machine and the exchange's token to the
    /// requester's machine and run ID.
    pub(super) exchanges: BTreeMap<(usize, u64), (usize, u64)>,
    pub(super) next_token: u64,
    /// The machines with a power loss scheduled during a disk operation, and their downtime.
    pub(super) pending_power_loss: BTreeMap<usize, u64>,
    /// The machines that lose their disks after their next bootstrap vote, and for how long they are then down.
    pub(super) wipes_after_vote: BTreeMap<usize, u64>,
    /// The machines that a progress check (see `outage.rs`) keeps down. They do not start until the check releases
    /// them.
    pub(super) held_down: BTreeSet<usize>,
    /// For each agent, the number of times a corrupting fault was postponed because it was not yet safe.
    pub(super) fault_deferrals: BTreeMap<usize, u64>,
    /// The machine, if any, that sends well-formed but wrong entries and snapshots to its peers.
    #[cfg(test)]
    pub(super) forger: Option<usize>,
    /// Overrides the duration of a checkpoint save, in microseconds.
    #[cfg(test)]
    pub(super) checkpoint_duration_us: Option<u64>,
    /// The machines whose gossip is dropped, and the time at which that ends.
    pub(super) gossip_lost: BTreeMap<usize, u64>,
    /// The event queue: (time, sequence number, slot in `pending`), earliest first.
    queue: BinaryHeap<Reverse<(u64, u64, usize)>>,
    pending: Vec<Option<Event>>,
    /// The free slots in `pending`.
    free: Vec<usize>,
    sequence: u64,
    /// The number of events processed.
    pub(super) events: u64,
    /// The current simulated second and the number of events in it.
    busy: (u64, u64),
    pub(super) inbox: VecDeque<(usize, Input)>,
    /// Makes all agents use small pages and small steps of compaction.
    _small_sizes: Option<sizes::reduced::Guard>,
    /// Whether agents only pretend to store their access tables, and no checker compares those. Both take time in
    /// proportion to the table at each change.
    pub(super) skips_access_tables: bool,
}

impl World {
    /// Creates a simulation at the start of `plan`.
    pub(super) fn new(plan: Plan) -> Self {
        let small_sizes = sizes::reduced::Guard::new();
        let mut streams = RandomStreams::new(plan.seed, plan.agents.len());
        let machines: Vec<Machine> =
            plan.agents.iter().enumerate().map(|(at, agent)| Machine::new(at, agent, &mut streams.ids[at])).collect();
        let mut world = Self {
            at: 0,
            moves: vec![0; machines.len()],
            network: Network::new(&plan.knobs),
            streams,
            checker: InvariantChecker::new(plan.knobs.autopilot().replace_after(), plan.clock_rate_max()),
            shard_checkers: BTreeMap::new(),
            counters: Counters::default(),
            log_ids: BTreeSet::new(),
            trace: Trace::default(),
            operations: Vec::new(),
            next_value: 0,
            calls_made: vec![0; plan.script.len()],
            event_history: EventHistory::default(),
            programs: Program::all_of(&plan),
            key_clients: KeyClients::of(&plan),
            lock_clients: LockClient::all_of(&plan),
            topic_clients: TopicClient::all_of(&plan),
            access_clients: AccessClients::default(),
            fence_clients: FenceClients::default(),
            store_requests: BTreeMap::new(),
            pin_requests: BTreeMap::new(),
            consumers: plan.consumers.iter().map(Consumer::new).collect(),
            clients_run: true,
            wiped_at: 0,
            operators_until: 0,
            leaving_until: 0,
            exchanges: BTreeMap::new(),
            next_token: 0,
            pending_power_loss: BTreeMap::new(),
            wipes_after_vote: BTreeMap::new(),
            held_down: BTreeSet::new(),
            fault_deferrals: BTreeMap::new(),
            #[cfg(test)]
            forger: None,
            #[cfg(test)]
            checkpoint_duration_us: None,
            gossip_lost: BTreeMap::new(),
            queue: BinaryHeap::new(),
            pending: Vec::new(),
            free: Vec::new(),
            sequence: 0,
            events: 0,
            busy: (0, 0),
            inbox: VecDeque::new(),
            _small_sizes: Some(small_sizes),
            skips_access_tables: false,
            machines,
            plan,
        };
        if let Some((trimmed, readable)) = world.plan.knobs.restored {
            world.restore_backup(trimmed, readable);
        }
        world.choose_address_sources();
        world.schedule();
        world
    }

    /// Schedules the initial events of the plan.
    fn schedule(&mut self) {
        for machine in 0..self.machines.len() {
            let at = self.plan.agents[machine].start_us;
            self.start_at(machine, at);
        }
        for step in self.plan.steps.clone() {
            self.push(step.at_us, Event::Act { action: step.action });
        }
        for client in 0..self.plan.script.len() {
            self.next_call(client);
        }
        if self.plan.knobs.events_us > 0 {
            self.push(self.plan.knobs.events_us, Event::Broadcast);
        }
        if self.plan.knobs.is_fleet {
            self.push(0, Event::CheckFleet);
        }
        for program in 0..self.programs.len() {
            self.push(self.plan.knobs.programs_us, Event::Program { program });
        }
        for client in 0..self.key_clients.clients.len() {
            self.push(self.plan.knobs.keys_us, Event::KeyClient { client });
        }
        for client in 0..self.lock_clients.len() {
            self.push(self.plan.knobs.keys_us, Event::LockClient { client });
        }
        for client in 0..self.topic_clients.len() {
            self.push(self.plan.knobs.topics_us, Event::TopicClient { client });
        }
        if self.has_own_authority() {
            match self.plan.knobs.has_cluster_token {
                true => [CLUSTER_TOKEN, LIGHT_TOKEN]
                    .into_iter()
                    .for_each(|it| self.checker.on_token_requested(it, u32::MAX)),
                false => self.machines[0].identity.has_init_flag = true,
            }
            self.push(self.plan.knobs.access_us, Event::Access);
        }
        if self.plan.knobs.fences_us > 0 {
            self.push(self.plan.knobs.fences_us, Event::FenceClients { step: 0 });
        }
        if self.plan.knobs.pins_us > 0 {
            self.push(self.plan.knobs.pins_us, Event::PinClients { step: 0 });
        }
        for consumer in 0..self.consumers.len() {
            self.push(self.plan.consumers[consumer].every_us, Event::Consume { consumer });
        }
        if self.plan.agents.iter().filter(|a| a.bootstrap && !a.foreign).count() > 1 {
            self.counters.count("two formers");
        }
        self.push(HOUSEKEEPING_US, Event::Housekeeping);
    }

    /// Schedules an event for one run of the agent's process on `machine`, identified by `run_id`. The event is dropped
    /// if that process exits first.
    pub(super) fn push_to(&mut self, at: u64, machine: usize, run_id: u64, what: ProcessEvent) {
        self.push(at, Event::To { machine, run_id, what });
    }

    pub(super) fn push(&mut self, at: u64, event: Event) {
        self.sequence += 1;
        let slot = self.free.pop().unwrap_or(self.pending.len());
        match self.pending.get_mut(slot) {
            Some(free) => *free = Some(event),
            None => self.pending.push(Some(event)),
        }
        self.queue.push(Reverse((at.max(self.at), self.sequence, slot)));
    }

    /// Adds a machine that is not in the plan, and returns its index.
    pub(super) fn add_machine(&mut self, build: impl FnOnce(usize, &mut Random) -> Machine) -> usize {
        let at = self.machines.len();
        self.streams.add_machine();
        self.machines.push(build(at, &mut self.streams.ids[at]));
        self.moves.push(0);
        at
    }

    pub(super) fn start_at(&mut self, machine: usize, at: u64) {
        if !self.machines[machine].starting && !self.machines[machine].retired {
            self.machines[machine].starting = true;
            self.push(at, Event::Start { machine });
        }
    }

    pub(super) fn log(&mut self, what: std::fmt::Arguments<'_>) {
        self.trace.line(self.at, what);
    }

    /// Returns the checker of `log`. A shard has none until its first folder is built.
    pub(super) fn checker_of(&self, log: LogName) -> Option<&InvariantChecker> {
        match log {
            LogName::Main => Some(&self.checker),
            LogName::Shard(key) => self.shard_checkers.get(&key),
        }
    }

    /// Passes an observation to the checker of `log`.
    pub(super) fn check_log(&mut self, log: LogName, observe: impl FnOnce(&mut InvariantChecker, &[Machine])) {
        let LogName::Shard(key) = log else { return observe(&mut self.checker, &self.machines) };
        let checker = self.shard_checkers.entry(key).or_insert_with(|| self.checker.for_shard(key));
        observe(checker, &self.machines);
        if let Some(violation) = checker.violation() {
            self.checker.report_violation(violation.invariant, format!("shard {}: {}", key.number, violation.what));
        }
    }

    /// Runs until simulated time `until` or the first invariant violation.
    pub(super) fn run_to(&mut self, until: u64) {
        while self.checker.violation().is_none()
            && let Some(Reverse((at, _, _))) = self.queue.peek()
            && *at <= until
        {
            self.step();
        }
        self.at = self.at.max(until);
    }

    /// Lets `us` pass on all clocks without any event, as if every machine were suspended.
    #[cfg(test)]
    pub(super) fn skip(&mut self, us: u64) {
        self.at += us;
        let postpone = |Reverse((at, sequence, slot))| Reverse((at + us, sequence, slot));
        self.queue = std::mem::take(&mut self.queue).into_iter().map(postpone).collect();
    }

    /// Makes the agents use pages of the real size. Must be called before they start.
    #[cfg(test)]
    pub(super) fn use_real_sizes(&mut self) {
        self._small_sizes = None;
    }

    /// Runs until `condition` is true. Returns `false` after `within` microseconds or on an invariant violation.
    pub(super) fn run_until(&mut self, within: u64, mut condition: impl FnMut(&mut Self) -> bool) -> bool {
        let until = self.at + within;
        while self.at < until && self.checker.violation().is_none() {
            if condition(self) {
                return true;
            }
            self.run_to((self.at + 20 * MS).min(until));
        }
        self.checker.violation().is_none() && condition(self)
    }

    fn step(&mut self) {
        let Some(Reverse((at, _, slot))) = self.queue.pop() else { return };
        let Some(event) = self.pending.get_mut(slot).and_then(Option::take) else { return };
        self.free.push(slot);
        self.at = at;
        self.events += 1;
        self.check_event_rate();
        // A suspended process receives its events when it resumes.
        if let Some(process) = self.paused_target(&event).and_then(|m| self.machines[m].process.as_mut()) {
            return process.deferred_events.push_back(event);
        }
        self.dispatch(event);
        while let Some((machine, input)) = self.inbox.pop_front() {
            self.feed(machine, input);
        }
    }

    /// Detects endless message loops between agents, which would keep the simulation in one second forever.
    fn check_event_rate(&mut self) {
        let second = self.at / 1_000_000;
        if self.busy.0 != second {
            self.busy = (second, 0);
        }
        self.busy.1 += 1;
        // The limit is for each hundred agents.
        let limit = EVENTS_PER_SECOND_MAX * self.machines.len().div_ceil(100) as u64;
        if self.busy.1 > limit {
            let what = format!("more than {limit} events occurred in second {second}");
            self.checker.report_violation(Invariant::NoStorm, what);
        }
    }

    /// Returns the target machine of `event` if its process is suspended.
    fn paused_target(&self, event: &Event) -> Option<usize> {
        let machine = match event {
            Event::To { machine, .. } => *machine,
            Event::Frame { link, to, .. } => self.network.links.get(link)?.ends[*to].machine,
            Event::Closed { link, side } => self.network.links.get(link)?.ends[*side].machine,
            Event::HandshakeDone { link } => self.network.links.get(link)?.ends[1].machine,
            _ => return None,
        };
        (self.machines[machine].process.as_ref()?.paused_until > self.at).then_some(machine)
    }

    /// Resumes a suspended process and delivers its deferred events.
    pub(super) fn resume(&mut self, machine: usize) {
        let Some(process) = &mut self.machines[machine].process else { return };
        process.paused_until = process.paused_until.min(self.at);
        for event in std::mem::take(&mut process.deferred_events) {
            self.push(self.at, event);
        }
    }

    /// Whether the process with this run ID is still running on `machine`.
    pub(super) fn is_alive(&self, machine: usize, run_id: u64) -> bool {
        self.machines[machine].process.as_ref().is_some_and(|p| p.run_id == run_id)
    }

    fn dispatch(&mut self, event: Event) {
        match event {
            Event::Start { machine } => self.start(machine),
            Event::To { machine, run_id, what } => {
                if self.is_alive(machine, run_id) {
                    self.dispatch_to_process(machine, run_id, what);
                }
            }
            Event::HandshakeDone { link } => self.finish_handshake(link),
            Event::Closed { link, side } => self.link_down(link, side, "closed by the other side"),
            Event::Frame { link, to, class, bytes, bulk_epoch } => self.frame(link, to, class, bytes, bulk_epoch),
            Event::Call { client, call } => self.call(client, call),
            Event::Retry { client, call, number } => self.retry_call(client, call, number),
            // Follow-up actions of a fault are dropped once the fault phase has ended.
            Event::Act { action } if self.clients_run => self.act(&action),
            Event::MoveFault { action } if self.clients_run => self.poll_move_fault(action),
            Event::Act { .. } | Event::MoveFault { .. } => {}
            Event::Consume { consumer } => self.consume(consumer),
            Event::Program { program } => self.step_program(program),
            Event::KeyClient { client } => self.step_key_client(client),
            Event::KeyAttempt { call } => self.attempt_key_call(call),
            Event::LockClient { client } => self.step_lock_client(client),
            Event::DelayedWrite { machine, request } => self.deliver_late(machine, StoreRequest::Keys(*request)),
            Event::DelayedCommand { machine, command } => self.deliver_late(machine, StoreRequest::Command(*command)),
            Event::PinClients { step } => self.step_pin_clients(step),
            Event::FenceClients { step } => self.step_fence_clients(step),
            Event::TopicClient { client } => self.step_topic_client(client),
            Event::PollTopicCommand { kind, operation, attempts_left } => {
                self.poll_topic_command(kind, operation, attempts_left);
            }
            Event::TopicDeleted { first_shard } => {
                self.checker.on_topic_deleted(&self.machines, &self.shard_checkers, first_shard)
            }
            Event::Access => self.step_access(),
            Event::Broadcast => self.broadcast_next(),
            Event::CheckFleet => self.check_fleet(),
            Event::PlugIn { machine } => self.plug_in(machine),
            Event::DiskSpaceRestored { machine } => self.machines[machine].disk.set_capacity(None),
            Event::ResumeReading { machine } => self.resume_reading(machine),
            Event::RetryForget { machine, tries } => self.retry_forget(machine, tries),
            Event::Undo { kind } => self.retry_undo(kind),
            Event::PollRemoval { machine, node, polls_left } => self.poll_removal(machine, node, polls_left),
            Event::StopCopy { copy } => self.stop_copy(copy),
            Event::Housekeeping => {
                self.housekeeping();
                self.count_packets(HOUSEKEEPING_US);
                (0..self.machines.len()).for_each(|machine| self.report_space(machine));
                self.push(self.at + HOUSEKEEPING_US, Event::Housekeeping);
            }
        }
    }

    fn dispatch_to_process(&mut self, machine: usize, run_id: u64, what: ProcessEvent) {
        let Some(process) = &mut self.machines[machine].process else { return };
        match what {
            ProcessEvent::Wake => {
                if process.wake_at.is_some_and(|at| at <= self.at) {
                    process.wake_at = None;
                    self.feed(machine, Input::Timeout);
                }
            }
            ProcessEvent::DrainOutputs => self.drain_outputs(machine),
            ProcessEvent::RetransmitDial { dial, addr, started } => {
                self.continue_dial(machine, run_id, (dial, addr), started)
            }
            ProcessEvent::Dialled { dial, addr } => self.dialled(machine, run_id, dial, addr),
            ProcessEvent::DialTimeout { dial: Dial::Seed(seed), addr } if self.finds_waiting_agent(machine, addr) => {
                self.feed(machine, Input::SeedWaiting { seed });
            }
            ProcessEvent::DialTimeout { dial, addr } => {
                self.dial_failed(machine, run_id, dial, &format!("no answer from {addr} over UDP"));
            }
            ProcessEvent::Redial { node } => self.redial(machine, run_id, node),
            ProcessEvent::Datagram { link, from, bytes } => {
                // Datagrams are dropped until the handshake has completed.
                let up = |l: &Link| l.ends.iter().any(|e| e.machine == machine && e.up);
                if self.network.links.get(&link).is_some_and(up) {
                    self.log(format_args!("{} gossip of {from}, {} bytes", letter(machine), bytes.len()));
                    self.feed(machine, Input::Datagram { node: from, bytes });
                }
            }
            ProcessEvent::ExchangeRequest { from, from_run_id, from_node, bytes } => {
                self.on_exchange_request(machine, run_id, (from, from_run_id, from_node), bytes);
            }
            ProcessEvent::ExchangeResponse { from, bytes } => {
                self.feed(machine, Input::ExchangeReply { node: from, bytes })
            }
            ProcessEvent::Log { log, epoch, what } => self.dispatch_to_log(machine, log, epoch, what),
            ProcessEvent::Folder(step) => self.folder_step(machine, step),
            ProcessEvent::WriteBootstrapVote { change, bytes } => self.write_bootstrap_vote(machine, change, bytes),
            ProcessEvent::SaveAccessTable(copy) => self.save_access_table(machine, &copy),
            ProcessEvent::SaveSigningKeys(keys) => self.save_signing_keys(machine, &keys),
            ProcessEvent::CloseRevoked => self.close_revoked(machine, run_id),
            ProcessEvent::Input(input) => self.feed(machine, input),
            ProcessEvent::Resume => self.resume(machine),
        }
    }

    // ---- event loop ticks ----

    pub(super) fn feed(&mut self, machine: usize, input: Input) {
        let now = self.machines[machine].clock(self.at);
        let tick_us = self.plan.knobs.turn_us;
        let Some(process) = &mut self.machines[machine].process else { return };
        process.node.handle(now, input);
        if process.drain_at.is_none() {
            process.tick_began_at = now.mono;
        }
        if tick_us == 0 {
            return self.drain_outputs(machine);
        }
        // Delay processing the outputs, so that several inputs are handled in one tick of the event loop, as in the
        // server.
        if process.drain_at.is_none_or(|at| at <= self.at) {
            let (run_id, at) = (process.run_id, self.at + self.streams.timing[machine].below(tick_us));
            if at <= self.at {
                return self.drain_outputs(machine);
            }
            process.drain_at = Some(at);
            self.push_to(at, machine, run_id, ProcessEvent::DrainOutputs);
        }
    }

    /// Executes the node's outputs and schedules its next timer.
    pub(super) fn drain_outputs(&mut self, machine: usize) {
        while let Some(process) = &mut self.machines[machine].process
            && let Some(output) = process.node.poll_output()
        {
            self.output(machine, output);
        }
        let Some(process) = &mut self.machines[machine].process else { return };
        process.drain_at = None;
        let (run_id, clock) = (process.run_id, process.clock);
        let Some(due) = process.node.poll_timeout() else { return };
        let due = clock.when(due).max(self.at + 1);
        if process.wake_at.is_none_or(|at| at > due || at < self.at) {
            process.wake_at = Some(due);
            self.push_to(due, machine, run_id, ProcessEvent::Wake);
        }
    }
}

impl World {
    /// Finishes the run and returns its report.
    pub(super) fn report(mut self) -> Report {
        for machine in 0..self.machines.len() {
            self.count_disk(machine);
        }
        for checker in self.shard_checkers.values().chain([&self.checker]) {
            self.counters.merge(checker.move_counts());
        }
        self.counters.merge(self.checker.access_counts());
        let trace = std::mem::take(&mut self.trace);
        Report {
            plan: self.plan.clone(),
            trace_hash: trace.hash(),
            trace_lines: trace.lines(),
            events: self.events,
            lasted_us: self.at,
            trace: trace.into_lines(),
            counters: std::mem::take(&mut self.counters),
            violation: self.checker.violation().cloned(),
        }
    }
}

impl Drop for World {
    /// Prints the plan and the end of the trace if a panic, such as a failed assertion in an agent, ends the run.
    fn drop(&mut self) {
        if std::thread::panicking() {
            let tail: Vec<&str> = self.trace.tail().collect();
            let from = tail.len().saturating_sub(60);
            eprintln!("{}\n{}", self.plan, tail[from..].join("\n"));
        }
    }
}
