//! Tests what a client can still do while its unread responses use up its quotas.

use super::*;
use crate::server::rpc::backlog::{Backlog, CLIENT_BYTES_MAX};
use crate::server::rpc::context::Replies;
use crate::server::rpc::pipeline::write_responses;
use quorate_protocol::api::Commit;
use tokio::sync::Semaphore;

fn admin() -> Principal {
    Principal::client(ClusterId::random().unwrap(), Role::Admin, "app").unwrap()
}

#[tokio::test]
async fn list_that_exceeds_its_reservation_counts_until_it_is_sent() {
    let quota = Arc::new(Backlog::default().quota(&admin()));
    let facts =
        |bytes: usize| Response::Told(Notification::Facts(vec![("k".repeat(bytes / 2), Default::default()); 2]));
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
async fn commits_and_tails_continue_without_memory_and_a_snapshot_waits() {
    with_agent(async |context| {
        let (admin, backlog) = (admin(), &context.backlog);
        let open = |request| TestStream::open_as(&context, Caller::new(admin.clone(), None, 0), request);
        // Each of these records needs a frame of its own.
        let value = "v".repeat(600 << 10).leak();
        for _ in 0..3 {
            assert_eq!(failure_code(&open(Request::Append(append_to("orders", value))).recv().await), None);
        }
        let used_up = [backlog.quota(&admin), backlog.read_ahead_quota(&admin), backlog.state_quota(&admin)];
        for quota in &used_up {
            quota.acquire(CLIENT_BYTES_MAX).await;
        }
        let mut snapshot = open(Request::Ask(RequestKind::SavedState));

        let commit = Commit { consumer: "unknown".into(), token: 1, position: 0, number: 0 };
        let ask = ConsumerRequest::Commit { commit, releases: false };
        let response = open(Request::Ask(RequestKind::Consume { ask, timeout_ms: 30_000 })).recv().await;
        assert_ne!(failure_code(&response), Some(Code::Busy));
        let from = TailFrom { read: ReadLevel::Linear, stream: Some("orders".into()), ..TailFrom::default() };
        let mut tail = open(Request::Records(from, Box::default()));
        let mut count = 0;
        loop {
            match tail.recv().await {
                Response::Found { records, .. } => count += decode_found(records).unwrap().len(),
                Response::End { .. } => break,
                other => panic!("{:?}", failure_code(&other)),
            }
        }
        assert_eq!(count, 3);

        assert!(snapshot.responses.try_recv().is_err());
        drop(used_up);
        assert!(matches!(snapshot.recv().await, Response::State { .. }));
    })
    .await;
}
