//! Delivers each event to every member exactly once.
//!
//! The agent at which an event originates sends it to every connected agent. If that does not reach all members,
//! each first-time receiver forwards it to a few peers. In a large cluster, both send it to their gossip neighbours.
//!
//! Anti-entropy repairs losses: while recent events exist, each agent sends a summary of what it has received to one
//! peer per second, and both send what the other lacks. An idle cluster sends nothing.

use super::reorder::ReorderBuffer;
use super::replay_buffer::ReplayBuffer;
use super::seen::SeenSet;
use crate::node::broadcast_message::{BroadcastItem, BroadcastKind, BroadcastMessage, Progress};
use crate::node::context::Context;
use crate::node::host::Host;
use crate::node::io::{Class, Peer};
use crate::node::message::PeerMessage;
use quorate_raft::{Mono, Now, mutant};
use std::collections::BTreeMap;
use std::time::Duration;

/// How long this agent remembers which sequence numbers it received from an agent process that has exited. The period
/// starts when the last event of that process is evicted here. The numbers are needed to detect duplicates: an agent
/// with a slower clock retains the events longer and may resend them.
const REMEMBER_FOR: Duration = Duration::from_secs(3600);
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

/// Whether this agent knows which events were sent before it started. Those earlier events must not be delivered to
/// this agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StartupSync {
    /// No peer has reported yet which events it has received.
    Unknown,
    /// No peer was connected during the startup period. The first peer to connect may know of earlier events.
    Alone,
    /// This agent knows which events were sent before it started.
    Known,
}

/// Sends, forwards, deduplicates and repairs broadcast events and queries.
#[derive(Debug)]
pub(super) struct Disseminator {
    seen: BTreeMap<(u64, u64), SeenSet>,
    reorder: ReorderBuffer,
    retained: ReplayBuffer,
    /// For each agent process that has exited, the time since which this agent has retained no event from that process.
    /// The key is `(node id, boot id)`.
    ended_runs: BTreeMap<(u64, u64), Mono>,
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
    own: Vec<BroadcastItem>,
    forwarding: BTreeMap<u64, Vec<BroadcastItem>>,
    /// The state of the random number generator that picks peers.
    rng_state: u64,
}

