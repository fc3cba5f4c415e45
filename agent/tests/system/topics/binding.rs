//! Tests of streams that are bound to a shard: at a holder, and relayed by an agent without a replica.

use crate::harness::cluster::{Cluster, WAIT_TIMEOUT, wait_until};
use crate::topics::bound_stream::{BoundStream, Connection, append_of};
use crate::topics::fixture::{append, cluster_of, create_topic, shard_client, shard_folders, values, wait_for_level};
use quorate::config::Config;
use quorate::record::Record;
use quorate::server::Agent;
use quorate::topics::TopicOptions;
use quorate_certs::Role;
use quorate_protocol::api::{Appended, Code, RequestKind, Start, TailFrom};
use quorate_protocol::append_options::{AppendOptions, Idempotency};
use quorate_protocol::wire::rpc::{Request, Response};
use serde_json::{Value, json};
use std::assert_matches;

#[track_caller]
fn append_once(stream: &mut BoundStream<'_>, id: &str) -> Result<Appended, Code> {
    let once = Some(Idempotency::Id { id: id.into(), is_brief: false });
    let options = AppendOptions { once, ..AppendOptions::default() };
    match stream.request(&Request::OnTerms(append_of("value"), Box::new(options))) {
        Response::Appended(appended) => Ok(appended),
        Response::Failed(failure) => Err(failure.code),
        other => panic!("unexpected response: {other:?}"),
    }
}

