//! Tests the port of several agents, while some of them are killed, paused or drained.

use super::batch::Batch;
use super::connection::{Connection, outcome};
use super::fixture::{KAFKA, append, cluster_of, kafka_addr, log_in, stored_values, token};
use super::requests::{self, EARLIEST, LATEST, LONG_MS};
use super::requests::{commit_outcome, committed, fetched, is_retriable, listed, produced, retry, values};
use crate::harness::cluster::{Cluster, wait_until};
use crate::topics::fixture::{create_topic, shard_client};
use kafka_protocol::ResponseError::{
    CoordinatorLoadInProgress, CoordinatorNotAvailable, LeaderNotAvailable, NotCoordinator, NotEnoughReplicas,
    NotLeaderOrFollower, RequestTimedOut,
};
use kafka_protocol::messages::ProduceResponse;
use quorate::client::Completeness;
use std::assert_matches;

const ORDERS: (&str, i32) = ("orders", 0);
/// A name that only a Kafka client can give to a topic. It too means a stream only if the leader confirms that.
const NO_TOPIC: (&str, i32) = ("No_topic", 0);
const SHARD: (&str, i32) = ("single", 0);

fn port(cluster: &Cluster, agent: &str) -> i32 {
    kafka_addr(cluster, agent).port().into()
}

/// Returns whether Metadata announces the first partition of `name` as leaderless.
fn is_leaderless(kafka: &mut Connection, name: &str) -> bool {
    let topic = kafka.call(&requests::metadata(&[name])).topics.remove(0);
    topic.partitions.first().is_some_and(|it| (outcome(it.error_code), it.leader_id.0) == (Err(LeaderNotAvailable), -1))
}

/// Asserts that the port has ended the request, instead of waiting for its timeout.
#[track_caller]
fn assert_lacks_leader(response: &ProduceResponse) {
    let message = response.responses[0].partition_responses[0].error_message.as_deref().unwrap_or_default();
    assert!(is_retriable(&produced(response)) && message.contains("knows no leader of"), "{response:?}");
}

#[test]
fn unanswered_batches_resent_through_another_agent_are_stored_once() {
    let mut cluster = cluster_of(3);
    let (token, leader) = (token(&cluster, "app", "append"), cluster.leader());
    let [mut first, mut second] = [&leader, &cluster.other_than(&leader)].map(|agent| log_in(&cluster, agent, &token));
    let metadata = wait_until("all agents are brokers", || {
        Some(second.call(&requests::metadata(&["orders"]))).filter(|metadata| metadata.brokers.len() == 3)
    });
    let broker = metadata.brokers.iter().find(|broker| broker.node_id == metadata.topics[0].partitions[0].leader_id);
    assert_eq!(broker.unwrap().port, port(&cluster, &leader));

    let producer = first.new_producer();
    let expected: Vec<_> = (0..10).map(|index| index.to_string()).collect();
    let batches: Vec<_> = (0..5).map(|it| Batch::of(&expected[2 * it..][..2]).by(producer, 0, 2 * it as i32)).collect();
    // Three batches are certainly stored, and the other two may be.
    for (index, batch) in batches.iter().enumerate() {
        first.send(&requests::produce(ORDERS, batch));
        if index == 2 {
            wait_until("three batches are stored", || (stored_values(&cluster, "orders").len() == 6).then_some(()));
        }
    }
    cluster.kill(&leader);

    let results = wait_until("no resent batch gets a retriable error", || {
        let pending: Vec<_> = batches.iter().map(|batch| second.send(&requests::produce(ORDERS, batch))).collect();
        let results: Vec<_> = pending.into_iter().map(|pending| produced(&second.receive(pending))).collect();
        (!results.iter().any(is_retriable)).then_some(results)
    });
    let records = second.read(ORDERS, 0);
    assert_eq!(values(&records), expected);
    for (result, batch) in results.iter().zip(records.chunks(2)) {
        assert_eq!(*result, Ok(batch[0].offset), "{results:?}");
    }
}

