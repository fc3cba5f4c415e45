//! Tests of plain appends to an agent that cannot keep up.

use super::*;
use futures_util::future::join_all;

/// The mock agent answers at most 50 requests a second, and the client makes 250.
#[tokio::test]
async fn appends_beyond_the_rate_of_the_agent_are_refused_and_never_unknown() {
    let cluster = MockCluster::new();
    let received = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&received);
    let agent = cluster.mock_agent("a", move |request| {
        let Request::Append(_) = request else { return Reaction::Silence };
        let offset = counter.fetch_add(1, Ordering::Relaxed) as u64;
        Reaction::RespondAfter(Duration::from_millis(20), acked(offset, 1))
    });
    let client = cluster.client([&agent]);
    client.session(Instant::now() + TEST_TIMEOUT).await.unwrap();

    let append = async |number: u64| {
        tokio::time::sleep(Duration::from_millis(4 * number)).await;
        client.append(&[Record::of("x")]).await
    };
    let results = join_all((0..1_000).map(&append)).await;

    let refusals: Vec<_> = results.iter().filter_map(|result| result.as_ref().err()).collect();
    for error in &refusals {
        assert_eq!(error.effect(), Effect::NotApplied, "{error}");
        assert!(error.is_temporary() && error.to_string().contains("cannot keep up"), "{error}");
    }
    assert!(!refusals.is_empty());
    assert_eq!(received.load(Ordering::Relaxed), results.len() - refusals.len());
}
