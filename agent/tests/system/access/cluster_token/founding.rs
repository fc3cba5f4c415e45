//! Founding: identical machines give exactly one cluster, whatever their order and their disks.
//!
//! For a long run, set `QUORATE_FOUNDINGS`.

use super::{Fleet, name};
use crate::harness::cluster::wait_until;
use crate::membership::bootstrap_expect::Rng;
use crate::support::data::copy_dir;
use std::collections::BTreeSet;
use std::time::Duration;

const FOUNDINGS_DEFAULT: u64 = 3;

#[test]
fn machines_in_random_order_with_random_kills_found_exactly_one_cluster() {
    let runs = std::env::var("QUORATE_FOUNDINGS").map_or(FOUNDINGS_DEFAULT, |runs| runs.parse().unwrap());
    for run in 0..runs {
        let (machines, mut random) = (3 + run as usize % 3, Rng(run.wrapping_mul(77) + 1));
        let mut fleet = Fleet::new(machines, machines);
        let mut order = Vec::from_iter(0..machines);
        (1..machines).rev().for_each(|last| order.swap(last, random.below(last as u64 + 1) as usize));
        for machine in order {
            fleet.start(machine);
            std::thread::sleep(Duration::from_millis(random.below(60)));
        }
        for _ in 0..=random.below(3) {
            std::thread::sleep(Duration::from_millis(random.below(250)));
            let victim = random.below(machines as u64) as usize;
            fleet.cluster.kill(&name(victim));
            std::thread::sleep(Duration::from_millis(random.below(200)));
            fleet.start(victim);
        }
        let log = fleet.one_log(0..machines);
        let output: String = (0..machines).map(|machine| fleet.cluster.log(&name(machine))).collect();
        let created = output.split("bootstrapped log ").skip(1).filter_map(|rest| rest.split_whitespace().next());
        let created = BTreeSet::from_iter(created);
        assert!(created.iter().all(|id| log == *id), "run {run}: {created:?} were created, and {log} is used");
        (0..machines).for_each(|machine| _ = fleet.retry(machine, "append one --id once"));
    }
    println!("figure: {runs} foundings with a cluster token and random kills gave one cluster each");
}

/// With another node id, the founders would report the agent's first self as a failed member.
#[test]
fn agents_that_are_not_needed_for_the_founding_join_as_the_same_nodes() {
    let mut fleet = Fleet::new(5, 5);
    (0..5).for_each(|machine| fleet.start(machine));
    fleet.one_log(0..5);
    for machine in 0..5 {
        let log = fleet.cluster.log(&name(machine));
        let prefix = format!("agent {} (node ", name(machine));
        let nodes = BTreeSet::from_iter(log.split(&prefix).skip(1).map(|rest| &rest[..16]));
        let has_voted_in_vain = log.contains("agreed to bootstrap") && log.contains("instead of founding one");
        assert!(nodes.len() == 1 || has_voted_in_vain, "{log}");
    }
}

#[test]
fn same_command_run_twice_uses_the_stored_identity() {
    let mut fleet = Fleet::founded(3);
    fleet.retry(0, "append first");
    let before = Vec::from_iter((0..3).map(|machine| fleet.wait_member(machine)));
    (0..3).for_each(|machine| fleet.cluster.stop(&name(machine)));
    (0..3).for_each(|machine| fleet.start(machine));
    for (machine, before) in before.iter().enumerate() {
        let after = fleet.wait_member(machine);
        assert_eq!((&after["node"], &after["log_id"]), (&before["node"], &before["log_id"]));
    }
    assert_eq!(fleet.retry(1, "tail -o start --read linear")["value"], "first");
    assert_eq!(fleet.retry(2, "ca show")["generation"], 1);
}

#[test]
fn agents_serve_nothing_and_are_not_ready_before_the_founding() {
    let mut fleet = Fleet::new(3, 3);
    fleet.start_with(0, "token", &["--expect", "3", "--http", "127.0.0.1:0"]);
    fleet.start(1);
    fleet.wait_status(0, "3 expected, 2 connected");
    for line in ["append early", "ca show", "token create agent", "kv put a b"] {
        let output = fleet.run(0, &format!("{line} --timeout 1s"));
        assert!(output.code != 0 && output.out.is_empty(), "{line}: {}", output.out);
    }
    assert_ne!(fleet.run(0, "status --check").code, 0);
    fleet.start(2);
    fleet.one_log(0..3);
    fleet.retry(0, "status --check");
}

#[test]
fn wiped_founder_rejoins_with_the_same_command() {
    let mut fleet = Fleet::founded(3);
    let log = fleet.one_log(0..3);
    fleet.wipe(1);
    fleet.start(1);
    fleet.wait_log(1, "the name n1 belongs to an agent");
    assert_eq!(fleet.one_log(0..3), log);
}

