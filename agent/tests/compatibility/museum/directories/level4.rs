//! Checks the data directories, backups and export that the release at commit `b22d19c` wrote at feature level 4 (the
//! cluster-wide format version). `b22d19c.sh` shows how they were created.

use super::{DataDirFixture, assert_intact_and_appendable, wait_for_level};
use crate::harness::cluster::{Cluster, wait_until};
use crate::harness::output::CommandOutput;
use crate::museum::shape::{lines, missing};
use quorate_certs::Role;
use quorate_protocol::levels::FEATURE_LEVEL;
use serde_json::Value;
use std::fs;

/// Runs a command through the agent `a`, with JSON output.
pub(super) fn run(cluster: &Cluster, args: &[&str], input: &[u8]) -> CommandOutput {
    let mut command = cluster.command_via("a", &cluster.client_certs("admin", Role::Admin), args);
    CommandOutput::run_with_input(command.args(["--format", "json", "--timeout", "60s"]), input)
}

/// Returns the records that `args` select. Without `args`, those are all of the main log, with its internal streams.
pub(super) fn records(cluster: &Cluster, args: &[&str]) -> Vec<Value> {
    records_at(cluster, "a", args)
}

pub(super) fn records_at(cluster: &Cluster, agent: &str, args: &[&str]) -> Vec<Value> {
    let tail = |args: &[&str]| {
        lines(cluster.run_via(agent, &[&["tail", "--format", "json", "--timeout", "60s"], args].concat()).ok())
    };
    let mut all = tail(args);
    if args.is_empty() {
        let internal = run(cluster, &["stream", "list", "$"], b"").json();
        for stream in internal["streams"].as_array().unwrap() {
            all.extend(tail(&["--stream", stream["name"].as_str().unwrap()]));
        }
        all.sort_by_key(|record| record["offset"].as_u64());
    }
    all
}

fn values(records: &[Value]) -> Vec<String> {
    records.iter().map(|record| record["value"].to_string()).collect()
}

fn file(fixture: &DataDirFixture, name: &str) -> String {
    fixture.dir.join(name).to_str().unwrap().to_owned()
}

/// Asserts that the command prints the same as in the release, except for the age of a consumer's oldest record.
#[track_caller]
pub(super) fn assert_same_output(cluster: &Cluster, fixture: &DataDirFixture, command: &[&str]) {
    let released = fixture.json(&format!("{}.json", command.join("-").replace(':', "-")));
    let mut differences = missing(&released, &run(cluster, command, b"").json());
    differences.retain(|difference| !difference.contains(".age_s was") && !difference.contains(".idle_s was"));
    assert_eq!(differences, [""; 0], "{command:?}");
}

/// Asserts that the state written by the release is still in effect: idempotency keys deduplicate, and producers and
/// consumers resume where they left off.
fn assert_no_duplicates_or_gaps(cluster: &Cluster, fixture: &DataDirFixture) {
    assert_same_output(cluster, fixture, &["log", "remember"]);
    let released = lines(&fixture.text("expected.ndjson"));
    let late = released.iter().find(|record| record["value"] == "late").unwrap();
    // The record with the idempotency key "early" was trimmed from the log, but a retry with that key is still
    // deduplicated.
    for (id, offset) in [("early", &Value::from(0)), ("late", &late["offset"])] {
        let ack = run(cluster, &["append", "again", "--id", id], b"").json();
        assert_eq!((&ack["first"], &ack["deduped"]), (offset, &Value::from(true)), "{id}");
    }
    let imported = run(cluster, &["import", &file(fixture, "export.ndjson")], b"").json();
    assert_eq!([&imported["records"], &imported["skipped"]], [0, 3]);
    run(cluster, &["append", "-", "--id", "feed", "--stream", "feed"], b"1\n2\n3\n4\n5\n6\n7\n8\n9\n").ok();
    assert_eq!(values(&records(cluster, &["--stream", "feed"])), ["5", "6", "7", "8", "9"]);

    let consumed = lines(run(cluster, &["consume", "billing", "--until-end"], b"").ok());
    assert_eq!(consumed, records(cluster, &["--stream", "payments"])[1..]);
    run(cluster, &["consume", "stranded", "--until-end"], b"").json_error(8);
}

#[test]
fn released_trimmed_data_dirs_keep_records_consumers_and_policies() {
    let fixture = DataDirFixture::named("trimmed");
    let mut cluster = fixture.unpacked();
    let handled = cluster.path("handled");
    cluster.start("a", &["--event-handler", &format!("record:jobs=cat >>{}", handled.display())]);
    let seed = cluster.addr("a").to_string();
    for name in ["b", "c"] {
        cluster.start(name, &["--join", &seed]);
    }
    cluster.wait_group(3, 0);
    wait_for_level(&cluster, FEATURE_LEVEL);
    let jobs = wait_until("the handler has run", || fs::read_to_string(&handled).ok().filter(|jobs| !jobs.is_empty()));
    assert_eq!(jobs.trim_end(), "waiting", "the handler gets only the job that it has not seen");
    for command in [&["stream", "list"][..], &["log", "keep"], &["facts"]] {
        assert_same_output(&cluster, &fixture, command);
    }
    run(&cluster, &["tail", "-o", "0"], b"").json_error(8);
    assert_same_output(&cluster, &fixture, &["consumer", "list"]);
    assert_intact_and_appendable(&cluster, &fixture);
    assert_no_duplicates_or_gaps(&cluster, &fixture);
}

#[test]
fn released_full_and_incremental_backups_are_restored() {
    let fixture = DataDirFixture::named("trimmed");
    let mut cluster = fixture.cluster();
    let (full, more, data) = (file(&fixture, "full.backup"), file(&fixture, "more.backup"), cluster.data("a"));
    fs::create_dir(cluster.path("data")).unwrap();
    cluster.run(&["restore", &full, &more, "--data", data.to_str().unwrap()]).ok();
    cluster.start("a", &[]);
    let restored = records(&cluster, &[]);
    let released = lines(&fixture.text("expected.ndjson"));
    let first = released[0]["offset"].as_u64().unwrap();
    for mut record in released {
        // Restoring assigns new Raft terms.
        record.as_object_mut().unwrap().remove("term");
        let current = restored.iter().find(|current| current["offset"] == record["offset"]);
        assert_eq!(missing(&record, current.unwrap_or(&Value::Null)), [""; 0]);
    }
    assert_eq!(restored[0]["offset"], first);
    assert_same_output(&cluster, &fixture, &["consumer", "list"]);
    assert_no_duplicates_or_gaps(&cluster, &fixture);
}

#[test]
fn released_stream_index_is_readable_and_export_is_importable() {
    let fixture = DataDirFixture::named("indexed");
    let cluster = fixture.started();
    let released = Value::from(lines(&fixture.text("expected.ndjson")));
    let current = records(&cluster, &["--stream", "rare"]);
    assert_eq!((current.len(), missing(&released, &current.into())), (3, Vec::new()));

    let fixture = DataDirFixture::named("trimmed");
    run(&cluster, &["import", &file(&fixture, "export.ndjson")], b"").ok();
    let content = |record: &Value| {
        ["stream", "key", "type", "headers_all", "correlation_id", "value", "value_b64"].map(|key| record[key].clone())
    };
    let exported: Vec<_> = lines(&fixture.text("export.ndjson")).iter().map(content).collect();
    assert_eq!(records(&cluster, &["--stream", "payments"]).iter().map(content).collect::<Vec<_>>(), exported);
}
