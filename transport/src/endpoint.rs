//! [`Endpoint`], the public handle to the transport. Its methods never block the thread: they fail immediately or are
//! async.

use quorate_primitives::NodeId;
use std::fmt;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use quinn::SendDatagramError;
use quinn::crypto::rustls::QuicServerConfig;
use quorate_certs::{CertsError, Identity, KeyHash, Policy, Verdict};
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::admission::Admission;
use crate::budget::{Budget, UNIT_BYTES};
use crate::dial::Dialler;
use crate::dial_locks::DialLocks;
use crate::drivers::QuicRuntime;
use crate::event::{EventSender, Events};
use crate::incoming_handshakes::IncomingHandshakes;
use crate::inner::Inner;
use crate::join_server::JoinServer;
use crate::lock::lock;
use crate::persistent_peers::PersistentPeers;
use crate::quota::{ConnectionQuotas, QuotaLimits};
use crate::refusals::Refusals;
use crate::rpc::RpcClient;
use crate::scope::Scopes;
use crate::session::Sessions;
use crate::stats::{LinkStats, Stats};
use crate::table::{CHANGES_MAX, Class};
use crate::{
    BindError, Code, DialError, ExchangeError, Limits, LocalNode, LogId, Options, PeerInfo, Refused, SendError, accept,
    bulk, connect, link, reconnect, socket, tuning, watchdog,
};

/// Frames from agents of up to this many bytes do not count against the memory budget for received frames. The
/// threshold can be generous because there are few agents.
const AGENT_SMALL_BYTES: usize = 64 * 1024;
/// Frames from clients of up to this many bytes do not count against the memory budget for received frames. The
/// threshold is low because every client stream may buffer one such frame.
const CLIENT_SMALL_BYTES: usize = 8 * 1024;
/// Maximum time that a closing endpoint waits for its last packets to be sent.
const LINGER: Duration = Duration::from_millis(500);

/// A QUIC endpoint: one UDP port and all connections on it. Cheap to clone.
///
/// The task that drains [`Events`] must not await `dial`, `exchange` or `send_bulk_wait`. These methods may wait for
/// room in the event queue, which only that task can free, so the task could deadlock.
#[derive(Clone)]
pub struct Endpoint {
    inner: Arc<Inner>,
}

impl fmt::Debug for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Endpoint({} on {})", self.node(), self.local_addr())
    }
}

impl Endpoint {
    /// Binds the UDP port and starts accepting connections.
    ///
    /// Must be called inside a tokio runtime. The endpoint's tasks run on that runtime until [`close`](Self::close) is
    /// called, even if all handles are dropped.
    pub fn bind(options: Options) -> Result<(Self, Events), BindError> {
        let Options { bind, identity, secrets, local, gate, policy, limits } = options;
        validate_options(&identity, &local, &limits)?;
        let sessions = Sessions::new(&identity, policy)?;
        let unusable = |e: &dyn fmt::Display| CertsError::Crypto { doing: "prepare QUIC", why: e.to_string() };
        let tls = sessions.credentials().tls.server(&accept::alpns(), &Verdict::new())?;
        let crypto = QuicServerConfig::try_from(tls).map_err(|e| unusable(&e))?;
        let accepting = tuning::accepting(&limits)?;
        let server = tuning::server(Arc::new(crypto), Arc::clone(&accepting.remote));
        let udp = socket::bind(bind)?;
        #[cfg(target_os = "linux")]
        crate::udp::stable_source::prefer_stable_source(&udp);
        let io = |source| BindError::Io { addr: bind, source };
        let port = udp.local_addr().map_err(io)?.port();
        let runtime = QuicRuntime::for_agent().ok_or(BindError::NoRuntime)?;
        let config = tuning::endpoint(&secrets)?;
        let udp = sessions.wrap_socket(udp, runtime.as_ref()).map_err(io)?;
        let socket_load = runtime.socket_load();
        let quinn =
            quinn::Endpoint::new_with_abstract_socket(config, Some(server.clone()), udp, runtime).map_err(io)?;
        let (events, queue) = EventSender::new(limits.events_max);
        let budget = Budget::of_bytes(limits.received_bytes_max, AGENT_SMALL_BYTES);
        let client_budget = Budget::of_bytes(limits.received_bytes_max, CLIENT_SMALL_BYTES);
        let client_streams = Budget::of_items(limits.guest_streams_max);
        let scopes = Scopes::default();
        let inner = Arc::new(Inner {
            peer_dialler: Dialler::new(quinn.clone(), tuning::dialling_peer(&limits)?, scopes.clone()),
            bulk_dialler: Dialler::new(quinn.clone(), tuning::dialling_bulk(&limits)?, scopes.clone()),
            rpc_dialler: Dialler::new(
                quinn.clone(),
                tuning::dialling_rpc(&limits, tuning::RpcOrigin::Agent)?,
                scopes.clone(),
            ),
            scopes,
            cluster: identity.cluster(),
            admission: Admission::new(&limits),
            client_quotas: ConnectionQuotas::new(
                client_quota_limits(&limits),
                client_budget.clone(),
                client_streams.clone(),
            ),
            agent_quotas: ConnectionQuotas::new(agent_quota_limits(&limits), budget.clone(), client_streams.clone()),
            budget,
            client_budget,
            response_budget: Budget::of_bytes(limits.received_bytes_max, CLIENT_SMALL_BYTES),
            client_streams,
            log_id: Mutex::new(local.log_id),
            advertised: Mutex::new(local.advertise),
            sessions,
            join_server: JoinServer::default(),
            persistent_peers: PersistentPeers::default(),
            pending_bulk: Mutex::default(),
            dial_locks: DialLocks::default(),
            incoming_handshakes: IncomingHandshakes::default(),
            table: Mutex::default(),
            refusals: Mutex::new(Refusals::new(limits.refusals_quiet)),
            authority_rejections: watch::Sender::new(()),
            retries: AtomicU64::new(0),
            next_id: AtomicU64::new(1),
            datagrams_dropped: AtomicU64::new(0),
            closing: AtomicBool::new(false),
            socket_load,
            quinn,
            limits,
            local,
            port,
            gate,
            server,
            accepting,
            events,
        });
        tokio::spawn(accept::accept(inner.clone()));
        tokio::spawn(watchdog::watch(inner.clone()));
        Ok((Self { inner }, queue))
    }

