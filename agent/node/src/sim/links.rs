//! Simulates the transport's connection management: dialing, handshake, admission, reconnection and timeouts.
//! This module uses the node in only two ways: it asks the node's admission gate whether to accept a peer, and it
//! notifies the node when peers connect or disconnect.

use super::event::{Dial, Event, ProcessEvent};
use super::invariant::Invariant;
use super::machine::PersistentPeer;
use super::network::LinkEnd;
use super::plan::{MS, SECOND, letter};
use super::world::World;
use crate::node::{AddressInput, Caller, Denied, Input, Peer, Rank, SigningInput, Start};
use quorate_raft::NodeId;
use std::net::SocketAddr;

/// The timeout of an unanswered connection attempt.
const DIAL_DEADLINE_US: u64 = 3 * SECOND;
/// The times after the start of an unanswered attempt at which its first packet is retransmitted.
const DIAL_RETRANSMIT_US: [u64; 3] = [200 * MS, 600 * MS, 1_400 * MS];
/// The minimum backoff before redialing a peer to which a permanent connection is kept. `REDIAL_US_MAX` is the maximum.
const REDIAL_US_MIN: u64 = 50 * MS;
const REDIAL_US_MAX: u64 = 5 * SECOND;
/// How long the node with the higher ID waits for its peer to dial first.
const DIAL_DELAY_US: u64 = 100 * MS;
/// The idle time after which a connection sends a keepalive. The connection closes if the keepalive gets no response.
const KEEPALIVE_US: u64 = 12 * SECOND;
/// How long an agent probes a peer's old address when that peer connects from a new address. The probe shows whether
/// the process at the old address is still alive.
const PROBE_US: u64 = SECOND;
/// The time limit for updating an agent's admission gate, which decides whether to accept a connecting peer. The gate
/// must be updated when the agent sees that a peer has restarted, and when the feature level (cluster-wide format
/// version) changes.
const GATE_UPDATE_US: u64 = SECOND;

impl World {
    // ---- dialling ----

    pub(super) fn dial(&mut self, machine: usize, run_id: u64, dial: Dial, addr: SocketAddr) {
        self.continue_dial(machine, run_id, (dial, addr), self.at);
    }

    /// Continues a connection attempt that began at `started` and whose earlier packets were lost.
    pub(super) fn continue_dial(
        &mut self,
        machine: usize,
        run_id: u64,
        (dial, addr): (Dial, SocketAddr),
        started: u64,
    ) {
        let there = self.machines.iter().position(|m| m.addr == addr && m.is_up());
        let foreign = there.is_some_and(|to| self.machines[to].foreign != self.machines[machine].foreign);
        let reaches = there.is_some_and(|to| {
            let is_paused = self.machines[to].process.as_ref().is_some_and(|p| p.paused_until > self.at);
            let open = self.network.is_open(machine, to) && self.network.is_open(to, machine);
            !is_paused && open && self.may_connect(machine, to) && self.may_connect(to, machine)
        });
        let random = &mut self.streams.network[machine];
        let is_lost = random.chance(self.network.loss / 4);
        if !reaches || is_lost {
            let again = DIAL_RETRANSMIT_US.into_iter().map(|after| started + after).find(|at| *at > self.at);
            return match again.filter(|_| !is_lost) {
                Some(at) => self.push_to(at, machine, run_id, ProcessEvent::RetransmitDial { dial, addr, started }),
                None => {
                    self.push_to(started + DIAL_DEADLINE_US, machine, run_id, ProcessEvent::DialTimeout { dial, addr })
                }
            };
        }
        let trips: u64 = (0..4).map(|_| self.network.delay(random)).sum();
        if foreign {
            // The certificates of the two sides belong to different clusters, so the handshake will fail.
            self.counters.count("strangers refused");
        }
        self.push_to(self.at + trips, machine, run_id, ProcessEvent::Dialled { dial, addr });
    }

