//! Tests `quorate recover` on the only replica of a log that is trimmed or compacted, and damaged or without its state.

use crate::harness::cluster::{Cluster, wait_until};
use crate::harness::output::CommandOutput;
use crate::support::data::copy_dir;
use crate::topics::fixture::{cluster_of, create_topic, create_topic_with, shard_client, shard_folders};
use quorate::record::Record;
use quorate::topics::{Compaction, TopicOptions};
use quorate_raft::wal::{self, Batch, Disk, Meta, OsDisk, Start, VerifyEvent};
use serde_json::{Value, json};
use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// Runs `line` without an agent. Paths are relative to the directory of the cluster.
#[track_caller]
fn offline(cluster: &Cluster, line: &str) -> CommandOutput {
    CommandOutput::run(cluster.command(&["--format", "json"]).args(line.split(' ')).current_dir(cluster.path("")))
}

#[track_caller]
fn run(cluster: &Cluster, line: &str) -> CommandOutput {
    cluster.run_via("n1", &Vec::from_iter(line.split(' ').chain(["--format", "json", "--timeout", "60s"])))
}

fn json_lines(text: &str) -> Vec<Value> {
    text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

/// Returns the message of the warning `code`, or an empty string.
fn warning(output: &CommandOutput, code: &str) -> String {
    let found = json_lines(&output.err).into_iter().find(|line| line["warning"]["code"] == code);
    found.map(|line| line["warning"]["message"].as_str().unwrap().to_owned()).unwrap_or_default()
}

/// Returns the folder of a log of `n1`.
fn folder(cluster: &Cluster, shard: u32) -> PathBuf {
    if shard == 0 { cluster.data("n1") } else { shard_folders(cluster, "n1").remove(&shard).unwrap() }
}

/// An entry of a stopped agent's log.
struct StoredEntry {
    file: PathBuf,
    bytes: Range<usize>,
    index: u64,
    offsets: Range<u64>,
}

impl StoredEntry {
    fn contains(&self, text: &str) -> bool {
        fs::read(&self.file).unwrap()[self.bytes.clone()].windows(text.len()).any(|window| window == text.as_bytes())
    }

    fn flip_bit(&self) {
        let mut bytes = fs::read(&self.file).unwrap();
        bytes[self.bytes.end - 16] ^= 1;
        fs::write(&self.file, bytes).unwrap();
    }
}

fn entries(cluster: &Cluster, shard: u32) -> Vec<StoredEntry> {
    let log = folder(cluster, shard).join("log");
    let (mut all, mut file) = (Vec::new(), PathBuf::new());
    let mut on_event = |event: VerifyEvent<'_>| {
        match event {
            VerifyEvent::Segment { name, .. } => file = log.join(name),
            VerifyEvent::Entry { entry, at, end, in_force: true } => all.push(StoredEntry {
                file: file.clone(),
                bytes: at as usize..end as usize,
                index: entry.header().index.0,
                offsets: entry.header().base_offset..entry.header().next_offset(),
            }),
            _ => {}
        }
        None
    };
    wal::verify(&OsDisk::open_read_only(&log).unwrap(), &mut on_event).unwrap();
    all
}

fn entry_with(cluster: &Cluster, shard: u32, text: &str) -> StoredEntry {
    entries(cluster, shard).into_iter().find(|entry| entry.contains(text)).unwrap()
}

/// Leaves what a replica has that was reset, and has received the entries before `until`, but no snapshot.
fn interrupt_copy(folder: &Path, until: u64) {
    rewrite_log(folder, 0..until);
    fs::remove_dir_all(folder.join("checkpoints")).unwrap();
}

