//! Delivers each event to every member exactly once.
//!
//! The agent at which an event originates sends it to every connected agent. If that does not reach all members,
//! each first-time receiver forwards it to a few peers. In a large cluster, both send it to their gossip neighbours.
//!
//! Anti-entropy repairs losses: while recent events exist, each agent sends a summary of what it has received to one
//! peer per second, and both send what the other lacks.
//!
//! Each event carries the time at which it was sent (see `peer_clocks`). An agent delivers only those that were sent
//! after its start. It retains earlier ones too, so that a member that is cut off can get them after all others have
//! restarted.

use super::origins::{OriginId, Origins};
use super::peer_clocks::PeerClocks;
use super::reorder::ReorderBuffer;
use super::replay_buffer::{ReplayBuffer, Retained};
use crate::node::broadcast_message::{
    BroadcastItem, BroadcastKind, BroadcastMessage, ClockReading, DatedItem, Progress, Uptime,
};
use crate::node::context::Context;
use crate::node::host::Host;
use crate::node::io::{Class, Peer};
use crate::node::message::PeerMessage;
use quorate_membership::NAME_BYTES_MAX;
use quorate_protocol::limits::printable;
use quorate_raft::{Mono, NodeId, Now, mutant};
use std::collections::BTreeMap;
use std::time::Duration;

/// The interval at which an agent sends its clock to all peers. It limits the error of an event's time to 0.3 s a hop.
const CLOCK_INTERVAL: Duration = Duration::from_mins(5);
/// A message that seems to be delayed by this much starts a probe, in case the peer's clock has stood still.
const SUSPICIOUS_DELAY: Duration = Duration::from_secs(1);
/// Maximum number of agents to which an origin sends an event directly.
const DIRECT_MAX: usize = 64;
/// Maximum number of agents to which a receiver forwards an event.
const FORWARD_MAX: usize = 6;
/// The interval between anti-entropy comparisons with a peer. While an event is missing, the shorter [`IN_FLIGHT_TIME`]
/// is used instead.
const COMPARE_INTERVAL: Duration = Duration::from_secs(1);
/// Comparisons stop after this long without a new event, because all losses have been repaired by then.
const COMPARE_FOR: Duration = Duration::from_secs(30);
/// Events younger than this may still be in flight, so they are not resent.
const IN_FLIGHT_TIME: Duration = Duration::from_millis(300);
/// A newly started agent waits this long for a peer to report earlier events. It then concludes that there are none.
/// This case arises when agents start together.
const STARTUP_WAIT: Duration = Duration::from_secs(3);
/// The approximate maximum frame size, in bytes.
const FRAME_BYTES: usize = 64 << 10;
/// Maximum size of the events resent in one comparison, in bytes.
const REPAIR_BYTES: usize = 1 << 20;

/// Whether this agent has a peer's summary of the events that were sent before it started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StartupSync {
    /// No peer has reported yet which events it has received.
    Unknown,
    /// No peer was connected during the startup period. The first peer to connect may know of earlier events.
    Alone,
    /// This agent knows which events were sent before it started.
    Known,
}

/// The peer from which a frame of events came, and whether this agent must forward the new ones.
#[derive(Clone, Copy, Debug)]
pub(super) struct Relay {
    pub(super) from: NodeId,
    pub(super) pass_on: bool,
}

/// Sends, forwards, deduplicates and repairs broadcast events and queries.
#[derive(Debug)]
pub(super) struct Disseminator {
    origins: Origins,
    reorder: ReorderBuffer,
    retained: ReplayBuffer,
    /// The time at which this agent started, from which each [`Uptime`] counts.
    started_at: Mono,
    clocks: PeerClocks,
    clock_sent_at: Mono,
    /// The Lamport clock for events and for writes of key-value facts. Queries use `query_ltime`.
    ltime: u64,
    query_ltime: u64,
    /// The sequence number of this agent's next event.
    next: u64,
    startup: StartupSync,
    /// The time at which this agent started, or last had no peers.
    since: Mono,
    last_event_at: Option<Mono>,
    compared_at: Mono,
    /// This agent's own events, to be sent at the next flush. Other agents' events wait in `forwarding`, grouped by
    /// sender.
    own: Vec<DatedItem>,
    forwarding: BTreeMap<NodeId, Vec<DatedItem>>,
    /// The state of the random number generator that picks peers.
    rng_state: u64,
}

