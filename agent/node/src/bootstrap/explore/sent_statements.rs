//! All signed statements (votes, promises and rejections) ever sent about one proposal, and the subsets of them that a
//! machine may receive.
//!
//! Statements are never removed, because a sent statement may arrive at any later time.

use super::super::keys::Signature;
use super::super::proposal::Proposal;
use super::super::statement::{Ballot, Verdict, Vote};
use super::super::statement_set::{MemberStatements, StatementSet};
use quorate_raft::NodeId;
use std::collections::{BTreeMap, BTreeSet};

/// All signed votes, promises and rejections ever sent about one proposal.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct SentStatements {
    pub(super) proposal: Proposal,
    by_member: BTreeMap<NodeId, StatementHistory>,
    /// Signed rejections of the proposal, by node id.
    pub(super) rejections: BTreeMap<NodeId, Signature>,
}

/// All signed votes and promises that one initial member has sent. `MemberStatements`, in contrast, holds only the
/// latest of each kind.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct StatementHistory {
    bootstrap_vote: Option<Signature>,
    promised: BTreeSet<(Ballot, Option<Vote>, Signature)>,
    voted: BTreeSet<(Ballot, Verdict, Signature)>,
}

impl StatementHistory {
    /// Returns every combination of this member's signed votes and promises that a peer could hold.
    fn combinations(&self) -> Vec<MemberStatements> {
        let bootstrap_vote = [None, self.bootstrap_vote];
        let promised: Vec<_> = std::iter::once(None).chain(self.promised.iter().map(|p| Some(*p))).collect();
        let voted: Vec<_> = std::iter::once(None).chain(self.voted.iter().map(|v| Some(*v))).collect();
        let mut all = Vec::new();
        for bootstrap_vote in bootstrap_vote.into_iter().take(1 + usize::from(self.bootstrap_vote.is_some())) {
            for promised in &promised {
                all.extend(voted.iter().map(|voted| MemberStatements {
                    bootstrap_vote,
                    promised: *promised,
                    voted: *voted,
                }));
            }
        }
        all
    }
}

impl SentStatements {
    pub(super) fn new(proposal: Proposal) -> Self {
        Self { proposal, by_member: BTreeMap::new(), rejections: BTreeMap::new() }
    }

    /// Records that these signed votes and promises were sent.
    pub(super) fn add(&mut self, statements: &StatementSet) {
        for initial_member in self.proposal.founders() {
            let Some(by_member) = statements.of(initial_member.node) else { continue };
            let history = self.by_member.entry(initial_member.node).or_default();
            history.bootstrap_vote = history.bootstrap_vote.or(by_member.bootstrap_vote);
            history.promised.extend(by_member.promised);
            history.voted.extend(by_member.voted);
        }
    }

    /// Returns every set of signed votes and promises that node `me` could hold after receiving any of the sent ones,
    /// in any order.
    pub(super) fn receivable_sets(&self, me: NodeId) -> Vec<StatementSet> {
        let mut all = vec![BTreeMap::new()];
        for (node, history) in self.by_member.iter().filter(|(node, _)| **node != me) {
            let combinations = history.combinations();
            let with = |known: &BTreeMap<NodeId, MemberStatements>| -> Vec<BTreeMap<NodeId, MemberStatements>> {
                let extended = combinations.iter().map(|by_member| {
                    let mut known = known.clone();
                    if *by_member != MemberStatements::default() {
                        known.insert(*node, by_member.clone());
                    }
                    known
                });
                extended.collect()
            };
            all = all.iter().flat_map(with).collect();
        }
        all.into_iter().map(StatementSet).collect()
    }
}
