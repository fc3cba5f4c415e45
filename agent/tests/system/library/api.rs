//! Tests the library API as applications use it: embedding, builders, errors, defaults and extreme arguments.

use crate::harness::cluster::{Cluster, wait_until};
use quorate::client::{Client, ClientError, Conflict, ConnectOptions, Expect, Start, TailFrom};
use quorate::config::{CheckedService, Config};
use quorate::events::Event;
use quorate::record::Record;
use quorate::server::Agent;
use quorate_certs::{Identity, Role};
use quorate_protocol::append_options::AppendOptions;
use quorate_protocol::streams::StreamsRequest;
use std::assert_matches;
use std::time::Duration;

fn record(stream: &str) -> [Record; 1] {
    [Record { stream: stream.into(), key: "k".into(), ..Record::of("v") }]
}

fn config(cluster: &Cluster) -> Config {
    let (data, certs) = (Some(cluster.data("n1")), Some(cluster.certs("n1")));
    Config { data, certs, bind: "127.0.0.1:0".parse().unwrap(), bootstrap: true, ..Config::default() }
}

async fn connect(cluster: &Cluster, agent: &Agent, timeout: Duration) -> Client {
    let identity = Identity::load(&cluster.client_certs("admin", Role::Admin)).unwrap();
    Client::connect(ConnectOptions::new([agent.addr().to_string()], identity).timeout(timeout)).await.unwrap()
}

/// Returns a `Config` that sets `http`, `dns`, `service`, `handler` and `feature_level_max`. The event handler
/// creates the file `handled`.
fn full_config(cluster: &Cluster) -> Config {
    let mut service: CheckedService = "web=127.0.0.1:1".parse().unwrap();
    service.check = quorate::config::Check::Command("true".into());
    (service.every, service.timeout) = (Duration::MAX, Duration::MAX);
    let handler = format!("user:deploy=touch {}", cluster.path("handled").display());
    let port = "127.0.0.1:0".parse().ok();
    let (handler, service) = (vec![handler.parse().unwrap()], vec![service]);
    Config { http: port, dns: port, feature_level_max: Some(13), handler, service, ..config(cluster) }
}

#[cfg(unix)]
#[test]
fn embedded_agent_applies_every_config_field() {
    let cluster = Cluster::new();
    let agent = Agent::from_config(&full_config(&cluster)).unwrap();
    assert!(agent.http().is_some() && agent.dns().is_some());
    let client = cluster.block_on(connect(&cluster, &agent, Duration::MAX));
    assert_eq!(cluster.block_on(client.autopilot_state()).unwrap().supports, 13);
    cluster.block_on(client.event("deploy", b"", false)).unwrap();
    wait_until("the handler has run", || cluster.path("handled").exists().then_some(()));
    wait_until("the service is healthy", || {
        let services = cluster.block_on(client.services(Some("web"))).unwrap();
        services.iter().any(|service| service.state == quorate::services::ServiceState::Healthy).then_some(())
    });
}

#[test]
fn embedded_agent_refuses_a_feature_level_max_below_13_before_any_write() {
    let cluster = Cluster::new();
    let error = Agent::from_config(&Config { feature_level_max: Some(12), ..config(&cluster) }).unwrap_err();
    assert!(error.to_string().contains("at least 13, not 12"), "{error}");
    assert!(!cluster.data("n1").exists());
}

#[test]
fn client_handles_maximum_timeouts_and_default_constructed_requests() {
    let cluster = Cluster::new();
    let refused = Agent::from_config(&Config { heartbeat_ms: u64::MAX, ..config(&cluster) }).unwrap_err();
    assert!(refused.to_string().contains("heartbeat"), "{refused}");
    let agent = Agent::from_config(&config(&cluster)).unwrap();
    cluster.block_on(async {
        let client = connect(&cluster, &agent, Duration::MAX).await;
        client.append_builder(&record("a")).id("first").timeout(Duration::MAX).send().await.unwrap();
        client.append_within(&record("b"), Duration::MAX).await.unwrap();
        client.append_on_within(AppendOptions::default(), &record("c"), Duration::MAX).await.unwrap();
        client.producer("p").await.unwrap().append(&record("d")).await.unwrap();
        assert_eq!(client.barrier().await, Ok(4));
        assert_eq!(client.tail(TailFrom::default()).next().await.unwrap().unwrap().offset, 0);
        assert_eq!(client.streams(&StreamsRequest::default()).await.unwrap().len(), 4);
        assert_matches!(client.append(&[Record::default()]).await, Err(ClientError::Invalid { .. }));
    });
}

