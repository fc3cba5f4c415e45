//! The rustls configurations: TLS 1.3 only, mutual authentication, no session resumption, and a single cryptography
//! provider. This module opens no sockets and has no option that weakens verification.

use std::fmt;
use std::sync::Arc;

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};

use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{DigitallySignedStruct, DistinguishedName, SignatureScheme};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};

use crate::dialling::dialling_config;
use crate::joining::{self, Acceptor};
use crate::trust::{Expected, Trust};
use crate::{CertsError, Date, Identity, JOIN_ALPN, KeyHash, Peer, Policy, Refusal, Subject, Verdict, proof, provider};

/// The TLS state shared by all handshakes of one identity. Building a configuration from it for each handshake is
/// cheap.
#[derive(Clone)]
pub struct Tls {
    certified: Arc<CertifiedKey>,
    clients: Arc<dyn ClientCertVerifier>,
    servers: Arc<WebPkiServerVerifier>,
    trust: Trust,
}

impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tls").field("cluster", &self.trust.cluster).finish_non_exhaustive()
    }
}

impl Tls {
    /// Creates the shared TLS state for `identity`.
    pub fn new(identity: &Identity) -> Result<Self, CertsError> {
        let failed = |e: &dyn fmt::Display| CertsError::crypto("prepare TLS", e);
        let certified =
            CertifiedKey::from_der(identity.chain().to_vec(), identity.key(), &provider()).map_err(|e| failed(&e))?;
        let clients = WebPkiClientVerifier::builder_with_provider(identity.roots(), provider())
            .build()
            .map_err(|e| failed(&e))?;
        let servers = WebPkiServerVerifier::builder_with_provider(identity.roots(), provider())
            .build()
            .map_err(|e| failed(&e))?;
        let trust = Trust::new(identity.cluster(), identity.anchors().clone());
        Ok(Self { certified: Arc::new(certified), clients, servers, trust })
    }

    /// Makes all handshakes consult `policy`, in both directions. It replaces any earlier policy.
    #[must_use]
    pub fn with_policy(self, policy: Arc<dyn Policy>) -> Self {
        Self { trust: self.trust.with_policy(policy), ..self }
    }

    /// Builds the server configuration for one handshake, offering `alpns` in order of preference.
    ///
    /// [`JOIN_ALPN`] is offered only if the policy has authorities. A configuration that offers it must not be used for
    /// a second handshake, and the caller must pass the peer's chain to [`joining_key`](Self::joining_key) if that
    /// protocol is negotiated.
    pub fn server(&self, alpns: &[&[u8]], verdict: &Verdict) -> Result<rustls::ServerConfig, CertsError> {
        let verifier = Arc::new(ClientPolicy { inner: self.clients.clone(), checks: self.checks(verdict) });
        let builder = rustls::ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&rustls::version::TLS13])
            .map_err(|e| CertsError::crypto("prepare TLS", e))?;
        let offers_joining = alpns.contains(&JOIN_ALPN) && self.trust.own_authorities().is_some();
        let mut config = if offers_joining {
            let acceptor =
                Arc::new(Acceptor::new(self.certified.clone(), verifier, self.trust.clone(), verdict.clone()));
            builder.with_client_cert_verifier(acceptor.clone()).with_cert_resolver(acceptor)
        } else {
            builder.with_client_cert_verifier(verifier).with_cert_resolver(self.resolver())
        };
        let offered = alpns.iter().filter(|alpn| offers_joining || **alpn != JOIN_ALPN);
        config.alpn_protocols = offered.map(|alpn| alpn.to_vec()).collect();
        // Disable resumption: a resumed session skips the verifier, and would bypass expiry, revocation and CA changes.
        config.send_tls13_tickets = 0;
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.max_early_data_size = 0;
        Ok(config)
    }

    /// Builds the client configuration for one handshake, offering only the protocol `alpn`.
    pub fn client(&self, alpn: &[u8], verdict: &Verdict) -> Result<rustls::ClientConfig, CertsError> {
        let verifier = ServerPolicy { inner: self.servers.clone(), checks: self.checks(verdict) };
        dialling_config(Arc::new(verifier), self.resolver(), alpn)
    }

    /// Checks whether the current policy still accepts a peer that has completed a handshake.
    pub fn recheck(&self, peer: &Peer) -> Result<(), Refusal> {
        self.trust.recheck(peer, Date::now())
    }

    /// Returns the key that a peer has proved in a completed handshake for [`JOIN_ALPN`], if the current policy lets
    /// that key join or renew.
    pub fn joining_key(&self, chain: &[CertificateDer<'_>]) -> Result<KeyHash, Refusal> {
        let (leaf, intermediates) = chain.split_first().ok_or(Refusal::NoCertificate)?;
        joining::admit(&self.trust, leaf, intermediates)
    }

    /// Returns whether the current policy lists `key` as that of an agent, or of a join token for agents.
    pub fn is_for_agent(&self, key: &KeyHash) -> bool {
        self.trust.is_for_agent(key)
    }

    /// Returns this identity's chain and a signature of `challenge`, to present a renewed certificate on an open
    /// connection. The challenge must be unique to the connection and to the direction.
    pub fn prove(&self, challenge: &[u8]) -> Result<Vec<u8>, CertsError> {
        proof::sign(&self.certified, challenge)
    }

    /// Verifies what another agent's [`prove`](Self::prove) has returned for `challenge`, as strictly as a handshake.
    pub fn verify_proof(&self, proof: &[u8], challenge: &[u8]) -> Result<Peer, Refusal> {
        proof::verify(&self.trust, proof, challenge)
    }

    fn resolver(&self) -> Arc<SingleCertAndKey> {
        Arc::new(SingleCertAndKey::from(self.certified.clone()))
    }

    fn checks(&self, verdict: &Verdict) -> PeerChecks {
        PeerChecks { trust: self.trust.clone(), verdict: verdict.clone() }
    }

    /// Returns the TLS server name to connect to. Every agent of the cluster has it in its certificate.
    pub fn server_name(&self) -> String {
        self.trust.cluster.agent_dns()
    }
}

