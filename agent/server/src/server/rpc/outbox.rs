//! Sends the frames of one tail or relayed stream, within the budget for unsent frames.
//!
//! A client may be unable to read some of its streams before it has read another. A stream that is not read must
//! therefore not keep memory for which others wait, and is ended. A tail's client then resumes it at its position.

use super::backlog::{Backlog, Quota};
use super::sink::{Closed, RESPONSE_SEND_TIMEOUT, ResponseSink};
use bytes::Bytes;
use quorate_certs::Principal;
use quorate_protocol::wire::rpc::Response;
use std::time::Duration;
use tokio::time::timeout;

/// A frame up to this size is not counted, so that it never waits. The limit on streams bounds such frames.
const UNCOUNTED_BYTES_MAX: usize = 4 << 10;
/// How long a tail may keep memory for which others wait, without sending a byte.
const TAIL_STALL_TIMEOUT: Duration = Duration::from_secs(1);

/// A stream's sink, and the memory that is reserved for its next frame.
pub(super) struct Outbox<'a, S> {
    pub(super) sink: &'a mut S,
    quota: Quota,
    reserved: usize,
    stall_timeout: Duration,
}

impl<'a, S: ResponseSink> Outbox<'a, S> {
    pub(super) fn for_tail(sink: &'a mut S, backlog: &Backlog, client: &Principal) -> Self {
        Self { sink, quota: backlog.frame_quota(client), reserved: 0, stall_timeout: TAIL_STALL_TIMEOUT }
    }

    /// Creates the outbox of a relayed stream of requests. Its client cannot resume it, and it must not wait for tails.
    pub(super) fn for_responses(sink: &'a mut S, backlog: &Backlog, client: &Principal) -> Self {
        Self { sink, quota: backlog.excess_quota(client), reserved: 0, stall_timeout: RESPONSE_SEND_TIMEOUT }
    }

    /// Changes the reservation to what a frame of `bytes` needs, unless that would have to wait.
    #[must_use]
    pub(super) fn try_reserve(&mut self, bytes: usize) -> bool {
        let needed = if bytes > UNCOUNTED_BYTES_MAX { bytes } else { 0 };
        if needed > self.reserved && !self.quota.try_reserve(needed - self.reserved) {
            return false;
        }
        if needed < self.reserved {
            self.quota.release(self.reserved - needed);
        }
        self.reserved = needed;
        true
    }

    /// Reserves at least `bytes`. Streams that have to wait are served in order.
    pub(super) async fn reserve(&mut self, bytes: usize) -> Result<(), Closed> {
        if bytes > self.reserved && !self.try_reserve(bytes) {
            self.release();
            self.reserved = tokio::select! {
                reserved = Box::pin(self.quota.acquire(bytes)) => reserved,
                () = self.sink.closed() => return Err(Closed),
            };
        }
        Ok(())
    }

    pub(super) fn release(&mut self) {
        if self.reserved > 0 {
            self.quota.release(std::mem::take(&mut self.reserved));
        }
    }

    /// Sends a response whose memory is reserved.
    pub(super) async fn send(&mut self, id: u64, response: Response) -> Result<(), Closed> {
        self.sink.queue(id, response)?;
        self.flush().await
    }

    /// Reserves the memory for `frames`, which another agent has encoded, and sends them.
    pub(super) async fn forward(&mut self, frames: Vec<Bytes>) -> Result<(), Closed> {
        self.reserve(frames.iter().map(Bytes::len).sum()).await?;
        frames.into_iter().try_for_each(|frame| self.sink.queue_encoded(frame))?;
        self.flush().await
    }

    /// Writes the queued frames, and releases their memory.
    async fn flush(&mut self) -> Result<(), Closed> {
        if self.reserved == 0 {
            return self.sink.flush().await;
        }
        let flushed = Box::pin(self.flush_unless_stalled()).await;
        self.release();
        flushed
    }

    async fn flush_unless_stalled(&mut self) -> Result<(), Closed> {
        loop {
            let unsent = self.sink.unsent_bytes();
            if let Ok(flushed) = timeout(self.stall_timeout, self.sink.flush_and_free()).await {
                return flushed;
            }
            if self.sink.unsent_bytes() == unsent && self.quota.is_exhausted() {
                self.sink.truncate();
                return Err(Closed);
            }
        }
    }
}