#[test]
fn append_conflict_reports_current_value_and_error_messages_include_hint() {
    let cluster = Cluster::of(1);
    let client = cluster.client("n1");
    let records = record("a");
    let append = |id: &str, condition| client.append_builder(&records).id(id).expect(condition).send();
    let is_new = || Expect::NextIn { stream: "a".into(), number: 1 };
    let untouched = |since| Expect::Untouched { stream: "a".into(), key: "k".into(), since };
    cluster.block_on(async {
        assert!(!append("one", is_new()).await.unwrap().deduped);
        assert!(append("one", is_new()).await.unwrap().deduped, "the id is checked before the condition");
        for (condition, current) in [(is_new(), 2), (Expect::Next(7), 1), (untouched(0), 1), (untouched(9), 1)] {
            let error = append("two", condition).await.unwrap_err();
            assert_eq!(error.conflict().and_then(|conflict| conflict.current()), Some(current), "{error}");
            assert!(error.to_string().ends_with("decide again"), "{error}");
        }
        let error = client.of_log("00").append(&records).await.unwrap_err();
        assert_matches!(error.conflict(), Some(Conflict::OtherLog { expected, .. }) if expected == "00");

        let beyond = TailFrom { start: Start::Offset(9), ..TailFrom::default() };
        let error = client.tail(beyond).next().await.unwrap().unwrap_err();
        let ClientError::Failed(failure) = error.clone() else { panic!("{error}") };
        assert!(!failure.hint.is_empty());
        for boxed in [Box::<dyn std::error::Error>::from(error), failure.clone().into()] {
            assert_eq!(boxed.to_string(), format!("{}; {}", failure.what, failure.hint));
        }
    });
}

#[test]
fn watch_accepts_cli_event_filters_and_rejects_invalid_ones() {
    let cluster = Cluster::of(1);
    let client = cluster.client("n1");
    cluster.block_on(async {
        for word in ["deploy", "user:", "member-joined", "member-join:n1", "record:", ""] {
            assert_matches!(client.watch(&[word]).await, Err(ClientError::Invalid { .. }), "{word}");
        }
        let mut named = client.watch(&["member", "user:deploy,record:orders"]).await.unwrap();
        let mut all = client.watch(&["*"]).await.unwrap();
        for name in ["other", "deploy"] {
            client.event(name, b"", false).await.unwrap();
        }
        assert_eq!(named.next().await.unwrap().unwrap().name(), Some("deploy"));
        while all.next().await.unwrap().unwrap().name() != Some("other") {}
        for stream in ["other", "orders"] {
            client.append(&record(stream)).await.unwrap();
        }
        assert_matches!(named.next().await, Some(Ok(Event::Record(record))) if record.offset == 1);
    });
}

#[test]
fn persistent_tail_ends_when_client_is_closed() {
    let cluster = Cluster::new();
    let agent = Agent::from_config(&config(&cluster)).unwrap();
    cluster.block_on(async {
        let client = connect(&cluster, &agent, Duration::from_secs(30)).await;
        client.append_once("first", &record("s")).await.unwrap();
        let mut tail = client.tail(TailFrom { follow: true, ..TailFrom::default() }).persistent();
        tail.next().await.unwrap().unwrap();
        client.close().await;
        let drained = async { while tail.next().await.is_some() {} };
        tokio::time::timeout(Duration::from_mins(1), drained).await.expect("the tail ends");
    });
}
