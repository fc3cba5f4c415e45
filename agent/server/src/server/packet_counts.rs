//! Reports to the node each second how many packets QUIC has sent to a peer, and how many it has found lost.

use quorate_node::node::Input;
use quorate_raft::{Mono, NodeId};
use quorate_transport::{Endpoint, LinkStats};
use std::collections::BTreeMap;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(1);
/// A link counts as saturated if it carries this many bytes in a second, and its packets wait in a queue for this long.
const SATURATED_BYTES_MIN: u64 = 16 << 10;
const SATURATED_DELAY_MIN: Duration = Duration::from_millis(50);

/// The last readings for the connected peers.
#[derive(Debug, Default)]
pub(super) struct PacketCounts(BTreeMap<NodeId, Reading>);

#[derive(Clone, Copy, Debug, Default)]
struct Reading {
    at: Mono,
    sent: u64,
    lost: u64,
    bytes: u64,
}

impl PacketCounts {
    /// Notes that `node` has sent something. Returns an input if one is due. An overloaded agent drops packets itself.
    pub(super) fn on_heard(
        &mut self,
        endpoint: &Endpoint,
        now: Mono,
        node: NodeId,
        is_overloaded: bool,
    ) -> Option<Input> {
        if self.0.get(&node).is_some_and(|last| now.since(last.at) < INTERVAL) {
            return None;
        }
        let [main, bulk] = endpoint.link_stats(node);
        let LinkStats { sent_packets: sent, lost_packets: lost, sent_bytes, rtt, .. } = main?;
        let bytes = sent_bytes + bulk.map_or(0, |bulk| bulk.sent_bytes);
        let last = self.0.insert(node, Reading { at: now, sent, lost, bytes })?;
        let is_queued = rtt >= endpoint.min_rtt(node)? + SATURATED_DELAY_MIN;
        let rate = bytes.saturating_sub(last.bytes) / now.since(last.at).as_secs().max(1);
        if is_overloaded || is_queued && rate >= SATURATED_BYTES_MIN {
            return None;
        }
        // The counters of a new connection begin at zero.
        Some(Input::Packets { node, sent: sent.checked_sub(last.sent)?, lost: lost.checked_sub(last.lost)? })
    }

    pub(super) fn forget(&mut self, node: NodeId) {
        self.0.remove(&node);
    }
}
