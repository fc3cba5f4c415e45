//! Tests how Kafka's records map to native records, and which batches are refused.

use super::batch::{Batch, Codec, Message};
use super::connection::outcome;
use super::fixture::{dev_agent, stored, stored_values};
use super::requests::{self, produced, text};
use crate::harness::team_member::record;
use crate::topics::fixture::{create_topic, shard_client};
use bytes::BufMut;
use kafka_protocol::ResponseError::{
    CorruptMessage, InvalidRecord, MessageTooLarge, TransactionalIdAuthorizationFailed, UnsupportedForMessageFormat,
};
use kafka_protocol::messages::InitProducerIdRequest;
use quorate::record::Record;
use quorate_protocol::limits::{BATCH_RECORDS_MAX, KEY_BYTES_MAX, RECORD_BYTES_MAX_DEFAULT};
use std::assert_matches;

const ORDERS: (&str, i32) = ("orders", 0);
const BINARY: &[u8] = b"\0\xff\xfe";

fn headers(pairs: &[(&str, &str)]) -> Vec<(String, String)> {
    pairs.iter().map(|&(name, value)| (name.into(), value.into())).collect()
}

#[test]
fn unusual_keys_values_and_headers_return_unchanged() {
    let (cluster, mut kafka) = dev_agent();
    create_topic(&cluster, "single", 1);
    create_topic(&cluster, "sharded", 2);
    let most_headers = (0..59).fold(Message::default().key(BINARY), |it, index| it.header(&format!("h{index}"), "v"));
    let messages = [
        Message::default(),
        Message::of(""),
        Message::of(BINARY).key("plain"),
        Message::of("empty key").key(""),
        Message::of("binary key").key(BINARY),
        Message::of("control characters").key("a\0\n"),
        Message::of("longest native key").key("k".repeat(KEY_BYTES_MAX)),
        Message::of("long key").key("k".repeat(KEY_BYTES_MAX + 1)),
        Message::of("longest binary key").key([0xff; 6 << 10]),
        Message::default().key("tombstone"),
        Message::of("duplicates").header("b", "1").header("a", "2").header("b", "1").header("b", "3"),
        Message::of("mixed").null_header("a").header("a", "").header("a", BINARY).header("a", "AP/+"),
        most_headers.null_header("last"),
    ];
    for partition in [ORDERS, ("single", 0), ("sharded", 0), ("sharded", 1)] {
        assert_eq!(kafka.produce(partition, &Batch::new(&messages)), Ok(0), "{partition:?}");
        let read: Vec<_> = kafka.read(partition, 0).into_iter().map(|record| record.message).collect();
        assert_eq!(read, messages, "{partition:?}");
    }
}

#[test]
fn native_reader_sees_keys_reserved_headers_and_the_same_time() {
    let (cluster, mut kafka) = dev_agent();
    let messages = [
        Message::of("a").key("plain").header("name", "value"),
        Message::of("b").key(""),
        Message::of("c").key(BINARY),
        Message::of("d").header("t", "text").header("b", BINARY).null_header("n"),
        Message::default(),
    ];
    let response = kafka.call(&requests::produce(ORDERS, &Batch::new(&messages)));
    let items = stored(&cluster, &cluster.client("n1"), "orders");
    let records: Vec<_> = items.iter().map(|item| &item.stored.record).collect();
    let first = Record { key: "plain".into(), headers: headers(&[("name", "value")]), ..record("orders", "a") };
    assert_eq!(*records[0], first);
    assert_eq!(*records[1], Record { headers: headers(&[("kafka.key", "")]), ..record("orders", "b") });
    assert_eq!(*records[2], Record { headers: headers(&[("kafka.key64", "AP/+")]), ..record("orders", "c") });
    for header in headers(&[("kafka.headers", "tbn"), ("t", "text"), ("b", "AP/+")]) {
        assert!(records[3].headers.contains(&header), "{:?}", records[3]);
    }
    assert!(records[4].value.is_empty() && records[4].headers[0].0 == "kafka.null", "{:?}", records[4]);

    let time_ms = items[0].time / 1000;
    assert_eq!(response.responses[0].partition_responses[0].log_append_time_ms, time_ms);
    assert_eq!(kafka.read(ORDERS, 0)[0].time_ms, time_ms);

    // The client has chosen the shard, which would refuse the native keys of the other one.
    for (index, shard) in (0..).zip(create_topic(&cluster, "sharded", 2).shards) {
        kafka.produce(("sharded", index), &Batch::new(&[Message::of("e").key("plain")])).unwrap();
        let item = stored(&cluster, &shard_client(&cluster, "n1", shard.shard), "default").remove(0);
        assert_eq!(item.stored.record, Record { headers: headers(&[("kafka.key", "plain")]), ..Record::of("e") });
    }
}

