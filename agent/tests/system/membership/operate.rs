//! Tests operator commands on real agents: a rolling restart that clients do not notice, and the errors that a new user
//! runs into.

use crate::harness::cluster::{Cluster, wait_until};
use crate::support::history::{self, Load};
use quorate::client::{ReadLevel, TailFrom};
use quorate_certs::Role;
use serde_json::{Value, json};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::task::JoinHandle;

/// A background reader that follows the log from its start and asserts that there is no gap, duplicate or error. `next`
/// is the next offset that it expects.
struct TailReader {
    next: Arc<AtomicU64>,
    reader: JoinHandle<()>,
}

impl TailReader {
    fn at(cluster: &Cluster, name: &str) -> Self {
        let next = Arc::new(AtomicU64::new(0));
        let mut tail =
            cluster.client(name).tail(TailFrom { follow: true, read: ReadLevel::Committed, ..TailFrom::default() });
        let seen = Arc::clone(&next);
        let reader = cluster.spawn_task(async move {
            while let Some(item) = tail.next().await {
                let item = item.expect("a tail goes on elsewhere at the same offset");
                assert_eq!(item.offset, seen.load(Ordering::Relaxed), "neither a gap nor a duplicate");
                seen.store(item.offset + 1, Ordering::Relaxed);
            }
        });
        Self { next, reader }
    }
}

/// Follows the README's rolling restart (drain, stop, start, `drain --undo`) for each agent, including the leader,
/// while clients append and tail through all agents. No request fails, no record is lost or duplicated, and every tail
/// sees every record.
#[test]
fn rolling_restart_with_drain_fails_no_request() {
    let mut cluster = Cluster::of(3);
    let load = Load::on(&cluster, 6);
    let readers: Vec<_> = cluster.running().iter().map(|name| TailReader::at(&cluster, name)).collect();
    let mut slowest = Duration::ZERO;
    let (names, before) = (["n1", "n2", "n3"], cluster.status("n1").unwrap().term);
    for name in names {
        load.wait_ack_after(Instant::now());
        // The drain is rejected until the previously restarted agent has caught up, so retry.
        let drained = wait_until("it may be drained", || {
            let output = cluster.run_via(name, &["drain", name, "--format", "json"]);
            assert!([0, 10].contains(&output.code), "{} {}", output.out, output.err);
            (output.code == 0).then(|| output.json())
        });
        assert_eq!(
            (&drained["draining"], &drained["raft"], &drained["tolerates"]),
            (&json!(true), &json!("voter"), &json!(0))
        );
        slowest = slowest.max(Duration::from_millis(drained["ms"].as_u64().unwrap()));
        assert_ne!(cluster.leader(), name);
        let other = cluster.other_than(name);
        cluster.wait_member(&other, "it as draining", |all| all.iter().any(|m| m.name == name && m.draining));
        cluster.stop(name);
        cluster.restart(name, &[]);
        cluster.wait_status(name, "it is still drained", |s| s.draining == [name] && s.leader.is_some());
        assert!(cluster.run_via(name, &["drain", "--undo", name]).ok().starts_with(&format!("{name} serves again; ")));
    }
    load.wait_ack_after(Instant::now());
    let history = load.stop(&cluster);
    for attempt in history.iter().filter(|attempt| !attempt.is_acked()) {
        println!("failed after {:?}: {:?}", attempt.took(), attempt.error);
    }
    let summary = history::verify(&cluster, &cluster.running(), &history);
    println!("figure: {summary:?}, the slowest drain took {slowest:?}");
    assert_eq!(summary.not_applied, 0, "no request fails");
    // On a heavily overloaded machine, a leader that gets no CPU time can be replaced in an unplanned election. Appends
    // sent to that leader have an unknown outcome. So allow unknown outcomes only if some new term did not come from a
    // leadership transfer.
    let handovers: usize = names.iter().map(|n| cluster.log(n).matches("handing leadership over to").count()).sum();
    let new_terms = cluster.status("n1").unwrap().term - before;
    println!("figure: {new_terms} new terms, {handovers} handovers");
    assert!(summary.unknown == 0 || new_terms > handovers as u64, "no request fails");
    let end = cluster.status("n1").unwrap().next;
    for tail_reader in readers {
        wait_until("every tail sees all of it", || {
            assert!(!tail_reader.reader.is_finished(), "a tail failed");
            (tail_reader.next.load(Ordering::Relaxed) >= end).then_some(())
        });
        tail_reader.reader.abort();
    }
}

