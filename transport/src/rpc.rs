//! RPC connections: framed streams for both client and agent, and [`RpcClient`] for dialling. Retries and authorization
//! are up to the caller.

use std::fmt;
use std::future::poll_fn;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use quinn::{SendStream, VarInt, WriteError, Written};
use quorate_certs::{Identity, KeyHash, Principal, Refusal, Subject};

use crate::budget::{Budget, BudgetPermit};
use crate::dial::{self, Dialler};
use crate::frame::{FrameError, FrameReader};
use crate::outbox::COPY_BYTES_MAX;
use crate::reserve::SendWindowReserve;
use crate::session::{Session, Sessions};
use crate::{
    BindError, Code, DialError, Limits, Reason, Refused, certificate_update, congestion, crash, hello, socket, tuning,
};

/// The pause between two handshakes with an agent that may be renewing its certificate.
const RENEWAL_PAUSE: Duration = Duration::from_millis(100);

pub use crate::hello::RpcWelcome;

/// A client does not count frames of up to this many bytes against its memory budget for the frames that it receives
/// from agents.
const SMALL_BYTES: usize = 64 * 1024;

/// Priority of background streams, which send only when no other stream has data.
const BACKGROUND_PRIORITY: i32 = -1;

/// The ALPN protocol id of RPC connections.
pub const ALPN: &[u8] = b"quorate-rpc/1";

/// An error on an RPC stream.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RpcError {
    /// The connection was lost.
    #[error("the connection ended: {0}")]
    Lost(Reason),
    /// The peer reset or stopped the stream.
    #[error("the other side stopped the stream ({0})")]
    Reset(Code),
    /// The peer sent an invalid or incomplete frame, so the stream was stopped.
    #[error("{0}")]
    Frame(Refused),
    /// The frame to send is empty or too large. No part of it was sent.
    #[error("a frame of {bytes} bytes cannot be sent (1 to {max} are allowed)")]
    Length {
        /// The frame's length in bytes.
        bytes: usize,
        /// The maximum length in bytes.
        max: usize,
    },
    /// The stream was closed locally.
    #[error("the stream is closed")]
    Closed,
}

impl From<FrameError> for RpcError {
    fn from(error: FrameError) -> Self {
        match error {
            FrameError::Lost(error) => Self::Lost(Reason::of(&error)),
            FrameError::Reset(code) => Self::Reset(Code::from_number(code.into_inner())),
            other => other.close_reason().map_or(Self::Closed, Self::Frame),
        }
    }
}

impl From<WriteError> for RpcError {
    fn from(error: WriteError) -> Self {
        FrameError::from(error).into()
    }
}

/// The receiving half of an RPC stream.
#[derive(Debug)]
pub struct RpcRecv {
    reader: FrameReader,
    /// The share of the memory budget for large frames that the last received frame occupies. The share is held until
    /// the next `recv`, so that a slow reader applies backpressure to the sender.
    frame_permit: Option<BudgetPermit>,
    /// Counts this stream against the client's limit on concurrent streams. Shared by both halves of the stream.
    stream_permit: Option<Arc<BudgetPermit>>,
    /// Keeps the connection open while this stream exists.
    session: Arc<Session>,
}

impl RpcRecv {
    /// Receives the next frame, or `None` if the peer finished the stream. The stream is unusable after an error.
    ///
    /// # Cancel safety
    /// Cancel safe: if the future is dropped, no frame is lost.
    pub async fn recv(&mut self) -> Result<Option<Bytes>, RpcError> {
        self.frame_permit = None;
        let next = self.reader.next().await;
        if let Some(why) = self.session.rejection() {
            return Err(RpcError::Lost(Reason::Local(why.clone())));
        }
        match next {
            Ok(Some(frame)) => {
                self.frame_permit = frame.permit;
                Ok(Some(frame.bytes))
            }
            Ok(None) => Ok(None),
            Err(FrameError::Lost(error)) => Err(RpcError::Lost(self.session.close_reason(&error))),
            Err(error) => {
                if let Some(why) = error.close_reason() {
                    self.reader.stop(why.code);
                }
                Err(error.into())
            }
        }
    }

    /// Returns the next frame if it is already fully buffered. Errors are left for [`recv`](Self::recv) to report.
    pub fn ready(&mut self) -> Option<Bytes> {
        self.reader.next_buffered().filter(|_| self.session.rejection().is_none()).map(|frame| frame.bytes)
    }

