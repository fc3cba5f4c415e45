//! Tests the committed offsets of groups, which are native consumers.

use super::batch::Batch;
use super::connection::outcome;
use super::fixture::{append, cluster_of, dev_agent, log_in, token};
use super::requests::{Member, commit_outcome, committed, is_retriable, offset_fetch, retry};
use crate::harness::cluster::wait_until;
use crate::topics::fixture::{create_topic, shard_client};
use kafka_protocol::ResponseError::{
    CoordinatorLoadInProgress, IllegalGeneration, NotCoordinator, StaleMemberEpoch, TopicAuthorizationFailed,
    UnknownMemberId,
};
use quorate_protocol::api::Start;
use quorate_protocol::consumers::{ConsumerRequest, FencedCommit};
use std::time::Duration;

const ORDERS: (&str, i32) = ("orders", 0);

#[test]
fn committed_offset_is_returned_exactly_and_keeps_the_native_lag_known() {
    let (cluster, mut kafka) = dev_agent();
    let log = cluster.client("n1");
    for stream in ["other", "orders", "other", "other", "orders", "other", "other"] {
        append(&cluster, &log, stream, &["value"]);
    }
    // The first commit of a group creates its consumer, and the later ones move it.
    for (group, commits) in [("gap", [(2, 1), (5, 0), (0, 2), (4, 1)]), ("end", [(5, 0), (3, 1), (6, 0), (1, 2)])] {
        let member = kafka.join_alone(group);
        for (offset, lag) in commits {
            assert_eq!(kafka.commit(&member, ORDERS, offset), Ok(()));
            assert_eq!(kafka.committed(group, ORDERS), Ok(offset));
            let consumer = cluster.block_on(log.consumer_info(&format!("{group}:orders"))).unwrap().unwrap();
            assert_eq!((consumer.position, consumer.lag, consumer.is_owned), (offset as u64, Some(lag), false));
            assert_eq!(consumer.stream.as_deref(), Some("orders"));
        }
    }
}

#[test]
fn offset_is_minus_one_until_it_is_committed_and_follows_the_native_consumer() {
    let (cluster, mut kafka) = dev_agent();
    let shard = shard_client(&cluster, "n1", create_topic(&cluster, "sharded", 2).shards[1].shard);
    let member = kafka.join_alone("workers");
    for (partition, log, name) in [(ORDERS, cluster.client("n1"), "workers:orders"), (("sharded", 1), shard, "workers")]
    {
        let first = kafka.produce(partition, &Batch::of(&["a", "b", "c"])).unwrap();
        assert_eq!(kafka.committed("workers", partition), Ok(-1));
        kafka.commit(&member, partition, first + 3).unwrap();
        // These names are prefixes of the committed ones.
        assert_eq!((kafka.committed("work", partition), kafka.committed("workers", ("order", 0))), (Ok(-1), Ok(-1)));
        assert_eq!(kafka.all_committed("workers"), [(partition.0.to_owned(), partition.1, first + 3)]);

        cluster.block_on(log.seek_consumer(name, Start::Offset(first as u64 + 1))).unwrap();
        assert_eq!(kafka.committed("workers", partition), Ok(first + 1));
        cluster.block_on(log.drop_consumer(name)).unwrap();
        assert_eq!(kafka.committed("workers", partition), Ok(-1));
        kafka.commit(&member, partition, first + 2).unwrap();
        assert_eq!(kafka.committed("workers", partition), Ok(first + 2));
        cluster.block_on(log.drop_consumer(name)).unwrap();
    }
}

