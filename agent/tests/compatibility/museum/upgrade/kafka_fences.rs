//! Kafka's topic names and the fencing of its producers across a rolling upgrade.

use super::kafka_groups::bootstrap_brokers;
use super::{replace, wait_for_raise};
use crate::harness::cluster::{Cluster, wait_until};
use crate::museum::kafka::{ALIAS, KAFKA, KafkaClient};
use crate::museum::programs::{current_build, released};
use kafka_protocol::ResponseError::InvalidProducerEpoch;

/// Begins `epoch` of `producer` through the agent `name`. Another agent must list the topics, know the offset of a batch
/// before the last, and refuse the previous epoch.
fn round(cluster: &Cluster, token: &str, name: &str, producer: i64, epoch: i16) {
    let [mut writer, mut other] =
        [name, &cluster.other_than(name)].map(|name| KafkaClient::connect(cluster, name, token));
    wait_until("both topics are listed", || {
        let names = other.topic_names();
        ["empty", ALIAS].iter().all(|name| names.iter().any(|listed| listed == name)).then_some(())
    });
    for partition in [("clicks", 0), (ALIAS, 1)] {
        let first = writer.produce_in_epoch(partition, epoch, (producer, 0), "first").unwrap();
        let second = writer.produce_in_epoch(partition, epoch, (producer, 1), "second").unwrap();
        assert_eq!(other.produce_in_epoch(partition, epoch, (producer, 0), "first"), Ok(first));
        assert_eq!(other.produce_in_epoch(partition, epoch - 1, (producer, 2), "late"), Err(InvalidProducerEpoch));
        writer.commit("billing", partition, second + 1);
        assert_eq!(other.committed("billing", partition), second + 1);
    }
}

#[test]
fn kafka_names_and_fences_hold_throughout_upgrade() {
    let mut cluster = Cluster::new();
    let Some(old) = released(&cluster) else { return };
    let (new, names) = (current_build(&cluster), ["n1", "n2", "n3"]);
    bootstrap_brokers(&mut cluster, &old, names);
    let token = old.run(&cluster, "n1", &["token", "create", "api", "root", "--role", "admin", "--timeout", "60s"]);
    let token = token.ok();
    let mut kafka = KafkaClient::connect(&cluster, "n1", token);
    kafka.create_topic(ALIAS, 2).unwrap();
    kafka.create_topic("empty", 1).unwrap();
    let producer = kafka.new_producer();

    round(&cluster, token, "n1", producer, 1);
    // After the first restart an upgraded agent writes, and after the second a released one.
    for (epoch, (name, writer)) in (2..).zip(names.into_iter().zip(["n1", "n3", "n2"])) {
        replace(&mut cluster, name, &new, &KAFKA);
        round(&cluster, token, writer, producer, epoch);
    }
    wait_for_raise(&cluster);
    round(&cluster, token, "n3", producer, 5);
    println!("figure: Kafka's names and fences hold throughout an upgrade");
}
