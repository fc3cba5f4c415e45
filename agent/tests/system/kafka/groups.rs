//! Tests the membership of consumer groups at one agent.

use super::batch::Batch;
use super::connection::{Connection, outcome};
use super::fixture::{OWN, cluster_of, connect, dev_agent, dev_agent_with, log_in, token};
use super::requests::{self, Member, SESSION_MAX_MS, commit_outcome, text};
use crate::harness::cluster::{Cluster, wait_until};
use crate::topics::fixture::create_topic;
use kafka_protocol::ResponseError::{
    CoordinatorNotAvailable, FencedInstanceId, IllegalGeneration, InconsistentGroupProtocol, InvalidSessionTimeout,
    NotCoordinator, RebalanceInProgress, UnknownMemberId,
};
use std::assert_matches;
use std::time::Duration;

const ORDERS: (&str, i32) = ("orders", 0);

#[track_caller]
fn wait_for_rebalance(kafka: &mut Connection, member: &Member) {
    let refusal = wait_until("the heartbeat reports a rebalance", || kafka.heartbeat(member).err());
    assert_eq!(refusal, RebalanceInProgress);
}

/// Takes the lock of `group` from its coordinator. The agent can coordinate again once the result is dropped.
fn depose(cluster: &Cluster, group: &str) -> quorate::client::Lock {
    let locks = cluster.client("n1").kv("kafka");
    cluster.block_on(async {
        locks.unlock(group, locks.holder(group).await.unwrap().unwrap().token).await.unwrap();
        locks.lock(group, Duration::from_mins(1)).await.unwrap()
    })
}

/// Makes the agent load the member's group again, whose native name is `group`.
#[track_caller]
fn change_coordinator(cluster: &Cluster, kafka: &mut Connection, group: &str, member: &Member) {
    let lock = depose(cluster, group);
    wait_until("the agent notices the loss", || (kafka.heartbeat(member) == Err(NotCoordinator)).then_some(()));
    cluster.block_on(lock.release()).unwrap();
}

#[test]
fn kafka_streams_causes_a_warning_unless_the_cluster_has_its_own_topics() {
    let join = |kafka: &mut Connection, group: &str, assignor: &str| {
        wait_until("the group has a coordinator", || kafka.coordinator(group).ok());
        let mut request = requests::join(group, "subscription");
        request.protocols[0].name = text(assignor);
        let request = kafka.with_member_id(request);
        outcome(kafka.call(&request).error_code).unwrap();
    };
    let (with_topics, mut kafka) = dev_agent_with(&OWN);
    join(&mut kafka, "word-count", "stream");

    let (with_streams, mut kafka) = dev_agent();
    // Warnings are rate-limited, so a wrong one for this group would hide the expected one.
    join(&mut kafka, "plain", "range");
    join(&mut kafka, "word-count", "stream");
    let warning = "the Kafka Streams application word-count needs topics=own";
    wait_until("the agent warns", || with_streams.log("n1").contains(warning).then_some(()));
    assert!(!with_topics.log("n1").contains(warning));
}

#[test]
fn rebalance_passes_subscriptions_to_the_leader_and_assignments_to_the_members() {
    let (cluster, mut first) = dev_agent();
    let mut second = connect(&cluster);
    let offset = first.produce(ORDERS, &Batch::of(&["value"])).unwrap();
    let old = first.join_alone("workers");
    let request = second.with_member_id(requests::join("workers", "second"));
    let joining = second.send(&request);
    wait_for_rebalance(&mut first, &old);
    // A member commits what it has processed before it gives up its partitions.
    assert_eq!(first.commit(&old, ORDERS, offset + 1), Ok(()));

    let (led, followed) = (first.call(&old.rejoin("first")), second.receive(joining));
    let (leader, follower) = (Member::joined("workers", &led), Member::joined("workers", &followed));
    assert_eq!((leader.generation, follower.generation), (old.generation + 1, old.generation + 1));
    assert!(led.leader == leader.id && followed.leader == leader.id && followed.members.is_empty());
    let mut subscriptions: Vec<_> = led.members.into_iter().map(|it| (it.metadata, it.member_id)).collect();
    subscriptions.sort();
    assert_eq!(subscriptions, [("first".into(), leader.id.clone()), ("second".into(), follower.id.clone())]);

    let syncing = second.send(&follower.sync(&[]));
    assert_eq!(first.call(&leader.sync(&[(&follower, "odd"), (&leader, "even")])).assignment, "even");
    assert_eq!(second.receive(syncing).assignment, "odd");
    assert_eq!((first.heartbeat(&leader), first.heartbeat(&old)), (Ok(()), Err(IllegalGeneration)));

    outcome(second.call(&follower.leave()).error_code).unwrap();
    assert_eq!(first.heartbeat(&leader), Err(RebalanceInProgress));
}

