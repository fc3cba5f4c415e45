//! A client that appends to one or many logs of Quorate or NATS, at the leader of each.

use crate::cluster::{Access, Cluster};
use crate::load::Endpoints;
use crate::systems::nats;
use crate::systems::quorate::Installation;
use crate::workload::{MEMBERS, TIMEOUT};
use anyhow::{Context, Result};
use bytes::Bytes;
use quorate_client::client::{Client, ConnectOptions};
use quorate_protocol::api::Effect;
use quorate_protocol::record::Record;
use quorate_protocol::topics::TopicOptions;
use serde_json::json;
use std::sync::{Arc, Once};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// How long an append may take. It is the default of Quorate's client.
const APPEND_TIMEOUT: Duration = Duration::from_secs(10);

/// The end of one append.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Acknowledged,
    Refused,
    Unknown,
}

/// One log: Quorate's main log, a shard or a stream of JetStream.
#[derive(Clone)]
pub(crate) enum Log {
    Quorate(Client),
    Nats(nats::Connection, Arc<str>),
}

impl Log {
    pub(crate) async fn append(&self, value: Bytes) -> Outcome {
        match self {
            Self::Quorate(client) => match client.append(&[Record::of(value)]).await {
                Ok(_) => Outcome::Acknowledged,
                Err(error) if error.effect() == Effect::Unknown => {
                    static FIRST: Once = Once::new();
                    FIRST.call_once(|| eprintln!("Quorate's first unknown outcome: {error}"));
                    Outcome::Unknown
                }
                Err(_) => Outcome::Refused,
            },
            Self::Nats(connection, subject) => {
                match timeout(APPEND_TIMEOUT, connection.publish(subject.to_string().into(), value)).await {
                    Ok(Ok(())) => Outcome::Acknowledged,
                    Ok(Err(_)) if !connection.is_closed() => Outcome::Refused,
                    _ => Outcome::Unknown,
                }
            }
        }
    }

    /// Connects to the log that every cluster has.
    pub(crate) async fn main(cluster: &Cluster) -> Result<Self> {
        let leader = cluster.settle().await?;
        Ok(match cluster.access() {
            Access::CommandLine(installation) => {
                Self::Quorate(Client::connect(options(installation, leader)?.pinned()).await?)
            }
            Access::Protocol(endpoints) => {
                Self::Nats(nats::Connection::open(&endpoints.tls, endpoints.addrs[leader]).await?, "bench".into())
            }
        })
    }

    /// Creates `count` logs with three replicas each, and appends one record to each.
    pub(crate) async fn create_many(cluster: &Cluster, count: u32) -> Result<Vec<Self>> {
        let leader = cluster.settle().await?;
        let logs = match cluster.access() {
            Access::CommandLine(installation) => create_shards(installation, leader, count).await?,
            Access::Protocol(endpoints) => create_streams(endpoints, count).await?,
        };
        for log in &logs {
            let first = async { while log.append(Bytes::from_static(b"first")).await != Outcome::Acknowledged {} };
            timeout(TIMEOUT, first).await.context("a new log accepts no append")?;
        }
        Ok(logs)
    }
}

fn options(installation: &Installation, member: usize) -> Result<ConnectOptions> {
    let identity = Arc::new(installation.identity("app")?);
    Ok(ConnectOptions::new([installation.addr(member).to_string()], identity).timeout(APPEND_TIMEOUT))
}

async fn create_shards(installation: &Installation, leader: usize, count: u32) -> Result<Vec<Log>> {
    let admin = Client::connect(options(installation, leader)?.timeout(TIMEOUT)).await?;
    admin.create_topic("many", TopicOptions::new(count)).await?;
    admin.close().await;
    let topic = Client::connect(options(installation, leader)?).await?.topic("many").await?;
    Ok(topic.shards().iter().cloned().map(Log::Quorate).collect())
}

async fn create_streams(endpoints: &Endpoints, count: u32) -> Result<Vec<Log>> {
    let mut connections = Vec::new();
    for addr in &endpoints.addrs {
        connections.push(nats::Connection::open(&endpoints.tls, *addr).await?);
    }
    let mut logs = Vec::new();
    for name in (0..count).map(|number| format!("s{number}")) {
        let config = json!({ "name": name, "subjects": [name], "storage": "file", "num_replicas": MEMBERS });
        // Soon after its start, JetStream may still consider a member offline.
        let deadline = Instant::now() + TIMEOUT;
        let info = loop {
            let created = connections[0].call(format!("$JS.API.STREAM.CREATE.{name}"), config.clone());
            match timeout(TIMEOUT, created).await.context("JetStream did not create a stream")? {
                Err(_) if Instant::now() < deadline => sleep(Duration::from_millis(100)).await,
                result => break result?,
            }
        };
        logs.push(Log::Nats(connections[nats::leader_in(&info)?].clone(), name.into()));
    }
    Ok(logs)
}
