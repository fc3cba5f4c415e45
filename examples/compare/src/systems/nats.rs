//! Configures NATS JetStream, and makes pipelined requests in its text protocol.

use super::tls::Credentials;
use crate::process;
use crate::workload::{Distance, MEMBERS, RECORD, Survey};
use anyhow::{Context, Result, bail, ensure};
use bytes::{Buf, Bytes, BytesMut};
use serde::Deserialize;
use serde_json::{Value, json};
use std::borrow::Cow;
use std::collections::HashMap;
use std::io::Write;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;
use tokio_rustls::client::TlsStream;

/// The maximum number of requests that wait to be written, and that one write combines.
const QUEUE_MAX: usize = 1024;
/// The consumers that the stream allows if it has readers. The default of NATS 2.15 is 1,000.
const CONSUMERS_MAX: u32 = 20_000;

/// Writes the configuration of each member and returns its command.
pub(crate) fn members(
    program: &Path,
    dir: &Path,
    tls: &Credentials,
    clients: &[SocketAddr],
    peers: &[SocketAddr],
    distance: Distance,
) -> Result<Vec<Command>> {
    let text = |path: &Path| path.to_string_lossy().into_owned();
    let tls = json!({
        "ca_file": text(&tls.ca_file), "cert_file": text(&tls.cert_file), "key_file": text(&tls.key_file), "verify": true,
    });
    let routes: Vec<_> = peers.iter().map(|peer| format!("nats://{}", distance.addrs(*peer).1)).collect();
    let member = |(index, (client, peer)): (usize, (&SocketAddr, &SocketAddr))| {
        let (listen, advertise) = distance.addrs(*peer);
        let config = json!({
            "server_name": format!("n{index}"),
            "listen": client,
            "tls": tls,
            // By default, JetStream acknowledges first and syncs within two minutes.
            "jetstream": { "store_dir": text(&dir.join(format!("n{index}"))), "sync_interval": "always" },
            "cluster": { "name": "compare", "listen": listen, "advertise": advertise, "routes": routes, "tls": tls },
        });
        let path = dir.join(format!("n{index}.conf"));
        std::fs::write(&path, serde_json::to_string_pretty(&config)?)?;
        let mut command = process::command(program);
        command.arg("--config").arg(path);
        Ok(command)
    };
    clients.iter().zip(peers).enumerate().map(member).collect()
}

/// Creates the stream, unless it exists. Fails while the cluster is forming.
pub(crate) async fn create_stream(
    tls: &Credentials,
    addr: SocketAddr,
    has_readers: bool,
    distance: Distance,
) -> Result<()> {
    let connection = Connection::open(tls, addr).await?;
    // Requests are dropped until JetStream has a leader. A cheap one with a short timeout detects that leader early.
    let patience = Duration::from_millis(50) + 2 * distance.round_trip();
    while timeout(patience, connection.call("$JS.API.STREAM.NAMES", json!({}))).await.is_err() {}
    let mut config = json!({ "name": "bench", "subjects": ["bench"], "storage": "file", "num_replicas": MEMBERS });
    if has_readers {
        config["subjects"] = json!(["bench", "quiet.*"]);
        config["max_consumers"] = CONSUMERS_MAX.into();
    }
    connection.call("$JS.API.STREAM.CREATE.bench", config).await.map(drop)
}

pub(crate) async fn survey(tls: &Credentials, addrs: &[SocketAddr]) -> Result<Survey> {
    let mut all = Vec::new();
    for addr in addrs {
        let connection = Connection::open(tls, *addr).await?;
        all.push(connection.call("$JS.API.STREAM.INFO.bench", json!({})).await?["cluster"].take());
    }
    let leader = (0..MEMBERS).find(|index| all.iter().all(|view| view["leader"] == format!("n{index}")));
    let leader = leader.context("the members do not agree on the stream's leader")?;
    let is_current = |replica: &&Value| replica["current"] == true && replica["lag"].as_u64().unwrap_or(0) == 0;
    let current = all[leader]["replicas"].as_array().into_iter().flatten().filter(is_current).count();
    Ok(Survey { leader, is_caught_up: current == MEMBERS - 1 })
}

