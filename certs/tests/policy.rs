//! Tests handshakes under a policy: revocation, teams, rotated authorities, joining, and proofs of renewed certificates.

use std::assert_matches;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use aws_lc_rs::encoding::{AsDer, EcPrivateKeyRfc5915Der};
use aws_lc_rs::signature::{ECDSA_P256_SHA256_ASN1_SIGNING, EcdsaKeyPair};
use quorate_certs::{
    AgentName, Authority, CertsError, ClusterId, Date, Fault, Identity, IdentityDir, Issued, JOIN_ALPN, JoinToken,
    Joiner, KeyHash, KeyStatus, OwnAuthority, Policy, Principal, PrivateKey, PublicKey, Refusal, Role, Subject, Tls,
    Validity, Verdict, certificates_to_pem, chain_not_after, provider,
};
use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair, SanType};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, ClientConnection, HandshakeKind, NamedGroup, ServerConnection};
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use x509_parser::prelude::{FromDer, X509Certificate};

const RPC: &[u8] = b"quorate-rpc/1";
const PEER: &[u8] = b"quorate-peer/1";

#[derive(Clone, Default)]
struct Table {
    authorities: Vec<Vec<u8>>,
    keys: Vec<(KeyHash, Principal)>,
    tokens: Vec<KeyHash>,
    revoked: Vec<KeyHash>,
}

impl Table {
    fn status(&self, key: &KeyHash, is_listed: bool) -> KeyStatus {
        match (self.revoked.contains(key), is_listed) {
            (true, _) => KeyStatus::Revoked,
            (false, true) => KeyStatus::Listed,
            (false, false) => KeyStatus::Unknown,
        }
    }
}

impl Policy for Table {
    fn authorities(&self) -> Vec<Vec<u8>> {
        self.authorities.clone()
    }

    fn certificate_status(&self, key: &KeyHash, principal: &Principal) -> KeyStatus {
        self.status(key, self.keys.contains(&(*key, principal.clone())))
    }

    fn joining_status(&self, key: &KeyHash) -> KeyStatus {
        self.status(key, self.tokens.contains(key) || self.keys.iter().any(|(listed, _)| listed == key))
    }

    fn is_for_agent(&self, key: &KeyHash) -> bool {
        self.keys.iter().any(|(listed, principal)| listed == key && principal.is_agent())
    }
}

/// A cluster with an own authority.
struct Cluster {
    id: ClusterId,
    authority: OwnAuthority,
    /// Newest first.
    links: Vec<Vec<u8>>,
    table: Table,
}

impl Cluster {
    fn new() -> Self {
        let id = ClusterId::random().unwrap();
        let authority = OwnAuthority::create(id).unwrap();
        let table = Table { authorities: vec![authority.certificate().to_vec()], ..Table::default() };
        Self { id, authority, links: Vec::new(), table }
    }

    /// Returns the authority that is closed.
    fn rotate(&mut self) -> OwnAuthority {
        let (successor, link) = self.authority.successor().unwrap();
        self.links.insert(0, link);
        self.table.authorities.insert(0, successor.certificate().to_vec());
        std::mem::replace(&mut self.authority, successor)
    }

    fn agent(&self, name: &str) -> Principal {
        Subject::agent(self.id, AgentName::new(name).unwrap()).into()
    }

    fn client(&self, role: Role, name: &str) -> Principal {
        Principal::client(self.id, role, name).unwrap()
    }

    fn sign(&self, key: &PrivateKey, principal: &Principal, validity: Validity) -> Issued {
        let leaf = self.authority.sign(key.public(), principal, validity).unwrap();
        Issued::from_parts(key, &[&[leaf], &self.links[..]].concat(), self.authority.certificate())
    }

    /// Issues and lists a new key.
    fn issue(&mut self, principal: &Principal) -> Issued {
        let key = PrivateKey::generate().unwrap();
        self.table.keys.push((key.hash(), principal.clone()));
        self.sign(&key, principal, Validity::default())
    }

