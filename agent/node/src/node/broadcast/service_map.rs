//! The services of one agent, as a replicated map in which each entry has the sequence number of its last change.

use crate::node::broadcast_message::ProcessRun;
use quorate_protocol::services::SERVICES_MAX;
use quorate_protocol::services::registration::Registration;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The tombstone of a withdrawn service is retained until this many further changes have been made. A peer that has
/// missed more changes than that receives the whole map.
pub(super) const TOMBSTONE_CHANGES: u64 = SERVICES_MAX as u64;
/// Maximum number of entries in one map: its services, the checks of its agent, and tombstones, which are dropped in batches.
const ENTRIES_MAX: usize = 3 * SERVICES_MAX + 1;

#[derive(Debug, Default)]
pub(super) struct ServiceMap {
    pub(super) run: ProcessRun,
    /// The sequence number of the last change to this map. Numbering restarts when the owning agent restarts.
    pub(super) version: u64,
    /// Whether the owning agent was alive at the last check. Tracked here because gossip emits no
    /// event for a member that fails before its name is known.
    pub(super) was_alive: bool,
    /// The entries by id, with their sequence numbers.
    entries: BTreeMap<String, (u64, Arc<Registration>)>,
    /// The number of insertions since tombstones were last dropped.
    insertions: usize,
}

impl ServiceMap {
    pub(super) fn new(run: ProcessRun) -> Self {
        Self { run, ..Self::default() }
    }

    /// Returns all entries, including tombstones.
    pub(super) fn entries(&self) -> impl Iterator<Item = &Arc<Registration>> {
        self.entries.values().map(|(_, entry)| entry)
    }

    /// Returns the tombstones of the instances that the agent has withdrawn because it stops. Only these have a reason.
    pub(super) fn withdrawn_by_stop(&self) -> impl Iterator<Item = &Arc<Registration>> {
        self.entries().filter(|it| it.state.is_none() && !it.description.name.is_empty() && !it.reason.is_empty())
    }

    /// Applies a change to this agent's own map. Returns `false` if it has no effect.
    pub(super) fn change(&mut self, entry: Registration) -> bool {
        if self.entries.get(entry.id()).is_some_and(|(_, stored)| **stored == entry) {
            return false;
        }
        self.version += 1;
        self.insert(self.version, entry);
        true
    }

    /// Returns the entries changed after sequence number `after`, in order of change.
    pub(super) fn changes_after(&self, after: u64) -> Vec<&(u64, Arc<Registration>)> {
        let mut changes: Vec<_> = self.entries.values().filter(|(at, _)| *at > after).collect();
        changes.sort_by_key(|(at, _)| *at);
        changes
    }

    /// Merges a peer's entries whose last change has a sequence number in the range `(after, version]`. `after` must
    /// not exceed this map's version. Returns whether the map has changed.
    pub(super) fn merge(&mut self, after: u64, version: u64, entries: Vec<(u64, Registration)>) -> bool {
        let (before, count) = (self.version, self.entries.len());
        if after < before {
            // Remove each local entry whose sequence number is in the received range, if the peer did not send that
            // entry. A later change has replaced the entry. That change may be a tombstone that the peer has since
            // dropped.
            let sent: BTreeSet<u64> = entries.iter().map(|(at, _)| *at).collect();
            self.entries.retain(|_, (at, _)| *at <= after || *at > version || sent.contains(at));
        }
        let has_shrunk = self.entries.len() < count;
        self.version = before.max(version);
        entries.into_iter().filter(|(at, _)| *at > before).for_each(|(at, entry)| self.insert(at, entry));
        has_shrunk || version > before
    }

    fn insert(&mut self, at: u64, entry: Registration) {
        self.insertions += 1;
        // Limit how often tombstones are purged. Otherwise a faulty peer that fills the map with live entries could
        // force a full scan on every insertion.
        if self.entries.len() >= ENTRIES_MAX && self.insertions >= SERVICES_MAX {
            self.insertions = 0;
            let forgotten = at.saturating_sub(TOMBSTONE_CHANGES);
            self.entries.retain(|_, (at, entry)| entry.state.is_some() || *at > forgotten);
        }
        let key = entry.id().to_owned();
        if self.entries.len() < ENTRIES_MAX || self.entries.contains_key(&key) {
            self.entries.insert(key, (at, Arc::new(entry)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_protocol::services::ServiceState;

    fn instance(port: u32, is_registered: bool) -> Registration {
        let state = is_registered.then_some(ServiceState::Healthy);
        Registration { state, ..Registration::tombstone(&port.to_string()) }
    }

    fn send(from: &ServiceMap, after: u64, to: &mut ServiceMap) {
        to.merge(
            after,
            from.version,
            from.changes_after(after).into_iter().map(|(at, it)| (*at, (**it).clone())).collect(),
        );
    }

    #[test]
    fn service_churn_keeps_map_bounded_without_stale_entries() {
        let (mut own, mut near, mut far) = (ServiceMap::default(), ServiceMap::default(), ServiceMap::default());
        own.change(instance(0, true));
        send(&own, 0, &mut far);
        let last = 4 * SERVICES_MAX as u32;
        for port in 1..=last {
            own.change(instance(port - 1, false));
            own.change(instance(port, true));
            if port % 1024 == 0 {
                send(&own, near.version, &mut near);
            }
        }
        assert!(!near.entries.contains_key("0"), "the tombstone is dropped");
        send(&near, 0, &mut far);
        for map in [&own, &near, &far] {
            assert_eq!(
                map.entries().filter(|it| it.state.is_some()).collect::<Vec<_>>(),
                [&Arc::new(instance(last, true))]
            );
            assert!(map.entries.len() <= ENTRIES_MAX);
        }
    }
}
