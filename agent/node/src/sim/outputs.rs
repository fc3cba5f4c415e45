//! Executes a node's outputs as the server does.
//!
//! Messages cross the network in the wire format, so every run also tests the codec.

use super::client::OperationOutcome as OpEnd;
use super::event::{Dial, Event, ProcessEvent};
use super::invariant::Invariant;
use super::logs::LogName;
use super::machine::Machine;
use super::plan::letter;
use super::world::World;
use crate::node::{
    Class, Declarations, Input, LogMessage, LogRef, Output, PeerMessage, Pulse, QueryResponse, RaftMessage,
    ShardsMessage,
};
use crate::wire::{decode_peer, encode_peer};
use bytes::Bytes;
use quorate_raft::NodeId;

impl World {
    pub(super) fn output(&mut self, machine: usize, output: Output) {
        let at = self.at;
        let Some(process) = &mut self.machines[machine].process else { return };
        let run_id = process.run_id;
        match output {
            Output::Storage(log, output) => {
                if let Some(log) = self.open_log(machine, log, &output) {
                    self.storage_output(machine, log, output);
                }
            }
            Output::Published(log, published) => {
                if let Some(log) = self.open_log(machine, log, &published) {
                    self.published(machine, log, &published);
                }
            }
            Output::Shards(output) => self.folder_output(machine, output),
            Output::Access(output) => self.access_output(machine, output),
            Output::SaveSigningKeys(keys) => self.save_later(machine, ProcessEvent::SaveSigningKeys(keys)),
            Output::SaveBootstrapVote { change, record } => self.queue_bootstrap_vote(machine, change, &record),
            Output::Send { node, class, message } => self.send(machine, run_id, node, class, &message),
            Output::SendSecret { node, key, message } => {
                let route = self.network.route(machine, run_id, node);
                let peer = route.map(|(link, to)| &self.machines[self.network.links[&link].ends[to].machine]);
                if peer.is_some_and(|peer| peer.identity.certified.is_some_and(|(proved, _)| proved == key)) {
                    self.send(machine, run_id, node, Class::Peer, &message);
                }
            }
            Output::Datagram { node, bytes, .. } => self.datagram(machine, run_id, node, bytes),
            Output::Exchange { node, bytes, .. } => {
                let Some((link, to)) = self.network.route(machine, run_id, node) else { return };
                self.network.mark_sent(link, to, at);
                self.count_message(&bytes);
                let delivery =
                    self.network.arrival(link, to, (Class::Peer, bytes.len()), at, &mut self.streams.network[machine]);
                let end = self.network.links[&link].ends[to].clone();
                let is_open = self.network.is_open(machine, end.machine) && !self.network.links[&link].is_severed;
                if is_open && !self.is_gossip_lost(machine) {
                    let from_node = self.machines[machine].node;
                    let asked = ProcessEvent::ExchangeRequest { from: machine, from_run_id: run_id, from_node, bytes };
                    self.push_to(delivery.arrives, end.machine, end.run_id, asked);
                }
            }
            Output::ExchangeReply { token, bytes } => self.send_exchange_response(machine, token, bytes),
            Output::DialSeed { seed } => {
                if let Ok(addr) = seed.parse() {
                    return self.dial(machine, run_id, Dial::Seed(seed), addr);
                }
                let found = self.resolve(machine, &seed);
                self.push_to(
                    at + self.network.lookup_us,
                    machine,
                    run_id,
                    ProcessEvent::Input(Input::Resolved { name: seed, found, missing: Vec::new() }),
                );
            }
            Output::Keep { node, addr } => self.add_persistent_peer(machine, node, addr),
            Output::Unkeep { node } => self.remove_persistent_peer(machine, node),
            Output::StopRedialling { node } => drop(process.persistent_peers.remove(&node)),
            Output::Dial { node, addr } => self.dial(machine, run_id, Dial::Once(node), addr),
            Output::Release { node } => self.release(machine, run_id, node),
            Output::CutOff { node, offence } => {
                let text = format!(
                    "{} disconnected the correct node {node} for a protocol violation: {offence:?}",
                    letter(machine)
                );
                self.checker.report_violation(Invariant::NoFalseOffence, text);
            }
            Output::Free(_) => self.counters.count("states passed on to be freed"),
            Output::ResetLog(reset) => self.reset_log(machine, &reset),
            Output::Answer { request, result } => self.on_response(machine, request, OpEnd::Answered(result)),
            Output::Notification { .. } => {}
            Output::Event(event) => self.on_event_delivered(machine, run_id, &event),
            Output::Asked { id, query } => {
                self.on_query_received(machine, run_id, id);
                self.feed(machine, Input::QueryAnswered { id, response: QueryResponse::Complete(Some(query.payload)) });
            }
            Output::Services(_)
            | Output::Directory(_)
            | Output::Completeness(_)
            | Output::ServiceAddress(_)
            | Output::Advertise(_)
            | Output::StoppedServices(_) => {}
            Output::JoinedLog { log_id } => {
                process.log_id = Some(log_id);
                if !self.machines[machine].foreign {
                    if self.log_ids.is_empty() && self.machines[machine].expect > 0 {
                        self.counters.count("founded together");
                    }
                    if self.log_ids.insert(log_id) {
                        self.check_clock_of_founder(machine);
                    }
                }
            }
            Output::Lineage(output) => self.lineage_output(machine, run_id, output),
            Output::Remember(known) => self.machines[machine].known = known,
            Output::SaveTags { id, tags } => {
                self.machines[machine].tags = tags;
                let saved = ProcessEvent::Input(Input::TagsSaved { id, result: Ok(()) });
                let later = self.streams.timing[machine].between(100, 5_000);
                self.push_to(self.at + later, machine, run_id, saved);
            }
            Output::SaveFacts { id, facts, is_partial } => {
                if !is_partial {
                    self.machines[machine].facts = Default::default();
                }
                self.machines[machine].facts.overlay(*facts);
                let saved = ProcessEvent::Input(Input::FactsSaved { id, result: Ok(()) });
                let later = self.streams.timing[machine].between(100, 5_000);
                self.push_to(self.at + later, machine, run_id, saved);
            }
            Output::Stopped => {
                // Queued checkpoints are saved before the process exits.
                for log in self.machines[machine].open_logs() {
                    self.save_checkpoint(machine, log);
                }
                self.log(format_args!("{} has stopped", letter(machine)));
                self.count_fault("stopped", machine);
                self.machines[machine].disk.kill();
                self.end_process(machine);
                if let Some(rest_us) = self.machines[machine].restart_delay_us {
                    self.start_at(machine, at + rest_us);
                }
            }
            Output::Departed => {
                self.log(format_args!("{} has left", letter(machine)));
                self.count_fault("departed", machine);
                self.machines[machine].departed = true;
                self.machines[machine].disk.kill();
                self.end_process(machine);
                if let Some(rest_us) = self.machines[machine].restart_delay_us {
                    self.start_at(machine, at + rest_us);
                }
            }
            Output::Note { level, text, .. } => {
                self.counters.add("suspicions", text.ends_with("is suspected").into());
                // A warning that an agent lost acknowledged entries is correct if that agent's disk was deliberately
                // corrupted or copied. Any other Raft alarm is a violation.
                let about = |m: &Machine| {
                    let agent = format!("agent {}: ", m.name);
                    let mut shards = m.shards.iter().filter(|(_, folder)| folder.was_corrupted);
                    m.was_corrupted && text.starts_with(&agent)
                        || shards.any(|(key, _)| {
                            text.starts_with(&format!("shard {} ", key.number)) && text.contains(&agent)
                        })
                };
                if text.contains("has lost entries that it acknowledged") && self.machines.iter().any(about) {
                    self.counters.count("lost entries told");
                } else if text.contains("alarm of Raft") {
                    let what = format!("{} raises an alarm although all agents are correct: {text}", letter(machine));
                    self.checker.report_violation(Invariant::NoFalseOffence, what);
                }
                self.log(format_args!("{} says {level:?}: {text}", letter(machine)))
            }
        }
    }

