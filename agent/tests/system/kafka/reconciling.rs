//! Tests that a setting is refused or reads back as it was set, and that those with an effect have it.

use super::admin::{TOPIC, alter, create, delete, describe, replace_settings, trim};
use super::batch::{Batch, Codec};
use super::connection::{Connection, outcome};
use super::fixture::{cluster_of, dev_agent, log_in, token};
use super::requests::{retry, text};
use crate::harness::cluster::{Cluster, wait_until};
use kafka_protocol::ResponseError::{InvalidConfig, MessageTooLarge, PolicyViolation};
use kafka_protocol::messages::DescribeConfigsRequest;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use quorate_protocol::retention::RetentionRequest;
use std::collections::BTreeMap;
use std::time::Duration;

/// Settings that every kind of topic accepts.
const COMMON: [(&str, &str); 13] = [
    ("compression.type", "producer"),
    ("delete.retention.ms", "86400000"),
    ("flush.messages", "10000"),
    ("flush.ms", "1000"),
    ("max.compaction.lag.ms", "9223372036854775807"),
    ("max.message.bytes", "1048588"),
    ("min.cleanable.dirty.ratio", "0.10"),
    ("min.compaction.lag.ms", "0"),
    ("min.insync.replicas", "2"),
    ("retention.bytes", "-1"),
    ("retention.ms", "604800000"),
    ("segment.ms", "600000"),
    ("unclean.leader.election.enable", "false"),
];

/// Returns the settings that are described as the topic's own, which tools compare with theirs.
fn own_settings(kafka: &mut Connection, name: &str) -> BTreeMap<String, String> {
    let resource = DescribeConfigsResource::default().with_resource_type(TOPIC).with_resource_name(text(name));
    let request = DescribeConfigsRequest::default().with_resources(vec![resource]);
    let described = retry("the topic is described", || {
        let result = kafka.call(&request).results.remove(0);
        outcome(result.error_code).map(|()| result.configs)
    });
    let own = described.unwrap().into_iter().filter(|setting| setting.config_source == 1);
    own.map(|setting| (setting.name.to_string(), setting.value.unwrap().to_string())).collect()
}

fn map(settings: &[(&str, &str)]) -> BTreeMap<String, String> {
    settings.iter().map(|(key, value)| ((*key).into(), (*value).into())).collect()
}

/// Returns the age limit of each shard, in milliseconds.
fn age_limits(cluster: &Cluster, topic: &str) -> Vec<Option<u64>> {
    let topic = cluster.block_on(cluster.client("n1").topic(topic)).unwrap();
    let policies =
        topic.shards().iter().map(|shard| cluster.block_on(shard.keep(RetentionRequest::Show)).unwrap().policy);
    policies.map(|policy| policy.age_us.map(|age_us| age_us / 1000)).collect()
}

#[test]
fn every_accepted_setting_reads_back_at_another_broker_until_it_is_reset() {
    let cluster = cluster_of(3);
    let token = token(&cluster, "ops", "admin");
    let [mut kafka, mut other] = ["n1", "n2"].map(|agent| log_in(&cluster, agent, &token));
    for (name, partitions, policy) in
        [("stream", 1, "delete"), ("sharded", 2, "delete"), ("table", 2, "delete, compact")]
    {
        let mut expected = Vec::from(COMMON);
        expected.push(("cleanup.policy", policy));
        create(&mut kafka, name, partitions, &expected).unwrap();
        assert_eq!(own_settings(&mut other, name), map(&expected), "{name}");
        expected.push(("segment.bytes", "52428800"));
        assert_eq!(alter(&mut kafka, name, "segment.bytes", Some("52428800")), Ok(()));
        assert_eq!(own_settings(&mut other, name), map(&expected), "{name}");

        assert_eq!(outcome(kafka.call(&replace_settings(name, "flush.ms", "7")).responses[0].error_code), Ok(()));
        // Only the settings of compaction stay, and only where they have an effect.
        let stays = |key: &str| key.ends_with("lag.ms") || ["delete.retention.ms", "cleanup.policy"].contains(&key);
        expected.retain(|(key, _)| name == "table" && stays(key));
        expected.push(("flush.ms", "7"));
        assert_eq!(own_settings(&mut other, name), map(&expected), "{name}");
        for (key, _) in expected.iter().filter(|(key, _)| *key != "cleanup.policy") {
            assert_eq!(alter(&mut kafka, name, key, None), Ok(()), "{name}: {key}");
        }
        expected.retain(|(key, _)| *key == "cleanup.policy");
        assert_eq!(own_settings(&mut other, name), map(&expected), "{name}");
    }
    delete(&mut kafka, "stream").unwrap();
    create(&mut kafka, "stream", 1, &[]).unwrap();
    assert_eq!(own_settings(&mut other, "stream"), map(&[]));
}

