//! Tests of the reasons and the advice in errors.

use super::*;
use quorate_protocol::api::Reason;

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
async fn agent_below_the_minimum_level_is_refused_at_once_unless_another_can_serve() {
    let mut cluster = MockCluster::new();
    let current = cluster.mock_agent("current", |_| Reaction::Respond(acked(7, 1)));
    cluster.features = levels::to_features(levels::LEVEL_MIN - 1);
    let old = cluster.mock_agent("old", |_| Reaction::Respond(acked(0, 1)));

    let started = Instant::now();
    let error = cluster.client([&old]).append(&[Record::of("a")]).await.unwrap_err();
    assert!(started.elapsed() < TEST_TIMEOUT / 2 && !error.is_temporary(), "{error}");
    assert_eq!(error.effect(), Effect::NotApplied);
    for text in [old.addr.as_str(), "feature level 12", "needs 0.1.5 or later", "upgrade the older program"] {
        assert!(error.to_string().contains(text), "{error}");
    }

    assert_eq!(cluster.client([&old, &current]).append(&[Record::of("a")]).await.unwrap().first, 7);
    assert!(old.last_client().is_none(), "the old agent has received a stream");
}