    /// Returns the local address that the socket is bound to.
    pub fn local_addr(&self) -> SocketAddr {
        let unknown = SocketAddr::from((std::net::Ipv6Addr::UNSPECIFIED, self.inner.port));
        self.inner.quinn.local_addr().unwrap_or(unknown)
    }

    /// Returns the local node id.
    pub fn node(&self) -> NodeId {
        self.inner.node()
    }

    /// Returns the handshake message that a client in this process would get now.
    #[must_use]
    pub fn rpc_welcome(&self) -> crate::rpc::RpcWelcome {
        crate::accept::welcome(&self.inner, self.local_addr())
    }

    /// Sets the id of the local replicated log, which is announced to peers in all future handshakes.
    pub fn set_log_id(&self, log_id: LogId) {
        *lock(&self.inner.log_id) = Some(log_id);
    }

    /// Sets the address that is advertised in all future handshakes.
    #[doc(hidden)]
    pub fn set_advertised(&self, addr: SocketAddr) {
        *lock(&self.inner.advertised) = Some(addr);
    }

    /// Replaces the identity for all future handshakes, incoming and outgoing. It is also presented on all open
    /// connections to other agents, so that they do not close when the old certificate expires.
    ///
    /// The new identity must have the same cluster and name.
    pub fn set_identity(&self, identity: &Identity) -> Result<(), BindError> {
        if identity.cluster() != self.inner.cluster {
            return Err(CertsError::OtherCluster { ours: self.inner.cluster, asked: identity.cluster() }.into());
        }
        validate_options(identity, &self.inner.local, &self.inner.limits)?;
        Ok(self.inner.sessions.set_identity(identity)?)
    }

    /// Returns a receiver that is notified whenever a caller rejects the authority of the local certificate. Unlike
    /// [`Event::Refused`](crate::Event::Refused), this is not rate-limited. The caller is not authenticated.
    #[doc(hidden)]
    pub fn authority_rejections(&self) -> watch::Receiver<()> {
        self.inner.authority_rejections.subscribe()
    }

    /// Replaces the policy for all handshakes, incoming and outgoing.
    ///
    /// When this returns, all connections whose peer the policy rejects are closed, including those of
    /// [`rpc_client`](Self::rpc_client). A revoked peer gets [`Code::Revoked`]. Events that were queued earlier are
    /// still delivered.
    pub fn set_policy(&self, policy: Arc<dyn Policy>) {
        self.inner.sessions.set_policy(policy);
    }