    /// Whether this process has a connection to `node` whose remote end is also up.
    pub(super) fn reaches(&self, machine: usize, run_id: u64, node: NodeId) -> bool {
        self.network.route(machine, run_id, node).is_some_and(|(link, to)| {
            let end = &self.network.links[&link].ends[to];
            end.up && self.is_alive(end.machine, end.run_id) && !self.network.links[&link].is_severed
        })
    }

    /// Whether machine `who` may connect to machine `other`, given that disks may have been copied.
    ///
    /// If two processes run on copies of one disk, the simulator lets the later process reach only two kinds of agents:
    /// those that already know the later process, and those that are connected to the earlier process and can therefore
    /// distinguish the two. No other agent could detect the copy (see "Limits" in the `sim` module).
    fn may_connect(&self, who: usize, other: usize) -> bool {
        let (me, there) = (&self.machines[who], self.machines[other].process.as_ref());
        let (Some(mine), Some(there)) = (&me.process, there) else { return true };
        if me.lineage.is_clone {
            let is_detected =
                self.has_seen_fork(other, who) || self.count_stale_connections(other, &self.end_of(who)).is_err();
            return is_detected && !self.machines[other].retired;
        }
        let twins = self.machines.iter().filter(|m| m.node == me.node && m.addr != me.addr && !m.lineage.is_clone);
        let earlier =
            twins.filter_map(|m| m.process.as_ref()).find(|twin| me.retired || twin.started_at < mine.started_at);
        let knows_me = there.peer_boots.get(&me.node).is_some_and(|(_, boot, ..)| *boot == mine.boot);
        match earlier {
            Some(twin) => knows_me || (twin.paused_until <= self.at && self.reaches(other, there.run_id, me.node)),
            None => !me.retired,
        }
    }

    /// Records that the process on `machine` has seen the current boot (process start) of the peer at `other`.
    fn record_peer_boot(&mut self, machine: usize, other: &LinkEnd) {
        let started = self.machines[other.machine].process.as_ref().filter(|p| p.run_id == other.run_id);
        let Some((epoch, boot)) = started.map(|p| (p.epoch, p.boot)) else { return };
        let (at, rank) = (self.at, self.rank_at(machine, other.machine));
        if let Some(process) = &mut self.machines[machine].process {
            let known = process.peer_boots.entry(other.node).or_insert((epoch, boot, at, rank));
            if known.0 < epoch || (known.1 != boot && is_preferred(rank, known.3)) {
                *known = (epoch, boot, at, rank);
            }
        }
    }

    /// Machine `at` has just admitted machine `who`. Checks that `who` supports the feature level (cluster-wide format
    /// version) that `at` has applied.
    fn check_admitted_level(&mut self, at: usize, who: usize) {
        let (machine, supports) = (&self.machines[at], self.machines[who].feature_level);
        let run_id = machine.process.as_ref().map_or(0, |p| p.run_id);
        let Some((known, _, since)) = machine.level_known.filter(|(_, of, _)| *of == run_id) else { return };
        if supports < known && self.at > since + GATE_UPDATE_US {
            let (at, who) = (letter(at), letter(who));
            let what = format!("{at} knows feature level {known}, but admits {who}, which supports {supports}");
            self.checker.report_violation(Invariant::LevelForAll, what);
        }
    }

    /// Checks that machine `at` has not admitted an outdated or copied data directory. The boot epoch (count of starts)
    /// of machine `who` must not be lower than the epoch that `at` has seen for that node. If the epochs are equal, the
    /// boot IDs, which identify a single start, must be equal too. The exception is a directory that the log has
    /// registered since.
    fn check_admitted_boot(&mut self, at: usize, who: usize) {
        let (gate, caller) = (&self.machines[at], &self.machines[who]);
        let (Some(gate), Some(process)) = (&gate.process, &caller.process) else { return };
        let Some((epoch, boot, since, rank)) = gate.peer_boots.get(&caller.node).copied() else { return };
        let is_second = process.epoch < epoch || (process.epoch == epoch && process.boot != boot);
        if is_second && !is_preferred(self.rank_at(at, who), rank) && self.at > since + GATE_UPDATE_US {
            let (who, at, now) = (letter(who), letter(at), process.epoch);
            let what =
                format!("{at} has seen boot {epoch} of a data directory, but admits {who} with another boot {now}");
            self.checker.report_violation(Invariant::OneLife, what);
        }
    }

