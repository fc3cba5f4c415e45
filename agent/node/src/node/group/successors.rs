//! Selects the successor for a leadership transfer.

use super::Group;
use quorate_membership::State;
use quorate_raft::{Mono, NodeId, mutant};
use std::cmp::Reverse;
use std::collections::BTreeSet;

/// Maximum number of committed entries that the target of a leadership transfer may lack. This many entries can be sent
/// and synced well within an election timeout. With a larger lag, the transfer would fail after keeping clients
/// waiting.
const LAG_ENTRIES_MAX: u64 = 1024;

impl Group<'_> {
    /// Returns the most up-to-date healthy voter, preferring stable ones with free disk space.
    pub(crate) fn successor(&self) -> Option<NodeId> {
        let eligible = self.status().peers.iter().filter(|(node, _)| self.leadership_blocker(**node).is_none());
        let best = eligible.max_by_key(|(node, peer)| {
            (!peer.full, self.decline_rank(**node), !self.is_flapping(**node), peer.matched, peer.last_heard)
        });
        best.map(|(node, _)| *node)
    }

    pub(crate) fn successor_with_space(&self) -> Option<NodeId> {
        self.successor().filter(|successor| self.status().peers.get(successor).is_some_and(|peer| !peer.full))
    }

    /// Returns the best eligible successor among `candidates`.
    pub(crate) fn successor_among(&self, candidates: &BTreeSet<NodeId>) -> Option<NodeId> {
        let eligible = candidates.iter().copied().filter(|successor| self.leadership_blocker(*successor).is_none());
        eligible.max_by_key(|successor| {
            (self.decline_rank(*successor), self.status().peers.get(successor).map(|peer| peer.matched))
        })
    }

    /// Returns a sort key for the targets of a leadership transfer. The key prefers voters that have never declined a
    /// transfer, then those that declined longest ago. Past refusals matter because only the voter itself knows every
    /// reason why it cannot lead, such as a hung disk.
    fn decline_rank(&self, node: NodeId) -> Reverse<Option<Mono>> {
        Reverse(self.leading.declined.get(&node).copied())
    }

    /// Returns why `node` cannot take over leadership, or `None` if it can. The reason is worded to follow "it", as in
    /// "is drained".
    pub(crate) fn leadership_blocker(&self, node: NodeId) -> Option<String> {
        let configuration = &self.status().configuration;
        if configuration.learners.contains(&node) {
            return Some("is a learner and has no vote".into());
        }
        if !configuration.voters.contains(&node) {
            return Some("is not a voter".into());
        }
        if self.has_departed(self.host, node) {
            return Some("is leaving".into());
        }
        if self.is_listed_as_draining(self.host, node) && !mutant!(DrainedLeads) {
            return Some("is drained".into());
        }
        match self.host.members.member(node).map(|m| m.state) {
            Some(State::Alive | State::Suspect) => {}
            Some(state) => return Some(format!("is {state}")),
            None => return Some("is unknown to gossip".into()),
        }
        if !self.status().peers.contains_key(&node) || !self.is_healthy(node) {
            return Some("has not answered within an election timeout".into());
        }
        if self.leading.is_damaged(self.now.mono, node) {
            return Some("cannot read all of its log".into());
        }
        if self.raft.behind().any(|behind| behind == node) {
            return Some("needs entries that this leader no longer has".into());
        }
        if !self.has_state(node) {
            return Some("does not yet have the snapshot that belongs to its log".into());
        }
        let lacks = self.lag(node);
        if lacks > LAG_ENTRIES_MAX {
            return Some(format!("lacks {lacks} committed entries"));
        }
        // A leader that does not apply the log serves nothing, so a successor with a wrong clock is still better.
        if self.applied.lacks_state || self.applied.halted.is_some() {
            return None;
        }
        self.skew_of(self.host, self.now, node).map(|off| format!("has a clock that is {off} the voters' median"))
    }
}
