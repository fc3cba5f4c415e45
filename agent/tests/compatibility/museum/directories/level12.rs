//! Checks the data directories and the backup that the release at commit `c55d2386` wrote at feature level 12. They
//! have everything that `level11.rs` checks, too. `compacted.sh` shows how they were created.

use super::level4::{assert_same_output, records, run};
use super::level10::assert_partition_continues;
use super::{DataDirFixture, level9, level11};
use crate::harness::cluster::{Cluster, wait_until};
use crate::museum::kafka::{KAFKA, KafkaClient, STAMPED};
use crate::museum::shape::lines;
use serde_json::Value;
use std::fs;

/// Asserts that the compacted topic has the same records, that its consumer continues, and that a further round works.
fn assert_compaction_continues(cluster: &Cluster, fixture: &DataDirFixture) {
    let offsets = |all: Vec<Value>| all.iter().map(|record| record["offset"].as_u64().unwrap()).collect::<Vec<_>>();
    let prices = || records(cluster, &["--topic", "prices"]);
    level9::assert_same_records(fixture, "prices.ndjson", prices());
    let consumed = run(cluster, &["consume", "pricer", "--topic", "prices", "--until-end"], b"");
    assert_eq!(offsets(lines(consumed.ok())), [3, 4, 5]);
    run(cluster, &["topic", "compact", "prices", "--wait"], b"").ok();
    assert_eq!(offsets(prices()), [2, 4, 5]);
}

pub(super) fn assert_state_continues(cluster: &Cluster, fixture: &DataDirFixture, is_restored: bool) {
    level11::assert_state_continues(cluster, fixture, is_restored);
    assert_compaction_continues(cluster, fixture);
    assert_same_output(cluster, fixture, &["kafka", "config"]);
    let token = fs::read_to_string(cluster.data("kafka-token")).unwrap();
    let mut kafka = KafkaClient::connect(cluster, "a", &token);
    assert_partition_continues(&mut kafka, fixture, (STAMPED, 0));
    assert_eq!(kafka.commit_metadata("noted", ("clicks", 0)), "a note");
    assert!(!kafka.topic_names().contains(&"deleted".to_owned()));
}

#[test]
fn released_data_dirs_keep_compacted_topics_kafka_settings_services_and_facts() {
    let fixture = DataDirFixture::named("compacted");
    let cluster = level9::started(&fixture, &KAFKA);
    level9::assert_cluster_continues(&cluster, &fixture);
    assert_state_continues(&cluster, &fixture, false);
    assert_same_output(&cluster, &fixture, &["facts"]);

    let services = wait_until("the services of b are listed", || {
        let listed = run(&cluster, &["services", "--all"], b"").json();
        listed["services"].as_array().filter(|all| !all.is_empty()).cloned()
    });
    let [mailer] = &services[..] else { panic!("{services:?}") };
    let details = [&mailer["id"], &mailer["labels"][0], &mailer["meta"]["version"], &mailer["checks"][0]["id"]];
    assert_eq!(details, ["mailer-1", "eu", "2", "beat"]);
}

#[test]
fn released_backup_of_feature_level_12_is_restored() {
    let fixture = DataDirFixture::named("compacted");
    let cluster = level9::restored(&fixture, &KAFKA);
    level9::assert_backup_continues(&cluster, &fixture);
    assert_state_continues(&cluster, &fixture, true);
}
