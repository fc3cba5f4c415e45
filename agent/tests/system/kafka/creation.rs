//! Tests the setting `topics=own`, automatic creation, and creations that meet each other or an obstacle.

use super::admin::{BROKER, create, describe, look_up, partitions};
use super::batch::Batch;
use super::connection::{Connection, outcome};
use super::fixture::{KAFKA, OWN, append, connect, dev_agent, dev_agent_with, log_in, token, wait_for_features};
use super::requests::{self, create_topic, retry, values};
use crate::harness::cluster::{Cluster, wait_until};
use kafka_protocol::ResponseError::{
    LeaderNotAvailable, PolicyViolation, RequestTimedOut, TopicAlreadyExists, UnknownTopicOrPartition,
};
use std::assert_matches;

#[test]
fn with_own_topics_a_name_exists_once_it_is_created_or_written_natively() {
    let cluster = Cluster::of_with(1, &OWN);
    let [mut admin, mut writer, mut team] = [("root", "admin"), ("writer", "append"), ("red/app", "append")]
        .map(|(name, role)| log_in(&cluster, "n1", &token(&cluster, name, role)));
    let batch = Batch::of(&["value"]);
    assert_eq!(admin.produce(("orders", 0), &batch), Err(UnknownTopicOrPartition));
    assert_eq!(look_up(&mut admin, "orders"), Err(UnknownTopicOrPartition));
    assert_eq!(partitions(&mut writer, "orders"), Err(UnknownTopicOrPartition));
    append(&cluster, &cluster.client("n1"), "native", &["value"]);
    assert_eq!(values(&writer.read(("native", 0), 0)), ["value"]);
    team.produce(("of-team", 0), &batch).unwrap();
    assert_eq!(partitions(&mut admin, "of-team"), Err(PolicyViolation));
    create(&mut admin, "single", 1, &[]).unwrap();
    assert_eq!(writer.produce(("single", 0), &batch), Ok(0));

    cluster.run_via("n1", &["kafka", "config", "--set", "partitions=3"]).ok();
    assert_matches!(partitions(&mut admin, "orders"), Ok(3) | Err(LeaderNotAvailable));
    assert_eq!(retry("the topic is created", || partitions(&mut admin, "orders")), Ok(3));
    cluster.run_via("n1", &["kafka", "config", "--set", "partitions=0"]).ok();
    assert_eq!(partitions(&mut admin, "other"), Err(UnknownTopicOrPartition));
    assert_eq!(describe(&mut admin, BROKER, "").unwrap()["auto.create.topics.enable"], "false");

    let request = requests::metadata(&["orders"]).with_include_topic_authorized_operations(true);
    let operations = |kafka: &mut Connection| kafka.call(&request).topics[0].topic_authorized_operations;
    assert_eq!([operations(&mut admin), operations(&mut writer)], [0b1101_1111_1000, 0b0101_0001_1000]);
}

#[test]
fn invalid_setting_changes_nothing_and_names_what_is_valid() {
    let (cluster, _) = dev_agent();
    for (setting, hint) in
        [("topic=own", "topics"), ("topics=", "own"), ("partitions=129", "128"), ("group_expiry=0", "off")]
    {
        let refused = cluster.run(&["kafka", "config", "--set", "partitions=2", "--set", setting]);
        assert!(refused.code == 2 && refused.err.contains(hint), "{}", refused.err);
    }
    let shown = cluster.run(&["kafka", "config", "--format", "json"]).json();
    assert_eq!(shown["settings"], serde_json::json!({"topics": "streams", "partitions": "1", "group_expiry": "off"}));
}

#[test]
fn one_of_simultaneous_creations_succeeds() {
    let (cluster, mut kafka) = dev_agent();
    let mut connections = [2, 1, 3, 1, 2].map(|count| (connect(&cluster), count));
    let sent = connections.each_mut().map(|(kafka, count)| kafka.send(&create_topic("orders", *count, 1)));
    let mut created = Vec::new();
    for ((kafka, count), pending) in connections.iter_mut().zip(sent) {
        match outcome(kafka.receive(pending).topics[0].error_code) {
            Ok(()) => created.push(Ok(*count as usize)),
            Err(error) => assert_eq!(error, TopicAlreadyExists),
        }
    }
    assert_eq!(created, [partitions(&mut kafka, "orders")]);
}

#[test]
fn first_record_of_a_stream_is_readable_if_it_is_acknowledged_during_a_creation() {
    let (cluster, mut kafka) = dev_agent();
    let names = Vec::from_iter((0..16).map(|number| format!("raced-{number}")));
    let topics = names.iter().flat_map(|name| create_topic(name, 2, 1).topics).collect();
    let mut admin = connect(&cluster);
    create(&mut admin, "first", 2, &[]).unwrap();
    let creating = admin.send(&create_topic("", 2, 1).with_topics(topics));
    for name in &names {
        retry("the record is appended", || kafka.produce((name, 0), &Batch::of(&["value"]))).unwrap();
    }
    admin.receive(creating);
    for name in &names {
        assert_eq!(values(&kafka.read((name, 0), 0)), ["value"], "{name}");
    }
}

#[test]
fn validation_counts_the_room_for_all_topics_of_the_request() {
    let (_cluster, mut kafka) = dev_agent_with(&["--kafka", "0", "--shard-replicas-max", "5"]);
    let topics =
        [("a", 3), ("b", 3), ("c", 2)].into_iter().flat_map(|(name, count)| create_topic(name, count, 1).topics);
    let results = kafka.call(&create_topic("", 2, 1).with_topics(topics.collect()).with_validate_only(true)).topics;
    assert_eq!(Vec::from_iter(results.iter().map(|it| outcome(it.error_code))), [Ok(()), Err(PolicyViolation), Ok(())]);
    assert!(kafka.topic_names().is_empty());
}

#[test]
fn creation_waits_for_an_agent_that_restarts_and_hides_no_stream_that_began_meanwhile() {
    let mut cluster = Cluster::of_with(3, &["--kafka", "0", "--shard-replicas-max", "0"]);
    wait_for_features(&cluster);
    let leader = cluster.leader();
    let mut kafka = log_in(&cluster, &leader, &token(&cluster, "app", "admin"));
    // A majority of a topic's holders suffices to create it, so the agent that restarts is made the only holder.
    let away = cluster.other_than(&leader);
    cluster.stop(&away);
    cluster.restart(&away, &KAFKA);
    wait_until("the agent takes shards", || create(&mut kafka, "first", 2, &[]).ok());
    cluster.stop(&away);
    let late = kafka.call(&create_topic("orders", 2, 1).with_timeout_ms(1)).topics.remove(0);
    assert_eq!(outcome(late.error_code), Err(RequestTimedOut), "{late:?}");
    let pending = kafka.send(&create_topic("orders", 2, 1));
    let mut other = log_in(&cluster, &leader, &token(&cluster, "other", "admin"));
    let hiding = other.send(&create_topic("invoices", 2, 1));
    let mut team = log_in(&cluster, &leader, &token(&cluster, "red/app", "append"));
    team.produce(("invoices", 0), &Batch::of(&["value"])).unwrap();
    cluster.restart(&away, &KAFKA);
    assert_eq!(outcome(other.receive(hiding).topics[0].error_code), Err(PolicyViolation));
    assert_eq!(outcome(kafka.receive(pending).topics[0].error_code), Ok(()));
}
