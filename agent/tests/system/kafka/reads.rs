//! Tests Fetch and ListOffsets: gaps, ranges, limits and retention.

use super::batch::Batch;
use super::connection::Connection;
use super::fixture::{append, cluster_of, connect, dev_agent, log_in, stored, token};
use super::requests::{self, EARLIEST, LATEST, LONG_MS, Partition, fetched, retry, values};
use crate::consumers::dead_letters::dead_letter;
use crate::harness::cluster::{Cluster, repeat_until, wait_until};
use crate::topics::fixture::{create_topic, shard_client};
use kafka_protocol::ResponseError::{OffsetOutOfRange, PolicyViolation, UnknownTopicOrPartition};
use quorate::client::Client;
use quorate_protocol::limits::CLIENT_READERS_MAX;

const ORDERS: (&str, i32) = ("orders", 0);
const SHARD: (&str, i32) = ("single", 0);

/// Creates the topic of [`SHARD`], and returns a native client of its only shard.
fn create_shard(cluster: &Cluster) -> Client {
    shard_client(cluster, "n1", create_topic(cluster, SHARD.0, 1).shards[0].shard)
}

#[test]
fn list_offsets_sees_every_acknowledged_append() {
    let (cluster, mut kafka) = dev_agent();
    for (partition, log) in [(ORDERS, cluster.client("n1")), (SHARD, create_shard(&cluster))] {
        assert_eq!((kafka.list_offset(partition, EARLIEST), kafka.list_offset(partition, LATEST)), (Ok(0), Ok(0)));
        for _ in 0..10 {
            let offset = append(&cluster, &log, "orders", &["value"]);
            assert_eq!(kafka.list_offset(partition, LATEST), Ok(offset + 1), "{partition:?}");
        }
    }
    for missing in [("orders", 1), ("single", 1), ("single", -1)] {
        assert_eq!(kafka.list_offset(missing, LATEST), Err(UnknownTopicOrPartition));
        assert_eq!(kafka.fetch(missing, 0), Err(UnknownTopicOrPartition));
        assert_eq!(kafka.produce(missing, &Batch::of(&["value"])), Err(UnknownTopicOrPartition));
    }
}

#[test]
fn list_offsets_finds_the_first_record_of_the_stream_at_a_time() {
    let (cluster, mut kafka) = dev_agent();
    let log = cluster.client("n1");
    let records = repeat_until("two records have different times", || {
        append(&cluster, &log, "other", &["gap"]);
        append(&cluster, &log, "orders", &["value"]);
        Some(kafka.read(ORDERS, 0)).filter(|records| records[0].time_ms < records[records.len() - 1].time_ms)
    });
    let (first, last) = (&records[0], &records[records.len() - 1]);
    for (time_ms, expected) in [(0, first), (first.time_ms, first), (first.time_ms + 1, last), (last.time_ms, last)] {
        let found = kafka.call(&requests::list_offsets(ORDERS, time_ms)).topics.remove(0).partitions.remove(0);
        assert_eq!((found.error_code, found.offset, found.timestamp), (0, expected.offset, expected.time_ms));
    }
    assert_eq!(kafka.list_offset(ORDERS, last.time_ms + 1), Ok(-1));
    assert_eq!(kafka.list_offset(ORDERS, i64::MAX), Ok(-1));
}

#[test]
fn offset_is_out_of_range_only_beyond_the_log_or_below_a_shard() {
    let (cluster, mut kafka) = dev_agent();
    let log = cluster.client("n1");
    for stream in ["other", "orders", "other", "orders", "other", "other"] {
        append(&cluster, &log, stream, &["value"]);
    }
    let offsets: Vec<_> = kafka.read(ORDERS, 0).iter().map(|record| record.offset).collect();
    assert_eq!((offsets, kafka.list_offset(ORDERS, LATEST)), (vec![1, 3], Ok(4)));
    for offset in 4..=6 {
        assert_eq!(kafka.fetch(ORDERS, offset).map(|page| page.records), Ok(vec![]), "offset {offset}");
    }
    assert_eq!(kafka.fetch(ORDERS, 7), Err(OffsetOutOfRange));
    assert_eq!(kafka.fetch(("unwritten", 0), 6).map(|page| page.records), Ok(vec![]));

    append(&cluster, &create_shard(&cluster), "default", &["a", "b", "c"]);
    assert_eq!(values(&kafka.read(SHARD, 0)), ["a", "b", "c"]);
    cluster.run(&["log", "trim", "--topic", SHARD.0, "--before", "-1", "--yes"]).ok();
    assert_eq!(kafka.list_offset(SHARD, EARLIEST), Ok(2));
    assert_eq!(kafka.fetch(SHARD, 1), Err(OffsetOutOfRange));
    assert_eq!(values(&kafka.read(SHARD, 2)), ["c"]);
    assert_eq!(kafka.fetch(SHARD, 3).map(|page| page.records), Ok(vec![]));
    assert_eq!(kafka.fetch(SHARD, 4), Err(OffsetOutOfRange));
}

