//! Events, queries and services among agents that are not connected to each other.

use super::{AGENTS, idle_cluster, idle_cluster_of, large_plan};
use crate::node::Reply;
use crate::sim::client::{OperationKind, OperationOutcome};
use crate::sim::plan::{Action, MS, SECOND};
use crate::sim::world::World;
use quorate_protocol::events::Notification;

#[test]
fn events_flow_while_the_cluster_outgrows_the_mesh_and_shrinks_again() {
    let mut plan = large_plan(AGENTS);
    (plan.knobs.mesh_max, plan.knobs.events_us) = (16, 500 * MS);
    let mut w = idle_cluster_of(plan, 12);
    let sparse = |w: &mut World| w.running().into_iter().filter(|it| w.membership(*it).unwrap().is_sparse()).count();
    for agent in 12..AGENTS {
        w.add_agent(agent);
        w.run_to(w.at + 3 * SECOND);
    }
    assert_eq!(sparse(&mut w), AGENTS);
    for agent in w.ordinary().into_iter().take(12) {
        w.kill_for_good(agent);
        w.machines[agent].retired = true;
        w.run_to(w.at + 2 * SECOND);
    }
    w.wait_members(30 * SECOND);
    assert_eq!(sparse(&mut w), 0);
    w.wait_for("the mesh is complete", 10 * SECOND, |w| w.running().into_iter().all(|it| w.connections(it) >= 11));
    w.clients_run = false;
    w.check_broadcasts();
    w.assert_no_violation();
    assert_eq!(w.counters.get("running agents failed"), 0);
}

#[test]
fn reply_is_retried_until_the_deadline_of_the_query() {
    let mut w = idle_cluster();
    let asker = w.ordinary()[0];
    w.cut_path(asker, w.stranger_of(asker));
    let query = w.send_request(None, asker, OperationKind::Query, 10 * SECOND).unwrap();
    w.run_to(w.at + 4 * SECOND);
    assert!(!w.is_finished(query));
    w.act(&Action::Heal);
    w.wait_for("the query ends", 7 * SECOND, |w| w.is_finished(query));
    let OperationOutcome::Answered(Ok(Reply::Notification(Notification::Asked(end)))) = w.outcome(query) else {
        panic!()
    };
    assert_eq!(end.answered as usize, AGENTS);
}

#[test]
fn services_of_a_restarted_agent_disappear_everywhere() {
    let mut w = idle_cluster();
    let agent = w.ordinary()[0];
    let all_list =
        |w: &World, count| w.machines.iter().flat_map(|m| &m.process).all(|it| it.node.services().len() == count);
    w.report_service(agent, 2);
    w.wait_for("all list the service", SECOND, |w| all_list(w, 1));
    w.act(&Action::Kill { agent, down_us: 100 * MS });
    w.wait_for("none lists it", 5 * SECOND, |w| all_list(w, 0));
}

/// The agents that may bootstrap know only a join address, and are not neighbours of each other.
#[test]
fn agents_that_expect_each_other_meet_and_create_one_log() {
    for expecting in [3, AGENTS - 8] {
        let mut plan = large_plan(AGENTS);
        plan.agents[0].bootstrap = false;
        for agent in &mut plan.agents[AGENTS - expecting..] {
            (agent.expect, agent.start_us) = (3, 5 * SECOND);
        }
        let mut w = World::new(plan);
        w.run_to(20 * SECOND);
        w.wait_converged(20 * SECOND);
        assert_eq!(w.log_ids.len(), 1);
    }
}
