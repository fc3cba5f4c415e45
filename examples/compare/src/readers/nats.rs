//! Readers that are ephemeral push consumers of NATS JetStream.

use super::tally::Reader;
use crate::systems::nats;
use crate::systems::tls::Credentials;
use anyhow::{Context, Result, bail, ensure};
use serde_json::json;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::sync::OwnedSemaphorePermit;
use tokio_rustls::client::TlsStream;

pub(super) struct Connection {
    socket: BufReader<TlsStream<TcpStream>>,
    /// Another connection, which creates the consumers.
    api: nats::Connection,
}

impl Connection {
    /// Connects, and waits for the response to a ping.
    pub(super) async fn open(tls: &Credentials, addr: SocketAddr, api: nats::Connection) -> Result<Self> {
        let mut this = Self { socket: BufReader::new(nats::handshake(tls, addr).await?), api };
        this.send("CONNECT {\"verbose\":false}\r\nPING\r\n").await?;
        let mut line = String::new();
        while !line.starts_with("PONG") {
            this.read_line(&mut line).await?;
        }
        Ok(this)
    }

    async fn send(&mut self, text: &str) -> Result<()> {
        self.socket.write_all(text.as_bytes()).await?;
        Ok(self.socket.flush().await?)
    }

    /// Replaces `line` with the next line, and responds if that is a ping.
    async fn read_line(&mut self, line: &mut String) -> Result<()> {
        line.clear();
        ensure!(self.socket.read_line(line).await? > 0, "NATS closed the connection");
        match line.split_ascii_whitespace().next() {
            Some("PING") => self.send("PONG\r\n").await,
            Some("MSG" | "PONG" | "INFO") => Ok(()),
            _ => bail!("NATS sent {line:?}"),
        }
    }

    pub(super) async fn follow(mut self, mut readers: Vec<Reader>, opening: OwnedSemaphorePermit) -> Result<!> {
        for (subscription, reader) in readers.iter().enumerate() {
            self.subscribe(subscription, &reader.stream).await?;
        }
        drop(opening);
        let mut line = String::new();
        let mut payload = Vec::new();
        loop {
            self.read_line(&mut line).await?;
            let Some(words) = line.strip_prefix("MSG ") else { continue };
            let mut words = words.split_ascii_whitespace();
            let reader = words.nth(1).and_then(|subscription| readers.get_mut(subscription.parse::<usize>().ok()?));
            let length = words.next_back().and_then(|length| length.parse::<usize>().ok());
            let (reader, length) = reader.zip(length).with_context(|| format!("NATS sent {line:?}"))?;
            payload.resize(length + 2, 0);
            self.socket.read_exact(&mut payload).await?;
            reader.receive(&payload)?;
        }
    }

    /// Creates a consumer with the settings of an ordered consumer, except for flow control and heartbeats.
    async fn subscribe(&mut self, subscription: usize, subject: &str) -> Result<()> {
        static NEXT_INBOX: AtomicU64 = AtomicU64::new(0);
        let inbox = format!("d.{}", NEXT_INBOX.fetch_add(1, Ordering::Relaxed));
        self.send(&format!("SUB {inbox} {subscription}\r\n")).await?;
        let config = json!({
            "deliver_subject": inbox, "filter_subject": subject, "deliver_policy": "new", "ack_policy": "none",
            "max_deliver": 1, "mem_storage": true, "num_replicas": 1,
        });
        let request = json!({ "stream_name": "bench", "config": config });
        self.api.call("$JS.API.CONSUMER.CREATE.bench", request).await.map(drop)
    }
}