    fn token(&mut self) -> JoinToken {
        let token = JoinToken::generate(self.authority.key().hash()).unwrap();
        self.table.tokens.push(token.key_hash());
        token
    }

    fn tls(&self, issued: &Issued) -> Tls {
        plain(issued).with_policy(Arc::new(self.table.clone()))
    }
}

fn identity(issued: &Issued) -> Identity {
    Identity::from_issued(issued).unwrap()
}

fn plain(issued: &Issued) -> Tls {
    Tls::new(&Identity::unchecked(issued).unwrap()).unwrap()
}

fn key_of(issued: &Issued) -> PrivateKey {
    PrivateKey::from_pem(issued.key_pem.as_bytes()).unwrap()
}

#[derive(Debug, PartialEq)]
enum Outcome {
    Accepted,
    ServerRefuses(Refusal),
    ClientRefuses(Refusal),
}
use Outcome::{Accepted, ClientRefuses, ServerRefuses};

fn handshake(server: &Tls, client: impl FnOnce(&Verdict) -> ClientConfig) -> Outcome {
    let (at_server, at_client) = (Verdict::new(), Verdict::new());
    let name = server.server_name().try_into().unwrap();
    let mut client = ClientConnection::new(Arc::new(client(&at_client)), name).unwrap();
    let config = server.server(&[PEER, RPC, JOIN_ALPN], &at_server).unwrap();
    let results = crate::shake::run_handshake(&mut client, ServerConnection::new(Arc::new(config)).unwrap());
    match (at_client.refusal(), results) {
        (None, (Ok(()), Ok(()))) => Accepted,
        (Some(why), (Err(_), _)) => ClientRefuses(why),
        (None, (_, Err(error))) => ServerRefuses(at_server.refusal().unwrap_or_else(|| Refusal::from_rustls(&error))),
        other => panic!("{other:?}"),
    }
}

fn connect(server: &Tls, client: &Tls) -> Outcome {
    handshake(server, |verdict| client.client(RPC, verdict).unwrap())
}

fn join(server: &Tls, joiner: &Joiner) -> Outcome {
    handshake(server, |verdict| joiner.client(verdict).unwrap())
}

/// An update of rustls can change its preferred group, and P-384 would cost each handshake ten times the CPU time.
#[test]
fn handshakes_negotiate_the_post_quantum_group_in_one_round_trip() {
    let mut cluster = Cluster::new();
    let (agent, token) = (cluster.issue(&cluster.agent("a")), cluster.token());
    let (tls, verdict) = (cluster.tls(&agent), Verdict::new());
    let joiner = Joiner::with_token(&token).unwrap();
    for config in [tls.client(PEER, &verdict).unwrap(), joiner.client(&verdict).unwrap()] {
        let mut client = ClientConnection::new(Arc::new(config), tls.server_name().try_into().unwrap()).unwrap();
        let server = ServerConnection::new(Arc::new(tls.server(&[PEER, JOIN_ALPN], &verdict).unwrap())).unwrap();
        assert_eq!(crate::shake::run_handshake(&mut client, server), (Ok(()), Ok(())));
        assert_eq!(client.negotiated_key_exchange_group().unwrap().name(), NamedGroup::X25519MLKEM768);
        assert_eq!(client.handshake_kind(), Some(HandshakeKind::Full));
    }
}

/// The key would be saved as PKCS #8, and could then not be loaded.
#[test]
fn signing_key_in_sec1_is_refused() {
    let pkcs8 = pem::parse(PrivateKey::generate().unwrap().pem()).unwrap();
    let pair = EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_ASN1_SIGNING, pkcs8.contents()).unwrap();
    let sec1: EcPrivateKeyRfc5915Der<'_> = pair.private_key().as_der().unwrap();
    let text = pem::encode(&pem::Pem::new("EC PRIVATE KEY", sec1.as_ref()));
    assert!(PrivateKey::from_pem(text.as_bytes()).unwrap_err().to_string().contains("no P-256 private key"));
}

