//! An entry of the roster (the member table). It holds what is known about one node from foca (the SWIM library), from
//! gossiped member records and from connections, and derives the public `Member` from that.
//!
//! A node may hold 5,000 entries, so rarely used fields are boxed, common values are shared, and the `Member` is built
//! on demand. The roster derives events by comparing the `Member` before and after a change.

use crate::compact_addr::{CompactAddr, is_dialable};
use crate::identity::Identity;
use crate::member::{Member, State};
use crate::record::Record;
use crate::tag_store::{NONE as NO_TAGS, TagStore, TagUpdate};
use crate::tags::Tags;
use crate::text::Text;
use crate::types::{Mono, Now, ProcessRun};
use foca::State as Liveness;
use std::net::SocketAddr;
use std::num::NonZeroU64;
use std::sync::Arc;

/// A node's SWIM state as foca holds it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SwimState {
    pub(crate) identity: Identity,
    pub(crate) incarnation: u16,
    pub(crate) liveness: Liveness,
}

impl From<SwimState> for foca::Member<Identity> {
    fn from(state: SwimState) -> Self {
        Self::new(state.identity, state.incarnation, state.liveness)
    }
}

/// The properties of a node that a connection's handshake has authenticated.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Contact {
    pub(crate) run: ProcessRun,
    pub(crate) name: Text,
    pub(crate) addr: SocketAddr,
    pub(crate) version: Text,
}

/// State that exists only for nodes that this node has been connected to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct PeerInfo {
    pub(crate) contact: Contact,
    /// Identifies the peer's process that took part in the last push/pull exchange with this node. The value differs
    /// after the peer restarts.
    pub(crate) synced_run: Option<ProcessRun>,
    /// Identifies the latest member record received directly from the peer. The first value says which start of the
    /// peer's process wrote the record. The second is the record's Lamport time.
    pub(crate) last_direct_record: Option<(ProcessRun, u64)>,
}

/// The event to emit for a member that has just become live. The event is deferred until the member's record (name,
/// version and tags) has arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum JoinKind {
    Joined,
    Restarted,
    Recovered,
}

#[derive(Debug)]
pub(crate) struct Entry {
    pub(crate) node: u64,
    pub(crate) swim: Option<SwimState>,
    pub(crate) record: Option<Arc<Record>>,
    /// The node's member record from before its restart. This record is kept for as long as `record` describes the
    /// restarted process and foca, the SWIM library, has not yet learned of the restart.
    pub(crate) previous_record: Option<Arc<Record>>,
    pub(crate) peer: Option<Arc<PeerInfo>>,
    /// The node's stored tags. They were set by the same process that wrote `record`. `None` if the node has no tags or
    /// none are stored.
    pub(crate) tags: Option<Box<TagStore>>,
    /// The tags shown to users. After the node restarts, its old tags remain visible until the new ones arrive.
    pub(crate) visible_tags: Tags,
    /// The peer from which this node first learned of the member. Each peer may introduce only a limited number of
    /// members. This member counts against that limit until the member authenticates or departs.
    pub(crate) introduced_by: Option<NonZeroU64>,
    /// When `state` last changed. If foca, the SWIM library, does not know the node, this is instead the time of the
    /// entry's last update.
    pub(crate) since: Mono,
    pub(crate) since_wall_us: i64,
    pub(crate) compact_addr: CompactAddr,
    pub(crate) state: State,
    /// Whether a connection to the node is currently open.
    pub(crate) connected: bool,
    /// Whether the node is known only from other peers and has never authenticated.
    pub(crate) is_unverified: bool,
    /// Whether the caller has tried to connect to the node's current process.
    pub(crate) was_dialled: bool,
}

impl Entry {
    /// Creates an empty entry for a node that foca does not know yet.
    pub(crate) fn placeholder(node: u64, now: Now) -> Self {
        Self {
            node,
            swim: None,
            record: None,
            previous_record: None,
            peer: None,
            tags: None,
            visible_tags: Tags::default(),
            introduced_by: None,
            since: now.mono,
            since_wall_us: now.wall_us,
            compact_addr: CompactAddr::UNSPECIFIED,
            state: State::Failed,
            connected: false,
            is_unverified: false,
            was_dialled: false,
        }
    }