    /// Makes one attempt to connect to `addr`, limited by `dial_deadline`. On success, the node at `addr` is a
    /// connected peer.
    ///
    /// # Cancel safety
    /// If the future is dropped, the node may still become a peer.
    pub async fn dial(&self, addr: SocketAddr, expected: Option<NodeId>) -> Result<PeerInfo, DialError> {
        connect::dial(&self.inner, addr, expected, Class::Peer).await.map(|link| link.info.clone())
    }

    /// Maintains a persistent connection to `node`, dialled by either side.
    ///
    /// While there is no connection, redials `addr` with backoff until [`unkeep`](Self::unkeep) is called. Calling this
    /// again replaces the address for the next attempt.
    pub fn keep(&self, node: NodeId, addr: SocketAddr) {
        if node != self.node() {
            reconnect::keep(&self.inner, node, addr);
        }
    }

    /// Stops maintaining the connection requested by [`keep`](Self::keep), and closes the outgoing connection to
    /// `node`.
    pub fn unkeep(&self, node: NodeId) {
        self.inner.persistent_peers.remove(node);
        let link = self.inner.table().dialled(node, Class::Peer).cloned();
        if let Some(link) = link {
            link.close(&Code::Ok.into());
        }
    }

    /// Stops maintaining the connection requested by [`keep`](Self::keep), but leaves it open.
    #[doc(hidden)]
    pub fn stop_redialling(&self, node: NodeId) {
        self.inner.persistent_peers.remove(node);
    }

    /// Returns the last dial error for a node passed to [`keep`](Self::keep), while that node is disconnected.
    pub fn trouble(&self, node: NodeId) -> Option<DialError> {
        self.inner.persistent_peers.last_error(node)
    }

    /// Closes all connections to `node` with the given reason. The node may reconnect if the [`Gate`](crate::Gate)
    /// admits it.
    pub fn disconnect(&self, node: NodeId, why: &Refused) {
        let links: Vec<_> = self.inner.table().links_to(node).cloned().collect();
        links.iter().for_each(|link| link.close(why));
    }

    /// Like [`disconnect`](Self::disconnect), but only if the connected process has this boot id.
    #[doc(hidden)]
    pub fn disconnect_process(&self, node: NodeId, boot_id: u64, why: &Refused) {
        let links: Vec<_> = self.inner.table().links_to(node).cloned().collect();
        links.iter().filter(|link| link.info.boot_id == boot_id).for_each(|link| link.close(why));
    }

    /// Queues one frame for `node` on the main peer connection (as opposed to the bulk connection).
    pub fn send(&self, node: NodeId, frame: Bytes) -> Result<(), SendError> {
        self.inner.push(node, Class::Peer, &[frame])
    }

    /// Queues the concatenation of `parts` as one frame for `node`. Large parts are not copied.
    pub fn send_parts(&self, node: NodeId, parts: &[Bytes]) -> Result<(), SendError> {
        self.inner.push(node, Class::Peer, parts)
    }

    /// Returns the key of the newest certificate that `node` has proved on its main connection.
    ///
    /// Call it again after [`PeerUp`](crate::Event::PeerUp), [`FramesLost`](crate::Event::FramesLost) and
    /// [`PeerRenewed`](crate::Event::PeerRenewed).
    pub fn peer_key(&self, node: NodeId) -> Option<KeyHash> {
        self.inner.table().link(node, Class::Peer).map(|link| link.session.key_hash())
    }

    /// Like [`send_parts`](Self::send_parts), but only over a connection on which the peer's newest certificate has
    /// `key`. Use it for secrets: a node can have two connections with different keys, and can replace them at any time.
    ///
    /// The frame is not ordered with those of `send`. Fails with [`SendError::NotConnected`] if there is no such
    /// connection.
    pub fn send_to_key(&self, node: NodeId, key: KeyHash, parts: &[Bytes]) -> Result<(), SendError> {
        let table = self.inner.table();
        let mut open = table.links_to(node).filter(|link| link.class == Class::Peer && link.is_active());
        let link = open.find(|link| link.session.key_hash() == key).ok_or(SendError::NotConnected)?;
        link.outbox.push(parts)
    }

    /// Queues one frame for `node` on the bulk connection, a separate connection for large frames. The node must
    /// already be a connected peer.
    ///
    /// If there is no bulk connection yet, one is dialled. If that fails, the frame is lost unless the node has opened
    /// one in the meantime.
    pub fn send_bulk(&self, node: NodeId, parts: &[Bytes]) -> Result<(), SendError> {
        bulk::send(&self.inner, node, parts)
    }