/// Builds a server configuration for `identity`, for callers that need no [`Verdict`].
pub fn server_config(identity: &Identity, alpns: &[&[u8]]) -> Result<rustls::ServerConfig, CertsError> {
    Tls::new(identity)?.server(alpns, &Verdict::new())
}

/// Builds a client configuration for `identity`, for callers that need no [`Verdict`].
pub fn client_config(identity: &Identity, alpn: &[u8]) -> Result<rustls::ClientConfig, CertsError> {
    Tls::new(identity)?.client(alpn, &Verdict::new())
}

/// Verifies the certificate of a peer that connects to us. Runs the standard checks, and requires the certificate to
/// name exactly one agent or client of our cluster.
struct ClientPolicy {
    inner: Arc<dyn ClientCertVerifier>,
    checks: PeerChecks,
}

/// Verifies the certificate of a peer that we connect to. Runs the standard checks, and requires the peer to be an
/// agent of our cluster.
struct ServerPolicy {
    inner: Arc<WebPkiServerVerifier>,
    checks: PeerChecks,
}

/// The checks that client and server apply in addition to standard certificate verification.
struct PeerChecks {
    trust: Trust,
    verdict: Verdict,
}

impl PeerChecks {
    /// Runs `standard`, which verifies the chain under `ca.pem`, unless the policy's authorities replace that file.
    /// Then applies all remaining checks. Records the reason for a rejection.
    fn validate<T>(
        &self,
        (end_entity, intermediates): (&CertificateDer<'_>, &[CertificateDer<'_>]),
        now: UnixTime,
        expected: Expected,
        standard: impl FnOnce() -> Result<T, rustls::Error>,
    ) -> Result<(), rustls::Error> {
        if self.trust.own_authorities().is_none() {
            standard().map_err(|error| record_verification_error(&self.verdict, error, end_entity))?;
        }
        let remaining = self.trust.verify_remaining(end_entity, intermediates, Date::of(now), expected);
        remaining.map_err(|why| self.verdict.refuse(why))
    }
}

/// Records a verification error in `verdict` as a `Refusal`, and returns the error to pass to rustls.
fn record_verification_error(verdict: &Verdict, error: rustls::Error, presented: &CertificateDer<'_>) -> rustls::Error {
    let refusal = match Refusal::from_rustls(&error) {
        Refusal::OtherCluster { theirs: None } => name_mismatch_reason(presented),
        other => other,
    };
    verdict.record(refusal.clone());
    match refusal {
        // The standard alert for a name mismatch is just "bad certificate". Send one that gives the peer the real
        // reason.
        Refusal::WrongRole | Refusal::OtherCluster { .. } | Refusal::Nameless(_) => refusal.to_verification().into(),
        _ => error,
    }
}

/// Explains why a certificate from a trusted CA does not match the server name that we connected to.
fn name_mismatch_reason(presented: &CertificateDer<'_>) -> Refusal {
    match Subject::from_der(presented) {
        Ok(subject) if subject.is_agent() => Refusal::OtherCluster { theirs: Some(subject.cluster) },
        Ok(_) => Refusal::WrongRole,
        Err(why) => Refusal::Nameless(Some(why)),
    }
}

impl ClientCertVerifier for ClientPolicy {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        // Send no hints about acceptable CAs. Such hints would reveal the CA's name to unauthenticated peers. Our
        // clients do not need them, because each client has only one certificate.
        &[]
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        let standard = || self.inner.verify_client_cert(end_entity, intermediates, now);
        self.checks.validate((end_entity, intermediates), now, Expected::Anyone, standard)?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.inner.verify_tls12_signature(message, cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.inner
            .verify_tls13_signature(message, cert, dss)
            .map_err(|error| self.checks.verdict.record_signature_error(error))
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.inner.supported_verify_schemes()
    }
}

impl ServerCertVerifier for ServerPolicy {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let standard = || self.inner.verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now);
        self.checks.validate((end_entity, intermediates), now, Expected::Agent, standard)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.inner.verify_tls12_signature(message, cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.inner
            .verify_tls13_signature(message, cert, dss)
            .map_err(|error| self.checks.verdict.record_signature_error(error))
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.inner.supported_verify_schemes()
    }
}

impl fmt::Debug for ClientPolicy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClientPolicy").field("cluster", &self.checks.trust.cluster).finish_non_exhaustive()
    }
}

impl fmt::Debug for ServerPolicy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ServerPolicy").field("cluster", &self.checks.trust.cluster).finish_non_exhaustive()
    }
}
