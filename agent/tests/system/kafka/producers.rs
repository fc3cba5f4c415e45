//! Tests the order of appends, and idempotent producers.

use super::batch::Batch;
use super::fixture::{cluster_of, connect, dev_agent, log_in, stored_values, token};
use super::requests::{self, LONG_MS, fetched, is_retriable, produced, retry, values};
use crate::harness::cluster::wait_until;
use crate::topics::fixture::create_topic;
use kafka_protocol::ResponseError::{
    DuplicateSequenceNumber, InvalidProducerEpoch, NotEnoughReplicas, NotLeaderOrFollower, OutOfOrderSequenceNumber,
    UnknownProducerId,
};
use kafka_protocol::messages::ApiVersionsRequest;
use quorate_protocol::retention::{DedupRetention, RetentionRequest};
use std::time::Duration;

const ORDERS: (&str, i32) = ("orders", 0);

#[test]
fn pipelined_batches_are_appended_and_answered_in_order() {
    let (cluster, mut kafka) = dev_agent();
    create_topic(&cluster, "sharded", 2);
    let producer = kafka.new_producer();
    let partitions = [(ORDERS, false), (("sharded", 0), false), (("sharded", 1), true)];
    // A large batch takes longer to convert than the small one behind it.
    let batches: Vec<_> = (0..40).map(|index| vec![index.to_string(); if index % 2 == 0 { 200 } else { 1 }]).collect();
    let (mut pending, mut sequence) = (Vec::new(), 0);
    for values in &batches {
        for (partition, is_idempotent) in partitions {
            let batch = if is_idempotent { Batch::of(values).by(producer, 0, sequence) } else { Batch::of(values) };
            pending.push((kafka.send(&requests::produce(partition, &batch)), i64::from(sequence)));
        }
        sequence += values.len() as i32;
    }
    for (pending, offset) in pending {
        assert_eq!(produced(&kafka.receive(pending)), Ok(offset));
    }
    for (partition, _) in partitions {
        assert_eq!(values(&kafka.read(partition, 0)), batches.concat(), "{partition:?}");
    }
}

#[test]
fn response_waits_behind_that_of_an_earlier_fetch() {
    let (cluster, mut kafka) = dev_agent();
    let waiting = kafka.send(&requests::fetch(&[(ORDERS, 0)]).with_max_wait_ms(LONG_MS));
    let quick = kafka.send(&ApiVersionsRequest::default());
    connect(&cluster).produce(ORDERS, &Batch::of(&["new"])).unwrap();
    assert_eq!(values(&fetched(&kafka.receive(waiting), "orders").unwrap().records), ["new"]);
    kafka.receive(quick);
}

#[test]
fn batch_without_acks_is_appended_and_not_answered() {
    let (cluster, mut kafka) = dev_agent();
    kafka.send(&requests::produce(ORDERS, &Batch::of(&["a"])).with_acks(0));
    assert_eq!(produced(&kafka.call(&requests::produce(ORDERS, &Batch::of(&["b"])).with_acks(1))), Ok(1));

    // Such a producer may disconnect as soon as it has written its last batch.
    for value in ["c", "d", "e"] {
        kafka.send(&requests::produce(ORDERS, &Batch::of(&[value])).with_acks(0));
    }
    drop(kafka);
    wait_until("all batches are stored", || {
        (stored_values(&cluster, "orders") == ["a", "b", "c", "d", "e"]).then_some(())
    });
}

#[test]
fn sequence_numbers_reject_repetitions_and_gaps_and_restart_with_each_epoch() {
    let (cluster, mut kafka) = dev_agent();
    let (producer, other) = (kafka.new_producer(), kafka.new_producer());
    // Java's producer starts a new epoch only if this error comes with a start offset.
    let unknown = kafka.call(&requests::produce(ORDERS, &Batch::of(&["unknown"]).by(producer, 0, 1)));
    assert_eq!(
        (produced(&unknown), unknown.responses[0].partition_responses[0].log_start_offset),
        (Err(UnknownProducerId), 0)
    );

    let mut produce =
        |values: &[&str], epoch, sequence| kafka.produce(ORDERS, &Batch::of(values).by(producer, epoch, sequence));

    assert_eq!(produce(&["a", "b"], 0, 0), Ok(0));
    assert_eq!(produce(&["c", "d"], 0, 2), Ok(2));
    assert_eq!(produce(&["c", "d"], 0, 2), Ok(2));
    assert_eq!(produce(&["a", "b"], 0, 0), Ok(0));
    assert_eq!(produce(&["gap"], 0, 5), Err(OutOfOrderSequenceNumber));
    assert_eq!(produce(&["d", "overlap"], 0, 3), Err(OutOfOrderSequenceNumber));
    assert_eq!(produce(&["c", "d", "longer"], 0, 2), Err(OutOfOrderSequenceNumber));
    assert_eq!(produce(&["e"], 0, 4), Ok(4));

    assert_eq!(produce(&["continued"], 1, 5), Err(OutOfOrderSequenceNumber));
    assert_eq!(produce(&["f"], 1, 0), Ok(5));
    assert_eq!(produce(&["f"], 1, 0), Ok(5));

    // Each producer counts separately for each stream, although the streams share a log.
    assert_eq!(kafka.produce(ORDERS, &Batch::of(&["g"]).by(other, 0, 0)), Ok(6));
    assert_eq!(kafka.produce(("payments", 0), &Batch::of(&["h"]).by(other, 0, 0)), Ok(7));
    assert_eq!(kafka.produce(("refunds", 0), &Batch::of(&["unknown"]).by(other, 1, 1)), Err(UnknownProducerId));
    // The longest name of a stream still fits into the name of a native producer.
    assert_eq!(kafka.produce((&"n".repeat(128), 0), &Batch::of(&["i"]).by(other, i16::MAX, 0)), Ok(8));
    assert_eq!(stored_values(&cluster, "orders"), ["a", "b", "c", "d", "e", "f", "g"]);
}

