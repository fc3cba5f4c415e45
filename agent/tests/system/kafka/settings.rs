//! Tests the settings of topics and brokers, the ids of brokers, and the replicas of partitions.

use super::admin::{BROKER, TOPIC, alter, change_setting, create, describe, replace_settings, retention};
use super::connection::outcome;
use super::fixture::{KAFKA, append, cluster_of, connect, dev_agent, log_in, token};
use super::requests;
use crate::harness::cluster::wait_until;
use kafka_protocol::ResponseError::{
    InvalidConfig, InvalidRequest, InvalidTopicException, PolicyViolation, TopicAlreadyExists,
};
use quorate_protocol::api::brokers::preferred_id;
use quorate_protocol::retention::RetentionRequest;
use std::collections::BTreeMap;

#[test]
fn retention_becomes_the_policy_and_is_described_to_admins_and_teams() {
    let cluster = cluster_of(1);
    let [mut admin, mut team] = [("ops", "admin"), ("red/app", "read")]
        .map(|(name, role)| log_in(&cluster, "n1", &token(&cluster, name, role)));
    create(&mut admin, "sharded", 2, &[("retention.ms", "7200000"), ("retention.bytes", "5000000")]).unwrap();
    create(&mut admin, "single", 1, &[("retention.ms", "60000")]).unwrap();
    for name in ["sharded", "single"] {
        assert_eq!(create(&mut admin, name, 1, &[("retention.ms", "1")]), Err(TopicAlreadyExists));
    }
    for shard in cluster.block_on(cluster.client("n1").topic("sharded")).unwrap().shards() {
        let policy = cluster.block_on(shard.keep(RetentionRequest::Show)).unwrap().policy;
        assert_eq!((policy.age_us, policy.bytes), (Some(7_200_000_000), Some(5_000_000)));
    }
    assert_eq!((retention(&mut admin, "single"), retention(&mut team, "single")), ([60_000, -1], [-1, -1]));
    assert_eq!(describe(&mut team, TOPIC, "blue/single"), Err(InvalidTopicException));

    cluster.run_via("n1", &["log", "keep", "--age", "1h", "--yes"]).ok();
    assert_eq!((retention(&mut admin, "single"), retention(&mut team, "single")), ([60_000, -1], [3_600_000, -1]));
    assert_eq!(create(&mut admin, "longer", 1, &[("retention.ms", "3600001")]), Err(InvalidConfig));
    for kafka in [&mut admin, &mut team] {
        assert_eq!(retention(kafka, "sharded"), [7_200_000, 5_000_000]);
        assert_eq!(describe(kafka, BROKER, "").unwrap()["log.retention.ms"], "3600000");
    }
}

#[test]
fn described_settings_are_accepted_and_others_are_refused_by_name() {
    let (_cluster, mut kafka) = dev_agent();
    let described = describe(&mut kafka, TOPIC, "original").unwrap();
    let settings = Vec::from_iter(described.iter().map(|(key, value)| (key.as_str(), value.as_str())));
    assert_eq!(create(&mut kafka, "copy", 1, &settings), Ok(()));
    assert_eq!(create(&mut kafka, "forever", 1, &[("retention.ms", &i64::MAX.to_string())]), Ok(()));
    assert_eq!(retention(&mut kafka, "forever"), [i64::MAX, -1]);
    for setting in [
        ("retention.bytes", "1000"),
        ("retention.ms", "-2"),
        ("retention.ms", "soon"),
        ("max.message.bytes", "20000000"),
        ("message.timestamp.type", "Never"),
        ("min.insync.replicas", "3"),
        ("unknown", "1"),
    ] {
        assert_eq!(create(&mut kafka, "refused", 1, &[setting]), Err(InvalidConfig), "{setting:?}");
    }
    assert_eq!(kafka.topic_names(), ["copy", "forever"]);
    assert_eq!(describe(&mut kafka, 8, "logger"), Err(InvalidRequest));
}

