//! Tests of a consumer whose agent is reachable but partitioned from the leader.

use super::*;
use quorate_protocol::api::ConsumerRequest;
use quorate_protocol::consumers::ConsumerInfo;

/// Starts a mock agent that grants every consumer lease, and confirms commits only if `has_leader` is set.
fn agent(cluster: &MockCluster, name: &str, has_leader: bool) -> MockAgent {
    cluster.mock_agent(name, move |request| {
        Reaction::Respond(match request {
            Request::Ask(RequestKind::Status) => {
                let mut response = status(0, RECORD_BYTES_MAX_DEFAULT);
                if let Response::Answer(ResponseKind::Status(status)) = &mut response {
                    status.log_id = Some("log".into());
                }
                response
            }
            Request::Ask(RequestKind::Consume { ask: ConsumerRequest::Open { name, .. }, .. }) => {
                Response::Consumers(vec![ConsumerInfo { name, token: 1, ..Default::default() }])
            }
            _ if has_leader => Response::Consumers(Vec::new()),
            _ => Response::Failed(Failure {
                code: Code::NoQuorum,
                effect: Effect::NotApplied,
                what: "no leader".into(),
                hint: String::new(),
            }),
        })
    })
}

#[tokio::test]
async fn consumer_commit_fails_over_from_agent_without_leader() {
    let cluster = MockCluster::new();
    let (partitioned, connected) = (agent(&cluster, "cut-off", false), agent(&cluster, "connected", true));
    let client = cluster.client([&partitioned]);
    let consumer = client.consumer("c").open().await.unwrap();
    client.shared.addrs().push(connected.addr.clone());
    consumer.close().await.unwrap();
}