#[test]
fn age_limit_is_active_only_while_the_policy_includes_delete() {
    let (cluster, mut kafka) = dev_agent();
    create(&mut kafka, "table", 2, &[("cleanup.policy", "compact"), ("retention.ms", "60000")]).unwrap();
    for (policy, limit) in [("compact,delete", Some(60_000)), ("compact", None), ("delete,compact", Some(60_000))] {
        assert_eq!(alter(&mut kafka, "table", "cleanup.policy", Some(policy)), Ok(()));
        assert_eq!(own_settings(&mut kafka, "table"), map(&[("cleanup.policy", policy), ("retention.ms", "60000")]));
        assert_eq!(age_limits(&cluster, "table"), [limit; 2]);
        assert_eq!(trim(&mut kafka, ("table", 0), 0), limit.map(|_| 0).ok_or(PolicyViolation));
    }
    // Native changes are described too, so that a tool notices them.
    cluster.run(&["log", "keep", "--topic", "table", "--age", "1h", "--yes"]).ok();
    cluster.run(&["topic", "alter", "table", "--min-lag", "2s"]).ok();
    assert_eq!(alter(&mut kafka, "table", "cleanup.policy", Some("compact")), Ok(()));
    assert_eq!(alter(&mut kafka, "table", "max.compaction.lag.ms", Some("5000")), Ok(()));
    let described = describe(&mut kafka, TOPIC, "table").unwrap();
    assert_eq!(["retention.ms", "min.compaction.lag.ms"].map(|key| &*described[key]), ["3600000", "2000"]);
    let native = cluster.block_on(cluster.client("n1").topics()).unwrap()[0].compaction.unwrap();
    assert_eq!([native.min_lag, native.max_lag], [2, 5].map(Duration::from_secs));

    assert_eq!(alter(&mut kafka, "table", "retention.bytes", Some("5000000")), Ok(()));
    assert_eq!(alter(&mut kafka, "table", "cleanup.policy", Some("compact,delete")), Err(InvalidConfig));
    assert_eq!(age_limits(&cluster, "table"), [None; 2]);
}

#[test]
fn native_age_limit_is_not_replaced_by_an_inactive_one() {
    let (cluster, mut kafka) = dev_agent();
    create(&mut kafka, "table", 2, &[("cleanup.policy", "compact"), ("retention.ms", "1000")]).unwrap();
    cluster.run(&["log", "keep", "--topic", "table", "--age", "1h", "--yes"]).ok();
    assert_eq!(alter(&mut kafka, "table", "cleanup.policy", Some("compact,delete")), Ok(()));
    assert_eq!(age_limits(&cluster, "table"), [Some(3_600_000); 2]);
    assert_eq!(describe(&mut kafka, TOPIC, "table").unwrap()["retention.ms"], "3600000");
}

#[test]
fn lower_limit_applies_to_the_batch_as_it_is_sent() {
    let (_cluster, mut kafka) = dev_agent();
    let large = Batch::of(&["x".repeat(400), "y".repeat(400)]);
    let size = large.encode().len();
    for partition @ (name, index) in [("stream", 0), ("sharded", 1)] {
        create(&mut kafka, name, index + 1, &[("max.message.bytes", &size.to_string())]).unwrap();
        let retried = large.clone().by(kafka.new_producer(), 0, 0);
        let offset = kafka.produce(partition, &retried).unwrap();
        alter(&mut kafka, name, "max.message.bytes", Some(&(size - 1).to_string())).unwrap();
        assert_eq!(kafka.produce(partition, &large), Err(MessageTooLarge), "{name}");
        assert_eq!(kafka.produce(partition, &retried), Ok(offset));
        kafka.produce(partition, &large.clone().compressed(Codec::Gzip)).unwrap();
        alter(&mut kafka, name, "max.message.bytes", None).unwrap();
        kafka.produce(partition, &large).unwrap();
    }
}

#[test]
fn compressed_batches_cause_a_notice_only_with_a_limit_on_bytes() {
    let (cluster, mut kafka) = dev_agent();
    let batch = Batch::of(&["value"]);
    for (name, setting, batch) in [
        ("by-age", ("retention.ms", "60000"), batch.clone().compressed(Codec::Gzip)),
        ("plain", ("retention.bytes", "5000000"), batch.clone()),
        ("by-size", ("retention.bytes", "5000000"), batch.clone().compressed(Codec::Gzip)),
    ] {
        create(&mut kafka, name, 2, &[setting]).unwrap();
        kafka.produce((name, 1), &batch).unwrap();
    }
    let notice = "compressed batches arrive for by-size, whose retention.bytes";
    cluster.wait_log("n1", &[notice]);
    let status = cluster.run(&["status", "--check"]);
    assert!(status.code == 0 && status.out.contains(notice), "{}", status.out);
    assert_eq!(cluster.run(&["doctor"]).out.matches("[E0159]").count(), 1);

    alter(&mut kafka, "by-size", "retention.bytes", None).unwrap();
    wait_until("the notice ends", || {
        kafka.produce(("by-size", 1), &batch.clone().compressed(Codec::Gzip)).unwrap();
        (!cluster.run(&["status"]).out.contains("E0159")).then_some(())
    });
}
