//! The connection pool: opens connections on demand, and selects those to close in a large cluster.
//!
//! A gossip message for an unconnected member is queued until the connection is up or the message expires. The pool never
//! dials by itself and makes no membership decisions.

use quorate_primitives::Backoff;
use quorate_primitives::TokenBucket;
use quorate_raft::{Mono, NodeId};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// Maximum number of connections besides the pinned ones. They carry replies to queries, exchanges of member tables and
/// confirmations of suspicions.
const WARM_MAX: usize = 16;
/// The idle timeout of such a connection. A peer that regards this agent as its neighbour probes it more often.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// When the pool is full, only connections of at least this age are closed. Otherwise two peers might spend all their
/// time reconnecting.
const AGE_MIN: Duration = Duration::from_secs(5);
/// Maximum number of connections closed per tick.
const CLOSES_PER_TICK_MAX: usize = 8;
/// The sustained rate and the burst size for dials.
const DIALS_PER_SECOND: u32 = 16;
const DIALS_BURST: u32 = 32;
/// The number of dials out of `DIALS_BURST` that are reserved for gossip probes and their replies. A packet that
/// carries only membership updates may not use a reserved dial, because those updates can travel in a later packet.
const DIALS_RESERVED: u32 = 16;
/// Maximum number of concurrent dials.
const DIALLING_MAX: usize = 32;
/// Time after which a dial without a result counts as failed. The transport's own timeout is shorter.
const DIAL_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of messages queued for one pending connection.
const QUEUED_MAX: usize = 8;
/// The initial and maximum backoff before an unreachable member is dialed again. It doubles with each failure.
const REDIAL: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(30));
/// Maximum number of members for which a backoff is tracked.
const BACKOFF_ENTRIES_MAX: usize = 4096;

/// An outgoing message that can be queued until a connection is established.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum OutgoingMessage {
    Datagram(Vec<u8>),
    Exchange(Vec<u8>),
}

#[derive(Debug)]
struct PendingDial {
    since: Mono,
    waiting: VecDeque<(Mono, OutgoingMessage)>,
}

/// The times at which an open connection was established and last used.
#[derive(Clone, Copy, Debug)]
struct ConnectionUsage {
    since: Mono,
    last: Mono,
}

/// Tracks open connections, pending dials and dial backoffs, and selects the connections to close.
#[derive(Debug)]
pub(crate) struct ConnectionPool {
    up: BTreeMap<NodeId, ConnectionUsage>,
    dialling: BTreeMap<NodeId, PendingDial>,
    /// For each unreachable member, the number of consecutive failures and the end of its backoff.
    backoffs: BTreeMap<NodeId, (u32, Mono)>,
    dial_tokens: TokenBucket<Duration>,
}

impl Default for ConnectionPool {
    fn default() -> Self {
        let dial_tokens = TokenBucket::new(DIALS_PER_SECOND, DIALS_BURST, Duration::ZERO);
        Self { up: BTreeMap::new(), dialling: BTreeMap::new(), backoffs: BTreeMap::new(), dial_tokens }
    }
}

impl ConnectionPool {
    /// Starts the idle timeout of a connection that is new or no longer pinned.
    pub(crate) fn track(&mut self, node: NodeId, now: Mono) {
        self.up.insert(node, ConnectionUsage { since: now, last: now });
    }

    /// Marks the connection to `node` as used, after a message was sent or received.
    pub(crate) fn mark_used(&mut self, node: NodeId, now: Mono) {
        if let Some(used) = self.up.get_mut(&node) {
            used.last = now;
        }
    }

    /// Records a new connection, and returns the queued messages that have not expired.
    pub(crate) fn up(&mut self, node: NodeId, now: Mono) -> Vec<OutgoingMessage> {
        self.track(node, now);
        self.backoffs.remove(&node);
        let waiting = self.dialling.remove(&node).map(|dialling| dialling.waiting).unwrap_or_default();
        waiting.into_iter().filter(|(until, _)| now <= *until).map(|(_, outgoing)| outgoing).collect()
    }

    pub(crate) fn down(&mut self, node: NodeId) {
        self.up.remove(&node);
    }

    /// Returns whether the caller should dial an unconnected member. `is_update_only` marks a dial for a packet that
    /// carries only membership updates. It has low priority, because other packets carry the same updates.
    pub(crate) fn start_dial(&mut self, node: NodeId, now: Mono, is_update_only: bool) -> bool {
        let is_backing_off = self.backoffs.get(&node).is_some_and(|(_, until)| now < *until);
        let is_busy = self.dialling.contains_key(&node) || self.dialling.len() >= DIALLING_MAX;
        if is_backing_off || is_busy || !self.may_dial(now, is_update_only) {
            return false;
        }
        self.dialling.insert(node, PendingDial { since: now, waiting: VecDeque::new() });
        true
    }

    /// Queues a message that expires at `until`, if `node` is being dialled.
    pub(crate) fn enqueue(&mut self, node: NodeId, outgoing: OutgoingMessage, until: Mono) {
        if let Some(dialling) = self.dialling.get_mut(&node) {
            if dialling.waiting.len() == QUEUED_MAX {
                dialling.waiting.pop_front();
            }
            dialling.waiting.push_back((until, outgoing));
        }
    }

    fn may_dial(&mut self, now: Mono, is_update_only: bool) -> bool {
        let reserved = if is_update_only { DIALS_RESERVED } else { 0 };
        self.dial_tokens.take_leaving(reserved, now.since(Mono(0)))
    }

    /// Records a failed dial, and starts the member's backoff.
    pub(crate) fn failed(&mut self, node: NodeId, now: Mono) {
        if self.dialling.remove(&node).is_some() && !self.up.contains_key(&node) {
            self.backoffs.retain(|_, (_, until)| now < until.after(REDIAL.max()));
            let failures = self.backoffs.get(&node).map_or(0, |(failures, _)| *failures);
            let backoff = REDIAL.after(failures);
            if self.backoffs.len() < BACKOFF_ENTRIES_MAX {
                self.backoffs.insert(node, (failures + 1, now.after(backoff)));
            }
        }
    }

    pub(crate) fn expire_dials(&mut self, now: Mono) {
        let late = self.dialling.iter().filter(|(_, dialling)| now.since(dialling.since) >= DIAL_TIMEOUT);
        for node in late.map(|(node, _)| *node).collect::<Vec<_>>() {
            self.failed(node, now);
        }
    }

    /// Returns the connections to close now, and stops tracking them.
    pub(crate) fn take_unwanted(&mut self, now: Mono, is_pinned: impl Fn(NodeId) -> bool) -> Vec<NodeId> {
        let mut warm: Vec<_> = self.up.iter().filter(|(node, _)| !is_pinned(**node)).collect();
        warm.sort_by_key(|(node, used)| (used.last, **node));
        let excess = warm.len().saturating_sub(WARM_MAX);
        let unused = |used: &ConnectionUsage| now.since(used.last) >= IDLE_TIMEOUT;
        let close = warm
            .iter()
            .enumerate()
            .filter(|(rank, (_, used))| unused(used) || (*rank < excess && now.since(used.since) >= AGE_MIN));
        let close: Vec<NodeId> = close.map(|(_, (node, _))| **node).take(CLOSES_PER_TICK_MAX).collect();
        close.iter().for_each(|node| self.down(*node));
        close
    }
}

#[cfg(test)]
mod tests;