/// Extracts the token's key from its text, independently of the crate.
fn token_key(token: &JoinToken) -> KeyPair {
    let pkcs8 = hex::decode(format!("302e020100300506032b657004220420{}", &token.reveal()[4..68])).unwrap();
    KeyPair::try_from(pkcs8).unwrap()
}

/// Returns a resolver that presents `certificate`, and signs with `key` even if the two do not match.
fn presenting(certificate: &CertificateDer<'static>, key: &KeyPair) -> Arc<SingleCertAndKey> {
    let key = provider().key_provider.load_private_key(PrivateKeyDer::try_from(key.serialize_der()).unwrap()).unwrap();
    Arc::new(CertifiedKey::new(vec![certificate.clone()], key).into())
}

#[test]
fn token_key_is_accepted_only_without_names_and_only_for_joining() {
    let mut cluster = Cluster::new();
    let (agent, token) = (cluster.issue(&cluster.agent("n1")), cluster.token());
    let (server, joiner, key) = (cluster.tls(&agent), Joiner::with_token(&token).unwrap(), token_key(&token));
    let attempt = |certificate: &CertificateDer<'static>, key: &KeyPair, alpns: &[&[u8]]| {
        handshake(&server, |verdict| {
            let mut config = joiner.client(verdict).unwrap();
            config.client_auth_cert_resolver = presenting(certificate, key);
            config.alpn_protocols = alpns.iter().map(|alpn| alpn.to_vec()).collect();
            config
        })
    };
    // Without the join protocol the agent does not send its authority, so use a client that has `ca.pem`.
    let ordinary = |certificate: &CertificateDer<'static>, alpns: &[&[u8]]| {
        handshake(&server, |verdict| {
            let mut config = plain(&agent).client(RPC, verdict).unwrap();
            config.client_auth_cert_resolver = presenting(certificate, &key);
            config.alpn_protocols = alpns.iter().map(|alpn| alpn.to_vec()).collect();
            config
        })
    };
    let mut params = CertificateParams::default();
    let nameless = params.self_signed(&key).unwrap();
    params.subject_alt_names = vec![
        SanType::URI(cluster.agent("n2").uri().try_into().unwrap()),
        SanType::DnsName(cluster.id.agent_dns().try_into().unwrap()),
    ];
    let named = params.self_signed(&key).unwrap();

    assert_eq!(attempt(nameless.der(), &key, &[JOIN_ALPN]), Accepted);
    assert_eq!(attempt(named.der(), &key, &[JOIN_ALPN]), ServerRefuses(Refusal::WrongRole));
    let other_key = KeyPair::generate_for(&rcgen::PKCS_ED25519).unwrap();
    assert_eq!(attempt(nameless.der(), &other_key, &[JOIN_ALPN]), ServerRefuses(Refusal::Unfit(Fault::NotItsKey)));
    let offers: [&[&[u8]]; 6] = [&[RPC], &[PEER], &[JOIN_ALPN, RPC], &[PEER, JOIN_ALPN], &[JOIN_ALPN, b"x"], &[]];
    for (alpns, certificate) in offers.into_iter().flat_map(|alpns| [(alpns, &nameless), (alpns, &named)]) {
        assert_eq!(ordinary(certificate.der(), alpns), ServerRefuses(Refusal::OtherAuthority), "{alpns:?}");
    }
    assert_eq!(server.joining_key(std::slice::from_ref(nameless.der())), Ok(token.key_hash()));
    assert_eq!(server.joining_key(identity(&agent).chain()), Err(Refusal::WrongRole));
}