impl Disseminator {
    pub(super) fn new(seed: u64, now: Mono) -> Self {
        Self {
            seen: BTreeMap::new(),
            reorder: ReorderBuffer::default(),
            retained: ReplayBuffer::default(),
            ended_runs: BTreeMap::new(),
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
        let (node, boot, seq) = (host.me.get(), host.boot(), self.next);
        self.next += 1;
        let clock = self.clock(&kind);
        *clock = clock.saturating_add(1);
        let ltime = *clock;
        let oldest = seq - self.retained.count_of((node, boot)) as u64;
        let item = BroadcastItem { node, boot, seq, oldest, ltime, name, payload, kind };
        self.seen.entry(item.origin()).or_default().insert(seq);
        self.retain_event(now.mono, item.clone());
        self.own.push(item.clone());
        item
    }

    fn clock(&mut self, kind: &BroadcastKind) -> &mut u64 {
        match kind {
            BroadcastKind::Event { .. } => &mut self.ltime,
            BroadcastKind::Query { .. } => &mut self.query_ltime,
        }
    }

    fn retain_event(&mut self, now: Mono, item: BroadcastItem) {
        self.last_event_at = Some(now);
        self.retained.push(now, item);
    }

    /// Returns whether this agent has connected to peers and knows which events predate it.
    pub(super) fn is_settled(&self) -> bool {
        self.startup == StartupSync::Known
    }

    /// Returns whether this agent has learned which events its peers have received, or has stopped waiting for their
    /// reports.
    pub(super) fn is_startup_over(&self) -> bool {
        self.startup != StartupSync::Unknown
    }

    /// Sends a newly connected peer a summary of the events received here, and requests the peer's summary in return.
    pub(super) fn peer_up(&mut self, cx: &mut Context, node: u64) {
        let progress = self.progress(true);
        send_message(cx, node, BroadcastMessage::Compare(progress));
    }

    fn progress(&self, wants_reply: bool) -> Progress {
        let retained = self.seen.iter().filter(|(origin, _)| self.retained.count_of(**origin) > 0);
        let next = retained.map(|((node, boot), seen)| (*node, *boot, seen.next())).collect();
        let (ltime, query_ltime) = (self.ltime, self.query_ltime);
        Progress { ltime, query_ltime, is_settled: self.startup != StartupSync::Unknown, asks: wants_reply, next }
    }

    /// Handles events that a peer has sent or forwarded. Returns those that can now be delivered, in Lamport time
    /// order.
    pub(super) fn on_events(
        &mut self,
        host: &Host,
        now: Now,
        from: u64,
        items: Vec<BroadcastItem>,
        pass_on: bool,
    ) -> Vec<BroadcastItem> {
        let mut deliverable: Vec<BroadcastItem> = Vec::new();
        for item in items {
            let clock = self.clock(&item.kind);
            *clock = (*clock).max(item.ltime);
            // Do not deliver events that this agent itself sent, for example before it restarted.
            if item.node == host.me.get() {
                continue;
            }
            let first = if self.startup == StartupSync::Unknown { item.seq } else { item.oldest };
            let seen = self.seen.entry(item.origin()).or_insert_with(|| SeenSet::from(first));
            seen.skip_before(item.oldest);
            if !seen.insert(item.seq) && !mutant!(EventToldTwice) {
                continue;
            }
            let complete = seen.next();
            self.retain_event(now.mono, item.clone());
            if pass_on {
                self.forwarding.entry(from).or_default().push(item.clone());
            }
            deliverable.extend(self.reorder.push(now.mono, item, complete));
        }
        deliverable.sort_by_key(|item| (item.ltime, item.node, item.seq));
        deliverable
    }

    /// Handles a peer's summary of the events that the peer has received. Resends the events that the peer lacks, and
    /// replies with this agent's own summary if necessary.
    pub(super) fn on_progress(&mut self, host: &Host, cx: &mut Context, now: Now, peer: u64, theirs: &Progress) {
        self.ltime = self.ltime.max(theirs.ltime);
        self.query_ltime = self.query_ltime.max(theirs.query_ltime);
        if self.startup != StartupSync::Known && theirs.is_settled {
            self.skip_earlier_events(theirs);
        }
        let next: BTreeMap<(u64, u64), u64> = theirs.next.iter().map(|(n, boot, next)| ((*n, *boot), *next)).collect();
        // A peer that starts together with this agent has sent only the events that it lists. The summary of a third
        // agent may overtake its later events, which must not count as earlier ones then.
        if self.startup != StartupSync::Known
            && !theirs.is_settled
            && let Some(origin) = host.peers.get(peer).map(|it| (peer, it.boot)).filter(|it| !next.contains_key(it))
        {
            self.seen.entry(origin).or_insert_with(SeenSet::awaiting_all);
        }
        if theirs.is_settled && !mutant!(LostEventsStayLost) {
            self.resend_missed(cx, now, peer, &next);
        }
        let lacks = |(origin, next): (&(u64, u64), &u64)| {
            let mine = self.seen.get(origin).map_or(0, SeenSet::next);
            origin.0 != host.me.get() && mine < *next
        };
        if theirs.asks && (next.iter().any(lacks) || !theirs.is_settled) {
            let progress = self.progress(false);
            send_message(cx, peer, BroadcastMessage::Compare(progress));
        }
    }

    /// Treats the events that a peer has already received as sent before this agent started, so that they are not
    /// delivered here.
    fn skip_earlier_events(&mut self, theirs: &Progress) {
        for (node, boot, next) in &theirs.next {
            self.seen.entry((*node, *boot)).or_default().skip_past(*next);
        }
        self.startup = StartupSync::Known;
    }

    /// Resends the retained events that the peer `to` has missed.
    fn resend_missed(&mut self, cx: &mut Context, now: Now, to: u64, next: &BTreeMap<(u64, u64), u64>) {
        let until = before(now.mono, IN_FLIGHT_TIME);
        let is_missed = |(_, item): &&(Mono, BroadcastItem)| {
            item.node != to && item.seq >= next.get(&item.origin()).copied().unwrap_or(0)
        };
        // Resend an expired query with a zero timeout instead of omitting it. No client waits for a response any more,
        // but omitting the query would leave a gap in the receiver's sequence numbers.
        let expire_query = |(at, item): &(Mono, BroadcastItem)| match &item.kind {
            BroadcastKind::Query { timeout_ms, .. }
                if now.mono.since(*at) >= Duration::from_millis((*timeout_ms).into()) =>
            {
                BroadcastItem { kind: BroadcastKind::Query { timeout_ms: 0, only: Vec::new() }, ..item.clone() }
            }
            _ => item.clone(),
        };
        let mut left = REPAIR_BYTES;
        let fits = |item: &BroadcastItem| {
            left = left.saturating_sub(item.bytes());
            left > 0
        };
        let missed: Vec<BroadcastItem> =
            self.retained.before(until).filter(is_missed).map(expire_query).take_while(fits).collect();
        send_all(cx, &[to], missed, false);
    }

    /// Advances the Lamport clock past both `known` and its current value, and returns the new time.
    pub(super) fn next_ltime(&mut self, known: u64) -> u64 {
        self.ltime = self.ltime.max(known).saturating_add(1);
        self.ltime
    }

    /// Returns up to `count` random connected peers that support broadcasts.
    pub(super) fn random_peers(&mut self, host: &Host, count: usize) -> Vec<u64> {
        self.choose(&partners(host), count)
    }

    /// Chooses the recipients of an update that came from the peer `from`, or from this agent if `from` is `None`. Also
    /// returns whether the recipients should forward the update.
    pub(super) fn recipients(&mut self, host: &Host, from: Option<u64>) -> (Vec<u64>, bool) {
        let mut peers = partners(host);
        peers.retain(|peer| Some(*peer) != from);
        let is_sample = from.is_some() && !host.members.is_sparse();
        let to = self.choose(&peers, if is_sample { FORWARD_MAX } else { DIRECT_MAX });
        let is_partial = from.is_some() || to.len() < host.members.alive_count().saturating_sub(1);
        (to, is_partial)
    }

    /// Sends the queued events, batched where possible.
    pub(super) fn flush(&mut self, host: &Host, cx: &mut Context) {
        if self.own.is_empty() && self.forwarding.is_empty() {
            return;
        }
        let own = std::mem::take(&mut self.own);
        let forwarding = std::mem::take(&mut self.forwarding);
        if !own.is_empty() {
            let (to, pass_on) = self.recipients(host, None);
            send_all(cx, &to, own, pass_on);
        }
        for (from, items) in forwarding {
            let (to, pass_on) = self.recipients(host, Some(from));
            send_all(cx, &to, items, pass_on);
        }
    }

    /// Returns up to `count` random elements of `among`.
    fn choose(&mut self, among: &[u64], count: usize) -> Vec<u64> {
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
            let (is_alone, is_time) =
                (!host.peers.up().any(|peer| peer.hears_news), now.mono.since(self.since) >= STARTUP_WAIT);
            if is_alone && (is_time || self.startup == StartupSync::Alone) {
                (self.startup, self.since) = (StartupSync::Alone, now.mono);
            } else if is_time {
                self.startup = StartupSync::Known;
            }
        }
        if !self.retained.is_empty() {
            self.retained.evict(now.mono);
            self.compare(host, cx, now.mono);
        }
        self.reorder.overdue(now.mono)
    }

