//! Checks the data directories and the backup that the release at commit `9d7fa16c` wrote at feature level 9.
//! `own.sh` shows how they were created.

use super::level4::{assert_same_output, records, run};
use super::sum::Sum;
use super::{DataDirFixture, start, wait_for_level};
use crate::harness::cluster::{Cluster, wait_until};
use crate::museum::shape::{lines, missing};
use quorate::client::ReadLevel;
use quorate_protocol::levels::FEATURE_LEVEL;
use serde_json::Value;
use std::fs;

fn path(cluster: &Cluster, name: &str) -> String {
    cluster.data(name).to_str().unwrap().to_owned()
}

/// Asserts that `current` has exactly the records of the file `expected`. A restore assigns new Raft terms.
#[track_caller]
pub(super) fn assert_same_records(fixture: &DataDirFixture, expected: &str, mut current: Vec<Value>) {
    let mut released = lines(&fixture.text(expected));
    released.iter_mut().for_each(|record| drop(record.as_object_mut().unwrap().remove("term")));
    for all in [&mut released, &mut current] {
        all.sort_by_key(|record| [&record["shard"], &record["offset"]].map(Value::as_u64));
    }
    assert_eq!((released.len(), missing(&released.into(), &current.clone().into())), (current.len(), Vec::new()));
}

/// Asserts that the keys, the state machine, the topic with its worker group, and the rights of clients are as the
/// release left them.
fn assert_state_continues(cluster: &Cluster, fixture: &DataDirFixture) {
    for command in [["kv", "list"], ["machine", "list"], ["log", "pins"], ["access", "share"]] {
        assert_same_output(cluster, fixture, &command);
    }
    let value = |args: &[&str]| run(cluster, args, b"").json()["value"].clone();
    assert_eq!(value(&["kv", "get", "colour", "--store", "other"]), "blau");
    run(cluster, &["kv", "put", "app/colour", "red", "--id", "paint"], b"").ok();
    assert_eq!(value(&["kv", "get", "app/colour"]), "blue", "the write is deduplicated");

    let client = cluster.pinned_with_timeout("a", crate::harness::cluster::WAIT_TIMEOUT);
    cluster.block_on(async {
        let machine = client.machine::<Sum>("sum").await.unwrap();
        assert_eq!(machine.read(ReadLevel::Linear, |sum| sum.0).await.unwrap(), 7);
        assert_eq!(machine.status().snapshots_loaded, 1);
        let repeated = machine.submit_once("one", &1).await.unwrap();
        assert_eq!((repeated.output, repeated.is_duplicate), (1, true));
        assert_eq!(machine.submit(&8).await.unwrap().output, 15);
    });

    wait_until("the topics are ready", || {
        let list = run(cluster, &["topic", "list"], b"").json();
        let is_ready = |topic: &Value| topic["state"] == "ready" || topic["state"] == "degraded";
        list["topics"].as_array().filter(|topics| !topics.is_empty() && topics.iter().all(is_ready)).map(drop)
    });
    assert_same_records(fixture, "topic.ndjson", records(cluster, &["--topic", "orders"]));
    let repeated = run(cluster, &["append", "x", "--topic", "orders", "--key", "k1", "--id", "late"], b"").json();
    assert_eq!(repeated["deduped"], true);
    assert_eq!(value(&["consume", "mailer", "--topic", "orders", "--until-end"]), "late");

    let tail = |client: &str, stream: &str| {
        cluster.run_via_as("a", &cluster.data(client), &["tail", "--stream", stream, "--timeout", "60s"])
    };
    assert_eq!(tail("billing", "shop/orders").ok().lines().count(), 3);
    tail("billing", "secret").one_error(4);
    tail("gone", "shop/orders").one_error(4);
}

/// Starts the three agents, of which `a` gets `args`.
pub(super) fn started(fixture: &DataDirFixture, args: &[&str]) -> Cluster {
    let mut cluster = fixture.unpacked();
    start(&mut cluster, "a", &[&["--api", "127.0.0.1:0"], args].concat());
    let seed = cluster.addr("a").to_string();
    for name in ["b", "c"] {
        start(&mut cluster, name, &["--join", &seed]);
    }
    cluster.wait_group(3, 0);
    cluster
}

/// Restores the backup, and starts it with `args` as the agent `a` of the harness.
pub(super) fn restored(fixture: &DataDirFixture, args: &[&str]) -> Cluster {
    let mut cluster = fixture.unpacked();
    fs::rename(cluster.data("a"), cluster.data("lost")).unwrap();
    let [backup, data, lost] = ["backup", "a", "lost"].map(|name| path(&cluster, name));
    cluster.run(&["restore", &backup, "--data", &data, "--name", "restored", "--access-from", &lost]).ok();
    start(&mut cluster, "a", args);
    wait_for_level(&cluster, FEATURE_LEVEL);
    cluster
}

/// Asserts that a cluster from [`started`] has everything that `own.sh` stores.
pub(super) fn assert_cluster_continues(cluster: &Cluster, fixture: &DataDirFixture) {
    // The locks of Kafka's coordinators expire within seconds, so this comes before the wait for the shards.
    for command in [&["kv", "limit"][..], &["locks"], &["ca", "show"]] {
        assert_same_output(cluster, fixture, command);
    }
    wait_for_level(cluster, FEATURE_LEVEL);
    // The join tokens expired an hour after the fixture was made.
    let mut lists = [fixture.json("access-list.json"), run(cluster, &["access", "list"], b"").json()];
    for list in &mut lists {
        list["credentials"].as_array_mut().unwrap().retain(|credential| credential["kind"] != "join_token");
    }
    assert_eq!(missing(&lists[0], &lists[1]), [""; 0]);
    assert_same_records(fixture, "expected.ndjson", records(cluster, &[]));
    let token = fs::read_to_string(cluster.data("api-token")).unwrap();
    let url = format!("{}/v1/kv?key=app/colour", crate::museum::http::url(cluster, "a", "API"));
    let response = ureq::get(url).header("authorization", format!("Bearer {}", token.trim())).call();
    assert_eq!(response.unwrap().body_mut().read_to_string().unwrap(), "blue");
    assert_state_continues(cluster, fixture);

    run(cluster, &["append", "-", "--id", "feed", "--stream", "shop/orders"], b"1\n2\n3\n4\n").ok();
    let database = path(cluster, "view.db");
    let view = ["view", "sqlite", "--url", &database, "--name", "orders", "--stream", "shop/orders"];
    run(cluster, &[&view[..], &["--until-end"]].concat(), b"").ok();
    assert_eq!(run(cluster, &[&view[..], &["--check"]].concat(), b"").json()["tables"][0]["rows"], 4);
    // The voters still have the signing key.
    run(cluster, &["ca", "rotate", "--yes"], b"").ok();
}

/// Asserts that a cluster from [`restored`] has everything of `own.sh` that a backup includes.
pub(super) fn assert_backup_continues(cluster: &Cluster, fixture: &DataDirFixture) {
    assert_same_records(fixture, "expected.ndjson", records(cluster, &[]));
    assert_state_continues(cluster, fixture);
}

#[test]
fn released_data_dirs_keep_keys_locks_machines_topics_views_and_access() {
    let fixture = DataDirFixture::named("own");
    assert_cluster_continues(&started(&fixture, &[]), &fixture);
}

#[test]
fn released_backup_of_all_logs_is_restored() {
    let fixture = DataDirFixture::named("own");
    assert_backup_continues(&restored(&fixture, &[]), &fixture);
}
