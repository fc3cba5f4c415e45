//! Configures etcd, and calls `KV.Put` and `Maintenance.Status` of its gRPC API.

use super::tls::Credentials;
use crate::process;
use crate::workload::{RECORD, Survey};
use anyhow::{Context, Result, bail, ensure};
use bytes::BufMut;
use h2::client::SendRequest;
use http::{HeaderMap, HeaderValue, Request, Uri};
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::net::TcpStream;
use tokio::task::AbortHandle;

/// The HTTP/2 receive window in bytes, large enough never to delay a response.
const WINDOW_BYTES: u32 = 4 << 20;
/// The length of gRPC's message prefix: a compression flag and a 32-bit length.
const PREFIX_BYTES: usize = 5;

/// Returns the command of each member. etcd always syncs its log before it acknowledges.
pub(crate) fn members(
    program: &Path,
    dir: &Path,
    tls: &Credentials,
    clients: &[SocketAddr],
    peers: &[SocketAddr],
) -> Vec<Command> {
    let initial: Vec<_> = peers.iter().enumerate().map(|(index, peer)| format!("n{index}=https://{peer}")).collect();
    let member = |(index, (client, peer))| {
        let mut command = process::command(program);
        command.arg(format!("--name=n{index}")).arg("--data-dir").arg(dir.join(format!("n{index}")));
        command.args(["listen-client-urls", "advertise-client-urls"].map(|flag| format!("--{flag}=https://{client}")));
        command
            .args(["listen-peer-urls", "initial-advertise-peer-urls"].map(|flag| format!("--{flag}=https://{peer}")));
        command.arg(format!("--initial-cluster={}", initial.join(",")));
        command.arg(format!("--quota-backend-bytes={}", 8u64 << 30)).args(["--logger=zap", "--log-level=error"]);
        for side in ["", "peer-"] {
            command.arg(format!("--{side}client-cert-auth"));
            command.arg(format!("--{side}trusted-ca-file")).arg(&tls.ca_file);
            command.arg(format!("--{side}cert-file")).arg(&tls.cert_file);
            command.arg(format!("--{side}key-file")).arg(&tls.key_file);
        }
        command
    };
    clients.iter().zip(peers).enumerate().map(member).collect()
}

pub(crate) async fn survey(tls: &Credentials, addrs: &[SocketAddr]) -> Result<Survey> {
    let mut all = Vec::new();
    for addr in addrs {
        let connection = Connection::open(tls, *addr).await?;
        let uri = Uri::from_static("https://127.0.0.1/etcdserverpb.Maintenance/Status");
        all.push(Status::decode(&connection.call(uri, frame(&[])).await?).context("the status is malformed")?);
    }
    let leader = all.iter().position(|one| all.iter().all(|other| other.leader == one.member));
    let leader = leader.context("the members do not agree on a leader")?;
    Ok(Survey { leader, is_caught_up: all.iter().all(|one| one.applied_index == all[leader].applied_index) })
}

/// An HTTP/2 connection that carries concurrent calls. It is closed when all clones are dropped.
#[derive(Clone)]
pub(crate) struct Connection {
    sender: SendRequest<bytes::Bytes>,
    driver: AbortHandle,
}

impl Connection {
    pub(crate) async fn open(tls: &Credentials, addr: SocketAddr) -> Result<Self> {
        let stream = tls.handshake(TcpStream::connect(addr).await?).await?;
        let mut builder = h2::client::Builder::new();
        builder.initial_window_size(WINDOW_BYTES).initial_connection_window_size(WINDOW_BYTES);
        // h2 writes each large frame separately, so the buffer combines them into few TLS records and system calls.
        let (sender, driver) = builder.handshake(tokio::io::BufWriter::with_capacity(64 << 10, stream)).await?;
        Ok(Self { sender, driver: tokio::spawn(driver).abort_handle() })
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.driver.is_finished()
    }

    /// Puts a record under a new key. Keys ascend, like the offsets of a log.
    pub(crate) async fn append(&self) -> Result<()> {
        static NEXT_KEY: AtomicU64 = AtomicU64::new(0);
        let key = NEXT_KEY.fetch_add(1, Ordering::Relaxed).to_be_bytes();
        let uri = Uri::from_static("https://127.0.0.1/etcdserverpb.KV/Put");
        self.call(uri, frame(&[&key, &RECORD])).await.map(drop)
    }