    /// Starts a periodic anti-entropy comparison by sending a random peer a summary of the events received here.
    fn compare(&mut self, host: &Host, cx: &mut Context, now: Mono) {
        let has_recent_events = self.last_event_at.is_some_and(|at| now.since(at) < COMPARE_FOR);
        let every =
            if self.reorder.waits_since(before(now, IN_FLIGHT_TIME)) { IN_FLIGHT_TIME } else { COMPARE_INTERVAL };
        if !has_recent_events || now.since(self.compared_at) < every {
            return;
        }
        self.compared_at = now;
        self.forget_ended_runs(host, now);
        let progress = self.progress(true);
        for node in self.random_peers(host, 1) {
            send_message(cx, node, BroadcastMessage::Compare(progress.clone()));
        }
    }

    /// Drops the deduplication state for each agent process that has exited, once no member retains any event from that
    /// process.
    fn forget_ended_runs(&mut self, host: &Host, now: Mono) {
        let is_current_run = |(node, boot): &(u64, u64)| {
            let (is_me, peer) = (*node == host.me.get(), host.peers.get(*node));
            if is_me {
                *boot == host.boot()
            } else {
                let listed = || host.members.member(*node).filter(|it| it.state.is_present()).map(|it| it.boot);
                peer.map(|peer| peer.boot).or_else(listed) == Some(*boot)
            }
        };
        let retained = &self.retained;
        let is_over = |origin: &(u64, u64)| retained.count_of(*origin) == 0 && !is_current_run(origin);
        let ended_runs = std::mem::take(&mut self.ended_runs);
        for origin in self.seen.keys().filter(|origin| is_over(origin)) {
            self.ended_runs.insert(*origin, ended_runs.get(origin).copied().unwrap_or(now));
        }
        let ended_runs = &self.ended_runs;
        self.seen.retain(|origin, _| ended_runs.get(origin).is_none_or(|since| now.since(*since) < REMEMBER_FOR));
        self.reorder.retain(|origin| self.seen.contains_key(origin));
    }
}

