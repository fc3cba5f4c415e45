//! Tests of persistent tails, resuming from a saved position, the `Stream` implementation, and certificate renewal.

use super::*;
use futures_core::Stream;
use std::assert_matches;
use std::collections::BTreeMap;
use std::pin::Pin;
use std::task::Poll;

const SHORT_TIMEOUT: Duration = Duration::from_millis(200);

fn client_with_short_timeout(cluster: &MockCluster, actors: &[&MockAgent]) -> Client {
    let subject = Subject::client(cluster.id, Role::Append, AgentName::new("ci").unwrap());
    let addrs = actors.iter().map(|actor| actor.addr.clone());
    Client::new(ConnectOptions::new(addrs, cluster.identity(&subject)).timeout(SHORT_TIMEOUT)).unwrap()
}

/// While there is no leader, a persistent tail keeps retrying beyond the client's timeout and reports the reason. It
/// resumes once the agent serves it again.
#[tokio::test]
async fn persistent_tail_retries_beyond_client_timeout() {
    let cluster = MockCluster::new();
    let all = log(&[2, 1]);
    let refusals = AtomicUsize::new(0);
    let actor = cluster.mock_agent("a", move |request| match request {
        // The backoff for five rejections adds up to several times the client's timeout.
        Request::Tail(_) if refusals.fetch_add(1, Ordering::Relaxed) < 5 => {
            Reaction::RespondAndFinish(vec![failed(Code::NoQuorum, Effect::None)])
        }
        Request::Tail(_) => Reaction::RespondAndFinish(vec![frame(&all), Response::End { next: 3 }]),
        _ => Reaction::Silence,
    });
    let mut tail = client_with_short_timeout(&cluster, &[&actor]).tail(TailFrom::default()).persistent();
    while tail.trouble().is_none() {
        // Repeatedly cancelling `next` must not lose records.
        assert!(tokio::time::timeout(SHORT_TIMEOUT / 20, tail.next()).await.is_err());
    }
    assert_matches!(tail.trouble(), Some(ClientError::Failed(why)) if why.code == Code::NoQuorum);
    assert_eq!(offsets(&mut tail).await, [Ok(0), Ok(1), Ok(2)]);
    assert_eq!(tail.trouble(), None);
}

/// The first agent never responds, so the second one serves the tail from the same offset.
#[tokio::test]
async fn persistent_tail_fails_over_from_unresponsive_agent() {
    let cluster = MockCluster::new();
    let all = log(&[1, 1]);
    let silent = cluster.mock_agent("a", |_| Reaction::Silence);
    let other = cluster.mock_agent("b", move |request| match request {
        Request::Tail(from) => {
            assert_eq!(from.start, Start::Offset(1));
            Reaction::RespondAndFinish(vec![frame(&all[1..]), Response::End { next: 2 }])
        }
        _ => Reaction::Silence,
    });
    let from = TailFrom { start: Start::Offset(1), ..TailFrom::default() };
    let mut tail = client_with_short_timeout(&cluster, &[&silent, &other]).tail(from).persistent();
    assert_eq!(offsets(&mut tail).await, [Ok(1)]);
}

/// The tail reports the corruption, and then reads intact copies of the entries from another agent.
#[tokio::test]
async fn persistent_tail_continues_after_corruption_error() {
    let cluster = MockCluster::new();
    let all = log(&[2, 2]);
    let mut bytes = all[1].bytes().to_vec();
    *bytes.last_mut().unwrap() ^= 1;
    let answers = vec![frame(&all[..1]), Response::Entries { committed: 4, entries: bytes.into() }];
    let damaged = cluster.mock_agent("a", move |request| match request {
        Request::Tail(_) => Reaction::RespondAndFinish(answers.clone()),
        _ => Reaction::Silence,
    });
    let rest = all[1..].to_vec();
    let healthy = cluster.mock_agent("b", move |request| match request {
        Request::Tail(_) => Reaction::RespondAndFinish(vec![frame(&rest), Response::End { next: 4 }]),
        _ => Reaction::Silence,
    });
    let mut tail = cluster.client([&damaged, &healthy]).tail(TailFrom::default()).persistent();
    let results = offsets(&mut tail).await;
    assert_eq!(results[..2], [Ok(0), Ok(1)]);
    assert_matches!(results[2], Err(ClientError::Corrupt { .. }), "{results:?}");
    assert_eq!(results[3..], [Ok(2), Ok(3)]);
}

/// After each record, a new tail that starts at `position` yields exactly the remaining records.
#[tokio::test]
async fn tail_resumes_from_saved_position_without_gaps_or_duplicates() {
    let cluster = MockCluster::new();
    let all = log(&[3, 1, 2]);
    let actor = cluster.mock_agent("a", move |request| match request {
        Request::Tail(from) => {
            let Start::Offset(start) = from.start else { panic!("{from:?}") };
            let rest: Vec<_> = all.iter().filter(|entry| entry.header().next_offset() > start).cloned().collect();
            Reaction::RespondAndFinish(vec![frame(&rest), Response::End { next: 6 }])
        }
        _ => Reaction::Silence,
    });
    let client = cluster.client([&actor]);
    let tail = |start| client.tail(TailFrom { start: Start::Offset(start), ..TailFrom::default() });
    for start in 0..=6 {
        let mut first = tail(start);
        assert_eq!(first.position(), Some(start));
        for expected in start..6 {
            assert_eq!(first.next().await.unwrap().unwrap().offset, expected);
            assert_eq!(first.position(), Some(expected + 1));
            let rest: Vec<_> = (expected + 1..6).map(Ok).collect();
            assert_eq!(offsets(&mut tail(expected + 1)).await, rest);
        }
        assert!(first.next().await.is_none());
        assert_eq!(first.position(), Some(start.max(6)));
    }
    let mut entries = client.entries(TailFrom { start: Start::Offset(1), ..TailFrom::default() });
    for next_offset in [3, 4, 6] {
        entries.next().await.unwrap().unwrap();
        assert_eq!(entries.position(), Some(next_offset));
    }
}

