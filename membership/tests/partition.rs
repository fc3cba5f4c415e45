//! Tests of network partitions: members reconnect without an operator once the partition heals.

use crate::cluster::*;
use quorate_membership::{State, Tags};

fn assert_partition_heals(c: &mut Cluster, left: &[Node], right: &[Node], limit: u64) {
    c.converge(10 * S);
    c.run(S);
    c.clear_events();
    c.cut(left, right);
    c.wait_until(60 * S, "the cut is seen", |c| {
        let sees = |from: &[Node], to: &[Node]| {
            from.iter().all(|at| to.iter().all(|of| c.state(*at, *of) == Some(State::Failed)))
        };
        sees(left, right) && sees(right, left)
    });
    c.run(20 * S);
    c.heal();
    let took = c.converge(limit);
    println!("{} | {}: whole again {} ms after the cut healed", left.len(), right.len(), took / MS);
    c.run(60 * S);
    assert!(c.is_converged(), "it lasts\n{}", c.describe());
    let (a, b) = (left[0], right[0]);
    assert!(c.events(a).contains(&format!("recovered {b}")), "{:?}", c.events(a));
    assert!(c.events(b).contains(&format!("recovered {a}")), "{:?}", c.events(b));
}

#[test]
fn two_partitioned_agents_reconnect() {
    for seed in 1..=5 {
        assert_partition_heals(&mut Cluster::of(2, seed), &[1], &[2], 10 * S);
    }
}

#[test]
fn partitioned_member_rejoins_without_seeds() {
    for seed in 1..=5 {
        let mut c = Cluster::of(3, seed);
        c.run(S);
        for agent in c.agents.values_mut() {
            agent.seeds.clear();
        }
        assert_partition_heals(&mut c, &[1], &[2, 3], 20 * S);
    }
}

#[test]
fn cluster_split_in_half_converges_after_partition_heals() {
    for seed in 1..=3 {
        assert_partition_heals(&mut Cluster::of(5, seed), &[1, 2], &[3, 4, 5], 30 * S);
        assert_partition_heals(&mut Cluster::of(10, seed), &[1, 2, 3, 4, 5], &[6, 7, 8, 9, 10], 60 * S);
    }
}

#[test]
fn fully_isolated_members_converge_after_partition_heals() {
    for seed in 1..=3 {
        let mut c = Cluster::of(5, seed);
        c.converge(10 * S);
        for node in 1..=5 {
            let others: Vec<Node> = (1..=5).filter(|n| *n != node).collect();
            c.cut(&[node], &others);
        }
        c.run(30 * S);
        assert!((1..=5).all(|at| c.agents[&at].core.status().alone));
        c.run(600 * S);
        c.heal();
        let took = c.converge(20 * S);
        println!("seed {seed}: whole again after {} ms", took / MS);
        c.run(60 * S);
        assert!(c.is_converged());
    }
}

#[test]
fn short_partition_causes_no_failure() {
    let mut c = Cluster::of(3, 3);
    c.converge(10 * S);
    c.run(S);
    c.clear_events();
    c.cut(&[1], &[2, 3]);
    c.run(1500 * MS);
    c.heal();
    c.run(30 * S);
    assert!(c.is_converged());
    for at in 1..=3 {
        assert!(!c.events(at).iter().any(|e| e.starts_with("failed")), "{:?}", c.events(at));
    }
}

#[test]
fn lone_agent_keeps_dialling_its_seeds() {
    let mut c = Cluster::new(1);
    c.start(2, vec![addr(1)]);
    c.run(3600 * S);
    assert!(c.agents[&2].core.status().alone);
    c.start(1, vec![]);
    let took = c.converge(10 * S);
    println!("found the late seed after {} ms", took / MS);
}

/// After an hour of partition, the two sides have long declared each other failed. They still retain each other's
/// addresses, so they reconnect once the partition heals.
#[test]
fn hour_long_partition_heals_without_stale_members() {
    for (n, left) in [(2, 1), (3, 1), (5, 2), (10, 5)] {
        for seed in 1..=2 {
            let mut c = Cluster::of(n, seed);
            c.converge(10 * S);
            // Let every pair of members connect once, so that they authenticate each other. A failed member that never
            // authenticated would be removed from the member table sooner.
            c.run(60 * S);
            let (left, right): (Vec<Node>, Vec<Node>) = (1..=n).partition(|node| *node <= left);
            // Remove the seeds, so that members must reconnect by their stored addresses.
            c.agents.values_mut().for_each(|agent| agent.seeds.clear());
            c.cut(&left, &right);
            c.run(3600 * S);
            let gone = left.iter().all(|at| right.iter().all(|of| c.state(*at, *of) == Some(State::Failed)));
            assert!(gone, "{}", c.describe());
            c.heal();
            c.clear_events();
            let took = c.converge(30 * S);
            println!("{n} agents, seed {seed}: whole {} ms after an hour apart", took / MS);
            c.run(120 * S);
            assert!(c.is_converged() && c.has_no_phantom_members(), "it lasts\n{}", c.describe());
            assert!(c.agents.values().all(|a| a.core.members().count() == n as usize), "no ghosts");
            assert_eq!(c.count("failed"), 0, "rejoining causes no failure event");
        }
    }
}

/// A failed member stays listed for a day, and each dial of its address would replace the connection to the new agent.
#[test]
fn address_of_a_failed_member_is_not_dialled_while_another_member_has_it() {
    let mut c = Cluster::of(3, 1);
    c.converge(10 * S);
    c.crash(3);
    c.boot(4, addr(3), vec![addr(1)], Tags::default());
    c.wait_until(60 * S, "4 has replaced 3", |c| {
        [1, 2].iter().all(|at| c.state(*at, 3) == Some(State::Failed) && c.state(*at, 4) == Some(State::Alive))
    });
    c.run(10 * S);
    let dials = c.dials;
    c.run(60 * S);
    assert_eq!(c.dials, dials);

    // The new agent fails too, and the first one returns without join addresses.
    c.crash(4);
    c.boot(3, addr(3), Vec::new(), Tags::default());
    c.wait_until(60 * S, "3 is found again", |c| c.state(1, 3) == Some(State::Alive));
}