#[test]
fn agent_without_a_quorum_reports_errors_instead_of_guessing() {
    let cluster = cluster_of(3);
    create_topic(&cluster, SHARD.0, 1);
    let (token, leader) = (token(&cluster, "app", "append"), cluster.leader());
    let connect = || log_in(&cluster, &leader, &token);
    let mut kafka = connect();
    let member = kafka.join_alone("workers");
    for partition in [ORDERS, SHARD] {
        let offset = kafka.produce(partition, &Batch::of(&["first"])).unwrap();
        kafka.commit(&member, partition, offset + 1).unwrap();
    }
    let mut consumer = connect();
    let end = consumer.read(ORDERS, 0)[0].offset + 1;
    let followers: Vec<_> = cluster.running().into_iter().filter(|agent| *agent != leader).collect();
    followers.iter().for_each(|agent| cluster.pause(agent));

    // The leader still accepts this batch, and may commit it when its followers return.
    let doubtful = produced(&kafka.call(&requests::produce(ORDERS, &Batch::of(&["a", "b"])).with_timeout_ms(1_000)));
    cluster.wait_status(&leader, "no leader", |status| status.leader.is_none());
    // Each of these requests may wait for a timeout, so they run side by side.
    std::thread::scope(|scope| {
        for partition in [ORDERS, SHARD] {
            for which in [EARLIEST, LATEST] {
                let mut kafka = connect();
                scope.spawn(move || {
                    let result = kafka.list_offset(partition, which);
                    assert!(is_retriable(&result), "ListOffsets of {partition:?}: {result:?}");
                });
            }
            for group in ["workers", "unknown"] {
                let mut kafka = connect();
                scope.spawn(move || {
                    let result = kafka.committed(group, partition);
                    assert!(is_retriable(&result), "OffsetFetch of {group}, {partition:?}: {result:?}");
                });
            }
            let mut kafka = connect();
            scope.spawn(move || {
                let result = kafka.fetch(partition, 1_000);
                assert!(result.is_ok() || is_retriable(&result), "Fetch of {partition:?}: {result:?}");
            });
        }
        // Another broker may have newer records, so a consumer at the end must not wait here for ever.
        scope.spawn(move || {
            let error = wait_until("the idle consumer gets an error", || consumer.fetch(ORDERS, end).err());
            assert_eq!(error, NotLeaderOrFollower);
        });
        // Clients repeat a failed lookup at the same broker until it closes the connection.
        let [mut metadata, mut coordinator, mut producer] = [(); 3].map(|()| connect());
        scope.spawn(move || {
            let topic = metadata.call(&requests::metadata(&["unseen"])).topics.remove(0);
            assert_eq!((outcome(topic.error_code), metadata.read_frame()), (Err(LeaderNotAvailable), None));
        });
        scope.spawn(move || {
            assert_eq!(coordinator.coordinator("unseen"), Err(CoordinatorNotAvailable));
            assert_eq!(coordinator.read_frame(), None);
        });
        scope.spawn(move || {
            let request = requests::produce(NO_TOPIC, &Batch::of(&["refused"])).with_timeout_ms(1_000);
            // The lookup fails first, unless the leader has listed the topics within the last second.
            let refusal = produced(&producer.call(&request));
            assert_matches!(refusal, Err(LeaderNotAvailable | NotLeaderOrFollower));
        });
        let refusal = wait_until("the coordinator's lock expires", || kafka.heartbeat(&member).err());
        assert_matches!(refusal, NotCoordinator | CoordinatorNotAvailable);
    });
    // This agent may be the one that is cut off, so its clients must not forget the others.
    cluster.wait_member(&leader, "a member that is not alive", |members| members.iter().any(|it| it.state != "alive"));
    assert_eq!(kafka.call(&requests::metadata(&[])).brokers.len(), 3);

    followers.iter().for_each(|agent| cluster.signal(agent, "CONT"));
    let last = Batch::of(&["last"]).by(kafka.new_producer(), 0, 0);
    retry("the log accepts appends", || kafka.produce(ORDERS, &last)).unwrap();
    let stored = stored_values(&cluster, "orders");
    let is_stored = stored == ["first", "a", "b", "last"];
    assert!(is_stored || stored == ["first", "last"], "{stored:?}");
    // If the list of topics had just expired, the lookup failed before the batch was sent.
    let is_not_applied = matches!(doubtful, Err(NotEnoughReplicas | NotLeaderOrFollower | LeaderNotAvailable));
    assert!(doubtful == Err(RequestTimedOut) || is_not_applied && !is_stored, "{doubtful:?}");
    assert!(stored_values(&cluster, NO_TOPIC.0).is_empty());
}

