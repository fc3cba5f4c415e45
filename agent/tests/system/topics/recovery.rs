//! Tests of `recover` and `restore` in a cluster with topics.

use crate::harness::cluster::{Cluster, WAIT_TIMEOUT, wait_until};
use crate::harness::output::CommandOutput;
use crate::harness::tested;
use crate::topics::fixture::{append, cluster_of, create_topic, shard_client, shard_folders, values, wait_for_level};
use quorate::client::{Client, ClientError, Start};
use quorate::record::Record;
use quorate::topics::{ShardInfo, TopicState};
use quorate_certs::Role;
use quorate_protocol::api::Code;
use serde_json::{Value, json};
use std::fs;
use std::path::Path;
use std::process::Command;

/// Runs `line` without an agent. Paths are relative to the directory of the cluster.
#[track_caller]
fn offline(cluster: &Cluster, line: &str) -> CommandOutput {
    CommandOutput::run(cluster.command(&["--format", "json"]).args(line.split(' ')).current_dir(cluster.path("")))
}

/// Runs `line` through the agent `name`.
#[track_caller]
fn run(cluster: &Cluster, name: &str, line: &str) -> CommandOutput {
    let mut command = cluster.command_via(name, &cluster.client_certs("admin", Role::Admin), &["--format", "json"]);
    CommandOutput::run(command.args(line.split(' ')).env("QUORATE_TIMEOUT", "60s").current_dir(cluster.path("")))
}

#[track_caller]
fn assert_fails(said: &CommandOutput, code: i32, text: &str) {
    assert!(said.code == code && said.err.contains(text), "exit code {}: {}", said.code, said.err);
}

/// Lets new and restarted agents get replicas at once.
fn skip_stabilization(cluster: &Cluster) {
    run(cluster, "n1", "autopilot config --set stabilization=0s --set flaps_max=16").ok();
}

/// Waits until the shards of all topics, as the agent `name` lists them, satisfy `holds`.
#[track_caller]
fn wait_shards(cluster: &Cluster, name: &str, what: &str, holds: impl Fn(&[ShardInfo]) -> bool) -> Vec<ShardInfo> {
    let client = cluster.pinned(name);
    wait_until(what, || {
        let topics = cluster.block_on(client.topics()).ok()?;
        let mut shards: Vec<ShardInfo> = topics.into_iter().flat_map(|topic| topic.shards).collect();
        shards.sort_by_key(|shard| shard.shard);
        (!shards.is_empty() && holds(&shards)).then_some(shards)
    })
}

fn is_whole(shard: &ShardInfo) -> bool {
    shard.state == TopicState::Ready && shard.voters.len() == 3 && shard.moving.is_none()
}

/// Returns the names in the directory `shards` of the agent `name`, except those of the reserved space.
fn folder_names(cluster: &Cluster, name: &str) -> Vec<String> {
    let entries = fs::read_dir(cluster.data(name).join("shards")).into_iter().flatten().flatten();
    let mut names: Vec<String> = entries.map(|entry| entry.file_name().into_string().unwrap()).collect();
    names.retain(|name| !name.starts_with("ballast"));
    names.sort();
    names
}

/// Returns the commands of the shell block in docs/backup.md that begins with `start`.
fn manual_commands(start: &str) -> Vec<&'static str> {
    let mut blocks = include_str!("../../../../docs/backup.md").split("\n```sh\n").skip(1);
    let block = blocks.find(|block| block.starts_with(start)).unwrap().split("\n```").next().unwrap();
    block.lines().filter(|line| !line.starts_with('#')).collect()
}

/// Builds a shell that executes `line` in the directory of the cluster.
fn shell(cluster: &Cluster, line: &str) -> Command {
    let (mut shell, template) = (Command::new("sh"), cluster.command(&[]));
    for (key, value) in template.get_envs() {
        match value {
            Some(value) => shell.env(key, value),
            None => shell.env_remove(key),
        };
    }
    let programs = Path::new(tested::program()).parent().unwrap().display();
    shell.env("PATH", format!("{programs}:{}", std::env::var("PATH").unwrap())).current_dir(cluster.path(""));
    shell.args(["-c", &format!("exec {line}")]).env("QUORATE_BIND", "127.0.0.1:0");
    shell
}

