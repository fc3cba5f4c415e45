//! Typical user programs for the released API, and their expected results.

use bytes::Bytes;
use quorate::api::{Code, Effect, Failure, ReadLevel, Start, TagsChange, TailFrom, Verb};
use quorate::certs::{AgentName, Authority, ClusterId, Identity, Role, Subject, VALIDITY_LEAF_DAYS, Validity, verify};
use quorate::client::{Client, ClientError, ConnectOptions, EntryTail, Tail};
use quorate::config::{AgentOptions, Config};
use quorate::history::{self, Append, History, Outcome, Replica, Span};
use quorate::record::{Record, decode_batch, encode_batch};
use quorate::server::Agent;
use std::time::Duration;

/// A program that embeds an agent and exercises the whole client API.
#[test]
fn embedded_agent_serves_released_client_api() {
    let home = tempfile::tempdir().unwrap();
    let cluster = ClusterId::random().unwrap();
    let authority = Authority::create(cluster).unwrap();
    let validity = Validity::days(VALIDITY_LEAF_DAYS);
    let agent = Subject::agent(cluster, AgentName::new("solo").unwrap());
    let certs = authority.issue_to(&agent, validity, home.path()).unwrap();
    let operator = Subject::client(cluster, Role::Admin, AgentName::new("ops").unwrap());
    let operator = Identity::from_issued(&authority.issue(&operator, validity).unwrap()).unwrap();

    let config = Config {
        data: Some(home.path().join("data")),
        certs: Some(certs),
        bind: "127.0.0.1:0".parse().unwrap(),
        bootstrap: true,
        ..Config::default()
    };
    let options = AgentOptions { dev: false, ..AgentOptions::resolve(&config).unwrap() };
    let mut agent = Agent::start(options).unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let options = ConnectOptions::new([agent.addr().to_string()], operator).timeout(Duration::from_secs(60));
        let client = Client::connect(ConnectOptions { record_bytes_max: 1 << 20, ..options.pinned() }).await.unwrap();
        writes_and_reads(&client).await;
        operates(&client, agent.name()).await;
        client.close().await;
        agent.stop();
        agent.ended().await.unwrap();
    });
}

async fn writes_and_reads(client: &Client) {
    let order = Record {
        stream: "orders".into(),
        key: "7".into(),
        kind: "created".into(),
        headers: vec![("by".into(), "app".into())],
        correlation: "c1".into(),
        causation: String::new(),
        value: Bytes::from_static(b"{}"),
    };
    let first = client.append(&[order.clone(), Record::of("two")]).await.unwrap();
    assert_eq!((first.first, first.last, first.deduped), (0, 1, false));
    let third = client.append_within(&[Record::of("three")], Duration::from_secs(60)).await.unwrap();
    match client.append(&[Record { stream: "no stream".into(), ..Record::default() }]).await {
        Err(error @ ClientError::Invalid { .. }) => assert_eq!(error.effect(), Effect::NotApplied),
        other => panic!("{other:?}"),
    }
    assert!(client.barrier().await.unwrap() > third.last);
    assert!(client.wait_for(third.last + 1).await.unwrap() > third.last);

    let from = TailFrom {
        start: Start::First,
        until: None,
        follow: false,
        stream: Some("orders".into()),
        key: None,
        read: ReadLevel::Linear,
        hops: 0,
    };
    let mut tail = client.tail(from);
    let item = tail.next().await.unwrap().unwrap();
    assert_eq!((item.offset, item.producer, &item.stored.record), (0, None, &order));
    assert!(tail.next().await.is_none() && !tail.is_ready());

    let mut entries = client.entries(TailFrom { start: Start::BeforeEnd(1), ..TailFrom::default() });
    let entry = entries.next().await.unwrap().unwrap();
    assert_eq!(decode_batch(&entry.payload()).unwrap()[0].record.value, "three");
    assert_eq!(entries.position(), Some(3));
}

