//! The services of one agent, as a replicated map in which each entry has the sequence number of its last change.

use crate::node::broadcast_message::{BroadcastMessage, ProcessRun, SyncMessage};
use quorate_protocol::levels::LEVEL_SERVICE_DETAILS;
use quorate_protocol::services::registration::Registration;
use quorate_protocol::services::{Offer, SERVICES_MAX};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The tombstone of a withdrawn service is retained until this many further changes have been made. A peer that has
/// missed more changes than that receives the whole map.
pub(super) const TOMBSTONE_CHANGES: u64 = SERVICES_MAX as u64;
/// Maximum number of entries in one map: its services, the checks of its agent, and tombstones, which are dropped in batches.
const ENTRIES_MAX: usize = 3 * SERVICES_MAX + 1;

/// The announcement of an instance. Agents replicate two kinds independently, because a released agent can relay only
/// an [`Offer`].
pub(super) trait Announcement: Clone + Default + PartialEq {
    type Key: Ord + Default + std::fmt::Debug;
    /// The feature level that both ends of a message must support, if there is any.
    const LEVEL: Option<u32>;

    fn key(&self) -> Self::Key;
    fn is_tombstone(&self) -> bool;
    fn size(&self) -> usize;
    fn wrap(message: SyncMessage<Self>) -> BroadcastMessage;
}

impl Announcement for Offer {
    type Key = (String, String);
    const LEVEL: Option<u32> = None;

    fn key(&self) -> Self::Key {
        (self.name.clone(), self.address.clone())
    }

    fn is_tombstone(&self) -> bool {
        self.state.is_none()
    }

    fn size(&self) -> usize {
        self.bytes()
    }

    fn wrap(message: SyncMessage<Self>) -> BroadcastMessage {
        match message {
            SyncMessage::Hash(hash) => BroadcastMessage::ServicesHash { hash },
            SyncMessage::Versions { asks, next } => BroadcastMessage::ServicesHeld { asks, next },
            SyncMessage::Changes { changes, pass_on } => BroadcastMessage::Services { changes, pass_on },
        }
    }
}

impl Announcement for Registration {
    type Key = String;
    const LEVEL: Option<u32> = Some(LEVEL_SERVICE_DETAILS);

    fn key(&self) -> Self::Key {
        self.id().into()
    }

    fn is_tombstone(&self) -> bool {
        self.state.is_none()
    }

    fn size(&self) -> usize {
        self.bytes()
    }

    fn wrap(message: SyncMessage<Self>) -> BroadcastMessage {
        BroadcastMessage::Registrations(message)
    }
}

#[derive(Debug, Default)]
pub(super) struct ServiceMap<T: Announcement = Offer> {
    pub(super) run: ProcessRun,
    /// The sequence number of the last change to this map. Numbering restarts when the owning agent restarts.
    pub(super) version: u64,
    /// Whether the owning agent was alive at the last check. Tracked here because gossip emits no
    /// event for a member that fails before its name is known.
    pub(super) was_alive: bool,
    /// The entries with their sequence numbers.
    entries: BTreeMap<T::Key, (u64, Arc<T>)>,
    /// The number of insertions since tombstones were last dropped.
    insertions: usize,
}

impl<T: Announcement> ServiceMap<T> {
    pub(super) fn new(run: ProcessRun) -> Self {
        Self { run, ..Self::default() }
    }

    pub(super) fn get(&self, key: &T::Key) -> Option<&T> {
        self.entries.get(key).map(|(_, entry)| &**entry)
    }

    /// Returns all entries, including tombstones.
    pub(super) fn offers(&self) -> impl Iterator<Item = &Arc<T>> {
        self.entries.values().map(|(_, offer)| offer)
    }

    /// Applies a change to this agent's own map. Returns `false` if it has no effect.
    pub(super) fn change(&mut self, offer: T) -> bool {
        if self.entries.get(&offer.key()).is_some_and(|(_, stored)| **stored == offer) {
            return false;
        }
        self.version += 1;
        self.insert(self.version, offer);
        true
    }

    /// Returns the entries changed after sequence number `after`, in order of change.
    pub(super) fn changes_after(&self, after: u64) -> Vec<&(u64, Arc<T>)> {
        let mut changes: Vec<_> = self.entries.values().filter(|(at, _)| *at > after).collect();
        changes.sort_by_key(|(at, _)| *at);
        changes
    }

    /// Merges a peer's entries whose last change has a sequence number in the range `(after, version]`. `after` must
    /// not exceed this map's version. Returns whether the map has changed.
    pub(super) fn merge(&mut self, after: u64, version: u64, offers: Vec<(u64, T)>) -> bool {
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

    fn insert(&mut self, at: u64, offer: T) {
        self.insertions += 1;
        // Limit how often tombstones are purged. Otherwise a faulty peer that fills the map with live entries could
        // force a full scan on every insertion.
        if self.entries.len() >= ENTRIES_MAX && self.insertions >= SERVICES_MAX {
            self.insertions = 0;
            let forgotten = at.saturating_sub(TOMBSTONE_CHANGES);
            self.entries.retain(|_, (at, offer)| !offer.is_tombstone() || *at > forgotten);
        }
        let key = offer.key();
        if self.entries.len() < ENTRIES_MAX || self.entries.contains_key(&key) {
            self.entries.insert(key, (at, Arc::new(offer)));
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
        to.merge(
            after,
            from.version,
            from.changes_after(after).into_iter().map(|(at, it)| (*at, (**it).clone())).collect(),
        );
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
        assert_eq!(near.get(&("web".into(), ":0".into())), None, "the tombstone is dropped");
        send(&near, 0, &mut far);
        for map in [&own, &near, &far] {
            assert_eq!(
                map.offers().filter(|offer| offer.state.is_some()).collect::<Vec<_>>(),
                [&Arc::new(offer(last, true))]
            );
            assert!(map.entries.len() <= ENTRIES_MAX);
        }
    }
}
