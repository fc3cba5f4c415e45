//! Checks the data directories and the backup that the release at commit `e4e76a3a` wrote at feature level 11. They
//! have everything that `level10.rs` checks, too. `fenced.sh` shows how they were created.

use super::level4::{assert_same_output, run};
use super::level10::{Produced, assert_partition_continues};
use super::{DataDirFixture, level9, level10};
use crate::harness::cluster::Cluster;
use crate::museum::kafka::{ALIAS, KAFKA, KafkaClient};
use crate::museum::shape::lines;
use kafka_protocol::ResponseError::{DuplicateSequenceNumber, OffsetOutOfRange};
use std::fs;

/// Asserts that consumers still skip the dead letter, unless they select its stream.
fn assert_dead_letter_is_skipped(cluster: &Cluster) {
    let count = |args: &[&str]| {
        let consumed = lines(run(cluster, &[&["consume", "-o", "start", "--until-end"], args].concat(), b"").ok());
        consumed.iter().filter(|record| record["value"] == "poison").count()
    };
    assert_eq!(count(&["all"]), 1, "only the original");
    assert_eq!(count(&["repair", "--stream", "failed"]), 1);
}

/// Asserts that the log remembers Kafka's names, the producers' recent batches, and which stream has lost a record.
fn assert_kafka_clients_continue(cluster: &Cluster, fixture: &DataDirFixture, is_restored: bool) {
    assert_same_output(cluster, fixture, &["consumer", "show", "billing:clicks"]);
    let token = fs::read_to_string(cluster.data("kafka-token")).unwrap();
    let mut kafka = KafkaClient::connect(cluster, "a", &token);
    for partition in [("clicks", 0), ("visits", 1), (ALIAS, 1)] {
        let Produced { producer, first_offset } = assert_partition_continues(&mut kafka, fixture, partition);
        // A restore discards the offsets of the batches.
        let expected = if is_restored { Err(DuplicateSequenceNumber) } else { Ok(first_offset) };
        assert_eq!(kafka.produce(partition, (producer, 0), "one"), expected);
    }
    let names = kafka.topic_names();
    assert!(["empty", ALIAS].iter().all(|name| names.iter().any(|listed| listed == name)), "{names:?}");
    assert_eq!(kafka.fetch_error(("trimmed", 0), 0), Some(OffsetOutOfRange));
    assert_eq!(kafka.fetch_error(("clicks", 0), 0), None);
}

pub(super) fn assert_state_continues(cluster: &Cluster, fixture: &DataDirFixture, is_restored: bool) {
    level10::assert_state_continues(cluster, fixture);
    assert_same_output(cluster, fixture, &["ca", "names"]);
    assert_kafka_clients_continue(cluster, fixture, is_restored);
    assert_dead_letter_is_skipped(cluster);
}

#[test]
fn released_data_dirs_keep_kafka_names_recent_batches_deletions_and_dns_names() {
    let fixture = DataDirFixture::named("fenced");
    let cluster = level9::started(&fixture, &KAFKA);
    level9::assert_cluster_continues(&cluster, &fixture);
    assert_state_continues(&cluster, &fixture, false);
}

#[test]
fn released_backup_of_feature_level_11_is_restored() {
    let fixture = DataDirFixture::named("fenced");
    let cluster = level9::restored(&fixture, &KAFKA);
    level9::assert_backup_continues(&cluster, &fixture);
    assert_state_continues(&cluster, &fixture, true);
}