#[test]
fn native_record_with_malformed_reserved_headers_is_returned_as_it_is() {
    let (cluster, mut kafka) = dev_agent();
    let malformed: [&[(&str, &str)]; 6] = [
        &[("kafka.key64", "not base64!")],
        &[("a", "1"), ("kafka.headers", "ttt")],
        &[("a", "1"), ("b", "2"), ("kafka.headers", "t")],
        &[("a", "1"), ("kafka.headers", "x")],
        &[("a", "not base64!"), ("kafka.headers", "b")],
        // The record has a value, which must not be lost.
        &[("kafka.null", "")],
    ];
    let records = malformed.map(|pairs| Record { headers: headers(pairs), ..record("orders", "value") });
    cluster.block_on(cluster.client("n1").append(&records)).unwrap();
    let expected = malformed.map(|pairs| pairs.iter().fold(Message::of("value"), |it, (name, v)| it.header(name, v)));
    let read: Vec<_> = kafka.read(ORDERS, 0).into_iter().map(|record| record.message).collect();
    assert_eq!(read, expected);
}

#[test]
fn batch_of_each_codec_is_decompressed() {
    let (cluster, mut kafka) = dev_agent();
    for codec in Codec::ALL {
        // The batch has several blocks in each format that has blocks.
        let values: Vec<_> = (0..20).map(|index| format!("{codec:?} {index:04} ").repeat(800)).collect();
        let stream = format!("{codec:?}");
        kafka.produce((&stream, 0), &Batch::of(&values).compressed(codec)).unwrap();
        assert!(stored_values(&cluster, &stream) == values, "{codec:?}");

        let mut truncated = Batch::of(&values[..1]).compressed(codec);
        truncated.records.truncate(truncated.records.len() / 2);
        let refusal = kafka.produce(ORDERS, &truncated);
        assert_matches!(refusal, Err(CorruptMessage | InvalidRecord), "{codec:?}: {refusal:?}");
    }
    assert!(stored_values(&cluster, "orders").is_empty());
}

#[test]
fn batch_with_a_wrong_checksum_or_count_appends_nothing() {
    let (cluster, mut kafka) = dev_agent();
    let batch = Batch::of(&["first", "second"]);
    let mut flipped = batch.encode().to_vec();
    let in_last_value = flipped.len() - 2;
    flipped[in_last_value] ^= 1;
    assert_eq!(produced(&kafka.call(&requests::produce_bytes(ORDERS, flipped.into()))), Err(CorruptMessage));

    let counts = [-1, 0, 1, 3].map(|count| Batch { count, ..batch.clone() }.encode());
    for bytes in counts.into_iter().chain([batch.encode().slice(..70), batch.encode().slice(..20)]) {
        let refusal = produced(&kafka.call(&requests::produce_bytes(ORDERS, bytes.clone())));
        assert_matches!(refusal, Err(CorruptMessage | InvalidRecord), "{bytes:?}: {refusal:?}");
    }
    assert!(stored_values(&cluster, "orders").is_empty());
}

