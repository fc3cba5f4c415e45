//! Tests of plain appends to an agent that cannot keep up.

use super::*;
use futures_util::FutureExt;
use futures_util::future::join_all;

/// Starts an agent that answers 50 appends a second, at offsets from `first` on, and dies at the append `dies_at`. Also
/// returns the number of appends that it has read.
fn slow_agent(cluster: &MockCluster, name: &str, first: u64, dies_at: usize) -> (MockAgent, Arc<AtomicUsize>) {
    let received = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&received);
    let agent = cluster.mock_agent(name, move |request| {
        let appends = match request {
            Request::Append(_) => 1,
            Request::OnTerms(_, options) => options.merged.unwrap(),
            _ => return Reaction::Silence,
        };
        let number = counter.fetch_add(appends as usize, Ordering::Relaxed);
        if (number..number + appends as usize).contains(&dies_at) {
            return Reaction::Die;
        }
        Reaction::RespondAfter(Duration::from_millis(20) * appends, acked(first + number as u64, appends.into()))
    });
    (agent, received)
}

/// Makes `count` appends, at 250 a second.
async fn overload(client: &Client, count: u64) -> Vec<Result<Appended, ClientError>> {
    client.session(Instant::now() + TEST_TIMEOUT).await.unwrap();
    let append = async |number: u64| {
        tokio::time::sleep(Duration::from_millis(4 * number)).await;
        // Appends that a busy machine starts together would share a request if they had the same deadline.
        let timeout = TEST_TIMEOUT + Duration::from_millis(2 * (number % 100));
        client.append_within(&[Record::of("x")], timeout).await
    };
    join_all((0..count).map(&append)).await
}

#[tokio::test]
async fn appends_beyond_the_rate_of_the_agent_are_refused_and_never_unknown() {
    let cluster = MockCluster::new();
    let (agent, received) = slow_agent(&cluster, "a", 0, usize::MAX);
    let results = overload(&cluster.client([&agent]), 1_000).await;

    let refusals: Vec<_> = results.iter().filter_map(|result| result.as_ref().err()).collect();
    for error in &refusals {
        assert_eq!(error.effect(), Effect::NotApplied, "{error}");
        assert!(error.is_temporary() && error.to_string().contains("cannot keep up"), "{error}");
    }
    assert!(!refusals.is_empty());
    assert_eq!(received.load(Ordering::Relaxed), results.len() - refusals.len());
}

#[tokio::test]
async fn held_appends_do_not_overload_the_next_agent() {
    const SECOND_FROM: u64 = 1_000_000;
    let cluster = MockCluster::new();
    let (first, _) = slow_agent(&cluster, "a", 0, 200);
    let (second, received) = slow_agent(&cluster, "b", SECOND_FROM, usize::MAX);
    let results = overload(&cluster.client([&first, &second]), 1_250).await;

    let acknowledged = results.iter().flatten().filter(|appended| appended.first >= SECOND_FROM).count();
    assert!(acknowledged > 0);
    assert_eq!(received.load(Ordering::Relaxed), acknowledged);
}

/// Stream combinators such as `buffered` stop polling their futures while the caller handles an item.
#[tokio::test]
async fn held_append_that_is_not_polled_does_not_block_others() {
    let cluster = MockCluster::new();
    let (agent, _) = slow_agent(&cluster, "a", 0, usize::MAX);
    let (client, records) = (cluster.client([&agent]), [Record::of("x")]);
    let mut unpolled = Box::pin(client.append(&records));
    let poll_once = async {
        tokio::time::sleep(Duration::from_millis(900)).await;
        assert!(unpolled.as_mut().now_or_never().is_none());
    };
    let (results, ()) = tokio::join!(overload(&client, 250), poll_once);
    assert!(results.last().unwrap().is_ok());
    client.append(&records).await.unwrap();
}
