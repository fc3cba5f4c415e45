//! Tests what is stored with a group's offsets, and their deletion on request or after `group_expiry`.

use super::admin::{create, delete_offset};
use super::connection::{Connection, outcome};
use super::fixture::{KAFKA, cluster_of, dev_agent, log_in, token};
use super::requests::{self, Member, Partition, commit_outcome, retry, text};
use crate::harness::cluster::wait_until;
use kafka_protocol::ResponseError::{GroupIdNotFound, GroupSubscribedToTopic, OffsetMetadataTooLarge};

const PARTITIONS: [Partition; 2] = [("stream", 0), ("sharded", 1)];

#[test]
fn metadata_and_leader_epoch_are_stored_until_the_next_commit() {
    let mut cluster = cluster_of(1);
    let [admin, writer, reader] = [("root", "admin"), ("red/app", "append"), ("red/tool", "read")]
        .map(|(name, role)| token(&cluster, name, role));
    create(&mut log_in(&cluster, "n1", &admin), "sharded", 2, &[]).unwrap();
    let mut kafka = log_in(&cluster, "n1", &writer);
    let mut large = Member::outsider("workers").commit(PARTITIONS[0], 4);
    large.topics[0].partitions[0].committed_metadata = Some(text(&"x".repeat(4097)));
    assert_eq!(retry("the commit is answered", || commit_outcome(&kafka.call(&large))), Ok(()));
    cluster.wait_log("n1", &["lose their metadata"]);
    cluster.run_via("n1", &["kafka", "config", "--set", "topics=own"]).ok();
    for partition in PARTITIONS {
        for (metadata, expected) in [("a\0b", Ok(())), (&"x".repeat(4097), Err(OffsetMetadataTooLarge))] {
            let mut request = Member::outsider("workers").commit(partition, 5);
            request.topics[0].partitions[0].committed_metadata = Some(text(metadata));
            request.topics[0].partitions[0].committed_leader_epoch = 2;
            assert_eq!(retry("the commit is answered", || commit_outcome(&kafka.call(&request))), expected);
        }
    }
    cluster.stop("n1");
    cluster.restart("n1", &KAFKA);
    let stored = |kafka: &mut Connection, partition| {
        retry("the offset is read", || {
            let found = kafka.call(&requests::offset_fetch("workers", partition)).topics.remove(0).partitions.remove(0);
            outcome(found.error_code).map(|()| (found.committed_offset, found.committed_leader_epoch, found.metadata))
        })
    };
    let [mut writer, mut reader] = [writer, reader].map(|token| log_in(&cluster, "n1", &token));
    for partition in PARTITIONS {
        for kafka in [&mut reader, &mut writer] {
            assert_eq!(stored(kafka, partition), Ok((5, 2, Some(text("a\0b")))));
        }
        writer.commit(&Member::outsider("workers"), partition, 6).unwrap();
        assert_eq!(stored(&mut reader, partition), Ok((6, -1, Some(text("")))));
    }
}

#[test]
fn offset_is_deleted_unless_a_member_reads_its_topic() {
    let (_cluster, mut kafka) = dev_agent();
    create(&mut kafka, "sharded", 2, &[]).unwrap();
    assert_eq!(delete_offset(&mut kafka, "workers", PARTITIONS[0]), Err(GroupIdNotFound));
    for partition in [PARTITIONS[0], PARTITIONS[1], ("read", 0)] {
        kafka.commit(&Member::outsider("workers"), partition, 1).unwrap();
    }
    let member = Member::joined("workers", &kafka.call_at(3, &requests::join("workers", "\0\0\0\0\0\x01\0\x04read")));
    assert!(member.id.starts_with("test-"), "the id begins with the client id: {member:?}");
    assert_eq!(PARTITIONS.map(|partition| delete_offset(&mut kafka, "workers", partition)), [Ok(()); 2]);
    assert_eq!(delete_offset(&mut kafka, "workers", ("read", 0)), Err(GroupSubscribedToTopic));
    assert_eq!(kafka.all_committed("workers"), [("read".into(), 0, 1)]);
}

#[test]
fn idle_group_expires_but_neither_one_with_a_member_nor_a_native_consumer() {
    let (cluster, mut kafka) = dev_agent();
    create(&mut kafka, "sharded", 2, &[]).unwrap();
    let client = cluster.client("n1");
    cluster.run(&["append", "value"]).ok();
    kafka.commit(&Member::outsider("migrated"), ("default", 0), 0).unwrap();
    let native = ["native:default", "migrated:default"];
    for name in native {
        cluster.run(&["consume", name, "--stream", "default", "-o", "0", "-n", "1"]).ok();
    }
    assert_eq!(delete_offset(&mut kafka, "native", ("default", 0)), Ok(()));
    let member = kafka.join_alone("running");
    for sender in [member, Member::outsider("idle")] {
        assert_eq!(PARTITIONS.map(|partition| kafka.commit(&sender, partition, 1)), [Ok(()); 2]);
    }
    cluster.run(&["kafka", "config", "--set", "group_expiry=1s"]).ok();
    cluster.wait_log("n1", &["deleted the Kafka offset", "in sharded"]);
    wait_until("the idle group has no offsets", || kafka.all_committed("idle").is_empty().then_some(()));
    assert_eq!(kafka.all_committed("running").len(), 2);
    assert_eq!(native.map(|name| cluster.block_on(client.consumer_info(name)).unwrap().is_some()), [true; 2]);
}