#[test]
fn joining_needs_listed_key_and_own_authority() {
    let mut cluster = Cluster::new();
    let (agent, token) = (cluster.issue(&cluster.agent("n1")), cluster.token());
    let joiner = Joiner::with_token(&token).unwrap();
    let unknown = Joiner::with_token(&JoinToken::generate(token.authority()).unwrap()).unwrap();
    assert_eq!(join(&cluster.tls(&agent), &joiner), Accepted);
    assert_eq!(join(&cluster.tls(&agent), &unknown), ServerRefuses(Refusal::UnknownKey));
    assert_eq!(join(&plain(&agent), &joiner), ServerRefuses(Refusal::NoCommonProtocol));
    cluster.table.revoked.push(token.key_hash());
    assert_eq!(join(&cluster.tls(&agent), &joiner), ServerRefuses(Refusal::Revoked));
}

#[test]
fn joiner_trusts_only_agents_of_pinned_authority() {
    let mut cluster = Cluster::new();
    let joiner = Joiner::with_token(&cluster.token()).unwrap();
    // The impostor has an authority of the same name, and also sends the public certificate of the real one.
    let impostor = OwnAuthority::create(cluster.id).unwrap();
    let key = PrivateKey::generate().unwrap();
    let forged = impostor.sign(key.public(), &cluster.agent("n1"), Validity::default()).unwrap();
    let forged = Issued::from_parts(&key, &[&forged[..], impostor.certificate()], impostor.certificate());
    assert_eq!(join(&cluster.tls(&forged), &joiner), ClientRefuses(Refusal::OtherAuthority));
    let client = cluster.issue(&cluster.client(Role::Admin, "root"));
    assert_eq!(join(&cluster.tls(&client), &joiner), ClientRefuses(Refusal::WrongRole));
    let mut other = Cluster::new();
    let stranger = other.issue(&other.agent("n1"));
    assert_eq!(join(&other.tls(&stranger), &joiner), ClientRefuses(Refusal::OtherAuthority));

    // After a rotation, the old signing key cannot deceive the holder of a new token.
    let stolen = cluster.sign(&key, &cluster.agent("n1"), Validity::default());
    cluster.rotate();
    let joiner = Joiner::with_token(&cluster.token()).unwrap();
    assert_eq!(join(&cluster.tls(&stolen), &joiner), ClientRefuses(Refusal::OtherAuthority));
}

#[test]
fn expired_identity_renews_through_links() {
    let mut cluster = Cluster::new();
    let (key, principal) = (PrivateKey::generate().unwrap(), cluster.agent("late"));
    cluster.table.keys.push((key.hash(), principal.clone()));
    let expired = cluster.sign(&key, &principal, Validity::starting(Date::now().plus_days(-2), Duration::from_mins(1)));
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path().join("identity");
    expired.save(&dir).unwrap();
    assert_matches!(Identity::load(&dir), Err(CertsError::Expired { .. }));
    let late = Identity::load_for_renewal(&dir).unwrap();
    (0..4).for_each(|_| drop(cluster.rotate()));
    let agent = cluster.issue(&cluster.agent("n1"));
    let server = cluster.tls(&agent);
    assert_eq!(join(&server, &Joiner::for_renewal(&late, None).unwrap()), Accepted);
    assert_matches!(connect(&server, &plain(&expired)), ServerRefuses(Refusal::Expired { .. }));
    cluster.table.revoked.push(key_of(&agent).hash());
    let informed = Joiner::for_renewal(&late, Some(Arc::new(cluster.table.clone()))).unwrap();
    assert_eq!(join(&server, &informed), ClientRefuses(Refusal::Revoked));
}

