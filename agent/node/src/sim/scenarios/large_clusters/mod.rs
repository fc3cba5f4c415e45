//! Clusters that are too large for a mesh. Most scenarios lower that limit, and use two rings instead of four.

mod claims;
mod costs;
mod failures;
mod features;

use super::plan;
use crate::sim::plan::{Action, Plan, SECOND};
use crate::sim::world::World;

const AGENTS: usize = 24;
const FOREVER_US: u64 = 3_600 * SECOND;
/// After this long, the agents have closed the connections that they do not need.
const IDLE_US: u64 = 35 * SECOND;

fn large_plan(agents: usize) -> Plan {
    let mut plan = plan(agents);
    plan.agents.iter_mut().enumerate().for_each(|(at, agent)| agent.name = Some(format!("n{at}")));
    (plan.knobs.mesh_max, plan.knobs.replicas_max, plan.knobs.checkpoint_entries) = (3, 3, 10_000);
    plan
}

/// Returns an idle cluster of the first `agents` of the plan. The others wait for [`World::add_agent`].
fn idle_cluster_of(plan: Plan, agents: usize) -> World {
    let all_started = plan.agents.last().map_or(0, |agent| agent.start_us);
    let mut w = World::new(plan);
    w.machines[agents..].iter_mut().for_each(|machine| machine.retired = true);
    w.run_to(all_started + IDLE_US + 5 * SECOND);
    w.wait_members(SECOND);
    w.wait_converged(SECOND);
    assert_eq!(w.counters.get("suspicions"), 0);
    w
}

fn idle_cluster() -> World {
    idle_cluster_of(large_plan(AGENTS), AGENTS)
}

impl World {
    /// Runs until every running agent lists exactly the running agents as alive.
    #[track_caller]
    fn wait_members(&mut self, within: u64) {
        let until = self.at + within;
        while let Some(difference) = self.members_differ() {
            assert!(self.at < until, "{difference}");
            self.run_to(self.at + SECOND / 4);
            self.assert_no_violation();
        }
    }

    fn add_agent(&mut self, agent: usize) {
        self.machines[agent].retired = false;
        self.start(agent);
    }

    fn kill_for_good(&mut self, agent: usize) {
        self.act(&Action::Kill { agent, down_us: FOREVER_US });
    }

    /// Returns the running agents outside the Raft group.
    fn ordinary(&self) -> Vec<usize> {
        let group = self.checker.configuration().unwrap();
        self.running().into_iter().filter(|agent| !group.is_member(self.machines[*agent].node)).collect()
    }

    fn neighbours(&mut self, agent: usize) -> Vec<usize> {
        let nodes = self.membership(agent).unwrap().neighbours().to_vec();
        nodes.iter().filter_map(|node| self.machines.iter().position(|m| m.node.get() == *node)).collect()
    }

    fn connections(&self, agent: usize) -> usize {
        self.network.links_of(agent, self.machines[agent].start_count).len()
    }

    /// Returns an ordinary agent that `agent` is not connected to.
    fn stranger_of(&self, agent: usize) -> usize {
        let is_connected =
            |other: usize| self.reaches(agent, self.machines[agent].start_count, self.machines[other].node);
        self.ordinary().into_iter().find(|other| *other != agent && !is_connected(*other)).unwrap()
    }

    fn cut_path(&mut self, a: usize, b: usize) {
        self.act(&Action::Cut { from: a, to: b });
        self.act(&Action::Cut { from: b, to: a });
    }
}
