//! Tests that `verify` and `doctor` fail for a data directory that has intact entries, but that an agent could not open.

use crate::harness::cluster::{Cluster, wait_until};
use crate::harness::own::OwnCluster;
use crate::support::data::copy_dir;
use crate::topics::fixture::{shard_folders, wait_for_level};
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

const CA: &str = "identity/ca.pem";

/// Returns a stopped agent whose main log, plain shard 1 and compacted shard 2 are all trimmed.
fn stopped_agent() -> OwnCluster {
    let mut cluster = OwnCluster::of(1);
    wait_for_level(&cluster);
    let run = |line: &str| _ = cluster.retry_on("n1", &Vec::from_iter(line.split(' ')));
    run("topic create plain --shards 1");
    run("topic create table --shards 1 --compact --min-lag 0s");
    for shard in 0..2 {
        run(&format!("append old --shard {shard}"));
        run(&format!("log trim --shard {shard} --before 1 --yes"));
    }
    ["a", "b", "a"].iter().for_each(|key| run(&format!("append value --topic table --key {key}")));
    run("topic compact table --wait --timeout 60s");
    wait_until("all logs are trimmed", || {
        let log = cluster.log("n1");
        let trims = log.lines().filter(|line| line.contains("begins at entry"));
        let shards = trims.map(|line| ["shard=1", "shard=2"].iter().position(|shard| line.contains(shard)));
        (shards.collect::<BTreeSet<_>>().len() == 3).then_some(())
    });
    run("append value --topic table --key c");
    cluster.stop("n1");
    cluster
}

fn files(folder: &Path) -> Vec<PathBuf> {
    fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()).collect()
}

fn remove(path: &Path) {
    if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) }.unwrap();
}

fn replace(path: &Path, with: &Path) {
    remove(path);
    copy_dir(with, path);
}

/// Runs `line` on the directory of `n1`, and returns its exit code and all its output.
fn check(cluster: &Cluster, line: &str) -> (i32, String) {
    let data = cluster.data("n1");
    let output = cluster.run(&Vec::from_iter(line.split(' ').chain(["--data", data.to_str().unwrap()])));
    (output.code, output.out + &output.err)
}

#[test]
fn verify_counts_the_records_of_a_compacted_shard() {
    let cluster = stopped_agent();
    let (code, text) = check(&cluster, "verify");
    assert!(code == 0 && text.contains("shard 2   3 records"), "{text}");
    let (code, text) = check(&cluster, "verify --shard 2 --format json");
    assert!(code == 0 && text.contains("\"records\":3,"), "{text}");
}

#[test]
fn shard_that_has_moved_to_another_agent_is_not_missing() {
    let mut cluster = OwnCluster::of(1);
    wait_for_level(&cluster);
    cluster.retry_on("n1", &["autopilot", "config", "--set", "stabilization=0s"]);
    cluster.retry_on("n1", &["topic", "create", "t", "--shards", "2"]);
    cluster.add("n2", &[]);
    wait_until("a shard has moved", || (shard_folders(&cluster, "n1").len() == 1).then_some(()));
    cluster.stop("n1");
    let (code, text) = check(&cluster, "verify");
    assert_eq!(code, 0, "{text}");
    let (_, text) = check(&cluster, "doctor");
    assert!(!text.contains("E0173"), "{text}");
}

#[test]
fn restored_directory_passes_before_it_has_a_catalog() {
    let mut cluster = stopped_agent();
    cluster.restart("n1", &[]);
    let (backup, restored) = (cluster.path("backup"), cluster.path("restored"));
    let [backup, restored] = [&backup, &restored].map(|path| path.to_str().unwrap());
    cluster.retry_on("n1", &["topic", "compact", "table", "--wait"]);
    cluster.run(&["backup", backup, "--timeout", "60s"]).ok();
    cluster.run(&["restore", backup, "--data", restored]).ok();
    assert!(cluster.run(&["verify", "--data", restored]).ok().contains("shard 2   3 records"));
}

#[test]
fn verify_and_doctor_report_what_keeps_an_agent_from_opening_a_log() {
    let (cluster, other) = (stopped_agent(), stopped_agent());
    let (data, foreign) = (cluster.data("n1"), other.data("n1"));
    let (shards, foreign_shards) = (shard_folders(&cluster, "n1"), shard_folders(&other, "n1"));
    let checkpoints = |shard: u32| shards[&shard].join("checkpoints");
    let both = |names: [&str; 2]| names.map(|name| data.join(name));
    let no_checkpoint = "it has no checkpoint";
    let unusable = "none of its checkpoints is usable";
    // The fault, the shard that it affects, what `verify` says, and what `doctor` says.
    let faults: [(&dyn Fn(), u32, &str, &str); 15] = [
        (&|| remove(&data.join("checkpoints")), 0, no_checkpoint, no_checkpoint),
        (&|| remove(&checkpoints(1)), 1, no_checkpoint, no_checkpoint),
        (&|| files(&checkpoints(2)).iter().for_each(|file| remove(file)), 2, no_checkpoint, no_checkpoint),
        (&|| files(&checkpoints(2)).iter().for_each(|file| fs::write(file, "x").unwrap()), 2, unusable, unusable),
        (&|| replace(&checkpoints(2), &checkpoints(1)), 2, unusable, unusable),
        (&|| replace(&data.join("checkpoints"), &foreign.join("checkpoints")), 0, unusable, unusable),
        (&|| replace(&shards[&2], &shards[&1]), 2, "another log", "another log"),
        (&|| replace(&shards[&2], &foreign_shards[&2]), 2, "another node", "another node"),
        (&|| both(["node.key", "node.key.copy"]).iter().for_each(|file| remove(file)), 0, "node.key", "node.key"),
        (&|| _ = fs::copy(foreign.join("node.key"), data.join("node.key")).unwrap(), 0, "node.key", "node key"),
        (&|| remove(&data.join("identity")), 0, "certificate", "certificate"),
        (&|| remove(&data.join("identity/key.pem")), 0, "key.pem", "key.pem"),
        (&|| replace(&data.join("identity"), &foreign.join("identity")), 0, "another cluster", "belongs to cluster"),
        (&|| _ = fs::copy(foreign.join(CA), data.join(CA)).unwrap(), 0, "ca.pem", "ca.pem"),
        (&|| fs::write(data.join("rejoin"), "x").unwrap(), 0, "log id", "log id"),
    ];
    let intact = cluster.path("intact");
    copy_dir(&data, &intact);
    for (number, (inject, shard, verified, diagnosed)) in faults.into_iter().enumerate() {
        inject();
        for line in ["verify".into(), format!("verify --shard {shard}"), "verify --format json".into()] {
            let (code, text) = check(&cluster, &line);
            assert!(code == 11 && text.contains(verified), "fault {number}, {line}: {text}");
            assert!(!text.contains("damaged   none") || line == "verify" && shard > 0, "fault {number}: {text}");
        }
        let (_, text) = check(&cluster, "doctor --format json");
        assert!(text.contains(diagnosed), "fault {number}: {text}");
        replace(&data, &intact);
    }

    // An agent replaces these by itself.
    ["node.key", "quic.key", "starts"].iter().for_each(|name| remove(&data.join(name)));
    remove(&files(&checkpoints(2))[0]);
    assert_eq!(check(&cluster, "verify").0, 0);
    // The folder of a shard has no keys.
    cluster.run(&["verify", "--data", shards[&2].to_str().unwrap()]).ok();
}
