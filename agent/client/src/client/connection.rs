//! Connections and streams to an agent, over QUIC or within this process.

use super::local::{FrameReceiver, FrameSender, LocalAgent, pipe};
use bytes::Bytes;
use quorate_transport::rpc::{RpcClient, RpcConnection, RpcError, RpcRecv, RpcSend, RpcWelcome};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// Opens connections with one identity.
#[derive(Clone)]
pub(super) enum Connector {
    Quic(RpcClient),
    Local(Arc<dyn LocalAgent>),
}

impl Connector {
    /// Returns a connector whose connections keep the queues on their path short.
    pub(super) fn with_short_queue(self) -> Self {
        match self {
            Self::Quic(rpc) => Self::Quic(rpc.with_short_queue()),
            local @ Self::Local(_) => local,
        }
    }

    pub(super) async fn close(&self) {
        if let Self::Quic(rpc) = self {
            rpc.close().await;
        }
    }
}

#[derive(Clone)]
pub(super) enum Connection {
    Quic(RpcConnection),
    Local(Arc<dyn LocalAgent>),
}

impl Connection {
    pub(super) fn welcome(&self) -> &RpcWelcome {
        match self {
            Self::Quic(connection) => connection.welcome(),
            Self::Local(agent) => agent.welcome(),
        }
    }

    pub(super) fn remote(&self) -> SocketAddr {
        match self {
            Self::Quic(connection) => connection.remote(),
            Self::Local(agent) => agent.welcome().observed,
        }
    }

    /// Returns the id of the main log of an agent in this process.
    pub(super) fn local_log_id(&self) -> Option<[u8; 16]> {
        match self {
            Self::Quic(_) => None,
            Self::Local(agent) => agent.log_id(),
        }
    }

    pub(super) fn is_open(&self) -> bool {
        match self {
            Self::Quic(connection) => connection.close_reason().is_none(),
            Self::Local(agent) => !agent.is_stopped(),
        }
    }

    pub(super) async fn open(&self) -> Result<FrameStream, RpcError> {
        let (recv, send) = match self {
            Self::Quic(connection) => {
                let (recv, send) = connection.open().await?.split();
                (RecvHalf::Quic(recv), SendHalf::Quic(send))
            }
            Self::Local(agent) => {
                let ((send, requests), (responses, recv)) = (pipe(), pipe());
                agent.serve(requests, responses);
                (RecvHalf::Local(recv), SendHalf::Local(send))
            }
        };
        Ok(FrameStream { remote: self.remote(), recv, send })
    }

    pub(super) fn close(&self) {
        if let Self::Quic(connection) = self {
            connection.close();
        }
    }
}

/// A bidirectional stream of frames.
pub(super) struct FrameStream {
    pub(super) remote: SocketAddr,
    recv: RecvHalf,
    send: SendHalf,
}

impl FrameStream {
    pub(super) async fn recv(&mut self) -> Result<Option<Bytes>, RpcError> {
        self.recv.recv().await
    }

    pub(super) async fn send(&mut self, parts: Vec<Bytes>) -> Result<(), RpcError> {
        self.send.send(parts).await
    }

    pub(super) fn split(self) -> (RecvHalf, SendHalf) {
        (self.recv, self.send)
    }
}

#[expect(clippy::large_enum_variant, reason = "nearly all streams are the large variant")]
pub(super) enum RecvHalf {
    Quic(RpcRecv),
    Local(FrameReceiver),
}

impl RecvHalf {
    /// Waits for the next frame. Returns `None` at the end of the stream. Cancel safe.
    pub(super) async fn recv(&mut self) -> Result<Option<Bytes>, RpcError> {
        match self {
            Self::Quic(recv) => recv.recv().await,
            Self::Local(recv) => Ok(recv.recv().await),
        }
    }

    /// Returns the next frame if it is known to have arrived.
    pub(super) fn ready(&mut self) -> Option<Bytes> {
        match self {
            Self::Quic(recv) => recv.ready(),
            Self::Local(_) => None,
        }
    }
}

pub(super) enum SendHalf {
    Quic(RpcSend),
    Local(FrameSender),
}

impl SendHalf {
    /// Buffers a frame until the next flush.
    pub(super) fn queue(&mut self, parts: Vec<Bytes>) -> Result<(), RpcError> {
        match self {
            Self::Quic(send) => return send.queue(parts),
            Self::Local(send) => send.queue(parts),
        }
        Ok(())
    }

    pub(super) async fn flush(&mut self) -> Result<(), RpcError> {
        match self {
            Self::Quic(send) => send.flush().await,
            Self::Local(send) => send.flush().await,
        }
    }

    pub(super) async fn send(&mut self, parts: Vec<Bytes>) -> Result<(), RpcError> {
        self.queue(parts)?;
        self.flush().await
    }

    /// Finds out whether the agent has crashed. If so, the stream fails shortly after.
    pub(super) fn probe(&self) {
        if let Self::Quic(send) = self {
            send.probe();
        }
    }

    /// Pings the agent. The future returns `true` if nothing arrives from it within `limit`.
    pub(super) fn is_unreachable(&self, limit: Duration) -> Option<impl Future<Output = bool> + Send + use<>> {
        match self {
            Self::Quic(send) => Some(send.is_unreachable(limit)),
            Self::Local(_) => None,
        }
    }

    /// Flushes and ends the stream.
    pub(super) async fn finish(self) -> Result<(), RpcError> {
        match self {
            Self::Quic(mut send) => send.finish().await,
            Self::Local(mut send) => send.flush().await,
        }
    }
}

impl std::fmt::Debug for RecvHalf {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RecvHalf").finish_non_exhaustive()
    }
}

impl std::fmt::Debug for SendHalf {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SendHalf").finish_non_exhaustive()
    }
}