    /// Stops receiving, and notifies the peer with `code`.
    pub fn stop(&mut self, code: Code) {
        self.reader.stop(code);
    }
}

/// The sending half of an RPC stream.
///
/// Dropping it with unsent data resets the stream, so that the peer cannot mistake a truncated stream for a finished
/// one.
#[derive(Debug)]
pub struct RpcSend {
    stream: SendStream,
    /// Chunks that are queued but not yet written. Stored here so that they survive a cancelled `send`.
    pending: Vec<Bytes>,
    /// Buffer for the length prefixes and small parts that follow the last chunk in `pending`.
    small: BytesMut,
    max: usize,
    stream_permit: Option<Arc<BudgetPermit>>,
    /// The part of the connection's send window that is reserved for foreground streams. This stream may use it when
    /// other streams have filled the rest.
    reserve: Option<SendWindowReserve>,
    session: Arc<Session>,
}

impl RpcSend {
    /// Marks this stream as a background bulk transfer. Other streams on the connection take priority, and the
    /// connection yields to other traffic on its network path.
    pub fn in_background(&mut self) {
        self.reserve = None;
        // This fails only for a closed stream, which has nothing left to send.
        let _ = self.stream.set_priority(BACKGROUND_PRIORITY);
        congestion::enable_yielding(&self.session.conn);
    }

    /// Sends the concatenation of `parts` as one frame, waiting if the peer reads slowly.
    ///
    /// # Cancel safety
    /// Once the future has been polled, the frame is queued. If the future is dropped, the rest is written by the next
    /// `send`, `flush` or `finish`.
    pub async fn send(&mut self, parts: Vec<Bytes>) -> Result<(), RpcError> {
        self.queue(parts)?;
        self.flush().await
    }

    /// Queues one frame for the next [`flush`](Self::flush), so that several frames can share a packet.
    pub fn queue(&mut self, parts: Vec<Bytes>) -> Result<(), RpcError> {
        let bytes: usize = parts.iter().map(Bytes::len).sum();
        let header = match u32::try_from(bytes) {
            Ok(header) if bytes > 0 && bytes <= self.max => header,
            _ => return Err(RpcError::Length { bytes, max: self.max }),
        };
        self.small.put_u32(header);
        for part in parts {
            if part.len() < COPY_BYTES_MAX {
                self.small.extend_from_slice(&part);
            } else {
                self.flush_small();
                self.pending.push(part);
            }
        }
        Ok(())
    }

    /// Copies a small frame into the queue for the next [`flush`](Self::flush).
    pub fn queue_copied(&mut self, frame: &[u8]) -> Result<(), RpcError> {
        let header = match u32::try_from(frame.len()) {
            Ok(header) if header > 0 && frame.len() <= self.max => header,
            _ => return Err(RpcError::Length { bytes: frame.len(), max: self.max }),
        };
        self.small.put_u32(header);
        self.small.extend_from_slice(frame);
        Ok(())
    }

    /// Moves the buffered small parts to `pending`, to keep them ahead of later chunks.
    fn flush_small(&mut self) {
        if !self.small.is_empty() {
            self.pending.push(self.small.split().freeze());
        }
    }

    /// Writes all queued frames to the stream.
    ///
    /// # Cancel safety
    /// Cancel safe: if the future is dropped, the next call writes the rest.
    pub async fn flush(&mut self) -> Result<(), RpcError> {
        self.flush_small();
        while !self.pending.is_empty() {
            // Cancel safe: either nothing was written, or `pending` is advanced by exactly the bytes written.
            let written = match self.write().await {
                Err(WriteError::ConnectionLost(error)) => {
                    return Err(RpcError::Lost(self.session.close_reason(&error)));
                }
                result => result?,
            };
            self.pending.drain(..written.chunks);
        }
        Ok(())
    }

    /// Returns the size of the queued frames that were not written to the stream yet.
    #[doc(hidden)]
    pub fn unsent_bytes(&self) -> usize {
        self.small.len() + self.pending.iter().map(Bytes::len).sum::<usize>()
    }

    async fn write(&mut self) -> Result<Written, WriteError> {
        let mut write = pin!(self.stream.write_chunks(&mut self.pending));
        let written = poll_fn(|context| match (write.as_mut().poll(context), &self.reserve) {
            (Poll::Pending, Some(reserve)) => reserve.poll(write.as_mut(), context),
            (polled, _) => polled,
        });
        written.await
    }