/// A read that `poll_next` started is continued by a later call to `next`.
#[tokio::test]
async fn tail_can_alternate_between_poll_next_and_next() {
    fn is_shared<T: Send + Sync + Unpin>(_: &T) {}
    let cluster = MockCluster::new();
    let all = log(&[2, 2]);
    let tails = Arc::new(AtomicUsize::new(0));
    let counted = tails.clone();
    let actor = cluster.mock_agent("a", move |request| match request {
        Request::Tail(_) => {
            counted.fetch_add(1, Ordering::Relaxed);
            Reaction::RespondAndFinish(vec![frame(&all), Response::End { next: 4 }])
        }
        _ => Reaction::Silence,
    });
    let mut tail = cluster.client([&actor]).tail(TailFrom::default());
    is_shared(&tail);
    // Poll once to start a read, and leave it pending.
    let begun = std::future::poll_fn(|context| Poll::Ready(Pin::new(&mut tail).poll_next(context).is_pending()));
    assert!(begun.await);
    assert_eq!((tail.is_ready(), tail.position()), (false, None));
    let mut all = vec![tail.next().await.unwrap().unwrap().offset];
    assert_eq!(tail.position(), Some(1));
    let rest = async {
        while let Some(item) = std::future::poll_fn(|context| Pin::new(&mut tail).poll_next(context)).await {
            all.push(item.unwrap().offset);
        }
    };
    tokio::time::timeout(TEST_TIMEOUT, rest).await.unwrap();
    assert_eq!(all, [0, 1, 2, 3]);
    assert_eq!(tails.load(Ordering::Relaxed), 1, "the wait that was begun went on");
}

/// A client with an expired certificate recovers, and presents the new certificate on its next request.
#[tokio::test]
async fn set_identity_replaces_expired_certificate() {
    let cluster = MockCluster::new();
    let actor = cluster.mock_agent("a", |request| match request {
        Request::Ask(RequestKind::Status) => Reaction::Respond(status(0, RECORD_BYTES_MAX_DEFAULT)),
        _ => Reaction::Silence,
    });
    let subject = |name: &str| Subject::client(cluster.id, Role::Append, AgentName::new(name).unwrap());
    let now = quorate_certs::Date::now();
    let over = Validity { not_before: now.plus_days(-2), not_after: now.plus_days(-1) };
    let expired = Identity::unchecked(&cluster.authority.issue(&subject("old"), over).unwrap()).unwrap();
    let client = Client::new(ConnectOptions::new([actor.addr.clone()], expired).timeout(TEST_TIMEOUT)).unwrap();
    assert_matches!(client.status().await, Err(ClientError::NotAuthorised { .. }));
    for name in ["renewed", "again"] {
        // Clones share the identity.
        client.clone().set_identity(cluster.identity(&subject(name))).unwrap();
        client.status().await.unwrap();
        assert_eq!(actor.last_client(), Some(subject(name)));
    }
}

/// A tail keeps its connection when the identity is replaced. Closing the client must close that connection too.
#[tokio::test]
async fn close_ends_tails_opened_with_previous_identity() {
    let cluster = MockCluster::new();
    let all = log(&[1]);
    let actor = cluster.mock_agent("a", move |request| match request {
        Request::Tail(_) => Reaction::Respond(frame(&all)),
        _ => Reaction::Silence,
    });
    let client = cluster.client([&actor]);
    let mut tail = client.tail(TailFrom { follow: true, ..TailFrom::default() });
    assert_eq!(tail.next().await.unwrap().unwrap().offset, 0);
    let renewed = Subject::client(cluster.id, Role::Append, AgentName::new("ci").unwrap());
    client.set_identity(cluster.identity(&renewed)).unwrap();
    client.close().await;
    let error = tokio::time::timeout(2 * TEST_TIMEOUT, tail.next()).await.unwrap().unwrap().unwrap_err();
    assert!(error.to_string().contains("the client is closed"), "{error}");
}

#[test]
fn errors_report_whether_retry_is_safe_and_useful() {
    let why = || String::from("w");
    let failed = |code, effect| ClientError::Failed(Failure { code, effect, what: why(), hint: why() });
    let table: BTreeMap<_, _> = [
        ("unreachable", (ClientError::Unreachable { why: why() }, true, true)),
        ("refused", (ClientError::NotAuthorised { why: why() }, true, false)),
        ("too long", (ClientError::Invalid { why: why() }, true, false)),
        ("no answer", (ClientError::Unknown { why: why() }, false, true)),
        ("late", (ClientError::TimedOut { why: why() }, true, true)),
        ("no quorum", (failed(Code::NoQuorum, Effect::NotApplied), true, true)),
        ("no quorum, sent", (failed(Code::NoQuorum, Effect::Unknown), false, true)),
        ("no room", (failed(Code::NoSpace, Effect::NotApplied), true, false)),
        ("a question", (failed(Code::Late, Effect::None), true, true)),
    ]
    .into();
    for (what, (error, safe, temporary)) in table {
        assert_eq!((error.is_safe_to_repeat(), error.is_temporary()), (safe, temporary), "{what}");
    }
}
