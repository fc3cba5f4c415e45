//! Peer addresses that are persisted across restarts, so that the agent can reconnect.
//!
//! They are only hints and never authenticate a peer.

use quorate_raft::NodeId;
use std::net::SocketAddr;

/// A peer and its last known address, persisted across restarts.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct KnownPeer {
    /// The peer's node id.
    pub node: NodeId,
    /// The peer's name.
    pub name: String,
    /// The peer's last known address.
    pub addr: SocketAddr,
    /// The peer's newest known boot epoch (start count), or zero if none was seen.
    #[serde(default)]
    pub epoch: u64,
    /// The random id of the peer's newest known boot, or zero if none was seen.
    #[serde(default)]
    pub boot: u64,
    /// Whether this agent had seen an existing log without joining it, at the time this record was saved. If so, the
    /// agent waits after a restart to be admitted to that log, and never bootstraps another.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub awaits_log: bool,
}