/// Replaces the log in `folder` by one that has only the entries in `kept`.
fn rewrite_log(folder: &Path, kept: Range<u64>) {
    let (log, mut append) = (folder.join("log"), Vec::new());
    let disk = OsDisk::open_read_only(&log).unwrap();
    let mut meta = Meta { tail: None, ..wal::peek(&disk).unwrap() };
    let mut on_event = |event: VerifyEvent<'_>| {
        let VerifyEvent::Entry { entry, in_force: true, .. } = event else { return None };
        let header = entry.header();
        if header.index.0 < kept.start {
            meta.start = Start { position: header.position(), chain: header.chain, next_offset: header.next_offset() };
        } else if header.index.0 < kept.end {
            append.push(entry.clone());
        }
        None
    };
    wal::verify(&disk, &mut on_event).unwrap();
    fs::remove_dir_all(&log).unwrap();
    let disk: Arc<dyn Disk> = Arc::new(OsDisk::open(&log).unwrap());
    wal::create(&disk, meta).unwrap();
    let mut writer = wal::open(disk, wal::Options::default()).unwrap().writer;
    writer.write(&Batch { append, ..Batch::default() }).unwrap();
    writer.close().unwrap();
}

/// Shows the plan for a log of `n1`, confirms it, and returns the output of the first run.
#[track_caller]
fn recover(cluster: &Cluster, shard: u32) -> (Value, CommandOutput) {
    let asked = offline(cluster, &format!("recover --data data/n1 --shard {shard}"));
    assert_eq!(asked.code, 10, "{}", asked.err);
    let plan: Value = serde_json::from_str(&asked.out).expect(&asked.err);
    let id = plan["old_log_id"].as_str().unwrap();
    let done = offline(cluster, &format!("recover --data data/n1 --shard {shard} --confirm {id}"));
    assert_eq!(done.json()["lost_offsets"], plan["lost_offsets"]);
    assert_eq!(warning(&done, "records_lost"), warning(&asked, "records_lost"));
    (plan, asked)
}

/// Starts `n1`, and waits until its recovered log of shard 1 serves.
#[track_caller]
fn start_recovered(cluster: &mut Cluster) {
    cluster.restart("n1", &[]);
    let decision = cluster.wait_log("n1", &["for shard 1, which has"]);
    assert!(decision.contains("adopting"), "{decision}");
    wait_until("the shard serves", || (run(cluster, "tail --shard 1 -o start --read linear").code == 0).then_some(()));
}

#[track_caller]
fn read(cluster: &Cluster, shard: u32) -> Vec<Value> {
    json_lines(run(cluster, &format!("tail --shard {shard} -o start --read linear")).ok())
}

fn offsets(records: &[Value]) -> Vec<u64> {
    records.iter().map(|record| record["offset"].as_u64().unwrap()).collect()
}

fn without(records: &[Value], lost: Range<u64>) -> Vec<Value> {
    records.iter().filter(|record| !lost.contains(&record["offset"].as_u64().unwrap())).cloned().collect()
}

/// Appends a record whose value begins with `name`. Two large ones fill an entry of a base.
#[track_caller]
fn put(cluster: &Cluster, shard: u32, (stream, key): (&str, &str), name: &str, padding: usize) -> u64 {
    let value = format!("{name}{}", ".".repeat(padding));
    let records = [Record { stream: stream.into(), key: key.into(), ..Record::of(value) }];
    let log = if shard == 0 { cluster.client("n1") } else { shard_client(cluster, "n1", shard) };
    cluster.block_on(log.append_once(name, &records)).unwrap().first
}

/// Changes the age limit, which makes the log write a checkpoint marker, and waits for that checkpoint.
#[track_caller]
fn take_checkpoint(cluster: &Cluster, shard: u32, days: u32) {
    let newest = || {
        let files = fs::read_dir(folder(cluster, shard).join("checkpoints")).into_iter().flatten().flatten();
        let index = |name: String| name.strip_suffix(".ckpt")?.split_once('-')?.0.parse::<u64>().ok();
        files.filter_map(|file| index(file.file_name().into_string().ok()?)).max()
    };
    let before = newest();
    run(cluster, &format!("log keep --shard {shard} --age {days}d --yes")).ok();
    wait_until("the checkpoint is saved", || (newest() > before).then_some(()));
}