/// Returns the connected neighbours that support broadcasts. If there are none, as in a mesh, returns all such peers.
fn partners(host: &Host) -> Vec<u64> {
    let capable = |peer: &Peer| peer.hears_news.then_some(peer.node);
    let neighbours = host.members.neighbours().iter().filter_map(|node| capable(host.peers.get(*node)?));
    let neighbours: Vec<u64> = neighbours.collect();
    if neighbours.is_empty() { host.peers.up().filter_map(capable).collect() } else { neighbours }
}

/// Returns `now` minus the duration `by`, saturating at zero.
fn before(now: Mono, by: Duration) -> Mono {
    Mono(now.0.saturating_sub(u64::try_from(by.as_micros()).unwrap_or(u64::MAX)))
}

/// Sends `items` to the peers in `to`, in frames small enough not to delay other traffic.
fn send_all(cx: &mut Context, to: &[u64], items: Vec<BroadcastItem>, pass_on: bool) {
    let mut frames: Vec<(usize, Vec<BroadcastItem>)> = Vec::new();
    for item in items {
        let bytes = item.bytes();
        match frames.last_mut() {
            Some((filled, frame)) if *filled + bytes <= FRAME_BYTES => {
                *filled += bytes;
                frame.push(item);
            }
            _ => frames.push((bytes, vec![item])),
        }
    }
    for (bytes, items) in frames {
        let class = Class::for_size(bytes);
        for node in to {
            let message = BroadcastMessage::Carry { items: items.clone(), pass_on };
            cx.send(*node, class, PeerMessage::News(Box::new(message)));
        }
    }
}

pub(super) fn send_message(cx: &mut Context, node: u64, message: BroadcastMessage) {
    cx.send(node, Class::Peer, PeerMessage::News(Box::new(message)));
}
