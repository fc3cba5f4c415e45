//! The bootstrap entry: the first entry of a log, which stores all bootstrap decisions in one write.

use quorate_raft::{Configuration, NodeId};
use serde::{Deserialize, Serialize};

/// The payload of the first entry of a log: its id, initial members and limits.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bootstrap {
    /// The log's id.
    #[serde(with = "serde_bytes")]
    pub log_id: [u8; 16],
    /// The initial Raft configuration: a single member, or all members that bootstrapped the log together.
    pub configuration: Configuration,
    /// The registration of the initial member with the lowest node id.
    pub founder: Registration,
    /// The maximum size of a record value in this log, in bytes.
    pub record_bytes_max: u64,
    /// The registrations of the initial members other than `founder`, sorted by node id. Their `boot` field (the random
    /// id of a process start) is zero, because all initial members must write identical bytes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub others: Vec<Registration>,
}

impl Bootstrap {
    /// Returns the registrations of all initial members.
    pub fn founders(&self) -> impl Iterator<Item = &Registration> {
        std::iter::once(&self.founder).chain(&self.others)
    }
}

/// The binding of a member name to a node. A node is one data directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Registration {
    /// The node id, which identifies the data directory.
    pub node: NodeId,
    /// The member name from the node's certificate.
    pub name: String,
    /// The node's boot epoch, which counts how often the node was started. This is the epoch at registration, or the
    /// newest epoch that a leader has seen.
    pub epoch: u64,
    /// The random id that the node chose at start number `epoch`. Two different ids for the same epoch indicate a
    /// copied data directory.
    pub boot: u64,
}