    pub(crate) fn run(&self) -> Option<ProcessRun> {
        self.swim.map(|swim| swim.identity.run)
    }

    pub(crate) fn contact(&self) -> Option<&Contact> {
        self.peer.as_ref().map(|peer| &peer.contact)
    }

    pub(crate) fn synced_run(&self) -> Option<ProcessRun> {
        self.peer.as_ref().and_then(|peer| peer.synced_run)
    }

    pub(crate) fn last_direct_record(&self) -> Option<(ProcessRun, u64)> {
        self.peer.as_ref().and_then(|peer| peer.last_direct_record)
    }

    pub(crate) fn tags(&self) -> &TagStore {
        self.tags.as_deref().unwrap_or(&NO_TAGS)
    }

    /// Returns the address at which to dial the node.
    pub(crate) fn addr(&self) -> SocketAddr {
        // Prefer the address from the connection, which includes the scope of a link-local address.
        let contact =
            self.contact().map(|contact| contact.addr).filter(|addr| CompactAddr::from(*addr) == self.compact_addr);
        contact.unwrap_or(self.compact_addr.into())
    }

    /// Returns whether a connection has authenticated the node since its latest known restart.
    pub(crate) fn is_authenticated(&self) -> bool {
        self.run().is_some() && self.contact().map(|contact| contact.run) == self.run()
    }

    /// Returns whether the node's latest member record announces a leave and came directly from that node, not through
    /// a third party.
    pub(crate) fn has_direct_leave_intent(&self) -> bool {
        let intent = self.record.as_ref().filter(|record| record.leaving).map(|record| (record.run, record.lamport));
        intent.is_some() && intent == self.last_direct_record()
    }

    /// Returns whether third parties report a new address for this connected node, which only the node can confirm.
    pub(crate) fn has_unconfirmed_addr(&self) -> bool {
        let differs = |record: &Arc<Record>| {
            let is_current = Some(record.run) == self.run();
            is_current && record.compact_addr.is_dialable() && record.compact_addr != self.compact_addr
        };
        self.connected && self.record.as_ref().is_some_and(differs)
    }

    /// Returns the record to gossip, including the latest tag changes if they are stored and small.
    pub(crate) fn record_to_gossip(&self) -> Option<Record> {
        let record = self.record.as_deref()?;
        Some(Record { tags: self.tags_to_gossip(record), ..record.clone() })
    }

    /// Returns the tag update to gossip with `record`.
    pub(crate) fn tags_to_gossip(&self, record: &Record) -> TagUpdate {
        if self.tags().matches(&record.tags) {
            self.tags().gossip_update()
        } else {
            TagUpdate { delta: None, ..record.tags.clone() }
        }
    }

    /// Returns whether the member's gossiped record announces tags that this node has not stored yet.
    pub(crate) fn lacks_tags(&self) -> bool {
        self.record.as_ref().is_some_and(|record| {
            let tags = self.tags();
            !(tags.matches(&record.tags) || tags.version() > record.tags.version)
        })
    }

    /// Returns whether foca knows the node and it is live (alive, suspect or leaving).
    pub(crate) fn is_present(&self) -> bool {
        self.swim.is_some() && self.state.is_present()
    }

    /// Returns whether a gossiped record or a connection has supplied the node's name since the node last restarted.
    pub(crate) fn is_known(&self) -> bool {
        let run = self.run();
        self.record.as_ref().map(|r| r.run) == run || self.contact().map(|c| c.run) == run
    }

