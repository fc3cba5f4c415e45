//! Tests of the reasons and the advice in errors.

use super::*;
use quorate_protocol::api::Reason;
use quorate_protocol::codec;
use quorate_protocol::kv::request::{Action, Body, KeysResponse, Outcome};

fn failure(code: Code, effect: Effect, hint: &str) -> Failure {
    Failure { code, effect, what: "it failed".into(), hint: hint.into() }
}

#[test]
fn each_hint_of_released_agents_has_one_reason() {
    let released = [
        (Reason::NeedsCertificate, "issue a certificate with `quorate certs issue client NAME --role admin`"),
        (Reason::NeedsLogin, "log in with a token from `quorate token create client NAME --role admin`"),
        (Reason::ClosedToTeams, "ask an admin, or use a certificate without a team and with the role read"),
        (Reason::ReservedTeam, "ask an admin for a certificate with another team"),
        (Reason::OtherShard, "append through the topic, which selects the shard by the key"),
        (Reason::ShardRecovered, "open the topic again, or restart the command; the last records may be lost"),
        (Reason::NoSpaceForKeys, "nothing was changed; free space with `quorate log trim`"),
        (Reason::CommandInDoubt, "repeat the command: that is safe, even if the first one was carried out"),
    ];
    let reasons = |hint| {
        let error = ClientError::Failed(failure(Code::Refused, Effect::NotApplied, hint));
        released.iter().map(|(reason, _)| *reason).filter(|reason| error.has_reason(*reason)).collect::<Vec<_>>()
    };
    for (reason, hint) in released {
        assert_eq!(reasons(hint), [reason]);
    }
    assert_eq!(reasons("use a name that begins with certificates/"), [], "a team's name is no reason");
}

#[tokio::test]
async fn only_an_idempotent_command_is_called_safe_to_repeat() {
    let (cluster, safe) = (MockCluster::new(), Reason::CommandInDoubt.hint());
    let in_doubt = move || failure(Code::NoQuorum, Effect::Unknown, safe);
    let agent = cluster.mock_agent("a", move |_| Reaction::Respond(Response::Failed(in_doubt())));
    let client = cluster.client([&agent]);
    let removal = client.operate("n", Verb::Remove { replace_with: None }).await.unwrap_err();
    for error in [removal, client.transfer(None).await.unwrap_err()] {
        assert!(error.effect() == Effect::Unknown && !error.to_string().contains(safe), "{error}");
    }
    for error in [ClientError::Failed(in_doubt()), ClientError::Unknown { why: "late".into() }] {
        assert_eq!(error.advice(Repeat::of_operation(&Verb::Drain)), Some(safe));
        assert_eq!(error.advice(Repeat::EVENT), Some(Repeat::HANDLERS_MAY_RUN_TWICE));
    }
}

#[tokio::test]
async fn put_with_an_id_continues_at_an_agent_without_strict_ids() {
    let script = |request| {
        let Request::Ask(RequestKind::Keys { request, .. }) = request else { return Reaction::Silence };
        if matches!(&request.action, Action::Write(write) if write.id.as_ref().unwrap().is_strict) {
            return Reaction::Die;
        }
        let body = Body::Outcome(Outcome::Written { revision: 7, deleted: 0 });
        Reaction::Respond(Response::Machine(codec::encode(&KeysResponse { applied: 1, body }).into()))
    };
    let mut cluster = MockCluster { features: levels::to_features(10), ..MockCluster::new() };
    let new = cluster.mock_agent("new", script);
    cluster.features = levels::to_features(9);
    let (old, client) = (cluster.mock_agent("old", script), cluster.client([&new]));
    client.shared.session(Instant::now() + TEST_TIMEOUT).await.unwrap();
    client.shared.addrs().push(old.addr.clone());
    assert_eq!(client.kv("default").put_builder("k", "v").id("once").send().await, Ok(7));
    assert!(old.last_client().is_some());
}
