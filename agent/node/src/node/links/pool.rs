//! The connection pool: decides which members of a large cluster this agent stays connected to.
//!
//! Up to 64 members form a full mesh with one connection per pair. An idle connection costs nothing. In larger
//! clusters, peers fall into three classes:
//!
//! - *Pinned* peers stay connected while they are alive: the Raft group and the leader. The leader pins all peers,
//!   because it regularly sends each of them a summary of the Raft group.
//! - *Warm* peers are dialed when gossip has a message for them. Their connections are closed when idle. If there are
//!   too many connections, the least recently used ones are closed too.
//! - *Cold* peers are all others.
//!
//! A message for an unconnected member is queued until the connection is up or the message expires. Otherwise the first
//! probe of that member would be lost and cause a false suspicion. The pool never dials by itself and makes no
//! membership decisions.

use crate::node::message::PeerMessage;
use quorate_raft::Mono;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// Maximum cluster size for a full mesh. A cluster that has exceeded this size returns to a full mesh only after
/// shrinking to [`MESH_RESUME`] members. Without this margin, a cluster near the limit would open and close connections
/// with every join.
pub(crate) const MESH_MAX: usize = 64;
const MESH_RESUME: usize = 48;
/// Maximum number of on-demand (warm) connections. The permanent (pinned) connections to the Raft group do not count.
/// At this limit, the connections use 5 MB of memory. They cover most of the few hundred members that an agent contacts
/// within a minute.
pub(crate) const WARM_MAX: usize = 128;
/// The idle timeouts of a connection. The long timeout applies to clusters of up to [`IDLE_LONG_MEMBERS`] members. In
/// such a cluster, every member is probed before the long timeout expires. The short timeout applies to larger
/// clusters.
const IDLE_LONG: Duration = Duration::from_secs(150);
const IDLE_SHORT: Duration = Duration::from_secs(60);
const IDLE_LONG_MEMBERS: usize = 128;
/// When the pool is full, only connections of at least this age are closed. Otherwise two peers might spend all their
/// time reconnecting.
const AGE_MIN: Duration = Duration::from_secs(5);
/// Maximum number of connections closed per tick. There are ten ticks per second.
const CLOSES_PER_TICK_MAX: usize = 8;
/// The sustained rate and the burst size for dials. Each dial costs both sides half a millisecond.
const DIALS_PER_SECOND: u64 = 16;
const DIALS_BURST: u64 = 32;
/// The number of dials out of `DIALS_BURST` that are reserved for gossip probes and their replies. A packet that
/// carries only membership updates may not use a reserved dial, because those updates can travel in a later packet.
const DIALS_RESERVED: u64 = 16;
/// Maximum number of concurrent dials.
const DIALLING_MAX: usize = 32;
/// Time after which a dial without a result counts as failed. The transport's own timeout is shorter.
const DIAL_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of messages queued for one pending connection.
const QUEUED_MAX: usize = 8;
/// The initial and maximum backoff before an unreachable member is dialed again. It doubles with each failure.
const BACKOFF_MIN: Duration = Duration::from_secs(1);
const BACKOFF_MAX: Duration = Duration::from_secs(30);
/// Maximum number of members for which a backoff is tracked.
const BACKOFF_ENTRIES_MAX: usize = 4096;

/// An outgoing message that can be queued until a connection is established.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum OutgoingMessage {
    Datagram(Vec<u8>),
    Exchange(Vec<u8>),
    Message(PeerMessage),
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
    sparse: bool,
    capacity: usize,
    up: BTreeMap<u64, ConnectionUsage>,
    dialling: BTreeMap<u64, PendingDial>,
    /// For each unreachable member, the number of consecutive failures and the end of its backoff.
    backoffs: BTreeMap<u64, (u32, Mono)>,
    /// The token bucket for dials: the available tokens in millionths, and the time of the last refill.
    dial_tokens: (u64, Mono),
}

impl Default for ConnectionPool {
    fn default() -> Self {
        Self::with_capacity(WARM_MAX)
    }
}

impl ConnectionPool {
    pub(crate) fn with_capacity(capacity: usize) -> Self {
        let dial_tokens = (DIALS_BURST * 1_000_000, Mono(0));
        Self {
            sparse: false,
            capacity,
            up: BTreeMap::new(),
            dialling: BTreeMap::new(),
            backoffs: BTreeMap::new(),
            dial_tokens,
        }
    }

    /// Returns whether the cluster is too large for a full mesh.
    pub(crate) fn is_sparse(&self) -> bool {
        self.sparse
    }

    /// Switches between full mesh and sparse mode, based on the current number of members.
    pub(crate) fn resize(&mut self, members: usize) {
        self.sparse = members > if self.sparse { MESH_RESUME } else { MESH_MAX };
    }

