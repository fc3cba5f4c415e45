//! Tests that `export` and `import` keep the partitions of Kafka's records, or refuse to move their keys.

use super::batch::{Batch, Message};
use super::connection::Connection;
use super::fixture::{KAFKA, dev_agent_with, stored};
use crate::harness::api::{API, Api, addr_in};
use crate::harness::cluster::Cluster;
use crate::harness::output::CommandOutput;
use crate::topics::fixture::create_topic_with;
use quorate::topics::{Compaction, TopicOptions};
use quorate_client::client::InputRoute;
use quorate_gateway::json::record_input::decode;
use quorate_protocol::api::progress::Progress;
use quorate_protocol::topics::shard_index;
use std::collections::BTreeSet;
use std::fs;

const PARTITIONS: u32 = 3;
const KEYS: u32 = 12;

/// The values of each partition. Each value is unique.
type Layout = Vec<BTreeSet<String>>;

/// An agent with the topic `source`, to whose partitions a Kafka producer has written in turn.
struct Copies {
    cluster: Cluster,
    kafka: Connection,
    /// The export of `source`.
    export: String,
}

impl Copies {
    fn new() -> Self {
        let (cluster, kafka) = dev_agent_with(&[KAFKA, API].concat());
        let mut copies = Self { cluster, kafka, export: String::new() };
        copies.create("source", PARTITIONS, false);
        copies.produce(0..KEYS);
        copies
    }

    fn create(&self, name: &str, shards: u32, is_compacted: bool) -> u32 {
        let options = TopicOptions::new(shards);
        let options = if is_compacted { options.compact(Compaction::default()) } else { options };
        create_topic_with(&self.cluster, name, options).shards[0].shard
    }

    /// Writes a record for each number, with the number as its key and value, and repeats the export.
    fn produce(&mut self, numbers: std::ops::Range<u32>) {
        for number in numbers {
            let batch = Batch::new(&[Message::of(number.to_string()).key(number.to_string())]);
            self.kafka.produce(("source", (number % PARTITIONS) as i32), &batch).unwrap();
        }
        self.export = self.run("export - --topic source", "").ok().to_owned();
    }

    fn run(&self, line: &str, input: &str) -> CommandOutput {
        let args = Vec::from_iter(line.split(' ').chain(["--timeout", "60s"]));
        let mut command = self.cluster.command_via("n1", &self.cluster.data("n1").join("identity"), &args);
        CommandOutput::run_with_input(command.current_dir(self.cluster.path("")), input.as_bytes())
    }

    /// Imports `input` as a file or, if `flags` have an id, through a pipe.
    fn import(&self, input: &str, flags: &str) -> CommandOutput {
        fs::write(self.cluster.path("input"), input).unwrap();
        self.run(&format!("import {} {flags}", if flags.contains("--id") { "-" } else { "input" }), input)
    }

    /// Returns the values of each partition of `topic`, and checks that none is repeated.
    fn layout(&self, topic: &str) -> Layout {
        let topic = self.cluster.block_on(self.cluster.client("n1").topic(topic)).unwrap();
        let of_shard = |shard| {
            let items = stored(&self.cluster, shard, "default");
            let values =
                BTreeSet::from_iter(items.iter().map(|it| String::from_utf8_lossy(&it.stored.record.value).into()));
            assert_eq!(values.len(), items.len(), "{values:?}");
            values
        };
        topic.shards().iter().map(of_shard).collect()
    }

    /// Does what `import` of 0.1.4 does with `input`: it routes by keys, and hashes whole lines.
    fn import_as_released(&self, input: &str, topic: &str, id: Option<&str>) {
        let mut head = Progress::default();
        input.lines().take(2).for_each(|line| head.advance(line.as_bytes()));
        let name = id.map_or_else(|| format!("import.head.{:032x}", head.hash), Into::into);
        self.cluster.block_on(async {
            let topic = self.cluster.client("n1").topic(topic).await.unwrap();
            let producers = topic
                .shards()
                .iter()
                .zip(topic.resume(&name, quorate_client::client::ProducerScope::Own, "import").await.unwrap());
            let mut writers = Vec::from_iter(producers.map(|(shard, producer)| shard.input_writer(producer)));
            let (route, mut progress) = (InputRoute::new(&name, writers.len()), Progress::default());
            for line in input.lines() {
                let record = decode(line.as_bytes()).unwrap().record;
                route.advance(&mut progress, line.as_bytes(), &record);
                drop(writers[route.index(&record, progress.lines)].send(&[record], progress).await.unwrap());
            }
            for writer in writers {
                writer.finish().await.unwrap();
            }
        });
    }
}