/// Replaces the ECDSA signature (r, s) of a certificate with (r, n - s), which is valid too.
fn with_mirrored_signature(certificate: &[u8]) -> Vec<u8> {
    let order = hex::decode("ffffffff00000000ffffffffffffffffbce6faada7179e84f3b9cac2fc632551").unwrap();
    let (_, parsed) = X509Certificate::from_der(certificate).unwrap();
    let signature = parsed.signature_value.data.as_ref();
    let (r, s) = signature[2..].split_at(2 + usize::from(signature[3]));
    let (mut digits, mut borrow) = (s[2..].iter().rev(), 0);
    let mut mirrored = Vec::new();
    for digit in order.iter().rev() {
        let difference = i16::from(*digit) - i16::from(*digits.next().unwrap_or(&0)) - borrow;
        borrow = i16::from(difference < 0);
        mirrored.insert(0, difference.to_le_bytes()[0]);
    }
    mirrored.insert(0, 0);
    while mirrored[0] == 0 && mirrored[1] < 0x80 {
        mirrored.remove(0);
    }
    let short = |tag: u8, body: &[u8]| [&[tag, u8::try_from(body.len()).unwrap()], body].concat();
    let pair = short(0x30, &[r, &short(2, &mirrored)].concat());
    let signed = &certificate[4..certificate.len() - signature.len() - 3];
    let body = [signed, &short(3, &[&[0], &pair[..]].concat())].concat();
    [&[0x30, 0x82], &u16::try_from(body.len()).unwrap().to_be_bytes(), &body[..]].concat()
}

#[test]
fn revoked_key_is_refused_in_both_directions_whatever_its_signature() {
    let cluster = ClusterId::random().unwrap();
    let authority = Authority::create(cluster).unwrap();
    let issue = |name| authority.issue(&Subject::agent(cluster, AgentName::new(name).unwrap()), Validity::default());
    let (honest, original) = (issue("honest").unwrap(), issue("thief").unwrap());
    let mirrored = with_mirrored_signature(&identity(&original).chain()[0]);
    let mirrored = Issued {
        cert_pem: certificates_to_pem(&[mirrored]),
        key_pem: original.key_pem.clone(),
        ca_pem: original.ca_pem.clone(),
    };
    assert_ne!(identity(&mirrored).fingerprint(), identity(&original).fingerprint());
    let table = Table { revoked: vec![identity(&original).key_hash()], ..Table::default() };
    let informed = plain(&honest).with_policy(Arc::new(table));
    for thief in [plain(&original), plain(&mirrored)] {
        assert_eq!(connect(&plain(&honest), &thief), Accepted);
        assert_eq!(connect(&informed, &thief), ServerRefuses(Refusal::Revoked));
        assert_eq!(connect(&thief, &informed), ClientRefuses(Refusal::Revoked));
    }
}

#[test]
fn closed_authority_counts_only_for_listed_key_with_listed_uri() {
    let mut cluster = Cluster::new();
    let agent = cluster.issue(&cluster.agent("n1"));
    let reader = cluster.issue(&cluster.client(Role::Read, "app"));
    let admin = cluster.client(Role::Admin, "app");
    let promoted = cluster.sign(&key_of(&reader), &admin, Validity::default());
    let unlisted = cluster.sign(&PrivateKey::generate().unwrap(), &cluster.agent("n1"), Validity::default());
    for open in [&reader, &promoted, &unlisted] {
        assert_eq!(connect(&cluster.tls(&agent), &plain(open)), Accepted);
    }
    let stolen = cluster.rotate();
    // The agent's `ca.pem` still holds the closed authority.
    let server = cluster.tls(&agent);
    assert_eq!(connect(&server, &plain(&reader)), Accepted);
    assert_eq!(connect(&server, &plain(&promoted)), ServerRefuses(Refusal::OtherAuthority));
    assert_eq!(connect(&server, &plain(&unlisted)), ServerRefuses(Refusal::OtherAuthority));
    assert_eq!(connect(&plain(&unlisted), &server), ClientRefuses(Refusal::OtherAuthority));
    // A link of the thief's own leads to the closed authority too.
    let ((successor, link), key) = (stolen.successor().unwrap(), PrivateKey::generate().unwrap());
    let leaf = successor.sign(key.public(), &admin, Validity::default()).unwrap();
    let linked = Issued::from_parts(&key, &[leaf, link], stolen.certificate());
    assert_eq!(connect(&server, &plain(&linked)), ServerRefuses(Refusal::OtherAuthority));
}