#[test]
fn last_five_batches_get_their_offsets_until_a_newer_epoch_fences_them() {
    let cluster = cluster_of(1);
    create_topic(&cluster, "sharded", 2);
    // All use the same producer id, so a fence that reaches another partition or client fails the next round.
    for (name, role) in [("root", "admin"), ("red/app", "append")] {
        let token = token(&cluster, name, role);
        let [mut old, mut new] = [(); 2].map(|()| log_in(&cluster, "n1", &token));
        for partition in [ORDERS, ("payments", 0), ("sharded", 0), ("sharded", 1)] {
            let batch = |value, epoch, index: i32| Batch::of(&[value, value]).by(7, epoch, 2 * index);
            let offsets = [0, 1, 2, 3, 4, 5]
                .map(|index| retry("the batch is stored", || old.produce(partition, &batch("old", 0, index))).unwrap());
            assert_eq!(new.produce(partition, &batch("old", 0, 0)), Err(DuplicateSequenceNumber));
            for index in 1..6 {
                assert_eq!(new.produce(partition, &batch("old", 0, index)), Ok(offsets[index as usize]));
            }

            assert_eq!(new.produce(partition, &batch("new", 2, 1)), Err(OutOfOrderSequenceNumber));
            let first = new.produce(partition, &batch("new", 2, 0)).unwrap();
            // A cached producer, one that is opened again, a repetition, and an epoch that the log has not seen.
            for (epoch, index) in [(0, 6), (0, 6), (0, 5), (1, 0)] {
                assert_eq!(old.produce(partition, &batch("late", epoch, index)), Err(InvalidProducerEpoch));
            }
            assert_eq!(old.produce(partition, &batch("new", 2, 1)), Ok(first + 2));
        }
    }
}

#[test]
fn batch_that_outlasts_its_timeout_in_a_paused_agent_is_refused() {
    let (cluster, mut kafka) = dev_agent();
    kafka.produce(ORDERS, &Batch::of(&["before"])).unwrap();
    let request = |value, timeout_ms| requests::produce(ORDERS, &Batch::of(&[value])).with_timeout_ms(timeout_ms);
    cluster.pause("n1");
    let pending = [request("abandoned", 1_000), request("awaited", i32::MAX)].map(|request| kafka.send(&request));
    // The pause must be longer than the first timeout.
    std::thread::sleep(Duration::from_millis(1_100));
    cluster.signal("n1", "CONT");

    assert_eq!(pending.map(|pending| produced(&kafka.receive(pending))), [Err(NotLeaderOrFollower), Ok(1)]);
    assert_eq!(stored_values(&cluster, "orders"), ["before", "awaited"]);
}

#[test]
fn full_table_of_producers_gives_a_retriable_error_and_logs_the_remedy() {
    let (cluster, mut kafka) = dev_agent();
    let remember = |producers| {
        let mut limits = DedupRetention::default();
        limits.producers = producers;
        cluster.block_on(cluster.client("n1").keep(RetentionRequest::Remember(limits))).unwrap();
    };
    remember(1);
    let (known, new) = (kafka.new_producer(), kafka.new_producer());
    assert_eq!(kafka.produce(ORDERS, &Batch::of(&["a"]).by(known, 0, 0)), Ok(0));

    // With `UNKNOWN_PRODUCER_ID` for the second batch, the client would send both again under a new epoch.
    let batches = [Batch::of(&["c"]).by(new, 0, 0), Batch::of(&["d"]).by(new, 0, 1)];
    let pending = batches.each_ref().map(|batch| kafka.send(&requests::produce(ORDERS, batch).with_timeout_ms(500)));
    let [first, second] = pending.map(|pending| produced(&kafka.receive(pending)));
    assert!(first == Err(NotEnoughReplicas) && is_retriable(&second), "{first:?}, {second:?}");
    cluster.wait_log("n1", &["log remember"]);
    assert_eq!(kafka.produce(ORDERS, &Batch::of(&["b"]).by(known, 0, 1)), Ok(1));

    remember(2);
    assert_eq!(batches.map(|batch| kafka.produce(ORDERS, &batch)), [Ok(2), Ok(3)]);
}
