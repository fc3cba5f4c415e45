//! Selects learners for promotion to voter, and explains why a learner is not eligible.

use super::Group;
use crate::machine::registry::PinnedRole;
use quorate_protocol::units::format_duration;
use quorate_raft::{NodeId, mutant};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// The kind of voter position to be filled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Vacancy {
    /// An additional voter. A learner that has never flapped (failed and recovered) can be promoted without waiting for
    /// the stabilization period. A new cluster therefore forms without delay.
    New,
    /// A replacement for another voter. This is not urgent, so the learner must first be stable for the stabilization
    /// period.
    Replaced,
}

impl Group<'_> {
    /// Returns why the learner `node` cannot be promoted to fill `vacancy`, or `None` if it can. The reason is worded
    /// to follow "it", as in "is leaving".
    pub(crate) fn promotion_blocker(&self, node: NodeId, vacancy: Vacancy) -> Option<String> {
        if self.state.registry.node(node).is_none() {
            return Some("has no registered name".into());
        }
        if self.state.registry.has_departed(node) {
            return Some("is leaving".into());
        }
        if !self.may_vote(node) {
            return Some("is drained or was demoted by an operator".into());
        }
        if !self.is_present(node) {
            return Some(self.why_not_present(node));
        }
        if !self.has_state(node) {
            return Some("has the log, but not yet the matching snapshot".into());
        }
        if !self.is_caught_up(node) {
            return Some(match self.lag(node) {
                0 => "has not answered within two heartbeats".into(),
                n => format!("lacks {n} committed entries"),
            });
        }
        if self.status().peers.get(&node).is_some_and(|peer| peer.full) {
            return Some("has a disk that is nearly full".into());
        }
        if self.leading.is_damaged(self.now.mono, node) {
            return Some("cannot read all of its log".into());
        }
        let flaps = self.flap_count(node);
        if self.is_flapping(node) && !mutant!(FlapperPromoted) {
            let window = format_duration(self.settings(self.host).flap_window());
            return Some(format!("fails too often: {flaps} times within {window}"));
        }
        if vacancy == Vacancy::New && flaps == 0 {
            return None;
        }
        let (stable, needed) = (self.host.liveness.stable_for(node), self.settings(self.host).stabilization(flaps));
        let flap_note =
            if flaps == 0 { String::new() } else { format!(" (twice as long for each of {flaps} failures)") };
        (stable < needed).then(|| {
            format!(
                "has been stable for {}, and must be for {}{flap_note}",
                format_duration(stable),
                format_duration(needed)
            )
        })
    }

    /// Returns the learners that could fill `vacancy` immediately.
    pub(crate) fn ready(&self, vacancy: Vacancy) -> Vec<NodeId> {
        let learners = self.status().configuration.learners.iter().copied();
        learners.filter(|l| self.promotion_blocker(*l, vacancy).is_none()).collect()
    }

    /// Returns whether `node` may vote, meaning that it is not demoted, drained or departed.
    pub(crate) fn may_vote(&self, node: NodeId) -> bool {
        let registry = &self.state.registry;
        let pinned = matches!(registry.pinned(node), Some(PinnedRole::Learner { .. }));
        let drained = registry.is_draining(node) && !mutant!(PromotesTheDrained);
        !pinned && !drained && !registry.has_departed(node)
    }

    /// Returns whether the autopilot may demote this voter, meaning that no operator has pinned it as a voter.
    pub(crate) fn may_demote(&self, node: NodeId) -> bool {
        !matches!(self.state.registry.pinned(node), Some(PinnedRole::Voter { .. }))
    }

    /// Returns an agent's zone, if a zone tag is configured and the agent has it.
    pub(crate) fn zone_of(&self, node: NodeId) -> Option<String> {
        let key = self.settings(self.host).zone_tag.as_str();
        let member = self.host.members.member(node).filter(|_| !key.is_empty())?;
        member.tags.as_map().get(key).filter(|zone| !zone.is_empty()).cloned()
    }

    /// Counts `nodes` per zone. Nodes without a zone are counted together under `None`.
    pub(crate) fn zones<'a>(&self, nodes: impl IntoIterator<Item = &'a NodeId>) -> BTreeMap<Option<String>, usize> {
        let mut zones = BTreeMap::new();
        for node in nodes {
            *zones.entry(self.zone_of(*node)).or_insert(0) += 1;
        }
        zones
    }

    /// Chooses `count` learners from `ready`, each from the zone that has the fewest voters at that point. `instead_of`
    /// is the zone of the voter being replaced, if any.
    pub(crate) fn choose_across_zones(
        &self,
        ready: &[NodeId],
        voters: &BTreeSet<NodeId>,
        count: usize,
        instead_of: Option<&Option<String>>,
    ) -> BTreeSet<NodeId> {
        let mut zones = self.zones(voters);
        let mut remaining: Vec<NodeId> = ready.to_vec();
        let mut chosen = BTreeSet::new();
        while chosen.len() < count {
            let best = remaining.iter().copied().min_by_key(|node| {
                let zone = self.zone_of(*node);
                let voters_in_zone = if mutant!(ZonesIgnored) { 0 } else { zones.get(&zone).copied().unwrap_or(0) };
                let elsewhere = instead_of.is_some_and(|same| *same != zone) && !mutant!(ZonesIgnored);
                let stable = self.host.liveness.stable_for(*node).as_secs();
                // To replace a voter, prefer the most stable learner. To add voters, take the lowest node ids.
                let instability = instead_of.map(|_| (self.flap_count(*node), Reverse(stable)));
                (voters_in_zone, elsewhere, instability, *node)
            });
            let Some(best) = best else { break };
            remaining.retain(|node| *node != best);
            *zones.entry(self.zone_of(best)).or_insert(0) += 1;
            chosen.insert(best);
        }
        chosen
    }

    /// Returns the learners that could become voters now, the most up-to-date first.
    pub(crate) fn standbys(&self) -> Vec<NodeId> {
        let is_standby = |l: &NodeId| {
            let is_ours = self.state.registry.node(*l).is_some() && !self.is_of_another_log(self.host, *l);
            self.may_vote(*l) && is_ours && self.is_present(*l) && self.is_caught_up(*l)
        };
        let mut standbys: Vec<NodeId> =
            self.status().configuration.learners.iter().copied().filter(is_standby).collect();
        standbys.sort_by_key(|l| Reverse(self.status().peers.get(l).map(|peer| peer.matched)));
        standbys
    }

    /// Returns the best standby learner to replace `voter`, chosen by zone and then by stability.
    pub(crate) fn standby_for(&self, voter: NodeId) -> Option<NodeId> {
        let rest = self.status().configuration.voters.iter().copied().filter(|v| *v != voter).collect();
        self.choose_across_zones(&self.standbys(), &rest, 1, Some(&self.zone_of(voter))).pop_first()
    }
}