impl Disseminator {
    pub(super) fn new(seed: u64, now: Mono) -> Self {
        Self {
            origins: Origins::default(),
            reorder: ReorderBuffer::default(),
            retained: ReplayBuffer::default(),
            started_at: now,
            clocks: PeerClocks::default(),
            clock_sent_at: now,
            ltime: 0,
            query_ltime: 0,
            next: 0,
            startup: StartupSync::Unknown,
            since: now,
            last_event_at: None,
            compared_at: Mono(0),
            own: Vec::new(),
            forwarding: BTreeMap::new(),
            rng_state: seed | 1,
        }
    }

    /// Queues an event or query from this agent for all members. Returns the item in the form in which the members will
    /// receive it.
    pub(super) fn send(
        &mut self,
        host: &Host,
        now: Now,
        name: String,
        payload: Vec<u8>,
        kind: BroadcastKind,
    ) -> BroadcastItem {
        let (node, boot, seq) = (host.me, host.boot(), self.next);
        self.next += 1;
        let clock = self.clock(&kind);
        *clock = clock.saturating_add(1);
        let ltime = *clock;
        let oldest = seq - self.retained.count_of((node, boot)) as u64;
        let item = BroadcastItem { node, boot, seq, oldest, ltime, name, payload, kind };
        let sent = self.uptime(now);
        self.origins.insert(&item, sent);
        self.origins.learn_name(item.origin(), || host.options.name.clone());
        self.retain_event(now, item.clone(), sent);
        self.own.push(self.dated(item.clone(), sent));
        item
    }

    fn clock(&mut self, kind: &BroadcastKind) -> &mut u64 {
        match kind {
            BroadcastKind::Event { .. } => &mut self.ltime,
            BroadcastKind::Query { .. } => &mut self.query_ltime,
        }
    }

    fn uptime(&self, now: Now) -> Uptime {
        Uptime::START.after(now.mono.since(self.started_at))
    }

    fn reading(&self, host: &Host, now: Now) -> ClockReading {
        ClockReading { boot: host.boot(), uptime: self.uptime(now) }
    }

    fn dated(&self, item: BroadcastItem, sent: Uptime) -> DatedItem {
        DatedItem { origin_name: self.origins.name(item.origin()).to_owned(), item, sent }
    }

    fn retain_event(&mut self, now: Now, item: BroadcastItem, sent: Uptime) {
        self.last_event_at = Some(now.mono);
        self.retained.push(Retained { item, sent, arrived: self.uptime(now) });
    }

    /// Returns the name of the agent that has sent `item`, escaped for printing.
    pub(super) fn sender_of(&self, host: &Host, cx: &Context, item: &BroadcastItem) -> String {
        match self.origins.name(item.origin()) {
            "" => cx.name_of(host, item.node),
            name => printable(name),
        }
    }

    /// Returns whether this agent has connected to peers and knows which events predate it.
    #[cfg(any(test, feature = "sim"))]
    pub(super) fn is_settled(&self) -> bool {
        self.startup == StartupSync::Known
    }

    #[cfg(any(test, feature = "sim"))]
    pub(super) fn retains_event(&self, name: &str) -> bool {
        self.retained.iter().any(|retained| retained.item.name == name)
    }

    /// Returns whether this agent has learned which events its peers have received, or has stopped waiting for their
    /// reports.
    pub(super) fn is_startup_over(&self) -> bool {
        self.startup != StartupSync::Unknown
    }

