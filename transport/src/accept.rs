//! Accepts incoming connections: applies admission limits and handshake timeouts, and checks that the role in the
//! peer's certificate may use the requested protocol. Handshakes are started a few at a time, so that connection
//! attempts cannot starve established connections.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use quinn::crypto::rustls::{HandshakeData, QuicServerConfig};
use quinn::{Connection, ConnectionError, Incoming, TransportErrorCode};
use quorate_certs::{ClusterToken, JOIN_ALPN, Refusal, Verdict};
use quorate_primitives::TokenBucket;
use tokio::time::Instant;

use crate::admission::{AdmissionDecision, ConnectionAttempt, HandshakePermit};
use crate::credentials::Credentials;
use crate::dial::{alert, write_frame};
use crate::frame::FrameReader;
use crate::handshake;
use crate::incoming::{handshake_aborted, read_handshake_frame, reject_datagrams};
use crate::incoming_handshakes::InProgress;
use crate::inner::Inner;
use crate::reserve::SendWindowReserve;
use crate::rpc::{self, RpcStream, RpcWelcome};
use crate::session::Session;
use crate::source_prefix::SourcePrefix;
use crate::table::Class;
use crate::{Code, Event, Reason, Refused, certificate_update, connect, expiry, hello, socket, tuning};

/// Number of connection attempts to process before yielding to other tasks. Each takes about 10 to 200 µs.
const ACCEPT_BATCH_MAX: usize = 4;
/// Maximum rate at which connection attempts are processed. Further attempts wait in quinn's queue. If that queue is
/// full, they are dropped before any work is spent on them, and legitimate peers retransmit.
const ATTEMPTS_PER_SECOND: u32 = 2_000;
const ATTEMPTS_BURST: u32 = 256;
/// Time to sleep when the rate limit on connection attempts is reached.
const RATE_LIMIT_PAUSE: Duration = Duration::from_millis(2);
/// Maximum rate at which connection refusals are sent. Above this rate, a rejected attempt gets no response. The
/// rejected peer then retries only after its own timeout, instead of immediately after each refusal.
const REFUSALS_PER_SECOND: u32 = 64;
const REFUSALS_BURST: u32 = 256;

/// Returns the supported ALPN protocols in order of preference.
pub(crate) fn alpns() -> [&'static [u8]; 4] {
    [Class::Peer.alpn(), Class::Bulk.alpn(), rpc::ALPN, JOIN_ALPN]
}

/// Accepts incoming connections until the endpoint is closed.
pub(crate) async fn accept(inner: Arc<Inner>) {
    let mut batch_len = 0;
    let mut attempt_limiter = TokenBucket::new(ATTEMPTS_PER_SECOND, ATTEMPTS_BURST, Instant::now());
    let mut refusal_limiter = TokenBucket::new(REFUSALS_PER_SECOND, REFUSALS_BURST, Instant::now());
    while let Some(incoming) = inner.quinn.accept().await {
        admit(&inner, incoming, &mut refusal_limiter);
        while !attempt_limiter.take(Instant::now()) {
            tokio::time::sleep(RATE_LIMIT_PAUSE).await;
        }
        // A thousand connection attempts may be queued; yield so that heartbeats do not wait behind all of them.
        batch_len += 1;
        if batch_len == ACCEPT_BATCH_MAX {
            batch_len = 0;
            tokio::task::yield_now().await;
        }
    }
    if !inner.closing() {
        let why = "the QUIC endpoint stopped unexpectedly (its socket or its driver failed)".to_owned();
        inner.events.send(Event::Broken { why }, None, || true).await;
    }
}

/// Accepts, retries or refuses an incoming connection attempt, without blocking.
fn admit(inner: &Arc<Inner>, incoming: Incoming, refusal_limiter: &mut TokenBucket<Instant>) {
    let from = socket::canonical(incoming.remote_address());
    let mut refuse = |incoming: Incoming, why: Refused| {
        if refusal_limiter.take(Instant::now()) {
            incoming.refuse()
        } else {
            incoming.ignore()
        }
        inner.report_refusal(from, why, None);
    };
    if inner.quinn.open_connections() >= inner.limits.connections_max {
        return refuse(incoming, Refused::new(Code::Busy, "too many connections, try again in 1 s"));
    }
    let validated = incoming.remote_address_validated() || !incoming.may_retry();
    let attempt =
        ConnectionAttempt { source: SourcePrefix::of(from), validated, known_agent: inner.is_known_agent(from.ip()) };
    match inner.admission.admit(Instant::now(), attempt) {
        AdmissionDecision::Accept(handshake_permit) => {
            let in_progress = inner.incoming_handshakes.begin(from);
            drop(tokio::spawn(handle_incoming(inner.clone(), incoming, handshake_permit, in_progress)))
        }
        AdmissionDecision::Retry => {
            inner.count_retry();
            // `retry` fails only if `may_retry` is false, which was ruled out above.
            let _ = incoming.retry();
        }
        AdmissionDecision::Refuse(why) => refuse(incoming, why),
    }
}