    /// Flushes and finishes the stream, so that the peer reads all frames and then the end of the stream.
    ///
    /// Waits until the peer has received everything, has stopped the stream, or has disconnected. Closing the endpoint
    /// earlier would discard data in flight.
    ///
    /// # Cancel safety
    /// If the future is dropped, queued frames may be unsent and the stream may still be open.
    pub async fn finish(&mut self) -> Result<(), RpcError> {
        self.flush().await?;
        self.stream.finish().map_err(|_| RpcError::Closed)?;
        self.stopped().await;
        Ok(())
    }

    /// Discards what was not written, and ends the stream. Unlike after a reset, the peer still receives the earlier
    /// frames, and then an error if one is incomplete.
    #[doc(hidden)]
    pub fn truncate(&mut self) {
        self.pending.clear();
        self.small.clear();
        // An error only means that the stream is already closed.
        let _ = self.stream.finish();
    }

    /// Resets the stream. Unacknowledged data may be lost.
    pub fn reset(&mut self, code: Code) {
        self.pending.clear();
        self.small.clear();
        // An error only means that the stream is already closed.
        let _ = self.stream.reset(code.to_varint());
    }

    /// Waits until the peer stops reading or the connection closes. A server can use this to detect that a reader has
    /// left.
    ///
    /// # Cancel safety
    /// Cancel safe: dropping the future has no side effects.
    pub async fn stopped(&mut self) {
        let _ = self.stream.stopped().await;
    }

    /// Sends one small datagram that the agent ignores. If the agent has crashed and its host reports the closed port,
    /// the connection closes shortly after. Call this when a response is late.
    pub fn probe(&self) {
        self.session.probe_port();
    }

    /// Pings the agent. The future returns `true` if nothing at all arrives from it within `limit` plus two round trips,
    /// which means that its process or host is unreachable and not merely slow to serve a request.
    pub fn is_unreachable(&self, limit: Duration) -> impl Future<Output = bool> + Send + use<> {
        let session = self.session.clone();
        async move { crash::responds(&session.conn, limit + 2 * session.conn.rtt()).await == Some(false) }
    }
}

impl Drop for RpcSend {
    fn drop(&mut self) {
        if !self.pending.is_empty() || !self.small.is_empty() {
            let _ = self.stream.reset(VarInt::from_u32(Code::GoingAway.number()));
        }
    }
}

/// A bidirectional stream of frames between a client and an agent. Both sides use this type.
pub struct RpcStream {
    /// The remote identity, verified by its certificate. It lacks the team, so an endpoint with a policy must authorize
    /// by [`principal`](Self::principal) instead.
    pub who: Subject,
    /// The remote UDP address.
    pub remote: SocketAddr,
    /// A process-local id of the connection that carries this stream.
    pub connection: u64,
    recv: RpcRecv,
    send: RpcSend,
}

impl fmt::Debug for RpcStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RpcStream")
            .field("who", self.principal())
            .field("remote", &self.remote)
            .field("connection", &self.connection)
            .finish_non_exhaustive()
    }
}

impl RpcStream {
    pub(crate) fn new(
        session: Arc<Session>,
        connection: u64,
        (send, recv): (SendStream, quinn::RecvStream),
        max: usize,
        budget: Budget,
    ) -> Self {
        let (who, remote) = (session.principal.subject().clone(), socket::canonical(session.conn.remote_address()));
        let reader = FrameReader::new(recv, max, budget);
        let recv = RpcRecv { reader, frame_permit: None, stream_permit: None, session: session.clone() };
        let (pending, small) = (Vec::new(), BytesMut::new());
        let send = RpcSend { stream: send, pending, small, max, stream_permit: None, reserve: None, session };
        Self { who, remote, connection, recv, send }
    }

    /// Returns the remote identity with its team, verified by its certificate.
    pub fn principal(&self) -> &Principal {
        &self.recv.session.principal
    }

    /// Returns the hash of the key that the remote side has proved.
    pub fn key_hash(&self) -> KeyHash {
        self.recv.session.key_hash()
    }

    /// Attaches the permit that counts this stream against the client's limit on concurrent streams. It is released
    /// when both halves are dropped.
    pub(crate) fn set_stream_permit(&mut self, stream_permit: BudgetPermit) {
        let stream_permit = Arc::new(stream_permit);
        self.recv.stream_permit = Some(stream_permit.clone());
        self.send.stream_permit = Some(stream_permit);
    }

