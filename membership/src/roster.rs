//! The roster: the member table, with one entry per node. Its `change` method derives events and counts from each
//! change to an entry.
//!
//! The roster does not call foca (the SWIM library) or send messages. It holds at most
//! [`Options::members_max`](crate::Options) entries.

use crate::dropped::Dropped;
use crate::entry::{Contact, Entry, PeerInfo, SwimState};
use crate::events::{EntrySnapshot, EventTracker};
use crate::io::Event;
use crate::pool::Pool;
use crate::quota::Quotas;
use crate::types::{Mono, Now, ProcessRun};
use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

/// Above this number, the live members that never authenticated count as many. A malicious peer may have fabricated
/// such members, and probing many of them could delay the probes of real members.
pub(crate) const MANY_UNVERIFIED: usize = 16;

#[derive(Debug)]
pub(crate) struct Roster {
    /// The peer whose message is currently being handled.
    sender: Option<NonZeroU64>,
    /// The entries, by node id. Boxing them saves memory: a third of the slots in B-tree nodes are empty, and an empty
    /// slot then takes only the size of a pointer.
    pub(crate) entries: BTreeMap<u64, Box<Entry>>,
    pub(crate) tracker: EventTracker,
    pub(crate) quotas: Quotas,
    /// Deduplicates data across instances in one process, if set.
    pub(crate) pool: Option<Pool>,
    pub(crate) me: u64,
    /// Rises with each change of an entry or its connection.
    pub(crate) version: u64,
    /// Whether the table has changed, or is known to differ from a peer's, since the flag was last cleared.
    pub(crate) needs_sync: bool,
    /// When this node first heard of the current suspicion of each suspect.
    pub(crate) suspected_at: BTreeMap<u64, Mono>,
    /// For a member that departed before the origin of this node's clock, by how much its `since` is too late.
    pub(crate) age_at_origin: BTreeMap<u64, Duration>,
    pub(crate) dropped: Dropped,
    members_max: usize,
    record_timeout: Duration,
}

impl Roster {
    pub(crate) fn new(me: u64, members_max: usize, record_timeout: Duration) -> Self {
        let (tracker, quotas) = (EventTracker::default(), Quotas::default());
        Self {
            sender: None,
            entries: BTreeMap::new(),
            tracker,
            quotas,
            pool: None,
            me,
            version: 0,
            needs_sync: false,
            suspected_at: BTreeMap::new(),
            age_at_origin: BTreeMap::new(),
            dropped: Dropped::default(),
            members_max,
            record_timeout,
        }
    }

    pub(crate) fn get(&self, node: u64) -> Option<&Entry> {
        self.entries.get(&node).map(Box::as_ref)
    }

    /// Iterates over the members that foca, the SWIM library, knows, including this node. Skips the placeholder entries
    /// for nodes that foca does not know yet.
    pub(crate) fn visible(&self) -> impl Iterator<Item = &Entry> {
        self.entries.values().map(Box::as_ref).filter(|entry| entry.swim.is_some())
    }

    /// Iterates over all entries, starting at `node` and wrapping around.
    pub(crate) fn from(&self, node: u64) -> impl Iterator<Item = &Entry> {
        self.entries.range(node..).chain(self.entries.range(..node)).map(|(_, entry)| entry.as_ref())
    }

    /// Returns the number of live members, including this node.
    pub(crate) fn present(&self) -> usize {
        self.tracker.present
    }

    /// Iterates over the live members other than this node.
    pub(crate) fn others(&self) -> impl Iterator<Item = &Entry> {
        let me = self.me;
        self.entries.values().map(Box::as_ref).filter(move |entry| entry.node != me && entry.is_present())
    }

    /// Returns whether this node is the only live member.
    pub(crate) fn is_alone(&self) -> bool {
        self.others().next().is_none()
    }

    /// Returns whether, since the last call, any entry has become one that must be removed after a timeout.
    pub(crate) fn take_has_reapable(&mut self) -> bool {
        std::mem::take(&mut self.tracker.has_reapable)
    }

    pub(crate) fn is_full(&self) -> bool {
        self.entries.len() >= self.members_max
    }

    /// Sets the peer whose message is being handled. Unknown members that the message introduces count against that
    /// peer's quota.
    pub(crate) fn set_sender(&mut self, sender: Option<u64>) {
        self.sender = sender.and_then(NonZeroU64::new);
    }

