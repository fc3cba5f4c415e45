//! The send queue of a frame stream. It is bounded in bytes, accepts frames without blocking, and is written in large
//! batches. Frames are queued completely or not at all.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard};

use bytes::{BufMut, Bytes, BytesMut};
use quinn::{SendStream, WriteError};
use tokio::sync::Notify;

use crate::SendError;
use crate::frame::HEADER_BYTES;
use crate::lock::lock;

/// Frame parts shorter than this are copied into a shared buffer. Longer parts are queued without copying.
pub(crate) const COPY_BYTES_MAX: usize = 2 * 1024;
/// Maximum number of bytes passed to quinn in one write. Limits how much data has left the queue but is still being
/// written.
const BATCH_BYTES: usize = 1024 * 1024;

#[derive(Debug, Default)]
struct OutboxState {
    chunks: VecDeque<Bytes>,
    /// Buffer for length prefixes and small frame parts. Its contents come after everything in `chunks`.
    small: BytesMut,
    /// The number of bytes that are queued but not yet written. The limit on these bytes also bounds the number of
    /// chunks, because consecutive small parts are merged into one chunk.
    bytes: usize,
    closed: bool,
}

/// A byte-bounded queue of frames waiting to be written to one stream.
#[derive(Debug)]
pub(crate) struct Outbox {
    state: Mutex<OutboxState>,
    data_available: Notify,
    written: Notify,
    bytes_max: usize,
    frame_bytes_max: usize,
}

impl Outbox {
    pub(crate) fn new(bytes_max: usize, frame_bytes_max: usize) -> Self {
        let state = Mutex::default();
        Self { state, data_available: Notify::new(), written: Notify::new(), bytes_max, frame_bytes_max }
    }

    fn state(&self) -> MutexGuard<'_, OutboxState> {
        lock(&self.state)
    }

    /// Queues the concatenation of `parts` as one frame. On error, nothing is queued.
    pub(crate) fn push(&self, parts: &[Bytes]) -> Result<(), SendError> {
        let length: usize = parts.iter().map(Bytes::len).sum();
        if length == 0 {
            return Err(SendError::Empty);
        }
        let header = match u32::try_from(length) {
            Ok(header) if length <= self.frame_bytes_max => header,
            _ => return Err(SendError::TooLarge { bytes: length, max: self.frame_bytes_max }),
        };
        let mut state = self.state();
        if state.closed {
            return Err(SendError::NotConnected);
        }
        let queued = state.bytes;
        // An empty queue accepts any valid frame, so that the queue limit never makes a frame unsendable.
        if queued + length + HEADER_BYTES > self.bytes_max && queued > 0 {
            return Err(SendError::Full { queued, max: self.bytes_max });
        }
        state.bytes += length + HEADER_BYTES;
        state.small.put_u32(header);
        for part in parts {
            if part.len() < COPY_BYTES_MAX {
                state.small.extend_from_slice(part);
            } else {
                state.flush_small();
                state.chunks.push_back(part.clone());
            }
        }
        drop(state);
        self.data_available.notify_one();
        Ok(())
    }

    /// Waits until all queued frames have been written, or the outbox is closed.
    pub(crate) async fn wait_empty(&self) {
        loop {
            let notified = self.written.notified();
            if let OutboxState { bytes: 0, .. } | OutboxState { closed: true, .. } = *self.state() {
                return;
            }
            notified.await;
        }
    }

    /// Closes the outbox and discards all queued frames.
    pub(crate) fn close(&self) {
        let mut state = self.state();
        state.closed = true;
        state.chunks.clear();
        state.small.clear();
        drop(state);
        self.data_available.notify_one();
        self.written.notify_waiters();
    }

    /// Writes queued frames to `stream` until the outbox is closed or the stream fails.
    pub(crate) async fn write_to(&self, stream: &mut SendStream) -> Result<(), WriteError> {
        let mut batch = Vec::new();
        loop {
            let notified = self.data_available.notified();
            let taken = match self.take_batch(&mut batch) {
                Some(0) => {
                    notified.await;
                    continue;
                }
                Some(taken) => taken,
                None => return Ok(()),
            };
            stream.write_all_chunks(&mut batch).await?;
            self.mark_written(taken);
        }
    }

    /// Moves queued chunks into `batch` until it holds about `BATCH_BYTES` or the queue is empty. Returns the number of
    /// bytes moved, or `None` if the outbox is closed.
    fn take_batch(&self, batch: &mut Vec<Bytes>) -> Option<usize> {
        batch.clear();
        let mut state = self.state();
        if state.closed {
            return None;
        }
        state.flush_small();
        let mut taken = 0;
        while taken < BATCH_BYTES {
            let Some(chunk) = state.chunks.pop_front() else { break };
            taken += chunk.len();
            batch.push(chunk);
        }
        Some(taken)
    }

    fn mark_written(&self, bytes: usize) {
        let mut state = self.state();
        assert!(state.bytes >= bytes, "more written than was queued");
        state.bytes -= bytes;
        drop(state);
        self.written.notify_waiters();
    }
}

impl OutboxState {
    /// Moves the buffered small parts to the chunk queue, to keep them ahead of later chunks.
    fn flush_small(&mut self) {
        if !self.small.is_empty() {
            let run = self.small.split().freeze();
            self.chunks.push_back(run);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn drain(outbox: &Outbox) -> Vec<u8> {
        let mut batch = Vec::new();
        let taken = outbox.take_batch(&mut batch).unwrap();
        outbox.mark_written(taken);
        batch.concat()
    }

    #[test]
    fn outbox_joins_parts_into_one_frame_in_order() {
        let outbox = Outbox::new(1 << 20, 1 << 20);
        let large = Bytes::from(vec![9; COPY_BYTES_MAX]);
        outbox.push(&[Bytes::from_static(b"ab"), large.clone(), Bytes::from_static(b"c")]).unwrap();
        outbox.push(&[Bytes::from_static(b"next")]).unwrap();
        let mut expected = u32::try_from(large.len() + 3).unwrap().to_be_bytes().to_vec();
        expected.extend_from_slice(b"ab");
        expected.extend_from_slice(&large);
        expected.extend_from_slice(b"c\0\0\0\x04next");
        assert_eq!(drain(&outbox), expected);
    }

    #[test]
    fn full_outbox_rejects_frames_until_drained() {
        let outbox = Outbox::new(100, 1_000);
        let frame = Bytes::from(vec![1; 46]);
        outbox.push(std::slice::from_ref(&frame)).unwrap();
        outbox.push(std::slice::from_ref(&frame)).unwrap();
        assert_eq!(outbox.push(&[Bytes::from_static(b"x")]), Err(SendError::Full { queued: 100, max: 100 }));
        assert_eq!(drain(&outbox).len(), 100);
        // A frame larger than the queue limit, but within the frame limit, is accepted while the queue is empty.
        outbox.push(&[Bytes::from(vec![1; 1_000])]).unwrap();
        assert_eq!(outbox.push(&[Bytes::from(vec![1; 1_001])]), Err(SendError::TooLarge { bytes: 1_001, max: 1_000 }));
        assert_eq!(outbox.push(&[Bytes::new()]), Err(SendError::Empty));
        outbox.close();
        assert_eq!(outbox.push(&[frame]), Err(SendError::NotConnected));
    }
}