/// Starts an agent whose compacted shard has a base of three entries, with the offsets 0 and 2, 3 and 4, and 5 and 6. The
/// offsets 7 to 9 follow, and then both checkpoints. The consumer `early` is at offset 0, and `late` at the end.
fn compacted_shard() -> (Cluster, Vec<Value>) {
    let cluster = cluster_of(1);
    create_topic_with(&cluster, "t", TopicOptions::new(1).compact(Compaction::default().min_lag(Duration::ZERO)));
    run(&cluster, "consume early --shard 1 -o start --until-end").ok();
    put(&cluster, 1, ("rare", "b"), "base-b", 130 << 10);
    put(&cluster, 1, ("main", "a"), "replaced", 0);
    for (stream, key) in [("main", "a"), ("main", "c"), ("rare", "d"), ("main", "e"), ("main", "f")] {
        put(&cluster, 1, (stream, key), &format!("base-{key}"), 130 << 10);
    }
    run(&cluster, "topic compact t --wait").ok();
    cluster.wait_log("n1", &["begins at entry", "shard=1"]);
    ["g", "a", "h"].iter().for_each(|key| _ = put(&cluster, 1, ("main", key), &format!("later-{key}"), 0));
    run(&cluster, "consume late --shard 1 -o start --until-end").ok();
    [100, 200].into_iter().for_each(|days| take_checkpoint(&cluster, 1, days));
    let records = read(&cluster, 1);
    assert_eq!(offsets(&records), [0, 2, 3, 4, 5, 6, 7, 8, 9]);
    (cluster, records)
}

#[track_caller]
fn consumers(cluster: &Cluster, shard: u32) -> Value {
    let listed = run(cluster, &format!("consumer list --shard {shard}")).json();
    listed["consumers"].as_array().unwrap().iter().map(|it| json!([it["name"], it["position"]])).collect()
}

#[test]
fn damage_in_any_entry_of_a_compacted_shard_loses_only_that_entry() {
    let (mut cluster, records) = compacted_shard();
    cluster.stop("n1");
    assert_eq!(offline(&cluster, "verify --data data/n1 --shard 1").json()["records"], records.len());
    copy_dir(&cluster.data("n1"), &cluster.path("intact"));
    let all = entries(&cluster, 1);
    for entry in &all[..all.len() - 1] {
        let carried = [("base-a", 0..3), ("base-c", 3..5), ("base-e", 5..7)];
        let carried = carried.into_iter().find(|(text, _)| entry.contains(text));
        let lost = carried.map_or(entry.offsets.clone(), |(_, offsets)| offsets);
        entry.flip_bit();
        let (plan, asked) = recover(&cluster, 1);
        let named = (!lost.is_empty()).then(|| json!([{ "first": lost.start, "last": lost.end - 1 }]));
        assert_eq!(plan["lost_offsets"], json!(named), "entry {}", entry.index);
        assert_eq!(warning(&asked, "records_lost").contains("old or deleted values may return"), named.is_some());
        assert_eq!(plan["lost_state"], Value::Null, "entry {}", entry.index);
        let kept = without(&records, lost).len();
        let verified = offline(&cluster, "verify --data data/n1").json();
        assert_eq!([&plan["records"], &verified["shards"][0]["records"]], [kept, kept], "entry {}", entry.index);
        fs::remove_dir_all(cluster.data("n1")).unwrap();
        copy_dir(&cluster.path("intact"), &cluster.data("n1"));
    }

    // Nothing shows where the records of a damaged last entry end.
    all.last().unwrap().flip_bit();
    let (plan, asked) = recover(&cluster, 1);
    assert_eq!(plan["lost_offsets"], json!([{ "first": 10, "last": null }]));
    assert!(warning(&asked, "records_lost").contains("10 and later"), "{}", asked.err);
}

