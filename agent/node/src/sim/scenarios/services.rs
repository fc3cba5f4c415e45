//! Propagation of each agent's services to the other agents.

use super::plan;
use crate::sim::broadcast::registration;
use crate::sim::plan::{Action, MS, SECOND};
use crate::sim::world::World;
use quorate_protocol::services::ServiceState;

/// Returns the owning agent and the state of each instance of service `name` that `agent` knows.
fn known_instances(w: &World, agent: usize, name: &str) -> Vec<(String, ServiceState)> {
    let process = w.machines[agent].process.as_ref().expect("it is up");
    let matching = process.node.services().iter().filter(|service| service.name == name);
    matching.map(|service| (service.agent.clone(), service.state)).collect()
}

fn all_see(w: &World, agents: &[usize], name: &str, owner: usize, state: ServiceState) -> bool {
    let expected = vec![(w.machines[owner].name.clone(), state)];
    agents.iter().all(|agent| known_instances(w, *agent, name) == expected)
}

/// A partitioned agent learns of service changes soon after healing. Until then, each side sees its own services.
#[test]
fn partitioned_agent_learns_service_changes_after_healing() {
    let mut w = World::formed(5);
    w.run_to(w.at + 5 * SECOND);
    w.report_service(1, 2);
    w.wait_for("all know that it works", SECOND, |w| all_see(w, &[0, 1, 2, 3, 4], "s2", 1, ServiceState::Healthy));
    w.act(&Action::Halves { left: vec![0, 1] });
    w.report_service(0, 7);
    w.wait_for("its half knows the other one", SECOND, |w| all_see(w, &[0, 1], "s3", 0, ServiceState::Failing));
    w.run_to(w.at + 15 * SECOND);
    assert!(all_see(&w, &[2, 3, 4], "s2", 1, ServiceState::Lost), "{:?}", known_instances(&w, 3, "s2"));
    assert_eq!(known_instances(&w, 3, "s3"), []);
    w.act(&Action::Heal);
    w.wait_for("all know both", 20 * SECOND, |w| {
        all_see(w, &[0, 1, 2, 3, 4], "s2", 1, ServiceState::Healthy)
            && all_see(w, &[0, 1, 2, 3, 4], "s3", 0, ServiceState::Failing)
    });
    w.assert_no_violation();
}

/// The services of a dead agent are marked as lost. After a restart, the agent has none until it announces them again.
#[test]
fn services_of_dead_agent_are_marked_lost_and_cleared_on_restart() {
    let mut w = World::formed(4);
    w.run_to(w.at + 5 * SECOND);
    w.report_service(3, 2);
    w.wait_for("all know of it", SECOND, |w| all_see(w, &[0, 1, 2, 3], "s2", 3, ServiceState::Healthy));
    w.act(&Action::Kill { agent: 3, down_us: 30 * SECOND });
    w.wait_for("it is lost", 10 * SECOND, |w| all_see(w, &[0, 1, 2], "s2", 3, ServiceState::Lost));
    w.run_to(w.at + 30 * SECOND);
    w.wait_for("the restarted agent offers no service", 5 * SECOND, |w| {
        (0..4).all(|agent| known_instances(w, agent, "s2").is_empty())
    });
    w.report_service(3, 2);
    w.wait_for("all know of it again", SECOND, |w| all_see(w, &[0, 1, 2, 3], "s2", 3, ServiceState::Healthy));
    w.assert_no_violation();
}

/// An agent whose disk was wiped restarts as a new node (a node is one data directory). The agent must wait until the
/// old node no longer holds its name. As soon as the agent has the name again, all agents list its services.
#[test]
fn services_of_wiped_agent_are_listed_once_it_reclaims_its_name() {
    let mut plan = plan(3);
    plan.knobs.name_hold_us = 70 * SECOND;
    let mut w = World::formed_with(plan);
    w.act(&Action::Wipe { agent: 2, down_us: 50 * MS });
    w.wait_for("it is back", SECOND, |w| w.machines[2].is_up());
    w.run_to(w.at + SECOND);
    w.report_service(2, 2);
    let is_member = |w: &World| w.checker.configuration().is_some_and(|c| c.is_member(w.machines[2].node));
    w.wait_for("it has its name", 90 * SECOND, |w| is_member(w));
    w.wait_for("all know of its service", SECOND, |w| all_see(w, &[0, 1, 2], "s2", 2, ServiceState::Healthy));
    w.assert_no_violation();
}

