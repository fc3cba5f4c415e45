//! Tests listing, describing and deleting groups.

use super::connection::{Connection, Outcome, outcome};
use super::fixture::{KAFKA, cluster_of, dev_agent, log_in, token, wait_for_features};
use super::requests::{Member, retry, text};
use crate::harness::api::{API, Api};
use crate::harness::cluster::{Cluster, wait_until};
use crate::harness::own::OwnCluster;
use crate::topics::fixture::{create_topic, shard_client};
use kafka_protocol::ResponseError::{GroupAuthorizationFailed, GroupIdNotFound, NonEmptyGroup, NotCoordinator};
use kafka_protocol::messages::describe_groups_response::DescribedGroup;
use kafka_protocol::messages::{DeleteGroupsRequest, DescribeGroupsRequest, ListGroupsRequest};
use quorate_protocol::api::Start;

const ORDERS: (&str, i32) = ("orders", 0);
const SHARD: (&str, i32) = ("sharded", 0);

fn list(kafka: &mut Connection) -> Vec<String> {
    let groups = retry("the groups are listed", || {
        let response = kafka.call(&ListGroupsRequest::default());
        outcome(response.error_code).map(|()| response.groups)
    });
    groups.unwrap().iter().map(|group| group.group_id.to_string()).collect()
}

fn describe(kafka: &mut Connection, group: &str) -> Outcome<DescribedGroup> {
    let group = kafka.call(&DescribeGroupsRequest::default().with_groups(vec![text(group)])).groups.remove(0);
    outcome(group.error_code).map(|()| group)
}

fn state(kafka: &mut Connection, group: &str) -> String {
    retry("the group is described", || describe(kafka, group)).unwrap().group_state.to_string()
}

fn delete(kafka: &mut Connection, group: &str) -> Outcome<()> {
    outcome(kafka.call(&DeleteGroupsRequest::default().with_groups_names(vec![text(group)])).results[0].error_code)
}

fn unlock(cluster: &Cluster, group: &str) {
    let locks = cluster.client("n1").kv("kafka");
    let token = cluster.block_on(locks.holder(group)).unwrap().unwrap().token;
    cluster.block_on(locks.unlock(group, token)).unwrap();
}

#[test]
fn deleting_an_empty_group_removes_only_its_own_offsets() {
    let (cluster, mut kafka) = dev_agent();
    let (kafka, main) = (&mut kafka, cluster.client("n1"));
    let shard = shard_client(&cluster, "n1", create_topic(&cluster, "sharded", 2).shards[1].shard);
    let member = kafka.join_alone("workers");
    wait_until("the shards mark commits", || {
        kafka.commit(&Member::outsider("workers:orders"), SHARD, 1).ok()?;
        (list(kafka) == ["workers", "workers:orders"]).then_some(())
    });
    kafka.commit(&Member::outsider("workers:orders"), ORDERS, 1).unwrap();
    let _native =
        ["view", "workers"].map(|name| cluster.block_on(shard.consumer(name).begin(Start::Offset(0)).open()).unwrap());
    assert_eq!((delete(kafka, "view"), state(kafka, "view")), (Err(GroupIdNotFound), "Dead".into()));

    assert_eq!([ORDERS, SHARD].map(|partition| kafka.commit(&member, partition, 2)), [Ok(()); 2]);
    assert_eq!(delete(kafka, "workers"), Err(NonEmptyGroup));
    outcome(kafka.call(&member.leave()).error_code).unwrap();
    assert_eq!(state(kafka, "workers"), "Empty");
    for (partition, reset) in [(ORDERS, -1), (SHARD, -2), (ORDERS, -2), (ORDERS, 0)] {
        kafka.commit(&Member::outsider("workers"), partition, reset).unwrap();
        assert_eq!(kafka.committed("workers", partition), Ok(reset));
    }

    assert_eq!([delete(kafka, "workers"), delete(kafka, "workers")], [Ok(()), Err(GroupIdNotFound)]);
    assert_eq!([ORDERS, SHARD].map(|partition| kafka.committed("workers", partition)), [Ok(-1); 2]);
    assert_eq!((state(kafka, "workers"), list(kafka)), ("Dead".into(), vec!["workers:orders".into()]));
    assert_eq!(cluster.block_on(shard.consumers()).unwrap().len(), 2);
    wait_until("the stored group is deleted", || {
        cluster.block_on(main.kv("kafka").get("quorate/groups/workers")).unwrap().is_none().then_some(())
    });

    let _owner = cluster.block_on(main.consumer("workers:orders:orders").open()).unwrap();
    assert_eq!(delete(kafka, "workers:orders"), Err(NonEmptyGroup));
    assert_eq!(kafka.all_committed("workers:orders").len(), 2);
}

