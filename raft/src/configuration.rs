//! Raft configurations: the voters, the learners and the legal changes between them (§4).
//!
//! A configuration contains no addresses. Those are soft state that gossip provides.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

use crate::{LogIndex, NodeId, mutant};

/// The members of a Raft group: voters, learners and, during joint consensus, the outgoing voters (§4.3).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Configuration {
    /// The voters. In a joint configuration, these are the incoming voters.
    pub voters: BTreeSet<NodeId>,
    /// The outgoing voters of a joint configuration. Empty otherwise.
    pub outgoing: BTreeSet<NodeId>,
    /// Nodes that receive the log but do not vote. In a joint configuration, a voter that is being demoted is listed
    /// both here and in `outgoing`, and votes until the joint phase ends.
    pub learners: BTreeSet<NodeId>,
}

impl Configuration {
    /// Returns the bootstrap configuration, with `node` as the only voter.
    #[must_use]
    pub fn sole(node: NodeId) -> Self {
        Self { voters: BTreeSet::from([node]), ..Self::default() }
    }

    /// Returns whether `node` is a voter, incoming or outgoing.
    #[must_use]
    pub fn is_voter(&self, node: NodeId) -> bool {
        self.voters.contains(&node) || self.outgoing.contains(&node)
    }

    /// Returns whether `node` is a voter or a learner.
    #[must_use]
    pub fn is_member(&self, node: NodeId) -> bool {
        self.is_voter(node) || self.learners.contains(&node)
    }

    /// Returns whether this is a joint configuration.
    #[must_use]
    pub fn is_joint(&self) -> bool {
        !self.outgoing.is_empty()
    }

    /// Returns all voters and learners in ascending order, without duplicates.
    #[must_use]
    pub fn members(&self) -> BTreeSet<NodeId> {
        self.voters.iter().chain(&self.outgoing).chain(&self.learners).copied().collect()
    }

    /// Returns whether there is at least one voter, and no voter is also a learner.
    #[must_use]
    pub fn is_legal(&self) -> bool {
        !self.voters.is_empty() && self.voters.is_disjoint(&self.learners)
    }

    /// Returns the next configuration on the way to `voters` and `learners`: a joint one if the voters change,
    /// otherwise the final one. Returns `None` if the target is illegal or if `self` is already joint.
    pub(crate) fn step_toward(&self, voters: BTreeSet<NodeId>, learners: BTreeSet<NodeId>) -> Option<Self> {
        let outgoing = if voters == self.voters { BTreeSet::new() } else { self.voters.clone() };
        let next = Self { voters, outgoing, learners };
        (next.is_legal() && !self.is_joint()).then_some(next)
    }

    /// Returns the sequence of legal configurations that leaves `node` as the only member. Recovery after a permanent
    /// loss of the quorum writes these configurations to the log without consensus.
    #[must_use]
    pub fn steps_to_sole(&self, node: NodeId) -> Vec<Self> {
        let mut steps = Vec::new();
        let mut current = self.clone();
        while current != Self::sole(node) {
            let alone = || current.step_toward(BTreeSet::from([node]), BTreeSet::new());
            let next = if current.is_joint() { Some(current.leave_joint()) } else { alone() };
            // A single voter is always a legal target, so `next` is never `None`.
            let Some(next) = next else { break };
            steps.push(next.clone());
            current = next;
        }
        steps
    }

    /// Returns whether `next` may directly follow this configuration (§4.3). A legal step enters the joint phase,
    /// leaves it, or changes only learners. The first configuration of a log may be any that is not joint.
    pub(crate) fn may_precede(&self, next: &Self) -> bool {
        if self.voters.is_empty() {
            return !next.is_joint();
        }
        if self.is_joint() {
            *next == self.leave_joint()
        } else {
            self.step_toward(next.voters.clone(), next.learners.clone()).as_ref() == Some(next)
        }
    }

    /// Returns the voters and learners from before the joint phase, or a copy of `self` if it is not joint.
    pub(crate) fn before_joint(&self) -> Self {
        if !self.is_joint() {
            return self.clone();
        }
        let learners = self.members().difference(&self.outgoing).copied().collect();
        Self { voters: self.outgoing.clone(), outgoing: BTreeSet::new(), learners }
    }

    /// Returns the final configuration that follows this joint configuration (§4.3).
    pub(crate) fn leave_joint(&self) -> Self {
        Self { voters: self.voters.clone(), outgoing: BTreeSet::new(), learners: self.learners.clone() }
    }
}

