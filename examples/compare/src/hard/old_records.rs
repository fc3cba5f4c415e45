//! Reads a log from its start, at a member that has it on its own disk.

use super::writer::Log;
use crate::cluster::{Access, Cluster};
use crate::systems::nats;
use anyhow::{Context, Result, bail, ensure};
use quorate_protocol::api::TailFrom;
use serde_json::json;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};

/// The number of messages that one request fetches from NATS.
const PULL_BATCH: usize = 64;

/// Reads the first `count` records of the cluster's main log, and returns the size of their values.
pub(crate) async fn read(cluster: &Cluster, log: &Log, count: usize) -> Result<usize> {
    let mut bytes = 0;
    match (log, cluster.access()) {
        (Log::Quorate(client), _) => {
            let mut tail = client.tail(TailFrom::default());
            for _ in 0..count {
                bytes += tail.next().await.context("records are missing")??.stored.record.value.len();
            }
        }
        (Log::Nats(api, _), Access::Protocol(endpoints)) => {
            let config = json!({ "ack_policy": "none", "mem_storage": true, "num_replicas": 1 });
            let request = json!({ "stream_name": "bench", "config": config });
            let consumer = api.call("$JS.API.CONSUMER.CREATE.bench", request).await?;
            let name = consumer["name"].as_str().context("the consumer has no name")?;
            let addr = endpoints.addrs[nats::leader_in(&consumer)?];
            let mut socket = BufReader::new(nats::handshake(&endpoints.tls, addr).await?);
            socket.write_all(b"CONNECT {\"verbose\":false}\r\nSUB pulled 1\r\n").await?;
            let (mut line, mut payload) = (String::new(), Vec::new());
            for received in 0..count {
                if received % PULL_BATCH == 0 {
                    let batch = PULL_BATCH.min(count - received).to_string();
                    let pull =
                        format!("PUB $JS.API.CONSUMER.MSG.NEXT.bench.{name} pulled {}\r\n{batch}\r\n", batch.len());
                    socket.write_all(pull.as_bytes()).await?;
                    socket.flush().await?;
                }
                line.clear();
                while !line.starts_with("MSG ") {
                    line.clear();
                    ensure!(socket.read_line(&mut line).await? > 0, "NATS closed the connection");
                    if line.starts_with("PING") {
                        socket.write_all(b"PONG\r\n").await?;
                    }
                }
                let length: usize = line.split_ascii_whitespace().next_back().unwrap_or_default().parse()?;
                payload.resize(length + 2, 0);
                socket.read_exact(&mut payload).await?;
                bytes += length;
            }
        }
        (Log::Nats(..), Access::CommandLine(_)) => bail!("the log belongs to another cluster"),
    }
    Ok(bytes)
}
