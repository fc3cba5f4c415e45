//! State shared by all connections of an endpoint. Dialling, handshakes and reading are implemented in other modules.

use quorate_primitives::NodeId;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use quorate_certs::{ClusterId, Refusal};
use tokio::sync::watch;

use crate::admission::Admission;
use crate::budget::Budget;
use crate::dial::Dialler;
use crate::dial_locks::DialLocks;
use crate::event::EventSender;
use crate::incoming_handshakes::IncomingHandshakes;
use crate::join_server::JoinServer;
use crate::lock::lock;
use crate::pending_bulk::PendingBulkFrames;
use crate::persistent_peers::PersistentPeers;
use crate::quota::ConnectionQuotas;
use crate::refusals::Refusals;
use crate::scope::Scopes;
use crate::session::Sessions;
use crate::socket_load::SocketLoad;
use crate::source_prefix::SourcePrefix;
use crate::table::{Class, ConnectionTable, Link};
use crate::tuning::Transport;
use crate::{Code, Event, Gate, Limits, LocalNode, LogId, Reason, Refused, SendError};

/// An endpoint's shared options, limits, connection tables and counters.
pub(crate) struct Inner {
    pub(crate) quinn: quinn::Endpoint,
    pub(crate) limits: Limits,
    pub(crate) local: LocalNode,
    pub(crate) cluster: ClusterId,
    pub(crate) port: u16,
    pub(crate) gate: Arc<dyn Gate>,
    /// The configuration for incoming connections. Its TLS part is replaced for each handshake, and its transport settings by
    /// those of `accepting`.
    pub(crate) server: quinn::ServerConfig,
    pub(crate) accepting: Transport,
    pub(crate) events: EventSender,
    pub(crate) admission: Admission,
    pub(crate) budget: Budget,
    /// Memory budget for frames received from clients. It is separate from the agents' `budget`, so that clients cannot
    /// delay frames from agents.
    pub(crate) client_budget: Budget,
    /// Memory budget for the responses to this endpoint's own RPCs. A relay holds these until its client reads them, which
    /// must not delay the requests of other clients.
    pub(crate) response_budget: Budget,
    pub(crate) client_streams: Budget,
    pub(crate) persistent_peers: PersistentPeers,
    pub(crate) pending_bulk: Mutex<PendingBulkFrames>,
    pub(crate) peer_dialler: Dialler,
    pub(crate) bulk_dialler: Dialler,
    pub(crate) rpc_dialler: Dialler,
    pub(crate) scopes: Scopes,
    pub(crate) sessions: Arc<Sessions>,
    pub(crate) join_server: JoinServer,
    pub(crate) log_id: Mutex<Option<LogId>>,
    pub(crate) advertised: Mutex<Option<SocketAddr>>,
    pub(crate) table: Mutex<ConnectionTable>,
    /// Quotas for RPC client connections.
    pub(crate) client_quotas: ConnectionQuotas,
    /// Quotas for incoming agent connections.
    pub(crate) agent_quotas: ConnectionQuotas,
    pub(crate) retries: AtomicU64,
    pub(crate) dial_locks: DialLocks,
    pub(crate) incoming_handshakes: IncomingHandshakes,
    pub(crate) refusals: Mutex<Refusals>,
    /// Notified whenever a caller rejects the authority of the local certificate.
    pub(crate) authority_rejections: watch::Sender<()>,
    pub(crate) next_id: AtomicU64,
    pub(crate) datagrams_dropped: AtomicU64,
    pub(crate) closing: AtomicBool,
    pub(crate) socket_load: Option<Arc<SocketLoad>>,
}

impl Inner {
    pub(crate) fn node(&self) -> NodeId {
        self.local.key.node()
    }

    pub(crate) fn log_id(&self) -> Option<LogId> {
        *lock(&self.log_id)
    }

    pub(crate) fn table(&self) -> MutexGuard<'_, ConnectionTable> {
        lock(&self.table)
    }

    pub(crate) fn next_id(&self) -> u64 {
        self.next_id.fetch_add(1, Ordering::Relaxed)
    }

    pub(crate) fn closing(&self) -> bool {
        self.closing.load(Ordering::Relaxed)
    }

    pub(crate) fn count_datagram(&self, delivered: bool) {
        if !delivered {
            self.datagrams_dropped.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Queues one frame on an existing connection.
    pub(crate) fn push(&self, node: NodeId, class: Class, parts: &[Bytes]) -> Result<(), SendError> {
        let table = self.table();
        table.link(node, class).ok_or(SendError::NotConnected)?.outbox.push(parts)
    }

    pub(crate) fn count_retry(&self) {
        self.retries.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns whether `ip` belongs to a connected agent, or to one that was registered with `Endpoint::keep`.
    pub(crate) fn is_known_agent(&self, ip: IpAddr) -> bool {
        let ip = ip.to_canonical();
        self.persistent_peers.contains_ip(ip) || self.table().all().any(|link| link.info.remote.ip() == ip)
    }

    /// Removes a closed connection from the table and emits the resulting event.
    pub(crate) async fn unregister(&self, link: &Link, reason: Reason) {
        // `None` means that the event receiver was dropped. The table must be updated anyway.
        let permits = self.events.reserve(1).await;
        let change = self.table().remove(link, reason);
        if let (Some(mut permits), Some(change)) = (permits, change) {
            permits.send(change);
        }
        link.removed();
    }

    /// Counts a refused connection and emits a rate-limited `Event::Refused`.
    pub(crate) fn report_refusal(&self, from: SocketAddr, why: Refused, refusal: Option<Refusal>) {
        // A self-connection, or a duplicate connection that the dialler closed, is not an error.
        if self.closing() || matches!(why.code, Code::Ok | Code::Myself) {
            return;
        }
        let kind = (why.code, refusal.as_ref().map(Refusal::code));
        let suppressed = lock(&self.refusals).record(kind, SourcePrefix::of(from));
        if let Some(suppressed) = suppressed {
            self.events.try_send(Event::Refused { from, why, refusal, suppressed });
        }
    }
}
