//! Tests of the operator's commands in a cluster with topics: status, doctor, drain, bench, backups and offline tools.

use crate::harness::cluster::{Cluster, WAIT_TIMEOUT, wait_until};
use crate::harness::output::CommandOutput;
use crate::topics::fixture::{cluster_of, shard_folders};
use quorate::record::Record;
use quorate::topics::{ShardInfo, TopicInfo, TopicOptions, TopicState};
use quorate_certs::Role;
use serde_json::{Value, json};
use std::fs;

/// Runs `line` through the agent `name`, with JSON output and a timeout that suffices on a loaded machine.
#[track_caller]
fn run(cluster: &Cluster, name: &str, line: &str) -> CommandOutput {
    let mut command = cluster.command_via(name, &cluster.client_certs("admin", Role::Admin), &["--format", "json"]);
    CommandOutput::run(command.args(line.split(' ')).env("QUORATE_TIMEOUT", "60s").current_dir(cluster.path("")))
}

/// Runs `line` without an agent. Paths are relative to the directory of the cluster.
#[track_caller]
fn offline(cluster: &Cluster, line: &str) -> CommandOutput {
    CommandOutput::run(cluster.command(&["--format", "json"]).args(line.split(' ')).current_dir(cluster.path("")))
}

/// Parses the output of a command that may have failed.
#[track_caller]
fn output(said: &CommandOutput) -> Value {
    serde_json::from_str(&said.out).unwrap_or_else(|_| panic!("exit code {}: {}{}", said.code, said.out, said.err))
}

/// Returns the value of `field` in each object of `list`.
fn column(list: &Value, field: &str) -> Vec<Value> {
    list.as_array().unwrap().iter().map(|row| row[field].clone()).collect()
}

/// Returns the evidence of the doctor's finding with this code.
#[track_caller]
fn evidence(doctor: &CommandOutput, code: &str) -> Option<String> {
    let findings = output(doctor)["findings"].as_array().unwrap().clone();
    Some(findings.iter().find(|finding| finding["code"] == code)?["evidence"].as_str()?.to_owned())
}

/// Asserts that the command failed with the exit code `code`, and that its message contains `text`.
#[track_caller]
fn assert_fails(said: &CommandOutput, code: i32, text: &str) {
    assert!(said.json_error(code)["message"].as_str().unwrap().contains(text), "{}", said.err);
}

/// Creates the topic `t`, and appends as many records to each shard as its number says.
fn create_topic(cluster: &Cluster, shards: u32) {
    let client = cluster.pinned_with_timeout("n1", WAIT_TIMEOUT);
    cluster.block_on(async {
        client.create_topic("t", TopicOptions::new(shards)).await.unwrap();
        for shard in client.topic("t").await.unwrap().shards() {
            for n in 0..shard.shard_number() {
                shard.append_once(&format!("id-{n}"), &[Record::of(format!("value-{n}"))]).await.unwrap();
            }
        }
    });
}

#[track_caller]
fn wait_topic(cluster: &Cluster, name: &str, what: &str, holds: impl Fn(&TopicInfo) -> bool) -> TopicInfo {
    let client = cluster.pinned(name);
    wait_until(what, || cluster.block_on(client.topics()).ok()?.into_iter().find(&holds))
}

fn leads(topic: &TopicInfo, name: &str) -> bool {
    topic.shards.iter().any(|shard| shard.leader.as_deref() == Some(name))
}

