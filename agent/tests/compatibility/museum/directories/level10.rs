//! Checks the data directories and the backup that the release at commit `39347720` wrote at feature level 10. They
//! have everything that `level9.rs` checks, too. `kafka.sh` shows how they were created.

use super::level4::{assert_same_output, run};
use super::nested::LastEven;
use super::{DataDirFixture, level9};
use crate::harness::cluster::{Cluster, WAIT_TIMEOUT};
use crate::museum::kafka::{KAFKA, KafkaClient, Partition};
use kafka_protocol::ResponseError::{DuplicateSequenceNumber, OutOfOrderSequenceNumber};
use quorate::client::ReadLevel;
use std::fs;
use std::path::Path;

/// The number of records that each idempotent producer has written, and that the group has read.
const PRODUCED: i32 = 4;

/// Asserts that the settings, the snapshot of version 2 and the revocation of a key are as the release left them.
pub(super) fn assert_state_continues(cluster: &Cluster, fixture: &DataDirFixture) {
    assert_same_output(cluster, fixture, &["autopilot", "config"]);
    cluster.run_via_as("a", &cluster.data("stolen"), &["members"]).one_error(4);
    let client = cluster.pinned_with_timeout("a", WAIT_TIMEOUT);
    cluster.block_on(async {
        let machine = client.machine::<LastEven>("nested").await.unwrap();
        assert_eq!(machine.read(ReadLevel::Linear, |state| state.0).await.unwrap(), Some(None));
        assert_eq!(machine.status().snapshots_loaded, 1);
    });
}

/// What a Kafka client has left in a partition.
pub(super) struct Produced {
    pub(super) producer: i64,
    pub(super) first_offset: i64,
}

/// Asserts that Kafka clients get the same records of `partition`, and that its producer and its group continue.
pub(super) fn assert_partition_continues(
    kafka: &mut KafkaClient,
    fixture: &DataDirFixture,
    partition @ (topic, _): Partition,
) -> Produced {
    let released = fs::read(fixture.dir.join(format!("{topic}.kcat"))).unwrap();
    assert_eq!(kafka.read(partition).escape_ascii().to_string(), released.escape_ascii().to_string());

    let released = String::from_utf8_lossy(&released);
    let offsets: Vec<i64> = released.lines().map(|line| line.split(' ').next().unwrap().parse().unwrap()).collect();
    let [first_offset, .., last_read, unread] = offsets[..] else { panic!("{released}") };
    assert_eq!(kafka.committed("billing", partition), last_read + 1);

    let producer = fixture.text(&format!("{topic}.producer")).trim().parse().unwrap();
    assert_eq!(kafka.produce(partition, (producer, PRODUCED + 1), "gap"), Err(OutOfOrderSequenceNumber));
    assert!(kafka.produce(partition, (producer, PRODUCED), "next").unwrap() > unread);
    Produced { producer, first_offset }
}

fn assert_kafka_clients_continue(cluster: &Cluster, fixture: &DataDirFixture) {
    assert_same_output(cluster, fixture, &["consumer", "show", "billing:clicks"]);
    let token = fs::read_to_string(cluster.data("kafka-token")).unwrap();
    let mut kafka = KafkaClient::connect(cluster, "a", &token);
    for partition in [("clicks", 0), ("visits", 1)] {
        let Produced { producer, .. } = assert_partition_continues(&mut kafka, fixture, partition);
        assert_eq!(kafka.produce(partition, (producer, 0), "one"), Err(DuplicateSequenceNumber));
    }
}

/// Returns the checkpoint item with a consumer's id and the duration of its lease, which no command prints.
fn lease_item(backup: &Path) -> Option<Vec<u8>> {
    const NAME: &[u8] = b"ConsumerLease";
    // In MessagePack: an array of 16 bytes and a number of 32 bits.
    const FIELDS_BYTES: usize = 1 + 18 + 5;
    let backup = fs::read(backup).unwrap();
    backup.windows(NAME.len() + FIELDS_BYTES).find(|item| item.starts_with(NAME)).map(<[u8]>::to_vec)
}

#[test]
fn released_data_dirs_keep_leases_nested_snapshots_and_state_of_kafka_clients() {
    let fixture = DataDirFixture::named("kafka");
    let cluster = level9::started(&fixture, &KAFKA);
    level9::assert_cluster_continues(&cluster, &fixture);
    assert_state_continues(&cluster, &fixture);
    assert_kafka_clients_continue(&cluster, &fixture);

    assert_same_output(&cluster, &fixture, &["consumer", "show", "leased"]);
    let released = lease_item(&cluster.data("backup").join("main.backup")).unwrap();
    // The agent c starts from a checkpoint, and the others from their logs.
    for name in ["a", "c"] {
        let backup = cluster.path(&format!("{name}.backup"));
        cluster.run_via(name, &["backup", backup.to_str().unwrap(), "--shard", "0", "--timeout", "60s"]).ok();
        assert_eq!(lease_item(&backup).as_ref(), Some(&released), "at {name}");
    }
}

#[test]
fn released_backup_of_feature_level_10_is_restored() {
    let fixture = DataDirFixture::named("kafka");
    let cluster = level9::restored(&fixture, &KAFKA);
    level9::assert_backup_continues(&cluster, &fixture);
    assert_state_continues(&cluster, &fixture);
    assert_kafka_clients_continue(&cluster, &fixture);

    let database = cluster.data("view.db");
    let view = ["view", "sqlite", "--url", database.to_str().unwrap(), "--name", "orders", "--stream", "shop/orders"];
    run(&cluster, &[&view[..], &["--resume"]].concat(), b"").ok();
    assert_eq!(run(&cluster, &[&view[..], &["--check"]].concat(), b"").json()["tables"][0]["rows"], 3);
}