    /// Sends a newly connected peer this agent's clock and a summary of the events received here, and requests the
    /// peer's summary in return.
    pub(super) fn peer_up(&mut self, host: &Host, cx: &mut Context, now: Now, peer: &Peer) {
        self.clocks.peer_up(peer.node, peer.boot, self.uptime(now));
        self.send_clock(host, cx, now, peer.node, false);
        send_message(cx, peer.node, BroadcastMessage::Compare(self.progress(now, true)));
    }

    fn send_clock(&self, host: &Host, cx: &mut Context, now: Now, to: NodeId, asks: bool) {
        send_message(cx, to, BroadcastMessage::Clock { clock: self.reading(host, now), asks, request: None });
    }

    /// Handles a peer's clock. `request` is this agent's clock in the request that the peer responds to, if any.
    pub(super) fn on_clock(
        &mut self,
        host: &Host,
        cx: &mut Context,
        now: Now,
        (from, clock): (NodeId, ClockReading),
        asks: bool,
        request: Option<ClockReading>,
    ) {
        let probed_at = request.filter(|request| request.boot == host.boot()).map(|request| request.uptime);
        self.observe_clock(host, cx, now, (from, clock), probed_at);
        if asks {
            let response =
                BroadcastMessage::Clock { clock: self.reading(host, now), asks: false, request: Some(clock) };
            send_message(cx, from, response);
        }
    }

    /// Records a reading of a peer's clock, and returns the time at which that clock read zero.
    fn observe_clock(
        &mut self,
        host: &Host,
        cx: &mut Context,
        now: Now,
        (from, clock): (NodeId, ClockReading),
        probed_at: Option<Uptime>,
    ) -> Uptime {
        let uptime = self.uptime(now);
        let origin = self.clocks.observe(from, clock, probed_at, uptime);
        let seems_delayed = uptime.since(clock.uptime.plus(origin)) >= SUSPICIOUS_DELAY;
        if seems_delayed && probed_at.is_none() && self.clocks.start_probe(from, uptime) {
            self.send_clock(host, cx, now, from, true);
        }
        origin
    }

    fn progress(&self, now: Now, wants_reply: bool) -> Progress {
        let summary = self.origins.summary(self.uptime(now));
        let next = summary.map(|((node, boot), next)| (node, boot, next)).collect();
        let (ltime, query_ltime) = (self.ltime, self.query_ltime);
        Progress { ltime, query_ltime, is_settled: self.startup != StartupSync::Unknown, asks: wants_reply, next }
    }

    /// Handles events that a peer has sent or forwarded, whose times are on the peer's `clock`. `own_start` is the start
    /// of this agent on that clock, if the peer knows it. Returns the events that can now be delivered.
    pub(super) fn on_events(
        &mut self,
        host: &Host,
        cx: &mut Context,
        now: Now,
        relay: Relay,
        (clock, own_start): (ClockReading, Option<ClockReading>),
        items: Vec<DatedItem>,
    ) -> Vec<BroadcastItem> {
        let origin = self.observe_clock(host, cx, now, (relay.from, clock), None);
        // Delays make this agent's estimate of its start too early, and the peer's too late. The peer's decides, because
        // it is right even if this agent's clock was suspended.
        let earliest_start = Uptime::START.minus(origin);
        let own_start =
            own_start.filter(|start| start.boot == host.boot()).map_or(earliest_start, |start| start.uptime);
        let mut deliverable = Vec::new();
        let mut is_in_doubt = false;
        for dated in items {
            if (earliest_start..own_start).contains(&dated.sent) && !self.clocks.has_responded(relay.from) {
                is_in_doubt = true;
                continue;
            }
            let is_earlier = dated.sent < own_start && !mutant!(EarlierEventDelivered);
            let is_due = !is_earlier && dated.item.node != host.me;
            if dated.item.origin() == (host.me, host.boot()) || is_earlier && mutant!(EarlierEventDiscarded) {
                continue;
            }
            let sent = dated.sent.min(clock.uptime).plus(origin);
            let Some(item) = self.accept(host, cx, now, relay, DatedItem { sent, ..dated }) else { continue };
            let complete = self.origins.next(item.origin());
            if is_due {
                deliverable.extend(self.reorder.push(now.mono, item, complete));
            } else {
                deliverable.extend(self.reorder.skip_before(item.origin(), complete.max(item.seq + 1)));
            }
        }
        // The peer gets a fresh reading, and then resends the events that were in doubt.
        if is_in_doubt && self.clocks.start_probe(relay.from, self.uptime(now)) {
            self.send_clock(host, cx, now, relay.from, true);
            send_message(cx, relay.from, BroadcastMessage::Compare(self.progress(now, false)));
        }
        in_lamport_order(deliverable)
    }

