//! Generates runs in which a dozen agents behave like a large cluster, because their mesh is limited to a few members.

use super::clock::NOMINAL_RATE;
use super::plan::{AgentPlan, MS, Plan};
use super::random::Random;

/// Limits the mesh of `plan`, and adds agents so that many pairs are not neighbours.
pub(super) fn enlarge(mut plan: Plan) -> Plan {
    let mut random = Random::of(plan.seed, "large", 0);
    let own = plan.agents.iter().filter(|agent| !agent.foreign).count();
    let total = own.max(random.between(8, 14) as usize);
    for _ in own..total {
        let (start_us, zone) = (random.between(3_000, 9_000) * MS, plan.agents[0].zone.clone());
        plan.agents.push(AgentPlan {
            start_us,
            zone,
            join: (0..own).collect(),
            pace: NOMINAL_RATE,
            ..AgentPlan::default()
        });
    }
    // With the higher limit, failures make the agents switch between the mesh and the rings, each at its own time.
    plan.knobs.mesh_max = if random.chance(250) { total - 1 } else { 3 };
    plan
}