    /// Sends an unreliable datagram to `node`. Payloads of up to 1150 bytes always fit.
    pub fn datagram(&self, node: NodeId, bytes: Bytes) -> Result<(), SendError> {
        let link = self.inner.table().link(node, Class::Peer).cloned().ok_or(SendError::NotConnected)?;
        let length = bytes.len();
        link.conn.send_datagram(bytes).map_err(|error| match error {
            SendDatagramError::TooLarge => {
                SendError::TooLarge { bytes: length, max: link.conn.max_datagram_size().unwrap_or(0) }
            }
            _ => SendError::NotConnected,
        })
    }

    /// Sends a request to `node` and waits up to `exchange_deadline` for the response.
    ///
    /// # Cancel safety
    /// If the future is dropped, the node may still receive the request.
    pub async fn exchange(&self, node: NodeId, request: Bytes) -> Result<Bytes, ExchangeError> {
        let inner = &self.inner;
        let (bytes, max) = (request.len(), inner.limits.exchange_bytes_max);
        if bytes == 0 {
            return Err(SendError::Empty.into());
        }
        if bytes > max {
            return Err(SendError::TooLarge { bytes, max }.into());
        }
        let link = inner.table().link(node, Class::Peer).cloned().ok_or(SendError::NotConnected)?;
        let deadline = inner.limits.exchange_deadline;
        let result = tokio::time::timeout(deadline, link::exchange(inner, &link, request)).await;
        result.unwrap_or(Err(ExchangeError::Deadline(deadline)))
    }

    /// Returns the current round-trip time estimate for `node`, if it is connected.
    pub fn rtt(&self, node: NodeId) -> Option<Duration> {
        self.inner.table().link(node, Class::Peer).map(|link| link.conn.rtt())
    }

    /// Returns the shortest round-trip time that was measured for `node`, if it is connected.
    #[doc(hidden)]
    pub fn min_rtt(&self, node: NodeId) -> Option<Duration> {
        self.inner.table().link(node, Class::Peer).map(|link| link.conn.stats().path.min_rtt)
    }

    /// Returns the statistics of the connections on which frames and bulk frames are sent to `node`.
    #[doc(hidden)]
    pub fn link_stats(&self, node: NodeId) -> [Option<crate::LinkStats>; 2] {
        let table = self.inner.table();
        [Class::Peer, Class::Bulk].map(|class| table.link(node, class).map(|link| crate::LinkStats::of(link)))
    }

    /// Returns the peer `node` as it is known from the connection on which frames are sent to it.
    #[doc(hidden)]
    pub fn peer(&self, node: NodeId) -> Option<PeerInfo> {
        self.inner.table().link(node, Class::Peer).map(|link| link.info.clone())
    }

    /// Returns all connected peers, ordered by node id.
    pub fn peers(&self) -> Vec<PeerInfo> {
        self.inner.table().peers().cloned().collect()
    }

    /// Returns an RPC client that uses this endpoint's port and its current certificate and policy, for requests to
    /// other agents.
    pub fn rpc_client(&self) -> RpcClient {
        let inner = &self.inner;
        RpcClient {
            dialler: inner.rpc_dialler.clone(),
            sessions: inner.sessions.clone(),
            version: inner.local.version.as_str().into(),
            features: inner.local.features,
            limits: Arc::new(inner.limits.clone()),
            budget: inner.response_budget.clone(),
            owns_port: false,
        }
    }

    /// Reports that the application has written `records`, so that many small ones are not taken for a bulk transfer.
    #[doc(hidden)]
    pub fn count_records(&self, records: u64) {
        if let Some(load) = &self.inner.socket_load {
            load.count_records(records);
        }
    }

    /// Returns the endpoint's current statistics.
    pub fn stats(&self) -> Stats {
        let inner = &self.inner;
        let refused = lock(&inner.refusals).by_code().clone();
        let (guests, guest_window_bytes) = inner.client_quotas.granted();
        Stats {
            links: inner.table().all().map(|link| LinkStats::of(link)).collect(),
            connections: inner.quinn.open_connections(),
            handshakes: inner.admission.active(),
            places: inner.admission.sources(),
            retries: inner.retries.load(Ordering::Relaxed),
            refused: refused.values().sum(),
            refused_by_code: refused,
            guests,
            guest_window_bytes,
            guest_streams: inner.limits.guest_streams_max.saturating_sub(inner.client_streams.available()),
            agents: inner.agent_quotas.granted().0,
            frame_bytes: inner.limits.received_bytes_max.saturating_sub(inner.budget.available()),
            guest_frame_bytes: inner.limits.received_bytes_max.saturating_sub(inner.client_budget.available()),
            datagrams_dropped: inner.datagrams_dropped.load(Ordering::Relaxed),
        }
    }

