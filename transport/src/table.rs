//! The table of agent connections. For each node, the table holds at most one connection per direction and class. The
//! classes are peer (regular traffic) and bulk (large frames). All connections to a node lead to the same instance,
//! that is, the same running process. The table never waits or does I/O. It closes superseded connections and returns
//! the changes to report as events.

use quorate_primitives::NodeId;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use tokio::sync::watch;
use tokio::time::Instant;

use crate::lock::lock;
use crate::outbox::Outbox;
use crate::quota::ConnectionPermit;
use crate::session::Session;
use crate::stall::StallDetector;
use crate::{Code, Event, PeerInfo, Reason, Refused};

/// The type of an agent connection: regular peer traffic or bulk transfer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Class {
    Peer,
    Bulk,
}

impl Class {
    /// Returns the ALPN protocol id for this class.
    pub(crate) fn alpn(self) -> &'static [u8] {
        match self {
            Self::Peer => b"quorate-peer/1",
            Self::Bulk => b"quorate-bulk/1",
        }
    }

    pub(crate) fn of(alpn: &[u8]) -> Option<Self> {
        [Self::Peer, Self::Bulk].into_iter().find(|class| class.alpn() == alpn)
    }
}

/// An agent connection that has completed the application handshake.
#[derive(Debug)]
pub(crate) struct Link {
    /// A process-local connection id.
    pub(crate) id: u64,
    pub(crate) class: Class,
    pub(crate) info: PeerInfo,
    pub(crate) conn: quinn::Connection,
    pub(crate) session: Arc<Session>,
    pub(crate) outbox: Outbox,
    /// For an incoming connection, the permit that counts it against the peer's connection quota.
    _permit: Option<ConnectionPermit>,
    replaced: AtomicBool,
    stall_detector: Mutex<StallDetector>,
    stalled: AtomicBool,
    abandoned: AtomicBool,
    /// Set to `true` once the connection has been removed from the table and will cause no more events.
    removed: watch::Sender<bool>,
}

impl Link {
    pub(crate) fn new(
        id: u64,
        class: Class,
        info: PeerInfo,
        session: Arc<Session>,
        outbox: Outbox,
        permit: Option<ConnectionPermit>,
    ) -> Self {
        let (replaced, stalled, removed) = (AtomicBool::new(false), AtomicBool::new(false), watch::Sender::new(false));
        let (stall_detector, conn) = (Mutex::default(), session.conn.clone());
        let abandoned = AtomicBool::new(false);
        Self {
            id,
            class,
            info,
            conn,
            session,
            outbox,
            _permit: permit,
            replaced,
            stall_detector,
            stalled,
            abandoned,
            removed,
        }
    }

    /// Returns whether data received on this connection should still be delivered. That is the case until the
    /// connection is closed locally.
    pub(crate) fn is_active(&self) -> bool {
        !self.replaced.load(Ordering::Relaxed) && self.session.rejection().is_none()
    }

    /// Runs a stall check, and returns the number of consecutive checks in which sent data has had no response.
    pub(crate) fn stalled_checks(&self) -> u32 {
        lock(&self.stall_detector).check_stats(&self.conn.stats())
    }

    /// Closes the connection because the peer stopped responding. If the peer is in fact alive and receives the close
    /// frame, the peer may reconnect.
    pub(crate) fn close_stalled(&self) {
        self.stalled.store(true, Ordering::Relaxed);
        self.close(&Refused::new(Code::Deadline, "no response was received for too long"));
    }

    /// Returns whether the connection was closed because the peer stopped responding.
    pub(crate) fn is_stalled(&self) -> bool {
        self.stalled.load(Ordering::Relaxed)
    }

    /// Returns whether a new connection to the same process has replaced this one, which the peer has therefore lost.
    pub(crate) fn is_abandoned(&self) -> bool {
        self.abandoned.load(Ordering::Relaxed)
    }

    /// Returns the time of the last stall check that found a sign of life.
    pub(crate) fn heard_at(&self) -> Option<Instant> {
        lock(&self.stall_detector).heard_at
    }

    /// Marks the connection as removed from the table, waking `wait_removed`.
    pub(crate) fn removed(&self) {
        self.removed.send_replace(true);
    }

    /// Waits until the connection has been removed from the table.
    pub(crate) async fn wait_removed(&self) {
        // Cannot fail, because `self` owns the sender.
        let _ = self.removed.subscribe().wait_for(|is_removed| *is_removed).await;
    }

    /// Closes the connection. Data that it receives afterwards is discarded.
    pub(crate) fn close(&self, why: &Refused) {
        self.replaced.store(true, Ordering::Relaxed);
        self.outbox.close();
        self.conn.close(why.code.to_varint(), why.reason_bytes());
    }
}

/// The outgoing and incoming connection of one class to one node.
#[derive(Debug, Default)]
struct LinkPair {
    dialled: Option<Arc<Link>>,
    accepted: Option<Arc<Link>>,
}

impl LinkPair {
    fn slot(&mut self, dialled: bool) -> &mut Option<Arc<Link>> {
        if dialled { &mut self.dialled } else { &mut self.accepted }
    }

    fn preferred(&self) -> Option<&Arc<Link>> {
        self.dialled.as_ref().or(self.accepted.as_ref())
    }

    fn both(&self) -> impl Iterator<Item = &Arc<Link>> {
        self.dialled.iter().chain(&self.accepted)
    }
}

