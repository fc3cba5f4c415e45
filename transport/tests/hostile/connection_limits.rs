//! Tests of the connection limits: per client, for all clients, and per agent certificate.

use bytes::Bytes;
use quorate_certs::Role;
use quorate_transport::rpc::{RpcClient, RpcConnection};
use quorate_transport::{Code, DialError, Limits};

use super::honest_pair::HonestPair;
use super::raw_peer::{RawPeer, close_code};
use crate::common::{Agent, TEST_TIMEOUT, TestPki, with_timeout};

async fn connect(client: &RpcClient, pair: &HonestPair) -> Result<RpcConnection, DialError> {
    client.connect(pair.addr, TEST_TIMEOUT).await
}

/// Agents can still connect when clients hold every connection that they are allowed.
#[tokio::test]
async fn clients_cannot_use_connections_reserved_for_agents() {
    let pki = TestPki::new();
    let limits = Limits { connections_max: 12, connections_reserved: 6, ..Limits::default() };
    let pair = HonestPair::start(&pki, limits).await;
    let mut held = Vec::new();
    let clients: Vec<_> = (0..4)
        .map(|n| RpcClient::new(&pki.client(Role::Read, &format!("c{n}")), "test", 0, Limits::default()).unwrap())
        .collect();
    let mut busy = 0;
    for client in clients.iter().cycle().take(16) {
        match connect(client, &pair).await {
            Ok(connection) => held.push(connection),
            Err(error) => {
                assert_eq!(error.code(), Some(Code::Busy), "{error}");
                busy += 1;
            }
        }
    }
    assert_eq!((held.len(), busy), (6, 10));
    assert_eq!(pair.endpoint.stats().guests, 6);
    // The remaining connection slots are reserved for agents.
    pair.wait_until("those who were refused are gone", || pair.endpoint.stats().connections <= 8).await;
    let late = Agent::start(&pki, "late");
    late.endpoint.dial(pair.addr, None).await.unwrap();
    late.endpoint.send(pair.endpoint.node(), Bytes::from_static(b"in")).unwrap();
    drop(held);
    pair.wait_until("the connection slots are released", || pair.endpoint.stats().guests == 0).await;
    connect(&clients[0], &pair).await.unwrap();
    pair.assert_undisturbed().await;
}

/// The sum of one client's flow control windows is bounded, however many connections it opens. Another client still
/// gets a large window.
#[tokio::test]
async fn total_flow_control_window_of_one_client_is_bounded() {
    let pki = TestPki::new();
    let limits = Limits::default();
    let pair = HonestPair::start(&pki, limits.clone()).await;
    let greedy = RpcClient::new(&pki.client(Role::Read, "greedy"), "test", 0, Limits::default()).unwrap();
    let mut held = Vec::new();
    for _ in 0..60 {
        held.push(connect(&greedy, &pair).await.unwrap());
    }
    let granted = pair.endpoint.stats().guest_window_bytes;
    println!("60 connections of one client may have {granted} bytes under way");
    assert!(granted <= limits.client_windows_bytes_max + 60 * limits.guest_window_bytes_min);
    assert!(granted >= 60 * limits.guest_window_bytes_min);
    let modest = RpcClient::new(&pki.client(Role::Read, "modest"), "test", 0, Limits::default()).unwrap();
    let one = connect(&modest, &pair).await.unwrap();
    let more = pair.endpoint.stats().guest_window_bytes - granted;
    assert!(more >= 1 << 20, "the next one gets {more}");
    drop((held, one));
    pair.wait_until("the windows come back", || pair.endpoint.stats().guest_window_bytes == 0).await;
    pair.assert_undisturbed().await;
}

/// One agent certificate gets only a few connections, however many node keys it uses.
#[tokio::test]
async fn connections_per_agent_certificate_are_limited() {
    let pki = TestPki::new();
    let limits = Limits { connections_per_agent_max: 5, ..Limits::default() };
    let pair = HonestPair::start(&pki, limits).await;
    // Use up the attacker's five connections. The honest agent's connection does not count towards them, because it has
    // a different certificate.
    let mut held = Vec::new();
    for _ in 0..5 {
        let evil = RawPeer::new(&pki, pair.addr).await;
        let streams = evil.handshake().await;
        held.push((evil, streams));
    }
    pair.wait_until("five of it are peers", || pair.endpoint.peers().len() == 6).await;
    let sixth = RawPeer::new(&pki, pair.addr).await;
    assert_eq!(close_code(&sixth.conn).await, Code::Busy);
    let honest = Agent::start(&pki, "late");
    honest.endpoint.dial(pair.addr, None).await.unwrap();
    drop(held);
    let agent_connections = || pair.endpoint.stats().agents;
    pair.wait_until("the connection slots are released", || agent_connections() == 2).await;
    let again = RawPeer::new(&pki, pair.addr).await;
    let _streams = with_timeout(again.handshake()).await;
    pair.assert_undisturbed().await;
}
