//! Retains recent events, so that they can be resent to members that missed them.

use crate::node::broadcast_message::{BroadcastItem, Uptime};
use quorate_raft::{NodeId, mutant};
use std::collections::BTreeMap;
use std::time::Duration;

/// How long an event is retained after it was sent.
pub(super) const RETENTION: Duration = Duration::from_mins(10);
/// Maximum total size of the retained events, in bytes. The oldest are evicted first.
const BYTES_MAX: usize = 8 << 20;

/// An event with its times on this agent's clock.
#[derive(Clone, Debug)]
pub(super) struct Retained {
    pub(super) item: BroadcastItem,
    /// When its origin sent it. That may be before this agent started.
    pub(super) sent: Uptime,
    pub(super) arrived: Uptime,
}

/// The state of an origin that has retained events.
#[derive(Debug, Default)]
struct OriginState {
    count: usize,
    /// One more than the highest evicted sequence number.
    evicted_below: u64,
}

/// The recent events.
#[derive(Debug, Default)]
pub(super) struct ReplayBuffer {
    /// The events by the time at which they were sent, and then in order of arrival.
    events: BTreeMap<(Uptime, u64), Retained>,
    arrivals: u64,
    bytes: usize,
    origins: BTreeMap<(NodeId, u64), OriginState>,
}

impl ReplayBuffer {
    pub(super) fn is_empty(&self) -> bool {
        self.events.is_empty()
    }

    pub(super) fn push(&mut self, event: Retained) {
        let now = event.arrived;
        self.bytes += event.item.bytes();
        self.origins.entry(event.item.origin()).or_default().count += 1;
        self.arrivals += 1;
        self.events.insert((event.sent, self.arrivals), event);
        self.evict(now);
    }

    /// Evicts the events that exceed the age or size limit.
    pub(super) fn evict(&mut self, now: Uptime) {
        while let Some(oldest) = self.events.first_entry()
            && (self.bytes > BYTES_MAX || now.since(oldest.get().sent) >= RETENTION)
        {
            let item = oldest.remove().item;
            self.bytes -= item.bytes();
            let Some(origin) = self.origins.get_mut(&item.origin()) else { continue };
            origin.count -= 1;
            origin.evicted_below = origin.evicted_below.max(item.seq + 1);
            if origin.count == 0 {
                self.origins.remove(&item.origin());
            }
        }
    }

    /// Returns the number of retained events from `origin`.
    pub(super) fn count_of(&self, origin: (NodeId, u64)) -> usize {
        self.origins.get(&origin).map_or(0, |origin| origin.count)
    }

    /// Returns the lowest sequence number of the origin of `item` that a recipient of `item` should still wait for.
    ///
    /// A recipient that waited for an evicted event would keep reporting all later ones as missing.
    pub(super) fn oldest_for(&self, item: &BroadcastItem) -> u64 {
        let origin = self.origins.get(&item.origin()).filter(|_| !mutant!(EvictedEventAwaited));
        origin.map_or(0, |origin| origin.evicted_below).clamp(item.oldest, item.seq)
    }

    /// Iterates over the events, oldest first.
    pub(super) fn iter(&self) -> impl Iterator<Item = &Retained> {
        self.events.values()
    }
}
