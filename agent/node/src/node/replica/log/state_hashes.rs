//! The state hashes that members report for their checkpoints, and the majority rules that apply to them.
//!
//! A snapshot that was copied from one member without the agreement of a majority is *unconfirmed*. It repeats any
//! error of its source, so its hash does not count as a vote. Otherwise, the source and its copy could outvote a
//! correct state.

use crate::node::state_message::StateHash;
use quorate_raft::{LogIndex, NodeId, mutant};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

/// The number of most recent checkpoints for which the members' state hashes are retained.
const MARKERS_MAX: usize = 16;
/// The minimum number of voters with which a majority can outvote one member.
const VOTERS_MIN: usize = 3;

/// The state hash that one member has reported for one checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Report {
    pub(super) hash: StateHash,
    pub(super) is_confirmed: bool,
}

/// The state hashes that all members, including this agent, have reported for the latest checkpoints, by log index.
#[derive(Debug, Default)]
pub(super) struct StateHashes(BTreeMap<LogIndex, Reports>);

#[derive(Debug, Default)]
pub(super) struct Reports(BTreeMap<NodeId, Report>);

impl StateHashes {
    pub(super) fn insert(&mut self, index: LogIndex, node: NodeId, report: Report) {
        self.0.entry(index).or_default().0.insert(node, report);
        while self.0.len() > MARKERS_MAX {
            self.0.pop_first();
        }
    }

    pub(super) fn at(&self, index: LogIndex) -> Option<&Reports> {
        self.0.get(&index)
    }

    /// Returns the reported state hashes for each checkpoint whose log index is in `range`, newest first.
    pub(super) fn within(&self, range: RangeInclusive<LogIndex>) -> impl Iterator<Item = (LogIndex, &Reports)> {
        self.0.iter().rev().filter(move |(index, _)| range.contains(index)).map(|(index, reports)| (*index, reports))
    }

    /// Returns the hashes that `node` reported, newest first.
    pub(super) fn of(&self, node: NodeId) -> impl Iterator<Item = (LogIndex, StateHash)> {
        self.0.iter().rev().filter_map(move |(index, reports)| Some((*index, reports.of(node)?)))
    }

    /// Returns whether two members other than `me` have reported different state hashes for the same checkpoint.
    pub(super) fn is_disputed(&self, me: NodeId) -> bool {
        self.0.values().any(|reports| reports.hashes_of_others(me).len() > 1)
    }
}

impl Reports {
    pub(super) fn of(&self, node: NodeId) -> Option<StateHash> {
        self.0.get(&node).map(|report| report.hash)
    }

    /// Returns the members that reported `hash`.
    pub(super) fn holders(&self, hash: StateHash) -> impl Iterator<Item = NodeId> {
        self.0.iter().filter(move |(_, report)| report.hash == hash).map(|(node, _)| *node)
    }

    pub(super) fn hashes_of_others(&self, me: NodeId) -> BTreeSet<StateHash> {
        self.0.iter().filter(|(node, _)| **node != me).map(|(_, report)| report.hash).collect()
    }

    /// Returns the state hash that a majority of `voters` has reported, if any. Unconfirmed reports and the report of
    /// `me` do not count.
    pub(super) fn majority(&self, me: NodeId, voters: &BTreeSet<NodeId>) -> Option<StateHash> {
        let votes = |hash: StateHash| {
            let reports = voters.iter().filter(|voter| **voter != me).filter_map(|voter| self.0.get(voter));
            reports.filter(|report| report.hash == hash && (report.is_confirmed || mutant!(CopiedStateVotes))).count()
        };
        self.hashes_of_others(me).into_iter().find(|hash| votes(*hash) > voters.len() / 2)
    }

    /// Returns whether `hash` is confirmed, which holds in two cases. Either a majority of the voters has reported the
    /// hash from a confirmed state, or every voter other than `me` has reported the hash. In the second case,
    /// unconfirmed snapshot copies count too, because there is no other state that they could wrongly outvote.
    pub(super) fn confirms(&self, hash: StateHash, me: NodeId, voters: &BTreeSet<NodeId>) -> bool {
        let mut others = voters.iter().filter(|voter| **voter != me);
        others.all(|voter| self.of(*voter) == Some(hash)) || self.majority(me, voters) == Some(hash)
    }

    /// Whether there are at least three voters and a majority of them has a different state than `me`.
    pub(super) fn outvotes(&self, me: NodeId, voters: &BTreeSet<NodeId>) -> bool {
        let (Some(own), Some(majority)) = (self.of(me), self.majority(me, voters)) else { return false };
        voters.len() >= VOTERS_MIN && own != majority
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id_for_tests::node_id;

    fn node(id: u64) -> NodeId {
        NodeId::new(id).unwrap()
    }

    fn reports(all: &[(u64, u128, bool)]) -> Reports {
        Reports(
            all.iter()
                .map(|&(node, hash, is_confirmed)| (node_id(node), Report { hash: hash.into(), is_confirmed }))
                .collect(),
        )
    }

    #[test]
    fn member_is_outvoted_only_by_confirmed_state_hashes() {
        let voters = [1, 2, 3].map(node).into();
        assert!(reports(&[(1, 7, true), (2, 8, true), (3, 8, true)]).outvotes(node(1), &voters));
        assert!(!reports(&[(1, 7, true), (2, 8, true), (3, 8, false)]).outvotes(node(1), &voters));
    }

    #[test]
    fn unconfirmed_hashes_count_only_when_all_other_voters_agree() {
        let voters = [1, 2, 3, 4, 5].map(node).into();
        let confirms = |all| reports(all).confirms(7.into(), node(1), &voters);
        assert!(confirms(&[(2, 7, true), (3, 7, true), (4, 7, true)]));
        assert!(!confirms(&[(2, 7, true), (3, 7, true), (4, 7, false)]));
        assert!(confirms(&[(2, 7, true), (3, 7, false), (4, 7, false), (5, 7, false)]));
    }
}
