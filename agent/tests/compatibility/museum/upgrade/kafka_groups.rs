//! Kafka's producers and groups across a rolling upgrade.

use super::{replace, wait_for_raise};
use crate::harness::cluster::{Cluster, wait_until};
use crate::museum::kafka::{ALIAS, KAFKA, KafkaClient, Partition};
use crate::museum::programs::{Program, current_build, released};

/// A stream of the main log, and a shard of a topic.
const PARTITIONS: [Partition; 2] = [("clicks", 0), ("visits", 1)];

/// Produces and commits through the agent `name`. Another agent must recognise the batch, and return the record and the
/// offset.
fn round(cluster: &Cluster, token: &str, name: &str, (producer, sequence): (i64, i32)) {
    let [mut writer, mut reader] =
        [name, &cluster.other_than(name)].map(|name| KafkaClient::connect(cluster, name, token));
    for partition in PARTITIONS {
        let offset = writer.produce(partition, (producer, sequence), &sequence.to_string()).unwrap();
        assert_eq!(reader.produce(partition, (producer, sequence), &sequence.to_string()), Ok(offset));
        let records = wait_until("the other agent has the record", || {
            let records = String::from_utf8(reader.read(partition)).unwrap();
            records.lines().any(|line| line.starts_with(&format!("{offset} "))).then_some(records)
        });
        let values: Vec<i32> = records.lines().map(|line| line.split(' ').nth(3).unwrap().parse().unwrap()).collect();
        assert_eq!(values, Vec::from_iter(0..=sequence));

        // The records that store the group lie between those of the stream.
        let previous = records.lines().nth_back(1).map(|line| line.split(' ').next().unwrap().parse::<i64>().unwrap());
        assert_eq!(reader.committed("billing", partition), previous.map_or(-1, |offset| offset + 1));
        writer.commit("billing", partition, offset + 1);
    }
}

/// Bootstraps a cluster of three agents that serve Kafka clients.
pub(super) fn bootstrap_brokers(cluster: &mut Cluster, program: &Program, names: [&str; 3]) {
    program.start(cluster, names[0], "127.0.0.1:0", &[&KAFKA[..], &["--bootstrap"]].concat()).unwrap();
    let seed = cluster.addr(names[0]).to_string();
    for name in &names[1..] {
        program.start(cluster, name, "127.0.0.1:0", &[&KAFKA[..], &["--join", &seed]].concat()).unwrap();
    }
    cluster.wait_group(3, 0);
}

#[test]
fn kafka_producers_and_groups_continue_throughout_upgrade() {
    let mut cluster = Cluster::new();
    let Some(old) = released(&cluster) else { return };
    let (new, names) = (current_build(&cluster), ["n1", "n2", "n3"]);
    bootstrap_brokers(&mut cluster, &old, names);
    old.run(&cluster, "n1", &["topic", "create", "visits", "--shards", "2", "--timeout", "60s"]).ok();
    let token = old.run(&cluster, "n1", &["token", "create", "api", "app", "--role", "append", "--timeout", "60s"]);
    let token = token.ok();
    let admin = old.run(&cluster, "n1", &["token", "create", "api", "root", "--role", "admin", "--timeout", "60s"]);
    let producer = KafkaClient::connect(&cluster, "n1", token).new_producer();

    round(&cluster, token, "n1", (producer, 0));
    // After the first restart an upgraded agent writes, and after the second a released one.
    for (sequence, (name, writer)) in (1..).zip(names.into_iter().zip(["n1", "n3", "n2"])) {
        replace(&mut cluster, name, &new, &KAFKA);
        round(&cluster, token, writer, (producer, sequence));
    }
    wait_for_raise(&cluster);
    round(&cluster, token, "n3", (producer, 4));
    KafkaClient::connect(&cluster, "n3", admin.ok()).create_topic(ALIAS, 6).unwrap();
    KafkaClient::connect(&cluster, "n1", token).produce((ALIAS, 5), (producer, 0), "an order").unwrap();

    // The released commands read the records and the state of the new level.
    let run_old = |args: &[&str]| old.run(&cluster, "n1", &[args, &["--timeout", "60s"]].concat()).ok().to_owned();
    assert_eq!(run_old(&["tail", "--stream", "clicks", "--read", "linear", "--format", "json"]).lines().count(), 5);
    assert!(run_old(&["consumer", "list"]).contains("billing:clicks"));
    let native = wait_until("the topic is listed", || {
        let listed = run_old(&["topic", "list"]);
        listed.split_whitespace().find(|name| name.starts_with("shop-public-orders-")).map(str::to_owned)
    });
    assert!(run_old(&["tail", "--topic", &native, "--read", "linear"]).contains("an order"));
    println!("figure: Kafka's producers and groups continue throughout an upgrade");
}
