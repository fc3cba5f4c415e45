//! Tests that groups are refused early when a table is full, or their team's share of it, and that existing ones stay.

use super::connection::{Connection, Outcome, outcome};
use super::fixture::{KAFKA, cluster_of, log_in, token, wait_for_features};
use super::requests::{Member, join, retry};
use crate::harness::cluster::{Cluster, wait_until};
use crate::keys::reports::{metrics, value};
use crate::support::doctor_report::{finding, json};
use crate::topics::fixture::create_topic;
use kafka_protocol::ResponseError::{
    CoordinatorLoadInProgress, CoordinatorNotAvailable, MemberIdRequired, PolicyViolation, UnknownServerError,
    UnknownTopicOrPartition,
};
use quorate::client::{Client, ConnectOptions};
use quorate_certs::{Identity, Principal, Role, Validity};
use quorate_protocol::consumers::ConsumerRequest;
use quorate_protocol::topics::TopicFilter;
use std::time::Duration;
use tokio::task::JoinSet;

const ORDERS: (&str, i32) = ("orders", 0);
const SHARD: (&str, i32) = ("sharded", 0);
const TIMEOUT: Duration = Duration::from_mins(1);
/// The number of consumers of a log, and likewise of leases.
const ROWS_MAX: usize = 16_384;

/// Starts an agent at which each team has 1% of each table. Also returns a native client of the team red.
fn start() -> (Cluster, Client) {
    let cluster = cluster_of(1);
    wait_until("the share is set", || cluster.block_on(cluster.client("n1").set_team_share(1)).ok());
    let red = native_client(&cluster, "red/native");
    (cluster, red)
}

fn native_client(cluster: &Cluster, name: &str) -> Client {
    let principal = Principal::client(cluster.id(), Role::Append, name).unwrap();
    let issued = cluster.authority().issue_for(&principal, Validity::default()).unwrap();
    let options = ConnectOptions::new([cluster.addr("n1").to_string()], Identity::from_issued(&issued).unwrap());
    cluster.block_on(async { Client::new(options.timeout(TIMEOUT)).unwrap() })
}

fn connect(cluster: &Cluster, name: &str) -> Connection {
    log_in(cluster, "n1", &token(cluster, name, "append"))
}

fn commit(kafka: &mut Connection, group: &'static str, partition: (&str, i32)) -> Outcome<()> {
    retry("the commit is decided", || kafka.commit(&Member::outsider(group), partition, 0))
}

fn fetch_offset(kafka: &mut Connection, group: &str, partition: (&str, i32)) -> Outcome<i64> {
    retry("the offset is fetched", || kafka.committed(group, partition))
}

fn find(kafka: &mut Connection, group: &str) -> Outcome<()> {
    retry("the group is admitted or refused", || kafka.coordinator(group)).map(drop)
}

/// Opens `count` consumers, and abandons them.
fn abandon(cluster: &Cluster, log: &Client, prefix: &str, count: usize) {
    let open = |number| {
        let log = log.clone();
        let request = ConsumerRequest::Open {
            name: format!("{prefix}{number}"),
            stream: Some("red/jobs".into()),
            begin: Some(0),
            claim: 1,
            takes_over: false,
            holds_back: false,
            number: 0,
            who: String::new(),
        };
        async move { drop(log.consumer_request(request).await.unwrap()) }
    };
    // Each round has its own timeout.
    for first in (0..count).step_by(1024) {
        cluster.block_on(async { (first..count).take(1024).map(open).collect::<JoinSet<_>>().join_all().await });
    }
}

fn has_key(cluster: &Cluster, group: &str) -> bool {
    cluster.block_on(cluster.client("n1").kv("kafka").get(format!("quorate/groups/{group}"))).unwrap().is_some()
}

#[test]
fn group_whose_offset_does_not_fit_is_refused_before_it_reads_and_leaves_no_key() {
    let (cluster, native) = start();
    create_topic(&cluster, SHARD.0, 1);
    let [red, blue] = &mut ["red/app", "blue/app"].map(|name| connect(&cluster, name));
    let native_shard = cluster.block_on(native.topic(SHARD.0)).unwrap().shards()[0].clone();
    for (partition, log) in [(ORDERS, &native), (SHARD, &native_shard)] {
        commit(red, "old", partition).unwrap();
        assert_eq!(fetch_offset(red, "fenced", partition), Ok(-1));
        abandon(&cluster, log, "red/", ROWS_MAX / 100 - 1);
        for group in ["new", "fenced"] {
            assert_eq!(fetch_offset(red, group, partition), Err(PolicyViolation));
            assert_eq!(commit(red, group, partition), Err(UnknownServerError));
        }
        assert_eq!((commit(red, "old", partition), fetch_offset(red, "old", partition)), (Ok(()), Ok(0)));
        commit(blue, "old", partition).unwrap();
    }
    assert_eq!(blue.commit(&Member::outsider("new"), (ORDERS.0, 1), 0), Err(UnknownTopicOrPartition));

    let admin = cluster.pinned_with_timeout("n1", TIMEOUT);
    abandon(&cluster, &admin, "job", ROWS_MAX - ROWS_MAX / 100 - 1);
    assert_eq!(fetch_offset(blue, "new", ORDERS), Err(PolicyViolation));
    assert_eq!(commit(blue, "new", ORDERS), Err(UnknownServerError));
    commit(blue, "old", ORDERS).unwrap();
    assert!(!has_key(&cluster, "red/new") && !has_key(&cluster, "blue/new"));
    cluster.block_on(admin.drop_consumer("red/old:red/orders")).unwrap();
    commit(blue, "new", ORDERS).unwrap();
}

