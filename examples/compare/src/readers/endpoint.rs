//! Gives the writers and readers of all systems one interface.

use super::options::ReaderKind;
use super::tally::Reader;
use super::{kafka, native, nats, sse};
use crate::cluster::{Access, Cluster};
use crate::systems;
use anyhow::{Context, Result};
use bytes::Bytes;
use quorate_client::client::Client;
use quorate_protocol::record::Record;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::OwnedSemaphorePermit;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval};

/// An agent accepts 64 QUIC handshakes a second from one address.
const HANDSHAKE_INTERVAL: Duration = Duration::from_millis(17);

/// A connection that appends at the leader.
#[derive(Clone)]
pub(super) enum Writer {
    Quorate(Client),
    Nats(systems::nats::Connection),
}

impl Writer {
    pub(super) async fn connect(cluster: &Cluster, leader: usize) -> Result<Self> {
        Ok(match cluster.access() {
            Access::CommandLine(installation) => {
                Self::Quorate(native::connect(installation.addr(leader), installation.identity("app")?.into()).await?)
            }
            Access::Protocol(endpoints) => {
                Self::Nats(systems::nats::Connection::open(&endpoints.tls, endpoints.addrs[leader]).await?)
            }
        })
    }

    /// Appends one record with `value` to each of `streams`.
    pub(super) async fn append(self, streams: Vec<String>, value: Bytes) -> Result<()> {
        match self {
            Self::Quorate(client) => {
                let record = |stream| Record { stream, ..Record::of(value.clone()) };
                client.append(&streams.into_iter().map(record).collect::<Vec<_>>()).await?;
                Ok(())
            }
            Self::Nats(connection) => {
                let mut appends = JoinSet::new();
                for stream in streams {
                    let connection = connection.clone();
                    let value = value.clone();
                    appends.spawn(async move { connection.publish(stream.into(), value).await });
                }
                appends.join_all().await.into_iter().collect()
            }
        }
    }
}

/// An authenticated connection that has no readers yet.
pub(super) enum Connection {
    Native(Client),
    Sse(sse::Connection),
    Kafka(kafka::Connection),
    Nats(Box<nats::Connection>),
}

/// The member to which readers of one kind connect.
pub(super) struct Endpoint<'a> {
    pub(super) cluster: &'a Cluster,
    pub(super) member: usize,
    pub(super) kind: ReaderKind,
    pub(super) writer: &'a Writer,
}

impl Endpoint<'_> {
    /// Opens `count` connections. At Quorate, they have a new identity called `name`.
    pub(super) async fn connect(&self, name: &str, count: usize) -> Result<Vec<Connection>> {
        let mut connections = Vec::new();
        match (self.cluster.access(), self.writer) {
            (Access::Protocol(endpoints), Writer::Nats(api)) => {
                for _ in 0..count {
                    let connection = nats::Connection::open(&endpoints.tls, endpoints.addrs[self.member], api.clone());
                    connections.push(Connection::Nats(connection.await?.into()));
                }
            }
            (Access::CommandLine(installation), _) if self.kind == ReaderKind::Native => {
                let identity = Arc::new(installation.issue_reader(name).await?);
                let mut handshakes = interval(HANDSHAKE_INTERVAL);
                handshakes.set_missed_tick_behavior(MissedTickBehavior::Delay);
                for _ in 0..count {
                    handshakes.tick().await;
                    let client = native::connect(installation.addr(self.member), Arc::clone(&identity)).await?;
                    connections.push(Connection::Native(client));
                }
            }
            (Access::CommandLine(installation), Writer::Quorate(client)) => {
                let token = installation.create_token(self.member, name).await?;
                let end = client.barrier().await?;
                let gateway = self.cluster.gateway(self.member).context("the agents have no gateway")?;
                for _ in 0..count {
                    connections.push(match self.kind {
                        ReaderKind::Sse => Connection::Sse(sse::Connection::open(gateway.api, &token).await?),
                        _ => Connection::Kafka(kafka::Connection::open(gateway.kafka, &token, end).await?),
                    });
                }
            }
            _ => unreachable!("the writer is connected to the same cluster"),
        }
        Ok(connections)
    }
}

impl Connection {
    /// Starts `readers` at the end of their streams, drops `opening`, and reads until an error occurs.
    pub(super) async fn follow(self, mut readers: Vec<Reader>, opening: OwnedSemaphorePermit) -> Result<!> {
        match self {
            Self::Native(client) => native::follow(client, readers, opening).await,
            Self::Sse(connection) => {
                assert_eq!(readers.len(), 1, "HTTP/1.1 has one response at a time");
                connection.follow(readers.remove(0), opening).await
            }
            Self::Kafka(connection) => connection.follow(readers, opening).await,
            Self::Nats(connection) => connection.follow(readers, opening).await,
        }
    }
}
