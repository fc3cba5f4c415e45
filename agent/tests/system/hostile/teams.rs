//! Tests a team's member that sends requests which the client library would never send.

use crate::harness::cluster::Cluster;
use crate::harness::team_member::{Member, bind, record};
use quorate_protocol::api::{Append, Code, ReadLevel, RequestKind, Start, TailFrom};
use quorate_protocol::append_options::{AppendOptions, Expect, Idempotency};
use quorate_protocol::consumers::{Commit, ConsumerRequest};
use quorate_protocol::record::encode_batch;
use quorate_protocol::wire::rpc::{Request, Response};
use serde_json::{Value, json};
use std::assert_matches;

const SECRET: &str = "secret-of-blue";

fn append_to(streams: &[&str]) -> Append {
    let records: Vec<_> = streams.iter().map(|stream| record(stream, "forged")).collect();
    Append {
        timeout_ms: 60_000,
        hops: 1,
        on_behalf_of: "blue/app".into(),
        batch: encode_batch(records.iter()).unwrap(),
    }
}

/// Builds a request whose types are private.
fn private_request(request: &Value) -> Request {
    Request::Ask(serde_json::from_value(request.clone()).unwrap())
}

#[test]
fn member_of_a_team_cannot_reach_the_data_of_another() {
    let cluster = Cluster::of(1);
    let (red, blue) = (Member::new(&cluster, "red/app"), Member::new(&cluster, "blue/app").client("n1"));
    let (consumer, kv) = cluster.block_on(async {
        blue.append_once("id", &[record("blue/a", SECRET)]).await.unwrap();
        let kv = blue.kv("default");
        assert!(kv.txn().put("blue/k", SECRET).get("blue/k").commit().await.unwrap().succeeded);
        (blue.consumer("blue/c").stream("blue/a").begin(Start::First).open().await.unwrap(), kv)
    });

    let tail = |stream: &str| TailFrom { stream: Some(stream.into()), ..TailFrom::default() };
    let records = |stream| Request::Records(tail(stream), Box::default());
    let commit = Commit { consumer: "blue/c".into(), token: consumer.token(), position: 1, number: 0 };
    let with_options = |options| Request::OnTerms(append_to(&["red/a"]), Box::new(options));
    let with_condition = |expect| with_options(AppendOptions::new(None, vec![expect]));
    let consume = |ask| Request::Ask(RequestKind::Consume { ask, timeout_ms: 60_000 });
    let machine = |id: u16| {
        let request = json!({"machine": id, "is_query": true, "body": [0xc0]});
        private_request(&json!({"Machine": {"request": request, "timeout_ms": 60_000}}))
    };
    let mut uncounted = append_to(&["red/a", "blue/a"]);
    let mut batch = uncounted.batch.to_vec();
    batch[4] = 1;
    uncounted.batch = batch.into();
    let (refused, invalid) = (Code::NotAuthorised, Code::Invalid);
    let rows = [
        ("whole entries of its own stream", Request::Tail(tail("red/a")), refused),
        ("whole entries with progress", Request::TailWithProgress(tail("red/a")), refused),
        (
            "a tail that claims to be proxied",
            Request::Records(TailFrom { hops: 1, ..tail("blue/a") }, Box::default()),
            refused,
        ),
        ("the results of transactions", records("$txn/default"), refused),
        ("a name that only resembles its own", records("red"), refused),
        ("the saved state", Request::Ask(RequestKind::SavedState), refused),
        ("a foreign record after its own", Request::Append(append_to(&["red/a", "blue/a"])), refused),
        ("a foreign record that the batch does not count", Request::Append(uncounted), invalid),
        ("a record of the key-value store", Request::Append(append_to(&["$kv/default"])), refused),
        ("a user event", Request::Append(append_to(&["quorate/events"])), refused),
        (
            "a condition that reveals a count",
            with_condition(Expect::NextIn { stream: "blue/a".into(), number: 9 }),
            refused,
        ),
        (
            "a condition that reveals a change of a key",
            with_condition(Expect::Untouched { stream: "$kv/default".into(), key: "blue/k".into(), since: 0 }),
            refused,
        ),
        (
            "a commit with the true token",
            consume(ConsumerRequest::Commit { commit: commit.clone(), releases: true }),
            refused,
        ),
        ("that commit inside an append", with_options(AppendOptions::default().with_commit(commit)), refused),
        ("an unknown state machine", machine(999), refused),
        ("a query that cannot be decoded", machine(1), invalid),
        ("a stream relayed for an admin", bind(1, [1; 16], &json!({"name": "root", "role": "admin"})), refused),
    ];
    for (what, request, code) in rows {
        assert_eq!(red.open("n1").refusal(&request), Some(code), "{what}");
    }

    // The name in an append is ignored, so the id does not find the other team's offsets.
    let once = Idempotency::Id { id: "id".into(), is_brief: false };
    let response = red.open("n1").request(&with_options(AppendOptions::new(Some(once), Vec::new())));
    assert_matches!(response, Response::Appended(appended) if !appended.deduped);

    // Any reader of a key sees the session of its writer. A write in that session must neither return its stored results
    // nor replace its next write.
    let from = TailFrom { read: ReadLevel::Linear, ..tail("$txn/default") };
    let result = cluster.block_on(cluster.client("n1").tail(from).next()).unwrap().unwrap().stored.record;
    let (_, write) = result.headers.iter().find(|(name, _)| name == "write").unwrap();
    let numbers: Vec<u64> = write.split('.').map(|number| number.parse().unwrap()).collect();
    for seq in [numbers[1], numbers[1] + 1] {
        let txn = json!({"compares": [], "operations": [{"Delete": "red/k"}], "returns_values": true});
        let write = json!({
            "session": numbers[0], "seq": seq, "awaited": 0, "sent_after": 0, "is_retry": true, "id": null,
            "mutation": {"Txn": txn},
        });
        let request = json!({"store": "default", "response_bytes_max": 65_536, "action": {"Write": write}});
        let request = private_request(&json!({"Keys": {"request": request, "timeout_ms": 60_000}}));
        let Response::Machine(outcome) = red.open("n1").request(&request) else { panic!("the write failed") };
        assert!(!String::from_utf8_lossy(&outcome).contains(SECRET));
    }
    cluster.block_on(kv.put("blue/k", "next")).unwrap();
    assert_eq!(cluster.block_on(kv.get("blue/k")).unwrap().unwrap().value, "next");
    assert_eq!(cluster.block_on(blue.stream_info("blue/a")).unwrap().unwrap().records, 1);
    assert_eq!(cluster.block_on(blue.consumer_info("blue/c")).unwrap().unwrap().position, 0);
    cluster.block_on(consumer.close()).unwrap();
}
