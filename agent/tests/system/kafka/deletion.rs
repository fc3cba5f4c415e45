//! Tests what the deletion of a topic or of records means to the clients that keep running.

use super::admin::{TOPIC, create, delete, describe, look_up, partitions, retention, trim};
use super::batch::Batch;
use super::connection::Connection;
use super::fixture::{append, cluster_of, connect, dev_agent, log_in, stored_values, token};
use super::requests::{EARLIEST, LATEST, Member, Partition, retry, values};
use crate::harness::cluster::wait_until;
use kafka_protocol::ResponseError::{
    OffsetOutOfRange, OutOfOrderSequenceNumber, PolicyViolation, UnknownProducerId, UnknownTopicOrPartition,
};

const ORDERS: Partition = ("orders", 0);

#[track_caller]
fn assert_unknown(kafka: &mut Connection, position: i64) {
    // The connection's reader of a shard may first report that it has lost its leader.
    wait_until("the fetch fails", || {
        (kafka.fetch(ORDERS, position).unwrap_err() == UnknownTopicOrPartition).then_some(())
    });
    let errors = [
        kafka.produce(ORDERS, &Batch::of(&["late"])).err(),
        kafka.list_offset(ORDERS, LATEST).err(),
        look_up(kafka, "orders").err(),
        describe(kafka, TOPIC, "orders").err(),
    ];
    assert_eq!(errors, [Some(UnknownTopicOrPartition); 4]);
    assert!(!kafka.topic_names().contains(&"orders".into()));
}

fn read_all(kafka: &mut Connection) -> Vec<String> {
    let first = kafka.list_offset(ORDERS, EARLIEST).unwrap();
    values(&kafka.read(ORDERS, first)).into_iter().map(str::to_owned).collect()
}

#[test]
fn deleted_name_is_unknown_at_every_agent_and_its_successor_is_empty() {
    let cluster = cluster_of(3);
    let token = token(&cluster, "app", "admin");
    let [mut admin, mut other] = ["n1", "n2"].map(|agent| log_in(&cluster, agent, &token));
    for count in [1, 1, 2] {
        assert_eq!(create(&mut admin, "orders", count, &[]), Ok(()));
        assert_eq!(retry("the offset is read", || other.committed("workers", ORDERS)), Ok(-1));
        let offset = retry("the record is appended", || other.produce(ORDERS, &Batch::of(&["value"]))).unwrap();
        assert_eq!(read_all(&mut other), ["value"]);
        assert_eq!(other.list_offset(ORDERS, 0), Ok(offset));
        other.commit(&Member::outsider("workers"), ORDERS, offset + 1).unwrap();

        assert_eq!(delete(&mut admin, "orders"), Ok(()));
        wait_until("the reader has noticed the deletion", || other.fetch(ORDERS, offset + 1).err());
        assert_unknown(&mut other, offset + 1);
        assert_eq!(other.commit(&Member::outsider("workers"), ORDERS, 1), Err(UnknownTopicOrPartition));
    }
    assert_eq!(stored_values(&cluster, "orders"), ["value"; 2]);
    cluster.wait_log("n1", &["deleted the Kafka topic orders", "native readers"]);
}

#[test]
fn records_that_were_read_ahead_vanish_with_their_topic() {
    let (cluster, mut admin) = dev_agent();
    let mut reader = connect(&cluster);
    create(&mut admin, "orders", 2, &[]).unwrap();
    admin.produce(ORDERS, &Batch::of(&["fetched"])).unwrap();
    assert_eq!(values(&reader.read(ORDERS, 0)), ["fetched"]);
    admin.produce(ORDERS, &Batch::of(&["read ahead"])).unwrap();
    delete(&mut admin, "orders").unwrap();
    create(&mut admin, "orders", 2, &[]).unwrap();
    assert_eq!(reader.fetch(ORDERS, 1), Err(OffsetOutOfRange));
}

#[test]
fn stream_reappears_with_only_its_new_records_and_keeps_its_policy() {
    let (cluster, mut kafka) = dev_agent();
    create(&mut kafka, "orders", 1, &[("retention.ms", "3600000")]).unwrap();
    kafka.produce(ORDERS, &Batch::of(&["old"])).unwrap();
    delete(&mut kafka, "orders").unwrap();
    append(&cluster, &cluster.client("n1"), "orders", &["new"]);
    assert_eq!(read_all(&mut kafka), ["new"]);
    assert_eq!(kafka.fetch(ORDERS, 0), Err(OffsetOutOfRange));

    delete(&mut kafka, "orders").unwrap();
    wait_until("the topic is created automatically", || partitions(&mut kafka, "orders").ok());
    assert_eq!(retention(&mut kafka, "orders"), [-1, -1]);
    delete(&mut kafka, "orders").unwrap();
    create(&mut kafka, "orders", 1, &[]).unwrap();
    assert_eq!(retention(&mut kafka, "orders"), [-1, -1]);
    let stream = cluster.block_on(cluster.client("n1").stream_info("orders")).unwrap().unwrap();
    assert_eq!(stream.policy.age_us, Some(3_600_000_000));
    cluster.run(&["topic", "delete", "orders", "--yes"]).ok();
    assert_unknown(&mut kafka, 0);
}

