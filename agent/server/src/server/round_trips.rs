//! Tells the node how long a round trip to each peer takes without queueing.
//!
//! The node's own measurements include syncs and the wait for the CPU. QUIC's minimum over a whole connection does not.

use quorate_node::node::Input;
use quorate_raft::NodeId;
use quorate_transport::Endpoint;
use std::collections::BTreeMap;
use std::time::Duration;

/// The minimum of an established connection rarely changes, so it is read only once in this many frames.
const FRAMES_PER_READING: u32 = 64;

/// The readings for the connected peers.
#[derive(Debug, Default)]
pub(super) struct RoundTrips(BTreeMap<NodeId, Reading>);

#[derive(Debug, Default)]
struct Reading {
    frames: u32,
    reported: Duration,
}

impl RoundTrips {
    /// Counts a frame from `node`. Returns an input if the round trip has changed.
    pub(super) fn on_frame(&mut self, endpoint: &Endpoint, node: NodeId) -> Option<Input> {
        let reading = self.0.entry(node).or_default();
        reading.frames = reading.frames.wrapping_add(1);
        if !reading.frames.is_power_of_two() && !reading.frames.is_multiple_of(FRAMES_PER_READING) {
            return None;
        }
        let min = endpoint.min_rtt(node)?;
        (std::mem::replace(&mut reading.reported, min) != min).then_some(Input::RoundTrip { node, min })
    }

    pub(super) fn forget(&mut self, node: NodeId) {
        self.0.remove(&node);
    }
}
