//! Holders of join tokens, valid or not, who try to do more than send one small request.

use std::assert_matches;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use quorate_certs::{JOIN_ALPN, JoinToken, Joiner, Refusal, Tls, Verdict};
use quorate_transport::{Code, DialError, Event, Limits, join};
use tokio::sync::oneshot;

use super::honest_pair::HonestPair;
use super::own_cluster::OwnCluster;
use super::raw_peer::{PEER, close_code, framed};
use crate::common::{Agent, TEST_TIMEOUT, loopback, with_timeout};

async fn request(addr: SocketAddr, token: JoinToken) -> Result<Bytes, DialError> {
    join::request(addr, &Joiner::with_token(&token).unwrap(), "request".into(), TEST_TIMEOUT).await
}

async fn raw_connect(addr: SocketAddr, tls: rustls::ClientConfig, server_name: &str) -> quinn::Connection {
    let config = quinn::ClientConfig::new(Arc::new(quinn::crypto::rustls::QuicClientConfig::try_from(tls).unwrap()));
    let endpoint = quinn::Endpoint::client(loopback()).unwrap();
    with_timeout(endpoint.connect_with(config, addr, server_name).unwrap()).await.unwrap()
}

/// Waits for a request that was made with `token`.
async fn next_request(agent: &mut Agent, token: &JoinToken) -> oneshot::Sender<Bytes> {
    let pick = |event| match event {
        Event::Join { key, request, reply, .. } => {
            assert_eq!((key, &request[..]), (token.key_hash(), &b"request"[..]));
            Some(reply)
        }
        _ => None,
    };
    agent.wait_for_event(pick).await
}

#[tokio::test]
async fn only_listed_token_reaches_application() {
    let mut cluster = OwnCluster::new();
    let (valid, revoked) = (cluster.token(), cluster.token());
    cluster.table.revoked.push(revoked.key_hash());
    let mut agent = cluster.start_new("agent");
    for (token, expected) in
        [(revoked, Refusal::Revoked), (JoinToken::generate(valid.authority()).unwrap(), Refusal::UnknownKey)]
    {
        assert_eq!(request(agent.addr, token).await, Err(DialError::TheyRefused { addr: agent.addr, why: expected }));
    }
    let foreign = request(agent.addr, OwnCluster::new().token()).await;
    assert_eq!(foreign, Err(DialError::NotTrusted { addr: agent.addr, why: Refusal::OtherAuthority }));

    let largest = Bytes::from(vec![7; join::RESPONSE_BYTES_MAX]);
    let response = tokio::spawn(request(agent.addr, valid.clone()));
    next_request(&mut agent, &valid).await.send(largest.clone()).unwrap();
    assert_eq!(response.await.unwrap(), Ok(largest));

    cluster.table.authorities.clear();
    agent.endpoint.set_policy(cluster.policy());
    assert_eq!(request(agent.addr, valid).await.unwrap_err().refusal(), Some(&Refusal::NoJoining));
}

#[tokio::test]
async fn joining_and_other_protocols_do_not_share_certificates() {
    let mut cluster = OwnCluster::new();
    let identity = cluster.agent("evil");
    let (attacked, honest) = (cluster.start_new("attacked"), cluster.start_new("honest"));
    let pair = HonestPair::from_agents(attacked, honest).await;
    let name = identity.cluster().agent_dns();
    let nameless = Joiner::for_renewal(&identity, None).unwrap().client(&Verdict::new()).unwrap();
    let named = Tls::new(&identity).unwrap().client(JOIN_ALPN, &Verdict::new()).unwrap();
    let rpc = quorate_transport::rpc::ALPN;
    let attempts: [(_, &[&[u8]]); 5] = [
        (&nameless, &[PEER]),
        (&nameless, &[b"quorate-bulk/1"]),
        (&nameless, &[rpc]),
        (&nameless, &[JOIN_ALPN, rpc]),
        (&named, &[JOIN_ALPN]),
    ];
    for (tls, alpns) in attempts {
        let mut tls = tls.clone();
        tls.alpn_protocols = alpns.iter().map(|alpn| alpn.to_vec()).collect();
        let error = with_timeout(raw_connect(pair.addr, tls, &name).await.closed()).await;
        assert_matches!(error, quinn::ConnectionError::ConnectionClosed(_), "not refused by TLS: {error}");
    }
    // With a second offer, the ordinary verifier accepts the certificate, but the join protocol is negotiated.
    let mut both = named;
    both.alpn_protocols.push(b"unknown".to_vec());
    assert_eq!(close_code(&raw_connect(pair.addr, both, &name).await).await, Code::RoleForbidden);
    assert_eq!(pair.other_peers(), 0);
    pair.assert_undisturbed().await;
}

