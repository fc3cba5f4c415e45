//! Tests that the waiting batches of a partition share commits, and keep their own results.

use super::admin::create;
use super::batch::{Batch, Codec, Message};
use super::connection::{Connection, Outcome};
use super::fixture::dev_agent;
use super::requests::{self, Partition, produced, values};
use crate::harness::cluster::Cluster;
use kafka_protocol::ResponseError::{InvalidRecord, OutOfOrderSequenceNumber};

/// Sends `batches` while the agent is paused, so that all of them wait at once. Returns their results.
fn send_together(cluster: &Cluster, kafka: &mut Connection, to: Partition, batches: &[Batch]) -> Vec<Outcome<i64>> {
    cluster.pause("n1");
    let pending = Vec::from_iter(batches.iter().map(|batch| kafka.send(&requests::produce(to, batch))));
    cluster.signal("n1", "CONT");
    pending.into_iter().map(|pending| produced(&kafka.receive(pending))).collect()
}

#[test]
fn waiting_batches_without_a_producer_share_entries_far_beyond_eight() {
    let (cluster, mut kafka) = dev_agent();
    create(&mut kafka, "sharded", 2, &[]).unwrap();
    let main = cluster.client("n1");
    let shard = cluster.block_on(main.topic("sharded")).unwrap().shards()[0].clone();
    let texts = Vec::from_iter((0..400).map(|number| number.to_string()));
    let mut batches = Vec::from_iter(texts.chunks(2).map(Batch::of));
    batches[7] = batches[7].clone().compressed(Codec::Gzip);
    for (partition, log) in [(("stream", 0), main), (("sharded", 0), shard)] {
        let entries = || cluster.block_on(log.status()).unwrap().committed_index;
        let before = entries();
        let offsets = send_together(&cluster, &mut kafka, partition, &batches);
        // Eight at a time would need 25.
        assert!(entries() < before + 20, "{partition:?}: {} entries", entries() - before);
        let records = kafka.read(partition, 0);
        assert_eq!(values(&records), texts);
        assert_eq!(offsets, Vec::from_iter(records.iter().step_by(2).map(|record| Ok(record.offset))));
    }
}

/// An append ends at the earliest deadline of its batches.
#[test]
fn batch_does_not_share_a_commit_with_one_that_expires_much_sooner() {
    let (cluster, mut kafka) = dev_agent();
    let entries = || cluster.block_on(cluster.client("n1").status()).unwrap().committed_index;
    let request =
        |seconds: i32| requests::produce(("orders", 0), &Batch::of(&["value"])).with_timeout_ms(1000 * seconds);
    kafka.call(&request(30));
    let before = entries();
    cluster.pause("n1");
    let pending = [10, 30, 10, 30, 10, 30].map(|seconds| kafka.send(&request(seconds)));
    cluster.signal("n1", "CONT");
    assert_eq!(pending.map(|pending| produced(&kafka.receive(pending))), [1, 2, 3, 4, 5, 6].map(Ok));
    assert!(entries() >= before + 4, "{} entries", entries() - before);
}

#[test]
fn refused_batch_fails_alone() {
    let (cluster, mut kafka) = dev_agent();
    create(&mut kafka, "table", 1, &[("cleanup.policy", "compact")]).unwrap();
    let keyed = |value: &str| Message::of(value).key(value);
    // The gateway finds the reserved header, but only the log knows that a record needs a key.
    let batches = [
        vec![keyed("a")],
        vec![keyed("b"), keyed("c")],
        vec![keyed("lost"), Message::of("keyless")],
        vec![keyed("d")],
        vec![keyed("reserved").header("kafka.null", "")],
        vec![keyed("e")],
    ];
    let results = send_together(&cluster, &mut kafka, ("table", 0), &batches.map(|messages| Batch::new(&messages)));
    assert_eq!(results, [Ok(0), Ok(1), Err(InvalidRecord), Ok(3), Err(InvalidRecord), Ok(4)]);
    assert_eq!(values(&kafka.read(("table", 0), 0)), ["a", "b", "c", "d", "e"]);
}

/// C source of an `LD_PRELOAD` shim that delays each sync of the log, so that appends wait for each other.
#[cfg(target_os = "linux")]
const SLOW_SYNCS: &str = r#"
#include <sys/syscall.h>
#include <unistd.h>
int fdatasync(int fd) {
    usleep(20000);
    return syscall(SYS_fdatasync, fd);
}
"#;

#[cfg(target_os = "linux")]
#[test]
fn waiting_batches_of_a_producer_share_entries_and_each_can_be_retried() {
    use super::fixture::{KAFKA, log_in, token, wait_for_features};
    let mut cluster = Cluster::new();
    let Some(shim) = crate::support::shim::compile(&cluster, SLOW_SYNCS) else { return };
    let mut command = cluster.agent_command("n1", "127.0.0.1:0", &[&["--bootstrap"], &KAFKA[..]].concat());
    command.env("LD_PRELOAD", shim);
    cluster.spawn("n1", command).unwrap();
    wait_for_features(&cluster);
    let token = token(&cluster, "app", "append");
    let mut kafka = log_in(&cluster, "n1", &token);
    let (orders, producer) = (("orders", 0), kafka.new_producer());
    let batch = |sequence: i32| Batch::of(&[sequence.to_string()]).by(producer, 0, sequence);
    let entries = || cluster.block_on(cluster.client("n1").status()).unwrap().committed_index;
    let before = entries();
    let offsets = send_together(&cluster, &mut kafka, orders, &Vec::from_iter((0..100).map(batch)));
    assert_eq!(offsets, Vec::from_iter((0..100).map(Ok)));
    assert!(entries() < before + 60, "{} entries", entries() - before);

    // Another connection continues, so this one's count is outdated.
    assert_eq!(log_in(&cluster, "n1", &token).produce(orders, &batch(100)), Ok(100));
    let results = send_together(&cluster, &mut kafka, orders, &[100, 101, 102, 98, 104, 103].map(batch));
    assert_eq!(results, [Ok(100), Ok(101), Ok(102), Ok(98), Err(OutOfOrderSequenceNumber), Ok(103)]);
    assert_eq!(values(&kafka.read(orders, 0)), Vec::from_iter((0..104).map(|number| number.to_string())));
}
