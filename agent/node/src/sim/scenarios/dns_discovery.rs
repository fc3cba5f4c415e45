//! Discovery through one DNS name for all members, as on container platforms. The name resolves to all running agents,
//! with the requester's own address first.

use super::plan;
use crate::sim::plan::{Action, SECOND};
use crate::sim::resolver::ALL_MACHINES;
use crate::sim::world::World;

/// Returns a simulation whose agents have only the shared DNS name as their join address and start `apart_us` apart.
fn with_shared_name(agents: usize, apart_us: u64, bootstrap: bool, expect: usize) -> World {
    let mut plan = plan(agents);
    for (at, agent) in plan.agents.iter_mut().enumerate() {
        agent.start_us = at as u64 * apart_us;
        (agent.bootstrap, agent.expect) = (bootstrap && at == 0, expect);
    }
    let mut w = World::new(plan);
    w.machines.iter_mut().for_each(|machine| machine.join = vec![ALL_MACHINES.into()]);
    w
}

/// The shared DNS name always resolves to the requester's own address first. The agents still create only one log, with
/// `--expect` or `--bootstrap`, whether they start together or one after another.
#[test]
fn agents_sharing_one_dns_name_form_one_cluster() {
    for (bootstrap, expect) in [(true, 0), (false, 3)] {
        for apart_us in [0, 4 * SECOND] {
            let mut w = with_shared_name(3, apart_us, bootstrap, expect);
            w.wait_for("three voters", 30 * SECOND, |w| w.voters() == 3);
            w.wait_converged(10 * SECOND);
            assert_eq!(w.log_ids.len(), 1, "{:?}", w.log_ids);
        }
    }
}

/// The shared DNS name resolves to more addresses than an agent dials at once.
#[test]
fn cluster_forms_when_dns_name_resolves_to_many_addresses() {
    let mut w = with_shared_name(24, 0, true, 0);
    w.wait_converged(60 * SECOND);
    assert_eq!(w.log_ids.len(), 1, "{:?}", w.log_ids);
}

/// All agents restart at new addresses. Their remembered addresses are stale, so they find each other through the DNS
/// name.
#[test]
fn members_reconnect_via_dns_after_all_addresses_change() {
    let mut w = with_shared_name(3, 0, false, 3);
    w.wait_for("three voters", 30 * SECOND, |w| w.voters() == 3);
    w.wait_converged(10 * SECOND);
    w.act(&Action::MoveAll { down_us: SECOND });
    w.wait_converged(30 * SECOND);
    assert_eq!(w.log_ids.len(), 1, "{:?}", w.log_ids);
    w.append_ok(0);
}