#[test]
fn agent_that_returns_from_a_pause_neither_coordinates_nor_answers_from_its_old_log() {
    let cluster = cluster_of(3);
    let (token, leader) = (token(&cluster, "app", "append"), cluster.leader());
    let paused = cluster.other_than(&leader);
    let [mut beats, mut commits, mut fetches, mut lists, mut offsets] =
        [(); 5].map(|()| log_in(&cluster, &paused, &token));
    let mut kafka = log_in(&cluster, &leader, &token);
    let first = kafka.produce(ORDERS, &Batch::of(&["a", "b"])).unwrap();
    let old = beats.join_alone("workers");
    commits.commit(&old, ORDERS, first).unwrap();
    assert_eq!(retry("the coordinator is known", || kafka.coordinator("workers")), Ok(port(&cluster, &paused)));
    assert_eq!((kafka.heartbeat(&old), kafka.commit(&old, ORDERS, first)), (Err(NotCoordinator), Err(NotCoordinator)));

    cluster.pause(&paused);
    let successor = Ok(port(&cluster, &leader));
    wait_until("another agent coordinates", || (kafka.coordinator("workers") == successor).then_some(()));
    assert_eq!((kafka.heartbeat(&old), kafka.committed("workers", ORDERS)), (Ok(()), Ok(first)));
    outcome(kafka.call(&old.leave()).error_code).unwrap();
    let new = kafka.join_alone("workers");
    let last = append(&cluster, &cluster.pinned(&leader), "orders", &["c", "d"]) + 1;
    kafka.commit(&new, ORDERS, last).unwrap();

    // These requests wait in the sockets, and are the first thing that the agent sees.
    let beat = beats.send(&old.heartbeat());
    let commit = commits.send(&old.commit(ORDERS, first + 1));
    let fetch = fetches.send(&requests::fetch(&[(ORDERS, last)]).with_max_wait_ms(LONG_MS));
    let list = lists.send(&requests::list_offsets(ORDERS, LATEST));
    let offset = offsets.send(&requests::offset_fetch("workers", ORDERS));
    cluster.signal(&paused, "CONT");

    assert_eq!(outcome(beats.receive(beat).error_code), Err(NotCoordinator));
    assert_eq!(commit_outcome(&commits.receive(commit)), Err(NotCoordinator));
    let page = fetched(&fetches.receive(fetch), "orders");
    assert!(page.is_ok() || is_retriable(&page), "{page:?}");
    let (end, offset) = (listed(&lists.receive(list)), committed(&offsets.receive(offset)));
    assert!(end == Ok(last + 1) || is_retriable(&end), "{end:?}");
    assert!(offset == Ok(last) || is_retriable(&offset), "{offset:?}");
    retry("the agent reaches the leader", || fetches.list_offset(ORDERS, LATEST)).unwrap();
    assert_eq!(values(&fetches.read(ORDERS, last)), ["d"]);
    assert_eq!((kafka.heartbeat(&new), kafka.committed("workers", ORDERS)), (Ok(()), Ok(last)));
}

#[test]
fn drained_agent_sends_its_producers_and_groups_to_other_brokers() {
    let cluster = cluster_of(3);
    let (token, leader) = (token(&cluster, "app", "append"), cluster.leader());
    let drained = cluster.other_than(&leader);
    let mut kafka = log_in(&cluster, &drained, &token);
    let member = kafka.join_alone("workers");
    cluster.run_via(&leader, &["drain", &drained, "--when-safe", "--timeout", "60s"]).ok();

    assert_eq!(wait_until("the agent resigns", || kafka.heartbeat(&member).err()), NotCoordinator);
    assert_eq!(kafka.produce(ORDERS, &Batch::of(&["refused"])), Err(NotLeaderOrFollower));
    let own_port = port(&cluster, &drained);
    wait_until("the agent is no broker", || {
        let brokers = kafka.call(&requests::metadata(&[])).brokers;
        (brokers.len() == 2 && brokers.iter().all(|broker| broker.port != own_port)).then_some(())
    });
    let named = retry("another broker is named", || log_in(&cluster, &drained, &token).coordinator("workers")).unwrap();
    assert_ne!(named, own_port);

    // That broker has seen no FindCoordinator, and takes the lock when the first member arrives.
    let successor = cluster.running().into_iter().find(|agent| port(&cluster, agent) == named).unwrap();
    let mut kafka = log_in(&cluster, &successor, &token);
    assert_eq!(kafka.heartbeat(&member), Ok(()));
    assert_eq!(kafka.call(&member.sync(&[])).assignment, "all");
    assert!(stored_values(&cluster, "orders").is_empty());
}

