//! Buffers large frames while the separate bulk connection that will carry them is being dialled. The buffer has the
//! same limits as that connection's send queue.

use quorate_primitives::NodeId;
use std::collections::BTreeMap;

use bytes::Bytes;

use crate::frame::HEADER_BYTES;
use crate::{Limits, SendError};

/// Frames waiting for a bulk connection, by node id.
#[derive(Debug, Default)]
pub(crate) struct PendingBulkFrames(BTreeMap<NodeId, Queue>);

#[derive(Debug, Default)]
struct Queue {
    frames: Vec<Vec<Bytes>>,
    bytes: usize,
}

impl PendingBulkFrames {
    /// Returns whether any frames are pending for `node`.
    pub(crate) fn has_pending(&self, node: NodeId) -> bool {
        self.0.contains_key(&node)
    }

    /// Appends one frame to the queue for `node`.
    pub(crate) fn push(&mut self, node: NodeId, parts: &[Bytes], limits: &Limits) -> Result<(), SendError> {
        let (bytes, max) = (parts.iter().map(Bytes::len).sum::<usize>(), limits.bulk_frame_bytes_max);
        match bytes {
            0 => return Err(SendError::Empty),
            bytes if bytes > max => return Err(SendError::TooLarge { bytes, max }),
            _ => {}
        }
        let queue = self.0.entry(node).or_default();
        let (queued, max) = (queue.bytes, limits.bulk_queue_bytes_max);
        if queued > 0 && queued + bytes + HEADER_BYTES > max {
            return Err(SendError::Full { queued, max });
        }
        queue.bytes += bytes + HEADER_BYTES;
        queue.frames.push(parts.to_vec());
        Ok(())
    }

    /// Removes and returns all frames pending for `node`, in order.
    pub(crate) fn take(&mut self, node: NodeId) -> Vec<Vec<Bytes>> {
        self.0.remove(&node).unwrap_or_default().frames
    }
}
