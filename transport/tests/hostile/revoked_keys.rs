//! Holders of keys that were revoked, or that were signed with a stolen signing key.

use std::assert_matches;
use std::sync::Arc;

use quorate_certs::{Identity, KeyHash, KeyStatus, Policy, Principal, Refusal, Tls};
use quorate_transport::rpc::{RpcClient, RpcError};
use quorate_transport::{Code, DialError, Endpoint, Event, Limits, Reason, SendError};

use super::honest_pair::HonestPair;
use super::own_cluster::{OwnCluster, Table};
use super::raw_peer::{RawPeer, framed};
use crate::common::{Agent, TEST_TIMEOUT, TestPki, with_timeout};

fn rpc(identity: &Identity) -> RpcClient {
    RpcClient::new(identity, "test", 0, Limits::default()).unwrap()
}

fn is_closed_by_peer(reason: &Reason, code: Code) -> bool {
    matches!(reason, Reason::Remote(why) if why.code == code)
}

#[tokio::test]
async fn revocation_closes_all_connections_of_agent_in_both_directions() {
    let mut cluster = OwnCluster::new();
    let identity = cluster.agent("thief");
    let mut thief = cluster.start(&identity);
    let (attacked, honest) = (cluster.start_new("attacked"), cluster.start_new("honest"));
    let (node, pair) = (attacked.node, HonestPair::from_agents(attacked, honest).await);
    thief.endpoint.dial(pair.addr, None).await.unwrap();
    crate::common::send_bulk(&thief.endpoint, node, "bulk".into()).await;
    let incoming = thief.endpoint.rpc_client().connect(pair.addr, TEST_TIMEOUT).await.unwrap();
    let dialler = pair.endpoint.rpc_client();
    // Only a stream is left of the outgoing connection.
    let mut outgoing = dialler.connect(thief.addr, TEST_TIMEOUT).await.unwrap().open().await.unwrap();
    pair.wait_until("both links are up", || pair.endpoint.stats().links.len() == 3).await;

    cluster.table.revoked.push(identity.key_hash());
    pair.endpoint.set_policy(cluster.policy());
    let lost = with_timeout(outgoing.recv()).await;
    assert_matches!(&lost, Err(RpcError::Lost(Reason::Local(why))) if why.code == Code::Revoked);
    assert!(is_closed_by_peer(&with_timeout(incoming.closed()).await, Code::Revoked));
    assert!(is_closed_by_peer(&thief.wait_peer_down().await, Code::Revoked));
    pair.wait_until("both links are gone", || pair.endpoint.stats().links.len() == 1).await;

    let refused = thief.endpoint.dial(pair.addr, None).await;
    assert_matches!(refused, Err(DialError::TheyRefused { why: Refusal::Revoked, .. }));
    let refused = dialler.connect(thief.addr, TEST_TIMEOUT).await;
    assert_matches!(refused, Err(DialError::NotTrusted { why: Refusal::Revoked, .. }));
    pair.assert_undisturbed().await;
}

/// One agent could be lying, so its report counts only when no other agent is connected.
#[tokio::test]
async fn agent_believes_revocation_only_from_two_agents_or_when_alone() {
    let mut cluster = OwnCluster::new();
    let identity = cluster.agent("victim");
    let [mut doubting, mut outvoted, mut alone] = [(); 3].map(|()| cluster.start(&identity));
    let [first, second, honest] = ["first", "second", "honest"].map(|name| cluster.start_new(name));
    for peer in [&first, &honest] {
        doubting.endpoint.dial(peer.addr, None).await.unwrap();
    }
    cluster.table.revoked.push(identity.key_hash());
    first.endpoint.set_policy(cluster.policy());
    second.endpoint.set_policy(cluster.policy());
    doubting.wait_peer_down().await;
    outvoted.endpoint.dial(honest.addr, None).await.unwrap();
    outvoted.endpoint.keep(first.node, first.addr);
    outvoted.endpoint.keep(second.node, second.addr);
    alone.endpoint.dial(first.addr, None).await.unwrap_err();

    let revoked = |event| if let Event::Revoked { by } = event { Some(format!("{by:?}")) } else { None };
    assert_eq!(outvoted.wait_for_event(revoked).await, "[first, second]");
    assert_eq!(alone.wait_for_event(revoked).await, "[first]");
    assert_eq!(std::iter::from_fn(|| doubting.events.try_recv()).find_map(revoked), None);
}

#[tokio::test]
async fn buffered_requests_of_revoked_client_are_discarded() {
    let mut cluster = OwnCluster::new();
    let (member, mut agent) = (cluster.client("shop/web"), cluster.start_new("agent"));
    let connection = rpc(&member).connect(agent.addr, TEST_TIMEOUT).await.unwrap();
    let mut stream = connection.open().await.unwrap();
    for frame in ["first", "second", "third"] {
        stream.send(vec![frame.into()]).await.unwrap();
    }
    stream.finish().await.unwrap();
    let served = agent.wait_for_event(|event| if let Event::Rpc(stream) = event { Some(stream) } else { None }).await;
    assert_eq!((served.principal(), served.key_hash()), (member.principal(), member.key_hash()));
    let (mut recv, _send) = served.split();
    assert_eq!(recv.recv().await.unwrap().unwrap(), "first");
    cluster.table.revoked.push(member.key_hash());
    agent.endpoint.set_policy(cluster.policy());
    assert_eq!(recv.ready(), None);
    recv.recv().await.unwrap_err();
    assert_eq!(agent.next_refusal().await.0.code, Code::Revoked);
}