    /// Handles the peer's response to a connection attempt: `Welcome` or a rejection.
    pub(super) fn dialled(&mut self, machine: usize, run_id: u64, dial: Dial, addr: SocketAddr) {
        if !self.is_alive(machine, run_id) {
            return;
        }
        let there = self.machines.iter().position(|m| m.addr == addr && m.is_up());
        let open = |to: usize| self.network.is_open(machine, to) && self.network.is_open(to, machine);
        let meet = |to: usize| self.may_connect(machine, to) && self.may_connect(to, machine);
        let Some(to) = there.filter(|to| open(*to) && meet(*to)) else {
            return self.dial_failed(machine, run_id, dial, "the handshake was interrupted");
        };
        if to == machine {
            // The agent has dialed itself. This is normal, because identically configured machines have their own
            // address in the join list.
            return match dial {
                Dial::Seed(seed) => {
                    let node = self.machines[machine].node;
                    self.feed(machine, Input::SeedAnswered { seed, node });
                }
                Dial::Persistent(_) | Dial::Once(_) => {
                    self.dial_failed(machine, run_id, dial, "it is this agent's own address")
                }
            };
        }
        if self.machines[to].foreign != self.machines[machine].foreign {
            return self.dial_failed(machine, run_id, dial, "the certificate is of another cluster");
        }
        if self.machines[to].refuses(&self.machines[machine]) || self.machines[machine].refuses(&self.machines[to]) {
            let why = "the key of a certificate is revoked";
            return match dial {
                Dial::Seed(seed) if self.machines[machine].is_provisional() => {
                    self.feed(machine, Input::SeedFailed { seed, why: why.into(), refusal: Some(why.into()) });
                }
                dial => self.dial_failed(machine, run_id, dial, why),
            };
        }
        let node = self.machines[to].node;
        if node == self.machines[machine].node {
            // The peer has this agent's own node ID, so one of the two disks is a copy. The real transport also checks
            // this first, before it asks the node whether to admit the peer.
            self.counters.count("copies refused");
            self.machines[machine].copy_reported = true;
            return self.dial_failed(machine, run_id, dial, "this data directory is a copy, or has been copied");
        }
        if let Dial::Persistent(expected) | Dial::Once(expected) = dial
            && expected != node
        {
            let why = format!("node {expected} was expected, node {node} answers");
            return self.dial_failed(machine, run_id, dial, &why);
        }
        for (at, who) in [(to, machine), (machine, to)] {
            self.deliver_question(at, who);
            let Err(why) = self.admits(at, who) else { continue };
            self.counters.count("refused at the gate");
            self.on_denied(at, who, &why);
            let why = why.to_string();
            return match dial {
                Dial::Seed(seed) if at == to => {
                    self.feed(machine, Input::SeedFailed { seed, why: why.clone(), refusal: Some(why) });
                }
                dial => self.dial_failed(machine, run_id, dial, &why),
            };
        }
        self.check_admitted_boot(to, machine);
        self.check_admitted_boot(machine, to);
        self.check_admitted_level(to, machine);
        self.check_admitted_level(machine, to);
        let mine = self.end_of(machine);
        let theirs = self.end_of(to);
        // Either side may still be connected to an older process of the other side's node, at another address. That
        // older process is probed first. If the older process responds, the new connection is rejected as coming from a
        // disk copy.
        let older = match (self.count_stale_connections(to, &mine), self.count_stale_connections(machine, &theirs)) {
            (Ok(ours), Ok(others)) => ours + others,
            refused => {
                match refused {
                    (Err(Some(running)), _) => self.on_duplicate(to, machine, running),
                    (Ok(_), Err(Some(running))) => self.on_duplicate(machine, to, running),
                    _ => {}
                }
                self.counters.count("copies refused");
                return self.dial_failed(machine, run_id, dial, "this data directory is a copy, or has been copied");
            }
        };
        self.machines[machine].admitted = true;
        self.machines[to].admitted = true;
        self.counters.count("handshakes");
        let link = self.network.insert(mine, theirs);
        self.on_admitted(to, machine, link);
        self.on_admitted(machine, to, link);
        let wait = if older > 0 { PROBE_US } else { 0 };
        let handshake_result = self.at + wait + self.network.delay(&mut self.streams.network[to]);
        for end in 0..2 {
            self.network.not_before(link, end, handshake_result);
        }
        self.push(handshake_result, Event::HandshakeDone { link });
        self.link_up(link, 0);
        match dial {
            Dial::Seed(seed) => {
                self.push_to(self.at, machine, run_id, ProcessEvent::Input(Input::SeedAnswered { seed, node }));
            }
            Dial::Once(_) => {}
            Dial::Persistent(node) => self.update_persistent_peer(machine, node, |peer| {
                peer.failures = 0;
                peer.busy = false;
            }),
        }
    }