/// Returns the index of the member that leads the stream or consumer which `info` describes.
pub(crate) fn leader_in(info: &Value) -> Result<usize> {
    (0..MEMBERS).find(|index| info["cluster"]["leader"] == format!("n{index}")).context("JetStream names no leader")
}

pub(crate) async fn handshake(tls: &Credentials, addr: SocketAddr) -> Result<TlsStream<TcpStream>> {
    let mut socket = TcpStream::connect(addr).await?;
    // The server sends one line before the TLS handshake.
    let mut info = String::new();
    BufReader::new(&mut socket).read_line(&mut info).await?;
    ensure!(info.starts_with("INFO "), "NATS sent {info:?} instead of INFO");
    tls.handshake(socket).await
}

struct Request {
    subject: Cow<'static, str>,
    payload: Bytes,
    reply: oneshot::Sender<Bytes>,
}

/// A connection that carries concurrent requests. It is closed when all clones are dropped.
#[derive(Clone)]
pub(crate) struct Connection(mpsc::Sender<Request>);

impl Connection {
    pub(crate) async fn open(tls: &Credentials, addr: SocketAddr) -> Result<Self> {
        static NEXT_INBOX: AtomicU64 = AtomicU64::new(0);
        let stream = handshake(tls, addr).await?;
        let (sender, requests) = mpsc::channel(QUEUE_MAX);
        tokio::spawn(drive(stream, NEXT_INBOX.fetch_add(1, Ordering::Relaxed), requests));
        Ok(Self(sender))
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.0.is_closed()
    }

    /// Publishes a record to the stream, and waits for JetStream's acknowledgement.
    pub(crate) async fn append(&self) -> Result<()> {
        self.publish("bench".into(), Bytes::from_static(&RECORD)).await
    }

    /// Publishes `payload`, and waits for JetStream's acknowledgement.
    pub(crate) async fn publish(&self, subject: Cow<'static, str>, payload: Bytes) -> Result<()> {
        check_ack(&self.request(subject, payload).await?)
    }

    /// Calls the JetStream API.
    pub(crate) async fn call(&self, subject: impl Into<Cow<'static, str>>, body: Value) -> Result<Value> {
        let reply = self.request(subject.into(), body.to_string().into()).await?;
        let reply: Value = serde_json::from_slice(&reply).context("JetStream is not available")?;
        ensure!(reply["error"].is_null(), "JetStream returned {}", reply["error"]);
        Ok(reply)
    }

    async fn request(&self, subject: Cow<'static, str>, payload: Bytes) -> Result<Bytes> {
        let (reply, replied) = oneshot::channel();
        // If the connection is closed, the request is dropped together with `reply`.
        let _ = self.0.send(Request { subject, payload, reply }).await;
        replied.await.context("NATS closed the connection")
    }
}

/// Writes requests and dispatches replies. Both proceed independently, so that full socket buffers cannot deadlock.
async fn drive(stream: TlsStream<TcpStream>, inbox: u64, mut requests: mpsc::Receiver<Request>) -> Result<()> {
    let (mut reader, mut writer) = tokio::io::split(stream);
    let (mut input, mut output, mut batch) = (BytesMut::new(), Vec::new(), Vec::new());
    let options = json!({ "verbose": false, "headers": true, "no_responders": true });
    output.extend(format!("CONNECT {options}\r\nSUB r.{inbox}.* 1\r\n").bytes());
    let (mut pending, mut next_id, mut is_flushed) = (HashMap::new(), 0u64, true);
    loop {
        input.reserve(16 << 10);
        let send =
            async { if output.is_empty() { writer.flush().await.map(|()| 0) } else { writer.write(&output).await } };
        tokio::select! {
            count = requests.recv_many(&mut batch, QUEUE_MAX) => {
                if count == 0 {
                    return Ok(());
                }
                for Request { subject, payload, reply } in batch.drain(..) {
                    next_id += 1;
                    encode_publish(&mut output, &subject, inbox, next_id, &payload)?;
                    pending.insert(next_id, reply);
                }
            }
            written = send, if !(output.is_empty() && is_flushed) => {
                is_flushed = output.drain(..written?).len() == 0;
            }
            read = reader.read_buf(&mut input) => {
                ensure!(read? > 0, "NATS closed the connection");
                while let Some(frame) = decode(&mut input)? {
                    match frame {
                        Frame::Reply { id, payload } => drop(pending.remove(&id).map(|reply| reply.send(payload))),
                        Frame::Ping => output.extend_from_slice(b"PONG\r\n"),
                        Frame::Other => {}
                    }
                }
            }
        }
    }
}