    /// Builds the public `Member` that describes this entry.
    pub(crate) fn member(&self) -> Member {
        let run = self.run();
        let is_applicable = |record: &&Arc<Record>| run.is_some_and(|run| record.run <= run);
        let record = self.record.as_ref().filter(is_applicable).or(self.previous_record.as_ref());
        let contact = self.contact();
        let is_authenticated = self.is_authenticated();
        let by_record = record.map(|record| (&record.name, &record.version));
        let by_contact = contact.map(|contact| (&contact.name, &contact.version));
        let is_current = record.is_some_and(|record| Some(record.run) == run);
        let name = if is_authenticated { by_contact.or(by_record) } else { by_record.or(by_contact) };
        let version = if is_authenticated && !is_current { by_contact.or(by_record) } else { by_record.or(by_contact) };
        Member {
            node: self.node,
            name: name.map(|(name, _)| name.clone()).unwrap_or_default(),
            addr: self.addr(),
            epoch: run.map_or(0, |run| run.epoch),
            boot: run.map_or(0, |run| run.boot),
            state: self.state,
            tags: self.visible_tags.clone(),
            version: version.map(|(_, version)| version.clone()).unwrap_or_default(),
            since: self.since,
            since_wall_us: self.since_wall_us,
            lamport: record.map_or(0, |record| record.lamport),
            proven: is_authenticated,
            connected: self.connected,
        }
    }

    /// Recomputes the public state, address and tags from the SWIM state, the member record and the connection. `was`
    /// identifies the node's process before the change. A different process now means that the node has restarted.
    pub(crate) fn refresh(&mut self, was: Option<ProcessRun>, now: Now) {
        let Some(swim) = self.swim else {
            (self.since, self.since_wall_us) = (now.mono, now.wall_us);
            return;
        };
        let run = swim.identity.run;
        self.was_dialled &= Some(run) == was;
        let record = self.record.clone().filter(|record| record.run == run);
        let state = match (swim.liveness, record.as_ref().is_some_and(|record| record.leaving)) {
            (Liveness::Down, true) => State::Left,
            (Liveness::Down, false) => State::Failed,
            (_, true) => State::Leaving,
            (Liveness::Suspect, false) => State::Suspect,
            (Liveness::Alive, false) => State::Alive,
        };
        // A leave intent that arrives after the failure does not make the departure more recent.
        let stays_departed = !state.is_present() && !self.state.is_present();
        if state != self.state && !stays_departed || Some(run) != was {
            (self.since, self.since_wall_us) = (now.mono, now.wall_us);
        }
        self.state = state;
        // A restarted member may have moved. Its record does not show that if it comes from a third party after the
        // member has connected.
        if !self.compact_addr.is_dialable() || Some(run) != was && swim.identity.compact_addr.is_dialable() {
            self.compact_addr = swim.identity.compact_addr;
        }
        let contact = self.contact().filter(|contact| contact.run == run).map(|contact| contact.addr);
        let contact = contact.filter(|addr| is_dialable(*addr)).map(CompactAddr::from);
        let Some(record) = record else {
            self.compact_addr = contact.unwrap_or(self.compact_addr);
            return;
        };
        self.previous_record = None;
        if self.tags().matches(&record.tags) || self.tags().version() > 0 {
            self.visible_tags = self.tags().view().clone();
        }
        // While a member is connected, ignore address changes that come from third parties, unless the connection agrees.
        let is_third_party = self.connected && self.last_direct_record() != Some((record.run, record.lamport));
        match contact {
            _ if self.is_authenticated() && is_third_party && contact != Some(record.compact_addr) => {}
            _ if record.compact_addr.is_dialable() => self.compact_addr = record.compact_addr,
            Some(compact_addr) => self.compact_addr = compact_addr,
            None => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A node holds thousands of member table entries. This test fails if their structs grow.
    #[test]
    fn roster_entry_size_does_not_grow() {
        let sizes =
            [size_of::<Entry>(), size_of::<foca::Member<Identity>>(), size_of::<Record>(), size_of::<PeerInfo>()];
        assert_eq!(sizes, [152, 56, 128, 136], "entry, member of foca, record, met: in bytes");
    }
}
