//! The steps that every connection takes, whatever its protocol: the TLS handshake, making way for others, and the close.

use super::socket::Socket;
use crate::gateway::backend::Authenticated;
use quorate_protocol::log;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::server::TlsStream;

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// The limit on encrypted bytes that wait for the socket: one TLS record. By default a stalled peer holds four.
const ENCRYPTED_BYTES_MAX: usize = 16 << 10;
/// How long a connection must have been idle before it is closed in favour of a new one.
const IDLE_TIME_TO_CLOSE: Duration = Duration::from_secs(2);
/// The first byte of a TLS handshake record.
const TLS_HANDSHAKE: u8 = 0x16;

/// The TLS configuration for new connections. Handshakes wait while it is `None`.
pub type Tls = watch::Receiver<Option<Arc<ServerConfig>>>;

/// What the connections of one listener share.
pub(super) struct Shared {
    /// Names the port in the log.
    pub(super) protocol: &'static str,
    pub(super) tls: Option<Tls>,
    /// Notified when a new connection is waiting and none can be evicted.
    pub(super) close_idle: Arc<Notify>,
    pub(super) stop: watch::Receiver<bool>,
}

/// A connection's link to its listener.
pub(in crate::gateway) struct Accepted {
    pub(in crate::gateway) authenticated: Authenticated,
    pub(super) shared: Arc<Shared>,
}

pub(in crate::gateway) enum Handshake<'a> {
    /// The port does not use TLS.
    Plain(&'a mut Socket),
    Tls(Box<TlsStream<&'a mut Socket>>),
    /// The port uses TLS, but the client does not.
    NotTls(&'a mut Socket),
    Failed,
}

impl Accepted {
    pub(in crate::gateway) async fn handshake<'a>(&self, socket: &'a mut Socket) -> Handshake<'a> {
        let Some(mut tls) = self.shared.tls.clone() else { return Handshake::Plain(socket) };
        let handshake = async {
            if socket.peek().await? != TLS_HANDSHAKE {
                return Some(Handshake::NotTls(socket));
            }
            let config = tls.wait_for(Option::is_some).await.ok()?.clone()?;
            // Boxed, so that a connection allocates only the state of the step that it has reached.
            let stream = Box::pin(
                TlsAcceptor::from(config).accept_with(socket, |tls| tls.set_buffer_limit(Some(ENCRYPTED_BYTES_MAX))),
            )
            .await;
            let stream = stream.inspect_err(|error| {
                log::debug!("a TLS handshake on the {} port failed: {error}", self.shared.protocol)
            });
            Some(Handshake::Tls(Box::new(stream.ok()?)))
        };
        tokio::select! {
            done = timeout(HANDSHAKE_TIMEOUT, handshake) => done.ok().flatten().unwrap_or(Handshake::Failed),
            () = self.stopped() => Handshake::Failed,
        }
    }

    /// Resolves when a new connection needs this one's place, and this one `has_been_idle_for` long enough.
    pub(in crate::gateway) async fn displaced(&self, has_been_idle_for: impl Fn(Duration) -> bool) {
        loop {
            self.shared.close_idle.notified().await;
            if has_been_idle_for(IDLE_TIME_TO_CLOSE) {
                return;
            }
        }
    }

    pub(in crate::gateway) async fn stopped(&self) {
        let _ = self.shared.stop.clone().wait_for(|stop| *stop).await;
    }

    pub(in crate::gateway) async fn close(&self, socket: Socket) {
        socket.close(self.shared.stop.clone()).await;
    }
}
