//! Tests `quorate recover`, which turns one data directory into a new cluster after quorum is permanently lost and
//! first reports the possible data loss. Also tests `log dump`.

use crate::harness::cluster::{Cluster, wait_until};
use crate::harness::output::CommandOutput;
use crate::support::history::read;
use serde_json::Value;
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

fn files(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut all = BTreeMap::new();
    for entry in fs::read_dir(dir).unwrap().map(Result::unwrap) {
        let path = entry.path();
        if path.is_dir() {
            all.append(&mut files(&path));
        } else {
            all.insert(path.clone(), fs::read(&path).unwrap());
        }
    }
    all
}

fn dump_log(cluster: &Cluster, data: &str, args: &[&str]) -> Vec<Value> {
    let output = cluster.run(&[&["log", "dump", "--data", data, "--format", "json"], args].concat());
    output.ok().lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

fn of_kind(lines: &[Value], kind: &str) -> Vec<Value> {
    lines.iter().filter(|line| line["kind"] == kind).cloned().collect()
}

/// Two of three data directories are lost. Without the correct log id as confirmation, `recover` exits with code 10 and
/// changes nothing. With it, `recover` creates a new log in which every record keeps its offset. Empty agents can join
/// that log under their old names, but agents with old data directories cannot. Running `recover` again on the healthy
/// log exits with code 10.
#[test]
fn recover_rebuilds_cluster_from_one_data_directory() {
    let mut cluster = Cluster::of(3);
    for i in 0..40 {
        cluster
            .run_via("n1", &["append", &format!("kept {i}"), "--stream", if i % 2 == 0 { "even" } else { "odd" }])
            .ok();
    }
    let next = cluster.status("n1").unwrap().next;
    for name in ["n1", "n2", "n3"] {
        cluster.wait_status(name, "it holds all of it", |s| s.next == next && s.applied_index == s.committed_index);
    }
    let before = read(&cluster, "n1").1;
    let log_id = cluster.run_via("n1", &["status", "--format", "json"]).json()["log_id"].as_str().unwrap().to_owned();
    let data = cluster.data("n1");
    let dir = data.to_str().unwrap().to_owned();
    cluster.run(&["recover", "--data", &dir, "--confirm", &log_id]).one_error(75);
    for name in ["n1", "n2", "n3"] {
        cluster.kill(name);
    }
    let old_third = cluster.path("old-n3");
    fs::rename(cluster.data("n3"), &old_third).unwrap();
    fs::remove_dir_all(cluster.data("n2")).unwrap();

    let files_before = files(&data);
    let recover = |cluster: &Cluster, answer: &str, args: &[&str]| {
        let mut command = cluster.command(&[&["recover", "--data", &dir], args].concat());
        CommandOutput::run_with_input(&mut command, answer.as_bytes())
    };
    let preview = recover(&cluster, "", &[]);
    assert!(preview.one_error(10).contains("no log id was typed"), "{}", preview.err);
    for part in [log_id.as_str(), "n1 (this one)", "n2", "n3", "40 records", "records from offset 40 on"] {
        assert!(preview.out.contains(part), "{part:?} in {}", preview.out);
    }
    let wrong = recover(&cluster, "yes\n", &[]);
    assert!(
        wrong.one_error(10).contains("yes is not the id of this log") && wrong.err.contains(&log_id),
        "{}",
        wrong.err
    );
    let json = recover(&cluster, "", &["--format", "json"]);
    json.json_error(10);
    let plan: Value = serde_json::from_str(&json.out).unwrap();
    assert_eq!(
        (&plan["recovered"], &plan["may_be_lost_from"], &plan["records"]),
        (&false.into(), &40.into(), &40.into())
    );
    assert_eq!(plan["voters"].as_array().unwrap().len(), 3, "{plan}");
    assert!(files(&data) == files_before, "nothing was changed");

    let done = recover(&cluster, &format!("{log_id}\n"), &["--format", "json"]).json();
    assert_eq!((&done["recovered"], &done["old_log_id"]), (&true.into(), &log_id.clone().into()));
    let new_id = done["log_id"].as_str().unwrap().to_owned();
    assert_ne!(new_id, log_id);
    assert!(Path::new(done["old_history"].as_str().unwrap()).join("log").is_dir(), "the old history is kept: {done}");
    assert_eq!(cluster.run(&["verify", "--data", &dir, "--format", "json"]).json()["damaged"], serde_json::json!([]));
    let again = recover(&cluster, &new_id, &[]);
    assert!(again.one_error(10).contains("there is nothing to recover"), "{}", again.err);

    cluster.restart("n1", &[]);
    cluster.wait_status("n1", "it leads", |s| s.leader.as_deref() == Some("n1") && s.next == 40);
    assert_eq!(cluster.run_via("n1", &["status", "--format", "json"]).json()["log_id"], new_id.as_str());
    assert_eq!(read(&cluster, "n1").1, before, "every record at its offset");
    let seq = cluster.run_via("n1", &["append", "and on", "--stream", "even"]);
    assert_eq!(seq.ok(), "40\n");
    let last = cluster.run_via("n1", &["tail", "-o", "40", "--format", "json"]).json();
    assert_eq!((&last["seq"], &last["value"]), (&21.into(), &"and on".into()), "a stream goes on: {last}");

    let seed = cluster.addr("n1").to_string();
    cluster.restart("n2", &["--join", &seed]);
    cluster.wait_status("n1", "n2 is back under its name", |s| s.voters.len() + s.learners.len() == 2);
    cluster.wait_status("n2", "it holds all of it", |s| s.next == 41 && s.applied_index == s.committed_index);
    assert!(read(&cluster, "n2") == read(&cluster, "n1"), "byte for byte");
    fs::rename(&old_third, cluster.data("n3")).unwrap();
    cluster.restart("n3", &["--join", &seed]);
    cluster.wait_log("n3", &["dropped by an operator", "wipe its data directory to join as a new node"]);
    assert!(cluster.status("n3").map_or(true, |s| s.next <= 40));
    assert!(cluster.status("n1").unwrap().voters.iter().all(|v| v != "n3"), "a disk of the old history takes no part");
}

/// A single agent's log has a corrupt entry in the middle. `recover` reports the later records as lost and keeps the
/// earlier ones.
#[test]
fn recover_truncates_single_agent_log_at_corruption() {
    let mut cluster = Cluster::new();
    cluster.start("n1", &["--bootstrap"]);
    cluster.wait_status("n1", "it leads", |s| s.leader.is_some());
    for i in 0..10 {
        cluster.run_via("n1", &["append", &format!("v{i}")]).ok();
    }
    cluster.kill("n1");
    let data = cluster.data("n1");
    let dir = data.to_str().unwrap().to_owned();
    let lines = dump_log(&cluster, &dir, &["--entries"]);
    let entries = of_kind(&lines, "entry");
    let target_entry = entries.iter().find(|e| e["entry"] == "records" && e["offset"] == 6).unwrap();
    let segments = of_kind(&lines, "segment");
    assert_eq!(segments.iter().map(|s| s["records"].as_u64().unwrap()).sum::<u64>(), 10, "{segments:?}");
    assert_eq!(of_kind(&lines, "meta").len(), 1);
    let log_id = of_kind(&lines, "meta")[0]["log_id"].as_str().unwrap().to_owned();
    let text = cluster.run(&["log", "dump", "--data", &dir]);
    assert!(text.ok().contains("offsets 0..9") && text.out.contains(&log_id), "{}", text.out);

    let file = data.join("log").join(target_entry["file"].as_str().unwrap());
    let mut bytes = fs::read(&file).unwrap();
    let at = target_entry["at"].as_u64().unwrap() as usize + 170;
    bytes[at] ^= 1;
    fs::write(&file, &bytes).unwrap();
    assert_eq!(of_kind(&dump_log(&cluster, &dir, &[]), "damage").len(), 1);
    let preview = cluster.run(&["recover", "--data", &dir, "--confirm", "?"]);
    preview.one_error(10);
    assert!(preview.out.contains("entries with 3 records after the damage"), "{}", preview.out);
    let done = cluster.run(&["recover", "--data", &dir, "--confirm", &log_id, "--format", "json"]).json();
    assert_eq!((&done["records"], &done["damage"]["records_lost_behind"]), (&6.into(), &3.into()), "{done}");
    cluster.restart("n1", &[]);
    cluster.wait_status("n1", "it leads again", |s| s.leader.is_some() && s.next == 6);
    assert_eq!(cluster.run_via("n1", &["append", "on"]).ok(), "6\n");
    let empty = cluster.path("empty");
    fs::create_dir(&empty).unwrap();
    for subcommand in [&["recover"][..], &["log", "dump"]] {
        cluster.run(&[subcommand, &["--data", empty.to_str().unwrap()]].concat()).one_error(8);
    }
}

#[test]
fn log_that_starts_between_two_markers_is_recovered_and_copied() {
    let mut cluster = Cluster::of(3);
    cluster.run_via("n1", &["append", "deleted-value"]).ok();
    // A restart ends the segment.
    for name in ["n1", "n2", "n3"] {
        cluster.wait_status(name, "it has the record", |status| status.next == 1);
        cluster.stop(name);
        cluster.restart(name, &[]);
    }
    cluster.leader();
    cluster.run_via("n1", &["append", "retained", "--timeout", "60s"]).ok();
    cluster.run_via("n1", &["log", "trim", "--before", "1", "--yes", "--timeout", "60s"]).ok();
    wait_until("n1 has erased the segment", || {
        let mut segments = fs::read_dir(cluster.data("n1").join("log")).ok()?.flatten();
        let has_value = |bytes: Vec<u8>| memchr::memmem::find(&bytes, b"deleted-value").is_some();
        (!segments.any(|file| fs::read(file.path()).is_ok_and(has_value))).then_some(())
    });
    let log_id = cluster.run_via("n1", &["status", "--format", "json"]).json()["log_id"].as_str().unwrap().to_owned();
    ["n1", "n2", "n3"].iter().for_each(|name| cluster.kill(name));
    cluster.run(&["recover", "--data", cluster.data("n1").to_str().unwrap(), "--confirm", &log_id]).ok();
    cluster.start("n1", &[]);
    let seed = cluster.addr("n1").to_string();
    ["n4", "n5"].iter().for_each(|name| cluster.start(name, &["--join", &seed]));
    cluster.wait_group(3, 0);
    for name in cluster.running() {
        let tail = cluster.run_via(&name, &["tail", "--read", "linear", "--print", "%value", "--timeout", "60s"]);
        assert_eq!(tail.ok().trim(), "retained");
    }
}
