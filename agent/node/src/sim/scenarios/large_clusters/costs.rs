//! The connections, handshakes and traffic of a large cluster, with the real limits.

use super::{AGENTS, IDLE_US, idle_cluster, idle_cluster_of, large_plan};
use crate::node::REPLICAS_MAX_DEFAULT;
use crate::sim::machine::host;
use crate::sim::plan::{MS, SECOND};
use crate::sim::world::World;
use quorate_membership::Topology;

/// The period over which the cost of an incident is counted.
const WINDOW_US: u64 = 20 * SECOND;

/// Prints the cost of `incident`, and returns its handshakes. The exchanges with random members begin only later.
fn measure(w: &mut World, name: &str, incident: impl FnOnce(&mut World)) -> u64 {
    let count = |w: &World| ["handshakes", "messages", "message bytes"].map(|it| w.counters.get(it));
    let (before, began) = (count(w), w.at);
    incident(w);
    let seconds = (w.at - began) as f64 / SECOND as f64;
    w.run_to(began + WINDOW_US);
    w.assert_no_violation();
    let after = count(w);
    let [handshakes, messages, bytes] = std::array::from_fn(|at| after[at] - before[at]);
    let agents = w.machines.len() as u64;
    let (messages, bytes) = (messages / agents, bytes / agents);
    println!("{name}: {seconds:.2} s; {handshakes} handshakes; {messages} messages and {bytes} bytes for each agent");
    handshakes
}

/// `QUORATE_AGENTS` selects another size. The bounds are the same for all sizes.
#[test]
fn costs_of_an_agent_do_not_grow_with_the_cluster() {
    let agents = std::env::var("QUORATE_AGENTS").map_or(80, |text| text.parse().expect("a number"));
    let mut plan = large_plan(agents);
    (plan.knobs.mesh_max, plan.knobs.replicas_max) = (0, REPLICAS_MAX_DEFAULT);
    for (at, agent) in plan.agents.iter_mut().enumerate() {
        (agent.start_us, agent.zone) = (at as u64 * 20 * MS, Some(format!("zone-{}", at % 3)));
    }
    let mut w = idle_cluster_of(plan, agents - 1);
    let ordinary = w.ordinary();
    measure(&mut w, "idle", |_| {});
    let connections: Vec<usize> = ordinary.iter().map(|agent| w.connections(*agent)).collect();
    let (mean, max) =
        (connections.iter().sum::<usize>() as f64 / ordinary.len() as f64, connections.iter().max().unwrap());
    println!("connections of an ordinary agent: {mean:.1} on average, {max} at most");
    assert!(mean < 12.0 && *max <= 18);

    let join = measure(&mut w, "join", |w| {
        w.machines[agents - 1].join = vec![host(ordinary[0])];
        w.add_agent(agents - 1);
        w.wait_for("the newcomer has a leader", 500 * MS, |w| w.status(agents - 1).unwrap().leader.is_some());
        w.wait_members(10 * SECOND);
    });
    assert!(w.membership(agents - 1).unwrap().members().all(|member| member.tags.as_map().contains_key("zone")));
    let failure = measure(&mut w, "failure", |w| {
        w.kill_for_good(ordinary[1]);
        w.wait_members(WINDOW_US);
    });
    let failover = measure(&mut w, "failover", |w| {
        w.kill_for_good(w.leader().unwrap());
        w.wait_for("another voter leads", 10 * SECOND, |w| w.leader().is_some());
        // The agents learn the leader's name from their peers, and spread their dials over 4 ms for each agent.
        w.wait_for("all follow the new leader", agents as u64 * 4 * MS + 400 * MS, |w| {
            w.leader().is_some_and(|it| w.connections(it) >= agents - 3)
        });
    });
    w.append_ok(ordinary[0]);
    assert!(join <= 30 && failure <= 30 && failover <= agents as u64 + 40);
    assert_eq!(w.counters.get("quorum-lost events") + w.counters.get("running agents failed"), 0);
}

#[test]
fn suspicion_makes_only_a_few_agents_dial() {
    let mut w = idle_cluster_of(large_plan(40), 40);
    let agent = w.ordinary()[0];
    let handshakes = measure(&mut w, "suspicion", |w| {
        w.gossip_lost.insert(agent, w.at + 3 * SECOND);
    });
    assert!(w.counters.get("suspicions") >= 39, "all hear of it");
    assert!(handshakes <= 10);
    assert_eq!(w.counters.get("running agents failed"), 0);
}

/// Released agents, and those that still count few members, want more connections than their peers do.
#[test]
fn agent_keeps_an_idle_connection_that_its_peer_has_dialled() {
    let mut w = idle_cluster();
    let agent = w.ordinary()[0];
    w.membership(agent).unwrap().set_topology(Topology::default());
    w.run_to(w.at + 20 * SECOND);
    let links = |w: &World| w.network.links_of(agent, 1).into_iter().filter(|(_, side)| *side == 0).collect::<Vec<_>>();
    let dialled = links(&w);
    assert!(dialled.len() > AGENTS / 2);
    w.run_to(w.at + 3 * IDLE_US);
    assert!(links(&w).starts_with(&dialled));
    assert_eq!(w.counters.get("suspicions"), 0);
}
