//! Runs in-memory TLS handshakes with invalid certificates, as client and as server. Both sides must report the correct
//! reason.

use std::assert_matches;
use std::sync::Arc;

use crate::shake::run_handshake;
use quorate_certs::{
    AgentName, Authority, CertsError, ClusterId, Date, Fault, Identity, Issued, Refusal, Role, Subject, Tls, Validity,
    Verdict, provider,
};
use rcgen::{
    BasicConstraints, CertificateParams, CustomExtension, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, SanType,
};
use rustls::{ClientConnection, ServerConnection};

const ALPN: &[u8] = b"test/1";

/// The handshake result on each side. The side that rejected a certificate reports its own reason. The other side
/// reports the reason that it derives from the TLS alert.
struct Outcome {
    client: Result<(), Refusal>,
    server: Result<(), Refusal>,
}

fn handshake(client: &Identity, server: &Identity, name: &str) -> Outcome {
    let (of_client, of_server) = (Verdict::new(), Verdict::new());
    let config = Tls::new(client).unwrap().client(ALPN, &of_client).unwrap();
    let server_name = name.to_owned().try_into().unwrap();
    let mut connection = ClientConnection::new(Arc::new(config), server_name).unwrap();
    let config = Tls::new(server).unwrap().server(&[ALPN], &of_server).unwrap();
    let (at_client, at_server) = run_handshake(&mut connection, ServerConnection::new(Arc::new(config)).unwrap());
    let to_refusal = |result: Result<(), rustls::Error>, verdict: &Verdict, own: &Identity| {
        result.map_err(|error| match (verdict.refusal(), error) {
            (Some(refusal), _) => refusal,
            (None, rustls::Error::AlertReceived(alert)) => {
                Refusal::of_ours(alert.into(), own.not_before(), own.not_after())
            }
            (None, error) => Refusal::from_rustls(&error),
        })
    };
    Outcome { client: to_refusal(at_client, &of_client, client), server: to_refusal(at_server, &of_server, server) }
}

struct TestCluster {
    cluster: ClusterId,
    authority: Authority,
    good: Identity,
}

fn name(text: &str) -> AgentName {
    AgentName::new(text).unwrap()
}

impl TestCluster {
    fn new() -> Self {
        let cluster = ClusterId::random().unwrap();
        let authority = Authority::create(cluster).unwrap();
        let issued = authority.issue(&Subject::agent(cluster, name("good")), Validity::default()).unwrap();
        Self { cluster, authority, good: Identity::from_issued(&issued).unwrap() }
    }

    fn agent(&self, validity: Validity) -> Identity {
        let issued = self.authority.issue(&Subject::agent(self.cluster, name("a1")), validity).unwrap();
        Identity::unchecked(&issued).unwrap()
    }

    /// Runs two handshakes between `bad` and the valid agent: first with `bad` as the client, then as the server.
    fn handshake_both_ways(&self, bad: &Identity) -> (Outcome, Outcome) {
        let dns = self.cluster.agent_dns();
        (handshake(bad, &self.good, &dns), handshake(&self.good, bad, &dns))
    }
}

/// Returns the four errors from the two handshakes. Each handshake contributes the reason reported by the valid agent,
/// followed by the reason reported by the peer with the bad certificate.
fn refused(outcome: (Outcome, Outcome)) -> [Refusal; 4] {
    let (as_client, as_server) = outcome;
    [
        as_client.server.unwrap_err(),
        as_client.client.unwrap_err(),
        as_server.client.unwrap_err(),
        as_server.server.unwrap_err(),
    ]
}