#[test]
fn certificate_with_four_links_verifies_under_every_generation() {
    let mut cluster = Cluster::new();
    let absent = cluster.issue(&cluster.agent("absent"));
    let with_old_table = cluster.tls(&absent);
    (0..4).for_each(|_| drop(cluster.rotate()));
    let issued = cluster.issue(&cluster.agent("n1"));
    let loaded = identity(&issued);
    assert_eq!((loaded.chain().len(), loaded.roots().len()), (5, 1));
    assert_eq!(chain_not_after(loaded.chain(), Date::now()), Some(loaded.not_after()));
    let current = Tls::new(&loaded).unwrap().with_policy(Arc::new(cluster.table.clone()));
    for old in [with_old_table, plain(&absent)] {
        assert_eq!((connect(&old, &current), connect(&current, &old)), (Accepted, Accepted));
    }

    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("cert.pem"), &issued.cert_pem).unwrap();
    let stranger = OwnAuthority::create(cluster.id).unwrap().certificate().to_vec();
    for authority in cluster.table.authorities.iter().chain([&stranger]) {
        std::fs::write(dir.path().join("ca.pem"), certificates_to_pem(&[authority])).unwrap();
        let arguments = "verify -x509_strict -purpose sslserver -CAfile ca.pem -untrusted cert.pem cert.pem";
        let Ok(output) = Command::new("openssl").args(arguments.split(' ')).current_dir(&dir).output() else {
            return crate::skip::skip("openssl");
        };
        assert_eq!(output.status.success(), *authority != stranger, "{output:?}");
    }
}

#[test]
fn authority_created_by_a_clock_in_another_time_zone_is_valid() {
    let authority = OwnAuthority::create(ClusterId::random().unwrap()).unwrap();
    let not_before = X509Certificate::from_der(authority.certificate()).unwrap().1.validity().not_before.timestamp();
    assert!(not_before < quorate_certs::Date::now().unix() - 14 * 3600);
}

#[test]
fn next_generation_is_valid_whenever_its_predecessor_is() {
    let (cluster, key) = (ClusterId::random().unwrap(), PrivateKey::generate().unwrap());
    let mut params = CertificateParams::default();
    params.distinguished_name.push(rcgen::DnType::CommonName, format!("Quorate cluster CA {cluster}"));
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    (params.not_before, params.not_after) = (rcgen::date_time_ymd(2001, 1, 1), rcgen::date_time_ymd(2201, 1, 1));
    let first = params.self_signed(&KeyPair::from_pem(key.pem()).unwrap()).unwrap();
    let (successor, link) = OwnAuthority::new(key, first.der()).unwrap().successor().unwrap();
    let unlinked = OwnAuthority::replace(cluster, first.der()).unwrap();
    let validity = |der: &[u8]| X509Certificate::from_der(der).unwrap().1.validity().clone();
    for next in [successor.certificate(), &link, unlinked.certificate()] {
        assert_eq!(validity(next), validity(first.der()));
    }
}

#[test]
fn team_member_is_accepted_only_under_policy() {
    let mut cluster = Cluster::new();
    let agent = cluster.issue(&cluster.agent("n1"));
    let member = cluster.issue(&cluster.client(Role::Append, "shop/web"));
    assert_eq!(identity(&member).principal().name(), "shop/web");
    assert!(Subject::from_der(&identity(&member).chain()[0]).is_err());
    assert_eq!(connect(&cluster.tls(&agent), &plain(&member)), Accepted);
    assert_matches!(connect(&plain(&agent), &plain(&member)), ServerRefuses(Refusal::Nameless(_)));
}