    fn update_persistent_peer(&mut self, machine: usize, node: NodeId, change: impl FnOnce(&mut PersistentPeer)) {
        if let Some(peer) = self.machines[machine].process.as_mut().and_then(|p| p.persistent_peers.get_mut(&node)) {
            change(peer);
        }
    }

    fn end_of(&self, machine: usize) -> LinkEnd {
        let m = &self.machines[machine];
        let run_id = m.process.as_ref().map_or(0, |p| p.run_id);
        let advertised = m.process.as_ref().map(|p| p.node.advertised());
        LinkEnd {
            machine,
            run_id,
            boot: m.process.as_ref().map_or(0, |p| p.boot),
            node: m.node,
            addr: m.addr,
            advertised: advertised.filter(|addr| !m.learns_address && !addr.ip().is_unspecified()),
            up: false,
            last_received: self.at,
            unacked_since: None,
        }
    }

    /// Checks whether the agent on machine `at` would accept a connection from the agent on machine `who`. The decision
    /// is made by the production code that admits peers (the admission gate).
    pub(super) fn admits(&self, at: usize, who: usize) -> Result<(), Denied> {
        let (gate, other) = (&self.machines[at], &self.machines[who]);
        // Both processes are running: one is dialing, and the other was found at its address.
        let (Some(gate), Some(process)) = (&gate.process, &other.process) else { return Ok(()) };
        let caller = Caller {
            node: other.node,
            name: &other.name,
            epoch: process.epoch,
            boot: process.boot,
            log_id: process.log_id,
            supports: other.feature_level,
        };
        let answer = self.answer(at, who).map(|(answer, _)| answer);
        gate.gate.admit(&caller, answer.as_ref())
    }

    /// Counts the unresponsive connections from machine `at` to processes that have the same node ID as `end` but
    /// another address. Returns an error if such a process responds, or if it has a higher boot epoch (count of starts)
    /// than the process at `end`. The error names a process that responds.
    fn count_stale_connections(&self, at: usize, end: &LinkEnd) -> Result<usize, Option<Start>> {
        let run_id = self.machines[at].process.as_ref().map_or(0, |p| p.run_id);
        let boot =
            |m: usize, run_id: u64| self.machines[m].process.as_ref().filter(|p| p.run_id == run_id).map(|p| p.epoch);
        let mut silent = 0;
        for (id, side) in self.network.links_of(at, run_id) {
            let Some(link) = self.network.links.get(&id) else { continue };
            let other = &link.ends[1 - side];
            if other.node != end.node || other.addr == end.addr || other.is_same_process(end) {
                continue;
            }
            let awake = self.machines[other.machine].process.as_ref().is_some_and(|p| p.paused_until <= self.at);
            let open = self.network.is_open(at, other.machine) && self.network.is_open(other.machine, at);
            let answers = other.up && awake && open && !link.is_severed && self.is_alive(other.machine, other.run_id);
            let later = boot(other.machine, other.run_id) > boot(end.machine, end.run_id);
            if answers || later {
                let epoch = boot(other.machine, other.run_id).filter(|_| answers);
                return Err(epoch.map(|epoch| Start { epoch, boot: other.boot }));
            }
            silent += 1;
        }
        Ok(silent)
    }