#[test]
fn status_and_doctor_follow_the_shards_as_agents_fail() {
    let mut cluster = cluster_of(3);
    assert_eq!(run(&cluster, "n1", "status").json().get("shards"), None);
    create_topic(&cluster, 3);
    wait_until("all is healthy", || {
        let (status, topic) = (run(&cluster, "n1", "status --check"), wait_topic(&cluster, "n1", "t", |_| true));
        let led = topic.shards.iter().filter(|shard| shard.leader.as_deref() == Some("n1")).count();
        let healthy =
            json!({"total": 3, "held": 3, "led": led, "moving": 0, "degraded": 0, "unavailable": 0, "appended": 6});
        (status.code == 0 && status.json()["shards"] == healthy).then_some(())
    });
    let shard = run(&cluster, "n1", "status --shard 2").json();
    assert_eq!((&shard["shard"], shard.get("shards")), (&json!(2), None));
    assert_ne!(shard["log_id"], run(&cluster, "n1", "status").json()["log_id"]);
    run(&cluster, "n1", "status --shard 9").json_error(8);

    // A folder is renamed, so that its replica is lost and the folder is unknown.
    cluster.stop("n3");
    let folders = shard_folders(&cluster, "n3");
    assert_eq!(column(&offline(&cluster, "verify --data data/n3").json()["shards"], "shard"), [1, 2, 3]);
    fs::rename(&folders[&1], folders[&1].with_file_name("77-0102030405060708")).unwrap();
    let doctor = offline(&cluster, "doctor --data data/n3 --timeout 60s");
    assert_eq!(column(&output(&doctor)["catalogs"], "file"), ["catalog", "catalog.copy"]);
    assert!(output(&doctor)["catalogs"][0]["version"].is_string(), "{}", doctor.out);
    assert!(evidence(&doctor, "E0173").unwrap().starts_with("shard 1: "));
    assert!(evidence(&doctor, "E0174").unwrap().starts_with("shard 77: "));
    assert_fails(&offline(&cluster, "verify --data data/n3"), 11, "shard 1: the replica is lost");

    cluster.restart("n3", &[]);
    wait_until("another agent reports both folders and the degraded shard", || {
        let doctor = run(&cluster, "n1", "doctor");
        let is_settled = output(&doctor)["shards"]["degraded"] == 1 && output(&doctor)["shards"]["unavailable"] == 0;
        (is_settled && ["E0172", "E0173", "E0174"].iter().all(|code| evidence(&doctor, code).is_some())).then_some(())
    });
    let status = run(&cluster, "n1", "status --check");
    assert_eq!((status.code, &output(&status)["healthy"]), (9, &json!(false)));
    assert!(output(&status)["problem_codes"].as_array().unwrap().contains(&json!("E0173")), "{}", status.out);

    // The main log could do without n2, but shard 1 cannot.
    wait_until("the drain is refused because of the shard", || {
        let error = run(&cluster, "n1", "drain n2").json_error(10);
        error["message"].as_str().unwrap().contains("shard 1 of t").then_some(())
    });
    cluster.kill("n2");
    // The counts alone also match while a shard of n2 elects, before the leader of shard 1 has stepped down.
    wait_topic(&cluster, "n1", "only shard 1 has no leader", |topic| {
        !leads(topic, "n2") && topic.shards.iter().all(|shard| shard.leader.is_none() == (shard.shard == 1))
    });
    wait_until("only the shard that has lost two replicas is unavailable", || {
        let status = output(&run(&cluster, "n1", "status"));
        (status["shards"]["unavailable"] == 1 && status["shards"]["degraded"] == 2).then_some(())
    });
    assert_eq!(run(&cluster, "n1", "topic list").json()["topics"][0]["working"], 1);
    assert!(evidence(&run(&cluster, "n1", "doctor"), "E0171").unwrap().contains("shard 1: "));

    // A backup saves the other logs, and names the shard that it lacks.
    let mut attempt = 0;
    let backup = wait_until("only shard 1 fails", || {
        attempt += 1;
        let backup = run(&cluster, "n1", &format!("backup partial{attempt} --timeout {}s", 2 * attempt));
        (!backup.out.is_empty() && column(&output(&backup)["failed"], "shard") == [1]).then_some(backup)
    });
    assert!(backup.code != 0 && backup.err.contains("the backup is incomplete: shard 1: "), "{}", backup.err);
    assert_eq!(column(&output(&backup)["files"], "shard"), [0, 2, 3]);
    assert_fails(&offline(&cluster, &format!("backup --verify partial{attempt} --all")), 11, "not a complete backup");
}

#[test]
fn drain_and_sigterm_hand_over_all_shards() {
    let mut cluster = cluster_of(3);
    create_topic(&cluster, 6);
    wait_topic(&cluster, "n1", "n2 leads a shard", |topic| topic.state == TopicState::Ready && leads(topic, "n2"));

    let drained = run(&cluster, "n1", "drain n2 --when-safe").json();
    assert_eq!(drained["shards"], json!({"held": 6, "tolerates": 0}));
    let client = cluster.client("n1");
    assert!(!leads(&cluster.block_on(async { client.topic("t").await?.describe().await }).unwrap(), "n2"));
    assert_eq!(run(&cluster, "n2", "status").json()["shards"]["total"], 6, "a drained agent lists the shards");
    run(&cluster, "n1", "drain n3").json_error(10);
    run(&cluster, "n1", "drain --undo n2").ok();

    // A stop takes at most an election timeout, so a transfer may not finish on a loaded machine.
    wait_until("a stopping agent hands over each shard that it leads", || {
        let topic = wait_topic(&cluster, "n1", "all replicas work", |topic| topic.state == TopicState::Ready);
        let name = topic.shards[0].leader.clone()?;
        let before = cluster.log(&name).len();
        cluster.stop(&name);
        let is_handed_over = |shard: &ShardInfo| {
            let dump = offline(&cluster, &format!("log dump --data data/{name} --shard {}", shard.shard));
            let meta: Value = serde_json::from_str(dump.ok().lines().next().unwrap()).unwrap();
            assert_eq!(meta["log_id"], hex::encode(shard.log_id));
            cluster.log(&name)[before..].contains(&format!("shard {} of t: handing leadership over", shard.shard))
        };
        let is_done = topic.shards.iter().filter(|shard| shard.leader.as_ref() == Some(&name)).all(is_handed_over);
        if !is_done {
            cluster.restart(&name, &[]);
        }
        is_done.then_some(())
    });
}