/// A configuration and the index of the log entry that contains it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ConfigurationEntry {
    pub(crate) index: LogIndex,
    pub(crate) configuration: Configuration,
    /// For each member, the index of the entry that most recently added it to the group. Responses echo this index. If
    /// a node is removed and added again, the leader can thus ignore its responses from before the removal.
    pub(crate) admitted: BTreeMap<NodeId, LogIndex>,
}

/// The last committed configuration and all later ones. A log truncation reverts to the preceding configuration (§4.1).
#[derive(Clone, Debug)]
pub(crate) struct ConfigurationHistory {
    retained: Vec<ConfigurationEntry>,
    /// Number of times the active configuration has changed.
    changes: u64,
}

impl ConfigurationHistory {
    pub(crate) fn new() -> Self {
        let empty = ConfigurationEntry {
            index: LogIndex::ZERO,
            configuration: Configuration::default(),
            admitted: BTreeMap::new(),
        };
        Self { retained: alloc::vec![empty], changes: 0 }
    }

    pub(crate) fn current(&self) -> &ConfigurationEntry {
        if mutant!(ConfigurationWhenCommitted) {
            return &self.retained[0];
        }
        // `retained` is never empty: it starts with one element, and neither `revert` nor `forget_before` removes the
        // only one left.
        &self.retained[self.retained.len() - 1]
    }

    /// Returns the configuration that was active just before `index`, and its log index, if it is still retained.
    pub(crate) fn before(&self, index: LogIndex) -> Option<(LogIndex, &Configuration)> {
        self.retained.iter().rev().find(|c| c.index < index).map(|c| (c.index, &c.configuration))
    }

    /// Adds a configuration, which becomes active as soon as it is appended (§4.1).
    pub(crate) fn append(&mut self, index: LogIndex, configuration: Configuration) {
        let before = &self.current().admitted;
        let admitted = configuration
            .members()
            .into_iter()
            .map(|member| (member, before.get(&member).copied().unwrap_or(index)))
            .collect();
        self.changes += 1;
        self.retained.push(ConfigurationEntry { index, configuration, admitted });
    }

    /// Inserts a configuration from a repaired entry in the middle of the log.
    ///
    /// Each later configuration records the index at which each member was added, and those indexes are recomputed. A
    /// leader uses them to recognize stale responses. Changing them is safe, because this node does not lead while the
    /// entry is unreadable, so it has not used the old indexes.
    pub(crate) fn insert_repaired(&mut self, index: LogIndex, configuration: Configuration) {
        let is_old = self.retained[0].index >= index;
        if is_old || self.retained.iter().any(|c| c.index == index) {
            return;
        }
        let at = self.retained.partition_point(|c| c.index < index);
        let later = self.retained.split_off(at);
        self.append(index, configuration);
        for ConfigurationEntry { index, configuration, .. } in later {
            self.append(index, configuration);
        }
    }

    /// Returns whether `node` may start an election. A voter may. So may a voter of the previous configuration, if the
    /// latest configuration is uncommitted.
    ///
    /// The second case covers a leader that appended its own removal and was partitioned before it replicated that
    /// entry. That node must stay electable: it may have the longest log, and its vote is needed until the entry is
    /// committed (§4.2.2).
    pub(crate) fn may_campaign(&self, node: NodeId, committed: LogIndex) -> bool {
        let is_uncommitted = self.current().index > committed;
        let before = self.retained.len().checked_sub(2).filter(|_| is_uncommitted).map(|at| &self.retained[at]);
        self.current().configuration.is_voter(node) || before.is_some_and(|before| before.configuration.is_voter(node))
    }

    /// Removes the configurations at index `from` and later.
    pub(crate) fn revert(&mut self, from: LogIndex) {
        while self.retained.len() > 1 && self.current().index >= from {
            self.retained.pop();
            self.changes += 1;
        }
    }

    /// Discards all configurations older than the newest one at or before `committed`.
    pub(crate) fn forget_before(&mut self, committed: LogIndex) {
        let newest = self.retained.iter().rposition(|c| c.index <= committed).unwrap_or(0);
        self.retained.drain(..newest);
    }

    /// Returns the index of the first non-joint configuration after `index`.
    pub(crate) fn first_final_after(&self, index: LogIndex) -> Option<LogIndex> {
        self.retained.iter().find(|c| c.index > index && !c.configuration.is_joint()).map(|c| c.index)
    }

    /// Returns the number of times the active configuration has changed.
    pub(crate) fn changes(&self) -> u64 {
        self.changes
    }