/// A voter that was replaced while it was down starts with its old registry, and learns only afterwards that it is outside
/// the Raft group. That registry still gives a name to the old disk of an agent that was wiped meanwhile.
#[test]
fn replaced_voter_lists_the_services_of_an_agent_that_was_wiped_while_it_was_down() {
    let mut plan = plan(4);
    (plan.knobs.replicas_max, plan.knobs.replace_after_us) = (3, 10 * SECOND);
    plan.knobs.name_hold_us = 5 * SECOND;
    let mut w = World::formed_with(plan);
    let is_member = |w: &World, at: usize| w.checker.configuration().is_some_and(|c| c.is_member(w.machines[at].node));
    let replaced = (1..4).find(|at| is_member(&w, *at)).unwrap();
    let wiped = (1..4).find(|at| *at != replaced && is_member(&w, *at)).unwrap();
    // The voter applies no entry after its restart, so its registry is that of a checkpoint.
    (0..w.plan.knobs.checkpoint_entries).for_each(|_| w.append_ok(0));
    w.run_to(w.at + 5 * SECOND);
    let back_at = w.at + 120 * SECOND;
    w.act(&Action::Kill { agent: replaced, down_us: back_at - w.at });
    w.wait_for("it is replaced", 60 * SECOND, |w| !is_member(w, replaced) && w.voters() == 3);
    w.act(&Action::Wipe { agent: wiped, down_us: 50 * MS });
    // All agents start together, so gossip has settled without a failure before the replaced voter hears a leader.
    w.run_to(back_at - SECOND);
    for agent in (0..4).filter(|agent| *agent != replaced) {
        w.act(&Action::Kill { agent, down_us: SECOND });
        w.act(&Action::DiskSpeed { agent, sync_us_min: 500 * MS, sync_us_max: 500 * MS });
    }
    w.run_to(back_at + 100 * MS);
    w.report_service(wiped, 2);
    w.wait_for("it lists the service", 20 * SECOND, |w| all_see(w, &[replaced], "s2", wiped, ServiceState::Healthy));
    assert!(!is_member(&w, replaced));
}

/// An agent that shuts down gracefully withdraws its services, sooner than gossip would detect that it is gone.
#[test]
fn stopping_agent_withdraws_its_services() {
    let mut w = World::formed(3);
    w.run_to(w.at + 5 * SECOND);
    w.report_service(1, 2);
    w.wait_for("all list it", SECOND, |w| all_see(w, &[0, 1, 2], "s2", 1, ServiceState::Healthy));
    w.feed(1, crate::node::Input::Stop);
    w.wait_for("it is gone", 300 * MS, |w| [0, 2].iter().all(|agent| known_instances(w, *agent, "s2").is_empty()));
}

/// A service is removed during a partition. By the time the partition heals, its agent has dropped the tombstone (the
/// record of the removal). The other agents must still learn that the service is gone.
#[test]
#[ignore = "`.ci/full-tests` runs it"]
fn partitioned_agent_learns_of_service_removal_after_tombstone_is_gone() {
    use quorate_protocol::services::SERVICES_MAX;
    use quorate_protocol::services::registration::Registration;
    let mut w = World::formed(3);
    w.run_to(w.at + 5 * SECOND);
    w.feed(0, registration("web", "h:0", ServiceState::Healthy));
    w.wait_for("all list it", SECOND, |w| all_see(w, &[0, 1, 2], "web", 0, ServiceState::Healthy));
    w.act(&Action::Halves { left: vec![0] });
    w.run_to(w.at + 15 * SECOND);
    let changed = (0..=3 * SERVICES_MAX).map(|port| Registration::tombstone(&format!("web@h:{port}"))).collect();
    w.feed(0, crate::node::Input::Registered { sequence: 2, changed });
    w.feed(0, registration("web", "h:1", ServiceState::Failing));
    w.act(&Action::Heal);
    w.wait_for("all list only the new one", 30 * SECOND, |w| all_see(w, &[0, 1, 2], "web", 0, ServiceState::Failing));
}