/// Returns every record of the main log and of both topics, and the positions of the consumers.
fn contents(cluster: &Cluster) -> Vec<String> {
    let mut all = Vec::new();
    for log in ["--shard 0", "--topic orders", "--topic users"] {
        let tail = run(cluster, "n1", &format!("tail {log} --read linear"));
        for record in tail.ok().lines().map(|line| serde_json::from_str::<Value>(line).unwrap()) {
            all.push(json!(["shard", "offset", "time", "stream", "key", "value"].map(|it| &record[it])).to_string());
        }
        let consumers = run(cluster, "n1", &format!("consumer list {log}")).json();
        let position = |consumer: &Value| json!(["name", "shard", "position"].map(|it| &consumer[it])).to_string();
        all.extend(consumers["consumers"].as_array().unwrap().iter().map(position));
    }
    all.sort();
    all
}

/// Appends a record with an id to both topics for each of `numbers`. Returns the shards and offsets.
fn append_numbered(cluster: &Cluster, numbers: std::ops::Range<u32>) -> Vec<(u32, u64)> {
    let (client, mut positions) = (cluster.client("n1"), Vec::new());
    for name in ["orders", "users"] {
        let topic = wait_until("the topic is found", || cluster.block_on(client.topic(name)).ok());
        for n in numbers.clone() {
            let (id, records) = (format!("id-{n}"), [Record { key: format!("k{n}"), ..Record::of(format!("v{n}")) }]);
            let done = wait_until("the append succeeds", || cluster.block_on(topic.append_once(&id, &records)).ok());
            positions.push((done.shard, done.appended.first));
        }
    }
    positions
}

fn lose_all_machines(cluster: &mut Cluster) {
    cluster.running().iter().for_each(|name| cluster.kill(name));
    fs::remove_dir_all(cluster.path("data")).unwrap();
}

#[test]
fn lost_cluster_is_restored_with_the_commands_of_the_manual() {
    lose_and_restore_cluster();
}

/// Returns the restored cluster and its [`contents`].
fn lose_and_restore_cluster() -> (Cluster, Vec<String>) {
    let mut cluster = cluster_of(3);
    skip_stabilization(&cluster);
    create_topic(&cluster, "orders", 2);
    create_topic(&cluster, "users", 1);
    run(&cluster, "n1", "append main").ok();
    let mut positions = append_numbered(&cluster, 0..8);
    let (addr, certs) = (cluster.addr("n1").to_string(), cluster.client_certs("admin", Role::Admin));
    for (n, line) in manual_commands("quorate backup monday\n").into_iter().enumerate() {
        let variables =
            [("QUORATE_ADDR", &*addr), ("QUORATE_CERTS", certs.to_str().unwrap()), ("QUORATE_TIMEOUT", "60s")];
        CommandOutput::run(shell(&cluster, line).envs(variables)).ok();
        if n == 0 {
            run(&cluster, "n1", "consume mailer --shard 1 -o start --until-end").ok();
            run(&cluster, "n1", "log keep --records 100000 --shard 2 --yes").ok();
            positions.extend(append_numbered(&cluster, 8..12));
        }
    }
    let before = contents(&cluster);
    assert_eq!(before.len(), 1 + 2 * 12 + 1, "{before:?}");
    lose_all_machines(&mut cluster);

    // The last file is valid, but not the one that the manifest lists.
    CommandOutput::run(&mut shell(&cluster, "cp -r monday swapped")).ok();
    fs::copy(cluster.path("monday/shard-2.backup"), cluster.path("swapped/shard-3.backup")).unwrap();
    assert_fails(&offline(&cluster, "restore swapped --data data/n1"), 11, "not the file that the manifest lists");
    assert_eq!(fs::read_dir(cluster.data("n1")).unwrap().count(), 0);
    assert_fails(&offline(&cluster, "restore tuesday --data data/n1"), 11, "continues another backup");

    let mut first_addr = String::new();
    for line in manual_commands("# on the first machine") {
        let mut command = shell(&cluster, line);
        command.env("n1", &first_addr);
        match line.strip_prefix("quorate agent --certs pki/") {
            Some(rest) => cluster.spawn(&rest[..2], command).unwrap(),
            None => {
                let said = CommandOutput::run(&mut command);
                assert!(said.code == 0, "{}", said.err);
            }
        }
        first_addr = cluster.addr("n1").to_string();
    }
    wait_shards(&cluster, "n1", "each shard has three replicas", |all| all.len() == 3 && all.iter().all(is_whole));
    assert_eq!(run(&cluster, "n1", "log keep --shard 2").json()["records"], 100_000);
    let retried = [append_numbered(&cluster, 0..8), append_numbered(&cluster, 8..12)].concat();
    assert_eq!(retried, positions, "the ids are remembered");
    assert_eq!(contents(&cluster), before);
    (cluster, before)
}

