//! Records what this agent has received from each process that sends events.

use super::replay_buffer::RETENTION;
use super::seen::SeenSet;
use crate::node::broadcast_message::{BroadcastItem, Uptime};
use quorate_raft::NodeId;
use std::collections::BTreeMap;
use std::time::Duration;

/// How long the sequence numbers of a process that has exited are remembered after its last event has expired. An agent
/// with a slower clock retains the events longer, and may resend them.
const REMEMBER_FOR: Duration = Duration::from_hours(1);

/// Identifies a process that sends events, as `(node id, boot id)`.
pub(super) type OriginId = (NodeId, u64);

#[derive(Debug, Default)]
struct Origin {
    seen: SeenSet,
    /// When an event was last received, or `None` if there was none.
    heard_at: Option<Uptime>,
    /// The name of the agent, or empty if unknown. Gossip may not know an agent whose events arrive.
    name: String,
}

#[derive(Debug, Default)]
pub(super) struct Origins(BTreeMap<OriginId, Origin>);

impl Origins {
    /// Records `item`, and returns whether it is new.
    pub(super) fn insert(&mut self, item: &BroadcastItem, now: Uptime) -> bool {
        let origin = self.0.entry(item.origin()).or_default();
        origin.seen.skip_before(item.oldest);
        let is_new = origin.seen.insert(item.seq);
        if is_new {
            origin.heard_at = Some(now);
        }
        is_new
    }

    /// Returns the lowest sequence number that is still awaited from `id`.
    pub(super) fn next(&self, id: OriginId) -> u64 {
        self.0.get(&id).map_or(0, |origin| origin.seen.next())
    }

    /// Returns the lowest awaited sequence number of each origin whose events a peer may still retain.
    pub(super) fn summary(&self, now: Uptime) -> impl Iterator<Item = (OriginId, u64)> {
        let is_recent = move |origin: &Origin| origin.heard_at.is_some_and(|at| now.since(at) < RETENTION);
        self.0.iter().filter(move |(_, origin)| is_recent(origin)).map(|(id, origin)| (*id, origin.seen.next()))
    }

    /// Returns the name of the agent of `id`, or an empty string if it is unknown.
    pub(super) fn name(&self, id: OriginId) -> &str {
        self.0.get(&id).map_or("", |origin| &origin.name)
    }

    /// Sets the name of the agent of `id`, unless it is already known.
    pub(super) fn learn_name(&mut self, id: OriginId, name: impl FnOnce() -> String) {
        if let Some(origin) = self.0.get_mut(&id).filter(|origin| origin.name.is_empty()) {
            origin.name = name();
        }
    }

    pub(super) fn contains(&self, id: OriginId) -> bool {
        self.0.contains_key(&id)
    }

    /// Forgets each process that has exited, once no member can retain any of its events.
    pub(super) fn forget_exited(&mut self, now: Uptime, is_running: impl Fn(OriginId) -> bool) {
        let is_needed = |origin: &Origin| origin.heard_at.is_some_and(|at| now.since(at) < RETENTION + REMEMBER_FOR);
        self.0.retain(|id, origin| is_needed(origin) || is_running(*id));
    }
}