    // ---- messages ----

    fn send(&mut self, machine: usize, run_id: u64, node: NodeId, class: Class, message: &PeerMessage) {
        if let Some((log, raft)) = raft_message(&self.machines[machine], message)
            && !self.machines[machine].foreign
        {
            self.check_raft_send(machine, log, (node, self.reaches(machine, run_id, node)), raft);
            self.count_entries(log, node, raft);
        }
        let Some((link, to)) = self.network.route(machine, run_id, node) else {
            self.counters.count("sends without a connection");
            return self.inbox.extend(Input::for_unsent(node, class, message).map(|input| (machine, input)));
        };
        if let Some(counter) = self.network.drops(message) {
            return self.counters.count(counter);
        }
        let waiting = self.network.links.get(&link).map_or(0, |l| l.stalled[to].len() as u64);
        if waiting >= self.plan.knobs.queue_frames {
            self.counters.count("queue full");
            return self.inbox.extend(Input::for_unsent(node, class, message).map(|input| (machine, input)));
        }
        let bytes = Bytes::from(encode_peer(message).concat());
        self.count_message(&bytes);
        self.network.mark_sent(link, to, self.at);
        let delivery =
            self.network.arrival(link, to, (class, bytes.len()), self.at, &mut self.streams.network[machine]);
        self.counters.add("packets lost", delivery.lost);
        self.counters.add("frames late", u64::from(delivery.late));
        let (bulk_epoch, other) = self.network.links.get(&link).map_or((0, 0), |l| (l.bulk_epoch, l.ends[to].machine));
        if self.network.breaking.remove(&machine) || self.network.breaking.remove(&other) {
            // Reset the connection while the frame is in flight.
            let breaks = self.at + (delivery.arrives - self.at) / 2;
            self.push(breaks, Event::Closed { link, side: to });
        }
        self.push(delivery.arrives, Event::Frame { link, to, class, bytes, bulk_epoch });
    }