    /// Returns the peer whose quota a new entry for `node` would count against: the sender of the current message.
    /// Returns `None` if `node` is that sender itself.
    pub(crate) fn introducer_of(&self, node: u64) -> Option<NonZeroU64> {
        self.sender.filter(|sender| sender.get() != node)
    }

    /// Returns how many more unknown members the sender of the current message may introduce.
    pub(crate) fn quota(&self) -> usize {
        let capacity = self.members_max.saturating_sub(self.entries.len());
        self.sender.map_or(capacity, |sender| capacity.min(self.quotas.remaining(sender.get())))
    }

    /// Returns the number of live members that have never authenticated.
    pub(crate) fn unverified(&self) -> usize {
        self.quotas.unverified()
    }

    pub(crate) fn drain_events(&mut self) -> Vec<Event> {
        std::mem::take(&mut self.tracker.events)
    }

    /// Returns the members that became suspect since the last call.
    pub(crate) fn take_suspected(&mut self) -> Vec<u64> {
        std::mem::take(&mut self.tracker.suspected)
    }

    /// Returns the number of failed members.
    pub(crate) fn failed(&self) -> usize {
        self.tracker.failed
    }

    /// Takes the earliest deadline of the delayed join events.
    pub(crate) fn take_join_deadline(&mut self) -> Option<Mono> {
        self.tracker.join_deadline.take()
    }

    pub(crate) fn take_addresses_changed(&mut self) -> bool {
        std::mem::take(&mut self.tracker.addresses_changed)
    }

    pub(crate) fn name_conflicts(&self) -> BTreeMap<String, Vec<u64>> {
        self.tracker.name_conflicts()
    }

    /// Applies `change` to an entry, creating it if necessary, and updates quotas, counts and events.
    pub(crate) fn change<R>(&mut self, node: u64, now: Now, change: impl FnOnce(&mut Entry) -> R) -> R {
        self.version += 1;
        let introduced_by = self.introducer_of(node);
        let (tracker, quotas) = (&mut self.tracker, &mut self.quotas);
        let entry = self.entries.entry(node).or_insert_with(|| {
            tracker.placeholders += 1;
            if let Some(sender) = introduced_by {
                quotas.introduce(sender);
            }
            let is_unverified = introduced_by.is_some();
            Box::new(Entry { is_unverified, introduced_by, ..Entry::placeholder(node, now) })
        });
        let before = EntrySnapshot::of(entry);
        let result = change(entry);
        entry.refresh(before.run, now);
        if entry.is_present() || entry.run() != before.run {
            self.age_at_origin.remove(&node);
        }
        if !before.visible && entry.swim.is_some() {
            tracker.placeholders -= 1;
        }
        if before.present && !entry.is_present() && entry.is_unverified {
            // The member departed without ever authenticating, so it was probably fabricated. Free its tags.
            entry.tags = None;
        }
        quotas.count_tags(entry, before.tag_bytes);
        if before.present && !entry.is_present() {
            // Each peer may introduce only a limited number of members, because they use up probes. A departed member
            // is no longer probed, so stop counting it against that limit.
            quotas.release(entry);
        }
        tracker.on_entry_changed(self.me, &before, entry, now, self.record_timeout);
        result
    }

    /// Updates an entry with the SWIM state from foca.
    pub(crate) fn observe(&mut self, seen: SwimState, now: Now) {
        let node = seen.identity.node;
        if self.entries.get(&node).is_none_or(|entry| entry.swim != Some(seen)) {
            self.needs_sync = true;
            self.dropped.remove(node);
            match seen.liveness {
                foca::State::Suspect => self.suspected_at.insert(node, now.mono),
                _ => self.suspected_at.remove(&node),
            };
            self.change(node, now, |entry| entry.swim = Some(seen));
        }
    }

    /// Updates the connection-related state of a node, if it has ever been connected.
    pub(crate) fn update_peer_info(&mut self, node: u64, change: impl FnOnce(&mut PeerInfo)) {
        if let Some(peer) = self.entries.get_mut(&node).and_then(|entry| entry.peer.as_mut()) {
            change(Arc::make_mut(peer));
            if let Some(pool) = &self.pool {
                pool.share_peer_info(peer);
            }
        }
    }