/// The survivor has no quorum, and once it is stopped, the others still remember it.
#[test]
fn survivor_keeps_wiped_machines_from_founding_until_it_is_recovered() {
    let mut fleet = Fleet::new(4, 3);
    (0..3).for_each(|machine| fleet.start(machine));
    fleet.one_log(0..3);
    fleet.retry(0, "append first");
    fleet.retry(0, "tail -o start --read linear");
    wait_until("n0 has the signing key", || fleet.cluster.data("n0").join("ca.key").exists().then_some(()));
    (1..3).for_each(|machine| fleet.wipe(machine));
    fleet.join = 0..4;
    (1..4).for_each(|machine| fleet.start(machine));
    (1..4).for_each(|machine| fleet.wait_log(machine, "this agent has met its cluster"));

    fleet.cluster.stop("n0");
    (1..4).for_each(|machine| fleet.cluster.kill(&name(machine)));
    (1..4).for_each(|machine| fleet.start(machine));
    (1..4).for_each(|machine| fleet.wait_log(machine, "no agent answers"));
    let data = fleet.cluster.data("n0").display().to_string();
    let plan = fleet.cluster.run(&["recover", "--data", &data, "--format", "json"]);
    let plan: serde_json::Value = serde_json::from_str(&plan.out).expect(&plan.err);
    fleet.cluster.run(&["recover", "--data", &data, "--confirm", plan["old_log_id"].as_str().unwrap()]).ok();
    fleet.start(0);
    fleet.one_log(0..4);
    assert_eq!(fleet.retry(3, "tail -o start --read linear")["value"], "first");
}

#[test]
fn survivor_without_the_token_keeps_new_machines_from_founding() {
    let mut fleet = Fleet::founded(4);
    fleet.cluster.stop("n0");
    (1..3).for_each(|machine| fleet.wipe(machine));
    fleet.start_with(0, "missing", &[]);
    fleet.wait_status(0, "n0");
    fleet.join = 0..4;
    (1..4).for_each(|machine| fleet.start(machine));
    wait_until("the new machines have met", || {
        (fleet.run(1, "members").out.matches("alive").count() == 3).then_some(())
    });
    for machine in 1..4 {
        fleet.wait_status(machine, "not admitted");
        fleet.wait_log(machine, "does not have this token");
        // The output of a wiped machine still has its first founding.
        let foundings = fleet.cluster.log(&name(machine)).matches("agreed to bootstrap log").count();
        assert_eq!(foundings, usize::from(machine < 3));
    }
}

#[test]
fn fleet_that_is_wiped_founds_an_empty_cluster_that_old_clients_refuse() {
    let mut fleet = Fleet::founded(3);
    fleet.retry(0, "append first");
    let (before, old_certs) = (fleet.wait_member(0), fleet.cluster.path("old"));
    copy_dir(&fleet.cluster.identity_dir("n0"), &old_certs);
    (0..3).for_each(|machine| fleet.wipe(machine));
    (0..3).for_each(|machine| fleet.start(machine));
    assert_ne!(fleet.one_log(0..3), before["log_id"]);
    let after = fleet.wait_member(0);
    assert_eq!(after["cluster"], before["cluster"]);
    assert_eq!(fleet.run(0, "tail -o start --read linear --timeout 60s").ok(), "");
    let (addr, certs) = (fleet.addrs[0].to_string(), old_certs.display().to_string());
    fleet.cluster.run(&["status", "--addr", &addr, "--certs", &certs]).one_error(4);
}

#[test]
fn machines_wait_while_most_of_a_cluster_could_be_silent_or_a_name_does_not_resolve() {
    let mut fleet = Fleet::new(5, 5);
    (0..3).for_each(|machine| fleet.start(machine));
    fleet.wait_status(0, "could have bootstrapped a second log");
    fleet.start(3);
    fleet.one_log(0..4);

    // An agent on a loopback address refuses a remote join address.
    let mut fleet = Fleet::new(1, 1);
    let mut command = fleet.cluster.command(&["agent", "--name", "n0", "--bind", "0.0.0.0:0", "--expect", "3"]);
    command.args(["--join", "absent.invalid:7373", "--data"]).arg(fleet.cluster.data("n0"));
    command.env("QUORATE_TOKEN", fleet.token());
    fleet.cluster.spawn_without_waiting("n0", command);
    fleet.wait_status(0, "founds no cluster while one may run at a join address: absent.invalid");
}

/// Machines that are cut off from the first cluster, or a staging fleet that reuses the token.
#[test]
fn second_cluster_of_one_token_stays_separate_and_is_reported() {
    let mut fleet = Fleet::founded(7);
    fleet.join = 3..6;
    (3..6).for_each(|machine| fleet.start(machine));
    assert_ne!(fleet.one_log(0..3), fleet.one_log(3..6));
    assert_eq!(fleet.wait_member(0)["cluster"], fleet.wait_member(3)["cluster"]);
    assert_ne!(fleet.retry(0, "ca show")["pem"], fleet.retry(3, "ca show")["pem"]);

    fleet.join = 0..6;
    fleet.start(6);
    fleet.wait_log(6, "belong to two clusters");
    fleet.cluster.stop("n3");
    fleet.start(3);
    fleet.wait_status(3, "has the same token, but belongs to another cluster");
    assert_ne!(fleet.run(3, "status --check").code, 0);
    assert_eq!(fleet.retry(0, "members")["members"].as_array().unwrap().len(), 3);

    (3..6).for_each(|machine| fleet.cluster.kill(&name(machine)));
    assert_eq!(fleet.wait_member(6)["log_id"], fleet.one_log(0..3));
}
