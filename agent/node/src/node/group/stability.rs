//! Decides which members are flapping (repeatedly failing and recovering), and which are permanently dead.

use super::Group;
use crate::machine::settings::FLAPS_MAX;
use quorate_protocol::units::format_duration;
use quorate_raft::{NodeId, mutant};
use std::time::Duration;

/// How long a new leader observes before it declares any member dead, so that every agent has time to connect to it.
const NEW_LEADER_GRACE: Duration = Duration::from_secs(10);

impl Group<'_> {
    /// Returns how many times `node` failed and recovered within the configured flap window.
    pub(crate) fn flap_count(&self, node: NodeId) -> u32 {
        let window = self.settings(self.host).flap_window();
        let liveness = &self.host.liveness;
        if node == self.host.me {
            return liveness.own_flaps();
        }
        let peer = self.host.peers.get(node).filter(|_| !mutant!(UnstableLeadersTakeTurns));
        liveness.flaps(node, window).max(peer.map_or(0, |peer| liveness.report_of(peer).flaps.min(FLAPS_MAX)))
    }

    /// Returns whether `node` has failed and recovered so often that it has reached the configured limit, `flaps_max`.
    pub(crate) fn is_flapping(&self, node: NodeId) -> bool {
        self.flap_count(node) >= self.settings(self.host).flaps_max
    }

    /// Returns `None` if `node` has been dead for at least `dead_after`. Otherwise returns why the node does not count
    /// as dead. The reason is worded to follow "it", as in "is not gone".
    ///
    /// A member is dead if it is failed in gossip, not connected and silent in Raft. Both the leader and another member
    /// must observe this. Gossip may not know the member at all: the member may never have run, or all other members
    /// may have restarted since the failure. In that case, every responsive member must report the unknown member as
    /// unreachable.
    pub(crate) fn why_not_dead(&self, node: NodeId, dead_after: Duration) -> Option<String> {
        let Some(gone) = self.host.liveness.down_for(node) else { return Some("is not gone".into()) };
        if mutant!(ReplacedTooSoon) {
            return None;
        }
        if gone < dead_after {
            return Some(format!(
                "has been gone for {}, and is replaced after {}",
                format_duration(gone),
                format_duration(dead_after)
            ));
        }
        let others = |n: &&NodeId| **n != self.host.me && **n != node && self.host.liveness.down_for(**n).is_none();
        let members = self.raft.configuration().members();
        let (confirming, not_confirming): (Vec<NodeId>, Vec<NodeId>) =
            members.iter().filter(others).partition(|n| self.host.liveness.is_reported_down_by(node, **n));
        if confirming.is_empty() {
            return Some("is unreachable only for the leader".into());
        }
        if !not_confirming.is_empty() && self.host.members.member(node).is_none() {
            let name = self.name_of(not_confirming[0]);
            return Some(format!("is unknown to gossip, and {name} does not confirm that it is gone"));
        }
        self.is_new_leader(dead_after)
            .then(|| format!("has been watched by this leader for less than {}", format_duration(NEW_LEADER_GRACE)))
    }

    /// Returns whether this leader has found the agent `node` gone for `replace_after`. The caller needs a witness.
    pub(crate) fn seems_dead(&self, node: NodeId) -> bool {
        let dead_after = self.settings(self.host).replace_after();
        self.host.liveness.down_for(node).is_some_and(|gone| gone >= dead_after) && !self.is_new_leader(dead_after)
    }

    /// Returns whether `node` has been up for the stabilization time.
    pub(crate) fn is_stable(&self, node: NodeId) -> bool {
        let liveness = &self.host.liveness;
        let up_for = if node == self.host.me { liveness.clock() } else { liveness.stable_for(node) };
        up_for >= self.settings(self.host).stabilization(self.flap_count(node))
    }

    fn is_new_leader(&self, dead_after: Duration) -> bool {
        self.host.liveness.since(self.leading.watched_from) < NEW_LEADER_GRACE.min(dead_after)
    }
}
