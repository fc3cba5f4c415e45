//! Retains recent events, so that they can be resent to members that missed them.

use crate::node::broadcast_message::BroadcastItem;
use quorate_raft::Mono;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// How long an event is retained.
const RETENTION: Duration = Duration::from_secs(600);
/// Maximum total size of the retained events, in bytes. The oldest are evicted first.
const BYTES_MAX: usize = 8 << 20;

/// The recently received events, in order of arrival.
#[derive(Debug, Default)]
pub(super) struct ReplayBuffer {
    events: VecDeque<(Mono, BroadcastItem)>,
    bytes: usize,
    /// The number of retained events per origin.
    counts: BTreeMap<(u64, u64), usize>,
}

impl ReplayBuffer {
    pub(super) fn is_empty(&self) -> bool {
        self.events.is_empty()
    }

    pub(super) fn push(&mut self, now: Mono, item: BroadcastItem) {
        self.bytes += item.bytes();
        *self.counts.entry(item.origin()).or_default() += 1;
        self.events.push_back((now, item));
        self.evict(now);
    }

    /// Evicts the events that exceed the age or size limit.
    pub(super) fn evict(&mut self, now: Mono) {
        while let Some((at, item)) = self.events.front()
            && (self.bytes > BYTES_MAX || now.since(*at) >= RETENTION)
        {
            self.bytes -= item.bytes();
            let origin = item.origin();
            if let Some(count) = self.counts.get_mut(&origin) {
                *count -= 1;
                if *count == 0 {
                    self.counts.remove(&origin);
                }
            }
            self.events.pop_front();
        }
    }

    /// Returns the number of retained events from `origin`.
    pub(super) fn count_of(&self, origin: (u64, u64)) -> usize {
        self.counts.get(&origin).copied().unwrap_or(0)
    }

    /// Returns the events that arrived at or before `at`, with their arrival times, oldest first.
    pub(super) fn before(&self, at: Mono) -> impl Iterator<Item = &(Mono, BroadcastItem)> {
        self.events.iter().take_while(move |(arrived, _)| *arrived <= at)
    }
}