#[test]
fn same_cluster_handshake_succeeds_with_resumption_disabled() {
    let fixture = TestCluster::new();
    let (as_client, as_server) = fixture.handshake_both_ways(&fixture.agent(Validity::default()));
    for result in [as_client.client, as_client.server, as_server.client, as_server.server] {
        assert_eq!(result, Ok(()));
    }
    let tls = Tls::new(&fixture.good).unwrap();
    let server = tls.server(&[ALPN], &Verdict::new()).unwrap();
    assert_eq!((server.send_tls13_tickets, server.max_early_data_size), (0, 0));
    assert!(!server.session_storage.can_cache());
    assert!(!tls.client(ALPN, &Verdict::new()).unwrap().enable_early_data);
}

#[test]
fn client_certificate_can_connect_but_not_accept_connections() {
    let fixture = TestCluster::new();
    let subject = Subject::client(fixture.cluster, Role::Admin, name("ci"));
    let client = Identity::from_issued(&fixture.authority.issue(&subject, Validity::default()).unwrap()).unwrap();
    let (as_client, as_server) = fixture.handshake_both_ways(&client);
    assert_eq!((as_client.client, as_client.server), (Ok(()), Ok(())));
    assert_eq!(as_server.client, Err(Refusal::WrongRole));
    assert_eq!(as_server.server, Err(Refusal::WrongRole));
}

#[test]
fn expired_or_not_yet_valid_certificate_is_reported_on_both_sides() {
    let fixture = TestCluster::new();
    let now = Date::now();
    let end = now.plus_days(-1);
    let expired = fixture.agent(Validity { not_before: now.plus_days(-2), not_after: end });
    assert_eq!(
        refused(fixture.handshake_both_ways(&expired)),
        [(); 4].map(|()| Refusal::Expired { not_after: Some(end) })
    );
    let begin = now.plus_days(1);
    let early = fixture.agent(Validity { not_before: begin, not_after: now.plus_days(2) });
    assert_eq!(
        refused(fixture.handshake_both_ways(&early)),
        [(); 4].map(|()| Refusal::NotYetValid { not_before: Some(begin) })
    );
}

/// Covers a foreign CA for the same cluster id, both with a different common name and with the same one.
#[test]
fn certificate_from_foreign_ca_is_rejected_on_both_sides() {
    let fixture = TestCluster::new();
    // A second CA for the same cluster id gets the same common name as ours. The verifier therefore finds an issuer by
    // name, and then fails on the signature.
    let twin = Authority::create(fixture.cluster).unwrap();
    let dev = Authority::create_dev().unwrap();
    for authority in [twin, dev] {
        let issued = authority.issue(&Subject::agent(fixture.cluster, name("a1")), Validity::default()).unwrap();
        let foreign = Identity::from_issued(&issued).unwrap();
        // In TLS, the client verifies the server first. So when the agent from the foreign CA is the client, that agent
        // rejects the handshake before our agent can.
        assert_eq!(refused(fixture.handshake_both_ways(&foreign)), [(); 4].map(|()| Refusal::OtherAuthority));
        // If the agent from the foreign CA trusts our CA, that agent accepts the server's certificate. The server then
        // rejects the agent's certificate.
        let trusting = Issued { ca_pem: fixture.authority.ca_pem().to_owned(), ..issued };
        let outcome = handshake(&Identity::unchecked(&trusting).unwrap(), &fixture.good, &fixture.cluster.agent_dns());
        assert_eq!((outcome.server, outcome.client), (Err(Refusal::OtherAuthority), Err(Refusal::OtherAuthority)));
    }
}

