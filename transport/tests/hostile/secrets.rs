//! Tests that the endpoint leaks no secrets. It issues no session tickets, because a ticket would let the next
//! handshake skip certificate verification. It also writes no TLS key logs. (Threat table rows 10 and 28.)

use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use quorate_certs::{Role, Tls, Verdict};
use quorate_transport::Limits;
use quorate_transport::rpc::{self, RpcClient};
use rustls::client::{ClientSessionStore, Resumption, Tls12ClientSessionValue, Tls13ClientSessionValue};
use rustls::{NamedGroup, pki_types::ServerName};

use super::honest_pair::HonestPair;
use super::raw_peer::PEER;
use crate::common::{Agent, TEST_TIMEOUT, TestPki, loopback, with_timeout};

/// A session store that counts the tickets that a server issues.
#[derive(Debug, Default)]
struct TicketCounter {
    tickets: AtomicUsize,
}

impl ClientSessionStore for TicketCounter {
    fn set_kx_hint(&self, _: ServerName<'static>, _: NamedGroup) {}
    fn kx_hint(&self, _: &ServerName<'_>) -> Option<NamedGroup> {
        None
    }
    fn set_tls12_session(&self, _: ServerName<'static>, _: Tls12ClientSessionValue) {}
    fn tls12_session(&self, _: &ServerName<'_>) -> Option<Tls12ClientSessionValue> {
        None
    }
    fn remove_tls12_session(&self, _: &ServerName<'static>) {}
    fn insert_tls13_ticket(&self, _: ServerName<'static>, _: Tls13ClientSessionValue) {
        self.tickets.fetch_add(1, Ordering::Relaxed);
    }
    fn take_tls13_ticket(&self, _: &ServerName<'static>) -> Option<Tls13ClientSessionValue> {
        None
    }
}

/// A client that asks for session tickets and 0-RTT gets neither, on any protocol.
#[tokio::test]
async fn server_offers_no_session_tickets_or_0rtt() {
    let pki = TestPki::new();
    let pair = HonestPair::start(&pki, Limits::default()).await;
    for alpn in [PEER, b"quorate-bulk/1", rpc::ALPN] {
        let ticket_counter = Arc::new(TicketCounter::default());
        let mut tls = Tls::new(&pki.agent("x")).unwrap().client(alpn, &Verdict::new()).unwrap();
        tls.resumption = Resumption::store(ticket_counter.clone());
        tls.enable_early_data = true;
        let crypto = quinn::crypto::rustls::QuicClientConfig::try_from(tls).unwrap();
        let config = quinn::ClientConfig::new(Arc::new(crypto));
        let port = quinn::Endpoint::client(loopback()).unwrap();
        for _ in 0..3 {
            let connecting = port.connect_with(config.clone(), pair.addr, &pki.cluster.agent_dns()).unwrap();
            let Err(connecting) = connecting.into_0rtt() else { panic!("early data") };
            let conn = with_timeout(connecting).await.unwrap();
            // Wait long enough for any session tickets to arrive with the server's first data, but not so long that the
            // server times out waiting for a Hello message.
            pair.wait_for_heartbeats(5).await;
            conn.close(0_u32.into(), b"");
        }
        assert_eq!(ticket_counter.tickets.load(Ordering::Relaxed), 0, "{}", String::from_utf8_lossy(alpn));
    }
    pair.assert_undisturbed().await;
}

const CHILD: &str = "hostile::secrets::handshake_with_sslkeylogfile_set";

/// The endpoint ignores the environment variable `SSLKEYLOGFILE`, because honouring it would write every connection's
/// keys to a file. The variable must be set at process start, so the handshakes run in a child process.
#[test]
fn sslkeylogfile_is_ignored() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("keys");
    let output = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", CHILD, "--nocapture"])
        .env("SSLKEYLOGFILE", &file)
        .output()
        .unwrap();
    let stdout = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && stdout.contains("connected both ways"), "{stdout}");
    assert!(!file.exists(), "keys were written: {}", std::fs::read_to_string(&file).unwrap_or_default());
}

/// A helper that `sslkeylogfile_is_ignored` runs as a child process, with `SSLKEYLOGFILE` set. When run directly, it
/// only tests plain handshakes.
#[tokio::test]
async fn handshake_with_sslkeylogfile_set() {
    let pki = TestPki::new();
    let (a, b) = (Agent::start(&pki, "a"), Agent::start(&pki, "b"));
    a.endpoint.dial(b.addr, None).await.unwrap();
    b.endpoint.dial(a.addr, Some(a.node)).await.unwrap();
    let client = RpcClient::new(&pki.client(Role::Read, "c"), "test", 0, Limits::default()).unwrap();
    client.connect(a.addr, TEST_TIMEOUT).await.unwrap();
    println!("connected both ways");
}