    /// Closes all connections with the given reason, and waits briefly for the last packets to be sent.
    ///
    /// Frames queued for agents are flushed first, because closing a QUIC connection discards data in flight. RPC
    /// streams are not flushed; call [`finish`](crate::rpc::RpcSend::finish) on them beforehand.
    ///
    /// # Cancel safety
    /// If the future is dropped, queued frames may be lost and peers may not learn the reason. Call `close` again to
    /// complete the shutdown.
    pub async fn close(&self, why: &Refused) {
        self.inner.closing.store(true, Ordering::Relaxed);
        self.inner.persistent_peers.clear();
        let links: Vec<_> = self.inner.table().all().cloned().collect();
        let mut flushes: JoinSet<()> = links.into_iter().map(|link| async move { link::flush(&link).await }).collect();
        let _ = tokio::time::timeout(LINGER, async { while flushes.join_next().await.is_some() {} }).await;
        self.inner.quinn.close(why.code.to_varint(), why.reason_bytes());
        // Peers that miss the close frame find out through their idle timeout.
        let _ = tokio::time::timeout(LINGER, self.inner.quinn.wait_idle()).await;
    }
}

/// Returns the connection quotas for RPC clients.
fn client_quota_limits(limits: &Limits) -> QuotaLimits {
    let connections_max = limits.connections_max.saturating_sub(limits.connections_reserved);
    let (window_min, window_max) = (limits.guest_window_bytes_min, limits.guest_window_bytes_max);
    QuotaLimits {
        connections_max,
        agent_reserve: limits.connections_reserved / 2,
        identity_connections_max: limits.connections_per_client_max,
        window_bytes: (window_min, window_max.max(window_min)),
        // Every possible connection has its minimum flow-control window reserved. The remaining bytes can be
        // distributed to enlarge individual windows.
        extra_bytes_max: limits.guest_windows_bytes_max.saturating_sub(window_min * connections_max as u64),
        identity_extra_bytes_max: limits.client_windows_bytes_max,
        identity_frames_bytes_max: limits.client_frames_bytes_max,
        client_streams_max: limits.client_streams_max,
        agent_streams_max: limits
            .guest_streams_max
            .saturating_sub(limits.client_streams_max)
            .max(limits.client_streams_max),
    }
}

/// Returns the quotas for incoming agent connections. There are few agents, so each connection gets a fixed
/// flow-control window instead of drawing on a shared quota.
fn agent_quota_limits(limits: &Limits) -> QuotaLimits {
    QuotaLimits {
        connections_max: limits.connections_max,
        agent_reserve: 0,
        identity_connections_max: limits.connections_per_agent_max,
        window_bytes: (0, 0),
        extra_bytes_max: 0,
        identity_extra_bytes_max: 0,
        identity_frames_bytes_max: limits.received_bytes_max,
        client_streams_max: 0,
        agent_streams_max: 0,
    }
}

/// Checks that `identity` is an agent certificate for this node's name, and that the limits are consistent.
fn validate_options(identity: &Identity, local: &LocalNode, limits: &Limits) -> Result<(), BindError> {
    let subject = identity.subject();
    if !subject.is_agent() || *subject.name() != local.name {
        return Err(BindError::Name { subject: subject.to_string(), name: local.name.to_string() });
    }
    let largest = [
        limits.peer_frame_bytes_max,
        limits.bulk_frame_bytes_max,
        limits.rpc_frame_bytes_max,
        limits.exchange_bytes_max,
    ];
    let largest = largest.into_iter().max().unwrap_or(0);
    let too_small = |what| Err(BindError::Option { what, next: "choose a larger one" });
    if limits.received_bytes_max < largest + UNIT_BYTES {
        return too_small("a received_bytes_max smaller than the largest frame");
    }
    if limits.events_max < 2 * CHANGES_MAX {
        return too_small("an events_max this small");
    }
    if limits.handshakes_max == 0 || limits.streams_max < 2 {
        return too_small("a handshakes_max or streams_max this small");
    }
    if limits.client_frames_bytes_max < largest + UNIT_BYTES {
        return too_small("a client_frames_bytes_max smaller than the largest frame");
    }
    if limits.handshakes_per_second == 0 || limits.handshakes_per_address_per_second == 0 {
        return too_small("a rate of handshakes this small");
    }
    if limits.connections_reserved >= limits.connections_max {
        return Err(BindError::Option {
            what: "a connections_reserved that leaves clients no connection",
            next: "choose a smaller one",
        });
    }
    Ok(())
}