#[tokio::test]
async fn oversized_empty_and_missing_requests_close_connection() {
    let mut cluster = OwnCluster::new();
    let tls = Joiner::with_token(&cluster.token()).unwrap().client(&Verdict::new()).unwrap();
    let agent = cluster.start_new("agent");
    let oversized = framed(&[0; join::REQUEST_BYTES_MAX + 1]);
    for (bytes, expected) in
        [(oversized, Code::FrameTooLarge), (framed(b""), Code::Malformed), (vec![], Code::Deadline)]
    {
        let conn = raw_connect(agent.addr, tls.clone(), "any").await;
        let (mut send, _recv) = conn.open_bi().await.unwrap();
        send.write_all(&bytes).await.unwrap();
        assert_eq!(close_code(&conn).await, expected);
    }
}

#[tokio::test]
async fn one_token_cannot_occupy_all_join_slots() {
    let mut cluster = OwnCluster::new();
    let (greedy, modest) = (cluster.token(), cluster.token());
    let mut agent = cluster.start_new("agent");
    let mut held = Vec::new();
    for _ in 0..16 {
        held.push((tokio::spawn(request(agent.addr, greedy.clone())), next_request(&mut agent, &greedy).await));
    }
    assert_eq!(request(agent.addr, greedy.clone()).await.unwrap_err().code(), Some(Code::Busy));
    assert_eq!(agent.endpoint.stats().handshakes, 0);
    let response = tokio::spawn(request(agent.addr, modest.clone()));
    next_request(&mut agent, &modest).await.send("welcome".into()).unwrap();
    assert_eq!(response.await.unwrap().unwrap(), "welcome");

    // A declined request frees its slot.
    let (declined, reply) = held.pop().unwrap();
    drop(reply);
    assert_eq!(declined.await.unwrap().unwrap_err().code(), Some(Code::Busy));
    let _again = tokio::spawn(request(agent.addr, greedy.clone()));
    next_request(&mut agent, &greedy).await;
}

#[tokio::test]
async fn clients_cannot_occupy_the_join_slots_of_agents() {
    let mut cluster = OwnCluster::new();
    let for_clients: Vec<_> = (0..6).map(|_| cluster.token()).collect();
    let (late, for_agent) = (cluster.token(), cluster.token());
    cluster.table.for_agents.push(for_agent.key_hash());
    let identity = cluster.agent("agent");
    // All requests come from one address.
    let limits = Limits { handshakes_per_address_per_second: 10_000, ..Limits::default() };
    let mut agent = cluster.start_with_limits(&identity, limits);
    let mut held = Vec::new();
    for token in for_clients.iter().flat_map(|token| [token; 16]) {
        held.push((tokio::spawn(request(agent.addr, token.clone())), next_request(&mut agent, token).await));
    }
    assert_eq!(request(agent.addr, late).await.unwrap_err().code(), Some(Code::Busy));
    let response = tokio::spawn(request(agent.addr, for_agent.clone()));
    next_request(&mut agent, &for_agent).await.send("welcome".into()).unwrap();
    assert_eq!(response.await.unwrap().unwrap(), "welcome");
}