/// Runs the TLS and application handshakes of an incoming connection, each with its own timeout. Reports a failure
/// once.
async fn handle_incoming(
    inner: Arc<Inner>,
    incoming: Incoming,
    mut handshake_permit: HandshakePermit,
    in_progress: InProgress,
) {
    let from = socket::canonical(incoming.remote_address());
    let (credentials, verdict) = (inner.sessions.credentials(), Verdict::new());
    let deadline = inner.limits.handshake_deadline;
    let conn = match tokio::time::timeout(deadline, tls_handshake(&inner, incoming, &credentials, &verdict)).await {
        Ok(Ok(conn)) => conn,
        Ok(Err((why, refusal))) => return inner.report_refusal(from, why, refusal),
        Err(_) => return inner.report_refusal(from, Refused::new(Code::Deadline, "the handshake took too long"), None),
    };
    let established = match handshake_permit.mark_validated(Instant::now(), SourcePrefix::of(from)) {
        Ok(()) => application_handshake(&inner, &conn, &credentials, handshake_permit, in_progress).await,
        Err(why) => Err(why),
    };
    let Err(why) = established else { return };
    // `close` sends nothing if the peer has already closed the connection.
    conn.close(why.code.to_varint(), why.reason_bytes());
    inner.report_refusal(from, why, None);
}

/// Runs the TLS handshake. Uses a separate TLS configuration per connection, so that a verification failure is
/// attributed to the right handshake.
async fn tls_handshake(
    inner: &Inner,
    incoming: Incoming,
    credentials: &Credentials,
    verdict: &Verdict,
) -> Result<Connection, (Refused, Option<Refusal>)> {
    let local = |why: String| (Refused::new(Code::Busy, why), None);
    let tls = credentials.tls.server(&alpns(), verdict).map_err(|e| local(e.to_string()))?;
    let crypto = QuicServerConfig::try_from(tls).map_err(|e| local(e.to_string()))?;
    let mut config = inner.server.clone();
    (config.crypto, config.transport) = (Arc::new(crypto), inner.accepting.to(incoming.remote_address()));
    let failed = |error: ConnectionError| {
        let refusal = match &error {
            // This side rejected the peer. Either the certificate verifier recorded the reason, or the peer sent no
            // certificate and the reason comes from the TLS alert.
            ConnectionError::TransportError(error) => {
                verdict.refusal().or_else(|| alert(error.code.into()).map(Refusal::from_alert))
            }
            // The remote side rejected our certificate.
            ConnectionError::ConnectionClosed(close) => {
                alert(close.error_code.into()).map(|code| credentials.refusal(code))
            }
            _ => None,
        };
        let they_refused = matches!(error, ConnectionError::ConnectionClosed(_));
        if is_distrusted(&error, credentials) {
            inner.authority_rejections.send_replace(());
        }
        let why = match &refusal {
            Some(refusal) if they_refused => Refused::new(
                Refused::of_certificate(refusal).code,
                format!("the other side does not trust this agent: {refusal}"),
            ),
            Some(refusal) => Refused::of_certificate(refusal),
            // The caller has stopped waiting. QUIC replaces its close code during the handshake (RFC 9000 §10.2.3).
            None if matches!(&error, ConnectionError::ConnectionClosed(close)
                if close.error_code == TransportErrorCode::APPLICATION_ERROR) =>
            {
                Code::Ok.into()
            }
            None => match Reason::of(&error) {
                Reason::Remote(why) => why,
                other => Refused::new(Code::GoingAway, other.to_string()),
            },
        };
        (why, refusal)
    };
    let mut connecting = incoming.accept_with(Arc::new(config)).map_err(failed)?;
    let hello = connecting.handshake_data().await.map_err(failed)?.downcast::<HandshakeData>().ok();
    let server_name = hello.and_then(|hello| hello.server_name);
    connecting.await.map_err(|error| {
        // A caller whose cluster token is not proved reports an unknown authority. It may still be of this cluster,
        // because an agent needs its token only once.
        if server_name.is_some_and(|name| ClusterToken::is_server_name(&name)) && is_distrusted(&error, credentials) {
            let why = "it asks for a cluster token that this agent does not have";
            return (Refused::new(Code::AuthRequired, why), None);
        }
        failed(error)
    })
}

/// Returns whether the caller has ended the handshake because it does not trust this agent's authority.
fn is_distrusted(error: &ConnectionError, credentials: &Credentials) -> bool {
    let ConnectionError::ConnectionClosed(close) = error else { return false };
    alert(close.error_code.into()).map(|code| credentials.refusal(code)) == Some(Refusal::OtherAuthority)
}

