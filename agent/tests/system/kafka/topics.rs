//! Tests which names are topics and which are streams, the brokers in the metadata, CreateTopics and DeleteTopics.

use super::admin::{self, TOPIC, delete, describe, look_up, partitions, retention};
use super::batch::Batch;
use super::connection::{Connection, Outcome, outcome};
use super::fixture::{KAFKA, append, cluster_of, dev_agent, dev_agent_with, log_in, stored_values, token};
use super::requests::{self, Member, create_topic, retry, text, values};
use crate::harness::cluster::{Cluster, wait_until};
use crate::harness::team_member::record;
use kafka_protocol::ResponseError::{
    InvalidConfig, InvalidPartitions, InvalidReplicationFactor, InvalidTopicException, PolicyViolation,
    TopicAlreadyExists, TopicAuthorizationFailed, UnknownTopicOrPartition,
};
use kafka_protocol::messages::CreateTopicsRequest;
use kafka_protocol::messages::create_topics_request::CreatableTopicConfig;

#[track_caller]
fn create(kafka: &mut Connection, request: &CreateTopicsRequest) -> Outcome<()> {
    outcome(kafka.call(request).topics[0].error_code)
}

/// Returns the name and the numbers of shards and replicas of each native topic.
fn native_topics(cluster: &Cluster) -> Vec<(String, usize, u32)> {
    let topics = cluster.block_on(cluster.client("n1").topics()).unwrap();
    topics.into_iter().map(|topic| (topic.name, topic.shards.len(), topic.replicas)).collect()
}

#[test]
fn create_topics_creates_a_topic_only_for_several_partitions() {
    let (cluster, mut kafka) = dev_agent();
    for (name, count) in [("My_stream.v1", 1), ("default-count", -1)] {
        assert_eq!(create(&mut kafka, &create_topic(name, count, -1)), Ok(()));
        assert_eq!(partitions(&mut kafka, name), Ok(1));
    }
    assert_eq!(create(&mut kafka, &create_topic("validated", 2, 1).with_validate_only(true)), Ok(()));
    assert_eq!(native_topics(&cluster), []);

    // The agent has just seen this name as a stream, and must not go on treating it as one.
    assert_eq!(partitions(&mut kafka, "a"), Ok(1));
    for (name, count, replicas) in [("a", 3, 1), ("b", 2, -1), ("c", 2, 4)] {
        assert_eq!(create(&mut kafka, &create_topic(name, count, replicas)), Ok(()));
        assert_eq!(partitions(&mut kafka, name), Ok(count as usize));
        assert_eq!(kafka.produce((name, 0), &Batch::of(&["value"])), Ok(0));
    }
    assert_eq!(native_topics(&cluster), [("a".into(), 3, 3), ("b".into(), 2, 3), ("c".into(), 2, 5)]);
    assert!(stored_values(&cluster, "a").is_empty());
}

#[test]
fn topic_can_be_created_again_right_after_its_deletion() {
    let (cluster, mut kafka) = dev_agent();
    for count in [2, 3] {
        assert_eq!(create(&mut kafka, &create_topic("orders", count, 1)), Ok(()));
        assert_eq!(partitions(&mut kafka, "orders"), Ok(count as usize));
        assert_eq!(retry("the topic accepts appends", || kafka.produce(("orders", 1), &Batch::of(&["value"]))), Ok(0));
        cluster.run(&["topic", "delete", "orders", "--yes"]).ok();
    }
}