#[test]
fn commit_needs_the_current_generation_or_an_empty_group_and_no_native_owner() {
    let (cluster, mut kafka) = dev_agent();
    kafka.produce(ORDERS, &Batch::of(&["value"; 10])).unwrap();
    kafka.coordinator("workers").unwrap();
    let outsider = Member::outsider("workers");
    for offset in [8, 2] {
        assert_eq!((kafka.commit(&outsider, ORDERS, offset), kafka.committed("workers", ORDERS)), (Ok(()), Ok(offset)));
    }

    let stale = kafka.join_alone("workers");
    let member = Member::joined("workers", &kafka.call(&stale.rejoin("another subscription")));
    outcome(kafka.call(&member.sync(&[])).error_code).unwrap();
    assert_eq!(kafka.commit(&stale, ORDERS, 9), Err(IllegalGeneration));
    assert_eq!(kafka.commit(&outsider, ORDERS, 9), Err(UnknownMemberId));
    assert_eq!(kafka.committed("workers", ORDERS), Ok(2));

    let owner = cluster.block_on(cluster.client("n1").consumer("workers:orders").open()).unwrap();
    assert_eq!(owner.position(), 2);
    assert!(kafka.commit(&member, ORDERS, 9).is_err());
    assert_eq!(kafka.committed("workers", ORDERS), Ok(2));
    cluster.block_on(owner.close()).unwrap();
    assert_eq!((kafka.commit(&member, ORDERS, 1), kafka.committed("workers", ORDERS)), (Ok(()), Ok(1)));

    outcome(kafka.call(&member.leave()).error_code).unwrap();
    assert_eq!(kafka.commit(&member, ORDERS, 9), Err(UnknownMemberId));
    assert_eq!((kafka.commit(&outsider, ORDERS, 5), kafka.committed("workers", ORDERS)), (Ok(()), Ok(5)));
}

/// Clients repeat a commit for ever if its error is retriable.
#[test]
fn commit_outside_the_log_is_stored_or_fails_for_good() {
    let (cluster, mut kafka) = dev_agent();
    create_topic(&cluster, "single", 1);
    let (member, shard) = (kafka.join_alone("workers"), ("single", 0));
    let mut offsets = Vec::new();
    for partition in [ORDERS, shard] {
        let first = kafka.produce(partition, &Batch::of(&["a", "b", "c"])).unwrap();
        offsets.push((partition, first + 1));
    }
    cluster.run(&["log", "trim", "--before", "end", "--yes"]).ok();
    cluster.run(&["log", "trim", "--before", "end", "--topic", shard.0, "--yes"]).ok();
    // A slow consumer commits records that were trimmed while it processed them.
    for (partition, offset) in offsets {
        for offset in [offset, offset + 1] {
            assert_eq!(kafka.commit(&member, partition, offset), Ok(()), "{partition:?}");
            assert_eq!(kafka.committed("workers", partition), Ok(offset));
        }
        let beyond = kafka.commit(&member, partition, 1_000_000);
        assert!(!is_retriable(&beyond), "{partition:?}: {beyond:?}");
    }
}

#[test]
fn offset_fetch_seek_and_drop_refuse_commits_in_flight() {
    let (cluster, mut kafka) = dev_agent();
    let shard = shard_client(&cluster, "n1", create_topic(&cluster, "sharded", 2).shards[1].shard);
    let (main, member) = (cluster.client("n1"), kafka.join_alone("workers"));
    let current = cluster.block_on(main.kv("kafka").holder("workers")).unwrap().unwrap().token;
    for (partition, log, name) in [(ORDERS, main, "workers:orders"), (("sharded", 1), shard, "workers")] {
        let first = kafka.produce(partition, &Batch::of(&["a", "b", "c"])).unwrap();
        let begin = |token| {
            let epoch = cluster.block_on(log.fence_consumer(name, None, token)).unwrap().epoch;
            FencedCommit { name: name.into(), token, counter: u64::MAX, epoch, ..FencedCommit::default() }
        };
        let refusal =
            |commit| cluster.block_on(log.consumer_request(ConsumerRequest::FencedCommit(commit))).unwrap_err();

        let deposed = begin(current - 1);
        assert_eq!(kafka.committed("workers", partition), Ok(-1));
        assert!(refusal(deposed).to_string().contains("a later coordinator"));
        assert_eq!((cluster.block_on(log.consumers()).unwrap(), kafka.all_committed("workers")), (vec![], vec![]));

        // The second seek is to the current position.
        for position in [first + 1, first + 2] {
            kafka.commit(&member, partition, first + 2).unwrap();
            let in_flight = begin(current);
            cluster.block_on(log.seek_consumer(name, Start::Offset(position as u64))).unwrap();
            assert!(refusal(in_flight).is_not_found());
        }
        // The second drop finds only a fence.
        for _ in 0..2 {
            let in_flight = begin(current);
            cluster.block_on(log.drop_consumer(name)).unwrap();
            assert!(refusal(in_flight).is_not_found());
        }
    }
}

