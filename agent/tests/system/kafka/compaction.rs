//! Tests the settings of compacted topics, and fetches from their sparse offsets.

use super::admin::{TOPIC, alter, create, describe, retention, trim};
use super::batch::{Batch, Message};
use super::fixture::{dev_agent, log_in};
use super::requests::{self, LATEST};
use crate::harness::cluster::Cluster;
use bytes::Bytes;
use kafka_protocol::ResponseError::{InvalidConfig, InvalidRecord, PolicyViolation};
use quorate_protocol::retention::RetentionRequest;

/// Returns the keys and values of all partitions, up to their current ends.
pub(crate) fn read_partitions(
    cluster: &Cluster,
    token: &str,
    topic: &str,
) -> Result<Vec<(String, Option<String>)>, String> {
    let (mut kafka, mut all) = (log_in(cluster, "n1", token), Vec::new());
    let text = |bytes: Bytes| String::from_utf8(bytes.into()).unwrap();
    for partition in kafka.call(&requests::metadata(&[topic])).topics.remove(0).partitions {
        let (partition, mut offset) = ((topic, partition.partition_index), 0);
        let end = kafka.list_offset(partition, LATEST).map_err(|error| error.to_string())?;
        while offset < end {
            for record in kafka.fetch(partition, offset).map_err(|error| error.to_string())?.records {
                offset = record.offset + 1;
                all.push((text(record.message.key.unwrap()), record.message.value.map(text)));
            }
        }
    }
    Ok(all)
}

#[test]
fn settings_of_compaction_are_described_as_given_and_compaction_is_never_removed() {
    let (cluster, mut kafka) = dev_agent();
    let settings = [
        ("cleanup.policy", "compact,delete"),
        ("min.compaction.lag.ms", "5"),
        ("max.compaction.lag.ms", "9223372036854775807"),
        ("delete.retention.ms", "0"),
    ];
    create(&mut kafka, "both", 1, &settings).unwrap();
    let described = describe(&mut kafka, TOPIC, "both").unwrap();
    for (key, value) in settings {
        assert_eq!((described[key].as_str(), alter(&mut kafka, "both", key, Some(value))), (value, Ok(())));
    }
    for (key, value) in [("cleanup.policy", "delete"), ("retention.bytes", "5000000")] {
        assert_eq!(alter(&mut kafka, "both", key, Some(value)), Err(InvalidConfig), "{key}");
    }
    assert_eq!(alter(&mut kafka, "both", "retention.ms", Some("7200000")), Ok(()));
    // Without `delete`, an age limit must not delete live keys.
    create(&mut kafka, "table", 2, &[("cleanup.policy", "compact"), ("retention.ms", "1000")]).unwrap();
    assert_eq!(alter(&mut kafka, "table", "retention.ms", Some("2000")), Ok(()));
    assert_eq!(retention(&mut kafka, "table"), [2000, -1]);
    let shard = cluster.block_on(cluster.client("n1").topic("table")).unwrap().shards()[0].clone();
    assert!(cluster.block_on(shard.keep(RetentionRequest::Show)).unwrap().policy.is_off());
    assert_eq!(trim(&mut kafka, ("table", 0), -1), Err(PolicyViolation));
}

#[test]
fn fetch_from_a_replaced_record_continues_with_the_next_live_one() {
    let (cluster, mut kafka) = dev_agent();
    create(&mut kafka, "table", 1, &[("cleanup.policy", "compact"), ("min.compaction.lag.ms", "0")]).unwrap();
    assert_eq!(kafka.produce(("table", 0), &Batch::new(&[Message::of("keyless")])), Err(InvalidRecord));
    let keys: [&[u8]; 6] = [b"\xff", b"a", b"", b"\xff", b"", b""];
    let messages = keys.map(|key| Message { key: Some(key.into()), ..Message::of("value") });
    kafka.produce(("table", 0), &Batch::new(&messages)).unwrap();
    cluster.run(&["topic", "compact", "table", "--wait", "--timeout", "60s"]).ok();
    for (from, expected) in [(0, &[1, 3, 5][..]), (2, &[3, 5]), (5, &[5])] {
        assert_eq!(Vec::from_iter(kafka.read(("table", 0), from).iter().map(|record| record.offset)), expected);
    }
}
