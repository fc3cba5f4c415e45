//! Files and folders that are deleted or shortened, in the main log and in a shard.

use crate::harness::cluster::{Cluster, wait_until};
use crate::topics::fixture::{append, cluster_of, create_topic, shard_client, shard_folders, values};
use quorate::client::Client;
use serde_json::json;
use std::fs;
use std::path::PathBuf;

/// Starts a cluster whose main log and shard 1 have the records `first` and `second`.
fn cluster_with_records(agents: usize) -> Cluster {
    let cluster = cluster_of(agents);
    create_topic(&cluster, "t", 1);
    append_to_both(&cluster, "first");
    append_to_both(&cluster, "second");
    cluster
}

fn both_logs(cluster: &Cluster) -> [Client; 2] {
    [cluster.client("n1"), shard_client(cluster, "n1", 1)]
}

fn append_to_both(cluster: &Cluster, value: &str) {
    both_logs(cluster).iter().for_each(|log| _ = append(cluster, log, &format!("<{value}>")));
}

/// Waits until both logs of `agent` have a file with `value`. Returns these files, each with the value's position.
fn files_with(cluster: &Cluster, agent: &str, value: &str) -> [(PathBuf, u64); 2] {
    let find = |file: fs::DirEntry| {
        let at = memchr::memmem::find(&fs::read(file.path()).ok()?, format!("<{value}>").as_bytes())?;
        file.path().extension().is_some_and(|it| it != "tmp").then(|| (file.path(), at as u64))
    };
    [cluster.data(agent), shard_folders(cluster, agent)[&1].clone()].map(|folder| {
        wait_until(&format!("{agent} stores {value}"), || {
            fs::read_dir(folder.join("log")).ok()?.flatten().find_map(find)
        })
    })
}

fn restart_all(cluster: &mut Cluster) {
    let agents = cluster.running();
    agents.iter().for_each(|agent| cluster.kill(agent));
    agents.iter().for_each(|agent| cluster.restart(agent, &[]));
}

#[track_caller]
fn assert_values(cluster: &Cluster, expected: &[&str]) {
    both_logs(cluster).iter().for_each(|log| assert_eq!(values(cluster, log), expected));
}

#[test]
fn last_copy_that_is_deleted_while_it_is_written_is_reported_and_restored() {
    let mut cluster = cluster_with_records(1);
    files_with(&cluster, "n1", "second").iter().for_each(|(file, _)| fs::remove_file(file).unwrap());
    append_to_both(&cluster, "third");
    wait_until("status reports the deletion", || {
        let status = cluster.run_via("n1", &["status", "--format", "json"]).json();
        status["problem_codes"].as_array()?.contains(&json!("E0192")).then_some(())
    });
    wait_until("doctor reports it", || cluster.run_via("n1", &["doctor"]).out.contains("E0192").then_some(()));
    files_with(&cluster, "n1", "third");
    append_to_both(&cluster, "fourth");
    restart_all(&mut cluster);
    assert_values(&cluster, &["<first>", "<second>", "<third>", "<fourth>"]);
}

#[test]
fn file_that_is_deleted_just_before_a_shutdown_is_restored() {
    let mut cluster = cluster_with_records(1);
    files_with(&cluster, "n1", "second").iter().for_each(|(file, _)| fs::remove_file(file).unwrap());
    cluster.stop("n1");
    cluster.restart("n1", &[]);
    assert_values(&cluster, &["<first>", "<second>"]);
}

/// A job that cleans up old files finds these first.
#[test]
fn deleted_node_key_is_written_again() {
    let mut cluster = cluster_with_records(1);
    let files = ["node.key", "node.key.copy"].map(|name| cluster.data("n1").join(name));
    files.iter().for_each(|file| fs::remove_file(file).unwrap());
    wait_until("both files are back", || files.iter().all(|file| file.exists()).then_some(()));
    fs::remove_file(&files[0]).unwrap();
    fs::remove_file(&files[1]).unwrap();
    cluster.stop("n1");
    cluster.restart("n1", &[]);
    assert_values(&cluster, &["<first>", "<second>"]);
}

#[test]
fn shortened_segment_is_repaired_without_a_read_or_a_restart() {
    let cluster = cluster_with_records(3);
    let agent = cluster.leader();
    files_with(&cluster, &agent, "second");
    for (file, at) in files_with(&cluster, &agent, "first") {
        fs::OpenOptions::new().write(true).open(file).unwrap().set_len(at).unwrap();
    }
    files_with(&cluster, &agent, "second");
    cluster.wait_status(&agent, "no problem", |status| status.problems.is_empty() && status.disk.damaged_ranges == 0);
    assert_values(&cluster, &["<first>", "<second>"]);
}

#[test]
fn deleted_older_segment_is_repaired_without_a_read_or_a_restart() {
    let mut cluster = cluster_with_records(3);
    files_with(&cluster, "n2", "second");
    // A restart begins a new segment.
    cluster.stop("n2");
    cluster.restart("n2", &[]);
    append_to_both(&cluster, "third");
    files_with(&cluster, "n2", "third");
    files_with(&cluster, "n2", "first").iter().for_each(|(file, _)| fs::remove_file(file).unwrap());
    files_with(&cluster, "n2", "first");
    cluster.wait_status("n2", "no damage", |status| status.disk.damaged_ranges == 0);
}

/// Deletes the replica of shard 1 on `agent`, and waits until the leader knows.
fn lose_replica(cluster: &mut Cluster, agent: &str) {
    cluster.kill(agent);
    fs::remove_dir_all(&shard_folders(cluster, agent)[&1]).unwrap();
    cluster.restart(agent, &[]);
    wait_until("the loss is reported", || {
        let output = cluster.run_via("n1", &["rebuild", agent, "--dry-run"]);
        output.out.starts_with("would rebuild shard 1").then_some(())
    });
}

#[test]
fn lost_replica_is_rebuilt_in_place_unless_the_majority_is_lost() {
    let mut cluster = cluster_with_records(3);
    let rebuild = |cluster: &Cluster, agent| {
        cluster.run_via("n1", &["rebuild", agent, "--yes", "--timeout", "60s", "--format", "json"])
    };
    assert_eq!(rebuild(&cluster, "n3").json()["lost"], json!([]));
    rebuild(&cluster, "nobody").json_error(8);
    cluster.run_via("n1", &["rebuild", "nobody", "--dry-run"]).one_error(8);
    cluster.run_via("n1", &["rebuild", "n3", "--shard", "99", "--dry-run"]).one_error(8);
    cluster.stop("n3");
    wait_until("the dry run is refused for an agent that is down", || {
        (cluster.run_via("n1", &["rebuild", "n3", "--dry-run"]).code == 10).then_some(())
    });
    cluster.restart("n3", &[]);
    lose_replica(&mut cluster, "n3");
    wait_until("doctor names the command", || {
        cluster.run_via("n1", &["doctor"]).out.contains("quorate rebuild").then_some(())
    });
    assert_eq!(rebuild(&cluster, "n3").json(), json!({"v": 1, "agent": "n3", "lost": [1], "rebuilt": true}));
    files_with(&cluster, "n3", "second");

    // The new replica is a voter, so the shard survives another loss.
    lose_replica(&mut cluster, "n2");
    append_to_both(&cluster, "third");
    assert_values(&cluster, &["<first>", "<second>", "<third>"]);

    lose_replica(&mut cluster, "n3");
    let refused = rebuild(&cluster, "n3").json_error(10).to_string();
    assert!(refused.contains("quorate recover --shard 1"), "{refused}");
}
