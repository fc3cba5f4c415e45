//! Tests certificates that expire while connections are open. Peer and client connections are closed with a reason, and
//! a renewed certificate is accepted immediately.

use std::assert_matches;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::common::{Agent, PersistentState, TestPki, loopback, options, with_timeout};
use quorate_certs::{AgentName, Date, Identity, Issued, Role, Subject, Validity};
use quorate_transport::rpc::RpcClient;
use quorate_transport::{Code, Event, Limits, Reason};

/// Lifetime of the short-lived test certificates. Long enough to connect on a slow machine.
const SHORT_SECONDS: i64 = 4;

fn short() -> Validity {
    let now = Date::now();
    Validity { not_before: now.plus_days(-1), not_after: now.plus_seconds(SHORT_SECONDS) }
}

fn short_agent(pki: &TestPki, name: &str) -> Arc<Identity> {
    pki.identity(&Subject::agent(pki.cluster, AgentName::new(name).unwrap()), short())
}

/// When a peer's certificate expires, the other side closes the connection and both report `CertExpired`. After
/// renewal, they reconnect without a restart.
#[tokio::test]
async fn peer_is_disconnected_when_its_certificate_expires() {
    let pki = TestPki::new();
    let mut good = Agent::start(&pki, "good");
    let mut disk = PersistentState::new("late");
    let mut expiring = Agent::from_options(options(short_agent(&pki, "late"), &mut disk, loopback()));
    let ends = Date::now().plus_seconds(SHORT_SECONDS);
    expiring.endpoint.keep(good.node, good.addr);
    good.wait_peer_up().await;
    expiring.wait_peer_up().await;

    let connected = Instant::now();
    let (local_reason, remote_reason) = (good.wait_peer_down().await, expiring.wait_peer_down().await);
    println!("seen: cut {:?} after they connected; {local_reason}; {remote_reason}", connected.elapsed());
    let Reason::Local(why) = local_reason else { panic!("{local_reason}") };
    assert_eq!(why.code, Code::CertExpired);
    assert!(why.text.contains("expired at"), "{why}");
    let Reason::Remote(why) = remote_reason else { panic!("{remote_reason}") };
    assert_eq!(why.code, Code::CertExpired);
    assert!(Date::now() > ends.plus_seconds(-1), "not a second before its time");

    // The peer keeps redialling, but handshakes now fail until its certificate is renewed.
    let error = good.endpoint.dial(expiring.addr, None).await.unwrap_err();
    assert!(error.refusal().is_some_and(|why| why.to_string().contains("expired")), "{error}");
    expiring.endpoint.set_identity(&pki.agent("late")).unwrap();
    assert_eq!(good.wait_peer_up().await.node, expiring.node);
    expiring.wait_peer_up().await;
}

