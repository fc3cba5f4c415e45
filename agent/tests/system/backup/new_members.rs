//! Tests that a new agent gets a copy of a restored log, whatever that log contains.

use crate::harness::cluster::{Cluster, wait_until};
use crate::harness::output::CommandOutput;
use crate::topics::fixture::cluster_of;
use std::fs;

/// The main log and the shards of a plain and of a compacted topic.
const LOGS: [&str; 3] = ["0", "1", "2"];

#[track_caller]
fn run(cluster: &Cluster, name: &str, line: &str) -> CommandOutput {
    let args: Vec<&str> = line.split(' ').chain(["--timeout", "60s"]).collect();
    cluster.run_via(name, &args)
}

/// Runs the commands `history` on each log of a single agent, restores its backup, and adds two agents. They must get a
/// vote in each log, and then serve `expected` from it without the restored agent.
fn assert_restored_logs_are_copied(history: &[&str], expected: &str) {
    let mut cluster = cluster_of(1);
    run(&cluster, "n1", "autopilot config --set stabilization=0s").ok();
    run(&cluster, "n1", "topic create plain --shards 1").ok();
    run(&cluster, "n1", "topic create compacted --shards 1 --compact --min-lag 0s").ok();
    for log in LOGS {
        history.iter().for_each(|line| drop(run(&cluster, "n1", &format!("{line} --shard {log}")).ok().to_owned()));
    }
    run(&cluster, "n1", "topic compact compacted").ok();
    let backup = cluster.path("backup");
    cluster.run_via("n1", &["backup", backup.to_str().unwrap()]).ok();
    cluster.kill("n1");
    fs::remove_dir_all(cluster.data("n1")).unwrap();
    cluster.run(&["restore", backup.to_str().unwrap(), "--data", cluster.data("n1").to_str().unwrap()]).ok();
    cluster.start("n1", &[]);
    // Each policy writes a checkpoint marker, after which the state forgets the one at which the log starts.
    for (log, days) in LOGS.into_iter().flat_map(|log| [(log, 30), (log, 40)]) {
        let keep = format!("log keep --age {days}d --yes --shard {log}");
        wait_until("the policy is set", || (run(&cluster, "n1", &keep).code == 0).then_some(()));
    }

    let seed = cluster.addr("n1").to_string();
    ["n2", "n3"].into_iter().for_each(|name| cluster.start(name, &["--join", &seed]));
    for log in LOGS {
        wait_until(&format!("log {log} tolerates a failure"), || {
            let status = run(&cluster, "n1", &format!("status --shard {log} --format json"));
            (status.code == 0 && status.json()["tolerates"] == 1).then_some(())
        });
    }
    cluster.stop("n1");
    for log in LOGS {
        let tail = format!("tail --shard {log} -o start --read linear --print %value");
        assert_eq!(run(&cluster, "n2", &tail).ok(), expected, "log {log}");
    }
}

#[test]
fn empty_restored_logs_are_copied() {
    assert_restored_logs_are_copied(&[], "");
}

#[test]
fn restored_logs_with_all_their_records_are_copied() {
    assert_restored_logs_are_copied(&["append a --key a", "append b --key b"], "ab");
}

#[test]
fn trimmed_restored_logs_are_copied() {
    assert_restored_logs_are_copied(&["append a --key a", "append b --key b", "log trim --before 1 --yes"], "b");
}

#[test]
fn restored_logs_whose_records_were_all_trimmed_are_copied() {
    assert_restored_logs_are_copied(&["append a --key a", "log trim --before 1 --yes"], "");
}
