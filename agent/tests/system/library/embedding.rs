//! Tests development agents and the clients of embedded agents.

use crate::harness::cluster::{Cluster, name_of, wait_until};
use quorate::client::{Client, ConnectOptions, TailFrom};
use quorate::config::Config;
use quorate::record::Record;
use quorate::server::{Agent, Error};
use quorate_certs::{Authority, Identity, Subject, Validity};
use std::assert_matches;
use std::sync::Arc;

async fn values(client: &Client) -> Vec<String> {
    let (mut tail, mut values) = (client.tail(TailFrom::default()), Vec::new());
    while let Some(item) = tail.next().await {
        values.push(String::from_utf8_lossy(&item.unwrap().stored.record.value).into_owned());
    }
    values
}

fn config(cluster: &Cluster, name: &str) -> Config {
    let (data, certs) = (Some(cluster.data(name)), Some(cluster.certs(name)));
    Config { data, certs, bind: "127.0.0.1:0".parse().unwrap(), ..Config::default() }
}

#[tokio::test]
async fn development_agent_serves_the_newest_features_at_once_and_deletes_its_directory() {
    let agent = Agent::dev().unwrap();
    let client = agent.client().unwrap();
    client.pin("all", 0).await.unwrap();
    client.append(&[Record::of("hello")]).await.unwrap();
    assert_eq!(values(&client).await, ["hello"]);

    let is_this_agent = |found: &quorate_server::descriptor::Descriptor| found.addr == agent.addr().to_string();
    let data = quorate_server::descriptor::find().alive.into_iter().find(is_this_agent).unwrap().data;
    assert!(agent.addr().ip().is_loopback() && data.exists());
    drop(agent);
    assert!(!data.exists());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn development_agent_continues_in_its_directory() {
    let home = tempfile::tempdir().unwrap();
    let dir = home.path().join("not/yet/there");
    let agent = Agent::dev_in(&dir).unwrap();
    agent.client().unwrap().append(&[Record::of("one")]).await.unwrap();
    assert_matches!(Agent::dev_in(&dir), Err(Error::InUse { .. }));
    drop(agent);

    let agent = Agent::dev_in(&dir).unwrap();
    assert_eq!(values(&agent.client().unwrap()).await, ["one"]);
    let identity = Identity::load(&dir.join("identity")).unwrap();
    let other = Client::connect(ConnectOptions::new([agent.addr().to_string()], identity)).await.unwrap();
    assert_eq!(other.append(&[Record::of("two")]).await.unwrap().first, 1);
}

#[test]
fn development_agent_leaves_the_directory_of_another_agent_unchanged() {
    let cluster = Cluster::new();
    drop(Agent::from_config(&Config { bootstrap: true, ..config(&cluster, "n1") }).unwrap());
    let error = Agent::dev_in(cluster.data("n1")).unwrap_err();
    assert!(error.to_string().contains("not the certificate of a development agent"), "{error}");
    assert!(!cluster.data("n1").join("identity").exists());
}

#[test]
fn client_of_an_embedded_agent_fails_over_to_other_members() {
    let cluster = Cluster::of(1);
    let agent = Agent::from_config(&Config { join: vec![cluster.addr("n1").to_string()], ..config(&cluster, "n2") });
    let agent = agent.unwrap();
    let client = cluster.block_on(async { agent.client().unwrap() });
    assert_eq!(cluster.block_on(client.status()).unwrap().name, "n2");
    wait_until("the client knows n1", || format!("{client:?}").contains(&cluster.addr("n1").to_string()).then_some(()));
    drop(agent);
    wait_until("n1 responds", || cluster.block_on(client.status()).ok().filter(|status| status.name == "n1"));
}

/// The new certificate comes from another authority, so the agent refuses the old one from then on.
#[test]
fn client_of_an_embedded_agent_follows_its_certificate() {
    let cluster = Cluster::new();
    let agent = Agent::from_config(&Config { bootstrap: true, ..config(&cluster, "n1") }).unwrap();
    let earlier = cluster.block_on(async { agent.client().unwrap() });
    let issued = Authority::create(cluster.id())
        .and_then(|authority| authority.issue(&Subject::agent(cluster.id(), name_of("n1")), Validity::default()));
    let renewed = Arc::new(Identity::from_issued(&issued.unwrap()).unwrap());
    agent.set_identity(Arc::clone(&renewed));
    let options = ConnectOptions::new([agent.addr().to_string()], renewed);
    wait_until("the agent uses the new certificate", || cluster.block_on(Client::connect(options.clone())).ok());

    wait_until("the earlier client connects", || cluster.block_on(earlier.status()).ok());
    wait_until("a later client connects", || cluster.block_on(async { agent.client().unwrap().status().await }).ok());
}