#[test]
fn other_broker_returns_named_offsets_behind_the_fence_of_the_coordinator() {
    let (cluster, mut kafka) = dev_agent();
    let main = cluster.client("n1");
    let lock = cluster.block_on(main.kv("kafka").lock("workers", Duration::from_mins(1))).unwrap();
    let listed = kafka.call(&offset_fetch("workers", ORDERS).with_topics(None));
    assert_eq!(outcome(listed.error_code), Err(NotCoordinator));
    assert_eq!(kafka.committed("workers", ORDERS), Ok(-1));
    let deposed = cluster.block_on(main.fence_consumer("workers:orders", None, lock.token() - 1)).unwrap_err();
    assert!(deposed.to_string().contains("a later coordinator"));
}

/// librdkafka would not repeat the request after `NOT_COORDINATOR`, and then hold its partitions without reading.
#[test]
fn drained_coordinator_makes_a_consumer_repeat_its_offset_fetch_elsewhere() {
    let cluster = cluster_of(3);
    let mut kafka = log_in(&cluster, "n2", &token(&cluster, "app", "append"));
    kafka.join_alone("workers");
    cluster.run_via("n1", &["drain", "n2", "--when-safe", "--timeout", "60s"]).ok();
    assert_eq!(kafka.committed("workers", ORDERS), Err(CoordinatorLoadInProgress));
    let of_librdkafka = kafka.call(&offset_fetch("workers", ORDERS).with_require_stable(true));
    assert_eq!(outcome(of_librdkafka.error_code), Err(CoordinatorLoadInProgress));
    assert_eq!(outcome(of_librdkafka.topics[0].partitions[0].error_code), Err(StaleMemberEpoch));
    wait_until("the connection closes during a request", || {
        kafka.send(&offset_fetch("workers", ORDERS));
        kafka.read_frame().is_none().then_some(())
    });
}

#[test]
fn waiting_commits_share_entries_and_keep_their_order_and_errors() {
    let (cluster, mut kafka) = dev_agent();
    let member = kafka.join_alone("workers");
    let entries = || cluster.block_on(cluster.client("n1").status()).unwrap().committed_index;
    let before = entries();
    cluster.pause("n1");
    let commits: Vec<_> = (10..110).rev().map(|offset| kafka.send(&member.commit(ORDERS, offset))).collect();
    let fetch = kafka.send(&offset_fetch("workers", ORDERS));
    let last = kafka.send(&member.commit(ORDERS, 7));
    let foreign = kafka.send(&Member::outsider("workers").commit(ORDERS, 1));
    cluster.signal("n1", "CONT");
    commits.into_iter().for_each(|commit| commit_outcome(&kafka.receive(commit)).unwrap());
    assert_eq!(committed(&kafka.receive(fetch)), Ok(10));
    assert_eq!([last, foreign].map(|commit| commit_outcome(&kafka.receive(commit))), [Ok(()), Err(UnknownMemberId)]);
    assert_eq!(kafka.committed("workers", ORDERS), Ok(7));
    assert!(entries() < before + 50);
}

#[test]
fn team_cannot_commit_to_a_consumer_of_another_stream() {
    let cluster = cluster_of(1);
    let mut kafka = log_in(&cluster, "n1", &token(&cluster, "red/app", "append"));
    let consume = cluster.client("n1").consumer("red/workers:red/orders").stream("blue/orders");
    cluster.block_on(cluster.block_on(consume.begin(Start::First).open()).unwrap().close()).unwrap();
    let result = retry("the group has a coordinator", || kafka.commit(&Member::outsider("workers"), ORDERS, 1));
    assert_eq!(result, Err(TopicAuthorizationFailed));
}
