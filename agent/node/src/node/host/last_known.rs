//! The names and addresses that other agents had before this agent started. They are used only in reports.
//!
//! They are unverified. Gossip, live connections and the applied log take precedence.

use crate::node::boots::registrations;
use crate::node::options::Boot;
use quorate_raft::NodeId;
use std::collections::BTreeMap;
use std::net::SocketAddr;

/// The last known name and address of each node. After a power failure, a restarted agent has applied no log entries
/// and has no peers, but must still report which other agents the operator should start.
#[derive(Debug, Default)]
pub(crate) struct LastKnown(BTreeMap<NodeId, (String, Option<SocketAddr>)>);

impl LastKnown {
    /// Builds the table from the registrations in the log, committed or not, and from the saved peer addresses.
    pub(crate) fn of(boot: &Boot) -> Self {
        let in_log = boot.control.iter().flat_map(|entry| registrations(entry).0).map(|r| (r.node, (r.name, None)));
        let remembered = boot.known.iter().map(|known| (known.node, (known.name.clone(), Some(known.addr))));
        Self(in_log.chain(remembered).collect())
    }

    /// Returns the peers whose addresses this agent has saved.
    pub(crate) fn peers(&self) -> impl Iterator<Item = NodeId> {
        self.0.iter().filter(|(_, (_, addr))| addr.is_some()).map(|(node, _)| *node)
    }

    pub(crate) fn name(&self, node: NodeId) -> Option<&str> {
        self.0.get(&node).map(|(name, _)| name.as_str()).filter(|name| !name.is_empty())
    }

    pub(crate) fn addr(&self, node: NodeId) -> Option<SocketAddr> {
        self.0.get(&node).and_then(|(_, addr)| *addr)
    }
}