/// Checks that the peer's role may use the negotiated protocol, then runs that protocol's application handshake.
async fn application_handshake(
    inner: &Arc<Inner>,
    conn: &Connection,
    credentials: &Credentials,
    handshake_permit: HandshakePermit,
    in_progress: InProgress,
) -> Result<(), Refused> {
    let data = conn.handshake_data().and_then(|data| data.downcast::<HandshakeData>().ok());
    let alpn = data.and_then(|data| data.protocol).unwrap_or_default();
    // Dials wait only for a peer connection, until it is in the table.
    let _in_progress = (Class::of(&alpn) == Some(Class::Peer)).then_some(in_progress);
    if alpn == JOIN_ALPN {
        return inner.join_server.serve(conn, inner.sessions.credentials(), &inner.events, handshake_permit).await;
    }
    let session = inner.sessions.register(conn, credentials)?;
    let served = match Class::of(&alpn) {
        Some(_) if !session.principal.is_agent() => {
            Err(Refused::new(Code::RoleForbidden, "a client's certificate is allowed only for quorate-rpc/1"))
        }
        Some(class) => serve_agent(inner, class, &session, handshake_permit).await,
        None if alpn == rpc::ALPN => serve_rpc(inner, &session, handshake_permit).await,
        None => Err(Refused::new(Code::Version, "no common protocol")),
    };
    session.rejection().cloned().map_or(served, Err)
}

/// Runs the application handshake of a peer or bulk connection, and adds the connection to the table.
async fn serve_agent(
    inner: &Arc<Inner>,
    class: Class,
    session: &Arc<Session>,
    handshake_permit: HandshakePermit,
) -> Result<(), Refused> {
    let connection_permit = inner.agent_quotas.acquire(&session.principal)?;
    let established = handshake::incoming(inner, class, session, connection_permit).await?;
    drop(handshake_permit);
    connect::register(inner, established).await
}

/// Serves an RPC connection: exchanges Hello and Welcome, then accepts streams until the connection closes.
async fn serve_rpc(
    inner: &Arc<Inner>,
    session: &Arc<Session>,
    handshake_permit: HandshakePermit,
) -> Result<(), Refused> {
    let conn = &session.conn;
    let connection_permit = inner.client_quotas.acquire(&session.principal)?;
    let timed_out = |_| Refused::new(Code::Deadline, "no greeting came in time");
    let hello_exchange = async {
        let (mut send, recv) =
            conn.accept_bi().await.map_err(|e| handshake_aborted(crate::frame::FrameError::Lost(e)))?;
        let mut recv = FrameReader::new(recv, inner.limits.hello_bytes_max, connection_permit.frames.clone());
        hello::decode_rpc_hello(&read_handshake_frame(&mut recv).await?)?;
        let welcome = hello::rpc_welcome(&welcome(inner, socket::canonical(conn.remote_address())))?;
        write_frame(&mut send, &welcome).await.map_err(handshake_aborted)?;
        send.finish().map_err(|_| Refused::from(Code::GoingAway))
    };
    tokio::time::timeout(inner.limits.hello_deadline, hello_exchange).await.map_err(timed_out)??;
    drop(handshake_permit);
    tuning::raise_limits(conn, inner.limits.streams_max, connection_permit.window);
    certificate_update::start(session);
    let reserve = SendWindowReserve::new(conn, connection_permit.window);
    let id = inner.next_id();
    let streams = async {
        while let Ok(streams) = conn.accept_bi().await {
            let Some(stream_permit) = connection_permit.streams.acquire(1).await else { break };
            let max = inner.limits.rpc_frame_bytes_max;
            let mut stream = RpcStream::new(session.clone(), id, streams, max, connection_permit.frames.clone());
            stream.set_stream_permit(stream_permit);
            stream.set_reserve(reserve.clone());
            if !inner.events.send_stream(stream).await {
                return Err(Code::GoingAway.into());
            }
        }
        Ok(())
    };
    tokio::select! {
        ended = streams => ended,
        why = reject_datagrams(conn) => Err(why),
        why = expiry::expired(session) => Err(why),
    }
}

pub(crate) fn welcome(inner: &Inner, remote: SocketAddr) -> RpcWelcome {
    let local_hello = hello::local_payload(&inner.local, inner.log_id(), inner.cluster, inner.port, remote);
    RpcWelcome {
        min: local_hello.min,
        max: local_hello.max,
        version: local_hello.version,
        features: local_hello.features,
        cluster: local_hello.cluster,
        name: local_hello.name,
        node: inner.node(),
        boot_id: local_hello.boot_id,
        log_id: local_hello.log_id,
        observed: local_hello.observed,
    }
}