/// Two clusters share one development CA, so only the cluster id in the certificates separates them.
#[test]
fn certificate_of_other_cluster_is_rejected_despite_shared_ca() {
    let dev = Authority::create_dev().unwrap();
    let identity = |cluster| {
        let issued = dev.issue(&Subject::agent(cluster, name("a1")), Validity::default()).unwrap();
        Identity::from_issued(&issued).unwrap()
    };
    let (ours, theirs) = (ClusterId::random().unwrap(), ClusterId::random().unwrap());
    let (a, b) = (identity(ours), identity(theirs));
    let outcome = handshake(&a, &b, &ours.agent_dns());
    assert_eq!(outcome.client, Err(Refusal::OtherCluster { theirs: Some(theirs) }));
    assert_eq!(outcome.server, Err(Refusal::OtherCluster { theirs: None }));
    // Even if the client requests the other cluster's server name, the cluster id in the URI is still checked.
    let outcome = handshake(&a, &b, &theirs.agent_dns());
    assert_eq!(outcome.client, Err(Refusal::OtherCluster { theirs: Some(theirs) }));
    // A client of the other cluster tries to connect to ours.
    let subject = Subject::client(theirs, Role::Read, name("x"));
    let client = Identity::from_issued(&dev.issue(&subject, Validity::default()).unwrap()).unwrap();
    let verdict = Verdict::new();
    let server = Tls::new(&a).unwrap().server(&[ALPN], &verdict).unwrap();
    let mut connection = client_with_standard_verifier(&client, &ours);
    let (at_client, _) = run_handshake(&mut connection, ServerConnection::new(Arc::new(server)).unwrap());
    assert_eq!(verdict.refusal(), Some(Refusal::OtherCluster { theirs: Some(theirs) }));
    assert_eq!(Refusal::from_rustls(&at_client.unwrap_err()), Refusal::OtherCluster { theirs: None });
}

#[test]
fn missing_client_certificate_is_reported_on_both_sides() {
    let fixture = TestCluster::new();
    let verdict = Verdict::new();
    let server = Tls::new(&fixture.good).unwrap().server(&[ALPN], &verdict).unwrap();
    let mut config = rustls::ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .unwrap()
        .with_root_certificates(fixture.good.roots())
        .with_no_client_auth();
    config.alpn_protocols = vec![ALPN.to_vec()];
    let dns = fixture.cluster.agent_dns().try_into().unwrap();
    let mut connection = ClientConnection::new(Arc::new(config), dns).unwrap();
    let (at_client, at_server) = run_handshake(&mut connection, ServerConnection::new(Arc::new(server)).unwrap());
    assert_eq!(Refusal::from_rustls(&at_server.unwrap_err()), Refusal::NoCertificate);
    assert_eq!(Refusal::from_rustls(&at_client.unwrap_err()), Refusal::NoCertificate);
}

/// Creates a client that presents `identity` but uses the standard verifier, which does not check the subject URI.
fn client_with_standard_verifier(identity: &Identity, cluster: &ClusterId) -> ClientConnection {
    struct Present(Arc<rustls::sign::CertifiedKey>);
    impl std::fmt::Debug for Present {
        fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            f.write_str("Present")
        }
    }
    impl rustls::client::ResolvesClientCert for Present {
        fn resolve(&self, _: &[&[u8]], _: &[rustls::SignatureScheme]) -> Option<Arc<rustls::sign::CertifiedKey>> {
            Some(self.0.clone())
        }
        fn has_certs(&self) -> bool {
            true
        }
    }
    // Take the certificate and its signing key from a `Tls` configuration, because the crate exposes the private key in
    // no other way.
    let ours = Tls::new(identity).unwrap().client(ALPN, &Verdict::new()).unwrap();
    let certified =
        ours.client_auth_cert_resolver.resolve(&[], &[rustls::SignatureScheme::ECDSA_NISTP256_SHA256]).unwrap();
    let mut config = rustls::ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .unwrap()
        .with_root_certificates(identity.roots())
        .with_client_cert_resolver(Arc::new(Present(certified)));
    config.alpn_protocols = vec![ALPN.to_vec()];
    ClientConnection::new(Arc::new(config), cluster.agent_dns().try_into().unwrap()).unwrap()
}

/// A hand-built CA that signs certificates which `Authority` would never issue.
struct RogueCa {
    ca_pem: String,
    issuer: Issuer<'static, KeyPair>,
    trust: Identity,
    cluster: ClusterId,
}