#[test]
fn member_that_waits_in_join_group_outlives_its_session() {
    let (_cluster, mut kafka) = dev_agent();
    kafka.coordinator("workers").unwrap();
    // In version 3 a member joins with one request.
    let request = requests::join("workers", "").with_rebalance_timeout_ms(2_500);
    let silent = Member::joined("workers", &kafka.call_at(3, &request));
    outcome(kafka.call(&silent.sync(&[])).error_code).unwrap();

    // The rebalance waits for the silent member for longer than this session lasts.
    let response = kafka.call_at(3, &request.with_session_timeout_ms(1_000));
    let patient = Member::joined("workers", &response);
    assert_eq!(response.members.iter().map(|member| &member.member_id).collect::<Vec<_>>(), [&patient.id]);
    assert_eq!(kafka.heartbeat(&silent), Err(UnknownMemberId));
}

#[test]
fn leader_that_dies_before_sync_group_causes_another_rebalance() {
    let (cluster, mut first) = dev_agent();
    let mut second = connect(&cluster);
    let leader = first.join_alone("workers");
    let request = second.with_member_id(requests::join("workers", "second"));
    let joining = second.send(&request);
    wait_for_rebalance(&mut first, &leader);
    assert_eq!(first.call(&leader.rejoin("first").with_session_timeout_ms(1_000)).leader, leader.id);
    drop(first);

    let follower = Member::joined("workers", &second.receive(joining));
    assert_eq!(outcome(second.call(&follower.sync(&[])).error_code), Err(RebalanceInProgress));
    let response = second.call(&follower.rejoin("second"));
    assert!(Member::joined("workers", &response).generation > follower.generation);
    assert_eq!((response.leader, response.members.len()), (follower.id, 1));
}

#[test]
fn member_with_a_known_instance_id_fences_its_predecessor() {
    let (_cluster, mut kafka) = dev_agent();
    kafka.coordinator("workers").unwrap();
    let instance = || Some(text("host-1"));
    let [old, new] = [(); 2].map(|()| {
        let response = kafka.call(&requests::join("workers", "").with_group_instance_id(instance()));
        let member = Member::joined("workers", &response);
        let synced = kafka.call(&member.sync(&[(&member, "all")]).with_group_instance_id(instance()));
        assert_eq!((outcome(synced.error_code), synced.assignment), (Ok(()), "all".into()));
        member
    });
    for (member, expected) in [(old, Err(FencedInstanceId)), (new, Ok(()))] {
        assert_eq!(outcome(kafka.call(&member.heartbeat().with_group_instance_id(instance())).error_code), expected);
        assert_eq!(commit_outcome(&kafka.call(&member.commit(ORDERS, 0).with_group_instance_id(instance()))), expected);
    }
}

#[test]
fn join_with_an_invalid_session_protocol_or_id_leaves_the_group_stable() {
    let (_cluster, mut kafka) = dev_agent();
    let member = kafka.join_alone("workers");
    let request = || requests::join("workers", "");
    let mut other_protocol = request();
    other_protocol.protocols[0].name = text("sticky");
    for (request, expected) in [
        (request().with_session_timeout_ms(999), InvalidSessionTimeout),
        (request().with_session_timeout_ms(SESSION_MAX_MS + 1), InvalidSessionTimeout),
        (request().with_protocol_type(text("connect")), InconsistentGroupProtocol),
        (request().with_protocols(vec![]), InconsistentGroupProtocol),
        (other_protocol, InconsistentGroupProtocol),
        (request().with_member_id(text("invented")), UnknownMemberId),
    ] {
        assert_eq!(outcome(kafka.call_at(3, &request).error_code), Err(expected));
    }
    assert_eq!(kafka.heartbeat(&member), Ok(()));
}

#[test]
fn coordinator_whose_lock_was_taken_acknowledges_nothing() {
    let (cluster, mut kafka) = dev_agent();
    for (group, commits_first) in [("committing", true), ("beating", false)] {
        let member = kafka.join_alone(group);
        let lock = depose(&cluster, group);
        let refusal = if commits_first { kafka.commit(&member, ORDERS, 0) } else { kafka.heartbeat(&member) };
        assert_eq!(refusal, Err(NotCoordinator));
        cluster.block_on(lock.release()).unwrap();

        requests::retry("the group has a coordinator", || kafka.coordinator(group)).unwrap();
        assert_eq!((kafka.committed(group, ORDERS), kafka.heartbeat(&member)), (Ok(-1), Ok(())));
    }
    let old = kafka.join_alone("syncing");
    let new = Member::joined("syncing", &kafka.call(&old.rejoin("first")));
    let lock = depose(&cluster, "syncing");
    assert_eq!(outcome(kafka.call(&new.sync(&[(&new, "late")])).error_code), Err(NotCoordinator));
    cluster.block_on(lock.release()).unwrap();
    assert_eq!(kafka.call(&old.sync(&[])).assignment, "all");
}