    /// Records an authenticated connection to `node`.
    pub(crate) fn contact(&mut self, node: u64, mut contact: Contact, now: Now) {
        if let Some(entry) = self.entries.get_mut(&node) {
            self.quotas.mark_verified(entry);
            if let Some(record) = &entry.record {
                contact.name.share(&record.name);
                contact.version.share(&record.version);
            }
        }
        let pool = self.pool.clone();
        self.change(node, now, |entry| {
            entry.connected = true;
            entry.is_unverified = false;
            // The stored record may claim that the member has restarted since the process that just authenticated on
            // this connection. Trust the connection, and discard such a record.
            if entry.record.take_if(|record| record.run > contact.run).is_some() {
                let previous = entry.previous_record.take().filter(|record| record.run <= contact.run);
                (entry.record, entry.tags) = (previous, None);
            }
            let peer = match entry.peer.take() {
                Some(peer) => PeerInfo { contact, ..(*peer).clone() },
                None => PeerInfo { contact, synced_run: None, last_direct_record: None },
            };
            let peer = entry.peer.insert(Arc::new(peer));
            if let Some(pool) = pool {
                pool.share_peer_info(peer);
            }
        });
    }

    /// Returns whether an open connection contradicts gossip that the member has restarted. That is the case if `run`
    /// identifies a process that started later than the connected one.
    ///
    /// Such gossip is ignored, so that it cannot displace a connected member. If the member really has restarted, the
    /// old connection will close or the new process will connect.
    pub(crate) fn is_contradicted(&self, node: u64, run: ProcessRun) -> bool {
        self.get(node).is_some_and(|entry| entry.connected && entry.contact().is_some_and(|contact| run > contact.run))
    }

    /// Records that the last connection to `node` has closed.
    pub(crate) fn lost(&mut self, node: u64, now: Now) {
        if self.get(node).is_some_and(Entry::has_unconfirmed_addr) {
            // Only the connection has kept the gossiped address from being used.
            self.change(node, now, |entry| entry.connected = false);
        } else if let Some(entry) = self.entries.get_mut(&node) {
            entry.connected = false;
            self.version += 1;
        }
    }

    /// Records that this node has completed a push/pull exchange with `node` since that peer's latest restart.
    pub(crate) fn mark_synced(&mut self, node: u64) {
        let run = self.get(node).and_then(Entry::run);
        if self.get(node).is_some_and(|entry| entry.synced_run() != run) {
            self.update_peer_info(node, |peer| peer.synced_run = run);
        }
    }

    /// Returns for how long the member has been in its state.
    pub(crate) fn age(&self, entry: &Entry, now: Mono) -> Duration {
        now.since(entry.since) + self.age_at_origin.get(&entry.node).copied().unwrap_or_default()
    }

    /// Records that a departed member has been gone for at least `age`. Otherwise the departure would look recent each
    /// time one peer passed it to another, and the member's entry would never expire.
    pub(crate) fn backdate(&mut self, node: u64, age: Duration, now: Now) {
        let is_later = |entry: &Entry| entry.swim.is_some() && !entry.is_present() && self.age(entry, now.mono) < age;
        if !self.get(node).is_some_and(is_later) {
            return;
        }
        let Some(entry) = self.entries.get_mut(&node) else { return };
        entry.since = now.mono.before(age);
        entry.since_wall_us = now.wall_us.saturating_sub(i64::try_from(age.as_micros()).unwrap_or(i64::MAX));
        // The caller's clock may begin with the process, and so cannot express an earlier departure.
        let excess = age - now.mono.since(entry.since);
        if !excess.is_zero() {
            self.age_at_origin.insert(node, excess);
        }
    }

    /// Emits join events for members whose records did not arrive in time. Returns those members and the next deadline.
    pub(crate) fn emit_overdue_joins(&mut self, now: Now) -> (Vec<u64>, Option<Mono>) {
        let (overdue, next) = self.tracker.take_overdue(now);
        let mut unknown = Vec::with_capacity(overdue.len());
        for (node, join_kind) in overdue {
            let Some(entry) = self.entries.get(&node) else { continue };
            self.tracker.emit_join(join_kind, entry.member());
            unknown.push(node);
        }
        (unknown, next)
    }
}
