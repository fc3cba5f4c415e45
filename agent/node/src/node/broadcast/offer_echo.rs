//! Answers the comparisons of offers that agents of 0.1.5 start.
//!
//! Besides registrations, 0.1.5 replicates a second map of offers. After its start it counts as synchronized, and serves
//! its Consul port, only once each peer has reported which offers it has. This agent has none, and reports the sender's
//! own versions, so that the sender neither awaits nor resends any.

use super::disseminator::send_message;
use crate::node::broadcast_message::BroadcastMessage;
use crate::node::context::Context;
use crate::node::host::Host;
use quorate_raft::NodeId;

/// Sends `echo` to the peer `node` if that runs 0.1.5.
pub(super) fn send(host: &Host, cx: &mut Context, node: NodeId, echo: BroadcastMessage) {
    // An echo can reach the upgraded successor of the process that caused it. The two would echo each other forever.
    if host.peers.get(node).is_some_and(|peer| peer.version == "0.1.5") {
        send_message(cx, node, echo);
    }
}
