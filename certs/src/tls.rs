//! The rustls configurations: TLS 1.3 only, mutual authentication, no session resumption, and a single cryptography
//! provider. This module opens no sockets and has no option that weakens verification.

use std::fmt;
use std::sync::Arc;

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::ServerCertVerifier;
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoServerSessionStorage, ResolvesServerCert, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};

use crate::certificates::{has_own_issuer, is_later_of_same_cluster};
use crate::dialling::dialling_config;
use crate::joining::{self, Acceptor};
use crate::trust::{Expected, Trust};
use crate::verifier::{Chain, Verifier};
use crate::{
    CertsError, Date, Identity, JOIN_ALPN, KeyHash, Peer, Policy, Principal, Refusal, Subject, Verdict, proof, provider,
};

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
    /// [`JOIN_ALPN`] is offered only if the policy has authorities or cluster tokens. A configuration that offers it
    /// must not be used for a second handshake, and the caller must pass the peer's chain to
    /// [`joining_key`](Self::joining_key) if that protocol is negotiated.
    pub fn server(&self, alpns: &[&[u8]], verdict: &Verdict) -> Result<rustls::ServerConfig, CertsError> {
        let has_joiners = || self.trust.own_authorities().is_some() || !self.trust.cluster_tokens().is_empty();
        let offers_joining = alpns.contains(&JOIN_ALPN) && has_joiners();
        let acceptor = offers_joining.then(|| Arc::new(Acceptor::new(self.certified.clone(), self.trust.clone())));
        let resolver: Arc<dyn ResolvesServerCert> = match &acceptor {
            Some(acceptor) => acceptor.clone(),
            None => self.resolver(),
        };
        let (clients, checks) = (self.clients.clone(), self.checks(verdict));
        let check = move |(leaf, others): Chain<'_>, now| {
            if let Some(admitted) = acceptor.as_ref().and_then(|acceptor| acceptor.verify_joiner((leaf, others))) {
                return admitted.map_err(|why| checks.verdict.refuse(why));
            }
            // The certificate must name exactly one agent or client of our cluster.
            checks.validate((leaf, others), now, Expected::Anyone, || clients.verify_client_cert(leaf, others, now))
        };
        let mut config = rustls::ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&rustls::version::TLS13])
            .map_err(|e| CertsError::crypto("prepare TLS", e))?
            .with_client_cert_verifier(Arc::new(Verifier { check, verdict: verdict.clone() }))
            .with_cert_resolver(resolver);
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
        let (servers, checks) = (self.servers.clone(), self.checks(verdict));
        let own = self.certified.clone();
        let check = move |(leaf, others): Chain<'_>, name: &ServerName<'_>, now| {
            let standard = || {
                servers.verify_server_cert(leaf, others, name, &[], now).inspect_err(|error| {
                    // The verdict keeps the first reason.
                    if is_locked_out(&own, leaf, error) {
                        checks.verdict.record(Refusal::AuthorityRotated);
                    }
                })
            };
            checks.validate((leaf, others), now, Expected::Agent, standard)
        };
        dialling_config(Arc::new(Verifier { check, verdict: verdict.clone() }), self.resolver(), alpn)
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
        (end_entity, intermediates): Chain<'_>,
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

/// Returns whether rotations explain why the client `own` cannot verify `agent`. This only selects the message.
fn is_locked_out(own: &CertifiedKey, agent: &CertificateDer<'_>, error: &rustls::Error) -> bool {
    let Ok(own) = own.end_entity_cert() else { return false };
    Refusal::from_rustls(error) == Refusal::OtherAuthority
        && Principal::from_der(own).is_ok_and(|principal| !principal.is_agent())
        && is_later_of_same_cluster(agent, own)
}

/// Records a verification error in `verdict` as a `Refusal`, and returns the error to pass to rustls.
fn record_verification_error(verdict: &Verdict, error: rustls::Error, presented: &CertificateDer<'_>) -> rustls::Error {
    let refusal = match Refusal::from_rustls(&error) {
        Refusal::OtherCluster { theirs: None } => name_mismatch_reason(presented),
        other => other.unless_provisional(presented),
    };
    verdict.record(refusal.clone());
    match refusal {
        // The standard alert for a name mismatch is just "bad certificate". Send one that gives the peer the real
        // reason.
        Refusal::WrongRole | Refusal::OtherCluster { .. } | Refusal::Nameless(_) => refusal.to_verification().into(),
        Refusal::OtherAuthority if has_own_issuer(presented) => refusal.to_verification().into(),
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
