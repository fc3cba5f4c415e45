//! The id of a query, and the response of a member's handlers.

use quorate_raft::NodeId;

/// The cluster-wide unique id of a query.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct QueryId {
    /// The id of the node that sent the query.
    pub node: NodeId,
    /// The boot id of the sending process.
    pub boot: u64,
    /// The sequence number of the query within that process.
    pub seq: u64,
}

/// A member's response to a query.
#[derive(Debug)]
pub enum QueryResponse {
    /// The handler's whole output, or `None` if no handler matches the query.
    Complete(Option<Vec<u8>>),
    /// The handler failed, or exceeded the output limit.
    Partial {
        /// The start of the handler's output.
        output: Vec<u8>,
        /// Why the handler failed.
        error: Option<String>,
        /// Whether the output was truncated.
        is_truncated: bool,
    },
}
