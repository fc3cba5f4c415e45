//! Cluster formation: agents discover each other and create exactly one log, in any start order.

use super::plan;
use crate::sim::client::OperationOutcome;
use crate::sim::plan::{Action, MS, SECOND};
use crate::sim::world::World;
use std::assert_matches;

/// Three new agents become voters and accept an append within five seconds.
#[test]
fn three_new_agents_become_voters_within_five_seconds() {
    let mut w = World::new(plan(3));
    let operation = loop {
        w.run_to(w.at + 20 * MS);
        if w.machines[2].is_up() {
            break w.begin_append(2, 5 * SECOND);
        }
    };
    w.wait_for("three voters", 5 * SECOND, |w| w.voters() == 3);
    w.wait_for("a first ack", 5 * SECOND, |w| w.is_finished(operation));
    assert_matches!(w.outcome(operation), OperationOutcome::Answered(Ok(_)));
    assert!(w.at < 5 * SECOND);
}

/// Returns the time from the start of two joining agents at `start_us` until three agents vote.
fn time_to_three_voters(start_us: u64, zones: [Option<&str>; 3]) -> u64 {
    let mut three = plan(3);
    three.agents[1..].iter_mut().for_each(|agent| agent.start_us = start_us);
    three.agents.iter_mut().zip(zones).for_each(|(agent, zone)| agent.zone = zone.map(Into::into));
    let mut w = World::new(three);
    w.run_to(start_us);
    w.wait_for("three voters", 5 * SECOND, |w| w.voters() == 3);
    w.at - start_us
}

#[test]
fn new_cluster_promotes_its_first_learners_without_delay() {
    for zones in [[None; 3], [Some("x"), Some("y"), Some("z")]] {
        let took = time_to_three_voters(50 * MS, zones);
        assert!(took < 400 * MS, "{took} us with {zones:?}");
    }
}

#[test]
fn promotion_is_delayed_in_established_cluster_and_in_shared_zone() {
    assert!(time_to_three_voters(20 * SECOND, [None; 3]) > SECOND);
    assert!(time_to_three_voters(50 * MS, [Some("x"), Some("y"), Some("y")]) > SECOND);
}

/// A cluster can form faster than the periodic write of the peer addresses. Without them, the first agent, which has no
/// join address, could not reach the other voters after a restart.
#[test]
fn address_and_boot_of_each_voter_are_persisted_at_once() {
    let persisted_boot = |w: &World, voter: usize| {
        let node = w.machines[voter].node;
        w.machines[0].known.iter().find(|known| known.node == node).map(|known| known.epoch)
    };
    let mut three = plan(3);
    three.agents[1..].iter_mut().for_each(|agent| agent.start_us = 50 * MS);
    let mut w = World::new(three);
    w.wait_for("three voters", 5 * SECOND, |w| w.voters() == 3);
    w.run_to(w.at + 60 * MS);
    assert_eq!([1, 2].map(|voter| persisted_boot(&w, voter)), [Some(1); 2]);

    w.run_to(SECOND + 50 * MS);
    w.act(&Action::Kill { agent: 1, down_us: 10 * MS });
    w.run_to(w.at + 200 * MS);
    assert_eq!(persisted_boot(&w, 1), Some(2));
}

/// Identical machines share one join list. Those that start first find each other and must keep looking for the
/// bootstrapping agent.
#[test]
fn joining_agents_keep_looking_for_late_bootstrap_agent() {
    let mut late = plan(3);
    late.agents[0].start_us = 10 * SECOND;
    for joiner in &mut late.agents[1..] {
        joiner.join = vec![0, 1, 2];
    }
    let mut w = World::new(late);
    w.run_to(10 * SECOND);
    w.wait_for("three voters", 15 * SECOND, |w| w.voters() == 3);
}

/// The bootstrapping agent crashes after writing its log ID but before its first entry. It must not wait forever for a
/// log that only it could have created.
#[test]
fn bootstrap_completes_after_power_loss_midway() {
    for calls in 0..40 {
        let mut alone = plan(1);
        alone.seed = calls;
        let mut w = World::new(alone);
        w.machines[0].disk.power_off_after(calls);
        w.pending_power_loss.insert(0, 100 * MS);
        w.wait_for("it leads", 2 * SECOND, |w| w.leader().is_some());
        w.pending_power_loss.clear();
        w.machines[0].disk.heal();
        w.append_ok(0);
    }
}

/// The bootstrapping agent loses all log files except the metadata, while still in its first term. It must not mistake
/// that for an interrupted bootstrap: it creates no new log under the old ID, and recovers the entries from its peers.
#[test]
fn bootstrap_agent_that_lost_log_files_does_not_bootstrap_again() {
    for agents in [2, 3] {
        let mut w = World::formed(agents);
        w.append_ok(0);
        w.wait_converged(10 * SECOND);
        assert_eq!(w.machines[0].main.durable.hard_state.term.0, 1, "no other member has been leader");
        let log_id = w.machines[0].process.as_ref().unwrap().log_id;
        w.act(&Action::Kill { agent: 0, down_us: SECOND });
        let disk = &w.machines[0].disk;
        let files = disk.names().into_iter().filter(|name| !name.starts_with("meta") && name != "lock");
        assert!(files.map(|name| disk.vanish(&name)).filter(|gone| *gone).count() > 1);
        w.machines[0].corrupted = true;
        w.run_to(w.at + 5 * SECOND);
        w.assert_no_violation();
        let process = w.machines[0].process.as_ref().expect("it starts");
        assert_eq!(process.log_id, log_id);
        if agents == 3 {
            w.wait_converged(20 * SECOND);
            w.append_ok(0);
        }
    }
}