#[test]
fn removed_holder_that_no_agent_replaces_is_reported() {
    let mut cluster = cluster_of(3);
    create_topic(&cluster, 1);
    wait_topic(&cluster, "n1", "all replicas work", |topic| topic.state == TopicState::Ready);
    cluster.kill("n3");
    wait_until("the removal warns", || run(&cluster, "n1", "remove n3").err.contains("replicas_lost").then_some(()));
    wait_until("the shard has shrunk", || {
        let is_dropped = output(&run(&cluster, "n1", "topic show t"))["shards"][0]["voters"] == json!(["n1", "n2"]);
        (is_dropped && evidence(&run(&cluster, "n1", "doctor"), "E0178")?.contains("of 3 wanted agents")).then_some(())
    });
}

#[test]
fn bench_loads_and_verifies_each_shard() {
    let cluster = cluster_of(1);
    create_topic(&cluster, 3);
    let bench = |flags: &str| {
        let mut ms = 150;
        wait_until("each shard acknowledges a record in time", || {
            ms *= 2;
            let line = format!("bench {flags} --verify --floor 0s --warm-up 0s --duration {ms}ms");
            let report = Some(run(&cluster, "n1", &line)).filter(|said| said.code != 6)?.json();
            column(&report["runs"][0]["shards"], "records").iter().all(|records| records != 0).then_some(report)
        })
    };
    for (flags, shards) in
        [("--topic t --rate 60 --processes 2", &[1, 2, 3][..]), ("--shard 2 --in-flight 1 --producer", &[2])]
    {
        let report = bench(flags);
        let (total, verify) = (&report["runs"][0], &report["verify"]);
        assert_eq!(column(&total["shards"], "shard"), shards);
        let sum: u64 = column(&total["shards"], "records").iter().filter_map(Value::as_u64).sum();
        assert_eq!(total["records"], sum);
        assert!(verify["acked"].as_u64().unwrap() >= sum && verify["complaints"] == json!([]), "{verify}");
    }
    assert_eq!(cluster.status("n1").unwrap().next, 0, "the main log gets no record");
    run(&cluster, "n1", "bench --topic other").json_error(8);
}