async fn operates(client: &Client, name: &str) {
    let status = client.status().await.unwrap();
    assert_eq!((status.leader.as_deref(), status.next, status.healthy), (Some(name), 3, true), "{:?}", status.problems);
    let members = client.members().await.unwrap();
    assert_eq!((members.len(), members[0].state.as_str(), members[0].raft.as_str()), (1, "alive", "leader"));
    let set = TagsChange { set: [("rack".to_owned(), "4".to_owned())].into(), delete: Vec::new() };
    assert_eq!(client.tags(None, &set).await.unwrap().tags["rack"], "4");
    let settings = client.autopilot_config(vec![("replace_after".into(), "5m".into())]).await.unwrap();
    assert!(settings.iter().any(|(key, _)| key == "replace_after"));
    assert_eq!(client.autopilot_state().await.unwrap().leader, name);
    assert_eq!(client.autopilot_explain(name).await.unwrap().member.name, name);
    match client.operate(name, Verb::Remove { replace_with: None }).await {
        Err(ClientError::Failed(Failure { code: Code::Refused, effect: Effect::NotApplied, .. })) => {}
        other => panic!("the last voter stays: {other:?}"),
    }
    match client.forget("nobody").await {
        Err(ClientError::Failed(failure)) => assert_eq!(failure.code, Code::NotFound),
        other => panic!("{other:?}"),
    }
    assert_eq!(client.facts(false).await.unwrap().own.name, name);
}

/// Clients, tails, identities and agents can be shared between tasks and threads.
#[test]
fn client_and_tail_types_are_send_and_sync() {
    fn is_shared<T: Send + Sync + Unpin + 'static>() {}
    is_shared::<Client>();
    is_shared::<Tail>();
    is_shared::<EntryTail>();
    is_shared::<Identity>();
    is_shared::<Agent>();
    fn sends<T: Send>(_: impl FnOnce(&'static mut Tail) -> T) {}
    sends(|tail| tail.next());
}

/// A program that checks its own test history with the checker of `quorate torture`.
#[test]
fn public_history_checker_detects_lost_record() {
    let span = |asked, ended| Span { asked: Duration::from_millis(asked), ended: Duration::from_millis(ended) };
    let history = History {
        appends: vec![
            Append { values: vec!["a"], span: span(0, 5), outcome: Outcome::Acked(0) },
            Append { values: vec!["b"], span: span(6, 9), outcome: Outcome::Acked(1) },
        ],
        reads: Vec::new(),
        tails: Vec::new(),
        is_closed: true,
    };
    let replica = |values: &[&'static str]| Replica { name: "n1".into(), values: values.to_vec(), digest: 1 };
    assert!(history::check(&history, &[replica(&["a", "b"])]).is_good());
    let verdict = history::check(&history, &[replica(&["a"])]);
    assert_eq!(verdict.count(history::Kind::Lost), 1, "{verdict:?}");
}

/// A program that parses a configuration, issues certificates and encodes a batch.
#[test]
fn released_api_parses_config_and_issues_certificates() {
    let config = Config::parse("bind = \"127.0.0.1:7000\"\njoin = [\"10.0.0.1:7373\"]\n", "q.toml").unwrap();
    assert_eq!((config.bind.port(), config.join.len()), (7000, 1));
    let error = Config::parse("heartbeat_ms = 1\n", "q.toml").unwrap_err();
    assert!(error.message.contains("heartbeat_ms") && !error.next.is_empty());

    let pki = tempfile::tempdir().unwrap();
    let cluster = ClusterId::random().unwrap();
    let out = pki.path().join("pki");
    Authority::create(cluster).unwrap().save(&out).unwrap();
    let subject = Subject::client(cluster, Role::Read, AgentName::new("app").unwrap());
    let dir = Authority::load(&out).unwrap().issue_to(&subject, Validity::default(), &out).unwrap();
    assert_eq!(Identity::load(&dir).unwrap().subject(), &subject);
    assert_eq!(verify(&out).len(), 2);

    let batch = encode_batch([Record::of("a"), Record::of("b")].iter()).unwrap();
    assert_eq!(decode_batch(&batch).unwrap().len(), 2);
}