/// The first service list that a restarted agent serves must be complete. Otherwise its DNS server would return
/// negative answers for services that exist.
#[test]
fn first_service_list_after_restart_is_complete() {
    let mut w = World::formed(3);
    w.run_to(w.at + 5 * SECOND);
    w.report_service(1, 2);
    for _ in 0..5 {
        w.act(&Action::Kill { agent: 2, down_us: 100 * MS });
        let is_listing =
            |w: &World| w.machines[2].process.as_ref().is_some_and(|process| process.node.lists_services());
        w.wait_for("it is down", SECOND, |w| !is_listing(w));
        while !is_listing(&w) {
            w.run_to(w.at + 100);
        }
        assert!(all_see(&w, &[2], "s2", 1, ServiceState::Healthy));
    }
}

/// The directory converges after a partition. Only the side with a leader confirms the failures that it sees.
#[test]
fn directory_converges_and_only_the_majority_confirms_failures() {
    use quorate_protocol::services::registration::{Description, Registration};
    let register = |w: &mut World, agent: usize, label: &str| {
        let description =
            Description { id: "a".into(), name: "My_App".into(), labels: vec![label.into()], ..Description::default() };
        let changed = vec![Registration { description, state: Some(ServiceState::Healthy), ..Registration::default() }];
        w.feed(agent, crate::node::Input::Registered { sequence: 1, changed });
    };
    let directory =
        |w: &World, agent: usize| w.machines[agent].process.as_ref().unwrap().node.directory().unwrap().clone();
    let all_list = |w: &World, label: &str| {
        (0..5).map(|agent| directory(w, agent)).all(|directory| {
            let listed = directory.listing().items.into_iter();
            directory.status.is_synchronized
                && listed
                    .filter(|it| it.state == ServiceState::Healthy && it.details.as_ref().unwrap().labels == [label])
                    .count()
                    == 5
        })
    };
    let mut w = World::formed(5);
    (0..5).for_each(|agent| register(&mut w, agent, "old"));
    w.wait_for("all list all instances", 10 * SECOND, |w| all_list(w, "old"));
    w.act(&Action::Halves { left: vec![0] });
    (0..5).for_each(|agent| register(&mut w, agent, "new"));
    w.run_to(w.at + 30 * SECOND);
    let failures = |agent| {
        let failed = directory(&w, agent).agents.into_values().filter(|it| it.member.failed_at.is_some());
        Vec::from_iter(failed.map(|it| it.member.is_failure_confirmed))
    };
    assert_eq!((failures(0), failures(3)), (vec![false; 4], vec![true]));
    w.act(&Action::Heal);
    w.wait_for("all list the new labels", 30 * SECOND, |w| all_list(w, "new"));
    w.assert_no_violation();
}

/// An agent that has just left no longer learns from gossip who has failed or moved, but it still has its connections.
#[test]
fn departed_agent_reports_no_service_at_an_address_that_changes_hands() {
    for delay_ms in (0..600).step_by(100) {
        let mut plan = plan(8);
        (plan.knobs.is_fleet, plan.knobs.events_us, plan.knobs.mesh_max) = (true, 5 * SECOND, 3);
        let mut w = World::formed_with(plan);
        w.run_to(w.at + 10 * SECOND);
        // The departing agent waits in vain for the isolated one to confirm the departure.
        w.act(&Action::Isolate { agent: 3 });
        w.run_to(w.at + SECOND);
        w.act(&Action::TakeAddress { agent: 2, from: 3, down_us: 30 * SECOND });
        w.run_to(w.at + delay_ms * MS);
        w.act(&Action::Leave { agent: 6, down_us: 30 * SECOND });
        w.run_to(w.at + 5 * SECOND);
        w.assert_no_violation();
    }
}