#[test]
fn compacted_shard_with_a_damaged_base_keeps_its_other_records_and_its_state() {
    let (mut cluster, records) = compacted_shard();
    cluster.block_on(shard_client(&cluster, "n1", 1).pin("slow", 8)).unwrap();
    cluster.stop("n1");
    entry_with(&cluster, 1, "base-c").flip_bit();
    let text = cluster.run(&["recover", "--all-shards", "--data", cluster.data("n1").to_str().unwrap()]);
    assert!(text.code == 10 && text.out.contains("kept      7 records"), "{}{}", text.out, text.err);
    assert!(text.err.contains("warning: shard 1 loses the records at offsets 3 to 4"), "{}", text.err);
    recover(&cluster, 1);
    start_recovered(&mut cluster);

    assert_eq!(read(&cluster, 1), without(&records, 3..5));
    assert_eq!(consumers(&cluster, 1), json!([["early", 0], ["late", 10]]));
    let retention = run(&cluster, "log keep --shard 1").json();
    assert_eq!((&retention["age_s"], &retention["pins"][0]["offset"]), (&json!(200 * 86_400), &json!(8)));
    assert_eq!(put(&cluster, 1, ("main", "h"), "later-h", 0), 9, "the id is remembered");
    // A lost record may have been a tombstone.
    let behind = run(&cluster, "consume early --shard 1 --until-end");
    assert!(behind.code == 10 && behind.err.contains("may miss deletions"), "{}", behind.err);
    // A reader of a stream does not wait for its lost last record.
    let rare = run(&cluster, "consume rare --shard 1 --stream rare -o start --until-end");
    assert_eq!(offsets(&json_lines(rare.ok())), [0]);

    let seed = cluster.addr("n1").to_string();
    run(&cluster, "autopilot config --set stabilization=0s").ok();
    ["n2", "n3"].iter().for_each(|name| cluster.start(name, &["--join", &seed]));
    wait_until("the shard has three voters", || {
        let shown = run(&cluster, "topic show t").json();
        (shown["shards"][0]["voters"].as_array()?.len() == 3).then_some(())
    });
    cluster.stop("n1");
    let tail = || cluster.run_via("n2", &["tail", "--shard", "1", "-o", "start", "--format", "json"]);
    let copied = wait_until("the new replicas serve", || Some(tail()).filter(|tail| tail.code == 0));
    assert_eq!(json_lines(&copied.out), without(&records, 3..5));
}

#[test]
fn old_value_returns_if_its_successor_is_damaged_and_compaction_continues() {
    let (mut cluster, records) = compacted_shard();
    cluster.stop("n1");
    entry_with(&cluster, 1, "later-a").flip_bit();
    recover(&cluster, 1);
    start_recovered(&mut cluster);
    assert_eq!(read(&cluster, 1), without(&records, 8..9));

    assert_eq!(put(&cluster, 1, ("main", "a"), "again", 0), 10);
    run(&cluster, "topic compact t --wait").ok();
    assert_eq!(offsets(&read(&cluster, 1)), [0, 3, 4, 5, 6, 7, 9, 10]);
    run(&cluster, &format!("backup {} --shard 1", cluster.path("backup").display())).ok();
}