/// With five agents, a shard can lose its quorum while the main log keeps its own.
#[test]
fn partition_without_a_leader_delays_no_other() {
    let cluster = cluster_of(5);
    let shard = create_topic(&cluster, SHARD.0, 1).shards.remove(0);
    let (token, leader) = (token(&cluster, "app", "append"), cluster.leader());
    let broker = cluster.running().into_iter().find(|agent| !shard.voters.contains(agent)).unwrap();
    let [mut producer, mut consumer] = [(); 2].map(|()| log_in(&cluster, &broker, &token));
    let id = producer.new_producer();
    let batch = |value: &str, sequence| Batch::of(&[value]).by(id, 0, sequence);
    retry("the shard accepts appends", || producer.produce(SHARD, &batch("before", 0))).unwrap();
    let [mut lists, mut commits] = [(); 2].map(|()| log_in(&cluster, &broker, &token));
    let member = commits.join_alone("workers");
    let mut paused: Vec<_> = shard.voters.iter().filter(|agent| **agent != leader).collect();
    paused.sort_by_key(|agent| Some(*agent) != shard.leader.as_ref());
    paused.truncate(2);
    paused.iter().for_each(|agent| cluster.pause(agent));

    let stalled = producer.send(&requests::produce(SHARD, &batch("during", 1)));
    let (list, commit) = (lists.send(&requests::list_offsets(SHARD, LATEST)), commits.send(&member.commit(SHARD, 1)));
    let (mut offset, mut behind) = (0, Vec::new());
    for value in ["a", "b", "c", "d"] {
        behind.push(producer.send(&requests::produce(ORDERS, &Batch::of(&[value]))));
        let page = wait_until("the stream's record is fetched", || {
            let response = consumer.call(&requests::fetch(&[(SHARD, 1), (ORDERS, offset)]).with_max_wait_ms(LONG_MS));
            let leaderless = fetched(&response, SHARD.0);
            assert!(leaderless.is_ok() || is_retriable(&leaderless), "{leaderless:?}");
            Some(fetched(&response, "orders").unwrap()).filter(|page| !page.records.is_empty())
        });
        assert_eq!(values(&page.records), [value]);
        offset = page.next.unwrap();
    }

    wait_until("the partition is announced as leaderless", || is_leaderless(&mut consumer, SHARD.0).then_some(()));
    assert!(!is_leaderless(&mut consumer, ORDERS.0));
    assert!(is_retriable(&listed(&lists.receive(list))) && is_retriable(&commit_outcome(&commits.receive(commit))));
    assert_lacks_leader(&producer.receive(stalled));
    for pending in behind {
        produced(&producer.receive(pending)).unwrap();
    }
    let refused = producer.call(&requests::produce(SHARD, &Batch::of(&["refused"])));
    assert_lacks_leader(&refused);
    assert_eq!(produced(&refused), Err(NotLeaderOrFollower));
    assert_eq!(lists.list_offset(SHARD, LATEST), Err(NotLeaderOrFollower));
    assert_eq!(commits.committed("workers", SHARD), Err(CoordinatorLoadInProgress));
    assert_eq!(commits.commit(&member, SHARD, 1), Err(CoordinatorLoadInProgress));
    assert_eq!(commits.commit(&member, ORDERS, offset), Ok(()));

    paused.iter().for_each(|agent| cluster.signal(agent, "CONT"));
    assert_eq!(retry("the shard accepts appends", || producer.produce(SHARD, &batch("during", 1))), Ok(1));
    assert_eq!(retry("the shard is readable", || lists.list_offset(SHARD, LATEST)), Ok(2));
}