#[test]
fn position_in_a_deleted_topic_is_out_of_range_in_the_revived_stream() {
    let (cluster, mut kafka) = dev_agent();
    create(&mut kafka, "orders", 2, &[]).unwrap();
    delete(&mut kafka, "orders").unwrap();
    append(&cluster, &cluster.client("n1"), "other", &["value"; 10]);
    assert_eq!(partitions(&mut kafka, "orders"), Ok(1));
    assert_eq!([EARLIEST, LATEST].map(|end| kafka.list_offset(ORDERS, end)), [Ok(10); 2]);
    kafka.produce(ORDERS, &Batch::of(&["new"])).unwrap();
    append(&cluster, &cluster.client("n1"), "other", &["value"; 10]);
    let errors = [9, 10, 11, 12].map(|position| kafka.fetch(ORDERS, position).err());
    assert_eq!(errors, [Some(OffsetOutOfRange), None, None, Some(OffsetOutOfRange)]);
}

#[test]
fn deletion_spares_the_stream_of_a_team_and_a_reader_revives_nothing() {
    let cluster = cluster_of(1);
    let [mut admin, mut reader, mut team] = [("root", "admin"), ("reader", "read"), ("red/app", "append")]
        .map(|(name, role)| log_in(&cluster, "n1", &token(&cluster, name, role)));
    team.produce(ORDERS, &Batch::of(&["before"]).by(1, 0, 0)).unwrap();
    admin.produce(ORDERS, &Batch::of(&["deleted"])).unwrap();
    delete(&mut admin, "orders").unwrap();
    team.produce(ORDERS, &Batch::of(&["after"]).by(1, 0, 1)).unwrap();
    assert_eq!((partitions(&mut team, "orders"), read_all(&mut team)), (Ok(1), vec!["before".into(), "after".into()]));
    assert_eq!(partitions(&mut reader, "orders"), Err(UnknownTopicOrPartition));
}

#[test]
fn successor_stores_each_batch_once_whether_its_producer_restarts_or_continues() {
    let (cluster, mut kafka) = dev_agent();
    let [restarting, continuing] = [(); 2].map(|()| kafka.new_producer());
    for (round, count) in (0..).zip([1, 1, 2]) {
        create(&mut kafka, "orders", count, &[]).unwrap();
        for (value, producer, sequence) in
            [("a", restarting, 0), ("b", continuing, 2 * round), ("c", continuing, 2 * round + 1)]
        {
            let batch = Batch::of(&[value]).by(producer, 0, sequence);
            let offset = kafka.produce(ORDERS, &batch).unwrap();
            assert_eq!(connect(&cluster).produce(ORDERS, &batch), Ok(offset));
        }
        let overtaken = Batch::of(&["overtaken"]).by(continuing, 0, (2 * round - 1) & i32::MAX);
        // Java's producer would repeat a batch that is out of order until it expires. This error makes it renumber.
        let expected = if round == 0 { OutOfOrderSequenceNumber } else { UnknownProducerId };
        assert_eq!(kafka.produce(ORDERS, &overtaken), Err(expected));
        assert_eq!(read_all(&mut kafka), ["a", "b", "c"]);
        delete(&mut kafka, "orders").unwrap();
    }
}

#[test]
fn delete_records_trims_a_shard_and_refuses_a_stream() {
    let (_cluster, mut kafka) = dev_agent();
    create(&mut kafka, "orders", 2, &[]).unwrap();
    kafka.produce(ORDERS, &Batch::of(&["a", "b", "c"])).unwrap();
    let firsts = [4, -2, 2, 1].map(|before| trim(&mut kafka, ORDERS, before));
    assert_eq!(firsts, [Err(OffsetOutOfRange), Err(OffsetOutOfRange), Ok(2), Ok(2)]);
    assert_eq!(read_all(&mut kafka), ["c"]);
    assert_eq!(trim(&mut kafka, ("stream", 0), -1), Err(PolicyViolation));
}