#[test]
fn damage_after_the_last_checkpoint_keeps_the_later_records_of_a_compacted_shard() {
    let (mut cluster, _) = compacted_shard();
    let shard = shard_client(&cluster, "n1", 1);
    let mut producer = cluster.block_on(shard.producer("writer")).unwrap();
    for key in ["x", "y", "z"] {
        let records = [Record { key: key.into(), ..Record::of(format!("new-{key}")) }];
        cluster.block_on(producer.append(&records)).unwrap();
    }
    let records = read(&cluster, 1);
    cluster.kill("n1");
    entry_with(&cluster, 1, "new-y").flip_bit();
    let (plan, asked) = recover(&cluster, 1);
    assert_eq!(
        (&plan["lost_offsets"], &plan["lost_state"]),
        (&json!([{ "first": 11, "last": 11 }]), &json!("changes"))
    );
    assert!(warning(&asked, "state_lost").contains("consumers"), "{}", asked.err);
    start_recovered(&mut cluster);
    // The new base has the replaced record at offset 2, until the round that the recovery has requested.
    let expected = without(&without(&records, 2..3), 11..12);
    wait_until("the replaced record is deleted", || (read(&cluster, 1) == expected).then_some(()));
    let producer = cluster.block_on(shard_client(&cluster, "n1", 1).producer("writer")).unwrap();
    assert_eq!(producer.appended(), 3);
}

#[test]
fn deleted_value_returns_if_its_tombstone_is_damaged_but_a_trimmed_one_does_not() {
    let mut cluster = cluster_of(1);
    create_topic_with(&cluster, "t", TopicOptions::new(1).compact(Compaction::default()));
    ["trimmed", "deleted"].iter().for_each(|key| _ = put(&cluster, 1, ("main", key), key, 0));
    run(&cluster, "append --topic t --stream main --key deleted --tombstone").ok();
    put(&cluster, 1, ("main", "last"), "last", 0);
    run(&cluster, "log trim --shard 1 --before 1 --yes").ok();
    cluster.kill("n1");
    entries(&cluster, 1).iter().find(|entry| entry.offsets.contains(&2)).unwrap().flip_bit();
    let (plan, asked) = recover(&cluster, 1);
    assert!(warning(&asked, "records_lost").contains("at offset 2: "), "{}", asked.err);
    assert_eq!((&plan["lost_offsets"], &plan["records"]), (&json!([{ "first": 2, "last": 2 }]), &json!(2)));
    start_recovered(&mut cluster);
    assert_eq!(offsets(&read(&cluster, 1)), [1, 3]);
    assert_eq!(run(&cluster, "log keep --shard 1").json()["first"], 1);
}

#[test]
fn purged_tombstones_are_remembered() {
    let mut cluster = cluster_of(1);
    let compaction = Compaction::default().min_lag(Duration::ZERO).tombstone_retention(Duration::ZERO);
    create_topic_with(&cluster, "t", TopicOptions::new(1).compact(compaction));
    ["a", "b"].iter().for_each(|key| _ = put(&cluster, 1, ("main", key), key, 0));
    run(&cluster, "append --topic t --stream main --key b --tombstone").ok();
    ["c", "d"].iter().for_each(|key| _ = put(&cluster, 1, ("main", key), key, 0));
    (0..2).for_each(|_| _ = run(&cluster, "topic compact t --wait").ok());
    put(&cluster, 1, ("main", "e"), "e", 0);
    run(&cluster, "consume damaged --shard 1 -o start --until-end").ok();
    take_checkpoint(&cluster, 1, 100);
    cluster.stop("n1");
    entry_with(&cluster, 1, "damaged").flip_bit();
    assert_eq!(recover(&cluster, 1).0["lost_offsets"], Value::Null);
    start_recovered(&mut cluster);
    assert_eq!(offsets(&read(&cluster, 1)), [0, 3, 4, 5]);
    assert_eq!([1, 3].map(|offset| run(&cluster, &format!("tail --shard 1 -o {offset}")).code), [10, 0]);
}