#[test]
#[ignore = "slow; `.ci/release-check` runs it"]
fn backup_is_restored_over_several_machines() {
    let (mut cluster, before) = lose_and_restore_cluster();
    lose_all_machines(&mut cluster);
    let first = offline(&cluster, "restore monday tuesday --shards 0-1 --data data/n1").json();
    assert_eq!(first["topics_not_restored"], json!(["orders", "users"]));
    offline(&cluster, "restore monday tuesday --shards 2 --data data/n2").ok();
    cluster.start("n1", &[]);
    let seed = cluster.addr("n1").to_string();
    ["n2", "n3"].iter().for_each(|name| cluster.start(name, &["--join", &seed]));
    let shards = wait_shards(&cluster, "n1", "two shards are whole", |all| all[..2].iter().all(is_whole));
    assert_eq!(shards[2].state, TopicState::Restoring);
    assert!(cluster.running().iter().all(|name| !shard_folders(&cluster, name).contains_key(&3)));

    cluster.stop("n3");
    offline(&cluster, "restore monday tuesday --shards 3 --data data/n3").ok();
    cluster.restart("n3", &[]);
    wait_shards(&cluster, "n1", "all shards are whole", |all| all.iter().all(is_whole));
    assert_eq!(contents(&cluster), before);
}

#[cfg(target_os = "linux")]
#[test]
fn interrupted_restore_does_not_start_and_missing_shard_is_not_created() {
    let mut cluster = cluster_of(1);
    create_topic(&cluster, "t", 2);
    run(&cluster, "n1", "backup all --all").ok();
    lose_all_machines(&mut cluster);
    // The restore blocks when it opens this pipe, after it has written the main log and shard 1.
    let (last, saved) = (cluster.path("all/shard-2.backup"), cluster.path("saved"));
    fs::rename(&last, &saved).unwrap();
    CommandOutput::run(&mut shell(&cluster, "mkfifo all/shard-2.backup")).ok();
    cluster.spawn_without_waiting("restore", shell(&cluster, "quorate restore all --data data/n1"));
    wait_until("shard 1 is restored", || shard_folders(&cluster, "n1").contains_key(&1).then_some(()));
    cluster.kill("restore");
    assert_eq!(cluster.spawn("n1", cluster.agent_command("n1", "127.0.0.1:0", &["--bootstrap"])), Err(78));

    fs::rename(&saved, &last).unwrap();
    offline(&cluster, "restore all --shards 0,1 --data data/n1").ok();
    assert_eq!(folder_names(&cluster, "n1").len(), 1);
    cluster.start("n1", &[]);
    let seed = cluster.addr("n1").to_string();
    cluster.start("n2", &["--join", &seed]);
    let shards = wait_shards(&cluster, "n2", "shard 1 serves", |all| all[0].leader.is_some());
    assert_eq!(shards[1].state, TopicState::Restoring);

    let restore = "restore all/shard-2.backup --data data/n2";
    // Until n2 has joined the main log, it resets that log and may release its directory for a moment.
    cluster.wait_group(1, 1);
    wait_until("n2 has stored the catalog", || cluster.data("n2").join("catalog.copy").exists().then_some(()));
    assert_fails(&offline(&cluster, restore), 75, "data/n2");
    cluster.stop("n2");
    assert!(["n1", "n2"].iter().all(|name| !shard_folders(&cluster, name).contains_key(&2)));
    assert_fails(&offline(&cluster, "restore all/main.backup --data data/n2"), 78, "is not empty");
    let log_id = offline(&cluster, restore).json()["shards"][0]["log_id"].clone();
    assert_fails(&offline(&cluster, restore), 78, "already has a recovered log of shard 2");
    cluster.restart("n2", &[]);
    wait_shards(&cluster, "n1", "shard 2 serves", |all| {
        all[1].leader.is_some() && hex::encode(all[1].log_id) == log_id
    });
}

