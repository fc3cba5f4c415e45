//! Tests what a team reads in a topic, and what it may do with a deleted name.

use super::admin::{create, delete, look_up, trim};
use super::batch::{Batch, Message};
use super::connection::Connection;
use super::fixture::{OWN, append, log_in, token, wait_for_features};
use super::requests::{EARLIEST, LATEST, Member, retry, values};
use crate::harness::cluster::{Cluster, wait_until};
use kafka_protocol::ResponseError::{OffsetOutOfRange, PolicyViolation, UnknownTopicOrPartition};

const ORDERS: (&str, i32) = ("orders", 0);

/// Starts an agent with `topics=own`. Returns the connections of an admin and of the team `red`.
fn admin_and_team() -> (Cluster, [Connection; 2]) {
    let cluster = Cluster::of_with(1, &OWN);
    wait_for_features(&cluster);
    let connections = [("ops", "admin"), ("red/app", "append")]
        .map(|(name, role)| log_in(&cluster, "n1", &token(&cluster, name, role)));
    (cluster, connections)
}

fn grant_default(cluster: &Cluster) {
    cluster.run_via("n1", &["grant", "red", "read", "--stream", "default"]).ok();
}

#[test]
fn team_reads_its_stream_and_the_default_one_once_that_is_granted() {
    let (cluster, [mut admin, mut team]) = admin_and_team();
    create(&mut admin, "orders", 1, &[]).unwrap();
    let shard = cluster.block_on(cluster.client("n1").topic("orders")).unwrap().shards()[0].clone();
    for (stream, value) in [("red/other", "0"), ("default", "1"), ("blue/default", "2"), ("red/default", "3")] {
        append(&cluster, &shard, stream, &[value]);
    }
    admin.produce(ORDERS, &Batch::stamped(&[Message::of("4")], |_| i64::MAX / 2)).unwrap();
    append(&cluster, &shard, "red/other", &["5"]);
    assert_eq!(values(&team.read(ORDERS, 0)), ["3"]);

    grant_default(&cluster);
    // The fetch continues where the one before has ended.
    wait_until("the grant applies", || team.fetch(ORDERS, 4).ok().filter(|page| values(&page.records) == ["4"]));
    assert_eq!(values(&team.read(ORDERS, 0)), ["1", "3", "4"]);
    assert_eq!([EARLIEST, LATEST, 0, i64::MAX / 2].map(|time| team.list_offset(ORDERS, time)), [1, 5, 1, 4].map(Ok));
    retry("the offset is committed", || team.commit(&Member::outsider("workers"), ORDERS, 5)).unwrap();
    assert_eq!(team.produce(ORDERS, &Batch::of(&["6"])), Ok(6));
    assert_eq!(values(&team.read(ORDERS, 5)), ["6"]);

    // Only the loss of a record of the two streams is an error.
    trim(&mut admin, ORDERS, 3).unwrap();
    assert_eq!(retry("the trim is known", || team.fetch(ORDERS, 1)), Err(OffsetOutOfRange));
    let page = wait_until("records arrive", || team.fetch(ORDERS, 2).ok().filter(|page| !page.records.is_empty()));
    assert_eq!(page.records[0].offset, 3);
}

#[test]
fn compacted_partition_with_both_streams_gives_the_team_an_error() {
    let (cluster, [mut admin, mut team]) = admin_and_team();
    create(&mut admin, "orders", 1, &[("cleanup.policy", "compact")]).unwrap();
    grant_default(&cluster);
    let batch = Batch::new(&[Message::of("value").key("key")]);
    admin.produce(ORDERS, &batch).unwrap();
    wait_until("the team reads the table", || team.fetch(ORDERS, 0).ok().filter(|page| page.records.len() == 1));
    team.produce(ORDERS, &batch).unwrap();
    // A fetch is empty if its wait ends before the port's reader has reached the second stream.
    for offset in [1, 2] {
        let fetch_error = || team.fetch(ORDERS, offset).map(|page| assert_eq!(page.records, [])).err();
        assert_eq!(wait_until("the reader fails", fetch_error), PolicyViolation, "at offset {offset}");
    }
    assert_eq!(admin.read(ORDERS, 0).len(), 2);
}

#[test]
fn deleted_name_is_refused_to_a_team_unless_its_stream_has_had_records() {
    let (cluster, [mut admin, mut team]) = admin_and_team();
    let batch = Batch::of(&["value"]);
    team.produce(("own", 0), &batch).unwrap();
    append(&cluster, &cluster.client("n1"), "own", &["value"]);
    create(&mut admin, "orders", 1, &[]).unwrap();
    team.produce(ORDERS, &batch).unwrap();
    for name in ["orders", "own"] {
        delete(&mut admin, name).unwrap();
    }
    assert_eq!(team.produce(ORDERS, &batch), Err(UnknownTopicOrPartition));
    assert_eq!(look_up(&mut team, "orders"), Err(UnknownTopicOrPartition));
    for name in ["own", "new"] {
        team.produce((name, 0), &batch).unwrap();
    }
    create(&mut admin, "orders", 4, &[]).unwrap();
    assert_eq!(team.produce(("orders", 3), &batch), Ok(0));
}
