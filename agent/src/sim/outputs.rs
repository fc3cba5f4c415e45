//! Executes a node's outputs as the server and its disk threads do.
//!
//! Messages cross the network in the wire format, so every run also tests the codec.

use super::client::OperationOutcome as OpEnd;
use super::event::{Dial, Event, ProcessEvent};
use super::exit_reason::ExitReason;
use super::invariant::Invariant;
use super::machine::Machine;
use super::plan::{MS, letter};
use super::replay::configuration;
use super::world::World;
use crate::node::{Class, Input, Output, PeerMessage, Published, RaftMessage, RepairFailed, never_sent};
use crate::wire::peer::{decode_peer, encode_peer};
use bytes::Bytes;
use quorate_raft::PersistTicket;
use quorate_raft::wal::{self, Batch, Entry, Repaired, WriteBlocked};
use std::sync::Arc;

/// The delay before the disk thread retries a write, as in the server.
const RETRY_US: u64 = 200 * MS;

impl World {
    pub(super) fn output(&mut self, machine: usize, output: Output) {
        let at = self.at;
        let Some(process) = &mut self.machines[machine].process else { return };
        let run_id = process.run_id;
        match output {
            Output::Shard { .. } | Output::Shards(_) => {}
            Output::Write { ticket, batch } => self.enqueue_write(machine, ticket, batch),
            Output::Pledge { change, record } => self.queue_bootstrap_vote(machine, change, &record),
            Output::Send { node, class, message } => self.send(machine, run_id, node, class, &message),
            Output::Datagram { node, bytes, .. } => self.datagram(machine, run_id, node, bytes),
            Output::Exchange { node, bytes, .. } => {
                let Some((link, to)) = self.network.route(machine, run_id, node) else { return };
                self.network.mark_sent(link, to, at);
                let delivery =
                    self.network.arrival(link, to, (Class::Peer, bytes.len()), at, &mut self.streams.network[machine]);
                let end = self.network.links[&link].ends[to].clone();
                if self.network.is_open(machine, end.machine) && !self.is_gossip_lost(machine) {
                    let from_node = self.machines[machine].node.get();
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
                self.push_to(at, machine, run_id, ProcessEvent::Input(Input::Resolved { name: seed, found }));
            }
            Output::Keep { node, addr } => self.add_persistent_peer(machine, node, addr),
            Output::Unkeep { node } => self.remove_persistent_peer(machine, node),
            Output::Dial { node, addr } => self.dial(machine, run_id, Dial::Once(node), addr),
            Output::Release { node } => self.release(machine, run_id, node),
            Output::CutOff { node, offence } => {
                let text = format!(
                    "{} disconnected the correct node {node:016x} for a protocol violation: {offence:?}",
                    letter(machine)
                );
                self.checker.report_violation(Invariant::NoFalseOffence, text);
            }
            Output::Fetch { token, from, to, bytes_max, .. } => {
                // There is one reader thread, so reads complete in request order.
                let done = process.reading_until.max(at) + self.streams.timing[machine].between(100, 5_000);
                process.reading_until = done;
                self.push_to(done, machine, run_id, ProcessEvent::Fetched { token, from, to, bytes_max });
            }
            Output::Repair { id, entries } => {
                let done = at + self.streams.timing[machine].between(200, 10_000);
                self.push_to(done, machine, run_id, ProcessEvent::Repair { id, entries });
            }
            Output::Checkpoint(checkpoint) => self.checkpoint(machine, checkpoint),
            Output::Begin(start) => {
                let later = self.streams.timing[machine].between(100, 5_000);
                self.push_to(at + later, machine, run_id, ProcessEvent::TrimLog(start));
            }
            Output::Free(_) => self.counters.count("states passed on to be freed"),
            Output::ForbidOlder => self.forbid_older(machine),
            Output::ReadState { token, index, at, bytes_max } => {
                self.read_state(machine, token, (index, at), bytes_max);
            }
            Output::CheckState { id, bytes } => self.check_state(machine, id, &bytes),
            Output::ForgetStates => self.discard_checkpoints(machine),
            Output::MarkState { is_confirmed } => self.mark_state(machine, is_confirmed),
            Output::BeginAnew(anew) => self.reset_log(machine, &anew),
            Output::Answer { request, result } => self.on_response(machine, request, OpEnd::Answered(result)),
            Output::Told { .. } => {}
            Output::Happened(event) => self.on_event_delivered(machine, run_id, &event),
            Output::Asked { id, query } => {
                self.on_query_received(machine, run_id, id);
                self.feed(machine, Input::QueryAnswered { id, answer: Some(query.payload) });
            }
            Output::Services(_) | Output::ServiceAddress(_) | Output::StoppedServices(_) => {}
            Output::Published(published) => self.published(machine, &published),
            Output::JoinedLog { log_id } => {
                process.log_id = Some(log_id);
                if !self.machines[machine].foreign {
                    if self.log_ids.is_empty() && self.machines[machine].expect > 0 {
                        self.counters.count("founded together");
                    }
                    self.log_ids.insert(log_id);
                }
            }
            Output::Remember(known) => self.machines[machine].known = known,
            Output::SaveTags { id, tags } => {
                self.machines[machine].tags = tags;
                let saved = ProcessEvent::Input(Input::TagsSaved { id, result: Ok(()) });
                let later = self.streams.timing[machine].between(100, 5_000);
                self.push_to(self.at + later, machine, run_id, saved);
            }
            Output::SaveFacts { id, facts } => {
                self.machines[machine].facts = *facts;
                let saved = ProcessEvent::Input(Input::FactsSaved { id, result: Ok(()) });
                let later = self.streams.timing[machine].between(100, 5_000);
                self.push_to(self.at + later, machine, run_id, saved);
            }
            Output::Stopped => {
                // A queued checkpoint is saved before the process exits.
                self.save_checkpoint(machine);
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
                // A warning that an agent lost acknowledged entries is correct if that agent's disk was deliberately
                // corrupted or copied. Any other Raft alarm is a violation.
                let about = |m: &Machine| m.was_corrupted && text.starts_with(&format!("agent {}: ", m.name));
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

    fn published(&mut self, machine: usize, published: &Arc<Published>) {
        let Some(process) = &mut self.machines[machine].process else { return };
        let before = std::mem::replace(&mut process.published, Arc::clone(published));
        process.gate = published.gate.clone();
        if published.readable < before.readable || published.readable_index < before.readable_index {
            self.checker.report_violation(
                Invariant::ReadableGrows,
                format!("the readable offset of {} decreased", letter(machine)),
            );
        }
        if published.readable_index != before.readable_index && !self.machines[machine].foreign {
            let (index, readable) = (published.readable_index.0, published.readable);
            self.checker.on_apply(machine, &self.machines, index, readable, self.at);
            self.record_applied_level(machine, index);
        }
    }

    // ---- messages ----

    fn send(&mut self, machine: usize, run_id: u64, node: u64, class: Class, message: &PeerMessage) {
        if let PeerMessage::Raft(raft) = message
            && !self.machines[machine].foreign
        {
            let is_connected = self.reaches(machine, run_id, node);
            let from = &self.machines[machine];
            let is_copied = self.machines.iter().any(|m| m.retired && m.is_up() && m.node == from.node);
            self.checker.on_raft_send(from.node, node, raft, &from.durable, is_connected || !is_copied);
            self.checker.check_leader_rules(machine, &self.machines, (node, is_connected), raft, self.at);
            self.count_entries(node, raft);
        }
        let Some((link, to)) = self.network.route(machine, run_id, node) else {
            self.counters.count("sends without a connection");
            if let PeerMessage::Forward { id, .. } = message {
                let message = PeerMessage::Forwarded { id: *id, result: Err(never_sent()) };
                self.inbox.push_back((machine, Input::Peer { node, message }));
            }
            return;
        };
        let waiting = self.network.links.get(&link).map_or(0, |l| l.stalled[to].len() as u64);
        if waiting >= self.plan.knobs.queue_frames {
            self.counters.count("queue full");
            if let PeerMessage::Forward { id, .. } = message {
                let message = PeerMessage::Forwarded { id: *id, result: Err(never_sent()) };
                self.inbox.push_back((machine, Input::Peer { node, message }));
            }
            return;
        }
        let bytes = Bytes::from(encode_peer(message).concat());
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

    /// Counts the entries in a Raft message, and two signs of wasted traffic: entries that the receiver already has on
    /// disk, and conflict responses caused by a gap in the receiver's log.
    fn count_entries(&mut self, node: u64, raft: &RaftMessage) {
        if raft.message.kind() == "conflict" {
            self.counters.count("conflicts");
        }
        let (Some(first), Some(last)) = (raft.entries.first(), raft.entries.last()) else { return };
        let (first, last) = (first.header().index.0, last.header().index.0);
        self.counters.add("entries sent", last + 1 - first);
        if let Some(to) = self.machines.iter().find(|m| m.node.get() == node) {
            let held = to.durable.log.len() as u64;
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
        if not_read || self.network.cut.contains(&(from, machine)) || !l.stalled[to].is_empty() {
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
                let label = match &message {
                    PeerMessage::Raft(raft) => raft.message.kind(),
                    PeerMessage::Forward { .. } | PeerMessage::ForwardOnTerms { .. } => "forward",
                    PeerMessage::Forwarded { .. } => "forwarded",
                    PeerMessage::Ask { .. } => "ask",
                    PeerMessage::Answered { .. } => "answered",
                    PeerMessage::View(_) => "view",
                    PeerMessage::Joined { .. } => "joined",
                    PeerMessage::RepairRequest { .. } => "repair request",
                    PeerMessage::Missed { .. } => "missed",
                    PeerMessage::Chain { .. } => "chain",
                    PeerMessage::RepairReply { .. } => "repair reply",
                    PeerMessage::News(_) => "news",
                    PeerMessage::Founding(_) => "founding",
                    PeerMessage::State { .. } => "state",
                    PeerMessage::Shard { .. } | PeerMessage::Shards(_) => "shard",
                };
                self.log(format_args!("{} <- {} {label}", letter(machine), letter(from)));
                if let PeerMessage::Raft(_) = &message {
                    self.checker.on_raft_receive(machine, &self.machines, node, self.at);
                }
                self.feed(machine, Input::Peer { node, message });
            }
            Err(error) => self
                .checker
                .report_violation(Invariant::Decodes, format!("cannot decode a frame from {}: {error}", letter(from))),
        }
    }

    /// Resends the queued frames whose path is open again.
    pub(super) fn unstall(&mut self) {
        let mut released = Vec::new();
        for (id, link) in &mut self.network.links {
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

    fn datagram(&mut self, machine: usize, run_id: u64, node: u64, bytes: Vec<u8>) {
        let Some((link, to)) = self.network.route(machine, run_id, node) else { return };
        self.network.mark_sent(link, to, self.at);
        let (end, from) = {
            let ends = &self.network.links[&link].ends;
            (ends[to].clone(), ends[1 - to].node)
        };
        let node = self.machines[machine].node.get();
        self.network.record_gossip(machine, end.machine, self.at, node, &bytes);
        let random = &mut self.streams.network[machine];
        let copies = if random.chance(self.network.duplicate) { 2 } else { 1 };
        self.counters.add("datagrams doubled", copies - 1);
        for _ in 0..copies {
            let random = &mut self.streams.network[machine];
            let lost = random.chance(self.network.loss);
            let reorder_delay = self.network.reorder_delay(random);
            let arrives = self.at + self.network.delay(random) + reorder_delay;
            // Datagrams are not buffered for a receiver that has stopped reading.
            let unread = self.network.not_reading.contains(&end.machine) || self.is_gossip_lost(machine);
            if lost || unread || !self.network.is_open(machine, end.machine) {
                self.counters.count("datagrams lost");
                continue;
            }
            self.counters.add("datagrams overtaken", u64::from(reorder_delay > 0));
            let datagram = ProcessEvent::Datagram { link, from, bytes: bytes.clone() };
            self.push_to(arrives, end.machine, end.run_id, datagram);
        }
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
        requester: (usize, u64, u64),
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
        if self.network.is_open(machine, to) && !self.is_gossip_lost(machine) {
            let arrives = self.at + self.network.delay(&mut self.streams.network[machine]);
            let from = self.machines[machine].node.get();
            self.push_to(arrives, to, run_id, ProcessEvent::ExchangeResponse { from, bytes });
        }
    }

    /// Records the time at which the agent applied an increase of the feature level (cluster-wide format version). From
    /// then on, the agent must reject peers that do not support the new level.
    fn record_applied_level(&mut self, machine: usize, applied: u64) {
        let Some((level, _)) = self.checker.level().filter(|(_, at)| *at <= applied) else { return };
        let run_id = self.machines[machine].start_count;
        let known = &mut self.machines[machine].level_known;
        if known.is_none_or(|(known, of, _)| (known, of) != (level, run_id)) {
            *known = Some((level, run_id, self.at));
        }
    }

    // ---- the disk threads ----

    /// Queues a write for the disk thread. From now on, the node treats the write as part of its log.
    fn enqueue_write(&mut self, machine: usize, ticket: PersistTicket, batch: Batch) {
        let Some(process) = &mut self.machines[machine].process else { return };
        if let Some(from) = batch.truncate_from {
            process.entries.truncate(from.0.saturating_sub(1) as usize);
            self.machines[machine].configurations.split_off(&from.0);
        }
        let Some(process) = &mut self.machines[machine].process else { return };
        process.entries.extend(batch.append.iter().cloned());
        let configurations: Vec<_> =
            batch.append.iter().filter_map(|e| Some((e.header().index.0, configuration(e)?))).collect();
        let (at, cap) = (self.at, self.plan.knobs.uncommitted_bytes_max);
        self.checker.on_write(machine, &self.machines, &batch.append, at, cap);
        let Some(process) = &mut self.machines[machine].process else { return };
        process.queue.push(ticket, batch);
        for (index, configuration) in configurations {
            if !self.machines[machine].foreign {
                self.checker.on_configuration_write(machine, &self.machines, index);
            }
            self.machines[machine].configurations.insert(index, configuration);
        }
        self.write(machine);
    }

    pub(super) fn write(&mut self, machine: usize) {
        let slow = self.machines[machine].slow_disk.filter(|(_, until)| *until > self.at).map(|(us, _)| us);
        let run_id = self.machines[machine].start_count;
        match self.machines[machine].write_group() {
            Ok(group) => {
                if group.newest().is_some() {
                    let knobs = &self.plan.knobs;
                    let usual = self.streams.timing[machine].between(knobs.sync_us_min, knobs.sync_us_max);
                    let duration_us = self.machines[machine].hangs_us.take().or(slow).unwrap_or(usual);
                    self.push_to(self.at + duration_us, machine, run_id, ProcessEvent::Synced);
                }
                if let Some((ticket, _)) = group.ahead {
                    self.counters.count("votes overtook");
                    self.inbox.push_back((machine, Input::HardStateWritten { ticket }));
                }
                let is_unreadable = matches!(group.held, Some(WriteBlocked::Unreadable(_)));
                let has_truncated = group.has_truncated();
                match group.held {
                    // A scheduled power loss hit while the write was waiting for disk space.
                    Some(WriteBlocked::Room(error)) if self.pending_power_loss.contains_key(&machine) => {
                        return self.handle_fatal_error(machine, ExitReason::Log(error));
                    }
                    Some(WriteBlocked::Room(_)) => {
                        self.counters.count("disk full");
                        self.retry_write(machine, run_id);
                    }
                    Some(_) => self.retry_write(machine, run_id),
                    None => {}
                }
                self.report_space(machine);
                if has_truncated || is_unreadable {
                    self.report_damage(machine);
                }
            }
            Err(reason) => self.handle_fatal_error(machine, reason),
        }
    }

    fn retry_write(&mut self, machine: usize, run_id: u64) {
        let Some(process) = &mut self.machines[machine].process else { return };
        if !std::mem::replace(&mut process.retry_scheduled, true) {
            self.push_to(self.at + RETRY_US, machine, run_id, ProcessEvent::RetryWrite);
        }
    }

    /// Reports the disk's free space to the node if it has changed.
    pub(super) fn report_space(&mut self, machine: usize) {
        if let Some((space, waits)) = self.machines[machine].space_update(self.at) {
            self.inbox.push_back((machine, Input::Space { free: space.free, total: space.total, waits }));
        }
    }

    pub(super) fn synced(&mut self, machine: usize) {
        match self.machines[machine].sync_group() {
            Ok(Some(ticket)) => {
                self.log(format_args!("{} has synced {ticket}", letter(machine)));
                self.feed(machine, Input::Written { ticket });
                self.write(machine);
            }
            Ok(None) => {}
            Err(reason) => self.handle_fatal_error(machine, reason),
        }
    }
}

impl World {
    /// Notifies the node if the ranges of unreadable log entries have changed, as the server's disk threads do.
    pub(super) fn report_damage(&mut self, machine: usize) {
        let Some(process) = &mut self.machines[machine].process else { return };
        let ranges = process.reader.damaged();
        if process.damaged != ranges {
            process.damaged.clone_from(&ranges);
            self.log(format_args!("{} cannot read {} ranges of entries", letter(machine), ranges.len()));
            self.counters.count("damage found");
            self.feed(machine, Input::Damaged { ranges });
        }
    }

    /// Passes entries received for a damaged range of the log to the repairer. The repairer runs on its own thread, not
    /// on the writer thread.
    pub(super) fn repair(&mut self, machine: usize, id: u64, entries: Vec<Entry>) {
        let at = self.at;
        let later = at + self.streams.timing[machine].between(100, 5_000);
        let Some(process) = &mut self.machines[machine].process else { return };
        let run_id = process.run_id;
        match process.repairer.give(&entries) {
            Ok(wal::RepairProgress::Wants(next)) => {
                self.feed(machine, Input::Repaired { id, result: Ok(Repaired::Wants(next)) })
            }
            Ok(wal::RepairProgress::Proven(proven)) => {
                self.push_to(later, machine, run_id, ProcessEvent::InstallRepair { id, proven })
            }
            Ok(wal::RepairProgress::Unsealed) if process.syncing.is_some() => {
                self.push_to(at + 100, machine, run_id, ProcessEvent::Repair { id, entries });
            }
            Ok(wal::RepairProgress::Unsealed) => match process.writer.end_segment() {
                Ok(()) => self.push_to(later, machine, run_id, ProcessEvent::Repair { id, entries }),
                Err(error) => self.on_repair_error(machine, id, error),
            },
            Err(error) => self.on_repair_error(machine, id, error),
        }
    }

    /// Renames the verified files of a log repair into place. The writer thread does this between two batches of log
    /// writes.
    pub(super) fn install_repair(&mut self, machine: usize, id: u64, proven: wal::Proven) {
        let at = self.at;
        let Some(process) = &mut self.machines[machine].process else { return };
        if process.syncing.is_some() {
            let run_id = process.run_id;
            return self.push_to(at + 100, machine, run_id, ProcessEvent::InstallRepair { id, proven });
        }
        match process.writer.put_in_place(proven) {
            Ok(repaired) => {
                self.counters.count("ranges repaired");
                self.report_damage(machine);
                self.feed(machine, Input::Repaired { id, result: Ok(repaired) });
            }
            Err(error) => self.on_repair_error(machine, id, error),
        }
    }

    fn on_repair_error(&mut self, machine: usize, id: u64, error: wal::Error) {
        let why = match error {
            error if error.is_retriable() => RepairFailed::NoRoom(error.to_string()),
            error if error.is_of_repair() => RepairFailed::Unfit(error.to_string()),
            error => return self.handle_fatal_error(machine, ExitReason::Log(error)),
        };
        self.report_damage(machine);
        self.feed(machine, Input::Repaired { id, result: Err(why) });
    }
}