#[test]
fn backups_cover_all_logs_and_each_restores_as_a_cluster() {
    let mut cluster = cluster_of(1);
    create_topic(&cluster, 2);
    run(&cluster, "n1", "append main").ok();
    assert_eq!(run(&cluster, "n1", "backup plain.backup --shard 0").json()["records"], 1);
    let one = run(&cluster, "n1", "backup one.backup --shard 2");
    assert_eq!((&one.json()["records"], &one.json()["topic"], one.err.as_str()), (&json!(2), &json!("t"), ""));

    let full = run(&cluster, "n1", "backup monday").json();
    assert_eq!(column(&full["files"], "shard"), [0, 1, 2]);
    assert_eq!(column(&full["files"], "records"), [1, 1, 2]);
    assert_eq!(full["topics"], json!([{"name": "t", "replicas": 3, "shards": [1, 2]}]));
    assert_fails(&run(&cluster, "n1", "backup monday --all"), 10, "is not empty");
    assert_eq!(offline(&cluster, "backup --verify monday").ok().lines().count(), 3);
    let mistyped = offline(&cluster, "backup --verify monday teusday");
    assert!(mistyped.code != 0 && mistyped.err.contains("teusday"), "{}", mistyped.err);
    let mixed = offline(&cluster, "backup --verify monday one.backup");
    assert_fails(&mixed, 11, "belongs to a different log");
    assert_fails(&run(&cluster, "n1", "backup x --since one.backup"), 5, "is of shard 2, not of the main log");
    let view = |flags: &str| run(&cluster, "n1", &format!("view sqlite --url v.db --name v --until-end{flags}"));
    view(" --shard 1").ok();
    assert_fails(&view(""), 10, "made from shard 1, not from the main log");
    assert_fails(&view(" --shard 2"), 10, "made from shard 1, not from shard 2");
    run(&cluster, "n1", "append later --shard 2").ok();
    let next = run(&cluster, "n1", "backup tuesday --all --since monday").json();
    assert_eq!(column(&next["files"], "records"), [0, 0, 1]);
    assert_eq!(offline(&cluster, "backup --verify monday tuesday --all").ok().lines().count(), 6);
    fs::copy(cluster.path("one.backup"), cluster.path("monday/shard-1.backup")).unwrap();
    assert_fails(&offline(&cluster, "backup --verify monday --all"), 11, "not the file that the manifest lists");
    let refusal = |dir: &str| {
        let said = run(&cluster, "n1", &format!("backup {dir} --all --since monday"));
        assert_eq!((said.code, column(&output(&said)["failed"], "shard")), (11, vec![json!(1)]), "{}", said.err);
        said.err
    };
    assert!(refusal("a").contains("not the file that the manifest lists"));
    fs::remove_file(cluster.path("monday/shard-1.backup")).unwrap();
    assert!(refusal("b").contains("shard-1.backup is missing"));
    assert_fails(&run(&cluster, "n1", "backup c --all --since b"), 11, "not a complete backup");
    assert!(!cluster.path("c").exists());

    cluster.stop("n1");
    assert_eq!(offline(&cluster, "verify --data data/n1 --shard 2").json()["records"], 3);
    assert_fails(&offline(&cluster, "verify --data data/n1 --shard 3"), 8, "no replica of shard 3");
    let files = fs::read_dir(shard_folders(&cluster, "n1")[&2].join("log")).unwrap().map(|file| file.unwrap().path());
    for segment in files.filter(|path| path.extension().is_some_and(|end| end == "wal")) {
        let mut bytes = fs::read(&segment).unwrap();
        let Some(at) = bytes.windows(7).position(|window| window == b"value-0") else { continue };
        bytes[at] ^= 1;
        fs::write(segment, bytes).unwrap();
    }
    assert_fails(&offline(&cluster, "verify --data data/n1"), 11, "shard 2: ");
    assert!(
        evidence(&offline(&cluster, "doctor --data data/n1 --timeout 60s"), "E0123").unwrap().starts_with("shard 2: ")
    );

    let restored = offline(&cluster, "restore monday/shard-2.backup tuesday/shard-2.backup --data data/n2").json();
    assert_eq!((&restored["shard"], &restored["records"]), (&json!(2), &json!(3)));
    cluster.start("n2", &[]);
    run(&cluster, "n2", "append new --key any").ok();
    let tail = run(&cluster, "n2", "tail --read linear");
    let records: Value = tail.ok().lines().map(|line| serde_json::from_str::<Value>(line).unwrap()).collect();
    assert_eq!(column(&records, "value"), ["value-0", "value-1", "later", "new"]);
    assert_eq!(column(&records, "shard"), [0; 4]);
    cluster.kill("n2");

    let restored = offline(&cluster, "restore monday/main.backup --data data/n3").json();
    assert_eq!(restored["topics_not_restored"], json!(["t"]));
    cluster.start("n3", &[]);
    run(&cluster, "n3", "append again").ok();
    wait_topic(&cluster, "n3", "the topic is listed as restoring", |topic| topic.state == TopicState::Restoring);
    assert!(evidence(&run(&cluster, "n3", "doctor"), "E0176").is_some());
    assert!(shard_folders(&cluster, "n3").is_empty());
    for line in ["append x --topic t", "tail --shard 2"] {
        assert_fails(&run(&cluster, "n3", line), 8, "the replicas of the topic t are missing");
    }
    assert!(run(&cluster, "n3", "tail --topic t").err.contains("quorate explain E0176"));
    assert_fails(&run(&cluster, "n3", "topic create t --shards 2"), 5, "no agent has a replica");
    run(&cluster, "n3", "topic delete t --yes").ok();
    assert_eq!(run(&cluster, "n3", "topic create t --shards 1").json()["shards"], json!([3]));
}

#[test]
fn recovery_works_once_all_topics_are_deleted() {
    let mut cluster = cluster_of(3);
    create_topic(&cluster, 1);
    run(&cluster, "n1", "topic delete t --yes").ok();
    let log_id = cluster.status("n1").unwrap().log_id.unwrap();
    wait_until("n1 has stored the deletion", || {
        let lists_topic = fs::read(cluster.data("n1").join("catalog")).ok()?.windows(11).any(|at| at == b"first_shard");
        (!lists_topic && shard_folders(&cluster, "n1").is_empty()).then_some(())
    });
    ["n1", "n2", "n3"].iter().for_each(|name| cluster.kill(name));
    offline(&cluster, &format!("recover --data data/n1 --confirm {log_id}")).ok();
    cluster.restart("n1", &[]);
    assert_eq!(run(&cluster, "n1", "topic create t --shards 1").json()["shards"], json!([2]));
    run(&cluster, "n1", "append x --topic t").ok();
}
