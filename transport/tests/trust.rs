//! Tests that invalid certificates are rejected on every protocol, in both directions, and that both sides report the
//! same reason.

use std::sync::Arc;
use std::time::Duration;

use crate::common::{Agent, PersistentState, TestPki, loopback, options};
use quorate_certs::{AgentName, Authority, ClusterId, Date, Identity, Refusal, Role, Subject, Tls, Validity, Verdict};
use quorate_transport::rpc::{self, RpcClient};
use quorate_transport::{Code, DialError, Endpoint, Limits};

const PROTOCOLS: [&[u8]; 3] = [b"quorate-peer/1", b"quorate-bulk/1", rpc::ALPN];

/// Connects to `agent` with `tls`, and returns the error with which the connection ends.
async fn connect_until_error(agent: &Agent, tls: rustls::ClientConfig, server_name: &str) -> quinn::ConnectionError {
    let crypto = quinn::crypto::rustls::QuicClientConfig::try_from(tls).unwrap();
    let config = quinn::ClientConfig::new(Arc::new(crypto));
    let endpoint = quinn::Endpoint::client(loopback()).unwrap();
    match crate::common::with_timeout(endpoint.connect_with(config, agent.addr, server_name).unwrap()).await {
        Err(error) => error,
        Ok(conn) => crate::common::with_timeout(conn.closed()).await,
    }
}

fn alert(error: &quinn::ConnectionError) -> u8 {
    let code: u64 = match error {
        quinn::ConnectionError::ConnectionClosed(close) => close.error_code.into(),
        quinn::ConnectionError::TransportError(error) => error.code.into(),
        other => panic!("not a TLS failure: {other}"),
    };
    u8::try_from(code - 0x100).unwrap()
}

/// Makes an agent with the invalid identity `bad` dial a valid agent on every protocol. Then makes the valid agent dial
/// the invalid one. For each attempt, returns the refusal as the valid agent saw it and as the invalid agent saw it.
async fn refusals_in_both_directions(pki: &TestPki, bad: Arc<Identity>) -> Vec<(Refusal, Refusal)> {
    let mut good = Agent::start(pki, "good");
    let mut seen = Vec::new();
    // First, `bad` is the TLS client, once for each protocol.
    for alpn in PROTOCOLS {
        // Use the valid agent's server name, so that the failure is caused by the certificate and not by the name.
        let tls = Tls::new(&bad).unwrap().client(alpn, &Verdict::new()).unwrap();
        let error = connect_until_error(&good, without_server_verification(tls), &pki.cluster.agent_dns()).await;
        let seen_by_bad = Refusal::of_ours(alert(&error), bad.not_before(), bad.not_after());
        let (_, refusal) = good.next_refusal().await;
        seen.push((refusal.unwrap(), seen_by_bad));
    }
    // Then `bad` is the TLS server, and the valid agent dials it.
    let mut disk = PersistentState::new(bad.subject().name().as_str());
    let (endpoint, events) = Endpoint::bind(options(bad, &mut disk, loopback())).unwrap();
    let (addr, node) = (endpoint.local_addr(), endpoint.node());
    let mut bad = Agent { endpoint, events, addr, node };
    let error = good.endpoint.dial(bad.addr, None).await.unwrap_err();
    let DialError::NotTrusted { why, .. } = error else { panic!("{error}") };
    let (_, refusal) = bad.next_refusal().await;
    seen.push((why, refusal.unwrap()));
    seen
}