/// Runs operator commands as a new user would, in text and JSON. Covers mistyped names, unsafe changes, the status
/// output, and the message that an agent reports after it was removed.
#[test]
fn membership_commands_report_results_and_explain_rejections() {
    let mut cluster = Cluster::of(4);
    let leader = cluster.leader();
    let learner = cluster.status(&leader).unwrap().learners[0].clone();
    let keys = |value: &Value| value.as_object().unwrap().keys().cloned().collect::<Vec<_>>();

    // Commands reject mistyped or invalid names, conflicting flags, and a client without the admin role.
    let output = cluster.run_via(&learner, &["drain", "n33"]);
    assert!(output.one_error(8).contains("no agent n33 is known; did you mean n3?"), "{}", output.err);
    let output = cluster.run_via(&learner, &["remove", "paris"]);
    assert!(output.one_error(8).contains("no agent paris is known; list all with `quorate members`"), "{}", output.err);
    let error = cluster.run_via("n1", &["promote", "paris", "--format", "json"]).json_error(8);
    assert_eq!((&error["code"], &error["outcome"]), (&json!("not_found"), &json!("not_applied")));
    assert_eq!(cluster.run_via("n1", &["demote", "N/3"]).code, 2);
    assert_eq!(cluster.run_via("n1", &["promote", "n1", "--undo", "--allow-even"]).code, 2);
    let reader = cluster.client_certs("ro", Role::Append);
    assert!(cluster.run_via_as("n1", &reader, &["drain", "n2"]).one_error(4).contains("admin"));

    // Promotion and demotion.
    let output = cluster.run_via("n1", &["promote", &learner]);
    assert!(output.one_error(10).contains("4 voters tolerate no more failures than 3"), "{}", output.err);
    let promoted = cluster.run_via("n1", &["promote", &learner, "--allow-even", "--format", "json"]).json();
    assert_eq!(keys(&promoted), ["changed", "heir", "ms", "name", "pinned", "raft", "tolerates", "v", "voters"]);
    assert_eq!(
        (&promoted["raft"], &promoted["pinned"], &promoted["tolerates"]),
        (&json!("voter"), &json!("voter"), &json!(1))
    );
    let output = cluster.run_via("n2", &["demote", &learner]);
    assert!(output.ok().starts_with(&format!("{learner} is learner now; 3 voters, ")), "{}", output.out);
    assert!(output.err.contains(&format!("`quorate demote --undo {learner}`")), "{}", output.err);
    assert!(cluster.run_via("n2", &["demote", &learner]).ok().starts_with(&format!("{learner} is learner already; ")));
    let members = cluster.run_via(&leader, &["members", &learner, "--format", "json"]).json();
    assert_eq!(members["members"][0]["pinned"], "learner");
    assert!(cluster.run_via("n3", &["demote", "--undo", &learner]).ok().starts_with("the autopilot decides now"));

    // Drain a voter: the learner becomes a voter instead, and clients that know only the drained agent's address are
    // still served.
    let voter = cluster.status("n1").unwrap().voters.into_iter().find(|v| *v != cluster.leader()).unwrap();
    let output = cluster.run_via(&voter, &["drain", &voter]);
    let text = format!(
        "the cluster tolerates 1 failure now: run `quorate drain --undo {voter}` when the work on its machine is finished\n{learner} votes in its place\n"
    );
    assert!(output.ok().starts_with(&format!("{voter} drained in ")) && output.out.ends_with(&text), "{}", output.out);
    assert!(cluster.run_via(&voter, &["drain", &voter]).ok().starts_with(&format!("{voter} is drained already; ")));
    cluster.run_via(&voter, &["append", "through a drained agent"]).ok();
    assert!(cluster.run_via(&voter, &["tail"]).ok().contains("through a drained agent"));
    assert!(
        cluster
            .run_via("n1", &["members"])
            .ok()
            .lines()
            .any(|l| l.starts_with(&voter) && l.contains(" learner,draining "))
    );
    assert!(cluster.run_via("n1", &["status"]).ok().contains(&format!("draining  {voter}\n")));
    cluster.run_via("n1", &["members", "--wait", &format!("{voter}=draining")]).ok();
    let refused = cluster.run_via("n1", &["transfer", &voter]);
    assert_eq!(refused.code, 10, "{}", refused.err);
    let undone = cluster.run_via("n1", &["drain", &voter, "--undo", "--format", "json"]).json();
    assert_eq!(keys(&undone), ["changed", "draining", "heir", "ms", "name", "raft", "tolerates", "v", "voters"]);
    assert_eq!((&undone["draining"], &undone["changed"]), (&json!(false), &json!(true)));

    // Remove the former learner, which is now a voter, and replace it with the agent that was drained.
    let output = cluster.run_via("n1", &["remove", &learner, "--replace-with", &learner]);
    assert!(output.one_error(10).contains("cannot replace itself"), "{}", output.err);
    let removed = cluster.run_via(&voter, &["remove", &learner, "--replace-with", &voter, "--format", "json"]).json();
    let expected =
        ["certificate_revoked", "changed", "heir", "ms", "name", "node", "removed", "tolerates", "v", "voters"];
    assert_eq!(keys(&removed), expected);
    assert_eq!((&removed["heir"], &removed["changed"]), (&json!(voter), &json!(true)));
    cluster.wait_status(&learner, "it was removed", |s| {
        s.problems.len() == 1 && s.problems[0].contains("an operator has removed this agent") && !s.healthy
    });
    assert!(cluster.run_via(&learner, &["status"]).ok().contains("with a new data directory"));
    assert!(cluster.run_via("n1", &["remove", &learner]).ok().starts_with(&format!("{learner} is removed already")));
    // The old data directory would be rejected. With an empty one, the agent rejoins under the same name.
    cluster.stop(&learner);
    std::fs::remove_dir_all(cluster.data(&learner)).unwrap();
    let seed = cluster.addr(&voter).to_string();
    cluster.start(&learner, &["--join", &seed]);
    cluster.wait_group(3, 1);

    // Without a quorum, commands change nothing and report that.
    let mut voters = cluster.status("n1").unwrap().voters;
    let survivor = voters.pop().unwrap();
    for name in &voters {
        cluster.kill(name);
    }
    cluster.wait_status(&survivor, "there is no leader", |s| s.leader.is_none());
    // On a loaded machine, a late response leaves the outcome unknown, so retry.
    let run_until_not_applied = |args: &[&str]| {
        wait_until("it is known that nothing was done", || {
            let output = cluster.run_via(&survivor, args);
            assert!([6, 7].contains(&output.code), "{} {}", output.code, output.err);
            (output.code == 6).then_some(output)
        })
    };
    let output = run_until_not_applied(&["drain", &survivor, "--timeout", "2s"]);
    // stderr first says why the command is waiting, and ends with the error and its hint.
    assert!(output.err.ends_with("; retry when `quorate status` shows a leader\n"), "{}", output.err);
    assert!(output.err.contains("error: no leader: this agent cannot reach a quorum"), "{}", output.err);
    let error = run_until_not_applied(&["remove", &voters[0], "--timeout", "2s", "--format", "json"]).json_error(6);
    assert_eq!((&error["code"], &error["outcome"]), (&json!("no_quorum"), &json!("not_applied")));
}