#[test]
fn group_is_loaded_again_as_soon_as_a_renewal_has_found_its_lock_lost() {
    let (cluster, mut kafka) = dev_agent();
    let member = kafka.join_alone("workers");
    let lock = depose(&cluster, "workers");
    // Unlike a heartbeat, this request does not ask the leader about the lock.
    let stranger = Member { id: text("stranger"), ..member.clone() };
    let mut is_lost = || outcome(kafka.call(&stranger.leave()).error_code) == Err(NotCoordinator);
    wait_until("a renewal fails", || is_lost().then_some(()));
    cluster.block_on(lock.release()).unwrap();
    let synced = kafka.call(&member.sync(&[]));
    assert_eq!((outcome(synced.error_code), synced.assignment), (Ok(()), "all".into()));
}

#[test]
fn group_of_a_team_survives_its_coordinator_and_a_group_without_offsets_leaves_no_key() {
    let cluster = cluster_of(1);
    let mut kafka = log_in(&cluster, "n1", &token(&cluster, "red/app", "append"));
    let [member, brief] = ["workers", "brief"].map(|group| kafka.join_alone(group));
    change_coordinator(&cluster, &mut kafka, "red/workers", &member);
    assert_eq!(kafka.call(&member.sync(&[])).assignment, "all");
    assert_eq!(kafka.commit(&member, ORDERS, 0), Ok(()));

    change_coordinator(&cluster, &mut kafka, "red/workers", &member);
    for member in [member, brief] {
        outcome(kafka.call(&member.leave()).error_code).unwrap();
    }
    let kv = cluster.client("n1").kv("kafka");
    let keys =
        wait_until("one key remains", || Some(cluster.block_on(kv.list("")).ok()?.keys).filter(|keys| keys.len() == 1));
    assert!(keys[0].key == "quorate/groups/red/workers" && keys[0].ttl.is_some(), "{keys:?}");
}

#[test]
fn group_that_is_not_stored_waits_for_its_unknown_member() {
    let (cluster, mut kafka) = dev_agent();
    create_topic(&cluster, "sharded", 2);
    let kv = cluster.client("n1").kv("kafka");
    for (group, committed) in [("stream", Some(ORDERS)), ("shard", Some(("sharded", 1))), ("large", None)] {
        let mut old = kafka.join_alone(group);
        if let Some(partition) = committed {
            kafka.commit(&old, partition, 0).unwrap();
            cluster.block_on(kv.delete(format!("quorate/groups/{group}"))).unwrap();
        } else {
            old = Member::joined(group, &kafka.call(&old.rejoin("first")));
            let mut request = old.sync(&[(&old, "")]);
            request.assignments[0].assignment = vec![0; 600 << 10].into();
            outcome(kafka.call(&request).error_code).unwrap();
            cluster.wait_log("n1", &["cannot store the Kafka group"]);
        }
        change_coordinator(&cluster, &mut kafka, group, &old);
        assert_eq!(kafka.heartbeat(&old), Err(RebalanceInProgress), "{group}");
        assert_eq!(outcome(kafka.call(&old.rejoin("first")).error_code), Err(UnknownMemberId));
    }
    Member::joined("stream", &kafka.call_at(3, &requests::join("stream", "").with_session_timeout_ms(1_000)));
}

/// A lookup reads the lock twice, and some of the releases fall between those reads.
#[test]
fn only_broker_coordinates_group_whose_lock_ends_during_lookup() {
    let (cluster, mut kafka) = dev_agent();
    let locks = cluster.client("n1").kv("kafka");
    for group in (0..20).map(|round| format!("group-{round}")) {
        let lock = cluster.block_on(locks.lock(&group, Duration::from_mins(1))).unwrap();
        let released = cluster.spawn_task(lock.release());
        // An agent that finds no broker closes the connection.
        while !released.is_finished() {
            assert_matches!(kafka.coordinator(&group), Ok(_) | Err(CoordinatorNotAvailable));
        }
        cluster.block_on(released).unwrap().unwrap();
        kafka.coordinator(&group).unwrap();
        assert_eq!(kafka.committed(&group, ORDERS), Ok(-1));
    }
}
