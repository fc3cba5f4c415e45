//! Tests that without a quorum nothing is acknowledged, no request hangs, and every reported outcome is accurate.

use crate::harness::cluster::{Cluster, wait_until};
use crate::support::history::{self, Attempt, Outcome};
use quorate::client::{ReadLevel, TailFrom};
use std::time::Duration;

/// The client's timeout for one append.
const TIMEOUT: Duration = Duration::from_secs(2);
/// Extra time allowed beyond the timeout on a loaded machine.
const SLACK: Duration = Duration::from_secs(6);

/// With two of three voters dead, an append fails within its timeout as not applied (exit code 6) or unknown (7). A
/// record reported as not applied never appears, even after the voters return.
#[test]
fn append_without_quorum_fails_in_time_with_accurate_outcome() {
    let mut cluster = Cluster::of(3);
    assert_eq!(cluster.run_via("n1", &["append", "first"]).ok(), "0\n");
    let leader = cluster.leader();
    let others: Vec<_> = cluster.running().into_iter().filter(|name| *name != leader).collect();
    for name in &others {
        cluster.kill(name);
    }
    // The leader may not have noticed the failures yet. It then writes the entry, but no follower acknowledges it.
    let at_once = cluster.run_via(&leader, &["append", "at once", "--timeout", "2s"]);
    assert!(at_once.took < TIMEOUT + SLACK, "{:?}", at_once.took);
    let output = at_once.one_error(at_once.code);
    match at_once.code {
        7 => assert!(output.contains("unknown") && output.contains("is in the log"), "{output}"),
        6 => assert!(output.contains("quorum") || output.contains("leader"), "{output}"),
        other => panic!("exit {other}: {output}"),
    }
    cluster.wait_status(&leader, "no leader", |s| s.leader.is_none() && !s.healthy);

    // Without a leader, the append is reported as not applied. An agent that is short of CPU time may respond too late,
    // which makes the outcome unknown, so retry.
    let mut failed_appends = vec![];
    let later = wait_until("an append is surely not applied", || {
        let value = format!("later {}", failed_appends.len());
        let output = cluster.run_via(&leader, &["append", &value, "--timeout", "2s", "--format", "json"]);
        assert!(output.took < TIMEOUT + SLACK, "{:?}", output.took);
        assert!([6, 7].contains(&output.code), "exit {}: {}", output.code, output.err);
        let error = output.json_error(output.code);
        let expected = if output.code == 6 { ("no_quorum", "not_applied") } else { ("unknown", "unknown") };
        assert_eq!((&error["code"], &error["outcome"]), (&expected.0.into(), &expected.1.into()), "{error}");
        failed_appends.push((value, output.code));
        (output.code == 6).then_some(output)
    });

    // A library client gets the same errors, and a linearizable read fails instead of returning stale data.
    let client = cluster.client(&leader);
    let mut attempts = vec![];
    for i in 0..3 {
        let attempt = cluster.block_on(Attempt::make(&client, vec![format!("lonely {i}")], Duration::from_secs(1)));
        assert!(!attempt.is_acked() && attempt.took() < TIMEOUT + SLACK, "{attempt:?}");
        attempts.push(attempt);
    }
    let read = cluster.run_via(&leader, &["tail", "--read", "linear", "--timeout", "2s"]);
    read.one_error(6);
    assert!(cluster.run_via(&leader, &["tail", "--read", "committed"]).ok().contains("  first\n"));
    assert_eq!(cluster.run_via(&leader, &["status", "--check"]).code, 9);

    // `leave` also fails within its timeout.
    wait_until("`leave` fails with a definite outcome", || {
        let output = cluster.run_via(&leader, &["leave", "--timeout", "2s"]);
        assert!([6, 7].contains(&output.code), "exit {}: {}", output.code, output.err);
        assert!(output.took < TIMEOUT + SLACK, "{:?}", output.took);
        (output.code == 6).then_some(())
    });

    for name in &others {
        cluster.restart(name, &[]);
    }
    cluster.wait_group(3, 0);
    let healed = cluster.block_on(Attempt::make(&client, vec!["healed".into()], Duration::from_secs(30)));
    assert!(healed.is_acked(), "{healed:?}");
    attempts.push(healed);
    history::verify(&cluster, &cluster.running(), &attempts);
    let log = history::read(&cluster, "n1").1;
    assert!(failed_appends.iter().all(|(value, code)| *code == 7 || !log.contains(value)), "{log:?}");
    assert!(at_once.code == 7 || !log.contains(&"at once".to_owned()), "{log:?}");
    println!("figure: without a quorum exit {} after {:?}, then 6 after {:?}", at_once.code, at_once.took, later.took);
}

/// With a majority paused rather than dead, every append fails within its timeout, through a follower as well as the
/// leader. After the agents resume, the log is consistent with every reported outcome.
#[test]
fn appends_time_out_with_accurate_outcome_while_majority_is_paused() {
    let cluster = Cluster::of(3);
    let leader = cluster.leader();
    let follower = cluster.other_than(&leader);
    let third = cluster.running().into_iter().find(|name| *name != leader && *name != follower).unwrap();
    let (at_leader, at_follower) = (cluster.pinned(&leader), cluster.pinned(&follower));
    let mut attempts = vec![];
    let mut make = |client, value: &str| {
        let attempt = cluster.block_on(Attempt::make(client, vec![value.into()], TIMEOUT));
        assert!(attempt.took() < TIMEOUT + SLACK, "{attempt:?}");
        attempts.push(attempt.clone());
        attempt
    };
    assert_eq!(make(&at_leader, "a").outcome, Outcome::Acked(0));
    assert_eq!(make(&at_follower, "b").outcome, Outcome::Acked(1));
    // Pause the leader and the third agent, so that the follower's forwarded requests get no response.
    cluster.pause(&third);
    cluster.pause(&leader);
    for i in 0..3 {
        let attempt = make(&at_follower, &format!("through the follower {i}"));
        assert!(!attempt.is_acked(), "{attempt:?}");
    }
    // A request to the paused agent itself fails within its timeout.
    let unresponsive = cluster.run_via(&leader, &["status", "--timeout", "1s"]);
    unresponsive.one_error(3);
    assert!(unresponsive.took < TIMEOUT + SLACK, "{:?}", unresponsive.took);
    // Resume only the leader, with both followers paused.
    cluster.pause(&follower);
    cluster.signal(&leader, "CONT");
    for i in 0..3 {
        let attempt = make(&at_leader, &format!("through the leader {i}"));
        assert!(!attempt.is_acked(), "{attempt:?}");
    }
    cluster.signal(&follower, "CONT");
    cluster.signal(&third, "CONT");
    cluster.wait_group(3, 0);
    let last = cluster.client(&follower);
    let healed = cluster.block_on(Attempt::make(&last, vec!["healed".into()], Duration::from_secs(30)));
    assert!(healed.is_acked(), "{healed:?}");
    attempts.push(healed);
    println!("figure: {:?}", history::verify(&cluster, &cluster.running(), &attempts));
    // With all agents resumed, linearizable reads work again.
    let tail = TailFrom { read: ReadLevel::Linear, ..TailFrom::default() };
    let mut tail = cluster.pinned(&third).tail(tail);
    assert!(cluster.block_on(tail.next()).unwrap().is_ok());
}
