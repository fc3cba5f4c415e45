//! Lets tests write a node's id as a number.

use quorate_raft::NodeId;

pub(crate) fn node_id(number: u64) -> NodeId {
    NodeId::new(number).expect("no node has the id zero")
}
