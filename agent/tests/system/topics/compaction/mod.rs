//! Tests of compacted topics. `kafka::delivery` crosses them with all writers, and the simulator strikes their rounds.

mod black_box;
mod gaps;
mod readers;
mod slow_readers;

use crate::harness::api::{API, Api, addr_in};
use crate::harness::cluster::{Cluster, repeat_until, wait_until};
use crate::harness::output::CommandOutput;
use crate::harness::small_disk::{self, SmallDisk};
use crate::kafka::fixture::token;
use crate::topics::fixture::{create_topic_with, shard_client, values};
use quorate::record::Record;
use quorate::topics::{Compaction, TopicOptions};
use readers::{Kind, Reader, Table};
use std::fs;
use std::time::Duration;

/// Creates the topic `t`, whose rounds have no lag.
fn create(cluster: &Cluster, shards: u32, tombstone_retention: Duration) {
    let compaction = Compaction::default().min_lag(Duration::ZERO).tombstone_retention(tombstone_retention);
    create_topic_with(cluster, "t", TopicOptions::new(shards).compact(compaction));
}

/// Starts one agent with a topic of one shard, which purges a tombstone in its second round.
fn single_agent() -> Cluster {
    let mut cluster = Cluster::new();
    cluster.start("n1", &[&["--bootstrap"], &API[..]].concat());
    create(&cluster, 1, Duration::ZERO);
    cluster
}

#[test]
fn altered_settings_take_effect_and_unnamed_ones_stay() {
    let mut cluster = Cluster::of(1);
    run(&cluster, "topic create t --shards 2 --compact --min-lag 1h --tombstone-retention 2d").ok();
    run(&cluster, "topic create plain --shards 1").ok();
    for (line, code) in [("t", 2), ("plain --min-lag 1s", 10), ("missing --min-lag 1s", 8)] {
        assert_eq!(run(&cluster, &format!("topic alter {line}")).code, code, "{line}");
    }
    assert!(run(&cluster, "topic alter t --max-lag 30m").err.contains("takes precedence"));
    update(&cluster, "key=old key=new");
    let expected = serde_json::json!({"min_lag": "0s", "max_lag": "30m", "tombstone_retention": "2d"});
    assert_eq!(run(&cluster, "topic alter t --min-lag 0s --format json").json()["compaction"], expected);
    run(&cluster, "topic compact t --wait").ok();
    assert!(!run(&cluster, "tail --topic t -o start").out.contains("old"));

    cluster.stop("n1");
    cluster.restart("n1", &[]);
    assert_eq!(run(&cluster, "topic show t --format json").json()["compaction"], expected);
    let repeated = run(&cluster, "topic create t --shards 2 --compact --min-lag 1h");
    assert!(repeated.err.contains("quorate topic alter"), "{}", repeated.err);
}

/// Runs a command at `n1`. A word such as `@file` is a path in the cluster's directory.
#[track_caller]
fn run(cluster: &Cluster, line: &str) -> CommandOutput {
    let expand = |word: &str| word.strip_prefix('@').map_or(word.into(), |it| cluster.path(it).display().to_string());
    let words = Vec::from_iter(line.split(' ').map(expand));
    cluster.run_via("n1", &Vec::from_iter(words.iter().map(String::as_str).chain(["--timeout", "60s"])))
}

/// Appends `KEY=VALUE` or, for a word that is only a key, its tombstone.
#[track_caller]
fn update(cluster: &Cluster, words: &str) {
    for word in words.split(' ') {
        let (key, value) = word.split_once('=').unwrap_or((word, "--tombstone"));
        run(cluster, &format!("append --topic t --key {key} {value}")).ok();
    }
}

#[track_caller]
fn compact_and_purge(cluster: &Cluster) {
    (0..2).for_each(|_| _ = run(cluster, "topic compact t --wait").ok());
}

fn table(words: &str) -> Table {
    words.split(' ').map(|word| word.split_once('=').unwrap()).map(|(key, value)| (key.into(), value.into())).collect()
}

#[track_caller]
fn offsets(cluster: &Cluster, flags: &str) -> Vec<u64> {
    let tail = run(cluster, &format!("tail --shard 1 --read linear --format json {flags}"));
    readers::json_lines(tail.ok()).iter().map(|record| record["offset"].as_u64().unwrap()).collect()
}

#[test]
fn round_keeps_the_last_record_of_each_key_at_its_offset() {
    let mut cluster = single_agent();
    update(&cluster, "a=one b=two a=three c=four d=five c d");
    compact_and_purge(&cluster);
    cluster.kill("n1");
    cluster.restart("n1", &[]);
    // The stream's last record stays, although it is a tombstone.
    assert_eq!(offsets(&cluster, "-o start"), [1, 2, 6]);
    assert_eq!(offsets(&cluster, "-o 2:3"), [2]);
    for stored_offset in ["tail --shard 1 -o 2", "consume new --shard 1 -o 2 --until-end"] {
        assert!(run(&cluster, stored_offset).one_error(10).contains("purged tombstones"));
    }
    assert_eq!(offsets(&cluster, "-o -2"), [2, 6]);
    assert_eq!(offsets(&cluster, "-o start --key a"), [2]);
    wait_until("the topic shows the live records", || {
        let status = run(&cluster, "topic show t --format json").json()["shards"][0]["compaction"].take();
        (status["boundary"] == 7 && status["live_records"] == 3 && status["last_round"].is_string()).then_some(())
    });
    run(&cluster, "log trim --shard 1 --before -2 --yes").ok();
    assert_eq!(offsets(&cluster, "-o start"), [2, 6]);
}