#[test]
fn shard_without_majority_is_recovered_and_one_with_a_leader_is_not() {
    let mut cluster = cluster_of(3);
    skip_stabilization(&cluster);
    let old = create_topic(&cluster, "t", 2).shards;
    let (lost, healthy) = (shard_client(&cluster, "n1", 1), shard_client(&cluster, "n1", 2));
    let topic = cluster.block_on(cluster.client("n1").topic("t")).unwrap();
    let mut worker = cluster.block_on(topic.group("idle").stream("empty").begin(Start::First).join()).unwrap();
    ["a", "b", "last-value"].iter().for_each(|value| _ = append(&cluster, &lost, value));
    append(&cluster, &healthy, "old");
    wait_until("n1 has all records", || {
        let files = fs::read_dir(shard_folders(&cluster, "n1")[&1].join("log")).ok()?;
        let mut contents = files.filter_map(|file| fs::read(file.ok()?.path()).ok());
        contents.any(|bytes| bytes.windows(10).any(|window| window == b"last-value")).then_some(())
    });
    ["n1", "n2", "n3"].iter().for_each(|name| cluster.kill(name));
    ["n2", "n3"].iter().for_each(|name| fs::remove_dir_all(&shard_folders(&cluster, name)[&1]).unwrap());

    let survivors = folder_names(&cluster, "n1");
    let asked = offline(&cluster, "recover --shard 1 --data data/n1");
    assert_eq!((asked.code, folder_names(&cluster, "n1")), (10, survivors.clone()));
    assert_eq!(serde_json::from_str::<Value>(&asked.out).unwrap()["old_log_id"], hex::encode(old[0].log_id));
    let recover = format!("recover --shard 1 --data data/n1 --confirm {}", hex::encode(old[0].log_id));
    let adopted = offline(&cluster, &recover).json()["log_id"].clone();
    assert_fails(&offline(&cluster, &recover), 10, "recovered already");
    // Shard 1 is skipped, so this makes an offer for shard 2, whose other replicas are intact.
    let asked: Value = serde_json::from_str(&offline(&cluster, "recover --all-shards --data data/n1").out).unwrap();
    let recover = format!("recover --all-shards --data data/n1 --confirm {}", asked["main_log_id"].as_str().unwrap());
    let declined = offline(&cluster, &recover).json()["shards"][0].clone();
    assert_eq!(declined["shard"], 2);

    ["n2", "n3", "n1"].iter().for_each(|name| cluster.restart(name, &[]));
    append(&cluster, &healthy, "new");
    let is_recovered = |all: &[ShardInfo]| hex::encode(all[0].log_id) == adopted && all.iter().all(is_whole);
    let shards = wait_shards(&cluster, "n1", "shard 1 has a new log with three replicas", is_recovered);
    assert_eq!(shards[1].log_id, old[1].log_id);
    let set_aside = [
        format!("{}.superseded", survivors[0]),
        format!("2-{}.superseded", &declined["log_id"].as_str().unwrap()[..16]),
    ];
    wait_until("doctor names both folders", || {
        let doctor = run(&cluster, "n2", "doctor").out;
        set_aside.iter().all(|name| doctor.contains(name)).then_some(())
    });
    let dump = offline(&cluster, &format!("log dump --data data/n1/shards/{}", set_aside[0]));
    assert!(dump.ok().contains(&hex::encode(old[0].log_id)), "{}", dump.out);
    wait_until("the cluster is healthy", || (run(&cluster, "n1", "status --check").code == 0).then_some(()));

    let failure =
        wait_until("the old client fails for good", || match cluster.block_on(lost.append(&[Record::of("x")])) {
            Err(ClientError::Failed(failure)) if failure.code == Code::NotFound => Some(failure),
            _ => None,
        });
    assert!(failure.what.contains("shard 1 was recovered"), "{failure:?}");
    let ended = cluster.block_on(async { tokio::time::timeout(WAIT_TIMEOUT, worker.next()).await });
    let error = ended.expect("the worker ends").unwrap_err();
    assert!(error.to_string().contains("shard 1 was recovered"), "{error}");
    let recovered = shard_client(&cluster, "n1", 1);
    assert_eq!((append(&cluster, &recovered, "b"), append(&cluster, &recovered, "d")), (1, 3));
    assert_eq!(values(&cluster, &recovered), ["a", "b", "last-value", "d"]);
    assert_eq!(values(&cluster, &shard_client(&cluster, "n1", 2)), ["old", "new"]);
}