/// A command that would cost the cluster its quorum is rejected, and the error suggests a safe alternative.
#[test]
fn unsafe_membership_change_is_rejected_with_safe_alternative() {
    let mut cluster = Cluster::of(3);
    let leader = cluster.leader();
    let others: Vec<String> = cluster.running().into_iter().filter(|name| *name != leader).collect();
    let (b, c) = (&others[0], &others[1]);
    cluster.kill(b);
    // Run `remove` right after the kill. It must already be rejected, because the safety check counts a voter as live
    // only if it responds after the request was made.
    let output = cluster.run_via(&leader, &["remove", c]);
    let expected = format!("start {b} again, or remove {b} first");
    assert!(output.code == 10 && output.err.contains(&expected), "{} {}", output.code, output.err);
    let output = cluster.run_via(c, &["drain", c]);
    assert!(output.one_error(10).contains(&format!("without {c} the cluster would have no quorum")), "{}", output.err);
    let output = cluster.run_via(c, &["demote", c]);
    assert!(output.one_error(10).contains("--allow-even"), "{}", output.err);
    assert!(cluster.run_via(c, &["remove", b]).ok().starts_with(&format!("{b} removed in ")));
    cluster.wait_group(2, 0);
    assert!(cluster.run_via(&leader, &["remove", &leader]).ok().contains("tolerates 0 failures now"));
    let output = cluster.run_via(c, &["remove", c]);
    assert!(output.one_error(10).contains(&format!("{c} is the last voter")), "{}", output.err);
    cluster.run_via(c, &["append", "still here"]).ok();
}
