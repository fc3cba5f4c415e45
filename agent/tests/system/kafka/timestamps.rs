//! Tests topics that keep their producers' timestamps.

use super::admin::{alter, create, trim};
use super::batch::{Batch, Message};
use super::connection::Connection;
use super::fixture::{OWN, append, dev_agent, dev_agent_with};
use super::requests::{self, Partition, retry};
use crate::harness::cluster::wait_until;
use kafka_protocol::ResponseError::{InvalidRecord, InvalidTimestamp};
use std::time::{SystemTime, UNIX_EPOCH};

const STAMPED: Partition = ("stamped", 0);
/// The time with which ListOffsets asks for the record with the latest timestamp.
const LATEST_TIMESTAMP: i64 = -3;

#[test]
fn only_topic_with_create_time_returns_the_timestamps_and_reserves_their_header() {
    let (cluster, mut kafka) = dev_agent();
    create(&mut kafka, "stamped", 1, &[("message.timestamp.type", "CreateTime")]).unwrap();
    create(&mut kafka, "plain", 2, &[]).unwrap();
    let times = [1_577_836_800_000, 5, 5, 3, -1, i64::MAX];
    let message = Message::default().key([0xff]).null_header("name");
    let batch = Batch::stamped(&vec![message.clone(); times.len()], |index| times[index]);
    let response = kafka.call(&requests::produce(STAMPED, &batch));
    assert_eq!(response.responses[0].partition_responses[0].log_append_time_ms, -1);
    append(
        &cluster,
        &cluster.block_on(cluster.client("n1").topic("stamped")).unwrap().shards()[0],
        "default",
        &["native"],
    );

    let mut records = kafka.read(STAMPED, 0);
    assert!(records.pop().unwrap().time_ms > times[0]);
    assert!(records.iter().all(|record| !record.is_log_time && record.message == message));
    assert_eq!(Vec::from_iter(records.iter().map(|record| record.time_ms)), times);

    let forged = [Message::of("value").header("kafka.timestamp", "7")];
    assert_eq!(kafka.produce(STAMPED, &Batch::new(&forged)), Err(InvalidRecord));
    for partition in [("plain", 0), ("stream", 0)] {
        kafka.produce(partition, &Batch::new(&forged)).unwrap();
        let record = kafka.read(partition, 0).remove(0);
        assert!(record.is_log_time && record.time_ms > times[0] && record.message == forged[0], "{record:?}");
    }
}

#[test]
fn search_by_time_finds_the_first_offset_that_is_late_enough() {
    let (_cluster, mut kafka) = dev_agent_with(&OWN);
    create(&mut kafka, "stamped", 1, &[]).unwrap();
    let check = |kafka: &mut Connection, times: &[i64], first: usize| {
        let latest = times[first..].iter().copied().max().unwrap_or(0);
        for wanted in [0, 35, 60, 85, 91, LATEST_TIMESTAMP] {
            let from = if wanted == LATEST_TIMESTAMP { latest } else { wanted };
            let expected =
                (first..times.len()).find(|offset| times[*offset] >= from).map_or(-1, |offset| offset as i64);
            assert_eq!(
                retry("the search ends", || kafka.list_offset(STAMPED, wanted)),
                Ok(expected),
                "{wanted} from {first}"
            );
        }
    };
    // These records fill three blocks of the index.
    let times = [20, 90, 10, 30, 40, 5, 50, 60, 15, 25, 85, 85];
    for (offset, time_ms) in times.into_iter().enumerate() {
        if offset % 7 == 0 {
            check(&mut kafka, &times[..offset], 0);
        }
        kafka.produce(STAMPED, &Batch::stamped(&[Message::of(vec![0; 900_000])], |_| time_ms)).unwrap();
    }
    for first in [0, 2, 8, 12] {
        trim(&mut kafka, STAMPED, first as i64).unwrap();
        check(&mut kafka, &times, first);
    }
}

#[test]
fn batch_that_would_expire_before_its_timestamp_is_refused_unless_it_is_stored() {
    let (_cluster, mut kafka) = dev_agent_with(&OWN);
    let now_ms = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis() as i64;
    let due_in =
        |minutes: i64| Batch::stamped(&vec![Message::of("job"); 2], |at| now_ms + at as i64 * minutes * 60_000);
    create(&mut kafka, "stamped", 1, &[]).unwrap();
    let producer = kafka.new_producer();
    assert_eq!(kafka.produce(STAMPED, &due_in(90).by(producer, 0, 0)), Ok(0));

    alter(&mut kafka, "stamped", "retention.ms", Some("3600000")).unwrap();
    let refusal = wait_until("the limit is known", || kafka.produce(STAMPED, &due_in(90)).err());
    assert_eq!(refusal, InvalidTimestamp);
    assert_eq!(kafka.produce(STAMPED, &due_in(90).by(producer, 0, 0)), Ok(0));
    assert_eq!(kafka.produce(STAMPED, &due_in(90).by(producer, 0, 2)), Err(InvalidTimestamp));
    kafka.produce(STAMPED, &due_in(61).by(producer, 0, 2)).unwrap();
    alter(&mut kafka, "stamped", "retention.ms", None).unwrap();
    kafka.produce(STAMPED, &due_in(90)).unwrap();

    let inactive = [("cleanup.policy", "compact"), ("retention.ms", "1000")];
    let unstamped = [("message.timestamp.type", "LogAppendTime"), ("retention.ms", "1000")];
    for (name, settings) in [("table", inactive), ("plain", unstamped)] {
        create(&mut kafka, name, 1, &settings).unwrap();
        kafka.produce((name, 0), &Batch::stamped(&[Message::of("job").key("key")], |_| i64::MAX)).unwrap();
    }
}