const HOLDERS: [&str; 3] = ["n2", "n3", "n4"];
const RELAY: [&str; 2] = ["--shard-replicas-max", "0"];

/// Creates the topic `early` with shard 1, backs up the main log, kills `n1`, and creates `late` with shard 2. Only
/// [`HOLDERS`] have replicas. Returns the id of the main log too.
fn cluster_with_stale_first_agent() -> (Cluster, String) {
    let mut cluster = Cluster::new();
    cluster.start("n1", &[&["--bootstrap"], &RELAY[..]].concat());
    let seed = cluster.addr("n1").to_string();
    HOLDERS.iter().for_each(|name| cluster.start(name, &["--join", &seed]));
    cluster.wait_group(3, 1);
    wait_for_level(&cluster);
    create_topic(&cluster, "early", 1);
    run(&cluster, "n1", "backup main.backup").ok();
    let log_id = cluster.status("n1").unwrap().log_id.unwrap();
    cluster.stop("n1");
    create_topic(&cluster, "late", 1);
    (cluster, log_id)
}

/// Lets each holder in turn rejoin the log `log_id` of the agent `leader`, and appends its name to `shard` meanwhile.
fn rejoin_in_turn(cluster: &mut Cluster, leader: &str, log_id: &str, shard: &Client) {
    for name in HOLDERS {
        cluster.stop(name);
        append(cluster, shard, name);
        let rejoined = offline(cluster, &format!("recover --rejoin {log_id} --data data/{name}")).json();
        assert_eq!(rejoined["shards"], json!([1, 2]));
        let seed = cluster.addr(leader).to_string();
        cluster.restart(name, &["--join", &seed]);
        cluster.wait_status(name, "the new log", |status| status.log_id.as_deref() == Some(log_id));
    }
}

#[test]
fn holders_rejoin_a_recovered_main_log_while_their_shards_serve() {
    let (mut cluster, old_id) = cluster_with_stale_first_agent();
    let late = shard_client(&cluster, "n2", 2);
    let recover = format!("recover --data data/n1 --confirm {old_id}");
    assert_fails(&offline(&cluster, &format!("{recover} --catalog main.backup")), 78, "is not a usable catalog");
    let recovered = offline(&cluster, &format!("{recover} --catalog data/n2/catalog")).json();
    assert_eq!(recovered["topics"], json!(["early", "late"]));
    let new_id = recovered["log_id"].as_str().unwrap();
    cluster.restart("n1", &RELAY);
    rejoin_in_turn(&mut cluster, "n1", new_id, &late);
    wait_shards(&cluster, "n1", "both topics are whole", |all| all.len() == 2 && all.iter().all(is_whole));
    assert_eq!(values(&cluster, &shard_client(&cluster, "n1", 2)), HOLDERS);
    cluster.kill("n2");
    assert_fails(&offline(&cluster, &format!("recover --rejoin {new_id} --data data/n2")), 10, "already");
    assert_fails(&offline(&cluster, &format!("recover --rejoin {old_id} --data data/n2")), 10, "has left the log");
}

#[test]
#[ignore = "slow; `.ci/release-check` runs it"]
fn holders_rejoin_a_restored_main_log_and_its_old_catalog_deletes_nothing() {
    let (mut cluster, _) = cluster_with_stale_first_agent();
    let early = shard_client(&cluster, "n2", 1);
    let folders = HOLDERS.map(|name| folder_names(&cluster, name));
    let newer = offline(&cluster, "restore main.backup --data unused --catalog data/n2/catalog").json();
    assert_eq!(newer["topics_not_restored"], json!(["early", "late"]));
    let restored = offline(&cluster, "restore main.backup --data data/n5").json();
    cluster.start("n5", &RELAY);
    rejoin_in_turn(&mut cluster, "n5", restored["log_id"].as_str().unwrap(), &early);
    wait_shards(&cluster, "n5", "the old topic is whole", |all| all.len() == 1 && is_whole(&all[0]));
    assert_eq!(values(&cluster, &shard_client(&cluster, "n5", 1)), HOLDERS);
    wait_until("doctor names the other folders", || run(&cluster, "n5", "doctor").out.contains("E0174").then_some(()));
    assert_eq!(HOLDERS.map(|name| folder_names(&cluster, name)), folders);
    for name in HOLDERS {
        assert!(!cluster.log(name).contains("changing the voters"), "{name} has moved a replica");
    }
}
