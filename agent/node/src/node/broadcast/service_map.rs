//! The services of one agent, as a replicated map in which each entry has the sequence number of its last change.

use crate::node::broadcast_message::ProcessRun;
use quorate_protocol::services::{Offer, SERVICES_MAX};
use std::collections::{BTreeMap, BTreeSet};

/// The tombstone of a withdrawn service is retained until this many further changes have been made. A peer that has
/// missed more changes than that receives the whole map.
pub(super) const TOMBSTONE_CHANGES: u64 = SERVICES_MAX as u64;
/// Maximum number of entries in one map: its services, plus tombstones, which are dropped in batches.
const ENTRIES_MAX: usize = 3 * SERVICES_MAX;

#[derive(Debug, Default)]
pub(super) struct ServiceMap {
    pub(super) run: ProcessRun,
    /// The sequence number of the last change to this map. Numbering restarts when the owning agent restarts.
    pub(super) version: u64,
    /// Whether the owning agent was alive when its services were last listed. Tracked here because gossip emits no
    /// event for a member that fails before its name is known.
    pub(super) was_alive: bool,
    /// The entries with their sequence numbers, keyed by service name and address.
    entries: BTreeMap<(String, String), (u64, Offer)>,
    /// The number of insertions since tombstones were last dropped.
    insertions: usize,
}

fn key(offer: &Offer) -> (String, String) {
    (offer.name.clone(), offer.address.clone())
}

impl ServiceMap {
    pub(super) fn new(run: ProcessRun) -> Self {
        Self { run, ..Self::default() }
    }

    /// Returns all entries, including tombstones.
    pub(super) fn offers(&self) -> impl Iterator<Item = &Offer> {
        self.entries.values().map(|(_, offer)| offer)
    }

    pub(super) fn get(&self, name: &str, address: &str) -> Option<&Offer> {
        self.entries.get(&(name.to_owned(), address.to_owned())).map(|(_, offer)| offer)
    }

    /// Applies a change to this agent's own map. Returns `false` if it has no effect.
    pub(super) fn change(&mut self, offer: Offer) -> bool {
        if self.get(&offer.name, &offer.address) == Some(&offer) {
            return false;
        }
        self.version += 1;
        self.insert(self.version, offer);
        true
    }

    /// Returns the entries changed after sequence number `after`, in order of change.
    pub(super) fn changes_after(&self, after: u64) -> Vec<&(u64, Offer)> {
        let mut changes: Vec<&(u64, Offer)> = self.entries.values().filter(|(at, _)| *at > after).collect();
        changes.sort_by_key(|(at, _)| *at);
        changes
    }

    /// Merges a peer's entries whose last change has a sequence number in the range `(after, version]`. `after` must
    /// not exceed this map's version. Returns whether the map has changed.
    pub(super) fn merge(&mut self, after: u64, version: u64, offers: Vec<(u64, Offer)>) -> bool {
        let (before, count) = (self.version, self.entries.len());
        if after < before {
            // Remove each local entry whose sequence number is in the received range, if the peer did not send that
            // entry. A later change has replaced the entry. That change may be a tombstone that the peer has since
            // dropped.
            let sent: BTreeSet<u64> = offers.iter().map(|(at, _)| *at).collect();
            self.entries.retain(|_, (at, _)| *at <= after || *at > version || sent.contains(at));
        }
        let has_shrunk = self.entries.len() < count;
        self.version = before.max(version);
        offers.into_iter().filter(|(at, _)| *at > before).for_each(|(at, offer)| self.insert(at, offer));
        has_shrunk || version > before
    }

    fn insert(&mut self, at: u64, offer: Offer) {
        self.insertions += 1;
        // Limit how often tombstones are purged. Otherwise a faulty peer that fills the map with live entries could
        // force a full scan on every insertion.
        if self.entries.len() >= ENTRIES_MAX && self.insertions >= SERVICES_MAX {
            self.insertions = 0;
            let forgotten = at.saturating_sub(TOMBSTONE_CHANGES);
            self.entries.retain(|_, (at, offer)| offer.state.is_some() || *at > forgotten);
        }
        let key = key(&offer);
        if self.entries.len() < ENTRIES_MAX || self.entries.contains_key(&key) {
            self.entries.insert(key, (at, offer));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_protocol::services::ServiceState;

    fn offer(port: u32, is_offered: bool) -> Offer {
        let state = is_offered.then_some(ServiceState::Healthy);
        Offer { name: "web".into(), address: format!(":{port}"), state, ..Offer::default() }
    }

    fn send(from: &ServiceMap, after: u64, to: &mut ServiceMap) {
        to.merge(after, from.version, from.changes_after(after).into_iter().cloned().collect());
    }

    #[test]
    fn service_churn_keeps_map_bounded_without_stale_entries() {
        let (mut own, mut near, mut far) = (ServiceMap::default(), ServiceMap::default(), ServiceMap::default());
        own.change(offer(0, true));
        send(&own, 0, &mut far);
        let last = 4 * SERVICES_MAX as u32;
        for port in 1..=last {
            own.change(offer(port - 1, false));
            own.change(offer(port, true));
            if port % 1024 == 0 {
                send(&own, near.version, &mut near);
            }
        }
        assert_eq!(near.get("web", ":0"), None, "the tombstone is dropped");
        send(&near, 0, &mut far);
        for map in [&own, &near, &far] {
            assert_eq!(map.offers().filter(|offer| offer.state.is_some()).collect::<Vec<_>>(), [&offer(last, true)]);
            assert!(map.entries.len() <= ENTRIES_MAX);
        }
    }
}
