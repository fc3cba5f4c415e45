//! A connection to an agent in the same process. Its streams are channels that carry the frames of `wire`.

use bytes::Bytes;
use quorate_certs::AgentName;
use quorate_transport::rpc::{RpcError, RpcWelcome};
use std::collections::VecDeque;
use tokio::sync::mpsc;

/// An agent in this process, as one authenticated caller sees it.
pub trait LocalAgent: Send + Sync {
    /// Returns what the agent would send in a handshake.
    fn welcome(&self) -> &RpcWelcome;

    /// Returns the caller's team.
    fn team(&self) -> Option<AgentName>;

    /// Returns the id of the main log. It changes if an agent without a copy moves to a restored log.
    fn log_id(&self) -> Option<[u8; 16]>;

    /// Returns whether the agent is stopping or has stopped.
    fn is_stopped(&self) -> bool;

    /// Starts serving one stream in the background.
    fn serve(&self, requests: FrameReceiver, responses: FrameSender);
}

/// Creates one direction of a stream. It buffers the frames of one flush.
pub(super) fn pipe() -> (FrameSender, FrameReceiver) {
    let (channel, batches) = mpsc::channel(1);
    (FrameSender { channel: Some(channel), queued: Vec::new() }, FrameReceiver { batches, frames: VecDeque::new() })
}

/// The sending end of one direction of a stream. A client sends requests through it, and an agent responses.
pub struct FrameSender {
    /// `None` once the stream has ended.
    channel: Option<mpsc::Sender<Vec<Bytes>>>,
    queued: Vec<Bytes>,
}

impl FrameSender {
    /// Buffers the frame that consists of `parts` until the next flush.
    pub fn queue(&mut self, mut parts: Vec<Bytes>) {
        self.queued.push(if parts.len() == 1 { parts.swap_remove(0) } else { parts.concat().into() });
    }

    /// Sends the buffered frames once the receiver has taken the previous ones.
    ///
    /// # Cancel safety
    /// Cancel safe: the frames stay in the buffer.
    pub async fn flush(&mut self) -> Result<(), RpcError> {
        if !self.queued.is_empty() {
            let permit = self.channel.as_ref().ok_or(RpcError::Closed)?.reserve().await;
            permit.map_err(|_| RpcError::Closed)?.send(std::mem::take(&mut self.queued));
        }
        Ok(())
    }

    /// Waits until the receiver has taken the frames of the last flush.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn received(&self) -> Result<(), RpcError> {
        self.channel.as_ref().ok_or(RpcError::Closed)?.reserve().await.map(drop).map_err(|_| RpcError::Closed)
    }

    /// Ends the stream, and discards the frames that were not flushed.
    pub fn close(&mut self) {
        (self.channel, self.queued) = (None, Vec::new());
    }

    /// Resolves when the receiver is gone.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn closed(&self) {
        if let Some(channel) = &self.channel {
            channel.closed().await;
        }
    }
}

/// The receiving end for the frames of a [`FrameSender`].
pub struct FrameReceiver {
    batches: mpsc::Receiver<Vec<Bytes>>,
    frames: VecDeque<Bytes>,
}

impl FrameReceiver {
    /// Waits for the next frame. Returns `None` at the end of the stream.
    ///
    /// # Cancel safety
    /// Cancel safe: no frame is lost.
    pub async fn recv(&mut self) -> Option<Bytes> {
        if self.frames.is_empty() {
            self.frames = self.batches.recv().await?.into();
        }
        self.frames.pop_front()
    }

    /// Returns the next frame if it has already arrived.
    pub fn ready(&mut self) -> Option<Bytes> {
        if self.frames.is_empty() {
            self.frames = self.batches.try_recv().ok()?.into();
        }
        self.frames.pop_front()
    }
}