    fn check_raft_send(
        &mut self,
        machine: usize,
        log: LogName,
        (node, is_connected): (NodeId, bool),
        raft: &RaftMessage,
    ) {
        let at = self.at;
        self.check_log(log, |checker, machines| {
            let from = &machines[machine];
            let Some(stored) = from.stored(log) else { return };
            let is_copied = machines.iter().any(|m| m.retired && m.is_up() && m.node == from.node);
            let earlier = from.replica(log).and_then(|(_, open)| open.earlier_hard_state);
            let synced = (earlier.unwrap_or(stored.durable.hard_state), stored.durable.log.len() as u64);
            checker.on_raft_send(from.node, node, raft, synced, is_connected || !is_copied);
            checker.check_leader_rules(machine, machines, (node, is_connected), raft, at);
        });
    }

    /// Counts the entries in a Raft message, and two signs of wasted traffic: entries that the receiver already has on
    /// disk, and conflict responses caused by a gap in the receiver's log.
    fn count_entries(&mut self, log: LogName, node: NodeId, raft: &RaftMessage) {
        if raft.message.kind() == "conflict" {
            self.counters.count("conflicts");
        }
        let (Some(first), Some(last)) = (raft.entries.first(), raft.entries.last()) else { return };
        let (first, last) = (first.header().index.0, last.header().index.0);
        self.counters.add("entries sent", last + 1 - first);
        if let Some(to) = self.machines.iter().find(|m| m.node == node) {
            let held = to.stored(log).map_or(0, |stored| stored.durable.log.len() as u64);
            self.counters.add("entries sent again", (held.min(last) + 1).saturating_sub(first));
        }
    }