/// Accepts every certificate, and revokes it right afterwards.
struct RevokesAfterVerifying(Endpoint);

impl Policy for RevokesAfterVerifying {
    fn authorities(&self) -> Vec<Vec<u8>> {
        Vec::new()
    }

    fn certificate_status(&self, key: &KeyHash, _principal: &Principal) -> KeyStatus {
        self.0.set_policy(Arc::new(Table { revoked: vec![*key], ..Table::default() }));
        KeyStatus::Unknown
    }

    fn joining_status(&self, _key: &KeyHash) -> KeyStatus {
        KeyStatus::Unknown
    }

    fn is_for_agent(&self, _key: &KeyHash) -> bool {
        false
    }
}

#[tokio::test]
async fn revocation_between_verification_and_registration_closes_connection() {
    let pki = TestPki::new();
    let (agent, thief) = (Agent::start(&pki, "agent"), Agent::start(&pki, "thief"));
    let arm = || agent.endpoint.set_policy(Arc::new(RevokesAfterVerifying(agent.endpoint.clone())));
    arm();
    let error = thief.endpoint.rpc_client().connect(agent.addr, TEST_TIMEOUT).await.unwrap_err();
    assert_eq!(error.code(), Some(Code::Revoked), "{error}");
    arm();
    let error = thief.endpoint.dial(agent.addr, None).await.unwrap_err();
    assert_eq!(error.code(), Some(Code::Revoked), "{error}");
    arm();
    let error = agent.endpoint.dial(thief.addr, None).await.unwrap_err();
    assert_matches!(&error, DialError::WeRefused { why, .. } if why.code == Code::Revoked, "{error}");
}

#[tokio::test]
async fn rotation_closes_only_connections_of_unlisted_keys() {
    let mut cluster = OwnCluster::new();
    let (listed, agent, forged) = (cluster.client("app"), cluster.start_new("agent"), cluster.client("app"));
    cluster.table.listed.retain(|key| *key != forged.key_hash());
    let honest = rpc(&listed).connect(agent.addr, TEST_TIMEOUT).await.unwrap();
    let thief = rpc(&forged).connect(agent.addr, TEST_TIMEOUT).await.unwrap();
    cluster.table.authorities.insert(0, cluster.authority.successor().unwrap().0.certificate().to_vec());
    agent.endpoint.set_policy(cluster.policy());
    assert!(is_closed_by_peer(&with_timeout(thief.closed()).await, Code::ClusterMismatch));
    let mut stream = honest.open().await.unwrap();
    stream.send(vec!["still here".into()]).await.unwrap();
    stream.finish().await.unwrap();
    assert_eq!(honest.close_reason(), None);
}

/// A connection follows a certificate update only if it is for the same agent and direction. The test sees which key
/// the connection has by revoking the key in the update.
#[tokio::test]
async fn certificate_update_of_other_agent_or_direction_is_ignored() {
    let pki = TestPki::new();
    let mut agent = Agent::start(&pki, "agent");
    let evil = RawPeer::new(&pki, agent.addr).await;
    let (mut frames, _recv) = evil.handshake().await;
    agent.wait_peer_up().await;
    let (client_side, server_side) = (0, 1);
    let mut stream = with_timeout(evil.conn.open_uni()).await.unwrap();
    for (name, side, is_valid) in
        [("other", client_side, false), ("evil", server_side, false), ("evil", client_side, true)]
    {
        let (identity, mut challenge) = (pki.agent(name), [0; 32]);
        evil.conn.export_keying_material(&mut challenge, b"EXPORTER-quorate-certificate-update", &[side]).unwrap();
        stream.write_all(&Tls::new(&identity).unwrap().prove(&challenge).unwrap()).await.unwrap();
        stream.finish().unwrap();
        // The agent allows the next stream when it has read this one.
        stream = with_timeout(evil.conn.open_uni()).await.unwrap();
        agent.endpoint.set_policy(Arc::new(Table { revoked: vec![identity.key_hash()], ..Table::default() }));
        if is_valid {
            assert_matches!(agent.wait_peer_down().await, Reason::Local(why) if why.code == Code::Revoked);
        } else {
            frames.write_all(&framed(b"still here")).await.unwrap();
            agent.next_frame().await;
        }
    }
}

#[tokio::test]
async fn frame_for_a_key_is_sent_only_while_the_peer_has_proved_that_key() {
    let mut cluster = OwnCluster::new();
    let (old, new) = (cluster.agent("peer"), cluster.agent("peer"));
    let (mut sender, mut peer) = (cluster.start_new("sender"), cluster.start(&old));
    let (endpoint, node) = (sender.endpoint.clone(), peer.node);
    let send = |to: &Identity, text: &'static str| endpoint.send_to_key(node, to.key_hash(), &[text.into()]);
    assert_eq!(endpoint.peer_key(node), None);
    with_timeout(endpoint.dial(peer.addr, None)).await.unwrap();
    assert_eq!(endpoint.peer_key(node), Some(old.key_hash()));
    assert_eq!((send(&new, "early"), send(&old, "first")), (Err(SendError::NotConnected), Ok(())));
    assert_eq!(peer.next_frame().await.1, "first");

    peer.endpoint.set_identity(&new).unwrap();
    sender.wait_for_event(|event| matches!(event, Event::PeerRenewed { node: it } if it == node).then_some(())).await;
    assert_eq!(endpoint.peer_key(node), Some(new.key_hash()));
    assert_eq!((send(&old, "late"), send(&new, "second")), (Err(SendError::NotConnected), Ok(())));
    assert_eq!(peer.next_frame().await.1, "second");
}