    pub(super) fn dial_failed(&mut self, machine: usize, run_id: u64, dial: Dial, why: &str) {
        if !self.is_alive(machine, run_id) {
            return;
        }
        match dial {
            Dial::Seed(seed) => {
                self.feed(machine, Input::SeedFailed { seed, why: why.into(), refusal: None });
            }
            Dial::Once(node) => self.feed(machine, Input::DialFailed { node }),
            Dial::Persistent(node) => {
                let Some(process) = &mut self.machines[machine].process else { return };
                let Some(peer) = process.persistent_peers.get_mut(&node) else { return };
                peer.failures += 1;
                let doubled = REDIAL_US_MIN << peer.failures.min(16).saturating_sub(1);
                let pause = doubled.min(REDIAL_US_MAX);
                let pause = self.streams.network[machine].between(pause / 2, pause);
                self.push_to(self.at + pause, machine, run_id, ProcessEvent::Redial { node });
            }
        }
    }

    pub(super) fn add_persistent_peer(&mut self, machine: usize, node: NodeId, addr: SocketAddr) {
        let Some(process) = &mut self.machines[machine].process else { return };
        let run_id = process.run_id;
        let peer = process.persistent_peers.entry(node).or_insert(PersistentPeer {
            addr,
            failures: 0,
            busy: false,
            waited: false,
        });
        peer.addr = addr;
        if !peer.busy {
            self.redial(machine, run_id, node);
        }
    }

    pub(super) fn remove_persistent_peer(&mut self, machine: usize, node: NodeId) {
        let Some(process) = &mut self.machines[machine].process else { return };
        process.persistent_peers.remove(&node);
        let run_id = process.run_id;
        for (link, side) in self.network.links_of(machine, run_id) {
            let ours = self.network.links.get(&link).is_some_and(|l| side == 0 && l.ends[1].node == node);
            if ours {
                self.link_down(link, side, "no longer kept");
            }
        }
    }

    /// Closes all connections to `node`, both inbound and outbound.
    pub(super) fn release(&mut self, machine: usize, run_id: u64, node: NodeId) {
        for (link, side) in self.network.links_of(machine, run_id) {
            if self.network.links.get(&link).is_some_and(|l| l.ends[1 - side].node == node) {
                self.link_down(link, side, "no longer used");
            }
        }
    }

    pub(super) fn redial(&mut self, machine: usize, run_id: u64, node: NodeId) {
        let has = self.network.route(machine, run_id, node).is_some();
        let me = self.machines[machine].node;
        let Some(process) = self.machines[machine].process.as_mut().filter(|p| p.run_id == run_id) else { return };
        let Some(peer) = process.persistent_peers.get_mut(&node) else { return };
        peer.busy = !has;
        let lets_peer_dial = peer.failures == 0 && me > node && !peer.waited;
        peer.waited = !has && lets_peer_dial;
        let addr = peer.addr;
        if has {
            return;
        }
        if lets_peer_dial {
            // The peer probably maintains a connection to this node too, so let it dial first.
            return self.push_to(self.at + DIAL_DELAY_US, machine, run_id, ProcessEvent::Redial { node });
        }
        self.dial(machine, run_id, Dial::Persistent(node), addr);
    }

    // ---- up and down ----

    pub(super) fn finish_handshake(&mut self, link: u64) {
        let Some(l) = self.network.links.get(&link) else { return };
        let (dialler, acceptor) = (l.ends[0].clone(), l.ends[1].clone());
        let dead = !self.is_alive(acceptor.machine, acceptor.run_id) || !dialler.up || l.is_severed;
        if dead || !self.network.is_open(dialler.machine, acceptor.machine) {
            // The handshake times out on the accepting side. The dialing side notices through its idle timeout.
            return;
        }
        self.link_up(link, 1);
    }