/// Starts to follow the shard, and waits for its first records.
#[track_caller]
fn follow(mut stream: BoundStream<'_>) -> BoundStream<'_> {
    let response =
        stream.request(&Request::Tail(TailFrom { start: Start::First, follow: true, ..TailFrom::default() }));
    assert_matches!(response, Response::Entries { .. });
    stream
}

/// Such appends share requests, which the relay passes on.
#[test]
fn concurrent_plain_appends_through_a_relay_get_their_own_offsets() {
    let mut cluster = cluster_of(1);
    let seed = cluster.addr("n1").to_string();
    cluster.start("n2", &["--join", &seed, "--shard-replicas-max", "0"]);
    cluster.wait_group(1, 1);
    let shard = create_topic(&cluster, "orders", 1).shards[0].shard;
    let pinned = cluster.pinned_with_timeout("n2", WAIT_TIMEOUT);
    let relayed = wait_until("the shard is found", || cluster.block_on(pinned.shard(shard)).ok());
    append(&cluster, &relayed, "first");

    let append_one = async |n: usize| relayed.append(&[Record::of(n.to_string())]).await.unwrap().first;
    let offsets = cluster.block_on(futures_util::future::join_all((0..200).map(&append_one)));
    let stored = values(&cluster, &relayed);
    assert_eq!(stored.len(), 1 + offsets.len());
    for (n, offset) in offsets.into_iter().enumerate() {
        assert_eq!(stored[offset as usize], n.to_string());
    }
}

#[test]
fn agent_without_a_replica_relays_streams_in_the_name_of_their_clients() {
    let mut cluster = cluster_of(1);
    let seed = cluster.addr("n1").to_string();
    cluster.start("n2", &["--join", &seed, "--shard-replicas-max", "0"]);
    cluster.wait_group(1, 1);
    let shard = create_topic(&cluster, "orders", 1).shards.remove(0);
    let other = create_topic(&cluster, "other", 1).shards.remove(0);
    assert!(shard_folders(&cluster, "n2").is_empty());

    // Each client name has its own idempotency keys, so deduplication shows to whom an append was attributed.
    let relayed = |name, role| Connection::new(&cluster, "n2", name, role).relayed(&shard);
    let first = append_once(&mut relayed("alice", Role::Append), "id").unwrap();
    let direct = append_once(&mut Connection::new(&cluster, "n1", "alice", Role::Append).local(&shard), "id").unwrap();
    assert_eq!((first.deduped, direct.deduped, direct.first), (false, true, first.first));
    assert!(!append_once(&mut relayed("bob", Role::Append), "id").unwrap().deduped);

    let mut reader = relayed("carol", Role::Read);
    assert_eq!(append_once(&mut reader, "id"), Err(Code::NotAuthorised));
    let status = reader.status().unwrap();
    assert_eq!((&*status.name, status.log_id, status.next), ("n1", Some(hex::encode(shard.log_id)), 2));
    let segments = std::fs::read_dir(shard_folders(&cluster, "n1")[&shard.shard].join("log")).unwrap().flatten();
    let segments = segments.filter(|file| file.path().extension().is_some_and(|extension| extension == "wal"));
    assert_eq!(status.bytes, segments.map(|file| file.metadata().unwrap().len()).sum::<u64>());

    for agent in ["n1", "n2"] {
        let admin = Connection::admin(&cluster, agent);
        let refusal = |number, log_id, client: Value| admin.try_bind(number, log_id, &client).err().unwrap().code;
        assert_eq!(refusal(shard.shard, shard.log_id, json!({"name": "alice", "role": "read"})), Code::NotAuthorised);
        assert_eq!(refusal(shard.shard, [7; 16], Value::Null), Code::NotFound);
        assert_eq!(refusal(0, shard.log_id, Value::Null), Code::Invalid);
    }
    let (n1, n2) = (Connection::admin(&cluster, "n1"), Connection::admin(&cluster, "n2"));
    assert_eq!(n2.try_bind(99, [7; 16], &Value::Null).err().unwrap().code, Code::Unavailable);

    // More streams than the holder allows on one connection, so the relay must end those that the client has dropped.
    (0..100).for_each(|_| drop(follow(n2.relayed(&shard))));

    // Streams that were dropped with a pending request do not count either. If they did, the first wait would time out.
    for (connection, is_relayed, next) in [(&n1, false, 3), (&n2, true, 4)] {
        let waiting = || {
            let mut stream = if is_relayed { connection.relayed(&shard) } else { connection.local(&shard) };
            stream.send(&Request::Ask(RequestKind::Await { next }));
            stream.status().unwrap();
            stream
        };
        let mut first = waiting();
        (0..70).for_each(|_| drop(waiting()));
        append_once(&mut n1.local(&shard), &format!("id-{next}")).unwrap();
        assert_matches!(first.recv(), Some(Response::Answer(_)));
    }

    let streams = [follow(n1.local(&shard)), follow(n2.relayed(&shard)), n1.local(&shard), reader];
    cluster.block_on(cluster.client("n1").delete_topic("orders")).unwrap();
    for mut stream in streams {
        assert_eq!(stream.final_failure().unwrap().code, Code::NotFound);
    }

    append(&cluster, &shard_client(&cluster, "n2", other.shard), "value");
    let mut tail = follow(n2.relayed(&other));
    cluster.signal("n1", "KILL");
    assert_eq!(tail.final_failure(), None, "the stream ends when the holder dies");
    assert_eq!(n2.try_bind(other.shard, other.log_id, &Value::Null).err().unwrap().code, Code::Unavailable);
}

/// The requests to one shard never complete, and exceed both the client's limit and its connection's window.
#[test]
fn blocked_shard_does_not_block_other_streams_of_the_connection() {
    let cluster = cluster_of(1);
    let topic = create_topic(&cluster, "orders", 2);
    let connection = Connection::admin(&cluster, "n1");
    let mut blocked = connection.local(&topic.shards[0]);
    let wait = Request::Ask(RequestKind::Await { next: u64::MAX });
    cluster.block_on(async {
        for id in 0..17_000 {
            blocked.stream.send(wait.encode(id)).await.unwrap();
        }
    });
    let refusal = blocked.recv();
    assert_matches!(&refusal, Some(Response::Failed(failure)) if failure.code == Code::Busy);
    let large = Request::Append(append_of(vec![7; 1 << 20]));
    (0..5).for_each(|_| blocked.send(&large));
    assert_matches!(connection.local(&topic.shards[1]).request(&large), Response::Appended(_));
}

#[test]
fn client_of_an_embedded_agent_uses_topics() {
    let mut cluster = Cluster::new();
    cluster.start("n1", &["--bootstrap"]);
    let config = Config {
        data: Some(cluster.data("n2")),
        certs: Some(cluster.certs("n2")),
        bind: "127.0.0.1:0".parse().unwrap(),
        join: vec![cluster.addr("n1").to_string()],
        shard_replicas_max: 0,
        ..Config::default()
    };
    let agent = Agent::from_config(&config).unwrap();
    cluster.wait_group(1, 1);
    wait_for_level(&cluster);
    let client = cluster.block_on(async { agent.client() }).unwrap();
    cluster.block_on(client.create_topic("orders", TopicOptions::new(2))).unwrap();
    let topic = wait_until("the topic is found", || cluster.block_on(client.topic("orders")).ok());
    cluster.block_on(topic.of_key("alice").append(&[Record { key: "alice".into(), ..Record::of("value") }])).unwrap();
    assert_eq!(values(&cluster, topic.of_key("alice")), ["value"]);
    assert!(shard_folders(&cluster, "n2").is_empty());
}