    /// Lets this stream use the reserved part of the connection's send window when other streams have filled the rest.
    pub(crate) fn set_reserve(&mut self, reserve: SendWindowReserve) {
        self.send.reserve = Some(reserve);
    }

    /// Receives the next frame; see [`RpcRecv::recv`].
    ///
    /// # Cancel safety
    /// Cancel safe: if the future is dropped, no frame is lost.
    pub async fn recv(&mut self) -> Result<Option<Bytes>, RpcError> {
        self.recv.recv().await
    }

    /// Sends one frame; see [`RpcSend::send`].
    ///
    /// # Cancel safety
    /// Once the future has been polled, the frame is queued. If the future is dropped, the rest is written by the next
    /// `send`, `flush` or `finish`.
    pub async fn send(&mut self, parts: Vec<Bytes>) -> Result<(), RpcError> {
        self.send.send(parts).await
    }

    /// Finishes the sending half; see [`RpcSend::finish`].
    ///
    /// # Cancel safety
    /// If the future is dropped, queued frames may be unsent and the stream may still be open.
    pub async fn finish(&mut self) -> Result<(), RpcError> {
        self.send.finish().await
    }

    /// Splits the stream into halves that separate tasks can use.
    pub fn split(self) -> (RpcRecv, RpcSend) {
        (self.recv, self.send)
    }
}

/// A client endpoint for opening RPC connections to agents.
///
/// Cheap to clone. The socket closes when all clones and connections have been dropped.
#[derive(Debug, Clone)]
pub struct RpcClient {
    pub(crate) dialler: Dialler,
    pub(crate) sessions: Arc<Sessions>,
    pub(crate) version: Arc<str>,
    pub(crate) features: u64,
    pub(crate) limits: Arc<Limits>,
    pub(crate) budget: Budget,
    /// False if the socket belongs to an agent's endpoint, which this client must not close.
    pub(crate) owns_port: bool,
}

impl RpcClient {
    /// Creates a client on an ephemeral UDP port. Must be called inside a tokio runtime.
    pub fn new(identity: &Identity, version: &str, features: u64, limits: Limits) -> Result<Self, BindError> {
        let sessions = Sessions::new(identity, None)?;
        Ok(Self {
            dialler: Dialler::on_ephemeral_port(&limits, Some(&sessions))?,
            sessions,
            version: version.into(),
            features,
            budget: Budget::of_bytes(limits.received_bytes_max, SMALL_BYTES),
            limits: Arc::new(limits),
            owns_port: true,
        })
    }

    /// Makes new connections send more cautiously: they start with a small window, and back off when a queue builds up.
    /// Use this for traffic that can saturate an agent's link, so that it does not delay the agent's heartbeats.
    #[must_use]
    pub fn with_short_queue(self) -> Self {
        let origin = if self.owns_port { tuning::RpcOrigin::Client } else { tuning::RpcOrigin::Agent };
        // The same limits were accepted when this client was created.
        let Ok(transport) = tuning::dialling_rpc_with_short_queue(&self.limits, origin) else { return self };
        Self { dialler: self.dialler.with_transport(transport), ..self }
    }

    /// Makes one attempt to connect to `addr`. Returns once the agent has accepted our certificate and sent its
    /// Welcome.
    ///
    /// Shortly after a rotation of the cluster's own authority, the agent may still have a certificate of the previous
    /// one. Rejecting that makes the agent renew it, so the handshake is then repeated within `deadline`.
    ///
    /// # Cancel safety
    /// Cancel safe: dropping the future has no side effects.
    pub async fn connect(&self, addr: SocketAddr, deadline: Duration) -> Result<RpcConnection, DialError> {
        let started = tokio::time::Instant::now();
        loop {
            let result = self.connect_once(addr, deadline.saturating_sub(started.elapsed())).await;
            let may_renew = matches!(
                result,
                Err(DialError::NotTrusted { why: Refusal::OtherAuthority | Refusal::AuthorityRotated, .. })
            ) && self.sessions.credentials().may_be_ahead_of_agents();
            // The last quarter is left for the last handshake, so that a foreign agent is not reported as silent.
            if !may_renew || started.elapsed() + RENEWAL_PAUSE >= deadline - deadline / 4 {
                return result;
            }
            tokio::time::sleep(RENEWAL_PAUSE).await;
        }
    }