    /// Returns the log indexes of the retained configurations in ascending order.
    pub(crate) fn indexes(&self) -> impl Iterator<Item = LogIndex> + '_ {
        self.retained.iter().map(|c| c.index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn node(n: u64) -> NodeId {
        NodeId::new(n).expect("not zero")
    }

    fn nodes() -> impl Strategy<Value = BTreeSet<NodeId>> {
        proptest::collection::btree_set((1u64..=7).prop_map(node), 0..=5)
    }

    #[test]
    fn repaired_configuration_is_ignored_if_known_or_forgotten() {
        let mut history = ConfigurationHistory::new();
        history.append(LogIndex(3), Configuration::sole(node(1)));
        history.append(LogIndex(6), Configuration::sole(node(2)));
        history.forget_before(LogIndex(3));
        let retained = history.retained.clone();
        for index in [2, 3, 6] {
            history.insert_repaired(LogIndex(index), Configuration::sole(node(3)));
            assert_eq!(history.retained, retained, "index {index}");
        }
    }

    proptest! {
        /// During a change, neither the old voters nor the new voters can form a quorum that is disjoint from a joint
        /// quorum (§4.3).
        #[test]
        fn joint_quorum_overlaps_old_and_new_quorums(old in nodes(), voters in nodes(), learners in nodes(), yes in nodes()) {
            let old = Configuration { voters: old, ..Configuration::default() };
            prop_assume!(old.is_legal());
            match old.step_toward(voters.clone(), learners.clone()) {
                None => prop_assert!(voters.is_empty() || !voters.is_disjoint(&learners)),
                Some(step) if step.is_joint() => {
                    let (yes, no) = (|n| yes.contains(&n), |n| !yes.contains(&n));
                    let decided = |c: &Configuration, by: &dyn Fn(NodeId) -> bool| c.quorum_value(by) == Some(true);
                    prop_assert!(!(decided(&step, &yes) && decided(&old, &no)));
                    prop_assert!(!(decided(&step, &yes) && decided(&step.leave_joint(), &no)));
                    prop_assert_eq!(step.leave_joint().voters, voters);
                    prop_assert!(step.step_toward(old.voters.clone(), BTreeSet::new()).is_none());
                }
                Some(step) => prop_assert_eq!(step.voters, old.voters),
            }
        }
    }

    proptest! {
        #[test]
        fn any_configuration_shrinks_to_single_voter_in_legal_steps(voters in nodes(), outgoing in nodes(), learners in nodes(), me in 1u64..=8) {
            let from = Configuration { learners: learners.difference(&voters).copied().collect(), voters, outgoing };
            prop_assume!(from.is_legal());
            let steps = from.steps_to_sole(node(me));
            let mut before = &from;
            for step in &steps {
                prop_assert!(step.is_legal() && before.may_precede(step));
                before = step;
            }
            prop_assert_eq!(before, &Configuration::sole(node(me)));
        }
    }

    #[test]
    fn readded_member_gets_new_admission_index() {
        let mut all = ConfigurationHistory::new();
        let (one, two) = (node(1), node(2));
        let both = Configuration { voters: [one].into(), learners: [two].into(), ..Configuration::default() };
        all.append(LogIndex(1), Configuration::sole(one));
        all.append(LogIndex(2), both.clone());
        all.append(LogIndex(3), Configuration::sole(one));
        all.append(LogIndex(4), both.clone());
        all.append(LogIndex(5), both);
        assert_eq!(all.current().admitted[&one], LogIndex(1));
        assert_eq!(all.current().admitted[&two], LogIndex(4));
        all.revert(LogIndex(3));
        assert_eq!(all.current().admitted[&two], LogIndex(2));
    }

    /// Returns a history with voters {1, 2, 3} at index 1, a joint configuration at 4, and voters {2, 3} at 5 and 9.
    fn history() -> ConfigurationHistory {
        let (three, two) = ([node(1), node(2), node(3)].into(), BTreeSet::from([node(2), node(3)]));
        let three = Configuration { voters: three, ..Configuration::default() };
        let joint = three.step_toward(two, BTreeSet::new()).expect("legal");
        let mut all = ConfigurationHistory::new();
        all.append(LogIndex(1), three);
        all.append(LogIndex(4), joint.clone());
        all.append(LogIndex(5), joint.leave_joint());
        all.append(LogIndex(9), joint.leave_joint());
        all
    }

    #[test]
    fn configuration_before_index_comes_from_earlier_entry() {
        let all = history();
        let size = |index| all.before(LogIndex(index)).map(|(_, c)| (c.voters.len(), c.is_joint()));
        assert_eq!([size(1), size(2), size(4)], [Some((0, false)), Some((3, false)), Some((3, false))]);
        assert_eq!([size(5), size(6), size(99)], [Some((2, true)), Some((2, false)), Some((2, false))]);
        assert_eq!(all.before(LogIndex::ZERO), None);
    }

    #[test]
    fn next_final_configuration_lookup_skips_joint_ones() {
        let all = history();
        let first = |index| all.first_final_after(LogIndex(index)).map(|index| index.0);
        assert_eq!([first(0), first(1), first(4), first(5), first(9)], [Some(1), Some(5), Some(5), Some(9), None]);
    }

    /// The last committed configuration and all later ones are retained.
    #[test]
    fn history_retains_last_committed_and_later_configurations() {
        for (committed, retained) in
            [(0, &[0, 1, 4, 5, 9][..]), (3, &[1, 4, 5, 9]), (4, &[4, 5, 9]), (8, &[5, 9]), (99, &[9])]
        {
            let mut all = history();
            all.forget_before(LogIndex(committed));
            assert_eq!(all.indexes().map(|index| index.0).collect::<Vec<_>>(), retained);
        }
    }

    /// Reverting a configuration after a log truncation counts as a configuration change. The oldest retained
    /// configuration is never reverted.
    #[test]
    fn revert_counts_as_change_and_keeps_oldest_configuration() {
        let mut all = history();
        assert_eq!((all.changes(), all.current().index), (4, LogIndex(9)));
        all.revert(LogIndex(10));
        assert_eq!(all.changes(), 4, "nothing was there to revert");
        all.revert(LogIndex(5));
        assert_eq!((all.changes(), all.current().index), (6, LogIndex(4)));
        all.forget_before(LogIndex(4));
        all.revert(LogIndex(2));
        assert_eq!((all.changes(), all.current().index), (6, LogIndex(4)));
    }

    /// A removed voter may campaign only until its removal is committed (§4.2.2).
    #[test]
    fn removed_voter_may_campaign_until_removal_commits() {
        let mut all = history();
        all.revert(LogIndex(9));
        let may = |committed| all.may_campaign(node(1), LogIndex(committed));
        assert_eq!([may(3), may(4), may(5), may(6)], [true, true, false, false]);
        assert!(all.may_campaign(node(2), LogIndex(99)) && !all.may_campaign(node(7), LogIndex(0)));
    }

    proptest! {
        /// Checks `may_precede` against an independent model of §4.3. The model allows three steps: changing only the
        /// learners, entering the joint phase with the old voters as the outgoing set, and leaving the joint phase with
        /// no other change.
        #[test]
        fn only_legal_joint_consensus_transitions_are_accepted(
            (a, b, c) in (nodes(), nodes(), nodes()), (x, y, z) in (nodes(), nodes(), nodes()), copy_mask in 0u8..6
        ) {
            let before = Configuration { voters: a, outgoing: b, learners: c };
            let mut next = Configuration { voters: x, outgoing: y, learners: z };
            // Random sets rarely form a legal step, so copy fields to get legal and nearly legal ones.
            if copy_mask & 1 > 0 { next.voters = before.voters.clone(); }
            if copy_mask & 2 > 0 { next.outgoing = before.voters.clone(); }
            if copy_mask & 4 > 0 { next.learners = before.learners.clone(); }
            if copy_mask == 5 { next.outgoing.clear(); }
            let is_step = if before.voters.is_empty() {
                next.outgoing.is_empty()
            } else if before.outgoing.is_empty() {
                let legal = !next.voters.is_empty() && next.voters.intersection(&next.learners).count() == 0;
                let learners_only = next.voters == before.voters && next.outgoing.is_empty();
                let begins = next.voters != before.voters && next.outgoing == before.voters;
                legal && (learners_only || begins)
            } else {
                next.voters == before.voters && next.outgoing.is_empty() && next.learners == before.learners
            };
            prop_assert_eq!(before.may_precede(&next), is_step, "{:?} then {:?}", before, next);
            let all_members: BTreeSet<_> = before.voters.iter().chain(&before.outgoing).chain(&before.learners).copied().collect();
            prop_assert_eq!(before.members(), all_members.clone());
            for n in (1..=7).map(node) {
                prop_assert_eq!(before.is_member(n), all_members.contains(&n));
                prop_assert_eq!(before.is_voter(n), before.voters.contains(&n) || before.outgoing.contains(&n));
            }
        }
    }
}