/// Whether a new connection conflicts with an existing connection from another process that has the same node id.
#[derive(Debug)]
pub(crate) enum InstanceConflict {
    /// Either no other process with this node id is connected, or only an older process at the same address. The older
    /// process must be dead, because the new process now uses that address.
    NoConflict,
    /// A process with the same node id and address is already connected, and it started later. The new connection
    /// therefore comes from an outdated process.
    NewerInstance,
    /// Another process of this node is connected from a different address, and must be probed to see whether it is
    /// alive.
    OtherInstance(Arc<Link>),
}

/// Maximum number of changes that one table operation returns.
pub(crate) const CHANGES_MAX: usize = 2;

/// All established agent connections, by node id and class.
#[derive(Debug, Default)]
pub(crate) struct ConnectionTable {
    pairs: BTreeMap<(NodeId, Class), LinkPair>,
}

impl ConnectionTable {
    /// Checks whether a new connection conflicts with an existing connection from another process with the node id
    /// `node`. The connecting process is identified by its boot epoch (a start counter) and its boot id (random for
    /// each start).
    pub(crate) fn instance_conflict(
        &self,
        node: NodeId,
        (boot_epoch, boot_id): (u64, u64),
        remote: SocketAddr,
    ) -> InstanceConflict {
        for link in self.links_to(node).filter(|link| link.info.boot_id != boot_id) {
            // Two sockets cannot share an address, so of two processes with the same address only the newer one can be
            // alive. A process at a different address may still be running.
            if link.info.remote != remote {
                return InstanceConflict::OtherInstance(link.clone());
            }
            if link.info.boot_epoch > boot_epoch {
                return InstanceConflict::NewerInstance;
            }
        }
        InstanceConflict::NoConflict
    }

    /// Inserts a connection. Closes all connections to other processes of the same node, and any older connection of
    /// the same class and direction.
    pub(crate) fn insert(&mut self, link: &Arc<Link>) -> Vec<Event> {
        let (node, boot_id) = (link.info.node, link.info.boot_id);
        let superseded = Refused::from(Code::Superseded);
        let mut changes = Vec::new();
        for class in [Class::Peer, Class::Bulk] {
            let stale =
                self.pairs.get(&(node, class)).is_some_and(|pair| pair.both().any(|old| old.info.boot_id != boot_id));
            if stale && let Some(pair) = self.pairs.remove(&(node, class)) {
                pair.both().for_each(|old| old.close(&superseded));
                if class == Class::Peer {
                    changes.push(Event::PeerDown { node, reason: Reason::Local(superseded.clone()) });
                }
            }
        }
        let pair = self.pairs.entry((node, link.class)).or_default();
        let first = pair.preferred().is_none();
        if let Some(old) = pair.slot(link.info.dialled).replace(link.clone()) {
            old.abandoned.store(true, Ordering::Relaxed);
            old.close(&superseded);
            changes.push(Event::FramesLost { node, bulk: link.class == Class::Bulk });
        }
        if first && link.class == Class::Peer {
            changes.push(Event::PeerUp(link.info.clone()));
        }
        assert!(changes.len() <= CHANGES_MAX, "more changes than were announced");
        changes
    }

    /// Removes a closed connection, and returns the change to report, if any.
    pub(crate) fn remove(&mut self, link: &Link, reason: Reason) -> Option<Event> {
        let key = (link.info.node, link.class);
        let pair = self.pairs.get_mut(&key)?;
        let slot = pair.slot(link.info.dialled);
        if slot.as_ref().is_none_or(|current| current.id != link.id) {
            return None;
        }
        *slot = None;
        let (node, class) = key;
        // An unused bulk connection times out by design. Reporting that as a loss would make the caller abandon its
        // requests on the other connections to this peer.
        let was_unused = class == Class::Bulk && matches!(reason, Reason::Silent) && link.stalled_checks() == 0;
        let lost = (!was_unused).then_some(Event::FramesLost { node, bulk: class == Class::Bulk });
        if pair.preferred().is_some() {
            return lost;
        }
        self.pairs.remove(&key);
        match class {
            Class::Peer => Some(Event::PeerDown { node, reason }),
            Class::Bulk => lost.filter(|_| self.link(node, Class::Peer).is_some()),
        }
    }

    /// Returns the connection to send on: the outgoing one if it exists, otherwise the incoming one.
    pub(crate) fn link(&self, node: NodeId, class: Class) -> Option<&Arc<Link>> {
        self.pairs.get(&(node, class))?.preferred()
    }

    /// Returns the outgoing connection to `node`.
    pub(crate) fn dialled(&self, node: NodeId, class: Class) -> Option<&Arc<Link>> {
        self.pairs.get(&(node, class))?.dialled.as_ref()
    }

    /// Returns all connections to `node`.
    pub(crate) fn links_to(&self, node: NodeId) -> impl Iterator<Item = &Arc<Link>> {
        self.pairs.range((node, Class::Peer)..=(node, Class::Bulk)).flat_map(|(_, pair)| pair.both())
    }

    /// Returns all connections.
    pub(crate) fn all(&self) -> impl Iterator<Item = &Arc<Link>> {
        self.pairs.values().flat_map(LinkPair::both)
    }

    /// Returns all connected peers, ordered by node id.
    pub(crate) fn peers(&self) -> impl Iterator<Item = &PeerInfo> {
        self.pairs
            .iter()
            .filter(|((_, class), _)| *class == Class::Peer)
            .filter_map(|(_, pair)| pair.preferred())
            .map(|link| &link.info)
    }
}