fn encode_publish(out: &mut impl Write, subject: &str, inbox: u64, id: u64, payload: &[u8]) -> std::io::Result<()> {
    write!(out, "PUB {subject} r.{inbox}.{id} {}\r\n", payload.len())?;
    out.write_all(payload)?;
    out.write_all(b"\r\n")
}

#[derive(Debug, PartialEq)]
enum Frame {
    /// The payload starts with the headers, if there are any. Only errors such as "no responders" have them.
    Reply {
        id: u64,
        payload: Bytes,
    },
    Ping,
    Other,
}

/// Removes the first frame from `input`, if it is complete.
fn decode(input: &mut BytesMut) -> Result<Option<Frame>> {
    let Some(end) = input.iter().position(|byte| *byte == b'\n') else { return Ok(None) };
    let line = std::str::from_utf8(&input[..end])?;
    let mut words = line.split_ascii_whitespace();
    let frame = match words.next() {
        Some("MSG" | "HMSG") => {
            let id = words.next().and_then(|subject| subject.rsplit('.').next()?.parse().ok());
            let length = words.next_back().and_then(|length| length.parse::<u32>().ok());
            let (id, length) = id.zip(length).with_context(|| format!("NATS sent the malformed line {line:?}"))?;
            let (start, length) = (end + 1, length as usize);
            if input.len() < start + length + 2 {
                return Ok(None);
            }
            let payload = input.split_to(start + length + 2).freeze().slice(start..start + length);
            return Ok(Some(Frame::Reply { id, payload }));
        }
        Some("PING") => Frame::Ping,
        Some("INFO" | "PONG" | "+OK") => Frame::Other,
        _ => bail!("NATS sent {line:?}"),
    };
    input.advance(end + 1);
    Ok(Some(frame))
}

fn check_ack(reply: &[u8]) -> Result<()> {
    #[derive(Deserialize)]
    struct PublishAck {
        seq: u64,
        error: Option<Value>,
    }
    match serde_json::from_slice(reply) {
        Ok(PublishAck { seq: 1.., error: None }) => Ok(()),
        _ => bail!("JetStream returned {:?}", String::from_utf8_lossy(reply)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn publish_names_its_reply_subject_and_length() -> Result<()> {
        let mut out = Vec::new();
        encode_publish(&mut out, "bench", 3, 17, b"hello")?;
        assert_eq!(out, b"PUB bench r.3.17 5\r\nhello\r\n");
        Ok(())
    }

    #[test]
    fn frames_are_decoded_wherever_the_input_is_split() -> Result<()> {
        let wire = b"INFO {}\r\nMSG r.0.7 1 4\r\na\r\nb\r\nPING\r\nHMSG r.0.8 1 16 16\r\nNATS/1.0 503\r\n\r\n\r\n";
        let reply = |id, payload: &'static str| Frame::Reply { id, payload: payload.into() };
        for size in 1..=wire.len() {
            let (mut input, mut frames) = (BytesMut::new(), Vec::new());
            for chunk in wire.chunks(size) {
                input.extend_from_slice(chunk);
                while let Some(frame) = decode(&mut input)? {
                    frames.push(frame);
                }
            }
            assert_eq!(frames, [Frame::Other, reply(7, "a\r\nb"), Frame::Ping, reply(8, "NATS/1.0 503\r\n\r\n")]);
        }
        assert!(decode(&mut BytesMut::from("-ERR 'Slow Consumer'\r\n")).is_err());
        Ok(())
    }

    #[test]
    fn only_a_sequence_number_is_an_acknowledgement() {
        assert!(check_ack(br#"{"stream":"bench","seq":12}"#).is_ok());
        assert!(check_ack(br#"{"error":{"code":503},"stream":"bench","seq":0}"#).is_err());
        assert!(check_ack(b"NATS/1.0 503\r\n\r\n").is_err());
    }
}
