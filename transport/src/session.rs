//! The current identity and policy of an endpoint, and all connections that were authenticated with a certificate. A
//! new policy closes the connections that it rejects.

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::sync::{Arc, Mutex, OnceLock, Weak};

use quinn::{AsyncUdpSocket, Connection, ConnectionError};
use quorate_certs::{AgentName, CertsError, Date, Identity, KeyHash, Peer, Policy, Principal, Tls};
use rustls::AlertDescription;
use rustls_pki_types::CertificateDer;
use tokio::sync::{Notify, watch};
use tokio::task::AbortHandle;
use tokio::time::Instant;

use crate::crash::{self, CrashDetector};
use crate::credentials::Credentials;
use crate::drivers::QuicRuntime;
use crate::lock::lock;
use crate::revocation_reports::RevocationReports;
use crate::{Code, Reason, Refused, socket};

/// The credentials for new handshakes, and the sessions that earlier ones have established.
pub(crate) struct Sessions {
    state: Mutex<State>,
    identity_changed: watch::Sender<()>,
    /// The endpoint's socket, if it reports closed ports.
    socket: OnceLock<Weak<dyn AsyncUdpSocket>>,
}

struct State {
    credentials: Credentials,
    policy: Option<Arc<dyn Policy>>,
    /// The sessions by their connection's `stable_id`. A strong reference would keep an unused connection open.
    open: BTreeMap<usize, Weak<Session>>,
    /// The sessions with agents, by their address and `stable_id`.
    agents: BTreeMap<(SocketAddr, usize), Weak<Session>>,
    reports: RevocationReports,
}

/// A connection and the certificate of its peer. Revocation reaches the connection while the session exists.
pub(crate) struct Session {
    pub(crate) conn: Connection,
    pub(crate) principal: Principal,
    /// The peer's address, which never changes.
    remote: SocketAddr,
    pub(crate) opened_at: Instant,
    crash: CrashDetector,
    /// The fingerprint of the local certificate that was presented in the handshake.
    pub(crate) local_fingerprint: [u8; 32],
    pub(crate) sessions: Arc<Sessions>,
    /// The newest certificate that the peer has presented.
    peer: Mutex<Peer>,
    peer_replaced: Notify,
    rejection: OnceLock<Refused>,
    /// A task that holds the connection, and must therefore end with the session.
    task: OnceLock<AbortHandle>,
}

// Public streams and connections hold a session, and were released as unwind safe. Its changing state is behind mutexes.
impl std::panic::RefUnwindSafe for Session {}

impl Sessions {
    pub(crate) fn new(identity: &Identity, policy: Option<Arc<dyn Policy>>) -> Result<Arc<Self>, CertsError> {
        let credentials = Credentials::new(identity)?.with_policy(policy.clone());
        let (open, agents, reports) = Default::default();
        let state = Mutex::new(State { credentials, policy, open, agents, reports });
        Ok(Arc::new(Self { state, identity_changed: watch::Sender::new(()), socket: OnceLock::new() }))
    }