/// Waits for the partition's earliest offset to be `earliest`, and checks the fetches on both sides of it.
#[track_caller]
fn assert_begins_at(kafka: &mut Connection, partition: Partition, earliest: i64, expected: &[&str]) {
    wait_until(&format!("{partition:?} begins at {earliest}"), || {
        (kafka.list_offset(partition, EARLIEST) == Ok(earliest)).then_some(())
    });
    assert_out_of_range(kafka, partition, earliest - 1);
    assert_eq!(values(&kafka.read(partition, earliest)), expected, "{partition:?}");
}

#[track_caller]
fn assert_out_of_range(kafka: &mut Connection, partition: Partition, offset: i64) {
    let request = requests::fetch(&[(partition, offset)]).with_max_wait_ms(100);
    let outcome = wait_until("the fetch has a result", || {
        let outcome = retry("the fetch is served", || fetched(&kafka.call(&request), partition.0));
        Some(outcome).filter(|outcome| !outcome.as_ref().is_ok_and(|page| page.next.is_none()))
    });
    assert_eq!(outcome, Err(OffsetOutOfRange), "{partition:?} at {offset}");
}

#[test]
fn stream_begins_after_its_last_deleted_record() {
    let (cluster, mut kafka) = dev_agent();
    let log = cluster.client("n1");
    append(&cluster, &log, "orders", &["a", "b"]);
    append(&cluster, &log, "other", &["c", "d", "e"]);
    append(&cluster, &log, "late", &["f"]);
    cluster.run(&["log", "trim", "--before", "4", "--yes"]).ok();
    assert_begins_at(&mut kafka, ORDERS, 2, &[]);
    assert_begins_at(&mut kafka, ("other", 0), 4, &["e"]);
    assert_begins_at(&mut kafka, ("late", 0), 0, &["f"]);
    assert_begins_at(&mut kafka, ("unwritten", 0), 0, &[]);

    // The policy deletes only records of other streams.
    append(&cluster, &log, "orders", &["g"]);
    cluster.run(&["log", "keep", "--records", "1", "--yes"]).ok();
    assert_begins_at(&mut kafka, ("late", 0), 6, &[]);
    assert_begins_at(&mut kafka, ORDERS, 2, &["g"]);
}

#[test]
fn teams_partition_begins_after_its_last_deleted_or_hidden_record() {
    let cluster = cluster_of(1);
    let shard = create_shard(&cluster);
    let mut kafka = log_in(&cluster, "n1", &token(&cluster, "billing/app", "append"));
    for value in ["a", "b", "c"] {
        append(&cluster, &shard, "billing/default", &[value]);
        append(&cluster, &shard, "default", &["gap"; 2]);
    }
    cluster.run(&["log", "trim", "--topic", SHARD.0, "--before", "-7", "--yes"]).ok();
    assert_begins_at(&mut kafka, SHARD, 1, &["b", "c"]);
    cluster.run(&["stream", "keep", "billing/default", "--records", "1", "--topic", SHARD.0, "--yes"]).ok();
    assert_begins_at(&mut kafka, SHARD, 4, &["c"]);
}

#[test]
fn running_fetch_does_not_skip_records_that_become_hidden() {
    const RECORDS: i64 = 64;
    let (cluster, mut kafka) = dev_agent();
    // The backlog exceeds what the agent reads ahead.
    let (log, value) = (cluster.client("n1"), "x".repeat(300_000));
    for _ in 0..RECORDS {
        append(&cluster, &log, "orders", &[&value]);
    }
    let mut fetch = |offset| {
        let request = requests::fetch(&[(ORDERS, offset)]).with_max_bytes(1).with_max_wait_ms(LONG_MS);
        fetched(&kafka.call(&request), "orders").map(|page| assert_eq!(page.records[0].offset, offset))
    };
    fetch(0).unwrap();
    cluster.run(&["stream", "keep", "orders", "--records", "1", "--yes"]).ok();
    wait_until("the policy hides the records", || (stored(&cluster, &log, "orders").len() == 1).then_some(()));
    assert_eq!((1..RECORDS).try_for_each(fetch), Err(OffsetOutOfRange));
}