/// Returns `export` as 0.1.4 writes it.
fn without_partitions(export: &str) -> String {
    let plain =
        |line: &str| line.rsplit_once(r#","partition":"#).map_or(line.into(), |(start, _)| format!("{start}}}"));
    export.lines().map(|line| plain(line) + "\n").collect()
}

fn head(export: &str, lines: usize) -> String {
    export.split_inclusive('\n').take(lines).collect()
}

/// Returns where the native hash function puts the first `keys` keys.
fn by_key(keys: u32, shards: u32) -> Layout {
    let all = || (0..keys).map(|key| key.to_string());
    (0..shards).map(|shard| all().filter(|key| shard_index(key.as_bytes(), shards) == shard).collect()).collect()
}

#[test]
fn copy_with_equally_many_partitions_keeps_them() {
    let mut copies = Copies::new();
    let source = copies.layout("source");
    assert_ne!(source, by_key(KEYS, PARTITIONS));
    for (topic, is_compacted, flags) in [("plain", false, ""), ("file", true, ""), ("pipe", true, " --id copy")] {
        copies.create(topic, PARTITIONS, is_compacted);
        let flags = format!("--topic {topic}{flags}");
        let begun = copies.import(&head(&copies.export, 2), &flags);
        assert_eq!((begun.ok(), begun.err.as_str()), ("2 records appended\n", ""));
        assert_eq!(copies.import(&copies.export, &flags).ok(), "10 records appended, 2 before\n");
        // Neither another partition nor an unknown one can be matched with the progress of the shards.
        let edited = copies.export.replace(r#""partition":1"#, r#""partition":2"#);
        for other in [edited, without_partitions(&copies.export)] {
            copies.import(&other, &flags).one_error(5);
        }
        assert_eq!(copies.layout(topic), source, "{topic}");
    }

    let first = copies.create("by-shard", PARTITIONS, true);
    for index in 0..PARTITIONS {
        let export = copies.run(&format!("export - --shard {}", 1 + index), "");
        let other = copies.import(export.ok(), &format!("--shard {}", first + (index + 1) % PARTITIONS));
        assert!(other.one_error(10).contains("without --shard"), "{}", other.err);
        copies.import(export.ok(), &format!("--shard {}", first + index)).ok();
    }
    assert_eq!(copies.layout("by-shard"), source);

    let keyless = ["p", "q", "r"].map(Message::of);
    copies.kafka.produce(("source", 1), &Batch::new(&keyless)).unwrap();
    copies.produce(KEYS..KEYS + 1);
    assert_eq!(copies.import(&copies.export, "--topic plain").ok(), "4 records appended, 12 before\n");
    assert_eq!(copies.layout("plain"), copies.layout("source"));
}

#[test]
fn compacted_topic_refuses_keys_that_cannot_keep_their_partitions() {
    let copies = Copies::new();
    let unknown = without_partitions(&copies.export);
    let mixed = head(&copies.export, 6) + &unknown[head(&unknown, 6).len()..];
    for (topic, shards, input, why) in [
        ("more", PARTITIONS + 1, &copies.export, "changes from 3 to 4"),
        ("unknown", PARTITIONS, &unknown, "partition is unknown"),
        ("mixed", PARTITIONS, &mixed, "each export separately"),
    ] {
        copies.create(topic, shards, true);
        for _ in 0..2 {
            let refused = copies.import(input, &format!("--topic {topic}"));
            assert!(
                refused.one_error(10).contains(why) && refused.err.contains("--allow-repartition"),
                "{}",
                refused.err
            );
        }
        assert!(copies.layout(topic).iter().all(BTreeSet::is_empty));
        let accepted = copies.import(&head(input, 8), &format!("--topic {topic} --allow-repartition"));
        assert!(accepted.code == 0 && accepted.err.contains("later Kafka writes"), "{}", accepted.err);
        copies.import(input, &format!("--topic {topic}")).ok();
        assert_eq!(copies.layout(topic), by_key(KEYS, shards));
    }
    for (topic, shards, is_compacted) in [("plain", PARTITIONS + 1, false), ("single", 1, true)] {
        copies.create(topic, shards, is_compacted);
        assert_eq!(copies.import(&copies.export, &format!("--topic {topic}")).code, if shards > 1 { 10 } else { 0 });
        let imported = copies.import(&copies.export, &format!("--topic {topic} --allow-repartition"));
        assert_eq!((imported.code, imported.err.contains("later Kafka writes")), (0, shards > 1), "{}", imported.err);
        assert_eq!(copies.layout(topic), by_key(KEYS, shards));
    }
}

#[test]
fn pipe_is_refused_at_the_same_key_in_every_run() {
    let copies = Copies::new();
    let unknown = without_partitions(&copies.export);
    let native = "{\"key\":\"native\",\"value\":\"native\"}\n".to_owned();
    // A plain topic refuses only to change the rule of its import.
    for (topic, is_compacted, first) in [("compacted", true, native), ("plain", false, head(&copies.export, 1))] {
        copies.create(topic, PARTITIONS, is_compacted);
        for _ in 0..2 {
            let refused = copies.import(&[&first, unknown.as_str()].concat(), &format!("--topic {topic} --id copy"));
            assert!(refused.code == 10 && refused.err.contains("line 2 cannot keep"), "{}", refused.err);
        }
        assert_eq!(copies.layout(topic).iter().flatten().count(), 1);
    }
}

#[test]
fn import_that_a_release_began_continues_by_keys_with_either_export() {
    let copies = Copies::new();
    let exports = [without_partitions(&copies.export), copies.export.clone()];
    for (number, (begun_with, id)) in exports.iter().flat_map(|it| [(it, None), (it, Some("copy"))]).enumerate() {
        let topic = format!("copy-{number}");
        let flags = format!("--topic {topic}{}", id.map(|id| format!(" --id {id}")).unwrap_or_default());
        copies.create(&topic, PARTITIONS, true);
        copies.import_as_released(&head(begun_with, 5), &topic, id);
        assert_eq!(copies.import(&head(begun_with, 7), &flags).ok(), "2 records appended, 5 before\n", "{flags}");
        assert_eq!(copies.import(&copies.export, &flags).ok(), "5 records appended, 7 before\n", "{flags}");
        assert_eq!(copies.import(&copies.export, &flags).ok(), "0 records appended, 12 before\n", "{flags}");
        assert_eq!(copies.layout(&topic), by_key(KEYS, PARTITIONS), "{flags}");
    }
}

#[test]
fn exports_with_and_without_partitions_are_the_same_input() {
    let copies = Copies::new();
    let (plain, export) = (without_partitions(&copies.export), &copies.export);
    assert_eq!(export.matches(r#","partition":1,"partitions":3}"#).count(), 4);
    copies.create("other", PARTITIONS + 1, false);
    for (first, second, flags) in [(&plain, export, "--shard 0"), (export, &plain, "--topic other --allow-repartition")]
    {
        let imported = copies.import(first, flags);
        assert!(imported.ok() == "12 records appended\n" && !imported.err.contains("dropped"), "{}", imported.err);
        assert_eq!(copies.import(second, flags).ok(), "0 records appended, 12 before\n");
    }
    assert!(!copies.run("export - --shard 0", "").ok().contains("partition"));

    copies.create("pieces", PARTITIONS, false);
    let start = head(export, 5);
    for piece in [&start, &export[start.len()..]] {
        copies.import_as_released(piece, "pieces", None);
    }
    assert_eq!(copies.import(export, "--topic pieces").ok(), "0 records appended, 12 before\n");
}

#[test]
fn keys_of_a_single_partition_are_refused_if_their_writer_is_known() {
    let mut copies = Copies::new();
    copies.create("unstamped", 1, false);
    copies.run("kafka config --set topics=own", "").ok();
    copies.create("stamped", 1, false);
    copies.create("copy", PARTITIONS, true);
    for (topic, code, text) in [("stamped", 10, "--allow-repartition"), ("unstamped", 0, "look like native ones")] {
        copies.kafka.produce((topic, 0), &Batch::new(&[Message::of(topic).key("key")])).unwrap();
        let imported = copies.import(copies.run(&format!("export - --topic {topic}"), "").ok(), "--topic copy");
        assert!(imported.code == code && imported.err.contains(text), "{topic}: {}", imported.err);
    }
}

/// Kafka's producers write to the stream `default` of a topic, and compaction keeps the keys of each stream apart.
#[test]
fn keys_of_another_stream_are_imported_into_a_compacted_topic_with_a_warning() {
    let copies = Copies::new();
    copies.create("copy", 1, true);
    copies.run("append value --stream users --key k", "").ok();
    let export = copies.run("export - --stream users", "");
    let imported = copies.import(export.ok(), "--topic copy");
    assert!(imported.code == 0 && imported.err.contains("keep their stream"), "{}", imported.err);
    let renamed = copies.import(&export.ok().replace(r#""users""#, r#""default""#), "--topic copy");
    assert_eq!((renamed.code, renamed.err.as_str()), (0, ""));
}

#[test]
fn batch_of_exported_records_keeps_their_partition() {
    let mut copies = Copies::new();
    let api = Api::new(addr_in(&copies.cluster.log("n1")).unwrap(), None);
    copies.create("copy", PARTITIONS, true);
    copies.create("more", PARTITIONS + 1, true);
    api.post("/v1/records/batch?topic=copy", &copies.export).problem(400, "usage");
    for shard in 1..=PARTITIONS {
        let export = copies.run(&format!("export - --shard {shard}"), "");
        api.post("/v1/records/batch?topic=copy", export.ok()).ok();
        api.post("/v1/records/batch?topic=more", head(export.ok(), 1)).problem(409, "refused");
    }
    assert_eq!(copies.layout("copy"), copies.layout("source"));

    copies.create("keyless", PARTITIONS, false);
    copies.create("keyless-copy", PARTITIONS, false);
    (0..2).for_each(|n| _ = copies.kafka.produce(("keyless", 1), &Batch::new(&[Message::of(n.to_string())])).unwrap());
    for line in copies.run("export - --topic keyless", "").ok().lines() {
        api.post("/v1/records/batch?topic=keyless-copy", line).ok();
    }
    assert_eq!(copies.layout("keyless-copy"), copies.layout("keyless"));
}
