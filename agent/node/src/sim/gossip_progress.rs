//! Checks that the gossip of a large cluster settles once the faults have ended.

use super::invariant::Invariant;
use super::plan::SECOND;
use super::world::World;
use crate::node::host::MemberId;
use quorate_membership::{Membership, State};
use std::collections::BTreeSet;

/// The time limit for all agents to list the same members. It covers a periodic exchange and an unconfirmed suspicion.
const AGREE_WITHIN_US: u64 = 60 * SECOND;
/// The period in which a settled cluster must be quiet.
const QUIET_US: u64 = 10 * SECOND;

impl World {
    /// Returns the gossip core of a running agent.
    pub(super) fn membership(&mut self, machine: usize) -> Option<&mut Membership> {
        self.machines[machine].process.as_mut().map(|process| process.node.membership())
    }

    pub(super) fn running(&self) -> Vec<usize> {
        (0..self.machines.len()).filter(|m| self.machines[*m].is_participant() && self.machines[*m].is_up()).collect()
    }

    /// Describes a running agent that does not list exactly the running agents as alive, if there is one.
    pub(super) fn members_differ(&mut self) -> Option<String> {
        let running = self.running();
        let expected: BTreeSet<_> = running.iter().map(|m| (self.machines[*m].node, State::Alive)).collect();
        running.into_iter().find_map(|machine| {
            let live = self.membership(machine)?.members().filter(|member| member.state.is_present());
            let listed: BTreeSet<_> = live.map(|member| (member.id(), member.state)).collect();
            let (node, _) = listed.symmetric_difference(&expected).next()?;
            let state = self.membership(machine)?.member(node.get()).map(|member| (member.name, member.state));
            Some(format!("{} lists {node} as {state:?}", self.machines[machine].name))
        })
    }

    /// Checks that all agents list the running ones, and that handshakes and suspicions then stop.
    pub(super) fn check_gossip_settles(&mut self) {
        if self.plan.knobs.mesh_max == 0 || self.checker.violation().is_some() {
            return;
        }
        if !self.run_until(AGREE_WITHIN_US, |w| w.members_differ().is_none())
            && let Some(what) = self.members_differ()
        {
            return self.checker.report_violation(Invariant::GossipSettles, what);
        }
        self.run_to(self.at + QUIET_US);
        let before = ["handshakes", "suspicions"].map(|kind| (kind, self.counters.get(kind)));
        self.run_to(self.at + QUIET_US);
        let [handshakes, suspicions] = before.map(|(kind, count)| self.counters.get(kind) - count);
        // Each agent may exchange tables with a random member, and redial one that has closed their idle connection.
        if suspicions > 0 || handshakes > 2 * self.running().len() as u64 {
            let what = format!("{handshakes} handshakes and {suspicions} suspicions in a cluster that has settled");
            self.checker.report_violation(Invariant::GossipSettles, what);
        }
    }
}