    /// Retains and forwards a received event whose time is on this agent's clock, and returns it if it is new.
    fn accept(
        &mut self,
        host: &Host,
        cx: &Context,
        now: Now,
        relay: Relay,
        DatedItem { item, sent, origin_name }: DatedItem,
    ) -> Option<BroadcastItem> {
        let clock = self.clock(&item.kind);
        *clock = item.ltime.max(*clock);
        if !self.origins.insert(&item, self.uptime(now)) && !mutant!(EventDeliveredTwice) {
            return None;
        }
        let known_name = || cx.known_name(host, item.node).filter(|name| name.len() <= NAME_BYTES_MAX);
        self.origins.learn_name(item.origin(), || known_name().unwrap_or(origin_name));
        self.retain_event(now, item.clone(), sent);
        if relay.pass_on {
            let dated = self.dated(item.clone(), sent);
            self.forwarding.entry(relay.from).or_default().push(dated);
        }
        Some(item)
    }

    /// Handles a peer's summary of the events that the peer has received. Resends the events that the peer lacks, and
    /// replies with this agent's own summary if necessary.
    pub(super) fn on_progress(&mut self, host: &Host, cx: &mut Context, now: Now, peer: NodeId, theirs: &Progress) {
        self.ltime = self.ltime.max(theirs.ltime);
        self.query_ltime = self.query_ltime.max(theirs.query_ltime);
        if theirs.is_settled {
            self.startup = StartupSync::Known;
        }
        let next: BTreeMap<OriginId, u64> = theirs.next.iter().map(|(n, boot, next)| ((*n, *boot), *next)).collect();
        if !mutant!(LostEventsStayLost) {
            self.resend_missed(host, cx, now, peer, &next);
        }
        let lacks = |(origin, next): (&OriginId, &u64)| self.origins.next(*origin) < *next;
        if theirs.asks && (next.iter().any(lacks) || !theirs.is_settled) {
            send_message(cx, peer, BroadcastMessage::Compare(self.progress(now, false)));
        }
    }

    /// Resends the retained events that the peer `to` has missed.
    fn resend_missed(&mut self, host: &Host, cx: &mut Context, now: Now, to: NodeId, next: &BTreeMap<OriginId, u64>) {
        let uptime = self.uptime(now);
        self.retained.evict(uptime);
        // A peer also retains the events of its earlier processes.
        let boot = host.peers.get(to).map(|peer| peer.boot);
        let is_missed = |Retained { item, arrived, .. }: &&Retained| {
            let is_own = item.node == to && boot.is_none_or(|boot| boot == item.boot);
            let is_in_flight = uptime.since(*arrived) < IN_FLIGHT_TIME;
            !is_own && !is_in_flight && item.seq >= next.get(&item.origin()).copied().unwrap_or(0)
        };
        let to_resend = |Retained { item, sent, .. }: &Retained| {
            let mut item = BroadcastItem { oldest: self.retained.oldest_for(item), ..item.clone() };
            // Resend an expired query with a zero timeout instead of omitting it. No client waits for a response any
            // more, but omitting the query would leave a gap in the receiver's sequence numbers.
            if let BroadcastKind::Query { timeout_ms, .. } = item.kind
                && uptime.since(*sent) >= Duration::from_millis(timeout_ms.into())
            {
                item.kind = BroadcastKind::Query { timeout_ms: 0, only: Vec::new() };
            }
            self.dated(item, *sent)
        };
        let mut left = REPAIR_BYTES;
        let fits = |dated: &DatedItem| {
            left = left.saturating_sub(dated.item.bytes());
            left > 0
        };
        let missed = self.retained.iter().filter(is_missed).map(to_resend).take_while(fits).collect();
        self.send_all(host, cx, now, &[to], missed, false);
    }

