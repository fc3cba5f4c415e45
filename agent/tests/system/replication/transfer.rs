//! Tests deliberate leadership transfers, during which appending clients see a pause but no error.

use crate::harness::cluster::{Cluster, wait_until};
use crate::support::history::{self, Load, longest_ack_gap};
use quorate_certs::Role;
use std::time::Instant;

/// Runs `quorate transfer` under load through every agent, with and without a target. The target becomes leader, no
/// append fails, and the output has the documented format.
#[test]
fn leadership_transfer_under_load_fails_no_append() {
    let cluster = Cluster::of(4);
    let load = Load::on(&cluster, 4);
    let learner = cluster.status("n1").unwrap().learners[0].clone();
    let mut gaps = vec![];
    for round in 0..4 {
        let leader = cluster.leader();
        let voters = cluster.status("n1").unwrap().voters;
        let successor = voters.into_iter().find(|name| *name != leader).unwrap();
        let through = ["n1", "n2", "n3", "n4"][round];
        load.wait_ack_after(Instant::now());
        let started = Instant::now();
        if round % 2 == 0 {
            let output = cluster.run_via(through, &["transfer", &successor, "--format", "json"]).json();
            assert_eq!(
                (&output["v"], &output["from"], &output["to"]),
                (&1.into(), &leader.into(), &successor.clone().into())
            );
            assert!(output["ms"].as_u64().is_some(), "{output}");
            cluster.wait_status(through, "the successor is leader", |s| s.leader.as_ref() == Some(&successor));
        } else {
            let output = cluster.run_via(through, &["transfer"]);
            let new =
                cluster.wait_status(through, "another leader", |s| s.leader.as_ref().is_some_and(|l| *l != leader));
            let new = new.leader.unwrap();
            assert!(
                output.ok().starts_with(&format!("{new} leads  (")) && output.ok().ends_with(" ms)\n"),
                "{}",
                output.out
            );
        }
        gaps.push(load.wait_ack_after(started));
    }
    let leader = cluster.leader();
    assert_eq!(cluster.run_via("n1", &["transfer", &leader]).ok(), format!("{leader} leads already\n"));
    let same = cluster.run_via("n2", &["transfer", &leader, "--format", "json"]).json();
    assert_eq!((&same["from"], &same["to"], &same["ms"]), (&leader.clone().into(), &leader.into(), &0.into()));
    let refused = cluster.run_via("n2", &["transfer", &learner]);
    assert!(refused.one_error(10).contains("learner"), "{}", refused.err);
    let unknown = cluster.run_via("n2", &["transfer", "nobody"]);
    assert!(unknown.one_error(8).contains("nobody"), "{}", unknown.err);
    let weak = cluster.client_certs("writer", Role::Append);
    cluster.run_via_as("n1", &weak, &["transfer"]).one_error(4);

    let history = load.stop(&cluster);
    let summary = history::verify(&cluster, &cluster.running(), &history);
    println!("figure: transfers, first ack after asking {gaps:?}, {summary:?}");
    assert_eq!((summary.not_applied, summary.unknown), (0, 0), "{summary:?}");
}

/// A transfer to a dead voter is rejected with the reason, and the leader keeps leading. Without a leader, the command
/// exits with code 6.
#[test]
fn leadership_transfer_fails_with_dead_target_or_no_leader() {
    let mut cluster = Cluster::of(3);
    let leader = cluster.leader();
    let others: Vec<_> = cluster.running().into_iter().filter(|name| *name != leader).collect();
    cluster.kill(&others[0]);
    let dead = others[0].clone();
    wait_until("its death is noticed", || {
        let output = cluster.run_via(&leader, &["transfer", &dead, "--timeout", "3s"]);
        match output.code {
            10 => Some(output),
            7 => None,
            other => panic!("exit {other}: {}", output.err),
        }
    });
    let leader = cluster.leader();
    let other = cluster.other_than(&leader);
    assert_eq!(cluster.run_via(&leader, &["append", "still served"]).code, 0);
    cluster.kill(&other);
    cluster.wait_status(&leader, "no leader", |s| s.leader.is_none());
    let no_leader = cluster.run_via(&leader, &["transfer", "--timeout", "2s"]);
    assert!(no_leader.one_error(6).contains("leader"), "{}", no_leader.err);
}

/// The leader is repeatedly stopped with SIGTERM under load. Each time, it transfers leadership before it exits and
/// logs the transfer. No record is lost and no append fails. The test prints how long appends were stalled.
#[test]
fn leader_transfers_leadership_on_sigterm() {
    let mut cluster = Cluster::of(3);
    let load = Load::on(&cluster, 6);
    let mut stops = vec![];
    for _ in 0..3 {
        let leader = cluster.leader();
        load.wait_ack_after(Instant::now());
        let stopped_at = Instant::now();
        cluster.stop(&leader);
        let took = stopped_at.elapsed();
        load.wait_ack_after(Instant::now());
        stops.push((stopped_at, took));
        cluster.wait_log(&leader, &["handing leadership over to", "this agent stops"]);
        cluster.wait_log(&leader, &["leads,", "after the handover began"]);
        cluster.restart(&leader, &[]);
        cluster.wait_group(3, 0);
        let other = cluster.other_than(&leader);
        cluster.wait_member(&other, "everybody as alive", |all| all.iter().all(|m| m.state == "alive"));
    }
    let history = load.stop(&cluster);
    let gaps: Vec<_> =
        stops.iter().map(|(stopped_at, took)| longest_ack_gap(&history, *stopped_at, *stopped_at + *took)).collect();
    let took: Vec<_> = stops.iter().map(|(_, took)| *took).collect();
    let summary = history::verify(&cluster, &cluster.running(), &history);
    println!(
        "figure: SIGTERM of the leader: longest time without an ack {gaps:?}, stopped after {took:?}, {summary:?}"
    );
    assert_eq!(summary.not_applied, 0, "{summary:?}");
    assert_eq!(summary.unknown, 0, "{summary:?}");
}