#[test]
fn only_public_key_is_taken_from_signing_request() {
    let cluster = Cluster::new();
    let key = PrivateKey::generate().unwrap();
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.subject_alt_names = vec![SanType::URI(cluster.agent("n1").uri().try_into().unwrap())];
    let greedy = params.serialize_request(&KeyPair::from_pem(key.pem()).unwrap()).unwrap();
    let (public, reader) = (PublicKey::from_csr(greedy.der()).unwrap(), cluster.client(Role::Read, "app"));
    let signed = cluster.authority.sign(&public, &reader, Validity::default()).unwrap();
    assert!(!X509Certificate::from_der(&signed).unwrap().1.is_ca());
    assert_eq!((Principal::from_der(&signed), KeyHash::of_certificate(&signed)), (Ok(reader), Some(key.hash())));

    let mut damaged = key.csr().unwrap();
    assert_eq!(PublicKey::from_csr(&damaged).unwrap(), public);
    *damaged.last_mut().unwrap() ^= 1;
    let other_type = params.serialize_request(&KeyPair::generate_for(&rcgen::PKCS_ED25519).unwrap()).unwrap();
    for bad in [&damaged[..], other_type.der(), &[greedy.der(), &[0][..]].concat(), &[]] {
        assert_matches!(PublicKey::from_csr(bad), Err(CertsError::SigningRequest { .. }));
    }
    let foreign_key = OwnAuthority::new(key, cluster.authority.certificate());
    assert_matches!(foreign_key, Err(CertsError::SigningKey { .. }));
}

#[test]
fn proof_needs_accepted_agent_certificate_and_same_challenge() {
    let mut cluster = Cluster::new();
    let [verifier, agent] = ["n1", "n2"].map(|name| cluster.issue(&cluster.agent(name)));
    let client = cluster.issue(&cluster.client(Role::Admin, "root"));
    let verify = |cluster: &Cluster, prover: &Issued, challenge: &[u8]| {
        let proof = plain(prover).prove(challenge).unwrap();
        cluster.tls(&verifier).verify_proof(&proof, b"ours").map(|peer| peer.key_hash())
    };
    assert_eq!(verify(&cluster, &agent, b"ours"), Ok(key_of(&agent).hash()));
    assert_eq!(verify(&cluster, &agent, b"theirs"), Err(Refusal::Unfit(Fault::NotItsKey)));
    assert_eq!(verify(&cluster, &client, b"ours"), Err(Refusal::WrongRole));
    cluster.table.revoked.push(key_of(&agent).hash());
    assert_eq!(verify(&cluster, &agent, b"ours"), Err(Refusal::Revoked));
}

#[test]
fn invalid_certificate_leaves_files_and_pending_key_unchanged() {
    let cluster = Cluster::new();
    let (principal, minute) = (cluster.client(Role::Read, "app"), Duration::from_mins(1));
    let temporary = tempfile::tempdir().unwrap();
    let path = temporary.path().join("new");
    let dir = IdentityDir::try_lock(&path).unwrap().unwrap();
    assert!(IdentityDir::try_lock(&path).unwrap().is_none());
    let (first, now) = (dir.pending_key().unwrap(), Date::now());
    let installed = dir.install(&cluster.sign(&first, &principal, Validity::starting(now, minute))).unwrap();
    assert!((27..=33).contains(&(installed.renews_at().unwrap().unix() - now.unix())));
    assert!(installed.ends_soon(now.plus_seconds(39)).is_none() && installed.ends_soon(now.plus_seconds(40)).is_some());

    let second = dir.pending_key().unwrap();
    for wrong_clock in [now.plus_days(1), now.plus_days(-1)] {
        dir.install(&cluster.sign(&second, &principal, Validity::starting(wrong_clock, minute))).unwrap_err();
        assert_eq!(Identity::load_for_renewal(&path).unwrap().key_hash(), first.hash());
    }
    // A new certificate for the present key does not discard the pending one either.
    dir.install(&cluster.sign(&dir.current_key().unwrap(), &principal, Validity::default())).unwrap();
    assert_eq!(dir.pending_key().unwrap().hash(), second.hash());
    let renewed = cluster.sign(&second, &principal, Validity::default());
    dir.install(&renewed).unwrap();
    assert_eq!(std::fs::read_to_string(path.join("key.pem")).unwrap(), renewed.key_pem);
    assert_eq!(std::fs::read_dir(&path).unwrap().count(), 3);
}