#[test]
fn features_that_need_all_records_are_refused() {
    let cluster = single_agent();
    update(&cluster, "a=one");
    run(&cluster, "topic create plain --shards 1").ok();
    fs::write(cluster.path("lines"), "{\"key\":\"b\",\"value\":1}\n{\"value\":2}\n").unwrap();
    for (line, cause) in [
        ("import @lines --topic t", "line 2 has no key"),
        ("append --topic t keyless", "no key"),
        ("append --topic t --tombstone", "requires a key"),
        ("append --topic t --key a --tombstone value", "no value"),
        ("log keep --topic t --records 5 --yes", "limits on bytes or records"),
        ("log keep --topic t --records 5 --dry-run", "limits on bytes or records"),
        ("stream keep default --shard 1 --records 5 --yes", "stream policies"),
        ("kv put key value --shard 1", "key-value stores"),
        ("topic create t --shards 1", "other settings of compaction"),
        ("topic compact plain", "not compacted"),
    ] {
        let refused = run(&cluster, line);
        assert!(refused.code != 0 && refused.err.contains(cause), "{line}: {}", refused.err);
    }
    assert_eq!(offsets(&cluster, "-o start"), [0]);
}

#[test]
fn reader_that_has_missed_a_tombstone_gets_an_error_and_can_start_again() {
    let cluster = single_agent();
    let mut readers = Kind::WITH_POSITION.map(|kind| Reader::new(&cluster, kind, "slow"));
    // The first reads begin after a purge, and the second ones after a round without one.
    for (updates, expected, errors) in [
        ("a=one x=old x b=two", "a=one b=two", 0),
        ("b=three b=four", "a=one b=four", 0),
        ("a c=five", "b=four c=five", 1),
    ] {
        update(&cluster, updates);
        compact_and_purge(&cluster);
        for reader in &mut readers {
            reader.read_to_end(&cluster);
            assert_eq!((&reader.table, reader.restarts), (&table(expected), errors), "{}", reader.name);
        }
    }
}

#[test]
fn trim_does_not_hide_a_purged_tombstone_from_the_view_of_a_stream() {
    let cluster = single_agent();
    let view = "view sqlite --topic t --stream default --name copy --url @copy --until-end";
    update(&cluster, "a=one");
    run(&cluster, view).ok();
    update(&cluster, "a b=two");
    compact_and_purge(&cluster);
    run(&cluster, "log trim --shard 1 --before 2 --yes").ok();
    assert!(run(&cluster, view).err.contains("purged tombstones"));
}

#[test]
fn range_fails_if_the_boundary_passes_its_end_between_pages() {
    let cluster = single_agent();
    let api = Api::new(addr_in(&cluster.log("n1")).unwrap(), Some(&token(&cluster, "reader", "read")));
    update(&cluster, "a=one b=two");
    let page = api.get("/v1/records?shard=1&offset=0:2&limit=1").ok();
    update(&cluster, "b=three");
    compact_and_purge(&cluster);
    let reply = api.get(&format!("/v1/records?shard=1&cursor={}", page["cursor"].as_str().unwrap())).text();
    assert!(reply.contains("keys may be missing"), "{reply}");
    assert_eq!(api.get("/v1/records?shard=1&offset=0:2").ok()["at_end"], true);
}

#[test]
fn backups_restore_the_base_and_become_full_once_the_boundary_passes_them() {
    let mut cluster = single_agent();
    update(&cluster, "a=one b=two");
    run(&cluster, "backup @first").ok();
    run(&cluster, "backup @old --shard 1").ok();
    update(&cluster, "a c=three c=four");
    compact_and_purge(&cluster);
    assert!(run(&cluster, "backup @second --since @first").err.contains("is a full backup"));
    run(&cluster, "backup @new --shard 1 --since @old").ok();
    run(&cluster, "backup --verify @old @new").ok();
    assert_eq!(run(&cluster, "backup --verify @new @old").code, 11);
    update(&cluster, "c=five");
    assert!(!run(&cluster, "backup @third --since @second").err.contains("is a full backup"));

    cluster.kill("n1");
    fs::remove_dir_all(cluster.data("n1")).unwrap();
    let mut restore = cluster.command(&["restore"]);
    restore.args(["first", "second", "third"].map(|name| cluster.path(name))).arg("--data").arg(cluster.data("n1"));
    CommandOutput::run(&mut restore).ok();
    cluster.start("n1", &[]);
    assert_eq!(values(&cluster, &shard_client(&cluster, "n1", 1)), ["two", "four", "five"]);
    compact_and_purge(&cluster);
    assert_eq!(offsets(&cluster, "-o start"), [1, 5]);
}

#[cfg(target_os = "linux")]
#[test]
fn full_disk_recovers_by_compacting() {
    let mut cluster = Cluster::new();
    let Some(disk) = SmallDisk::on(cluster.data("n1")) else { return };
    small_disk::start(&mut cluster, &disk, "n1", "127.0.0.1:0", &["--bootstrap"]);
    create(&cluster, 1, Duration::ZERO);
    let shard = shard_client(&cluster, "n1", 1);
    let records = ["a", "b"].map(|key| Record { key: key.into(), ..Record::of(vec![7; 128 << 10]) });
    cluster.block_on(shard.pin("slow", 0)).unwrap();
    let refusal = repeat_until("the disk is full", || cluster.block_on(shard.append(&records)).err());
    let refusal = refusal.to_string();
    assert!(refusal.contains("accepts no appends") && !refusal.contains("log trim"), "{refusal}");
    run(&cluster, "log unpin slow --shard 1 --yes").ok();
    wait_until("appends succeed again", || cluster.block_on(shard.append(&records)).ok());
    assert_eq!(values(&cluster, &shard).len(), 4);
}
