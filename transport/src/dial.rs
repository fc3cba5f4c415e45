//! Makes a single outgoing QUIC and TLS connection attempt, and translates failures into [`DialError`]s. Does not retry
//! or handle application messages.

use std::net::{Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quinn::crypto::rustls::QuicClientConfig;
use quinn::{Connection, ConnectionError, SendStream};
use quorate_certs::{Refusal, Verdict};
use tokio::time::Instant;

use crate::credentials::Credentials;
use crate::drivers::QuicRuntime;
use crate::frame::FrameError;
use crate::hello::PROTOCOL;
use crate::scope::{self, Scopes};
use crate::session::{Session, Sessions};
use crate::{BindError, Code, DialError, Limits, Reason, Refused, sanitize, socket, tuning};

/// QUIC's `CONNECTION_REFUSED` transport error code, sent when the server has no capacity for another handshake.
const CONNECTION_REFUSED: u64 = 0x02;
/// Maximum time that a closing endpoint waits for its last packets to be sent.
const LINGER: Duration = Duration::from_millis(500);

/// Interprets a TLS alert from the peer as the peer's reason for rejecting our certificate.
type ExplainAlert<'a> = &'a (dyn Fn(u8) -> Refusal + Sync);

/// A QUIC endpoint and the transport configuration for outgoing connections.
#[derive(Debug, Clone)]
pub(crate) struct Dialler {
    quinn: quinn::Endpoint,
    transport: tuning::Transport,
    scopes: Scopes,
}

/// An outgoing connection whose TLS handshake is complete on our side. The peer may still reject our certificate, so
/// our credentials are kept to explain that rejection.
#[derive(Debug)]
pub(crate) struct TlsConnection {
    pub(crate) session: Arc<Session>,
    credentials: Credentials,
}

impl Dialler {
    pub(crate) fn new(quinn: quinn::Endpoint, transport: tuning::Transport, scopes: Scopes) -> Self {
        Self { quinn, transport, scopes }
    }

    /// Creates a dialler for RPC connections that has a UDP port of its own, and accepts no connections. With
    /// `sessions`, it detects crashed agents.
    pub(crate) fn on_ephemeral_port(limits: &Limits, sessions: Option<&Arc<Sessions>>) -> Result<Self, BindError> {
        let any = SocketAddr::from((Ipv6Addr::UNSPECIFIED, 0));
        let udp = socket::bind(any)?;
        let runtime = QuicRuntime::for_client().ok_or(BindError::NoRuntime)?;
        // Without incoming connections, the keys for QUIC stateless resets need not survive a restart.
        let mut config = quinn::EndpointConfig::default();
        tuning::apply_endpoint_defaults(&mut config)?;
        let udp = match sessions {
            Some(sessions) => sessions.wrap_socket(udp, runtime.as_ref()),
            None => quinn::Runtime::wrap_udp_socket(runtime.as_ref(), udp),
        };
        let quinn = udp.and_then(|udp| quinn::Endpoint::new_with_abstract_socket(config, None, udp, runtime));
        let quinn = quinn.map_err(|source| BindError::Io { addr: any, source })?;
        Ok(Self::new(quinn, tuning::dialling_rpc(limits, tuning::RpcOrigin::Client)?, Scopes::default()))
    }

    /// Returns a dialler for the same socket with other transport settings.
    pub(crate) fn with_transport(self, transport: tuning::Transport) -> Self {
        Self { transport, ..self }
    }

    /// Connects to `addr` with the current credentials of `sessions`, and registers the connection there. When this
    /// returns, the peer has *not* verified our certificate yet.
    pub(crate) async fn open(
        &self,
        addr: SocketAddr,
        sessions: &Arc<Sessions>,
        alpn: &[u8],
    ) -> Result<TlsConnection, DialError> {
        let (credentials, verdict) = (sessions.credentials(), Verdict::new());
        let tls = credentials.tls.client(alpn, &verdict).map_err(|e| DialError::Failed { addr, why: e.to_string() })?;
        let server_name = credentials.tls.server_name();
        let conn = self.connect(addr, (tls, &server_name), &verdict, &|alert| credentials.refusal(alert)).await?;
        let session = sessions.register(&conn, &credentials).map_err(|why| DialError::WeRefused { addr, why })?;
        Ok(TlsConnection { session, credentials })
    }

    /// Runs the QUIC and TLS handshakes. `verdict` must be the one that the verifier in `tls` writes to.
    pub(crate) async fn connect(
        &self,
        addr: SocketAddr,
        (tls, server_name): (rustls::ClientConfig, &str),
        verdict: &Verdict,
        explain: ExplainAlert<'_>,
    ) -> Result<Connection, DialError> {
        let local = |why: String| DialError::Failed { addr, why };
        let crypto = QuicClientConfig::try_from(tls).map_err(|e| local(e.to_string()))?;
        let mut config = quinn::ClientConfig::new(Arc::new(crypto));
        config.transport_config(self.transport.to(addr));
        let started = Instant::now();
        let target = self.scopes.add_scope_id(addr);
        if let Some(why) = undialable_reason(target) {
            return Err(DialError::Address { addr, why });
        }
        let connecting = self.quinn.connect_with(config, target, server_name).map_err(|e| match e {
            quinn::ConnectError::EndpointStopping => DialError::Closing,
            quinn::ConnectError::InvalidRemoteAddress(_) => {
                DialError::Address { addr, why: "the socket has the other address family (IPv4 or IPv6)".to_owned() }
            }
            other => DialError::Address { addr, why: other.to_string() },
        })?;
        let conn = connecting.await.map_err(|e| to_dial_error(addr, &e, explain, verdict, started.elapsed()))?;
        self.scopes.learn(target);
        Ok(conn)
    }

    /// Closes all connections of the endpoint, and waits briefly for the peers to be notified.
    pub(crate) async fn close(&self) {
        self.quinn.close(Code::Ok.to_varint(), b"");
        let _ = tokio::time::timeout(LINGER, self.quinn.wait_idle()).await;
    }
}

impl TlsConnection {
    /// Converts an error during the application handshake into a [`DialError`], closing the connection if it is still
    /// open.
    pub(crate) fn handshake_error(&self, addr: SocketAddr, error: FrameError) -> DialError {
        match self.session.rejection() {
            // quinn reports this like the close of the whole endpoint, which would end a reconnect loop.
            Some(why) => DialError::WeRefused { addr, why: why.clone() },
            None if self.session.has_crashed() => DialError::Failed { addr, why: Reason::Silent.to_string() },
            None => handshake_error(&self.session.conn, addr, error, &|alert| self.credentials.refusal(alert)),
        }
    }

    /// Closes the connection because the peer's handshake message was rejected, and returns the matching error.
    pub(crate) fn refuse(&self, addr: SocketAddr, why: Refused) -> DialError {
        refuse(&self.session.conn, addr, why)
    }
}

/// Converts an error of the first frames on `conn` into a [`DialError`], closing the connection if it is still open.
pub(crate) fn handshake_error(
    conn: &Connection,
    addr: SocketAddr,
    error: FrameError,
    explain: ExplainAlert<'_>,
) -> DialError {
    let broken = || Refused::new(Code::Malformed, "the connection ended during the handshake");
    let why = error.close_reason().unwrap_or_else(broken);
    let lost = match error {
        FrameError::Lost(error) => Some(error),
        _ => conn.close_reason(),
    };
    match lost {
        Some(error) => to_dial_error(addr, &error, explain, &Verdict::new(), Duration::ZERO),
        None => refuse(conn, addr, why),
    }
}

fn refuse(conn: &Connection, addr: SocketAddr, why: Refused) -> DialError {
    conn.close(why.code.to_varint(), why.reason_bytes());
    match why.code {
        Code::Version => DialError::Version { addr, ours: PROTOCOL, theirs: why.text },
        _ => DialError::WeRefused { addr, why },
    }
}

/// Runs `open` and then `run_handshake` under one timeout. A failed attempt leaves no connection open.
pub(crate) async fn connect_with_timeout<T>(
    deadline: Duration,
    addr: SocketAddr,
    open: impl Future<Output = Result<TlsConnection, DialError>>,
    run_handshake: impl AsyncFnOnce(TlsConnection) -> Result<T, DialError>,
) -> Result<T, DialError> {
    // `Duration::MAX` means no timeout, but adding it to an instant would overflow.
    let until = Instant::now() + deadline.min(Duration::from_secs(u32::MAX.into()));
    let Ok(opened) = tokio::time::timeout_at(until, open).await else {
        return Err(DialError::NoAnswer { addr, waited: deadline });
    };
    let opened = opened?;
    let conn = opened.session.conn.clone();
    match tokio::time::timeout_at(until, run_handshake(opened)).await {
        Ok(result) => result,
        Err(_) => {
            conn.close(Code::Deadline.to_varint(), Code::Deadline.text().as_bytes());
            let why = format!("it responded, but did not complete the handshake within {} ms", deadline.as_millis());
            Err(DialError::Failed { addr, why })
        }
    }
}

/// Returns the reason why `addr` cannot be dialled from any socket, or `None` if it can.
fn undialable_reason(addr: SocketAddr) -> Option<String> {
    if addr.port() == 0 {
        Some("port 0 cannot be connected to".to_owned())
    } else if addr.ip().to_canonical().is_unspecified() {
        Some(format!("{} means all addresses of a machine, and cannot be connected to", addr.ip().to_canonical()))
    } else if scope::is_missing(addr) {
        Some("a link-local address needs its interface, as in [fe80::1%eth0]:7373".to_owned())
    } else {
        None
    }
}

/// Converts the error of an outgoing connection into a [`DialError`].
fn to_dial_error(
    addr: SocketAddr,
    error: &ConnectionError,
    explain: ExplainAlert<'_>,
    verdict: &Verdict,
    waited: Duration,
) -> DialError {
    match error {
        ConnectionError::TransportError(error) => match (verdict.refusal(), alert(error.code.into())) {
            (Some(why), _) => DialError::NotTrusted { addr, why },
            (None, Some(code)) => DialError::NotTrusted { addr, why: Refusal::from_alert(code) },
            (None, None) => DialError::Failed { addr, why: sanitize(&error.to_string()) },
        },
        ConnectionError::ConnectionClosed(close) => match (alert(close.error_code.into()), close.error_code.into()) {
            (Some(code), _) => DialError::TheyRefused { addr, why: explain(code) },
            (None, CONNECTION_REFUSED) => DialError::Closed {
                addr,
                why: Refused::new(Code::Busy, "it is stopping or overloaded, try again in 1 s"),
            },
            (None, _) => DialError::Failed { addr, why: Reason::of(error).to_string() },
        },
        ConnectionError::ApplicationClosed(close) => {
            let why = Refused::received(close.error_code, &close.reason);
            match why.code {
                Code::Version => DialError::Version { addr, ours: PROTOCOL, theirs: format!("it says: {}", why.text) },
                Code::Myself => DialError::Myself { addr },
                _ => DialError::Closed { addr, why },
            }
        }
        // Callers pass a zero `waited` for errors that occur after the peer has responded. Such a timeout means that
        // the peer failed, not that the address is unreachable.
        ConnectionError::TimedOut if waited.is_zero() => DialError::Failed { addr, why: Reason::Silent.to_string() },
        ConnectionError::TimedOut => DialError::NoAnswer { addr, waited },
        ConnectionError::LocallyClosed => DialError::Closing,
        ConnectionError::VersionMismatch | ConnectionError::Reset | ConnectionError::CidsExhausted => {
            DialError::Failed { addr, why: Reason::of(error).to_string() }
        }
    }
}

/// Extracts the TLS alert from a QUIC error code, if it contains one (RFC 9001 §4.8).
pub(crate) fn alert(code: u64) -> Option<u8> {
    u8::try_from(code.checked_sub(0x100)?).ok()
}

/// Writes `body` as one length-prefixed frame.
pub(crate) async fn write_frame(send: &mut SendStream, body: &[u8]) -> Result<(), FrameError> {
    // Handshake messages are far smaller than `u32::MAX` bytes.
    let length = u32::try_from(body.len()).map_err(|_| FrameError::Closed)?;
    let mut chunks = [Bytes::copy_from_slice(&length.to_be_bytes()), Bytes::copy_from_slice(body)];
    Ok(send.write_all_chunks(&mut chunks).await?)
}
