//! What agents without a log report about the leader and about the completeness of their lists.

use super::{AGENTS, idle_cluster};
use crate::sim::plan::{Action, MS, SECOND};
use crate::sim::world::World;
use quorate_protocol::listing::Completeness;

impl World {
    /// Returns whether `agent` names a leader, and the completeness of its lists. Unlike a request, this wakes no agent.
    fn claims(&self, agent: usize) -> (bool, Completeness) {
        let node = &self.machines[agent].process.as_ref().unwrap().node;
        (node.status(self.machines[agent].clock(self.at)).leader.is_some(), node.completeness())
    }

    fn all_claim(&self, agents: &[usize], expected: (bool, Completeness)) -> bool {
        agents.iter().all(|agent| self.claims(*agent) == expected)
    }

    #[track_caller]
    fn assert_claims_last(&mut self, agents: &[usize], expected: (bool, Completeness)) {
        for _ in 0..60 {
            self.run_to(self.at + 250 * MS);
            agents.iter().for_each(|agent| assert_eq!(self.claims(*agent), expected, "agent {agent} at {}", self.at));
        }
    }
}

#[test]
fn agents_without_a_log_name_a_leader_exactly_while_there_is_a_quorum() {
    let mut w = idle_cluster();
    let (ordinary, leader) = (w.ordinary(), w.leader().unwrap());
    w.assert_claims_last(&ordinary, (true, Completeness::Complete));
    // The former leader stays connected.
    for agent in (0..AGENTS).filter(|agent| *agent != leader && !ordinary.contains(agent)) {
        w.act(&Action::Kill { agent, down_us: 30 * SECOND });
    }
    w.wait_for("no agent names a leader", 8 * SECOND, |w| w.all_claim(&ordinary, (false, Completeness::Complete)));
    w.assert_claims_last(&ordinary, (false, Completeness::Complete));
    w.wait_for("all name a leader again", 30 * SECOND, |w| w.all_claim(&ordinary, (true, Completeness::Complete)));
}

#[test]
fn lists_of_a_minority_are_stale_and_after_a_restart_incomplete() {
    let mut w = idle_cluster();
    let ordinary = w.ordinary();
    let (minority, majority) = ordinary.split_at(4);
    w.act(&Action::Halves { left: minority.to_vec() });
    w.wait_for("the minority knows it", 90 * SECOND, |w| w.all_claim(minority, (false, Completeness::Stale)));
    w.assert_claims_last(majority, (true, Completeness::Complete));

    w.act(&Action::Kill { agent: minority[0], down_us: 100 * MS });
    w.run_to(w.at + 2 * SECOND);
    w.assert_claims_last(&minority[..1], (false, Completeness::Incomplete));
    w.act(&Action::Heal);
    w.wait_for("all lists are complete", 60 * SECOND, |w| w.all_claim(&ordinary, (true, Completeness::Complete)));
}