#[test]
fn retention_of_a_topic_or_an_unwritten_stream_can_be_changed() {
    let (cluster, mut kafka) = dev_agent();
    create(&mut kafka, "sharded", 2, &[("retention.bytes", "5000000")]).unwrap();
    assert_eq!(alter(&mut kafka, "sharded", "retention.ms", Some("60000")), Ok(()));
    let validated = kafka.call(&change_setting("sharded", "retention.ms", Some("1")).with_validate_only(true));
    assert_eq!(outcome(validated.responses[0].error_code), Ok(()));
    for (key, value) in [("message.timestamp.type", "CreateTime"), ("cleanup.policy", "compact"), ("unknown", "1")] {
        assert_eq!(alter(&mut kafka, "sharded", key, Some(value)), Err(InvalidConfig), "{key}");
    }
    assert_eq!(retention(&mut kafka, "sharded"), [60_000, 5_000_000]);
    kafka.call(&replace_settings("sharded", "retention.ms", "70000"));
    assert_eq!(retention(&mut kafka, "sharded"), [70_000, -1]);
    assert_eq!(alter(&mut kafka, "sharded", "retention.ms", None), Ok(()));
    assert_eq!(retention(&mut kafka, "sharded"), [-1, -1]);

    assert_eq!(alter(&mut kafka, "single", "retention.ms", Some("60000")), Ok(()));
    append(&cluster, &cluster.client("n1"), "single", &["value"]);
    assert_eq!(alter(&mut kafka, "single", "retention.ms", Some("1")), Err(PolicyViolation));
    assert_eq!(retention(&mut kafka, "single"), [60_000, -1]);
}

#[test]
fn simultaneous_changes_of_different_settings_are_both_stored() {
    let (cluster, mut kafka) = dev_agent();
    create(&mut kafka, "sharded", 2, &[]).unwrap();
    let mut other = connect(&cluster);
    for value in 5_000_000..5_000_003 {
        let pending = other.send(&change_setting("sharded", "retention.bytes", Some(&value.to_string())));
        assert_eq!(alter(&mut kafka, "sharded", "retention.ms", Some(&value.to_string())), Ok(()));
        assert_eq!(outcome(other.receive(pending).responses[0].error_code), Ok(()));
        assert_eq!(retention(&mut kafka, "sharded"), [value; 2]);
    }
}

#[test]
fn colliding_names_keep_distinct_ids_across_a_restart_and_take_no_offset() {
    let mut seen = BTreeMap::new();
    let mut names = (0..100_000).map(|number| format!("agent-{number}"));
    let (first, second) = names.find_map(|it| Some((seen.insert(preferred_id(&it), it.clone())?, it))).unwrap();
    let (mut cluster, id) = (cluster_of(1), preferred_id(&first));
    assert_eq!(cluster.block_on(cluster.client("n1").assign_broker_ids(vec![first.clone()])), Ok(vec![id]));
    assert_eq!(append(&cluster, &cluster.client("n1"), "orders", &["value"]), 0);

    let seed = cluster.members("n1").unwrap().remove(0).addr;
    cluster.start(&second, &[&KAFKA[..], &["--join", &seed]].concat());
    let token = token(&cluster, "app", "read");
    for agent in ["n1", &second] {
        let mut kafka = log_in(&cluster, agent, &token);
        wait_until("the agent lists the assigned id", || {
            kafka.call(&requests::metadata(&[])).brokers.iter().any(|it| it.node_id.0 == id + 1).then_some(())
        });
    }

    cluster.run_via("n1", &["log", "trim", "--before", "end", "--yes"]).ok();
    cluster.stop("n1");
    cluster.restart("n1", &KAFKA);
    assert_eq!(cluster.block_on(cluster.client("n1").assign_broker_ids(vec![second, first])), Ok(vec![id + 1, id]));
}

#[test]
fn metadata_lists_all_replicas_and_those_in_sync() {
    let mut cluster = cluster_of(3);
    crate::topics::fixture::create_topic(&cluster, "sharded", 1);
    let leader = cluster.leader();
    let mut kafka = log_in(&cluster, &leader, &token(&cluster, "red/app", "read"));
    let mut wait_for_in_sync = |count: usize| {
        for name in ["sharded", "single"] {
            let partition = wait_until("the replicas are in sync", || {
                let partition = kafka.call(&requests::metadata(&[name])).topics.remove(0).partitions.pop();
                partition.filter(|it| it.isr_nodes.len() == count && it.isr_nodes[0] == it.leader_id)
            });
            assert_eq!(partition.replica_nodes.len(), 3);
            assert!(partition.replica_nodes.iter().all(|id| id.0 < 1 << 24));
        }
    };
    wait_for_in_sync(3);
    cluster.stop(&cluster.other_than(&leader));
    wait_for_in_sync(2);
}
