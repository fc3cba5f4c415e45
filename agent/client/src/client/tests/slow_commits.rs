//! Tests of leases whose commits take longer than the first attempt of a request.

use super::*;
use quorate_protocol::api::ConsumerRequest;
use quorate_protocol::codec;
use quorate_protocol::consumers::ConsumerInfo;
use quorate_protocol::kv::locks::{LeaseState, LockAction, LockCommand, LockError};
use tokio::sync::mpsc;

/// Returns a client whose agent grants every lock after `delay`, and each command with its timeout in milliseconds.
fn granting_after(delay: Duration) -> (Client, mpsc::UnboundedReceiver<(LockAction, u32)>) {
    let cluster = MockCluster::new();
    let (sender, commands) = mpsc::unbounded_channel();
    let agent = cluster.mock_agent("slow", move |request| {
        let Request::Ask(RequestKind::Machine { request, timeout_ms }) = request else { return Reaction::Silence };
        let _ = sender.send((codec::decode::<LockCommand>(&request.body, "command").unwrap().action, timeout_ms));
        if Duration::from_millis(timeout_ms.into()) < delay {
            return Reaction::Silence;
        }
        let granted = Ok::<_, LockError>(LeaseState::Holding { token: 1 });
        Reaction::RespondAfter(delay, Response::Machine(codec::encode_named(&granted).into()))
    });
    (cluster.client([&agent]), commands)
}

#[tokio::test]
async fn renewal_of_a_lock_allows_for_the_time_of_the_last_commit() {
    let (client, mut commands) = granting_after(Duration::from_secs(2));
    tokio::spawn(async move { client.lock("l", Duration::from_mins(1)).await });
    loop {
        if let (LockAction::RenewHeld { .. }, timeout_ms) = commands.recv().await.unwrap() {
            break assert!(timeout_ms > 4_000, "{timeout_ms}");
        }
    }
}

#[tokio::test]
async fn time_to_live_grows_with_slow_commits_if_the_holder_allows_it() {
    let ((client, _), ttl) = (granting_after(Duration::from_millis(600)), Duration::from_secs(1));
    let lock = client.kv("default").lock_builder("l", ttl).ttl_max(60 * ttl).acquire().await.unwrap();
    assert!(lock.remaining() > ttl);
}

#[tokio::test]
async fn time_to_live_that_is_too_short_for_the_commits_is_named_as_the_cause() {
    let (client, _) = granting_after(Duration::from_millis(410));
    let error = client.with_timeout(TEST_TIMEOUT / 2).lock("l", Duration::from_secs(1)).await.unwrap_err();
    assert!(error.what().contains("needs a longer time to live"), "{error}");
}

#[tokio::test]
async fn slow_grant_of_a_free_lock_outlasts_the_wait_for_a_holder() {
    let (client, _) = granting_after(Duration::from_millis(200));
    let builder = client.kv("default").lock_builder("l", TEST_TIMEOUT);
    assert!(builder.acquire_within(Duration::from_millis(50)).await.unwrap().is_some());
}

#[tokio::test]
async fn attempts_of_a_consumer_grow_until_a_commit_fits() {
    let cluster = MockCluster::new();
    let agent = cluster.mock_agent("slow", |request| match request {
        Request::Ask(RequestKind::Consume { ask: ConsumerRequest::Commit { .. }, timeout_ms: ms @ ..600 }) => {
            Reaction::RespondAfter(Duration::from_millis(ms.into()), failed(Code::Late, Effect::Unknown))
        }
        Request::Ask(RequestKind::Status) => {
            let mut response = status(0, RECORD_BYTES_MAX_DEFAULT);
            if let Response::Answer(ResponseKind::Status(status)) = &mut response {
                status.log_id = Some("log".into());
            }
            Reaction::Respond(response)
        }
        _ => Reaction::Respond(Response::Consumers(vec![ConsumerInfo::default()])),
    });
    let consumer = cluster.client([&agent]).consumer("c").lease(Duration::from_secs(2)).open().await.unwrap();
    consumer.close().await.unwrap();
}
