//! Tests what a client can still do while its unread responses use up its quotas.

use super::*;
use crate::server::rpc::backlog::{Backlog, CLIENT_BYTES_MAX};
use crate::server::rpc::context::Replies;
use crate::server::rpc::pipeline::write_responses;
use quorate_protocol::api::Commit;
use quorate_protocol::events::{PAYLOAD_BYTES_MAX, QueryReply};
use std::assert_matches;
use std::collections::BTreeMap;
use std::sync::LazyLock;
use tokio::sync::Semaphore;

fn admin() -> Principal {
    static CLUSTER: LazyLock<ClusterId> = LazyLock::new(|| ClusterId::random().unwrap());
    Principal::client(*CLUSTER, Role::Admin, "app").unwrap()
}

fn commit() -> Request {
    let commit = Commit { consumer: "unknown".into(), token: 1, position: 0, number: 0 };
    Request::Ask(RequestKind::Consume { ask: ConsumerRequest::Commit { commit, releases: false }, timeout_ms: 30_000 })
}

#[tokio::test]
async fn list_that_exceeds_its_reservation_counts_until_it_is_sent() {
    let quota = Arc::new(Backlog::default().quota(&admin()));
    let facts = |bytes: usize| {
        Response::Notification(Notification::Facts(vec![("k".repeat(bytes / 2), Default::default()); 2]))
    };
    let (replies, queued) = Replies::new(Some(quota.clone()));
    replies.send(1, 1 << 10, facts(CLIENT_BYTES_MAX + (1 << 20)));
    replies.send(2, 1 << 10, facts(1 << 20));
    replies.send(3, 1 << 10, facts(100));
    drop(replies);
    let (responses, mut received) = mpsc::channel(3);
    let sink = ChannelSink { queued: VecDeque::new(), responses };
    write_responses(sink, queued, Arc::new(Semaphore::new(0)), quota.clone(), None).await;
    assert_eq!([(); 3].map(|()| failure_code(&received.try_recv().unwrap().1)), [None, Some(Code::Busy), None]);
    assert!(quota.excess.as_ref().unwrap().try_reserve(CLIENT_BYTES_MAX));
}

#[tokio::test]
async fn commits_and_tails_continue_without_memory_for_requests_and_a_snapshot_waits() {
    with_agent(async |context| {
        let (admin, backlog) = (admin(), &context.backlog);
        let open = |request| TestStream::open_as(&context, Caller::new(admin.clone(), None, 0), request);
        // Each of these records needs a frame of its own.
        let value = "v".repeat(600 << 10).leak();
        for _ in 0..3 {
            assert_eq!(failure_code(&open(Request::Append(append_to("orders", value))).recv().await), None);
        }
        let used_up = [backlog.quota(&admin), backlog.state_quota(&admin)];
        for quota in &used_up {
            quota.acquire(CLIENT_BYTES_MAX).await;
        }
        let mut snapshot = open(Request::Ask(RequestKind::SavedState));

        let response = open(commit()).recv().await;
        assert_ne!(failure_code(&response), Some(Code::Busy));
        let from = TailFrom { read: ReadLevel::Linear, stream: Some("orders".into()), ..TailFrom::default() };
        let mut tail = open(Request::Records(from, Box::default()));
        assert_eq!(super::readers::read_to_end(&mut tail).await, 3);

        assert!(snapshot.responses.try_recv().is_err());
        drop(used_up);
        assert_matches!(snapshot.recv().await, Response::State { .. });
    })
    .await;
}

#[tokio::test]
async fn replies_to_a_query_count_until_they_are_sent() {
    let quota = Arc::new(Backlog::default().quota(&admin()));
    let (replies, queued) = Replies::new(Some(quota.clone()));
    let payload = vec![0; PAYLOAD_BYTES_MAX];
    let reply = Notification::Reply(QueryReply { from: "n2".into(), payload, is_truncated: false });
    let fitting = CLIENT_BYTES_MAX / PAYLOAD_BYTES_MAX;
    for _ in 0..2 * fitting {
        let _ = replies.send_part(1, Response::Notification(reply.clone()));
    }
    assert!((fitting / 2..=fitting).contains(&queued.len()), "{}", queued.len());
    drop(replies);
    let (responses, _received) = mpsc::channel(fitting);
    let sink = ChannelSink { queued: VecDeque::new(), responses };
    write_responses(sink, queued, Arc::new(Semaphore::new(0)), quota.clone(), None).await;
    assert!(quota.excess.as_ref().unwrap().try_reserve(CLIENT_BYTES_MAX));
}

#[tokio::test]
async fn commit_overtakes_the_requests_of_its_stream_that_wait_for_memory() {
    with_agent(async |context| {
        let used_up = context.backlog.quota(&admin());
        used_up.acquire(CLIENT_BYTES_MAX).await;
        let append = |value| Request::Append(append_to("orders", value));
        let mut stream = TestStream::open_as(&context, Caller::new(admin(), None, 0), append("a"));
        stream.send(2, commit());
        stream.send(3, append("b"));
        assert_eq!(stream.responses.recv().await.unwrap().0, 2);
        stream.send(4, append("c"));
        stream.send(5, commit());
        assert_eq!(stream.responses.recv().await.unwrap().0, 5);

        drop(used_up);
        let mut offsets = BTreeMap::new();
        for _ in 0..3 {
            let Some((id, Response::Appended(appended))) = stream.responses.recv().await else { panic!("no append") };
            offsets.insert(appended.first, id);
        }
        assert_eq!(Vec::from_iter(offsets.into_values()), [1, 3, 4]);
    })
    .await;
}
