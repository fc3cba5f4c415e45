//! Computes the Raft configuration without one member, provided that the removal is safe.

use super::Group;
use quorate_raft::{Configuration, NodeId};
use std::collections::BTreeSet;

/// The voters and the learners of a configuration.
pub(crate) type Members = (BTreeSet<NodeId>, BTreeSet<NodeId>);

impl Group<'_> {
    /// Returns the Raft configuration without `node`, or `None` if the result would lack a healthy majority.
    ///
    /// If `node` is a voter and the number of voters is odd, a standby learner replaces `node` in the same change.
    /// Without a replacement, the group would tolerate one failure less. That is risky, because even a voter that has
    /// just responded may already be dead.
    ///
    /// If the number of voters is even, the removal does not reduce fault tolerance, and the autopilot adds a voter
    /// later. A sole voter is replaced by any learner that has caught up.
    pub(crate) fn without(&self, node: NodeId) -> Option<Members> {
        let Configuration { mut voters, mut learners, .. } = self.status().configuration.clone();
        learners.remove(&node);
        let is_odd = !voters.len().is_multiple_of(2);
        let was_voter = voters.remove(&node);
        if let Some(standby) = self.standby_for(node).filter(|standby| was_voter && is_odd && *standby != node) {
            learners.remove(&standby);
            voters.insert(standby);
        } else if was_voter && voters.is_empty() {
            // A learner that an operator has demoted is chosen only as a last resort. A drained learner is never
            // chosen.
            let is_eligible = |l: &NodeId| !self.state.registry.is_draining(*l) && self.is_caught_up(*l);
            let successor = learners.iter().copied().filter(is_eligible).max_by_key(|l| self.may_vote(*l))?;
            learners.remove(&successor);
            voters.insert(successor);
        }
        self.is_healthy_majority(&voters).then_some((voters, learners))
    }

    /// Returns the Raft configuration without `node`, like `without`, but promotes the successor that an operator
    /// named, if any. While that learner is alive but has not caught up, returns `None` so that the removal waits.
    pub(crate) fn without_or_replaced(&self, node: NodeId) -> Option<Members> {
        let Configuration { mut voters, mut learners, .. } = self.status().configuration.clone();
        let registry = &self.state.registry;
        let is_eligible = |h: &NodeId| {
            let is_wanted = !registry.has_departed(*h) && !registry.is_draining(*h);
            let is_present = self.host.members.member(*h).is_some_and(|m| m.state.is_present());
            learners.contains(h) && voters.contains(&node) && is_wanted && is_present
        };
        let Some(successor) = registry.heir_of(node).filter(is_eligible) else {
            return self.without(node);
        };
        voters.remove(&node);
        voters.insert(successor);
        learners.remove(&successor);
        (self.is_caught_up(successor) && self.is_healthy_majority(&voters)).then_some((voters, learners))
    }
}