    /// Makes a unary call, and returns the response with its prefix.
    async fn call(&self, uri: Uri, message: Vec<u8>) -> Result<Vec<u8>> {
        let request = Request::post(uri)
            .header(http::header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"))
            .header(http::header::TE, HeaderValue::from_static("trailers"));
        let (response, mut upload) = self.sender.clone().ready().await?.send_request(request.body(())?, false)?;
        upload.send_data(message.into(), true)?;
        let (head, mut body) = response.await?.into_parts();
        let mut message = Vec::new();
        while let Some(chunk) = body.data().await.transpose()? {
            body.flow_control().release_capacity(chunk.len())?;
            message.extend_from_slice(&chunk);
        }
        // A response without a message has its status in the headers.
        check_status(&body.trailers().await?.unwrap_or(head.headers))?;
        ensure!(message.len() >= PREFIX_BYTES, "etcd sent no response message");
        Ok(message)
    }
}

fn check_status(trailers: &HeaderMap) -> Result<()> {
    match trailers.get("grpc-status") {
        Some(status) if status == "0" => Ok(()),
        status => bail!("etcd returned the status {status:?}: {:?}", trailers.get("grpc-message")),
    }
}

/// Encodes a gRPC message whose fields 1, 2 and so on are the byte strings `fields`.
fn frame(fields: &[&[u8]]) -> Vec<u8> {
    let mut out = Vec::with_capacity(RECORD.len() + 32);
    out.put_bytes(0, PREFIX_BYTES);
    for (number, field) in (1u8..).zip(fields) {
        out.push(number << 3 | 2);
        let mut length = field.len();
        while length >= 0x80 {
            out.push(length as u8 | 0x80);
            length >>= 7;
        }
        out.push(length as u8);
        out.extend_from_slice(field);
    }
    let length = (out.len() - PREFIX_BYTES) as u32;
    out[1..PREFIX_BYTES].copy_from_slice(&length.to_be_bytes());
    out
}

/// The fields of `StatusResponse` that the benchmark needs.
#[derive(Debug, PartialEq)]
struct Status {
    member: u64,
    leader: u64,
    applied_index: u64,
}

impl Status {
    fn decode(framed: &[u8]) -> Option<Self> {
        let message = framed.get(PREFIX_BYTES..)?;
        let (_, header) = field(message, 1)?;
        Some(Self { member: field(header, 2)?.0, leader: field(message, 4)?.0, applied_index: field(message, 7)?.0 })
    }
}

/// Returns the integer value and the bytes of a protobuf field, which are zero and empty if it is absent.
/// Returns `None` if the message is malformed or has fixed-width fields.
fn field(mut message: &[u8], number: u64) -> Option<(u64, &[u8])> {
    while !message.is_empty() {
        let (tag, value) = (varint(&mut message)?, varint(&mut message)?);
        let bytes = match tag & 7 {
            0 => &[],
            2 => message.split_off(..usize::try_from(value).ok()?)?,
            _ => return None,
        };
        if tag >> 3 == number {
            return Some((value, bytes));
        }
    }
    Some((0, &[]))
}

fn varint(input: &mut &[u8]) -> Option<u64> {
    let last = input.iter().take(10).position(|byte| byte & 0x80 == 0)?;
    Some(input.split_off(..=last)?.iter().rev().fold(0, |value, byte| value << 7 | u64::from(byte & 0x7f)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn put_request_has_a_prefix_and_varint_lengths() {
        let framed = frame(&[b"k", &RECORD]);
        assert_eq!(framed[..11], [0, 0, 0, 1, 6, 0x0a, 1, b'k', 0x12, 0x80, 2]);
        assert_eq!(framed[11..], RECORD);
    }

    #[test]
    fn status_skips_unknown_fields_and_rejects_truncation() {
        let framed = b"\0\0\0\0\x11\x0a\x05\x08\x01\x10\xac\x02\x12\x033.5\x20\xac\x02\x38\x09";
        assert_eq!(Status::decode(framed), Some(Status { member: 300, leader: 300, applied_index: 9 }));
        for length in [3, 9, 15, 19] {
            assert_eq!(Status::decode(&framed[..length]), None, "{length}");
        }
    }

    #[test]
    fn only_status_zero_is_an_acknowledgement() {
        let trailers = |status| {
            HeaderMap::from_iter([(http::HeaderName::from_static("grpc-status"), HeaderValue::from_static(status))])
        };
        assert!(check_status(&trailers("0")).is_ok());
        assert!(check_status(&trailers("14")).is_err());
        assert!(check_status(&HeaderMap::new()).is_err());
    }
}
