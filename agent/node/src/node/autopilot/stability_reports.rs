//! Sends this agent's count of its own failures to its peers, and announces a graceful stop.
//!
//! An agent that has never failed sends nothing until it stops.

use crate::node::context::Context;
use crate::node::host::Host;
use crate::node::io::Class;
use crate::node::level::LEVEL_STABILITY_REPORTS;
use crate::node::message::{PeerMessage, StabilityReport};

#[derive(Debug, Default)]
pub(super) struct StabilityReporter {
    /// The current report, if there has ever been something to report.
    sent: Option<StabilityReport>,
}

impl StabilityReporter {
    pub(super) fn tick(&mut self, host: &Host, cx: &mut Context) {
        let flaps = host.liveness.own_flaps(cx.settings(host).flap_window());
        let report = StabilityReport { flaps, is_stopping: host.lifecycle.is_stopping };
        if report != self.sent.unwrap_or_default() {
            self.sent = Some(report);
            host.peers.up().for_each(|peer| self.send(host, cx, peer.node));
        }
    }

    pub(super) fn send(&self, host: &Host, cx: &mut Context, node: u64) {
        if let Some(report) = self.sent.filter(|_| host.supports(node) >= Some(LEVEL_STABILITY_REPORTS)) {
            cx.send(node, Class::Peer, PeerMessage::Stability(report));
        }
    }
}