#[test]
fn resetting_replica_is_recovered_once_it_has_its_base() {
    let (mut cluster, records) = compacted_shard();
    cluster.stop("n1");
    let [first, last] = ["base-a", "base-e"].map(|text| entry_with(&cluster, 1, text).index);
    let end = entry_with(&cluster, 1, "later-h").index + 1;
    copy_dir(&cluster.data("n1"), &cluster.path("intact"));
    for (until, code, missing) in [(0, 8, "offset 7"), (first, 11, "offsets 0 to 6"), (last, 11, "offsets 5 to 6")] {
        interrupt_copy(&folder(&cluster, 1), until);
        let refused = offline(&cluster, "recover --data data/n1 --shard 1").json_error(code);
        assert!(refused["message"].as_str().unwrap().contains(missing), "{refused}");
        fs::remove_dir_all(cluster.data("n1")).unwrap();
        copy_dir(&cluster.path("intact"), &cluster.data("n1"));
    }

    interrupt_copy(&folder(&cluster, 1), end);
    let (plan, asked) = recover(&cluster, 1);
    assert_eq!((&plan["lost_offsets"], &plan["lost_state"]), (&Value::Null, &json!("all")));
    for lost in ["consumers", "pins", "producers", "retention"] {
        assert!(warning(&asked, "state_lost").contains(lost), "{}", asked.err);
    }
    start_recovered(&mut cluster);
    assert_eq!(read(&cluster, 1), records);
    // The tombstones that earlier rounds have purged are unknown.
    assert_eq!(run(&cluster, "tail --shard 1 -o 3").code, 10);
    put(&cluster, 1, ("rare", "i"), "third", 0);
    assert_eq!(read(&cluster, 1).last().unwrap()["seq"], 3);
}

/// Starts an agent whose log `shard` is trimmed, and has the offsets 2 to 5 before both of its checkpoints.
fn trimmed_log(shard: u32) -> (Cluster, Vec<Value>) {
    let cluster = cluster_of(1);
    create_topic(&cluster, "t", 1);
    run(&cluster, &format!("kv put colour blue --shard {shard}")).ok();
    put(&cluster, shard, ("main", ""), "trimmed", 0);
    run(&cluster, &format!("log trim --shard {shard} --before 2 --yes")).ok();
    (2..6).for_each(|n| _ = put(&cluster, shard, ("main", ""), &format!("value-{n}"), 0));
    run(&cluster, &format!("consume late --shard {shard} -o start --until-end")).ok();
    [100, 200].into_iter().for_each(|days| take_checkpoint(&cluster, shard, days));
    cluster.wait_log("n1", &["begins at entry"]);
    let records = read(&cluster, shard);
    assert_eq!(offsets(&records), [2, 3, 4, 5]);
    (cluster, records)
}

#[test]
fn trimmed_log_with_damage_before_its_checkpoints_continues_after_the_damage() {
    for shard in [0, 1] {
        let (mut cluster, records) = trimmed_log(shard);
        cluster.stop("n1");
        entry_with(&cluster, shard, "value-3").flip_bit();
        let (plan, asked) = recover(&cluster, shard);
        assert_eq!((&plan["lost_offsets"], &plan["records"]), (&json!([{ "first": 2, "last": 3 }]), &json!(2)));
        assert!(warning(&asked, "records_lost").contains("offsets 2 to 3"), "{}", asked.err);
        offline(&cluster, "verify --data data/n1").ok();
        if shard == 0 {
            cluster.restart("n1", &[])
        } else {
            start_recovered(&mut cluster)
        }

        assert_eq!(read(&cluster, shard), records[2..]);
        assert_eq!(run(&cluster, &format!("log keep --shard {shard}")).json()["first"], 4);
        assert_eq!(consumers(&cluster, shard), json!([["late", 6]]));
        assert_eq!(run(&cluster, &format!("kv get colour --shard {shard}")).json()["value"], "blue");
        assert_eq!(run(&cluster, &format!("kv put colour red --shard {shard}")).json()["revision"], 6);
        run(&cluster, "topic show t").ok();
    }
}

