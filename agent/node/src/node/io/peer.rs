//! The types that describe a connected agent and the traffic with it.

use crate::node::starts::Start;
use quorate_raft::NodeId;
use std::net::SocketAddr;

/// A connected agent, as identified by its authenticated Hello.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    /// The peer's node id.
    pub node: NodeId,
    /// The member name from the peer's certificate.
    pub name: String,
    /// The peer's boot epoch: how often it was started on its data directory.
    pub epoch: u64,
    /// The peer's boot id.
    pub boot: u64,
    /// The id of the log that the peer belongs to.
    pub log_id: Option<[u8; 16]>,
    /// The address at which the peer can be reached.
    pub addr: SocketAddr,
    /// The address of this agent as the peer observes it. `None` if both see only a proxy between them.
    pub observed: Option<SocketAddr>,
    /// The peer's software version.
    pub version: String,
    /// Whether the peer is configured to bootstrap a log unless it finds an existing one.
    pub founder: bool,
    /// The highest feature level (cluster-wide format version) that the peer supports.
    pub supports: u32,
    /// Whether the peer was ever started with `--expect`. Such a peer understands the protocol by which several agents
    /// bootstrap a log together.
    pub expects: bool,
}

impl Peer {
    pub(crate) fn start(&self) -> Start {
        (self.epoch, self.boot).into()
    }
}

/// The kind of protocol violation that a peer committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Offence {
    /// The peer claimed a node id other than the one that its connection authenticates.
    Identity,
    /// The peer sent bytes or a message that a correct peer never produces.
    Malformed,
}

/// The traffic class of a message, which selects the connection that carries it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Class {
    /// Latency-sensitive traffic: heartbeats and new entries.
    Peer,
    /// Large messages that can tolerate delay: catch-up from disk and forwarded batches.
    Bulk,
}

impl Class {
    /// Returns the class for a message of this size that is sent to many agents. A small one cannot delay heartbeats, and
    /// is not worth the handshake of a bulk connection.
    pub(crate) fn for_size(bytes: usize) -> Self {
        if bytes <= 16 << 10 { Self::Peer } else { Self::Bulk }
    }
}