#[test]
fn fetch_returns_one_record_above_the_byte_limits_and_respects_them_otherwise() {
    let (_cluster, mut kafka) = dev_agent();
    let batch = Batch::of(&["x".repeat(100_000)]);
    for _ in 0..3 {
        kafka.produce(ORDERS, &batch).unwrap();
    }
    for (max_bytes, partition_max_bytes, counts) in
        [(1, 1 << 20, 1..=1), (1 << 20, 1, 1..=1), (0, 0, 1..=1), (250_000, 1 << 20, 1..=2), (1 << 20, 250_000, 1..=2)]
    {
        // The empty partition comes first, so that the exception is not tied to the first partition of a request.
        let mut request = requests::fetch(&[(("unwritten", 0), 0), (ORDERS, 0)]).with_max_bytes(max_bytes);
        request.topics[1].partitions[0].partition_max_bytes = partition_max_bytes;
        let records = fetched(&kafka.call(&request.with_max_wait_ms(LONG_MS)), "orders").unwrap().records;
        assert!(counts.contains(&records.len()), "{max_bytes}, {partition_max_bytes}: {} records", records.len());
        assert_eq!(records[0].offset, 0);
    }
}

/// With one batch for each round trip, a consumer would never catch up with a producer that pipelines.
#[test]
fn fetch_returns_many_small_batches_at_once() {
    let (cluster, mut kafka) = dev_agent();
    create_shard(&cluster);
    for partition in [ORDERS, SHARD] {
        for _ in 0..100 {
            kafka.produce(partition, &Batch::of(&["value"; 100])).unwrap();
        }
        let (mut offset, mut fetches) = (0, 0);
        while offset < 10_000 {
            let response = kafka.call(&requests::fetch(&[(partition, offset)]).with_max_wait_ms(LONG_MS));
            (offset, fetches) = (fetched(&response, partition.0).unwrap().next.unwrap(), fetches + 1);
        }
        assert!(fetches <= 50, "{partition:?}: 100 batches took {fetches} fetches");
    }
}

/// The agent keeps a reader between fetches, which must follow the offsets that the client asks for.
#[test]
fn successive_fetches_continue_repeat_and_seek() {
    let (_cluster, mut kafka) = dev_agent();
    kafka.produce(ORDERS, &Batch::of(&(0..10).map(|index| index.to_string()).collect::<Vec<_>>())).unwrap();
    for offset in [0, 1, 2, 2, 7, 8, 3, 9, 0] {
        let request = requests::fetch(&[(ORDERS, offset)]).with_max_bytes(1).with_max_wait_ms(LONG_MS);
        let page = fetched(&kafka.call(&request), "orders").unwrap();
        assert_eq!((page.records[0].offset, values(&page.records)[0]), (offset, offset.to_string().as_str()));
        assert_eq!(page.high_watermark, 10);
    }
}

#[test]
fn partition_begins_after_the_records_that_a_stream_policy_hides() {
    let (cluster, mut kafka) = dev_agent();
    let (log, shard) = (cluster.client("n1"), create_shard(&cluster));
    append(&cluster, &log, "orders", &[&["hidden"; 1000][..], &["visible"]].concat());
    append(&cluster, &log, "expired", &["hidden"; 3]);
    for (stream, value) in [("expired", "hidden"), ("default", "visible"), ("expired", "hidden")] {
        append(&cluster, &shard, stream, &[value]);
    }
    cluster.run(&["stream", "keep", "orders", "--records", "1", "--yes"]).ok();
    cluster.run(&["stream", "keep", "expired", "--age", "1s", "--yes"]).ok();
    cluster.run(&["stream", "keep", "expired", "--age", "1s", "--topic", SHARD.0, "--yes"]).ok();
    for (log, stream, visible) in [(&log, "orders", 1), (&log, "expired", 0), (&shard, "expired", 0)] {
        wait_until("the policy hides the records", || (stored(&cluster, log, stream).len() == visible).then_some(()));
    }

    assert_begins_at(&mut kafka, ORDERS, 1000, &["visible"]);
    assert_begins_at(&mut kafka, ("expired", 0), 1004, &[]);
    // The shard ends with a hidden record, and the consumer must still reach the high watermark.
    assert_begins_at(&mut kafka, SHARD, 1, &["visible"]);
    append(&cluster, &shard, "default", &["new"]);
    assert_eq!(values(&kafka.read(SHARD, 2)), ["new"]);
}