    pub(super) fn frame(&mut self, link: u64, to: usize, class: Class, bytes: Bytes, bulk_epoch: u64) {
        let Some(l) = self.network.links.get_mut(&link) else { return };
        let (machine, run_id, from) = (l.ends[to].machine, l.ends[to].run_id, l.ends[1 - to].machine);
        if !l.ends[to].up || (class == Class::Bulk && bulk_epoch != l.bulk_epoch) {
            self.counters.count("frames lost");
            return;
        }
        let not_read = self.network.not_reading.contains(&machine);
        if not_read || l.is_severed || self.network.cut.contains(&(from, machine)) || !l.stalled[to].is_empty() {
            l.stalled[to].push_back((class, bytes));
            self.counters.count("frames stalled");
            return;
        }
        let node = l.ends[1 - to].node;
        if !self.is_alive(machine, run_id) {
            return;
        }
        match decode_peer(bytes) {
            Ok(message) => {
                let log = match &message {
                    PeerMessage::Log(LogRef::Shard(seed), _) => {
                        self.machines[from].shard_with_seed(*seed).unwrap_or_default()
                    }
                    _ => LogName::Main,
                };
                self.log(format_args!("{} <- {} {}", log.on(machine), letter(from), label(&message)));
                if let Some((log, _)) = raft_message(&self.machines[machine], &message) {
                    let at = self.at;
                    self.check_log(log, |checker, machines| checker.on_raft_receive(machine, machines, node, at));
                }
                if let PeerMessage::Shards(message) = &message
                    && let ShardsMessage::Pulse(pulse) = &**message
                {
                    self.observe_pulse(machine, node, pulse);
                }
                self.feed(machine, Input::Peer { node, message });
            }
            Err(error) => self
                .checker
                .report_violation(Invariant::Decodes, format!("cannot decode a frame from {}: {error}", letter(from))),
        }
    }

    /// Counts a pulse from `node` as contact, but only for the shards that `node` has declared in the recipient's term.
    fn observe_pulse(&mut self, machine: usize, node: NodeId, Pulse(_, _, declarations, _): &Pulse) {
        let Some(process) = &mut self.machines[machine].process else { return };
        let declared = process.declared.entry(node).or_default();
        match declarations {
            Declarations::Same => {}
            Declarations::All(all) => *declared = all.iter().copied().collect(),
            Declarations::Changed(changes) => {
                for (seed, term) in changes {
                    declared.remove(seed);
                    declared.extend(term.map(|term| (*seed, term)));
                }
            }
        }
        let declared: Vec<_> =
            process.shards.keys().filter_map(|key| Some((*key, *declared.get(&key.seed)?))).collect();
        for (key, term) in declared {
            let (log, at) = (LogName::Shard(key), self.at);
            if self.machines[machine].stored(log).is_some_and(|stored| stored.durable.hard_state.term == term) {
                self.check_log(log, |checker, machines| checker.on_raft_receive(machine, machines, node, at));
            }
        }
    }

    /// Resends the queued frames whose path is open again.
    pub(super) fn unstall(&mut self) {
        let mut released = Vec::new();
        for (id, link) in self.network.links.iter_mut().filter(|(_, link)| !link.is_severed) {
            for to in 0..2 {
                let (from, machine) = (link.ends[1 - to].machine, link.ends[to].machine);
                if !self.network.cut.contains(&(from, machine)) && !self.network.not_reading.contains(&machine) {
                    let bulk_epoch = link.bulk_epoch;
                    released
                        .extend(link.stalled[to].drain(..).map(|(class, bytes)| (*id, to, class, bytes, bulk_epoch)));
                }
            }
        }
        for (link, to, class, bytes, bulk_epoch) in released {
            let Some(from) = self.network.links.get(&link).map(|l| l.ends[1 - to].machine) else { continue };
            let arrives =
                self.network.arrival(link, to, (class, bytes.len()), self.at, &mut self.streams.network[from]).arrives;
            self.push(arrives, Event::Frame { link, to, class, bytes, bulk_epoch });
        }
    }

    fn datagram(&mut self, machine: usize, run_id: u64, node: NodeId, bytes: Vec<u8>) {
        let Some((link, to)) = self.network.route(machine, run_id, node) else { return };
        self.network.mark_sent(link, to, self.at);
        self.count_message(&bytes);
        let (end, from) = {
            let ends = &self.network.links[&link].ends;
            (ends[to].clone(), ends[1 - to].node)
        };
        let node = self.machines[machine].node;
        self.network.record_gossip(machine, end.machine, self.at, node, &bytes);
        let random = &mut self.streams.network[machine];
        let copies = if random.chance(self.network.duplicate) { 2 } else { 1 };
        self.counters.add("datagrams doubled", copies - 1);
        for _ in 0..copies {
            let random = &mut self.streams.network[machine];
            let lost = random.chance(self.network.loss_between([machine, end.machine]));
            let reorder_delay = self.network.reorder_delay(random);
            let arrives = self.at + self.network.delay(random) + reorder_delay;
            // Datagrams are not buffered for a receiver that has stopped reading.
            let unread = self.network.not_reading.contains(&end.machine) || self.is_gossip_lost(machine);
            if lost || unread || self.network.links[&link].is_severed || !self.network.is_open(machine, end.machine) {
                self.counters.count("datagrams lost");
                continue;
            }
            self.counters.add("datagrams overtaken", u64::from(reorder_delay > 0));
            let datagram = ProcessEvent::Datagram { link, from, bytes: bytes.clone() };
            self.push_to(arrives, end.machine, end.run_id, datagram);
        }
    }

