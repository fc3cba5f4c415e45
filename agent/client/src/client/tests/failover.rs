//! Tests of reader failover from agents that are reachable but have no leader.

use super::*;

fn status_with_leader() -> Response {
    let Response::Answer(ResponseKind::Status(status)) = status(1, RECORD_BYTES_MAX_DEFAULT) else { unreachable!() };
    Response::Answer(ResponseKind::Status(Box::new(Status { leader: Some("b".into()), ..*status })))
}

/// Starts a mock agent that has one record. The agent responds to read barriers, which shows that it is up to date,
/// only after `is_current` is set.
fn other_agent(cluster: &MockCluster, is_current: Arc<AtomicBool>) -> MockAgent {
    let all = log(&[1]);
    cluster.mock_agent("b", move |request| match (request, is_current.load(Ordering::Relaxed)) {
        (Request::Ask(RequestKind::Status), true) => Reaction::Respond(status_with_leader()),
        (Request::Ask(RequestKind::Status), false) => Reaction::Respond(status(0, RECORD_BYTES_MAX_DEFAULT)),
        (Request::Ask(RequestKind::Barrier), true) => {
            Reaction::Respond(Response::Answer(ResponseKind::Readable { next: 1 }))
        }
        (Request::Tail(_), true) => Reaction::RespondAndFinish(vec![frame(&all), Response::End { next: 1 }]),
        (Request::Tail(_), false) => Reaction::RespondAndFinish(vec![failed(Code::Invalid, Effect::None)]),
        _ => Reaction::Silence,
    })
}

fn client_with_long_timeout(cluster: &MockCluster, actors: [&MockAgent; 2]) -> Client {
    let subject = Subject::client(cluster.id, Role::Read, AgentName::new("r").unwrap());
    let options = ConnectOptions::new(actors.map(|actor| actor.addr.clone()), cluster.identity(&subject));
    Client::new(options.timeout(6 * TEST_TIMEOUT)).unwrap()
}

/// Connects the client to its first address. The client normally tries its addresses concurrently, so on a loaded
/// machine the handshake with the second address could finish first.
async fn connect_to_first(client: &Client) {
    let addr = client.shared.addrs()[0].clone();
    let (addr, connection) =
        connect::connect_any(&client.shared.dialler(), &[addr], Instant::now() + TEST_TIMEOUT).await.unwrap();
    client.shared.adopt(&addr, Session::start(connection).await.unwrap()).await;
}

#[tokio::test(start_paused = true)]
async fn readers_switch_from_partitioned_agent_only_if_another_is_up_to_date() {
    let cluster = MockCluster::new();
    let is_current = Arc::new(AtomicBool::new(false));
    let (partitioned, other) =
        (cluster.mock_agent("a", |_| Reaction::Silence), other_agent(&cluster, is_current.clone()));
    let client = client_with_long_timeout(&cluster, [&partitioned, &other]);
    connect_to_first(&client).await;
    let mut tail = client.tail(TailFrom { follow: true, ..TailFrom::default() });
    let read = async {
        while tail.trouble().is_none() {
            assert!(tokio::time::timeout(Duration::from_millis(20), tail.next()).await.is_err());
        }
        is_current.store(true, Ordering::Relaxed);
        tail.next().await.unwrap().map(|item| item.offset)
    };
    let both = tokio::time::timeout(6 * TEST_TIMEOUT, async { tokio::join!(read, client.barrier()) });
    assert_eq!(both.await.unwrap(), (Ok(0), Ok(1)));
    assert_eq!(tail.trouble(), None);
}

/// A deposed leader keeps a proposed append until its deadline.
#[tokio::test]
async fn idempotent_append_leaves_an_agent_that_holds_it_without_a_leader() {
    let cluster = MockCluster::new();
    let deposed = cluster.mock_agent("a", |request| match request {
        Request::Ask(RequestKind::Status) => Reaction::Respond(status(0, RECORD_BYTES_MAX_DEFAULT)),
        _ => Reaction::Silence,
    });
    let other = cluster.mock_agent("b", |request| {
        Reaction::Respond(match request {
            Request::Ask(RequestKind::Status) => status_with_leader(),
            Request::Ask(RequestKind::Barrier) => Response::Answer(ResponseKind::Readable { next: 1 }),
            _ => acked(1, 1),
        })
    });
    let client = client_with_long_timeout(&cluster, [&deposed, &other]);
    connect_to_first(&client).await;
    assert_eq!(client.append_once("id", &[Record::of("x")]).await.map(|appended| appended.first), Ok(1));
}

#[tokio::test]
async fn tail_fails_over_from_agent_that_never_had_leader() {
    let cluster = MockCluster::new();
    let leaderless =
        cluster.mock_agent("a", |_| Reaction::RespondAndFinish(vec![failed(Code::NoQuorum, Effect::None)]));
    let client = client_with_long_timeout(&cluster, [&leaderless, &other_agent(&cluster, Arc::new(true.into()))]);
    connect_to_first(&client).await;
    assert_eq!(offsets(&mut client.tail(TailFrom::default())).await, [Ok(0)]);
}

#[tokio::test]
async fn long_attempt_of_a_renewal_leaves_an_agent_without_a_leader() {
    let cluster = MockCluster::new();
    let cut_off = cluster.mock_agent("a", |request| match request {
        Request::Ask(RequestKind::Status) => Reaction::Respond(status(0, RECORD_BYTES_MAX_DEFAULT)),
        _ => Reaction::Silence,
    });
    let other = other_agent(&cluster, Arc::new(AtomicBool::new(true)));
    let client = client_with_long_timeout(&cluster, [&cut_off, &other]);
    connect_to_first(&client).await;
    let mut rules = crate::client::retries::Retries::idempotent(Instant::now());
    rules.resume(client.timeout, client.timeout);
    client.limit_to_one_agent(&mut rules).await.unwrap();
    assert!(client.request(rules, |_| RequestKind::Barrier).await.is_ok());
}
