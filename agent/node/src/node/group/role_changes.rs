//! Translates an operator's promotion, demotion or drain into a single configuration change, or into none if that would
//! be unsafe.

use super::Group;
use quorate_raft::{Configuration, NodeId};
use std::collections::BTreeSet;

/// A proposed Raft configuration, with a description for operators.
#[derive(Debug)]
pub(crate) struct VoterChange {
    pub(crate) voters: BTreeSet<NodeId>,
    pub(crate) learners: BTreeSet<NodeId>,
    pub(crate) why: String,
}

impl Group<'_> {
    /// Returns the change that replaces a drained voter with a standby learner. Without a standby, the voter is demoted
    /// only if the number of voters is even, because the fault tolerance then stays the same.
    pub(crate) fn demote_drained(&self, node: NodeId) -> Option<VoterChange> {
        let is_even = self.status().configuration.voters.len().is_multiple_of(2);
        let why = format!("{} is drained", self.name_of(node));
        self.demote(node, is_even, &why)
    }

    /// Returns the change that demotes a voter that an operator has pinned as a learner.
    pub(crate) fn demote_pinned_learner(&self, node: NodeId, even: bool) -> Option<VoterChange> {
        let leaves_odd = self.status().configuration.voters.len().is_multiple_of(2);
        let why = format!("an operator has demoted {}", self.name_of(node));
        self.demote(node, leaves_odd || even, &why)
    }

    /// Returns the change that demotes `node` to learner. `allow_shrink` permits this even if no standby learner can
    /// replace it.
    fn demote(&self, node: NodeId, allow_shrink: bool, why: &str) -> Option<VoterChange> {
        let Configuration { mut voters, mut learners, .. } = self.status().configuration.clone();
        if !voters.remove(&node) {
            return None;
        }
        learners.insert(node);
        let why = match self.standby_for(node) {
            Some(standby) => {
                learners.remove(&standby);
                voters.insert(standby);
                format!("{why}: {} gets its vote", self.name_of(standby))
            }
            None if !allow_shrink || voters.is_empty() => return None,
            None => format!("{why}: the voters decrease from {} to {}", voters.len() + 1, voters.len()),
        };
        // The voter set may shrink, so a majority of the new voters must be responding right now. The usual health
        // check, a response within an election timeout, is not strict enough.
        let responsive = voters.iter().filter(|v| self.is_responsive(**v)).count();
        let is_safe = responsive > voters.len() / 2 && self.is_healthy_majority(&voters) && self.are_connected(&voters);
        is_safe.then_some(VoterChange { voters, learners, why })
    }

    /// Returns the change that promotes a learner that an operator has pinned as a voter.
    pub(crate) fn promote_pinned_voter(&self, node: NodeId, even: bool) -> Option<VoterChange> {
        let Configuration { mut voters, mut learners, .. } = self.status().configuration.clone();
        let is_eligible = self.may_vote(node) && self.is_present(node) && self.is_caught_up(node);
        if !learners.remove(&node) || !is_eligible {
            return None;
        }
        voters.insert(node);
        let fits = voters.len() <= self.host.options.voters_target && (even || voters.len() % 2 == 1);
        let why = format!("an operator has promoted {}", self.name_of(node));
        (fits && self.is_healthy_majority(&voters)).then_some(VoterChange { voters, learners, why })
    }
}
