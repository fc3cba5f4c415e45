//! The actions that the autopilot can take in one tick.

use crate::machine::registry::Command;
use crate::node::group::VoterChange;
use quorate_raft::NodeId;
use std::collections::BTreeSet;

/// A single change proposed by the autopilot, with a reason that is shown to operators.
#[derive(Debug)]
pub(crate) enum Step {
    /// A command that changes the replicated member registry, and the reason for it.
    Registry(Command, String),
    /// A change of the Raft configuration.
    Change { voters: BTreeSet<NodeId>, learners: BTreeSet<NodeId>, why: String },
}

impl Step {
    pub(super) fn why(&self) -> &str {
        match self {
            Self::Registry(_, why) | Self::Change { why, .. } => why,
        }
    }

    /// Returns a change that promotes `standbys` to voters and demotes `victims` to learners.
    pub(super) fn swap(
        (voters, learners): (&BTreeSet<NodeId>, &BTreeSet<NodeId>),
        victims: &BTreeSet<NodeId>,
        standbys: &BTreeSet<NodeId>,
        why: String,
    ) -> Self {
        let voters = voters.difference(victims).chain(standbys).copied().collect();
        let learners = learners.difference(standbys).chain(victims).copied().collect();
        Self::Change { voters, learners, why }
    }
}

impl From<VoterChange> for Step {
    fn from(VoterChange { voters, learners, why }: VoterChange) -> Self {
        Self::Change { voters, learners, why }
    }
}
