//! Peers that use quinn directly and build handshake messages manually, so that tests can send arbitrary data. This is
//! an independent implementation that does not use the crate's frame or handshake encoders.

use std::net::SocketAddr;
use std::sync::Arc;

use quorate_certs::{Tls, Verdict};
use quorate_transport::{Code, NodeKey};
use serde::Serialize;

use crate::common::{TestPki, loopback, with_timeout};

pub const PEER: &[u8] = b"quorate-peer/1";

/// Opens a raw QUIC connection to `agent` with a valid agent certificate, without running the application handshake.
pub async fn raw_connect(pki: &TestPki, agent: SocketAddr, alpn: &[u8]) -> quinn::Connection {
    raw_connect_from(&quinn::Endpoint::client(loopback()).unwrap(), pki, agent, alpn).await
}

pub async fn raw_connect_from(
    endpoint: &quinn::Endpoint,
    pki: &TestPki,
    agent: SocketAddr,
    alpn: &[u8],
) -> quinn::Connection {
    raw_connect_with(endpoint, pki, agent, alpn, quinn::TransportConfig::default()).await
}

pub async fn raw_connect_with(
    endpoint: &quinn::Endpoint,
    pki: &TestPki,
    agent: SocketAddr,
    alpn: &[u8],
    transport: quinn::TransportConfig,
) -> quinn::Connection {
    let tls = Tls::new(&pki.agent("evil")).unwrap().client(alpn, &Verdict::new()).unwrap();
    let crypto = quinn::crypto::rustls::QuicClientConfig::try_from(tls).unwrap();
    let mut config = quinn::ClientConfig::new(Arc::new(crypto));
    config.transport_config(Arc::new(transport));
    with_timeout(endpoint.connect_with(config, agent, &pki.cluster.agent_dns()).unwrap()).await.unwrap()
}

pub async fn close_code(conn: &quinn::Connection) -> Code {
    match with_timeout(conn.closed()).await {
        quinn::ConnectionError::ApplicationClosed(close) => Code::from_number(close.error_code.into_inner()),
        other => panic!("not closed by the agent: {other}"),
    }
}

pub fn framed(body: &[u8]) -> Vec<u8> {
    [&u32::try_from(body.len()).unwrap().to_be_bytes(), body].concat()
}

/// An independent definition of the Hello payload.
#[derive(Serialize, Clone)]
pub struct Hello {
    pub min: u16,
    pub max: u16,
    pub version: String,
    pub features: u64,
    pub cluster: serde_bytes::ByteArray<16>,
    pub name: String,
    pub key: serde_bytes::ByteArray<32>,
    pub boot_epoch: u64,
    pub boot_id: u64,
    pub log_id: Option<serde_bytes::ByteArray<16>>,
    pub advertised: Option<SocketAddr>,
    pub port: u16,
    pub observed: SocketAddr,
}

pub struct RawPeer {
    pub conn: quinn::Connection,
    pub key: aws_lc_rs::signature::Ed25519KeyPair,
    pub hello: Hello,
}

impl RawPeer {
    pub async fn new(pki: &TestPki, agent: SocketAddr) -> Self {
        let conn = raw_connect(pki, agent, PEER).await;
        let (_, pkcs8) = NodeKey::generate().unwrap();
        Self::from_connection(pki, agent, conn, &pkcs8)
    }

    pub fn from_connection(pki: &TestPki, agent: SocketAddr, conn: quinn::Connection, pkcs8: &[u8]) -> Self {
        let key = NodeKey::load(pkcs8).unwrap();
        let hello = Hello {
            min: 1,
            max: 1,
            version: "evil".to_owned(),
            features: 0,
            cluster: serde_bytes::ByteArray::new(pki.cluster.to_bytes()),
            name: "evil".to_owned(),
            key: serde_bytes::ByteArray::new(key.public()),
            boot_epoch: 1,
            boot_id: 1,
            log_id: None,
            advertised: None,
            port: 1,
            observed: agent,
        };
        Self { conn, key: aws_lc_rs::signature::Ed25519KeyPair::from_pkcs8(pkcs8).unwrap(), hello }
    }

    /// Encodes the Hello frame and signs it with our own key, even if the payload names a different key.
    pub fn hello_frame(&self) -> Vec<u8> {
        let mut body = vec![1];
        rmp_serde::encode::write_named(&mut body, &self.hello).unwrap();
        let mut exported = [0; 64];
        self.conn.export_keying_material(&mut exported, b"EXPORTER-quorate-hello", &body).unwrap();
        body.extend_from_slice(self.key.sign(&exported).as_ref());
        framed(&body)
    }

    pub async fn send_on_new_stream(&self, bytes: &[u8]) -> (quinn::SendStream, quinn::RecvStream) {
        let (mut send, recv) = self.conn.open_bi().await.unwrap();
        send.write_all(bytes).await.unwrap();
        (send, recv)
    }

    /// Completes a valid application handshake, and returns the frame stream.
    pub async fn handshake(&self) -> (quinn::SendStream, quinn::RecvStream) {
        let (mut send, mut recv) = self.send_on_new_stream(&self.hello_frame()).await;
        let mut length = [0; 4];
        with_timeout(recv.read_exact(&mut length)).await.unwrap();
        let mut welcome = vec![0; u32::from_be_bytes(length) as usize];
        with_timeout(recv.read_exact(&mut welcome)).await.unwrap();
        assert_eq!(welcome[0], 2);
        send.write_all(&framed(&[3])).await.unwrap();
        (send, recv)
    }
}