#[test]
fn create_topics_refuses_existing_names_and_what_it_cannot_honour() {
    let (cluster, mut kafka) = dev_agent();
    kafka.produce(("written", 0), &Batch::of(&["value"])).unwrap();
    create(&mut kafka, &create_topic("existing", 2, 1)).unwrap();
    create(&mut kafka, &create_topic("empty", 1, 1)).unwrap();
    let with_policy = |count, policy| {
        let mut request = create_topic("new", count, 1);
        let config = CreatableTopicConfig::default().with_name(text("cleanup.policy")).with_value(Some(text(policy)));
        request.topics[0].configs.push(config);
        request
    };
    for (request, expected, reason) in [
        (create_topic("written", 1, 1), TopicAlreadyExists, ""),
        (create_topic("written", 2, 1), TopicAlreadyExists, "stream"),
        (create_topic("existing", 1, 1), TopicAlreadyExists, ""),
        (create_topic("existing", 2, 1), TopicAlreadyExists, ""),
        (create_topic("existing", 3, 1), TopicAlreadyExists, ""),
        (create_topic("empty", 1, 1), TopicAlreadyExists, ""),
        (create_topic("empty", 2, 1), TopicAlreadyExists, "stream"),
        (create_topic("a/b", 2, 1), InvalidTopicException, "a-z"),
        (create_topic("a/b", 1, 1), InvalidTopicException, "128"),
        (create_topic("new", 0, 1), InvalidPartitions, ""),
        (create_topic("new", 129, 1), InvalidPartitions, "128"),
        (create_topic("new", 2, 6), InvalidReplicationFactor, "5"),
        (with_policy(1, "squeeze"), InvalidConfig, "cleanup.policy"),
        (with_policy(2, "compact,squeeze"), InvalidConfig, "cleanup.policy"),
    ] {
        for validate_only in [true, false] {
            let refused = kafka.call(&request.clone().with_validate_only(validate_only)).topics.remove(0);
            assert_eq!(outcome(refused.error_code), Err(expected), "{:?}, {validate_only}", request.topics);
            assert!(refused.error_message.as_deref().unwrap_or_default().contains(reason), "{refused:?}");
        }
    }
    assert_eq!(native_topics(&cluster), [("existing".into(), 2, 3)]);
}

#[test]
fn metadata_lists_topics_and_streams_with_legal_names() {
    let (cluster, mut kafka) = dev_agent();
    for stream in ["Orders_v1.eu", "team/orders", "a:b"] {
        append(&cluster, &cluster.client("n1"), stream, &["value"]);
    }
    cluster.run(&["kv", "put", "key", "value"]).ok();
    create(&mut kafka, &create_topic("sharded", 2, 1)).unwrap();
    assert_eq!(partitions(&mut kafka, "unwritten"), Ok(1));
    assert_eq!(kafka.topic_names(), ["Orders_v1.eu", "sharded"]);
    for illegal in ["team/orders", "a:b", "$kv", "", ".", "..", &"n".repeat(129)] {
        assert_eq!(partitions(&mut kafka, illegal), Err(InvalidTopicException), "{illegal:?}");
        assert!(kafka.produce((illegal, 0), &Batch::of(&["value"])).is_err(), "{illegal:?}");
        assert!(kafka.fetch((illegal, 0), 0).is_err(), "{illegal:?}");
    }
}

#[test]
fn native_topic_hides_the_stream_of_its_name_until_it_is_deleted() {
    let (cluster, mut kafka) = dev_agent();
    kafka.produce(("orders", 0), &Batch::of(&["in the stream"])).unwrap();
    assert_eq!(values(&kafka.read(("orders", 0), 0)), ["in the stream"]);
    let created = cluster.run(&["topic", "create", "orders", "--shards", "2"]);
    assert!(created.code == 0 && created.err.contains("stream"), "{}", created.err);

    wait_until("the name means the topic", || (partitions(&mut kafka, "orders") == Ok(2)).then_some(()));
    assert_eq!(kafka.produce(("orders", 0), &Batch::of(&["in the topic"])), Ok(0));
    assert_eq!(values(&kafka.read(("orders", 0), 0)), ["in the topic"]);
    assert_eq!(kafka.topic_names(), ["orders"]);

    let deleted = cluster.run(&["topic", "delete", "orders", "--yes"]);
    assert!(deleted.code == 0 && deleted.err.contains("read the stream orders"), "{}", deleted.err);
    wait_until("the name means the stream", || (partitions(&mut kafka, "orders") == Ok(1)).then_some(()));
    retry("the agent forgets the deleted shard", || kafka.list_offset(("orders", 0), requests::LATEST)).unwrap();
    assert_eq!(values(&kafka.read(("orders", 0), 0)), ["in the stream"]);
}

