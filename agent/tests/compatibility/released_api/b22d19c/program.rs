//! Runs a program written for commit `b22d19c` and expects the same results as in that release.

use quorate::certs::{AgentName, Authority, ClusterId, Identity, Role, Subject, Validity};
use quorate::client::{Client, ClientError, ConnectOptions, Expect, KeepAsk, Only, Start, TailFrom};
use quorate::config::{AgentOptions, Config};
use quorate::record::Record;
use quorate::server::{Agent, Extras};
use std::time::Duration;

#[test]
fn idempotent_appends_producers_consumers_and_trims_behave_as_released() {
    let home = tempfile::tempdir().unwrap();
    let cluster = ClusterId::random().unwrap();
    let authority = Authority::create(cluster).unwrap();
    let agent = Subject::agent(cluster, AgentName::new("solo").unwrap());
    let certs = authority.issue_to(&agent, Validity::default(), home.path()).unwrap();
    let app = Subject::client(cluster, Role::Admin, AgentName::new("app").unwrap());
    let app = Identity::from_issued(&authority.issue(&app, Validity::default()).unwrap()).unwrap();
    let config = Config {
        data: Some(home.path().join("data")),
        certs: Some(certs),
        bind: "127.0.0.1:0".parse().unwrap(),
        bootstrap: true,
        ..Config::default()
    };
    let agent = Agent::start_with(AgentOptions::resolve(&config).unwrap(), &Extras::default()).unwrap();
    let options = ConnectOptions::new([agent.addr().to_string()], app).timeout(Duration::from_secs(60));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let work = async { tokio::time::timeout(Duration::from_secs(120), work(options)).await };
    runtime.block_on(work).unwrap().unwrap();
}

async fn work(options: ConnectOptions) -> Result<(), ClientError> {
    let client = Client::connect(options).await?;
    let order = |value: &'static str| Record { stream: "orders".into(), ..Record::of(value) };

    for deduped in [false, true] {
        let appended = client.append_once("order-1", &[order("one")]).await?;
        assert_eq!((appended.first, appended.deduped), (0, deduped));
    }
    let conflict = client.append_if(&[order("late")], &[Expect::Next(0)]).await;
    assert!(matches!(conflict, Err(ClientError::Conflict { what }) if !what.is_empty()));

    let mut former = client.producer("loader").await?;
    former.append(&[order("two")]).await?;
    let mut producer = client.producer("loader").await?;
    assert!(producer.appended() == 1 && producer.token() > former.token());
    assert!(matches!(former.append(&[order("fenced")]).await, Err(ClientError::Fenced { .. })));

    let mut consumer = client.consumer("mailer").stream("orders").begin(Start::First).open().await?;
    let item = consumer.next().await?;
    let mail = Record { stream: "mails".into(), kind: "sent".into(), ..Record::of("mail") };
    assert_eq!(consumer.commit_with(&item, &mut producer, &[mail]).await?.first, 2);
    consumer.close().await?;
    assert_eq!(producer.close().await?, 2);
    assert_eq!(client.consumer_info("mailer").await?.map(|info| info.position), Some(1));
    assert_eq!(client.stream_info("orders").await?.map(|info| info.records), Some(2));

    let only = Only::new(Some("sent".into()), None, Vec::new());
    let mut sent = client.of_log(&client.log_id().await?).tail_only(TailFrom::default(), only);
    assert_eq!(sent.next().await.unwrap()?.offset, 2);
    assert!(sent.next().await.is_none());

    assert_eq!(client.keep(KeepAsk::Trim { before: 2 }).await?.first, 2);
    let trimmed = async { client.consumer("mailer").open().await?.next().await }.await;
    assert!(matches!(trimmed, Err(ClientError::Trimmed { position: 1, first: 2 })), "{trimmed:?}");
    Ok(())
}
