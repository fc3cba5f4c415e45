//! Tests of a lock whose renewals fail.

use super::*;
use quorate_protocol::kv::locks::{LeaseState, LockError};

#[tokio::test]
async fn lost_lock_reports_the_refusal_of_its_renewal_and_not_a_later_timeout() {
    let cluster = MockCluster::new();
    let requests = AtomicUsize::new(0);
    let agent = cluster.mock_agent("full", move |_| match requests.fetch_add(1, Ordering::Relaxed) {
        0 => {
            let granted = Ok::<_, LockError>(LeaseState::Holding { token: 1 });
            Reaction::Respond(Response::Machine(quorate_protocol::codec::encode_named(&granted).into()))
        }
        1..4 => Reaction::Respond(failed(Code::NoSpace, Effect::NotApplied)),
        _ => Reaction::Silence,
    });
    let lock = cluster.client([&agent]).lock("l", Duration::from_secs(5)).await.unwrap();
    assert_eq!(lock.lost().await.what(), r#"the lock "l" is lost: it could not be renewed in time: no"#);
}

#[tokio::test]
async fn holder_that_is_no_longer_authorised_retries_only_a_few_times() {
    let cluster = MockCluster::new();
    let requests = Arc::new(AtomicUsize::new(0));
    let counted = requests.clone();
    let agent = cluster.mock_agent("refusing", move |_| match counted.fetch_add(1, Ordering::Relaxed) {
        0 => {
            let granted = Ok::<_, LockError>(LeaseState::Holding { token: 1 });
            Reaction::Respond(Response::Machine(quorate_protocol::codec::encode_named(&granted).into()))
        }
        _ => Reaction::Respond(failed(Code::NotAuthorised, Effect::NotApplied)),
    });
    let lock = cluster.client([&agent]).lock("l", Duration::from_secs(5)).await.unwrap();
    lock.lost().await;
    assert!(requests.load(Ordering::Relaxed) <= 12, "{requests:?}");
}

#[tokio::test]
async fn wait_that_ends_on_full_disks_reports_a_held_lock() {
    let cluster = MockCluster::new();
    let requests = AtomicUsize::new(0);
    let agent = cluster.mock_agent("full", move |_| match requests.fetch_add(1, Ordering::Relaxed) {
        0 => {
            let queued = Ok::<_, LockError>(LeaseState::Waiting);
            Reaction::Respond(Response::Machine(quorate_protocol::codec::encode_named(&queued).into()))
        }
        _ => Reaction::Respond(failed(Code::NoSpace, Effect::NotApplied)),
    });
    let builder = cluster.client([&agent]).kv("default").lock_builder("l", TEST_TIMEOUT);
    assert!(builder.acquire_within(Duration::from_millis(100)).await.unwrap().is_none());
}
