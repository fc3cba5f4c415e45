//! Tests that native readers and writers use the keys and the null values of Kafka's records.

use super::batch::{Batch, Message};
use super::fixture::{dev_agent, stored};
use crate::harness::database::{Db, shared_server};
use crate::harness::output::CommandOutput;
use crate::topics::fixture::create_topic;
use quorate::record::Record;
use serde_json::{Value, json};
use std::fs;

#[test]
fn kafka_keys_and_tombstones_reach_native_readers_and_select_shards() {
    let (cluster, mut kafka) = dev_agent();
    let path = |name: &str| cluster.path(name).to_str().unwrap().to_owned();
    let run = |args: &[&str]| -> CommandOutput { cluster.run_via_as("n1", &cluster.data("n1").join("identity"), args) };
    let shard = create_topic(&cluster, "source", 2).shards[0].shard.to_string();
    create_topic(&cluster, "copy", 3);
    let keys: [&[u8]; 4] = [b"a", b"", b"\0\x01", b"\xff"];
    let texts = ["a", "", "\\x0001", "\\xff"];
    let messages = keys.map(|key| [Message::of("v").key(key), Message::default().key(key)]).concat();
    kafka.produce(("source", 0), &Batch::new(&messages)).unwrap();

    let server = shared_server();
    for db in [Db::sqlite(&cluster.path("view.db"))].into_iter().chain(server.as_deref().map(Db::postgres)) {
        let view = ["view", db.kind(), "--url", db.url(), "--topic", "source", "--until-end", "--name"];
        let (plain, mapped) = (format!("plain_{}", db.kind()), format!("mapped_{}", db.kind()));
        run(&[&view[..], &[&plain]].concat()).ok();
        let rows = db.query(&format!("SELECT key FROM {plain} WHERE key IS NOT NULL ORDER BY \"offset\""));
        assert_eq!(rows, texts.map(|text| [text; 2]).concat());
        let schema = format!("CREATE TABLE t (k {} NOT NULL, v text)", db.pick("bytea", "blob"));
        fs::write(path("m"), format!("schema = '{schema}'\n[[on]]\nsql = 'INSERT INTO t VALUES (:key, :value)'"))
            .unwrap();
        run(&[&view[..], &[&mapped, "--mapping", &path("m")]].concat()).ok();
        let hex = db.pick("encode(k, 'hex')", "lower(hex(k))");
        assert_eq!(db.query(&format!("SELECT {hex} FROM t WHERE v IS NULL ORDER BY 1")), ["", "0001", "61", "ff"]);
    }
    drop(server);

    assert_eq!(run(&["tail", "--topic", "source", "--key", "a"]).ok().lines().count(), 2);
    run(&[
        "consume",
        "c",
        "-o",
        "start",
        "--shard",
        &shard,
        "--until-end",
        "--exec",
        &format!("cat >>'{}'", path("input")),
    ])
    .ok();
    let input = fs::read_to_string(path("input")).unwrap();
    let objects = input.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    let pairs: Vec<_> = objects.map(|it| json!([it["key"], it["value"]])).collect();
    assert_eq!(pairs, texts.map(|key| [json!([key, "v"]), json!([key, null])]).concat());

    // The keys of the other shard follow several batches that this one would accept.
    let keyed: String = (0..20).map(|key| format!("{{\"key\":\"{key}\",\"value\":1}}\n")).collect();
    fs::write(path("mixed"), "{\"value\":1}\n".repeat(20_000) + &keyed).unwrap();
    assert!(run(&["import", &path("mixed"), "--shard", &shard]).one_error(1).contains("without --shard"));
    assert_eq!(run(&["tail", "--shard", &shard, "--read", "linear"]).ok().lines().count(), messages.len());

    assert!(run(&["import", &path("input"), "--topic", "copy"]).one_error(10).contains("--allow-repartition"));
    let import = || run(&["import", &path("input"), "--topic", "copy", "--allow-repartition"]);
    assert_eq!(import().err.matches("later Kafka writes").count(), 1);
    assert_eq!(import().ok(), "0 records appended, 8 before\n");
    let copy = cluster.block_on(cluster.client("n1").topic("copy")).unwrap();
    let of_key = |key: &[u8]| -> Vec<Record> {
        let records = stored(&cluster, copy.of_key(key), "default").into_iter().map(|item| item.stored.record);
        records.filter(|record| record.effective_key().as_deref() == Some(key)).collect()
    };
    for key in keys {
        let records = of_key(key);
        assert_eq!(records[0].key, if key == b"a" { "a" } else { "" });
        assert_eq!(records.iter().map(Record::effective_value).collect::<Vec<_>>(), [Some(&b"v"[..]), None]);
        for record in records {
            assert_eq!(cluster.block_on(copy.append(&[record])).unwrap().shard, copy.of_key(key).shard_number());
        }
    }
}

#[test]
fn native_tombstone_reaches_the_shard_in_which_kafka_has_put_its_key() {
    let (cluster, mut kafka) = dev_agent();
    let run =
        |line: &str| cluster.run_via_as("n1", &cluster.data("n1").join("identity"), &Vec::from_iter(line.split(' ')));
    create_topic(&cluster, "people", 3);
    let topic = cluster.block_on(cluster.client("n1").topic("people")).unwrap();
    let own = |key: &str| topic.shards().iter().position(|it| it.shard_number() == topic.of_key(key).shard_number());
    let mut produce = |key: &str, step: usize| {
        let partition = (own(key).unwrap() + step) % 3;
        kafka.produce(("people", partition as i32), &Batch::new(&[Message::of("v").key(key.as_bytes())])).unwrap();
        topic.shards()[partition].shard_number()
    };
    let holders = ["ann", "ben", "cem"].map(|key| (key, produce(key, 1)));
    let both = [produce("dan", 1), produce("dan", 2)];

    let file = cluster.path("tombstones");
    fs::write(&file, r#"{"key":"ann","headers":{"kafka.null":""},"value":""}"#).unwrap();
    assert!(run(&format!("import {} --topic people", file.display())).one_error(10).contains("--tombstone"));
    assert!(run("append - --topic people --key ann -H kafka.null=").one_error(10).contains("--tombstone"));
    run("append --topic people --key ann --tombstone --id erasure").ok();
    cluster.block_on(topic.append(&[Record::tombstone("ben")])).unwrap();
    cluster.block_on(async {
        let mut writer = topic.writer();
        writer.send(&Record::tombstone("cem")).await.unwrap();
        writer.finish().await.unwrap();
    });
    let shards_of = |key: &str| {
        let output = run(&format!("tail --topic people --key {key} --format json"));
        Vec::from_iter(output.ok().lines().map(|line| serde_json::from_str::<Value>(line).unwrap()["shard"].clone()))
    };
    for (key, shard) in holders {
        assert_eq!(shards_of(key), [shard, shard], "{key}");
    }

    run("append later --topic people --key ann").ok();
    let retried = run("append --topic people --key ann --tombstone --id erasure --format json").json();
    assert_eq!((&retried["deduped"], shards_of("ann").len()), (&json!(true), 3));

    run("append --topic people --key nobody --tombstone").one_error(8);
    let refused = run("append --topic people --key dan --tombstone");
    assert!(refused.one_error(10).contains("-H kafka.key=KEY --shard N"), "{}", refused.err);
    assert_eq!((shards_of("nobody").len(), shards_of("dan").len()), (0, 2));
    for shard in both {
        run(&format!("append --tombstone --stream default -H kafka.key=dan --shard {shard}")).ok();
    }
    assert_eq!(shards_of("dan").len(), 4);
}