    /// Prepares `udp` for the endpoint of these sessions, so that they learn of closed ports.
    #[cfg(target_os = "linux")]
    pub(crate) fn wrap_socket(
        self: &Arc<Self>,
        udp: UdpSocket,
        runtime: &QuicRuntime,
    ) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        let sessions = Arc::downgrade(self);
        let on_closed_port = move |addr| sessions.upgrade().into_iter().for_each(|it| it.check_agents_at(addr));
        let socket: Arc<dyn AsyncUdpSocket> =
            Arc::new(crate::udp::Socket::new(udp, runtime.socket_load(), on_closed_port)?);
        let _ = self.socket.set(Arc::downgrade(&socket));
        Ok(socket)
    }

    #[cfg(not(target_os = "linux"))]
    pub(crate) fn wrap_socket(
        self: &Arc<Self>,
        udp: UdpSocket,
        runtime: &QuicRuntime,
    ) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        quinn::Runtime::wrap_udp_socket(runtime, udp)
    }

    /// Closes the connections to the agent at `addr`, whose port was reported as closed, unless that agent responds.
    #[cfg_attr(not(target_os = "linux"), expect(dead_code))]
    fn check_agents_at(&self, addr: SocketAddr) {
        let state = lock(&self.state);
        let open: Vec<_> =
            state.agents.range((addr, 0)..=(addr, usize::MAX)).filter_map(|(_, it)| it.upgrade()).collect();
        // Dropping a session takes this lock.
        drop(state);
        for session in open.into_iter().filter(|session| session.crash.begin_check()) {
            tokio::spawn(async move { session.crash.check(&session.conn).await });
        }
    }

    /// Returns the sessions that this endpoint has dialled to the agent `principal`.
    pub(crate) fn dialled(&self, principal: &Principal) -> Vec<Arc<Session>> {
        // Dropping a session takes the lock, so it is released before the others are dropped.
        let mut open: Vec<_> = lock(&self.state).agents.values().filter_map(Weak::upgrade).collect();
        open.retain(|session| session.principal == *principal && session.conn.side().is_client());
        open
    }

    pub(crate) fn credentials(&self) -> Credentials {
        lock(&self.state).credentials.clone()
    }

    /// Returns the number of open connections to agents.
    pub(crate) fn agent_connections(&self) -> usize {
        lock(&self.state).agents.len()
    }

    pub(crate) fn set_identity(&self, identity: &Identity) -> Result<(), CertsError> {
        let credentials = Credentials::new(identity)?;
        let mut state = lock(&self.state);
        state.credentials = credentials.with_policy(state.policy.clone());
        state.reports = RevocationReports::default();
        self.identity_changed.send_replace(());
        Ok(())
    }

    /// Returns a receiver that is notified of each later `set_identity`.
    pub(crate) fn identity_changes(&self) -> watch::Receiver<()> {
        self.identity_changed.subscribe()
    }

    /// Returns the agents that have reported the local certificate as revoked, once that is credible.
    pub(crate) fn revoked_by(&self, connected: &[&AgentName]) -> Option<Vec<AgentName>> {
        lock(&self.state).reports.conclude(Instant::now(), connected)
    }

    /// Replaces the policy, and closes all connections that it rejects.
    pub(crate) fn set_policy(&self, policy: Arc<dyn Policy>) {
        let mut state = lock(&self.state);
        state.policy = Some(policy);
        state.credentials = state.credentials.clone().with_policy(state.policy.clone());
        let tls = state.credentials.tls.clone();
        let open: Vec<_> = state.open.values().filter_map(Weak::upgrade).collect();
        // Dropping a session takes this lock.
        drop(state);
        for session in open {
            let _ = session.recheck(&tls);
        }
    }

    /// Registers a connection whose TLS handshake used `credentials`. The policy may have changed since, so the peer
    /// is checked again: each policy either is in place by then, or finds the session registered.
    pub(crate) fn register(
        self: &Arc<Self>,
        conn: &Connection,
        credentials: &Credentials,
    ) -> Result<Arc<Session>, Refused> {
        let peer = peer_chain(conn).and_then(Peer::from_chain).ok_or(Refused::from(Code::AuthRequired))?;
        let session = Arc::new(Session {
            conn: conn.clone(),
            principal: peer.principal().clone(),
            remote: socket::canonical(conn.remote_address()),
            opened_at: Instant::now(),
            crash: CrashDetector::default(),
            local_fingerprint: credentials.fingerprint,
            sessions: self.clone(),
            peer: Mutex::new(peer),
            peer_replaced: Notify::new(),
            rejection: OnceLock::new(),
            task: OnceLock::new(),
        });
        let mut state = lock(&self.state);
        state.open.insert(conn.stable_id(), Arc::downgrade(&session));
        if session.principal.is_agent() {
            state.agents.insert((session.remote, conn.stable_id()), Arc::downgrade(&session));
        }
        drop(state);
        session.recheck(&self.credentials().tls)?;
        Ok(session)
    }
}

