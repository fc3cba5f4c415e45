//! Sends each peer this agent's counts of their failures, and announces a graceful stop.
//!
//! Nothing is sent while neither of the two has failed.

use crate::node::context::Context;
use crate::node::host::Host;
use crate::node::io::Class;
use crate::node::message::{PeerMessage, StabilityReport};
use quorate_raft::NodeId;
use std::collections::BTreeMap;

#[derive(Debug, Default)]
pub(super) struct StabilityReporter {
    /// The last report to each member that has had one. It is `None` if the member may have missed it.
    sent: BTreeMap<NodeId, Option<StabilityReport>>,
}

impl StabilityReporter {
    pub(super) fn tick(&mut self, host: &Host, cx: &mut Context) {
        self.sent.retain(|node, _| host.peers.is_up(*node) || host.members.state_of(*node).is_some());
        let window = cx.settings(host).flap_window();
        for peer in host.peers.up() {
            let report = StabilityReport {
                flaps: host.liveness.own_flaps(),
                observed_flaps: host.liveness.flaps(peer.node, window),
                is_stopping: host.lifecycle.is_stopping,
            };
            let is_known = match self.sent.get(&peer.node) {
                Some(sent) => *sent == Some(report),
                None => report == StabilityReport::default(),
            };
            if !is_known {
                self.sent.insert(peer.node, Some(report));
                cx.send(peer.node, Class::Peer, PeerMessage::Stability(report));
            }
        }
    }

    pub(super) fn repeat_to(&mut self, node: NodeId) {
        self.sent.entry(node).and_modify(|sent| *sent = None);
    }
}
