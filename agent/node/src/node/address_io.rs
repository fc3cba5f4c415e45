//! The inputs that keep addresses current while the agent runs.

use quorate_raft::NodeId;
use std::net::{IpAddr, SocketAddr};

/// What the I/O layer has found out about the addresses of this agent, or of a connection.
#[derive(Debug)]
pub enum AddressInput {
    /// The addresses of this machine, without loopback and link-local ones. Sent after the start, and when they change.
    Machine {
        /// The addresses that may be advertised, the best first.
        stable: Vec<IpAddr>,
        /// The temporary and deprecated IPv6 addresses for which `stable` has an alternative.
        transient: Vec<IpAddr>,
    },
    /// The result of a successful periodic lookup of the host name that the agent is configured to advertise.
    Resolved(Vec<SocketAddr>),
    /// The addresses of the connection to a peer. Sent when the peer is up, and when that connection is replaced.
    Connection {
        /// The peer's node id.
        node: NodeId,
        /// The peer's boot id.
        boot: u64,
        /// The new value of [`Peer::addr`](super::Peer::addr).
        addr: SocketAddr,
        /// Whether `addr` is configured at the peer, instead of being that of the connection.
        is_configured: bool,
        /// The new value of [`Peer::observed`](super::Peer::observed).
        observed: Option<SocketAddr>,
    },
}
