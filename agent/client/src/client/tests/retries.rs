//! Tests of the retry loop with every kind of request: what its errors say about a write, and which agent it uses.

use super::*;
use quorate_protocol::access::{Owner, OwnerRole};
use quorate_protocol::topics::TopicOptions;
use std::pin::Pin;

type Call = fn(Client) -> Pin<Box<dyn Future<Output = Option<ClientError>> + Send>>;

macro_rules! calls {
    ($client:ident: $($call:expr),* $(,)?) => {
        [$((stringify!($call), (|$client: Client| Box::pin(async move { $call.await.err() })) as Call)),*]
    };
}

fn writes() -> impl Iterator<Item = (&'static str, Call)> {
    calls![client:
        client.append(&[Record::of("x")]),
        client.append_once("id", &[Record::of("x")]),
        client.producer("p"),
        client.keep(RetentionRequest::Trim { before: 1 }),
        client.consumer("c").take_over(),
        client.drop_consumer("c"),
        client.unpin("p"),
        client.try_lock("l", Duration::from_mins(1)),
        client.create_topic("t", TopicOptions::new(1)),
        client.create_api_token(Owner::new("app", OwnerRole::Read), Duration::from_mins(1)),
        client.operate("n", Verb::Drain),
        client.operate("n", Verb::Remove { replace_with: None }),
        client.forget("n"),
        client.transfer(None),
        client.autopilot_config(vec![("upgrade".into(), "off".into())]),
    ]
    .into_iter()
}

#[tokio::test]
async fn refusal_of_a_retry_does_not_hide_an_attempt_that_may_have_been_applied() {
    let (cluster, mut results) = (MockCluster::new(), tokio::task::JoinSet::new());
    for (name, write) in writes() {
        for code in [Code::NoQuorum, Code::NotAuthorised, Code::NoSpace] {
            let count = AtomicUsize::new(0);
            let agent = cluster.mock_agent("a", move |_| match count.fetch_add(1, Ordering::Relaxed) {
                0 => Reaction::Respond(failed(Code::NoQuorum, Effect::Unknown)),
                _ => Reaction::Respond(failed(code, Effect::NotApplied)),
            });
            let client = cluster.client([&agent]);
            client.shared.session(Instant::now() + TEST_TIMEOUT).await.unwrap();
            let write = write(Client { timeout: Duration::from_secs(2), ..client });
            results.spawn(async move { (name, code, write.await) });
        }
    }
    let mut results = results.join_all().await;
    results.retain(|(_, _, error)| error.as_ref().is_none_or(ClientError::is_safe_to_repeat));
    assert!(results.is_empty(), "{results:#?}");
}

#[tokio::test]
async fn request_leaves_an_agent_that_has_no_leader() {
    let reads = calls![client:
        client.barrier(),
        client.kv("default").get("k"),
        client.consumers(),
        client.pins(),
        client.keep(RetentionRequest::Show),
        client.access_list(),
        client.autopilot_state(),
    ];
    let (cluster, mut results) = (MockCluster::new(), tokio::task::JoinSet::new());
    for (name, request) in writes().chain(reads) {
        for is_pinned in [false, true] {
            let leaderless = cluster.mock_agent("a", |_| Reaction::Respond(failed(Code::NoQuorum, Effect::NotApplied)));
            // This refusal ends every request, and shows who has answered.
            let other = cluster.mock_agent("b", |_| Reaction::Respond(failed(Code::Corrupt, Effect::NotApplied)));
            let subject = Subject::client(cluster.id, Role::Admin, AgentName::new("ci").unwrap());
            let options = ConnectOptions::new([leaderless.addr], cluster.identity(&subject)).timeout(3 * TEST_TIMEOUT);
            let client = Client::connect(ConnectOptions { pinned: is_pinned, ..options }).await.unwrap();
            client.shared.addrs().push(other.addr);
            results.spawn(async move { (name, is_pinned, request(client).await) });
        }
    }
    let mut results = results.join_all().await;
    results.retain(|(_, _, error)| !matches!(error, Some(ClientError::Failed(Failure { code: Code::Corrupt, .. }))));
    assert!(results.is_empty(), "{results:#?}");
}

#[tokio::test]
async fn append_with_a_generated_key_is_never_reported_as_a_duplicate() {
    let cluster = MockCluster::new();
    let duplicate = Appended { first: 5, last: 5, term: 1, time: 1, lamport: 1, deduped: true };
    let agent = cluster.mock_agent("a", move |_| Reaction::Respond(Response::Appended(duplicate)));
    let (client, records) = (cluster.client([&agent]), [Record::of("x")]);
    assert!(!client.append_deduplicated(&records, TEST_TIMEOUT).await.unwrap().deduped);
    assert!(client.append_once("id", &records).await.unwrap().deduped);
}