    fn count_message(&mut self, bytes: &[u8]) {
        self.counters.count("messages");
        self.counters.add("message bytes", bytes.len() as u64);
    }

    fn is_gossip_lost(&self, machine: usize) -> bool {
        self.gossip_lost.get(&machine).is_some_and(|until| *until > self.at)
    }

    /// Delivers a request to exchange gossip membership tables. `requester` holds the sender's machine, run ID and node
    /// ID at the time of sending. That machine may have been wiped and become another node since then.
    pub(super) fn on_exchange_request(
        &mut self,
        machine: usize,
        run_id: u64,
        requester: (usize, u64, NodeId),
        bytes: Vec<u8>,
    ) {
        let (from, from_run_id, node) = requester;
        if !self.is_alive(machine, run_id) || self.network.route(machine, run_id, node).is_none() {
            return;
        }
        self.next_token += 1;
        let token = self.next_token;
        self.exchanges.insert((machine, token), (from, from_run_id));
        self.log(format_args!("{} exchanges tables with {}", letter(machine), letter(from)));
        self.feed(machine, Input::Exchange { node, token, bytes });
    }

    fn send_exchange_response(&mut self, machine: usize, token: u64, bytes: Vec<u8>) {
        let Some((to, run_id)) = self.exchanges.remove(&(machine, token)) else {
            return self
                .checker
                .report_violation(Invariant::OneAnswer, format!("{} answered an exchange twice", letter(machine)));
        };
        self.count_message(&bytes);
        if self.network.is_open(machine, to) && !self.is_gossip_lost(machine) {
            let arrives = self.at + self.network.delay(&mut self.streams.network[machine]);
            let from = self.machines[machine].node;
            self.push_to(arrives, to, run_id, ProcessEvent::ExchangeResponse { from, bytes });
        }
    }
}

/// Returns the Raft message in `message` and its log, unless `machine` has never had that log.
fn raft_message<'a>(machine: &Machine, message: &'a PeerMessage) -> Option<(LogName, &'a RaftMessage)> {
    match message {
        PeerMessage::Log(LogRef::Main, LogMessage::Raft(raft)) => Some((LogName::Main, raft)),
        PeerMessage::Log(LogRef::Shard(seed), LogMessage::Raft(raft)) => Some((machine.shard_with_seed(*seed)?, raft)),
        _ => None,
    }
}

/// Names the type of a message, for the trace.
fn label(message: &PeerMessage) -> &'static str {
    match message {
        PeerMessage::Log(_, message) => match message {
            LogMessage::Raft(raft) => raft.message.kind(),
            LogMessage::Forward { .. } | LogMessage::ForwardOnTerms { .. } => "forward",
            LogMessage::Forwarded { .. } => "forwarded",
            LogMessage::Ask { .. } => "ask",
            LogMessage::Answered { .. } => "answered",
            LogMessage::RepairRequest { .. } => "repair request",
            LogMessage::Chain { .. } => "chain",
            LogMessage::RepairReply { .. } => "repair reply",
            LogMessage::State { .. } => "state",
        },
        PeerMessage::View(_) => "view",
        PeerMessage::Joined { .. } => "joined",
        PeerMessage::Missed { .. } => "missed",
        PeerMessage::News(_) => "news",
        PeerMessage::Founding(_) => "founding",
        PeerMessage::Shards(_) => "shards",
        PeerMessage::Access(_) => "access",
        PeerMessage::SigningKey(_) => "signing key",
        PeerMessage::Lineage(_) => "lineage",
        PeerMessage::Stability(_) => "stability",
    }
}