impl RogueCa {
    fn new() -> Self {
        let cluster = ClusterId::random().unwrap();
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, "forge");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        let ca_pem = params.self_signed(&key).unwrap().pem();
        let issuer = Issuer::new(params, key);
        let mut rogue_ca = Self { ca_pem, issuer, trust: TestCluster::new().good, cluster };
        let uri = Subject::agent(cluster, name("good")).uri();
        rogue_ca.trust = Identity::from_issued(&rogue_ca.sign(&[&uri], &[&cluster.agent_dns()], |_| {})).unwrap();
        rogue_ca
    }

    fn sign(&self, uris: &[&str], dns: &[&str], change: impl FnOnce(&mut CertificateParams)) -> Issued {
        let mut params = CertificateParams::default();
        let uris = uris.iter().map(|uri| SanType::URI((*uri).try_into().unwrap()));
        let dns = dns.iter().map(|dns| SanType::DnsName((*dns).try_into().unwrap()));
        params.subject_alt_names = uris.chain(dns).collect();
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        change(&mut params);
        let key = KeyPair::generate().unwrap();
        let cert_pem = params.signed_by(&key, &self.issuer).unwrap().pem();
        Issued { cert_pem, key_pem: key.serialize_pem(), ca_pem: self.ca_pem.clone() }
    }

    /// Connects with `issued` as the client certificate. Returns the server's reason for rejecting it and the reason
    /// that the client received.
    fn reject_as_client(&self, issued: &Issued) -> (Option<Refusal>, Refusal) {
        let verdict = Verdict::new();
        let server = Tls::new(&self.trust).unwrap().server(&[ALPN], &verdict).unwrap();
        let pem = rustls_pki_types::pem::PemObject::from_pem_slice;
        let mut config = rustls::ClientConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&rustls::version::TLS13])
            .unwrap()
            .with_root_certificates(self.trust.roots())
            .with_client_auth_cert(vec![pem(issued.cert_pem.as_bytes()).unwrap()], {
                let key: Result<rustls_pki_types::PrivateKeyDer<'static>, _> =
                    rustls_pki_types::pem::PemObject::from_pem_slice(issued.key_pem.as_bytes());
                key.unwrap()
            })
            .unwrap();
        config.alpn_protocols = vec![ALPN.to_vec()];
        let mut connection =
            ClientConnection::new(Arc::new(config), self.cluster.agent_dns().try_into().unwrap()).unwrap();
        let (at_client, at_server) = run_handshake(&mut connection, ServerConnection::new(Arc::new(server)).unwrap());
        assert!(at_server.is_err());
        (verdict.refusal(), Refusal::from_rustls(&at_client.unwrap_err()))
    }

    /// Connects to a server that presents `issued`, and returns the client's reason for rejecting it.
    fn reject_as_server(&self, issued: &Issued) -> Option<Refusal> {
        let verdict = Verdict::new();
        let client = Tls::new(&self.trust).unwrap().client(ALPN, &verdict).unwrap();
        let mut connection =
            ClientConnection::new(Arc::new(client), self.cluster.agent_dns().try_into().unwrap()).unwrap();
        let key: rustls_pki_types::PrivateKeyDer<'static> =
            rustls_pki_types::pem::PemObject::from_pem_slice(issued.key_pem.as_bytes()).unwrap();
        let chain = vec![rustls_pki_types::pem::PemObject::from_pem_slice(issued.cert_pem.as_bytes()).unwrap()];
        let mut config = rustls::ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&rustls::version::TLS13])
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(chain, key)
            .unwrap();
        config.alpn_protocols = vec![ALPN.to_vec()];
        let (at_client, _) = run_handshake(&mut connection, ServerConnection::new(Arc::new(config)).unwrap());
        assert!(at_client.is_err());
        verdict.refusal()
    }
}

