//! Tests listing streams, and how per-stream retention policies affect readers.

use crate::harness::cluster::{Cluster, wait_until};
use serde_json::{Value, json};

fn append(cluster: &Cluster, stream: &str, values: std::ops::Range<usize>) {
    for value in values {
        cluster.run_via("n1", &["append", &value.to_string(), "--stream", stream]).ok();
    }
}

fn list(cluster: &Cluster, args: &[&str]) -> Vec<Value> {
    let output = cluster.run_via("n2", &[&["--format", "json", "stream", "list"], args].concat());
    output.json()["streams"].as_array().unwrap().clone()
}

/// A stream's sequence numbers continue even after all of its records were trimmed.
#[test]
fn streams_are_listed_and_sequence_numbers_continue_after_trim() {
    let cluster = Cluster::of(3);
    append(&cluster, "orders.eu", 0..3);
    append(&cluster, "orders.us", 0..2);
    append(&cluster, "mail", 0..1);
    let all = wait_until("the other agent has applied all", || Some(list(&cluster, &[])).filter(|all| all.len() == 3));
    let names: Vec<_> = all.iter().map(|one| one["name"].as_str().unwrap()).collect();
    assert_eq!(names, ["mail", "orders.eu", "orders.us"]);
    let eu = list(&cluster, &["orders.e"]);
    assert_eq!((eu.len(), &eu[0]["records"], &eu[0]["last_offset"]), (1, &json!(3), &json!(2)));
    assert!(eu[0]["bytes"].as_u64() > Some(3 * 24) && eu[0]["last_time"].is_string(), "{}", eu[0]);
    cluster.run_via("n1", &["log", "trim", "--before", "end", "--yes"]).ok();
    append(&cluster, "orders.eu", 3..4);
    let tailed = cluster.run_via(
        "n1",
        &["tail", "--stream", "orders.eu", "--read", "linear", "-o", "start", "--print", "%seq %value\\n"],
    );
    assert_eq!(tailed.ok(), "4 3\n");
    let listed = cluster.run_via("n1", &["stream", "list", "orders."]);
    let rows: Vec<String> =
        listed.ok().lines().map(|line| line.split_whitespace().take(4).collect::<Vec<_>>().join(" ")).collect();
    assert_eq!(rows, ["NAME FIRST LAST RECORDS", "orders.eu 4 4 1", "orders.us - 2 0"]);
    assert!(cluster.run_via("n1", &["stream", "keep", "other"]).one_error(8).contains("there is no stream other"));
}

/// A stream's retention policy hides its old records from every reader and leaves other streams unaffected.
#[test]
fn stream_retention_policy_hides_only_its_own_old_records() {
    let cluster = Cluster::of(1);
    append(&cluster, "a", 0..5);
    append(&cluster, "b", 5..7);
    let read = |args: &[&str]| {
        let output = cluster.run_via("n1", &[&["tail", "-o", "start", "--print", "%value "], args].concat());
        output.ok().trim_end().to_owned()
    };
    assert_eq!(read(&[]), "0 1 2 3 4 5 6");
    let output = cluster.run_via("n1", &["stream", "keep", "a", "--records", "2", "--yes"]);
    assert!(
        output.ok().contains("readers get the last 2\nolder records are hidden and stay on disk"),
        "{}",
        output.out
    );
    wait_until("they are hidden", || (read(&[]) == "3 4 5 6").then_some(()));
    assert_eq!(read(&["--stream", "a"]), "3 4");
    append(&cluster, "a", 7..8);
    wait_until("it goes on", || (read(&["--stream", "a"]) == "4 7").then_some(()));
    cluster.run_via("n1", &["stream", "keep", "a", "--off"]).ok();
    wait_until("they are there again", || (read(&[]) == "0 1 2 3 4 5 6 7").then_some(()));
    cluster.run_via("n1", &["log", "keep", "--age", "30d"]).ok();
    let output = cluster.run_via("n1", &["stream", "keep", "a", "--age", "1ms", "--yes"]);
    assert!(output.ok().contains("removed from disk with those of the log, beyond an age of 30d"), "{}", output.out);
    wait_until("all are too old", || (read(&[]) == "5 6").then_some(()));
}
