//! Tests `quorate consumer drop --idle` with Kafka groups and native consumers, in the main log and in a topic.

use super::connection::outcome;
use super::fixture::{cluster_of, log_in, token};
use super::requests::{Member, retry};
use crate::harness::cluster::wait_until;
use crate::topics::fixture::{create_topic, shard_client};
use quorate_protocol::api::Start;
use serde_json::Value;
use std::time::Duration;

const ORDERS: (&str, i32) = ("orders", 0);
const SHARD: (&str, i32) = ("sharded", 0);

fn names(rows: &Value) -> Vec<&str> {
    rows.as_array().unwrap().iter().map(|row| row["name"].as_str().unwrap()).collect()
}

#[test]
fn idle_drop_spares_members_owners_and_holders_in_any_shard() {
    let cluster = cluster_of(1);
    let mut kafka = log_in(&cluster, "n1", &token(&cluster, "app", "append"));
    let main = cluster.client("n1");
    let topic = create_topic(&cluster, SHARD.0, 2);
    let shards = [0, 1].map(|index| shard_client(&cluster, "n1", topic.shards[index].shard));
    let run = |line: &str| cluster.run_via("n1", &line.split(' ').chain(["--format", "json"]).collect::<Vec<_>>());
    for misuse in ["", " a --idle 1d", " a --dry-run", " --idle 30", " --idle 1d --shard 1"] {
        assert_eq!(run(&format!("consumer drop{misuse}")).code, 2, "{misuse}");
    }
    wait_until("all logs measure idle times", || cluster.block_on(shards[0].consumer_idle_times(["any"])).ok());
    let closed = [shards[0].consumer("owned"), shards[0].consumer("holds"), shards[1].consumer("holds").hold_back()];
    for consume in closed {
        cluster.block_on(async { consume.begin(Start::Offset(0)).open().await?.close().await }).unwrap();
    }
    let owned = shards[1].consumer("owned").begin(Start::Offset(0)).lease(Duration::from_hours(1));
    let _owner = cluster.block_on(owned.open()).unwrap();
    let [_, silent] = ["left", "silent"].map(|group| {
        let member = kafka.join_alone(group);
        for partition in [ORDERS, SHARD] {
            retry("the offset is committed", || kafka.commit(&member, partition, 1)).unwrap();
        }
        if group == "left" {
            outcome(kafka.call(&member.leave()).error_code).unwrap();
        }
        member
    });

    wait_until("only the group without members is idle", || {
        kafka.heartbeat(&silent).unwrap();
        let listed = run("consumer list --topic sharded").json();
        let idle = listed["consumers"].as_array()?.iter().filter(|row| row["idle_s"].as_u64() > Some(0));
        (names(&idle.cloned().collect()) == ["holds", "holds", "left"]).then_some(())
    });
    assert_eq!(names(&run("consumer drop --idle 1d").json()["dropped"]), [""; 0]);
    assert_eq!(names(&run("consumer drop --idle 1ms --shard 0 --dry-run").json()["dropped"]), ["left:orders"]);
    kafka.heartbeat(&silent).unwrap();
    let report = run("consumer drop --idle 1ms").json();
    assert_eq!(names(&report["dropped"]), ["left:orders", "left"]);
    assert_eq!(names(&report["protected"]), ["holds"]);
    wait_until("the group's key is deleted", || {
        cluster.block_on(main.kv("kafka").get("quorate/groups/left")).unwrap().is_none().then_some(())
    });
    assert_eq!(["left", "silent"].map(|group| kafka.all_committed(group).len()), [0, 2]);
}

#[test]
fn idle_drop_deletes_the_key_of_a_group_without_offsets() {
    let cluster = cluster_of(1);
    let mut kafka = log_in(&cluster, "n1", &token(&cluster, "app", "append"));
    let main = cluster.client("n1");
    let has_key = || cluster.block_on(main.kv("kafka").get("quorate/groups/job")).unwrap().is_some();
    retry("the offset is committed", || kafka.commit(&Member::outsider("job"), ORDERS, 0)).unwrap();
    wait_until("the group is stored", || has_key().then_some(()));
    cluster.block_on(main.drop_consumer("job:orders")).unwrap();
    let dropped = |idle| cluster.run_via("n1", &["consumer", "drop", "--idle", idle, "--format", "json"]).json();
    assert_eq!(dropped("1d")["groups"][0], Value::Null);
    wait_until("the group is dropped", || (dropped("1ms")["groups"][0] == "job").then_some(()));
    wait_until("its key is deleted", || (!has_key()).then_some(()));
}
