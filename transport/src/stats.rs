//! Statistics of an endpoint and its connections. Counters are cumulative and never reset; the other values describe
//! the current state.

use quorate_primitives::NodeId;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use crate::Code;
use crate::table::{Class, Link};

/// Statistics of an endpoint, for `status` and metrics.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Stats {
    /// The number of open QUIC connections of all kinds, including those still handshaking.
    pub connections: usize,
    /// The number of incoming TLS and application handshakes in progress.
    pub handshakes: usize,
    /// The number of sources (IPv4 addresses and IPv6 /64s) that handshake rate limiting currently tracks.
    pub places: usize,
    /// The total number of QUIC Retry packets sent for address validation.
    pub retries: u64,
    /// The total number of refused connections.
    pub refused: u64,
    /// The total number of refused connections for each close code.
    pub refused_by_code: BTreeMap<Code, u64>,
    /// The number of open client connections.
    pub guests: usize,
    /// The sum of the flow control windows of all client connections, in bytes per direction.
    pub guest_window_bytes: u64,
    /// The number of open client streams.
    pub guest_streams: usize,
    /// The number of open incoming connections from agents.
    pub agents: usize,
    /// The total size of the large agent frames that are being received or are waiting in the event queue.
    pub frame_bytes: usize,
    /// The total size of the large client frames that are being received.
    pub guest_frame_bytes: usize,
    /// The total number of datagrams dropped because the event queue was full.
    pub datagrams_dropped: u64,
    /// Statistics of each established agent connection.
    pub links: Vec<LinkStats>,
}

/// Statistics of one agent connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LinkStats {
    /// The peer's node id.
    pub node: NodeId,
    /// Whether this is a bulk connection (for large frames) rather than the main peer connection.
    pub bulk: bool,
    /// Whether the connection is outgoing.
    pub dialled: bool,
    /// The peer's UDP address.
    pub remote: SocketAddr,
    /// The current round-trip time estimate.
    pub rtt: Duration,
    /// Packets sent.
    pub sent_packets: u64,
    /// Packets lost.
    pub lost_packets: u64,
    /// UDP bytes sent.
    pub sent_bytes: u64,
    /// UDP bytes received.
    pub received_bytes: u64,
}

impl LinkStats {
    pub(crate) fn of(link: &Link) -> Self {
        let stats = link.conn.stats();
        Self {
            node: link.info.node,
            bulk: link.class == Class::Bulk,
            dialled: link.info.dialled,
            remote: link.info.remote,
            rtt: stats.path.rtt,
            sent_packets: stats.path.sent_packets,
            lost_packets: stats.path.lost_packets,
            sent_bytes: stats.udp_tx.bytes,
            received_bytes: stats.udp_rx.bytes,
        }
    }
}