/// The trim has not deleted the first segment, so the log on the disk still begins with its first entry.
#[test]
fn damage_in_a_trimmed_record_loses_no_other() {
    for shard in [0, 1] {
        let mut cluster = cluster_of(1);
        create_topic(&cluster, "t", 1);
        (0..6).for_each(|n| _ = put(&cluster, shard, ("main", ""), &format!("value-{n}"), 0));
        run(&cluster, &format!("log trim --shard {shard} --before 3 --yes")).ok();
        [100, 200].into_iter().for_each(|days| take_checkpoint(&cluster, shard, days));
        let records = read(&cluster, shard);
        cluster.stop("n1");
        entry_with(&cluster, shard, "value-1").flip_bit();
        let (plan, _) = recover(&cluster, shard);
        assert_eq!((&plan["lost_offsets"], &plan["records"]), (&Value::Null, &json!(3)));
        if shard == 0 {
            cluster.restart("n1", &[])
        } else {
            start_recovered(&mut cluster)
        }
        assert_eq!((offsets(&records), read(&cluster, shard)), (vec![3, 4, 5], records));
        run(&cluster, "topic show t").ok();
    }
}

#[test]
fn plain_shard_without_a_checkpoint_keeps_its_records() {
    let (mut cluster, records) = trimmed_log(1);
    cluster.stop("n1");
    interrupt_copy(&folder(&cluster, 1), u64::MAX);
    let (plan, asked) = recover(&cluster, 1);
    assert_eq!((&plan["lost_offsets"], &plan["lost_state"]), (&Value::Null, &json!("all")));
    assert!(warning(&asked, "state_lost").contains("keys"), "{}", asked.err);
    start_recovered(&mut cluster);
    assert_eq!(read(&cluster, 1), records);
    assert_eq!(run(&cluster, "log keep --shard 1").json()["first"], 2);
}

#[test]
fn log_that_begins_between_two_markers_is_recovered_with_or_without_its_checkpoints() {
    for has_checkpoints in [true, false] {
        let (mut cluster, records) = trimmed_log(1);
        cluster.stop("n1");
        rewrite_log(&folder(&cluster, 1), entry_with(&cluster, 1, "value-3").index..u64::MAX);
        if !has_checkpoints {
            fs::remove_dir_all(folder(&cluster, 1).join("checkpoints")).unwrap();
        }
        let (plan, _) = recover(&cluster, 1);
        assert_eq!(plan["lost_state"].is_null(), has_checkpoints);
        // Only a checkpoint shows that the offset 2 was not trimmed.
        assert_eq!(plan["lost_offsets"][0]["last"], json!(has_checkpoints.then_some(2)));
        start_recovered(&mut cluster);
        assert_eq!(read(&cluster, 1), records[1..]);
    }
}

#[test]
fn main_log_without_a_checkpoint_is_refused_with_what_it_lacks() {
    let (mut cluster, _) = trimmed_log(0);
    cluster.stop("n1");
    fs::remove_dir_all(cluster.data("n1").join("checkpoints")).unwrap();
    let refused = offline(&cluster, "recover --data data/n1").json_error(11);
    assert!(refused["message"].as_str().unwrap().contains("members, topics and keys"), "{refused}");
}

#[test]
fn unfinished_reset_does_not_replace_the_recovered_main_log() {
    let mut cluster = cluster_of(1);
    ["kept", "damaged", "after"].iter().for_each(|value| _ = put(&cluster, 0, ("main", ""), value, 0));
    cluster.stop("n1");
    entry_with(&cluster, 0, "damaged").flip_bit();
    let data = cluster.data("n1");
    let meta = wal::peek(&OsDisk::open_read_only(data.join("log")).unwrap()).unwrap();
    let staged: Arc<dyn Disk> = Arc::new(OsDisk::open(data.join("log.beginning")).unwrap());
    wal::create(&staged, Meta { tail: None, ..meta }).unwrap();
    fs::write(data.join("BEGUN"), "").unwrap();
    assert_eq!(recover(&cluster, 0).0["lost_state"], "changes");
    cluster.restart("n1", &[]);
    assert_eq!(offsets(&read(&cluster, 0)), [0]);
}