    /// Marks the connection to `node` as used, after a message was sent or received.
    pub(crate) fn mark_used(&mut self, node: u64, now: Mono) {
        if let Some(used) = self.up.get_mut(&node) {
            used.last = now;
        }
    }

    /// Records a new connection, and returns the queued messages that have not expired.
    pub(crate) fn up(&mut self, node: u64, now: Mono) -> Vec<OutgoingMessage> {
        self.up.insert(node, ConnectionUsage { since: now, last: now });
        self.backoffs.remove(&node);
        let waiting = self.dialling.remove(&node).map(|dialling| dialling.waiting).unwrap_or_default();
        waiting.into_iter().filter(|(until, _)| now <= *until).map(|(_, outgoing)| outgoing).collect()
    }

    pub(crate) fn down(&mut self, node: u64) {
        self.up.remove(&node);
    }

    /// Queues `outgoing` for an unconnected member. The message expires after `ttl`. Returns whether the caller should
    /// dial. `is_update_only` marks a packet that carries only membership updates. Such a packet has low priority,
    /// because other packets carry the same updates.
    pub(crate) fn enqueue(
        &mut self,
        node: u64,
        now: Mono,
        outgoing: OutgoingMessage,
        ttl: Duration,
        is_update_only: bool,
    ) -> bool {
        let until = now.after(ttl);
        if let Some(dialling) = self.dialling.get_mut(&node) {
            if dialling.waiting.len() == QUEUED_MAX {
                dialling.waiting.pop_front();
            }
            dialling.waiting.push_back((until, outgoing));
            return false;
        }
        let is_backing_off = self.backoffs.get(&node).is_some_and(|(_, until)| now < *until);
        if is_backing_off || self.dialling.len() >= DIALLING_MAX || !self.may_dial(now, is_update_only) {
            return false;
        }
        self.dialling.insert(node, PendingDial { since: now, waiting: [(until, outgoing)].into() });
        true
    }

    fn may_dial(&mut self, now: Mono, is_update_only: bool) -> bool {
        let (left, as_of) = self.dial_tokens;
        let more = u64::try_from(now.since(as_of).as_micros()).unwrap_or(u64::MAX).saturating_mul(DIALS_PER_SECOND);
        let left = left.saturating_add(more).min(DIALS_BURST * 1_000_000);
        let required = if is_update_only { (DIALS_RESERVED + 1) * 1_000_000 } else { 1_000_000 };
        let is_allowed = left >= required;
        self.dial_tokens = (if is_allowed { left - 1_000_000 } else { left }, now);
        is_allowed
    }

    /// Records a failed dial, and starts the member's backoff.
    pub(crate) fn failed(&mut self, node: u64, now: Mono) {
        if self.dialling.remove(&node).is_some() && !self.up.contains_key(&node) {
            self.backoffs.retain(|_, (_, until)| now < until.after(BACKOFF_MAX));
            let failures = self.backoffs.get(&node).map_or(0, |(failures, _)| *failures);
            let backoff = BACKOFF_MIN.saturating_mul(1 << failures.min(16)).min(BACKOFF_MAX);
            if self.backoffs.len() < BACKOFF_ENTRIES_MAX {
                self.backoffs.insert(node, (failures + 1, now.after(backoff)));
            }
        }
    }

    /// Times out stale dials, and returns the connections to close now in a cluster of `members` members.
    pub(crate) fn take_unwanted(&mut self, now: Mono, members: usize, is_pinned: impl Fn(u64) -> bool) -> Vec<u64> {
        let late = self.dialling.iter().filter(|(_, dialling)| now.since(dialling.since) >= DIAL_TIMEOUT);
        for node in late.map(|(node, _)| *node).collect::<Vec<_>>() {
            self.failed(node, now);
        }
        if !self.sparse {
            return Vec::new();
        }
        let idle = if members <= IDLE_LONG_MEMBERS { IDLE_LONG } else { IDLE_SHORT };
        let mut warm: Vec<_> = self.up.iter().filter(|(node, _)| !is_pinned(**node)).collect();
        warm.sort_by_key(|(node, used)| (used.last, **node));
        let excess = warm.len().saturating_sub(self.capacity);
        let unused = |used: &ConnectionUsage| now.since(used.last) >= idle;
        let close = warm
            .iter()
            .enumerate()
            .filter(|(rank, (_, used))| unused(used) || (*rank < excess && now.since(used.since) >= AGE_MIN));
        close.map(|(_, (node, _))| **node).take(CLOSES_PER_TICK_MAX).collect()
    }
}

#[cfg(test)]
mod tests;