#[test]
fn batch_that_breaks_a_limit_is_refused_whole() {
    let (cluster, mut kafka) = dev_agent();
    let reserved = ["kafka.key", "kafka.key64", "kafka.null", "kafka.headers"];
    let invalid = reserved.map(|name| Message::of("reserved").header(name, "")).into_iter().chain([
        (0..61).fold(Message::of("many headers"), |it, _| it.header("name", "value")),
        Message::of("long binary key").key([0xff; (6 << 10) + 1]),
        Message::of("header without a name").header("", "value"),
    ]);
    for message in invalid {
        let response = kafka.call(&requests::produce(ORDERS, &Batch::new(&[Message::of("valid"), message.clone()])));
        assert_eq!(produced(&response), Err(InvalidRecord), "{:?}", message.value);
        assert!(response.responses[0].partition_responses[0].error_message.is_some(), "{:?}", message.value);
    }
    let largest = vec![b'x'; RECORD_BYTES_MAX_DEFAULT];
    for (what, batch) in [
        ("value", Batch::of(&[b"valid".to_vec(), vec![b'x'; RECORD_BYTES_MAX_DEFAULT + 1]])),
        ("bytes", Batch::of(&[&largest; 5])),
        ("records", Batch::of(&vec![""; BATCH_RECORDS_MAX + 1])),
    ] {
        assert_eq!(kafka.produce(ORDERS, &batch), Err(MessageTooLarge), "{what}");
    }
    assert_eq!(kafka.produce(ORDERS, &Batch::of(&[&largest; 4])), Ok(0));
    assert_eq!(kafka.produce(("many", 0), &Batch::of(&vec![""; BATCH_RECORDS_MAX])), Ok(4));
    assert_eq!(stored_values(&cluster, "orders").len(), 4);
}

#[test]
fn transactions_and_control_batches_are_refused() {
    let (cluster, mut kafka) = dev_agent();
    let coordinator = kafka.call(&requests::find_coordinator("transfer").with_key_type(1));
    assert_eq!(outcome(coordinator.error_code), Err(TransactionalIdAuthorizationFailed));
    let producer = kafka.call(&InitProducerIdRequest::default().with_transactional_id(Some(text("transfer"))));
    assert_eq!(outcome(producer.error_code), Err(TransactionalIdAuthorizationFailed));

    let (producer, transactional, control) = (kafka.new_producer(), 1 << 4, 1 << 5);
    for attributes in [transactional, control, transactional | control] {
        let batch = Batch { attributes, ..Batch::of(&["value"]).by(producer, 0, 0) };
        assert_eq!(kafka.produce(ORDERS, &batch), Err(InvalidRecord), "attributes {attributes:#b}");
    }
    assert!(stored_values(&cluster, "orders").is_empty());
}

#[test]
fn message_formats_0_and_1_are_refused() {
    let (cluster, mut kafka) = dev_agent();
    // The shorter message is smaller than the header of a batch in format 2.
    for (format, value) in [(0, &[b'v'; 1][..]), (0, &[b'v'; 100]), (1, &[b'v'; 1]), (1, &[b'v'; 100])] {
        let mut message = vec![format, 0];
        if format == 1 {
            message.put_i64(1);
        }
        message.put_i32(-1);
        message.put_i32(value.len() as i32);
        message.put_slice(value);
        let mut checksum = flate2::Crc::new();
        checksum.update(&message);

        let mut set = vec![0; 8];
        set.put_i32(message.len() as i32 + 4);
        set.put_u32(checksum.sum());
        set.put_slice(&message);
        let refusal = produced(&kafka.call(&requests::produce_bytes(ORDERS, set.into())));
        assert_eq!(refusal, Err(UnsupportedForMessageFormat), "format {format}, {} bytes", value.len());
    }
    assert!(stored_values(&cluster, "orders").is_empty());
}

#[test]
fn header_may_fill_the_metadata_and_survives_an_export() {
    let (cluster, mut kafka) = dev_agent();
    let traced = |bytes| Message::of("failed").header("trace", "x".repeat(bytes));
    let messages = [traced(65_000), Message::of("binary").header("trace", vec![0xff; 48_000])];
    assert_eq!(kafka.produce(ORDERS, &Batch::new(&[traced(65_536)])), Err(InvalidRecord));
    let batch = Batch::new(&messages).by(kafka.new_producer(), 0, 0);
    kafka.produce(ORDERS, &batch).unwrap();
    let file = cluster.path("copy.ndjson");
    cluster.run(&["export", file.to_str().unwrap(), "--stream", "orders"]).ok();
    let exported = std::fs::read_to_string(&file).unwrap();
    std::fs::write(&file, exported.replace(r#""stream":"orders""#, r#""stream":"copy""#)).unwrap();
    cluster.run(&["import", file.to_str().unwrap()]).ok();
    for name in ["orders", "copy"] {
        assert!(kafka.read((name, 0), 0).iter().map(|record| &record.message).eq(&messages), "{name}");
    }
}