    /// Advances the Lamport clock past both `known` and its current value, and returns the new time.
    pub(super) fn next_ltime(&mut self, known: u64) -> u64 {
        self.ltime = self.ltime.max(known).saturating_add(1);
        self.ltime
    }

    /// Returns up to `count` random connected peers.
    pub(super) fn random_peers(&mut self, host: &Host, count: usize) -> Vec<NodeId> {
        self.choose(&partners(host), count)
    }

    /// Chooses the recipients of an update that came from the peer `from`, or from this agent if `from` is `None`. Also
    /// returns whether the recipients should forward the update.
    pub(super) fn recipients(&mut self, host: &Host, from: Option<NodeId>) -> (Vec<NodeId>, bool) {
        let mut peers = partners(host);
        peers.retain(|peer| Some(*peer) != from);
        let is_sample = from.is_some() && !host.members.is_sparse();
        let to = self.choose(&peers, if is_sample { FORWARD_MAX } else { DIRECT_MAX });
        let is_partial = from.is_some() || to.len() < host.members.alive_count().saturating_sub(1);
        (to, is_partial)
    }

    /// Sends the queued events, batched where possible.
    pub(super) fn flush(&mut self, host: &Host, cx: &mut Context, now: Now) {
        if self.own.is_empty() && self.forwarding.is_empty() {
            return;
        }
        let own = std::mem::take(&mut self.own);
        let forwarding = std::mem::take(&mut self.forwarding);
        if !own.is_empty() {
            let (to, pass_on) = self.recipients(host, None);
            self.send_all(host, cx, now, &to, own, pass_on);
        }
        for (from, items) in forwarding {
            let (to, pass_on) = self.recipients(host, Some(from));
            self.send_all(host, cx, now, &to, items, pass_on);
        }
    }

    /// Sends `items` to the peers in `to`, in frames small enough not to delay other traffic.
    fn send_all(&self, host: &Host, cx: &mut Context, now: Now, to: &[NodeId], items: Vec<DatedItem>, pass_on: bool) {
        let clock = self.reading(host, now);
        for (bytes, items) in frames(items) {
            for node in to {
                let recipient_start = self.clocks.start_of(*node);
                let message = BroadcastMessage::CarryDated { items: items.clone(), pass_on, clock, recipient_start };
                cx.send(*node, Class::for_size(bytes), PeerMessage::News(Box::new(message)));
            }
        }
    }

    /// Returns up to `count` random elements of `among`.
    fn choose(&mut self, among: &[NodeId], count: usize) -> Vec<NodeId> {
        if among.len() <= count {
            return among.to_vec();
        }
        let mut left = among.to_vec();
        let mut chosen = Vec::with_capacity(count);
        for _ in 0..count {
            // Knuth's linear congruential generator: random enough to vary the peers, and deterministic.
            self.rng_state =
                self.rng_state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            chosen.push(left.swap_remove((self.rng_state >> 33) as usize % left.len()));
        }
        chosen
    }