/// Both agents renew before their certificates expire. Their peer, bulk and RPC connections outlive the old
/// certificates and lose no frame. A connection that has only the old key is closed.
#[tokio::test]
async fn connections_between_agents_outlive_renewed_certificates() {
    let pki = TestPki::new();
    let old = [short_agent(&pki, "a"), short_agent(&pki, "b")];
    let mut a = Agent::from_options(options(old[0].clone(), &mut PersistentState::new("a"), loopback()));
    let mut b = Agent::from_options(options(old[1].clone(), &mut PersistentState::new("b"), loopback()));
    let timeout = Duration::from_secs(3);
    a.endpoint.dial(b.addr, None).await.unwrap();
    crate::common::send_bulk(&a.endpoint, b.node, "bulk".into()).await;
    let rpc = a.endpoint.rpc_client();
    let relay = rpc.connect(b.addr, timeout).await.unwrap();
    let copy = RpcClient::new(&old[0], "test", 0, Limits::default()).unwrap();
    let copy = copy.connect(b.addr, timeout).await.unwrap();
    a.endpoint.set_identity(&pki.agent("a")).unwrap();
    b.endpoint.set_identity(&pki.agent("b")).unwrap();

    assert_matches!(with_timeout(copy.closed()).await, Reason::Remote(why) if why.code == Code::CertExpired);
    while Date::now() <= old[1].not_after().plus_seconds(1) {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    assert_eq!(relay.close_reason(), None);
    for agent in [&mut a, &mut b] {
        assert_eq!(agent.endpoint.stats().links.len(), 2);
        while let Some(event) = agent.events.try_recv() {
            assert!(!matches!(event, Event::PeerDown { .. } | Event::FramesLost { .. }), "{event:?}");
        }
    }
    // A client that was created before the renewal dials with the new certificate.
    rpc.connect(b.addr, timeout).await.unwrap();
}

/// If a certificate is renewed by concatenating files, the old, expired certificate stays in the file after the new
/// one. The connection must close when the certificate in use expires, and not earlier.
#[tokio::test]
async fn connection_closes_when_certificate_in_use_expires_ignoring_expired_extra_one() {
    let pki = TestPki::new();
    let mut good = Agent::start(&pki, "good");
    let subject = Subject::agent(pki.cluster, AgentName::new("late").unwrap());
    let now = Date::now();
    let expired = Validity { not_before: now.plus_days(-20), not_after: now.plus_days(-10) };
    let old = pki.authority.issue(&subject, expired).unwrap();
    let short = short();
    let issued = pki.authority.issue(&subject, short).unwrap();
    let cert_pem = issued.cert_pem.clone() + &old.cert_pem;
    // Skip validation so that both certificates are sent, because earlier releases send every certificate in the file.
    let identity = Identity::unchecked(&Issued { cert_pem, ..issued }).unwrap();
    assert_eq!(identity.chain().len(), 2);
    let mut disk = PersistentState::new("late");
    let expiring = Agent::from_options(options(Arc::new(identity), &mut disk, loopback()));
    expiring.endpoint.keep(good.node, good.addr);
    good.wait_peer_up().await;
    let Reason::Local(why) = good.wait_peer_down().await else { panic!("the other side ended it") };
    assert!(why.code == Code::CertExpired && why.text.contains(&short.not_after.to_string()), "{why}");
}

/// A client connection is closed when its certificate expires, regardless of activity.
#[tokio::test]
async fn client_is_disconnected_when_its_certificate_expires() {
    let pki = TestPki::new();
    let mut agent = Agent::start(&pki, "agent");
    let subject = Subject::client(pki.cluster, Role::Admin, AgentName::new("late").unwrap());
    let identity = pki.identity(&subject, short());
    let client = RpcClient::new(&identity, "test", 0, Limits::default()).unwrap();
    let connection = client.connect(agent.addr, Duration::from_secs(3)).await.unwrap();
    let (why, _) = agent.next_refusal().await;
    assert_eq!(why.code, Code::CertExpired);
    let reason = with_timeout(connection.closed()).await;
    println!("seen: {reason}");
    assert_matches!(&reason, Reason::Remote(why) if why.code == Code::CertExpired, "{reason}");
    let error = client.connect(agent.addr, Duration::from_secs(3)).await.unwrap_err();
    assert!(error.to_string().contains("expired"), "{error}");
}

#[tokio::test]
async fn extra_expired_certificate_does_not_invalidate_valid_chain() {
    let pki = TestPki::new();
    let subject = Subject::agent(pki.cluster, AgentName::new("tidy").unwrap());
    let now = Date::now();
    let expired = Validity { not_before: now.plus_days(-20), not_after: now.plus_days(-10) };
    let [good, old] = [Validity::default(), expired].map(|validity| pki.authority.issue(&subject, validity).unwrap());
    let issued = Issued { cert_pem: format!("{}{}", good.cert_pem, old.cert_pem), ..good };
    let mut disk = PersistentState::new("tidy");
    let mut tidy =
        Agent::from_options(options(Arc::new(Identity::from_issued(&issued).unwrap()), &mut disk, loopback()));
    let mut other = Agent::start(&pki, "other");
    with_timeout(tidy.endpoint.dial(other.addr, None)).await.unwrap();
    for _ in 0..3 {
        tidy.endpoint.send(other.node, "still here?".into()).unwrap();
        other.next_frame().await;
        other.endpoint.send(tidy.node, "yes".into()).unwrap();
        tidy.next_frame().await;
    }
}