    async fn connect_once(&self, addr: SocketAddr, deadline: Duration) -> Result<RpcConnection, DialError> {
        let opening = self.dialler.open(addr, &self.sessions, ALPN);
        dial::connect_with_timeout(deadline, addr, opening, async |opened| self.exchange_hello(addr, opened).await)
            .await
    }

    async fn exchange_hello(&self, addr: SocketAddr, opened: dial::TlsConnection) -> Result<RpcConnection, DialError> {
        let (conn, subject) = (&opened.session.conn, opened.session.principal.subject());
        let failed = |error: FrameError| opened.handshake_error(addr, error);
        let (mut send, recv) = conn.open_bi().await.map_err(|e| failed(FrameError::Lost(e)))?;
        let max = self.limits.hello_bytes_max;
        let mut recv = FrameReader::new(recv, max, self.budget.clone());
        let refuse = |why: Refused| opened.refuse(addr, why);
        let frame = hello::rpc_hello(&self.version, self.features).map_err(refuse)?;
        dial::write_frame(&mut send, &frame).await.map_err(failed)?;
        let _ = send.finish();
        let response = recv.required().await.map_err(failed)?.bytes;
        let welcome = hello::decode_rpc_welcome(&response).map_err(refuse)?;
        let cluster = subject.cluster.to_bytes();
        if welcome.name != subject.name().as_str() || *welcome.cluster != cluster {
            return Err(refuse(Refused::new(
                Code::IdentityMismatch,
                "the name in the welcome is not the name in the certificate",
            )));
        }
        if !self.owns_port {
            certificate_update::start(&opened.session);
        }
        Ok(RpcConnection {
            session: opened.session.clone(),
            welcome,
            max: self.limits.rpc_frame_bytes_max,
            budget: self.budget.clone(),
        })
    }

    /// Closes all connections gracefully, and waits briefly for the agents to be notified.
    ///
    /// Does nothing for a client that shares an agent's port. Such a client's connections close when their last handle
    /// is dropped or the agent's endpoint closes.
    ///
    /// # Cancel safety
    /// If the future is dropped, the agents may notice the close only through their idle timeout.
    pub async fn close(&self) {
        if self.owns_port {
            self.dialler.close().await;
        }
    }
}

/// An RPC connection to an agent.
#[derive(Debug, Clone)]
pub struct RpcConnection {
    session: Arc<Session>,
    welcome: RpcWelcome,
    max: usize,
    budget: Budget,
}

impl RpcConnection {
    /// Returns the information that the agent sent in the handshake.
    pub fn welcome(&self) -> &RpcWelcome {
        &self.welcome
    }

    /// Returns the agent's identity, verified by its certificate.
    pub fn who(&self) -> &Subject {
        self.session.principal.subject()
    }

    /// Returns the certificate that the agent presented in the handshake, followed by its intermediates.
    pub fn agent_chain(&self) -> Vec<rustls_pki_types::CertificateDer<'static>> {
        crate::session::peer_chain(&self.session.conn).unwrap_or_default()
    }

    /// Opens a stream, waiting if the agent's stream limit is reached. The agent sees the stream only once the first
    /// frame is sent.
    ///
    /// # Cancel safety
    /// Cancel safe: dropping the future has no side effects.
    pub async fn open(&self) -> Result<RpcStream, RpcError> {
        let streams = self.session.conn.open_bi().await.map_err(|e| RpcError::Lost(self.session.close_reason(&e)))?;
        let id = self.session.conn.stable_id() as u64;
        Ok(RpcStream::new(self.session.clone(), id, streams, self.max, self.budget.clone()))
    }

    /// Waits until the connection is closed, and returns the reason.
    ///
    /// # Cancel safety
    /// Cancel safe: dropping the future has no side effects.
    pub async fn closed(&self) -> Reason {
        self.session.close_reason(&self.session.conn.closed().await)
    }

    /// Returns the close reason, or `None` if the connection is still open.
    pub fn close_reason(&self) -> Option<Reason> {
        self.session.conn.close_reason().map(|error| self.session.close_reason(&error))
    }

    /// Returns the agent's UDP address.
    pub fn remote(&self) -> SocketAddr {
        socket::canonical(self.session.conn.remote_address())
    }

    /// Returns the current round-trip time estimate.
    pub fn rtt(&self) -> Duration {
        self.session.conn.rtt()
    }

    /// Closes the connection with the normal close code.
    pub fn close(&self) {
        self.session.conn.close(Code::Ok.to_varint(), b"");
    }
}