/// A fourth agent becomes a learner, a fifth makes five voters, and an eighth stays outside the Raft group. All of them
/// serve requests.
#[test]
fn voter_count_stays_odd_and_raft_group_is_capped_at_seven() {
    for (agents, voters, members) in [(2, 1, 2), (4, 3, 4), (5, 5, 5), (8, 5, 7)] {
        let mut w = World::formed(agents);
        let c = w.checker.configuration().expect("there is a group").clone();
        assert_eq!((c.voters.len(), c.members().len()), (voters, members), "of {agents}");
        for agent in 0..agents {
            w.append_ok(agent);
            w.read_ok(agent);
        }
        w.assert_no_violation();
    }
}

/// A Raft configuration change has two steps. Between the steps, the cluster cannot survive the loss of the
/// bootstrapping agent. `status` must therefore report three voters only once the cluster can survive the loss of any
/// one voter.
#[test]
fn any_voter_may_fail_as_soon_as_status_reports_three_voters() {
    for (observer, dead) in [(0, 0), (1, 0), (2, 0), (0, 1), (1, 2)] {
        let mut w = World::new(plan(3));
        w.wait_for("two learn", 10 * SECOND, |w| w.status(observer).is_some_and(|s| s.learners.len() == 2));
        while w.status(observer).expect("it is up").voters.len() < 3 {
            assert!(w.at < 20 * SECOND, "three voters");
            w.run_to(w.at + MS / 4);
        }
        w.act(&Action::Kill { agent: dead, down_us: 3_600 * SECOND });
        w.wait_for("one leads", 10 * SECOND, |w| w.leader().is_some_and(|leader| leader != dead));
        w.append_ok((dead + 1) % 3);
    }
}

/// An agent with `--bootstrap` and join addresses discovers an existing cluster. The agent restarts before the cluster
/// has admitted it, while no other agent is up. The cluster already has acknowledged records, so the agent must wait
/// for the others instead of bootstrapping its own log.
#[test]
fn bootstrap_agent_that_has_seen_cluster_creates_no_second_log() {
    let mut both = plan(2);
    both.agents[1].bootstrap = true;
    both.agents[1].join = vec![0];
    both.agents[1].start_us = 5 * SECOND;
    let mut w = World::new(both);
    w.wait_for("a log", 5 * SECOND, |w| w.leader().is_some());
    w.append_ok(0);
    while !w.machines[1].known.iter().any(|known| known.awaits_log) {
        assert!(w.at < 10 * SECOND, "it meets the cluster");
        w.run_to(w.at + MS / 4);
    }
    assert!(w.machines[1].process.as_ref().is_some_and(|process| process.log_id.is_none()), "it was not admitted yet");
    w.act(&Action::Kill { agent: 0, down_us: 60 * SECOND });
    w.act(&Action::Kill { agent: 1, down_us: SECOND });
    w.run_to(w.at + 50 * SECOND);
    assert!(w.machines[1].process.as_ref().is_some_and(|process| process.log_id.is_none()), "it waits");
    w.wait_converged(40 * SECOND);
    w.assert_no_violation();
}

/// The others refuse the agent for longer than its search lasts, because they still hold its name.
#[test]
fn wiped_bootstrap_agent_waits_for_its_name_instead_of_creating_a_second_log() {
    let mut w = World::formed(3);
    w.append_ok(0);
    w.wait_converged(10 * SECOND);
    w.act(&Action::Wipe { agent: 0, down_us: 100 * MS });
    w.machines[0].bootstrap = true;
    let log_id = |w: &World, agent: usize| w.machines[agent].process.as_ref()?.log_id;
    w.wait_for("it has a log", 60 * SECOND, |w| log_id(w, 0).is_some());
    assert_eq!(log_id(&w, 0), log_id(&w, 1));
    w.assert_no_violation();
}

/// Two agents with `--bootstrap` that join each other form one cluster with one log.
#[test]
fn two_bootstrap_agents_joining_each_other_create_one_log() {
    for apart_us in [0, 10 * MS, 2_900 * MS, 3_100 * MS] {
        let mut both = plan(3);
        both.agents[0].join = vec![1];
        both.agents[1].bootstrap = true;
        both.agents[1].join = vec![0];
        both.agents[1].start_us = apart_us;
        let mut w = World::new(both);
        w.wait_for("three voters", 20 * SECOND, |w| w.voters() == 3);
        let logs: Vec<_> = w.machines.iter().filter_map(|m| m.process.as_ref()?.log_id).collect();
        assert!(logs.iter().all(|l| *l == logs[0]), "{apart_us} us apart: {logs:?}");
    }
}