impl Session {
    /// Returns the reason if the policy has closed this connection. Data that quinn still buffers must be discarded.
    pub(crate) fn rejection(&self) -> Option<&Refused> {
        self.rejection.get()
    }

    /// Returns whether the connection was closed because the agent at its other end has crashed.
    pub(crate) fn has_crashed(&self) -> bool {
        self.crash.has_crashed()
    }

    /// Returns the reason for `error`, with which the connection has ended.
    pub(crate) fn close_reason(&self, error: &ConnectionError) -> Reason {
        if self.has_crashed() { Reason::Silent } else { Reason::of(error) }
    }

    /// Makes the peer's host report it if the peer has crashed.
    pub(crate) fn probe_port(&self) {
        if let Some(socket) = self.sessions.socket.get().and_then(Weak::upgrade)
            && self.crash.begin_probe()
        {
            crash::probe_port(socket.as_ref(), &self.conn);
        }
    }

    /// Returns the last second at which the peer's newest certificate is valid.
    pub(crate) fn not_after(&self) -> Date {
        lock(&self.peer).not_after()
    }

    /// Returns the key of the peer's newest certificate.
    pub(crate) fn key_hash(&self) -> KeyHash {
        lock(&self.peer).key_hash()
    }

    /// Replaces the peer's certificate with a verified one for the same principal.
    pub(crate) fn replace_peer(&self, peer: Peer) {
        assert_eq!(*peer.principal(), self.principal, "a connection has one principal");
        *lock(&self.peer) = peer;
        // As in `register`, the policy may have changed since the verification.
        let _ = self.recheck(&self.sessions.credentials().tls);
        self.peer_replaced.notify_one();
    }

    /// Waits until the peer's certificate has been replaced since this method last returned. For one task only.
    pub(crate) async fn peer_replaced(&self) {
        self.peer_replaced.notified().await;
    }

    /// Aborts `task` when this session is dropped. A session has at most one task.
    pub(crate) fn attach(&self, task: AbortHandle) {
        if let Err(second) = self.task.set(task) {
            second.abort();
        }
    }

    /// Closes the connection if the policy of `tls` rejects the peer.
    fn recheck(&self, tls: &Tls) -> Result<(), Refused> {
        let Err(refusal) = tls.recheck(&lock(&self.peer)) else { return Ok(()) };
        let why = self.rejection.get_or_init(|| Refused::of_certificate(&refusal));
        self.conn.close(why.code.to_varint(), why.reason_bytes());
        Err(why.clone())
    }

    /// Whether the peer has closed the connection because the local certificate is revoked.
    fn is_closed_as_revoked(&self) -> bool {
        match self.conn.close_reason() {
            Some(ConnectionError::ApplicationClosed(close)) => close.error_code == Code::Revoked.to_varint(),
            Some(ConnectionError::ConnectionClosed(close)) => {
                close.error_code == quinn::TransportErrorCode::crypto(AlertDescription::CertificateRevoked.into())
            }
            _ => false,
        }
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        let is_reported = self.principal.is_agent() && self.is_closed_as_revoked();
        let mut state = lock(&self.sessions.state);
        state.open.remove(&self.conn.stable_id());
        state.agents.remove(&(self.remote, self.conn.stable_id()));
        if is_reported {
            state.reports.record(Instant::now(), self.principal.subject().name().clone());
        }
        drop(state);
        if let Some(task) = self.task.get() {
            task.abort();
        }
    }
}

impl fmt::Debug for Sessions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Sessions").finish_non_exhaustive()
    }
}

impl fmt::Debug for Session {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Session").field("principal", &self.principal).finish_non_exhaustive()
    }
}

/// Returns the certificates that the peer presented in the TLS handshake.
pub(crate) fn peer_chain(conn: &Connection) -> Option<Vec<CertificateDer<'static>>> {
    conn.peer_identity()?.downcast().ok().map(|chain| *chain)
}