/// Two of five agents are a majority of a shard, but not of the main log.
#[test]
fn main_log_without_a_leader_delays_no_shard() {
    let mut cluster = cluster_of(5);
    let survivors = create_topic(&cluster, SHARD.0, 1).shards.remove(0).target[..2].to_vec();
    let token = token(&cluster, "billing/app", "append");
    let mut kafka = log_in(&cluster, &survivors[0], &token);
    let batch = Batch::of(&["value"]);
    retry("the shard accepts appends", || kafka.produce(SHARD, &batch)).unwrap();
    let second = shard_client(&cluster, &survivors[1], 1);
    wait_until("the second replica is open", || cluster.block_on(second.barrier()).ok());
    cluster.running().iter().filter(|agent| !survivors.contains(agent)).for_each(|agent| cluster.kill(agent));

    // The first batch is in flight when the agent notices the loss.
    assert!(is_retriable(&kafka.produce(NO_TOPIC, &batch)));
    wait_until("the stream is announced as leaderless", || {
        let topics = log_in(&cluster, &survivors[0], &token).call(&requests::metadata(&[NO_TOPIC.0])).topics;
        (outcome(topics[0].error_code) == Err(LeaderNotAvailable)).then_some(())
    });
    for stream in [NO_TOPIC, ORDERS] {
        assert_lacks_leader(&kafka.call(&requests::produce(stream, &batch)));
        assert_eq!(kafka.list_offset(stream, LATEST), Err(NotLeaderOrFollower));
    }
    // A failed lookup does not interrupt the requests behind it.
    let (lookup, behind) =
        (kafka.send(&requests::metadata(&[ORDERS.0])), kafka.send(&requests::produce(SHARD, &batch)));
    assert_eq!(outcome(kafka.receive(lookup).topics[0].error_code), Err(LeaderNotAvailable));
    produced(&kafka.receive(behind)).unwrap();
}

#[test]
fn agent_without_a_log_serves_streams_and_their_groups() {
    let mut cluster = cluster_of(8);
    let without_log = wait_until("an agent has no log", || {
        cluster.members("n1").ok()?.into_iter().find(|member| member.raft == "none").map(|member| member.name)
    });
    let mut kafka = log_in(&cluster, &without_log, &token(&cluster, "app", "append"));
    let first = retry("the batch is appended", || kafka.produce(ORDERS, &Batch::of(&["a", "b"]))).unwrap();
    append(&cluster, &cluster.client("n1"), "other", &["not read"]);

    assert_eq!(kafka.list_offset(ORDERS, EARLIEST), Ok(0));
    assert_eq!(values(&kafka.read(ORDERS, first)), ["a", "b"]);
    assert_eq!(kafka.topic_names(), ["orders", "other"]);
    let member = kafka.join_alone("workers");
    assert_eq!(kafka.commit(&member, ORDERS, first + 1), Ok(()));
    let consumer = cluster.block_on(cluster.client("n1").consumer_info("workers:orders")).unwrap().unwrap();
    assert_eq!((consumer.position as i64, consumer.lag), (first + 1, Some(1)));

    // Such an agent has joined, so it must blame the leader.
    cluster.running().iter().filter(|name| **name != without_log).for_each(|name| cluster.kill(name));
    wait_until("the error names the missing leader", || {
        let read = cluster.run_via(&without_log, &["kv", "get", "key", "--timeout", "3s"]);
        read.err.contains("did not confirm in time").then_some(())
    });
}

/// A client would forget the other brokers, and wait for this one.
#[test]
fn agent_that_has_reached_no_peer_does_not_list_itself_as_the_only_broker() {
    let mut cluster = cluster_of(3);
    let token = token(&cluster, "app", "append");
    log_in(&cluster, "n3", &token);
    cluster.stop("n3");
    ["n1", "n2"].into_iter().for_each(|name| cluster.pause(name));
    cluster.restart("n3", &KAFKA);
    let mut kafka = log_in(&cluster, "n3", &token);
    kafka.send(&requests::metadata(&[]));
    assert_eq!(kafka.read_frame(), None);

    ["n1", "n2"].into_iter().for_each(|name| cluster.signal(name, "CONT"));
    cluster.wait_group(3, 0);
    let client = cluster.pinned("n3");
    wait_until("the agent's lists are complete", || {
        let listing = cluster.block_on(client.member_listing()).ok()?;
        (listing.completeness == Completeness::Complete).then_some(())
    });
    let mut kafka = log_in(&cluster, "n3", &token);
    wait_until("all agents are brokers", || (kafka.call(&requests::metadata(&[])).brokers.len() == 3).then_some(()));
}