#[test]
fn topic_that_would_hide_the_stream_of_a_team_is_refused_or_warns() {
    let (cluster, mut kafka) = dev_agent();
    // The first page of streams ends within the team `billing`.
    let others = (0..1_000).map(|number| format!("billing/b{number}"));
    let streams = ["billing/a_B", "billing/orders", "shop/orders", "shop/eu/free", "No_team/free"].map(String::from);
    let records: Vec<_> = others.chain(streams).map(|stream| record(&stream, "value")).collect();
    cluster.block_on(cluster.client("n1").append(&records)).unwrap();
    for (name, validate_only) in [("a_B", false), ("orders", true), ("orders", false)] {
        let refused = kafka.call(&create_topic(name, 2, 1).with_validate_only(validate_only)).topics.remove(0);
        assert_eq!(outcome(refused.error_code), Err(PolicyViolation));
        assert!(refused.error_message.unwrap().contains(&format!("billing/{name};")));
    }
    assert_eq!(create(&mut kafka, &create_topic("orders", 1, 1)), Ok(()));
    assert_eq!(create(&mut kafka, &create_topic("free", 2, 1).with_validate_only(true)), Ok(()));
    assert_eq!(native_topics(&cluster), []);

    let created = cluster.run(&["topic", "create", "orders", "--shards", "1"]);
    let warnings = ["named billing/orders", "named shop/orders"].map(|text| created.err.matches(text).count());
    assert_eq!((created.code, warnings), (0, [1, 1]), "{}", created.err);
}

#[test]
fn only_admin_deletes_topics() {
    let cluster = cluster_of(1);
    let [mut admin, mut writer, mut team] = [("root", "admin"), ("writer", "append"), ("red/app", "append")]
        .map(|(name, role)| log_in(&cluster, "n1", &token(&cluster, name, role)));
    create(&mut admin, &create_topic("validated", 1, 1).with_validate_only(true)).unwrap();
    for (name, count) in [("empty", 1), ("hidden", 1), ("user_events", 2), ("written", 1)] {
        create(&mut admin, &create_topic(name, count, 1)).unwrap();
        for other in [&mut writer, &mut team] {
            assert_eq!(create(other, &create_topic(name, count, 1)), Err(TopicAuthorizationFailed));
            assert_eq!(delete(other, name), Err(TopicAuthorizationFailed));
        }
    }
    assert_eq!(writer.topic_names(), ["empty", "hidden", "user_events", "written"]);
    assert_eq!(team.topic_names(), ["user_events"]);
    assert_eq!(team.produce(("user_events", 1), &Batch::of(&["old"])), Ok(0));
    writer.produce(("written", 0), &Batch::of(&["value"])).unwrap();
    let created = cluster.run_via("n1", &["topic", "create", "hidden", "--shards", "1"]);
    assert!(created.code == 0 && created.err.contains("hides the empty stream"), "{}", created.err);
    cluster.run_via("n1", &["stream", "keep", "empty", "--age", "1h", "--yes"]).ok();

    for name in ["empty", "hidden", "user_events"] {
        assert_eq!([(); 2].map(|()| delete(&mut admin, name)), [Ok(()), Err(UnknownTopicOrPartition)], "{name}");
    }
    assert_eq!(delete(&mut admin, "a/b"), Err(InvalidTopicException));
    assert_eq!(admin.topic_names(), ["written"]);

    assert_eq!(partitions(&mut writer, "empty"), Ok(1));
    writer.produce(("empty", 0), &Batch::of(&["value"])).unwrap();
    let stream = cluster.block_on(cluster.client("n1").read_your_writes().stream_info("empty")).unwrap().unwrap();
    assert_eq!(stream.policy, Default::default());
    create(&mut admin, &create_topic("user_events", 2, 1)).unwrap();
    assert_eq!(retry("the topic accepts appends", || team.produce(("user_events", 1), &Batch::of(&["new"]))), Ok(0));
}

