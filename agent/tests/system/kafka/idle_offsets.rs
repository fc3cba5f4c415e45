//! Tests that repeated commits and lists of offsets cost little.

use super::admin::{create, delete};
use super::batch::Batch;
use super::connection::Connection;
use super::fixture::{KAFKA, cluster_of, dev_agent, log_in, token, wait_for_features};
use super::requests::{Member, commit_outcome, offset_fetch, retry, text};
use crate::harness::cluster::wait_until;
use quorate_protocol::api::Start;
use std::time::Duration;

const SHARD: (&str, i32) = ("sharded", 0);

#[test]
fn commit_is_written_only_if_something_has_changed() {
    let (cluster, mut kafka) = dev_agent();
    create(&mut kafka, SHARD.0, 2, &[]).unwrap();
    let main = cluster.client("n1");
    let shard = cluster.block_on(main.topic(SHARD.0)).unwrap().shards()[0].clone();
    let member = kafka.join_alone("workers");
    for (partition, log, name) in [(("orders", 0), main, "workers:orders"), (SHARD, shard, "workers")] {
        let first = kafka.produce(partition, &Batch::of(&["a", "b", "c"])).unwrap();
        // Each stored commit gives the consumer a new token.
        let version = || cluster.block_on(log.consumer_info(name)).unwrap().map(|consumer| consumer.token);
        let mut is_written = |offset: i64, metadata: &str| {
            let (before, mut request) = (version(), member.commit(partition, first + offset));
            request.topics[0].partitions[0].committed_metadata = Some(text(metadata));
            commit_outcome(&kafka.call(&request)).unwrap();
            let stored = kafka.call(&offset_fetch("workers", partition)).topics.remove(0).partitions.remove(0);
            assert_eq!((stored.committed_offset, stored.metadata), (first + offset, Some(text(metadata))));
            version() != before
        };
        let commits = [(1, ""), (1, ""), (1, ""), (2, ""), (2, "note"), (2, "note"), (2, "")];
        assert_eq!(
            commits.map(|(offset, note)| is_written(offset, note)),
            [true, false, false, true, true, false, true]
        );
        for sought in [0, 2] {
            cluster.block_on(log.seek_consumer(name, Start::Offset((first + sought) as u64))).unwrap();
            assert_eq!([is_written(2, ""), is_written(2, "")], [true, false], "after a seek to {sought}");
        }
        cluster.block_on(log.drop_consumer(name)).unwrap();
        assert_eq!([is_written(2, ""), is_written(2, "")], [true, false], "after a drop");
    }
}

#[test]
fn unchanged_commit_without_members_resets_the_idle_time() {
    let (cluster, mut kafka) = dev_agent();
    create(&mut kafka, SHARD.0, 2, &[]).unwrap();
    let shard = cluster.block_on(cluster.client("n1").topic(SHARD.0)).unwrap().shards()[0].clone();
    let idle = || cluster.block_on(shard.consumer_idle_times(["job"])).ok()?.remove("job");
    retry("the offset is committed", || kafka.commit(&Member::outsider("job"), SHARD, 0)).unwrap();
    let long = wait_until("the group is idle", || idle().filter(|idle| *idle > Duration::from_secs(3)));
    kafka.commit(&Member::outsider("job"), SHARD, 0).unwrap();
    wait_until("the group is in use", || idle().filter(|idle| *idle < long));
}

#[test]
fn listing_asks_only_the_partitions_of_the_group_also_after_a_restart() {
    let mut cluster = cluster_of(1);
    let [admin, monitor] = [("ops", "admin"), ("monitor", "read")].map(|(name, role)| token(&cluster, name, role));
    let mut kafka = log_in(&cluster, "n1", &admin);
    for name in ["first", "second", "unread"] {
        create(&mut kafka, name, 3, &[]).unwrap();
    }
    let commit = |kafka: &mut Connection, partition| {
        retry("the offset is committed", || kafka.commit(&Member::outsider("job"), partition, 0)).unwrap();
    };
    let names = |kafka: &mut Connection| {
        Vec::from_iter(kafka.all_committed("job").into_iter().map(|(topic, index, _)| format!("{topic}/{index}")))
    };
    commit(&mut kafka, ("first", 1));
    commit(&mut kafka, ("stream", 0));
    let main = cluster.client("n1");
    wait_until("the group is stored", || cluster.block_on(main.kv("kafka").get("quorate/groups/job")).unwrap());
    assert_eq!(names(&mut log_in(&cluster, "n1", &monitor)), ["first/1", "stream/0"]);
    commit(&mut kafka, ("second", 2));
    assert_eq!(names(&mut log_in(&cluster, "n1", &monitor)), ["first/1", "second/2", "stream/0"]);
    // Only a search of all shards would find this native consumer.
    let unread = cluster.block_on(main.topic("unread")).unwrap().shards()[0].consumer("job").begin(Start::First);
    cluster.block_on(async { unread.open().await?.close().await }).unwrap();

    cluster.stop("n1");
    cluster.restart("n1", &KAFKA);
    wait_for_features(&cluster);
    let mut kafka = log_in(&cluster, "n1", &admin);
    commit(&mut kafka, ("first", 0));
    retry("the topic is deleted", || delete(&mut kafka, "second")).unwrap();
    for kafka in [&mut log_in(&cluster, "n1", &monitor), &mut kafka] {
        assert_eq!(names(kafka), ["first/0", "first/1", "stream/0"]);
    }
}