    /// Marks one side of a connection as up, and closes connections to older processes of the peer.
    fn link_up(&mut self, link: u64, side: usize) {
        let Some(l) = self.network.links.get_mut(&link) else { return };
        l.ends[side].up = true;
        l.ends[side].last_received = self.at;
        let (mine, other) = (l.ends[side].clone(), l.ends[1 - side].clone());
        self.record_peer_boot(mine.machine, &other);
        self.deliver_answer(mine.machine, other.node, link);
        let before = self.network.links_of(mine.machine, mine.run_id);
        let mut connected = false;
        for (id, end) in before {
            let Some(old) = self.network.links.get(&id).filter(|_| id != link) else { continue };
            let their = &old.ends[1 - end];
            if their.node != other.node {
                continue;
            }
            let same_run = their.is_same_process(&other);
            connected |= same_run;
            if !same_run || end == side {
                self.counters.count("connections superseded");
                self.link_gone(id, end);
            }
            if !same_run {
                self.notify_peer_down(mine.machine, mine.run_id, other.node, Some(&other));
            }
        }
        if !connected {
            self.notify_peer_up(&mine, &other);
        }
        self.notify_addresses(mine.machine, mine.run_id, other.node);
    }

    /// Reports the addresses of the connection on which the process sends to `node`.
    fn notify_addresses(&mut self, machine: usize, run_id: u64, node: NodeId) {
        let Some((link, to)) = self.network.route(machine, run_id, node) else { return };
        let ends = &self.network.links[&link].ends;
        let LinkEnd { boot, addr, advertised, .. } = ends[to];
        let observed = Some(ends[1 - to].addr);
        let is_configured = advertised.is_some();
        let input = AddressInput::Connection { node, boot, addr: advertised.unwrap_or(addr), is_configured, observed };
        if self.is_alive(machine, run_id) {
            self.feed(machine, Input::Address(input));
        }
    }

    fn notify_peer_up(&mut self, mine: &LinkEnd, other: &LinkEnd) {
        let their = &self.machines[other.machine];
        let Some(process) = their.process.as_ref().filter(|p| p.run_id == other.run_id) else { return };
        let peer = Peer {
            node: other.node,
            name: their.name.clone(),
            epoch: process.epoch,
            boot: process.boot,
            log_id: process.log_id,
            addr: other.advertised.unwrap_or(other.addr),
            observed: Some(mine.addr),
            version: their.version.clone(),
            founder: their.bootstrap,
            supports: their.feature_level,
            expects: process.expects,
        };
        if self.is_alive(mine.machine, mine.run_id) {
            self.log(format_args!("{} is connected with {}", letter(mine.machine), letter(other.machine)));
            self.notify_peer_key(mine, other);
            self.feed(mine.machine, Input::PeerUp(peer));
            self.report_round_trip(mine.machine, other.node);
        }
    }

    /// Tells `machine` the shortest round trip that the network now has, as the transport measures it.
    pub(super) fn report_round_trip(&mut self, machine: usize, node: NodeId) {
        let min = std::time::Duration::from_micros(2 * self.network.delay_us_min);
        self.feed(machine, Input::RoundTrip { node, min });
    }

    fn notify_peer_key(&mut self, mine: &LinkEnd, other: &LinkEnd) {
        let Some((key, _)) = self.machines[other.machine].identity.certified else { return };
        if self.is_alive(mine.machine, mine.run_id) && self.is_alive(other.machine, other.run_id) {
            self.feed(mine.machine, Input::Signing(SigningInput::PeerKey { node: other.node, key }));
        }
    }

    /// Presents the renewed certificate of `machine` on its open connections.
    pub(super) fn present_certificate(&mut self, machine: usize) {
        let ends = self.network.links.values().flat_map(|l| [(&l.ends[0], &l.ends[1]), (&l.ends[1], &l.ends[0])]);
        let open = ends.filter(|(mine, other)| mine.up && other.machine == machine);
        let open: Vec<_> = open.map(|(mine, other)| (mine.clone(), other.clone())).collect();
        for (mine, other) in open {
            self.notify_peer_key(&mine, &other);
        }
    }