    /// Runs one tick. Returns the events that waited too long for a missing earlier event, and are now delivered
    /// without it.
    pub(super) fn tick(&mut self, host: &Host, cx: &mut Context, now: Now) -> Vec<BroadcastItem> {
        if self.startup != StartupSync::Known {
            let (is_alone, is_time) = (host.peers.up().next().is_none(), now.mono.since(self.since) >= STARTUP_WAIT);
            if is_alone && (is_time || self.startup == StartupSync::Alone) {
                (self.startup, self.since) = (StartupSync::Alone, now.mono);
            } else if is_time {
                self.startup = StartupSync::Known;
            }
        }
        if now.mono.since(self.clock_sent_at) >= CLOCK_INTERVAL {
            self.clock_sent_at = now.mono;
            self.forget_departed(host, now);
            for peer in host.peers.up() {
                self.send_clock(host, cx, now, peer.node, false);
            }
        }
        if !self.retained.is_empty() {
            self.retained.evict(self.uptime(now));
            self.compare(host, cx, now);
        }
        self.reorder.overdue(now.mono)
    }

    /// Starts a periodic anti-entropy comparison by sending a random peer a summary of the events received here.
    fn compare(&mut self, host: &Host, cx: &mut Context, now: Now) {
        let has_recent_events = self.last_event_at.is_some_and(|at| now.mono.since(at) < COMPARE_FOR);
        let is_waiting = self.reorder.waits_since(before(now.mono, IN_FLIGHT_TIME));
        let every = if is_waiting { IN_FLIGHT_TIME } else { COMPARE_INTERVAL };
        if !has_recent_events || now.mono.since(self.compared_at) < every {
            return;
        }
        self.compared_at = now.mono;
        for node in self.random_peers(host, 1) {
            send_message(cx, node, BroadcastMessage::Compare(self.progress(now, true)));
        }
    }

    /// Drops the state for processes that have exited and for members that are no longer listed.
    fn forget_departed(&mut self, host: &Host, now: Now) {
        let is_running = |(node, boot): OriginId| {
            let listed = || host.members.member(node).filter(|it| it.state.is_present()).map(|it| it.boot);
            host.peers.get(node).map(|peer| peer.boot).or_else(listed) == Some(boot)
        };
        self.origins.forget_exited(self.uptime(now), is_running);
        self.reorder.retain(|origin| self.origins.contains(*origin));
        self.clocks.retain(|node| host.peers.is_up(node) || host.members.state_of(node).is_some());
    }
}

fn in_lamport_order(mut items: Vec<BroadcastItem>) -> Vec<BroadcastItem> {
    items.sort_by_key(|item| (item.ltime, item.node, item.seq));
    items
}

/// Returns the connected neighbours. If there are none, as in a mesh, returns all connected peers.
fn partners(host: &Host) -> Vec<NodeId> {
    let neighbours = Vec::from_iter(host.members.neighbours().filter(|node| host.peers.is_up(*node)));
    if neighbours.is_empty() { host.peers.up().map(|peer| peer.node).collect() } else { neighbours }
}

/// Returns `now` minus the duration `by`, saturating at zero.
fn before(now: Mono, by: Duration) -> Mono {
    Mono(now.0.saturating_sub(u64::try_from(by.as_micros()).unwrap_or(u64::MAX)))
}

/// Splits `items` into frames, and returns each with its approximate size.
fn frames(items: Vec<DatedItem>) -> Vec<(usize, Vec<DatedItem>)> {
    let mut frames: Vec<(usize, Vec<DatedItem>)> = Vec::new();
    for dated in items {
        let bytes = dated.item.bytes() + dated.origin_name.len();
        match frames.last_mut() {
            Some((filled, frame)) if *filled + bytes <= FRAME_BYTES => {
                *filled += bytes;
                frame.push(dated);
            }
            _ => frames.push((bytes, vec![dated])),
        }
    }
    frames
}

pub(super) fn send_message(cx: &mut Context, node: NodeId, message: BroadcastMessage) {
    cx.send(node, Class::Peer, PeerMessage::News(Box::new(message)));
}