/// Disables server certificate verification in `tls`, keeping the client certificate.
fn without_server_verification(mut tls: rustls::ClientConfig) -> rustls::ClientConfig {
    #[derive(Debug)]
    struct AcceptAnyServer;
    use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
    impl ServerCertVerifier for AcceptAnyServer {
        fn verify_server_cert(
            &self,
            _: &rustls_pki_types::CertificateDer<'_>,
            _: &[rustls_pki_types::CertificateDer<'_>],
            _: &rustls_pki_types::ServerName<'_>,
            _: &[u8],
            _: rustls_pki_types::UnixTime,
        ) -> Result<ServerCertVerified, rustls::Error> {
            Ok(ServerCertVerified::assertion())
        }
        fn verify_tls12_signature(
            &self,
            _: &[u8],
            _: &rustls_pki_types::CertificateDer<'_>,
            _: &rustls::DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, rustls::Error> {
            Ok(HandshakeSignatureValid::assertion())
        }
        fn verify_tls13_signature(
            &self,
            _: &[u8],
            _: &rustls_pki_types::CertificateDer<'_>,
            _: &rustls::DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, rustls::Error> {
            Ok(HandshakeSignatureValid::assertion())
        }
        fn supported_verify_schemes(&self) -> Vec<rustls::SignatureScheme> {
            vec![rustls::SignatureScheme::ECDSA_NISTP256_SHA256]
        }
    }
    tls.dangerous().set_certificate_verifier(Arc::new(AcceptAnyServer));
    tls
}

fn name(text: &str) -> AgentName {
    AgentName::new(text).unwrap()
}

#[tokio::test]
async fn certificate_from_other_authority_is_rejected_on_all_protocols() {
    let pki = TestPki::new();
    let other_authority = Authority::create(ClusterId::random().unwrap()).unwrap();
    let quorate_certs::Scope::Cluster(theirs) = other_authority.scope() else { panic!("a cluster's authority") };
    let issued = other_authority.issue(&Subject::agent(theirs, name("bad")), Validity::default()).unwrap();
    for (good, bad) in refusals_in_both_directions(&pki, Arc::new(Identity::from_issued(&issued).unwrap())).await {
        assert_eq!((good, bad), (Refusal::OtherAuthority, Refusal::OtherAuthority));
    }
}

#[tokio::test]
async fn certificate_for_other_cluster_is_rejected_on_all_protocols() {
    let dev = Authority::create_dev().unwrap();
    let pki = TestPki { cluster: ClusterId::random().unwrap(), authority: dev };
    let theirs = ClusterId::random().unwrap();
    let bad = pki.identity(&Subject::agent(theirs, name("bad")), Validity::default());
    for (good, bad) in refusals_in_both_directions(&pki, bad).await {
        assert_eq!(good, Refusal::OtherCluster { theirs: Some(theirs) });
        assert_eq!(bad, Refusal::OtherCluster { theirs: None });
    }
}

#[tokio::test]
async fn expired_or_not_yet_valid_certificate_is_rejected() {
    let pki = TestPki::new();
    let now = Date::now();
    let subject = Subject::agent(pki.cluster, name("bad"));
    let end = now.plus_days(-1);
    let expired = pki.identity(&subject, Validity { not_before: now.plus_days(-2), not_after: end });
    for (good, bad) in refusals_in_both_directions(&pki, expired).await {
        assert_eq!((good, bad), [(); 2].map(|()| Refusal::Expired { not_after: Some(end) }).into());
    }
    let begin = now.plus_days(1);
    let early = pki.identity(&subject, Validity { not_before: begin, not_after: now.plus_days(2) });
    for (good, bad) in refusals_in_both_directions(&pki, early).await {
        assert_eq!((good, bad), [(); 2].map(|()| Refusal::NotYetValid { not_before: Some(begin) }).into());
    }
}

#[tokio::test]
async fn missing_certificate_is_rejected_on_all_protocols() {
    let pki = TestPki::new();
    let mut good = Agent::start(&pki, "good");
    for alpn in PROTOCOLS {
        let mut tls = rustls::ClientConfig::builder_with_provider(quorate_certs::provider())
            .with_protocol_versions(&[&rustls::version::TLS13])
            .unwrap()
            .with_root_certificates(pki.agent("x").roots())
            .with_no_client_auth();
        tls.alpn_protocols = vec![alpn.to_vec()];
        let error = connect_until_error(&good, tls, &pki.cluster.agent_dns()).await;
        assert_eq!(Refusal::from_alert(alert(&error)), Refusal::NoCertificate);
        let (why, refusal) = good.next_refusal().await;
        assert_eq!((why.code, refusal), (Code::AuthRequired, Some(Refusal::NoCertificate)));
    }
}

#[tokio::test]
async fn unknown_alpn_protocol_is_rejected() {
    let pki = TestPki::new();
    let mut good = Agent::start(&pki, "good");
    let tls = Tls::new(&pki.agent("x")).unwrap().client(b"quorate-peer/2", &Verdict::new()).unwrap();
    let error = connect_until_error(&good, tls, &pki.cluster.agent_dns()).await;
    assert_eq!(Refusal::from_alert(alert(&error)), Refusal::NoCommonProtocol);
    assert_eq!(good.next_refusal().await.1, Some(Refusal::NoCommonProtocol));
}

/// A certificate from the right authority but with the wrong role is rejected. Nomad and Consul have had bugs of this
/// class.
#[tokio::test]
async fn client_certificate_cannot_act_as_agent() {
    let pki = TestPki::new();
    let mut good = Agent::start(&pki, "good");
    for role in Role::ALL {
        let client = pki.client(role, "ci");
        for alpn in [PROTOCOLS[0], PROTOCOLS[1]] {
            let tls = Tls::new(&client).unwrap().client(alpn, &Verdict::new()).unwrap();
            let error = connect_until_error(&good, tls, &pki.cluster.agent_dns()).await;
            let quinn::ConnectionError::ApplicationClosed(close) = error else { panic!("{error}") };
            assert_eq!(u64::from(close.error_code), u64::from(Code::RoleForbidden.number()));
            assert_eq!(good.next_refusal().await.0.code, Code::RoleForbidden);
        }
        // A client certificate cannot be used to bind an agent endpoint either.
        let mut disk = PersistentState::new("ci");
        assert!(Endpoint::bind(options(client.clone(), &mut disk, loopback())).is_err());
        // The client certificate can still be used to open RPC connections.
        let dialling = RpcClient::new(&client, "test", 0, Limits::default()).unwrap();
        dialling.connect(good.addr, crate::common::TEST_TIMEOUT).await.unwrap();
    }
    // A server that presents a client certificate is rejected too.
    let client = pki.client(Role::Admin, "ci");
    let crypto = Tls::new(&client).unwrap().server(&PROTOCOLS, &Verdict::new()).unwrap();
    let crypto = quinn::crypto::rustls::QuicServerConfig::try_from(crypto).unwrap();
    let impostor = quinn::Endpoint::server(quinn::ServerConfig::with_crypto(Arc::new(crypto)), loopback()).unwrap();
    let addr = impostor.local_addr().unwrap();
    let server_task = tokio::spawn(async move { impostor.accept().await.unwrap().await });
    let error = good.endpoint.dial(addr, None).await.unwrap_err();
    assert_eq!(error, DialError::NotTrusted { addr, why: Refusal::WrongRole });
    assert!(server_task.await.unwrap().is_err());
}

/// A TLS 1.3 client finishes its handshake before the server has verified the client's certificate. `dial` must still
/// wait for that verification, and fail if the server rejects the certificate.
#[tokio::test]
async fn dial_fails_when_server_rejects_our_certificate() {
    let pki = TestPki::new();
    let good = Agent::start(&pki, "good");
    let other_authority = Authority::create(pki.cluster).unwrap();
    let subject = Subject::agent(pki.cluster, name("bad"));
    let issued = other_authority.issue(&subject, Validity::default()).unwrap();
    // This identity trusts our authority, but was issued by a different one.
    let issued = quorate_certs::Issued { ca_pem: pki.authority.ca_pem().to_owned(), ..issued };
    let bad = Arc::new(Identity::unchecked(&issued).unwrap());
    let agent = Agent::from_options(options(bad.clone(), &mut PersistentState::new("bad"), loopback()));
    let refused = DialError::TheyRefused { addr: good.addr, why: Refusal::OtherAuthority };
    assert_eq!(agent.endpoint.dial(good.addr, None).await.unwrap_err(), refused);
    let client = RpcClient::new(&bad, "test", 0, Limits::default()).unwrap();
    assert_eq!(client.connect(good.addr, Duration::from_secs(5)).await.unwrap_err(), refused);
}

/// After a certificate reload (SIGHUP), new handshakes in both directions use the new certificate, and existing
/// connections stay open.
#[tokio::test]
async fn replaced_certificate_applies_only_to_new_handshakes() {
    let pki = TestPki::new();
    let (mut a, mut b) = (Agent::start(&pki, "a"), Agent::start(&pki, "b"));
    a.endpoint.dial(b.addr, None).await.unwrap();
    b.wait_peer_up().await;
    let twin = Authority::create(pki.cluster).unwrap();
    let subject = Subject::agent(pki.cluster, name("a"));
    let renewed = Identity::from_issued(&twin.issue(&subject, Validity::default()).unwrap()).unwrap();
    a.endpoint.set_identity(&renewed).unwrap();
    a.endpoint.send(b.node, bytes::Bytes::from_static(b"still here")).unwrap();
    assert_eq!(b.next_frame().await.1, "still here");
    let c = Agent::start(&pki, "c");
    let error = a.endpoint.dial(c.addr, None).await.unwrap_err();
    assert_eq!(error.refusal(), Some(&Refusal::OtherAuthority));
    let error = c.endpoint.dial(a.addr, None).await.unwrap_err();
    assert_eq!(error.refusal(), Some(&Refusal::OtherAuthority));
    assert!(a.next_refusal().await.1.is_some());
    let other_identity = pki.agent("other-name");
    assert!(a.endpoint.set_identity(&other_identity).is_err());
}