    /// Reports a closed connection to the local node: `PeerDown` if it was the last connection to the peer `node`,
    /// otherwise `FramesLost`. Connections to the process `except` are still being established and do not count.
    fn notify_peer_down(&mut self, machine: usize, run_id: u64, node: NodeId, except: Option<&LinkEnd>) {
        let others = self.network.links_of(machine, run_id);
        let remaining = others.iter().filter_map(|(id, side)| Some(&self.network.links.get(id)?.ends[1 - side]));
        let remaining = remaining
            .filter(|their| their.node == node && except.is_none_or(|except| !their.is_same_process(except)))
            .count();
        if self.is_alive(machine, run_id) && remaining == 0 {
            self.log(format_args!("{} is no longer connected with {node}", letter(machine)));
            self.counters.count("connections lost");
            self.feed(machine, Input::PeerDown { node });
        } else if self.is_alive(machine, run_id) && remaining > 0 {
            self.counters.count("frames lost");
            self.notify_addresses(machine, run_id, node);
            self.feed(machine, Input::FramesLost { node });
        }
    }

    /// Closes one side of a connection and notifies the peer if it is reachable.
    pub(super) fn link_down(&mut self, link: u64, side: usize, why: &str) {
        let Some(l) = self.network.links.get(&link).filter(|l| l.ends[side].up) else { return };
        let (mine, other) = (l.ends[side].clone(), l.ends[1 - side].clone());
        let is_severed = l.is_severed;
        self.log(format_args!("{} drops a connection with {}: {why}", letter(mine.machine), letter(other.machine)));
        self.link_gone(link, side);
        if self.network.is_open(mine.machine, other.machine) && !is_severed {
            let arrives = self.at + self.network.delay(&mut self.streams.network[mine.machine]);
            self.push(arrives, Event::Closed { link, side: 1 - side });
        }
        self.notify_peer_down(mine.machine, mine.run_id, other.node, None);
        self.redial(mine.machine, mine.run_id, other.node);
    }

    fn link_gone(&mut self, link: u64, side: usize) {
        if let Some(l) = self.network.links.get_mut(&link) {
            l.ends[side].up = false;
            l.stalled[side].clear();
        }
    }

    /// Runs the transport's timers, which close connections that have timed out or whose peer has restarted.
    pub(super) fn housekeeping(&mut self) {
        self.age_sightings();
        let mut ends = Vec::new();
        let (at, idle_us) = (self.at, self.plan.knobs.idle_us);
        for (id, link) in &mut self.network.links {
            for side in 0..2 {
                let (mine, other) = (link.ends[side].clone(), link.ends[1 - side].clone());
                if !mine.up {
                    continue;
                }
                let their = &self.machines[other.machine];
                let their_run_id = their.process.as_ref().map(|p| p.run_id);
                let is_paused = their.process.as_ref().is_some_and(|p| p.paused_until > at);
                let open = !self.network.cut.contains(&(other.machine, mine.machine)) && !link.is_severed;
                let same_addr = their.addr == other.addr;
                let since = mine
                    .unacked_since
                    .or((at > mine.last_received + KEEPALIVE_US).then_some(mine.last_received + KEEPALIVE_US));
                if open && same_addr && !is_paused && since.is_some() && their_run_id.is_some_and(|l| l != other.run_id)
                {
                    // The peer has restarted. Its new process does not know the connection, and answers with a QUIC
                    // stateless reset.
                    ends.push((*id, side, "reset by a new process"));
                } else if open && !is_paused && their_run_id == Some(other.run_id) && other.up {
                    link.ends[side].last_received = at;
                    link.ends[side].unacked_since = None;
                } else if since.is_some_and(|since| at > since + idle_us) {
                    ends.push((*id, side, "idle timeout"));
                }
            }
        }
        for (link, side, why) in ends {
            self.link_down(link, side, why);
        }
        let machines = &self.machines;
        let alive = |e: &LinkEnd| machines[e.machine].process.as_ref().is_some_and(|p| p.run_id == e.run_id);
        self.network.retain(|l| l.ends.iter().any(|e| e.up && alive(e)));
    }
}

fn is_preferred(rank: Option<Rank>, other: Option<Rank>) -> bool {
    rank.is_some_and(|rank| rank.is_after(other.unwrap_or(Rank::LOWEST)))
}