#[test]
fn kafka_names_and_settings_survive_backup_and_restore() {
    const NAME: &str = "shop.public.Orders";
    let mut cluster = cluster_of(1);
    let mut kafka = log_in(&cluster, "n1", &token(&cluster, "before", "admin"));
    admin::create(&mut kafka, NAME, 6, &[("retention.ms", "7200000"), ("message.timestamp.type", "CreateTime")])
        .unwrap();
    kafka.produce(("deleted", 0), &Batch::of(&["value"])).unwrap();
    delete(&mut kafka, "deleted").unwrap();
    let settings = cluster.run_via("n1", &["kafka", "config", "--set", "group_expiry=7d"]);
    admin::create(&mut kafka, "empty", 1, &[("retention.ms", "60000")]).unwrap();
    for index in 0..6 {
        assert_eq!(kafka.produce((NAME, index), &Batch::of(&[&index.to_string()])), Ok(0));
    }
    retry("the offset is committed", || kafka.commit(&Member::outsider("workers"), (NAME, 5), 1)).unwrap();
    assert_eq!(kafka.all_committed("workers"), [(NAME.into(), 5, 1)]);

    let [backup, data] = [cluster.path("backup"), cluster.data("n1")].map(|path| path.to_str().unwrap().to_owned());
    cluster.run_via("n1", &["backup", &backup]).ok();
    cluster.kill("n1");
    std::fs::remove_dir_all(&data).unwrap();
    cluster.run(&["restore", &backup, "--data", &data]).ok();
    cluster.start("n1", &KAFKA);
    wait_until("the port is open", || (cluster.log("n1").matches("Kafka port is served").count() == 2).then_some(()));

    let mut kafka = log_in(&cluster, "n1", &token(&cluster, "after", "admin"));
    for index in 0..6 {
        wait_until("the shard serves", || kafka.list_offset((NAME, index), requests::LATEST).ok());
        assert_eq!(values(&kafka.read((NAME, index), 0)), [index.to_string()]);
    }
    assert_eq!(partitions(&mut kafka, NAME), Ok(6));
    assert_eq!(kafka.topic_names(), ["empty", NAME]);
    assert_eq!(create(&mut kafka, &create_topic(NAME, 6, 1)), Err(TopicAlreadyExists));
    assert_eq!(look_up(&mut kafka, "deleted"), Err(UnknownTopicOrPartition));
    assert_eq!([NAME, "empty"].map(|name| retention(&mut kafka, name)), [[7_200_000, -1], [60_000, -1]]);
    assert_eq!(describe(&mut kafka, TOPIC, NAME).unwrap()["message.timestamp.type"], "CreateTime");
    assert_eq!(cluster.run_via("n1", &["kafka", "config"]).ok(), settings.ok());
    // Stored catalogs depend on this name.
    let native = "shop-public-orders-b6eb2f96";
    let listed = &cluster.run_via("n1", &["topic", "list", "--format", "json"]).json()["topics"][0];
    assert_eq!([&listed["name"], &listed["kafka_name"]], [native, NAME]);
    let listed = cluster.run_via("n1", &["topic", "list"]);
    assert!(listed.ok().lines().any(|line| line.starts_with(native) && line.ends_with(NAME)), "{}", listed.out);

    // For Kafka clients, the native name remains that of a stream.
    assert_eq!(create(&mut kafka, &create_topic(native, 6, 1)), Err(PolicyViolation));
    assert_eq!(delete(&mut kafka, native), Err(UnknownTopicOrPartition));
    kafka.produce((native, 0), &Batch::of(&["value"])).unwrap();
    assert_eq!(stored_values(&cluster, native), ["value"]);
}

#[test]
fn advertised_address_is_in_the_tag_the_metadata_and_the_coordinator() {
    let (cluster, mut kafka) = dev_agent_with(&["--kafka", "0", "--kafka-advertise", "kafka.invalid:19092"]);
    assert_eq!(cluster.members("n1").unwrap()[0].tags["quorate.kafka"], "kafka.invalid:19092");
    let broker = kafka.call(&requests::metadata(&[])).brokers.remove(0);
    assert_eq!((broker.host.as_str(), broker.port), ("kafka.invalid", 19092));
    let coordinator = kafka.call(&requests::find_coordinator("workers"));
    assert_eq!((coordinator.node_id, coordinator.host, coordinator.port), (broker.node_id, broker.host, broker.port));
}
