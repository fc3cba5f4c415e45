//! Tests the budget for the unsent frames of tails.

use super::*;
use crate::server::rpc::backlog::CLIENT_BYTES_MAX;

const VALUE_BYTES: usize = 1 << 20;

/// Returns the number of records.
pub(super) async fn read_to_end(tail: &mut TestStream) -> usize {
    let mut count = 0;
    loop {
        match tail.recv().await {
            Response::Found { records, .. } => count += decode_found(records).unwrap().len(),
            Response::End { .. } => return count,
            other => panic!("{:?}", failure_code(&other)),
        }
    }
}

#[tokio::test]
async fn unread_tails_are_ended_only_if_others_wait_for_their_memory() {
    with_agent(async |context| {
        let cluster = ClusterId::random().unwrap();
        let open = |name, request| {
            let caller = Caller::new(Principal::client(cluster, Role::Admin, name).unwrap(), None, 0);
            TestStream::open_as(&context, caller, request)
        };
        let value = "v".repeat(VALUE_BYTES).leak();
        for _ in 0..3 {
            assert_eq!(failure_code(&open("app", Request::Append(append_to("orders", value))).recv().await), None);
        }
        let from = TailFrom { read: ReadLevel::Linear, stream: Some("orders".into()), ..TailFrom::default() };
        let tail = |name| open(name, Request::Records(from.clone(), Box::default()));

        let mut bystander = tail("other");
        let unread: Vec<_> = (0..CLIENT_BYTES_MAX / VALUE_BYTES + 8).map(|_| tail("app")).collect();
        let ended = || unread.iter().filter(|tail| tail.dispatcher.is_finished()).count();
        while ended() < 8 {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        assert_eq!(read_to_end(&mut tail("app")).await, 3);
        assert!(ended() < unread.len());
        assert_eq!(read_to_end(&mut bystander).await, 3);
    })
    .await;
}