#[test]
fn reader_finds_each_group_of_its_team_at_one_broker() {
    let cluster = cluster_of(2);
    let [mut red, mut blue, mut admin] = [("red/app", "append"), ("blue/app", "append"), ("root", "admin")]
        .map(|(name, role)| log_in(&cluster, "n1", &token(&cluster, name, role)));
    let exporter = token(&cluster, "red/exporter", "read");
    let mut readers = ["n1", "n2"].map(|agent| log_in(&cluster, agent, &exporter));
    let member = red.join_alone("active");
    red.commit(&member, ORDERS, 1).unwrap();
    red.commit(&Member::outsider("idle"), ORDERS, 1).unwrap();
    blue.commit(&Member::outsider("other"), ORDERS, 1).unwrap();
    unlock(&cluster, "red/idle");

    wait_until("each group is listed once", || readers.iter_mut().flat_map(list).eq(["active", "idle"]).then_some(()));
    for reader in &mut readers {
        assert_eq!(reader.coordinator("active"), red.coordinator("active"));
        reader.coordinator("idle").unwrap();
        assert_eq!(["idle", "other", "blue/other"].map(|group| state(reader, group)), ["Empty", "Dead", "Dead"]);
        assert_eq!((delete(reader, "idle"), reader.committed("idle", ORDERS)), (Err(GroupAuthorizationFailed), Ok(1)));
    }
    assert_eq!(cluster.block_on(cluster.client("n1").kv("kafka").holder("red/idle")).unwrap(), None);
    assert_eq!(describe(&mut readers[1], "active"), Err(NotCoordinator));
    assert_eq!(describe(&mut readers[0], "active").unwrap().members[0].member_metadata, "first");

    // The next coordinator describes the stored members.
    unlock(&cluster, "red/active");
    let group = describe(&mut readers[1], "active").unwrap();
    assert_eq!([&*group.group_state, &*group.protocol_type, &*group.protocol_data], ["Stable", "consumer", "range"]);
    let first = &group.members[0];
    assert_eq!([&*first.member_id, &*first.client_id, &*first.client_host], [&*member.id, "test", "/127.0.0.1"]);
    assert_eq!(first.member_assignment, "all");

    assert_eq!([delete(&mut blue, "idle"), delete(&mut blue, "red/idle")], [Err(GroupIdNotFound); 2]);
    assert_eq!(retry("the group is claimed again", || delete(&mut red, "idle")), Ok(()));
    assert_eq!(list(&mut admin), ["blue/other"]);
    assert_eq!((delete(&mut admin, "blue/other"), blue.committed("other", ORDERS)), (Ok(()), Ok(-1)));
}

#[test]
fn topic_that_was_just_recreated_has_no_offsets() {
    let (cluster, mut kafka) = dev_agent();
    create_topic(&cluster, SHARD.0, 1);
    for partition in [ORDERS, SHARD] {
        retry("the offset is committed", || kafka.commit(&Member::outsider("idle"), partition, 1)).unwrap();
    }
    cluster.block_on(cluster.client("n1").delete_topic(SHARD.0)).unwrap();
    create_topic(&cluster, SHARD.0, 1);
    assert_eq!(kafka.all_committed("idle").len(), 1);
}

#[test]
fn offsets_with_the_longest_names_are_listed_and_deleted_in_several_pages() {
    const OFFSETS: usize = 520;
    let cluster = OwnCluster::with(1, &[API, KAFKA].concat());
    wait_for_features(&cluster);
    let token = token(&cluster, "app", "append");
    let kafka = &mut log_in(&cluster, "n1", &token);
    let groups = ["a", "b"].map(|letter| &*letter.repeat(127).leak());
    for group in groups {
        let commit = |number| Member::outsider(group).commit((format!("{number:0128}").as_str(), 0), 0);
        let request = commit(0).with_topics((0..OFFSETS).flat_map(|number| commit(number).topics).collect());
        let commit_all = || kafka.call(&request).topics.iter().try_for_each(|it| outcome(it.partitions[0].error_code));
        retry("the offsets are committed", commit_all).unwrap();
    }
    let run = |line: &str| cluster.run_via("n1", &line.split(' ').chain(["--format", "json"]).collect::<Vec<_>>());
    let count = |rows: &serde_json::Value| rows.as_array().unwrap().len();
    assert_eq!(count(&run("consumer list").json()["consumers"]), 2 * OFFSETS);
    let page = Api::at(&cluster, "n1", &token).get("/v1/consumers?limit=10000").ok();
    assert_eq!(count(&page["consumers"]), 2 * OFFSETS);
    assert_eq!(kafka.all_committed(groups[0]).len(), OFFSETS);

    assert_eq!(list(kafka), groups);
    assert_eq!([groups[1], "c"].map(|group| state(kafka, group)), ["Empty", "Dead"]);
    delete(kafka, groups[0]).unwrap();
    assert_eq!(list(kafka), groups[1..]);
    wait_until("the other group is dropped", || {
        run("consumer drop --idle 1ms --yes").ok();
        list(kafka).is_empty().then_some(())
    });
}