#[test]
fn keys_locks_and_coordinator_count_towards_the_share_and_existing_groups_stay() {
    let (mut cluster, native) = start();
    let [red, red_too, blue] = &mut ["red/app", "red/other", "blue/app"].map(|name| connect(&cluster, name));
    commit(red, "old", ORDERS).unwrap();
    wait_until("the group is stored", || has_key(&cluster, "red/old").then_some(()));

    // The team's memory suffices for one such member, whatever its token.
    let mut large = join("old", "");
    large.protocols[0].metadata = vec![0; 400 << 10].into();
    let request = red.with_member_id(large.clone());
    let member = Member::joined("old", &red.call(&request));
    assert_eq!(outcome(red_too.call(&large).error_code), Err(CoordinatorLoadInProgress));
    assert_eq!(outcome(blue.call(&large).error_code), Err(MemberIdRequired));
    outcome(red.call(&request).error_code).unwrap();
    outcome(red.call(&member.leave()).error_code).unwrap();

    // Ten groups are the share of the coordinator.
    for number in 0..10 {
        find(blue, &if number == 0 { "old".into() } else { number.to_string() }).unwrap();
    }
    assert_eq!(blue.coordinator("new"), Err(CoordinatorNotAvailable));

    // The group's lock is the last one that the team may have.
    find(red, "old").unwrap();
    let lock = |number| {
        let kv = native.kv("default");
        async move { kv.lock_builder(&format!("red/{number}"), 10 * TIMEOUT).try_acquire().await.unwrap().unwrap() }
    };
    let locks = cluster.block_on(async { (1..ROWS_MAX / 100).map(lock).collect::<JoinSet<_>>().join_all().await });
    assert_eq!(find(red, "new"), Err(PolicyViolation));
    let release = |lock: quorate::client::Lock| async move { lock.release().await.unwrap() };
    cluster.block_on(async { locks.into_iter().map(release).collect::<JoinSet<_>>().join_all().await });
    find(red, "new").unwrap();

    // The team may have 1,024 bytes of keys, of which the group takes about 200.
    assert_eq!(cluster.run_via("n1", &["kv", "limit", "100KiB"]).code, 0);
    let put = |bytes| cluster.block_on(async { native.kv("default").put("red/key", vec![0; bytes]).await });
    assert!(put(900).unwrap_err().to_string().contains("the share of the team red"));
    put(700).unwrap();
    cluster.stop("n1");
    cluster.restart("n1", &KAFKA);
    let [red, blue] = &mut ["red/app", "blue/app"].map(|name| connect(&cluster, name));
    assert_eq!((find(red, "newer"), find(blue, "newer")), (Err(PolicyViolation), Ok(())));
    let member = red.join_alone("old");
    retry("the member commits", || red.commit(&member, ORDERS, 0)).unwrap();
    let stored = || cluster.block_on(cluster.client("n1").kv("kafka").get("quorate/groups/red/old")).unwrap().unwrap();
    assert!(!stored().value.is_empty());

    // Large assignments are served, but not stored.
    let member = Member::joined("old", &red.call(&member.rejoin("")));
    let mut sync = member.sync(&[(&member, "")]);
    sync.assignments[0].assignment = vec![0; 8 << 10].into();
    assert_eq!(red.call(&sync).assignment.len(), 8 << 10);
    assert!(stored().value.is_empty());
}

#[test]
fn nearly_full_shares_of_a_coordinator_have_notices_and_metrics() {
    let cluster = Cluster::of_with(1, &[KAFKA, ["--http", "127.0.0.1:0"]].concat());
    wait_for_features(&cluster);
    let admin = cluster.client("n1");
    wait_until("the share is set", || cluster.block_on(admin.set_team_share(1)).ok());
    let [red, blue] = &mut ["red/app", "blue/app"].map(|name| connect(&cluster, name));
    let notices = || cluster.run_via("n1", &["status", "--check", "--format", "json"]).json()["notices"].to_string();
    find(blue, "other").unwrap();
    (0..7).for_each(|number| find(red, &number.to_string()).unwrap());
    assert!(!notices().contains("E0155"));

    let mut large = join("large", "");
    large.protocols[0].metadata = vec![0; 540 << 10].into();
    find(red, "large").unwrap();
    let request = red.with_member_id(large);
    outcome(red.call(&request).error_code).unwrap();
    let shown = notices();
    assert!(shown.contains("8 of 10 Kafka groups of this agent in the share of the team red"), "{shown}");
    assert!(shown.contains("of 1342177 bytes for members of Kafka groups at this agent in the share of"), "{shown}");
    assert!(finding(&json(&cluster.run_via("n1", &["doctor", "--format", "json"])), "E0155").is_some());
    let page = metrics(&cluster);
    let groups = |metric, team| {
        value(&page, &format!(r#"quorate_table_{metric}{{table="kafka_groups",team="{team}",topic="",shard="0"}}"#))
    };
    assert_eq!(["", "red", "blue"].map(|team| groups("used", team)), [Some(9.0), Some(8.0), None]);
    assert_eq!(["", "red"].map(|team| groups("limit", team)), [Some(1024.0), Some(10.0)]);
    let seen_by = |name| {
        let client = native_client(&cluster, name);
        cluster.block_on(client.list_topics(TopicFilter::All, false)).unwrap().nearly_full.len()
    };
    assert_eq!(["red/native", "blue/native"].map(seen_by), [2, 0]);

    cluster.block_on(admin.set_team_share(2)).unwrap();
    wait_until("the notices have ended", || (!notices().contains("E0155")).then_some(()));
}