#[test]
fn dead_letters_are_fetched_only_from_their_stream() {
    let (cluster, mut kafka) = dev_agent();
    for log in [cluster.client("n1"), create_shard(&cluster)] {
        let dead = || dead_letter(log.shard_number(), "dead");
        cluster.block_on(log.append(&[dead(), dead_letter(99, "retry"), dead()])).unwrap();
    }
    assert_eq!(values(&kafka.read(SHARD, 0)), ["retry"]);
    assert_eq!(values(&kafka.read(("failed", 0), 0)), ["dead", "retry", "dead"]);
}

#[test]
fn partition_beyond_the_limit_on_readers_gets_an_error_that_clients_report() {
    let (cluster, mut kafka) = dev_agent();
    let names: Vec<_> = (0..=CLIENT_READERS_MAX).map(|n| format!("s{n}")).collect();
    let [.., last_served, refused] = names.as_slice() else { unreachable!() };
    append(&cluster, &cluster.client("n1"), last_served, &["value"]);
    let all: Vec<_> = names.iter().map(|name| ((name.as_str(), 0), 0)).collect();
    // One request cannot name them all.
    let (some, rest) = all.split_at(100);
    let mut other = connect(&cluster);
    wait_until("the last partition within the limit gets its record, and the next one an error", || {
        other.call(&requests::fetch(some));
        let response = kafka.call(&requests::fetch(rest));
        let is_served = fetched(&response, last_served).is_ok_and(|page| values(&page.records) == ["value"]);
        (is_served && fetched(&response, refused) == Err(PolicyViolation)).then_some(())
    });
    // The partitions that a connection no longer fetches make way at once.
    assert_ne!(kafka.fetch((refused, 0), 0), Err(PolicyViolation));
}

#[test]
fn fetch_of_hundreds_of_failing_partitions_is_answered() {
    let (_cluster, mut kafka) = dev_agent();
    let names: Vec<_> = (0..300).map(|n| format!("s{n}")).collect();
    let beyond_the_end: Vec<_> = names.iter().map(|name| ((name.as_str(), 0), 1_000)).collect();
    wait_until("the last partition gets its error", || {
        (fetched(&kafka.call(&requests::fetch(&beyond_the_end)), "s299") == Err(OffsetOutOfRange)).then_some(())
    });
}

#[test]
fn consumer_that_has_paused_learns_its_lag() {
    let (cluster, mut kafka) = dev_agent();
    let log = cluster.client("n1");
    let mut next = 0;
    // The agent waits only briefly for the watermark, so a loaded machine may need several attempts.
    repeat_until("the first fetch after a pause reports the end", || {
        let caught_up = kafka.call(&requests::fetch(&[(ORDERS, next)]));
        fetched(&caught_up, ORDERS.0).ok()?;
        let start = next;
        for _ in 0..10 {
            next = append(&cluster, &log, "orders", &["value"]) + 1;
            std::thread::sleep(std::time::Duration::from_millis(40));
        }
        let page = fetched(&kafka.call(&requests::fetch(&[(ORDERS, start)])), ORDERS.0).ok()?;
        (page.high_watermark == next).then_some(())
    });
}

#[test]
fn responses_have_the_start_offset_unless_it_could_mislead() {
    let (cluster, mut kafka) = dev_agent();
    super::admin::create(&mut kafka, "sharded", 2, &[]).unwrap();
    let sharded = ("sharded", 0);
    let starts = |kafka: &mut Connection, partition| {
        let produced = kafka.call(&requests::produce(partition, &Batch::of(&["a", "b"]))).responses.remove(0);
        let produced = &produced.partition_responses[0];
        let fetch = requests::fetch(&[(partition, produced.base_offset)]).with_max_wait_ms(requests::LONG_MS);
        [produced.log_start_offset, kafka.call(&fetch).responses[0].partitions[0].log_start_offset]
    };
    assert_eq!([ORDERS, sharded].map(|partition| starts(&mut kafka, partition)), [[0, 0]; 2]);
    super::admin::trim(&mut kafka, sharded, 1).unwrap();
    cluster.run(&["log", "trim", "--before", "1", "--yes"]).ok();
    // A stream may have lost none of the records before the log's first offset.
    assert_eq!([ORDERS, sharded].map(|partition| starts(&mut kafka, partition)), [[-1, -1], [1, 1]]);
    cluster.run(&["stream", "keep", "default", "--topic", "sharded", "--records", "1", "--yes"]).ok();
    wait_until("hidden records make the start unknown", || (starts(&mut kafka, sharded) == [-1, -1]).then_some(()));
}