#[test]
fn certificate_must_have_exactly_one_valid_subject() {
    let rogue_ca = RogueCa::new();
    let (agent, dns) = (Subject::agent(rogue_ca.cluster, name("a1")).uri(), rogue_ca.cluster.agent_dns());
    let client = Subject::client(rogue_ca.cluster, Role::Admin, name("a1")).uri();
    let bad: [(&[&str], &[&str]); 7] = [
        (&[], &[&dns]),
        (&[&agent, &agent], &[&dns]),
        (&[&agent, "https://example.org/"], &[&dns]),
        (&["spiffe://example.org/agent/a1"], &[&dns]),
        (&[&agent], &[]),
        (&[&agent], &[&dns, "another.example"]),
        (&[&client], &[&dns]),
    ];
    for (uris, dns) in bad {
        let issued = rogue_ca.sign(uris, dns, |_| {});
        let (server_reason, client_reason) = rogue_ca.reject_as_client(&issued);
        assert_matches!(server_reason, Some(Refusal::Nameless(Some(_))), "{uris:?} {dns:?}: {server_reason:?}");
        assert_eq!(client_reason, Refusal::Nameless(None));
        assert_matches!(rogue_ca.reject_as_server(&issued), Some(Refusal::Nameless(Some(_))), "{uris:?} {dns:?}");
        assert!(Identity::from_issued(&issued).is_err());
    }
}

#[test]
fn wrong_extended_key_usage_is_reported_as_wrong_role() {
    let rogue_ca = RogueCa::new();
    let (agent, dns) = (Subject::agent(rogue_ca.cluster, name("a1")).uri(), rogue_ca.cluster.agent_dns());
    let server_only = rogue_ca.sign(&[&agent], &[&dns], |params| {
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    });
    assert_eq!(rogue_ca.reject_as_client(&server_only), (Some(Refusal::WrongRole), Refusal::WrongRole));
    assert!(Identity::from_issued(&server_only).is_err());
    let client_only = rogue_ca.sign(&[&agent], &[&dns], |params| {
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    });
    assert_eq!(rogue_ca.reject_as_server(&client_only), Some(Refusal::WrongRole));
}

#[test]
fn ca_certificate_is_rejected_as_agent_certificate() {
    let rogue_ca = RogueCa::new();
    let (agent, dns) = (Subject::agent(rogue_ca.cluster, name("a1")).uri(), rogue_ca.cluster.agent_dns());
    let issued = rogue_ca.sign(&[&agent], &[&dns], |params| params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained));
    assert_eq!(rogue_ca.reject_as_client(&issued).0, Some(Refusal::Unfit(Fault::Authority)));
    assert_eq!(rogue_ca.reject_as_server(&issued), Some(Refusal::Unfit(Fault::Authority)));
}

/// A certificate with an unknown 60,000-byte extension is accepted in both directions, as it is by OpenSSL.
#[test]
fn large_certificate_is_accepted_up_to_size_limit() {
    let rogue_ca = RogueCa::new();
    let (agent, dns) = (Subject::agent(rogue_ca.cluster, name("a1")).uri(), rogue_ca.cluster.agent_dns());
    let large = rogue_ca.sign(&[&agent], &[&dns], |params| {
        let unknown = CustomExtension::from_oid_content(&[1, 3, 6, 1, 4, 1, 99_999, 1], vec![0; 60_000]);
        params.custom_extensions.push(unknown);
    });
    let identity = Identity::from_issued(&large).unwrap();
    for outcome in [handshake(&identity, &rogue_ca.trust, &dns), handshake(&rogue_ca.trust, &identity, &dns)] {
        assert_eq!((outcome.client, outcome.server), (Ok(()), Ok(())));
    }
    // Certificates larger than 64 KiB fail to load.
    let too_large = rogue_ca.sign(&[&agent], &[&dns], |params| {
        let unknown = CustomExtension::from_oid_content(&[1, 3, 6, 1, 4, 1, 99_999, 1], vec![0; 150_000]);
        params.custom_extensions.push(unknown);
    });
    assert_matches!(Identity::from_issued(&too_large), Err(CertsError::Malformed { .. }));
}
