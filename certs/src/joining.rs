//! Certificate verification for joining and renewal, on both sides. This is the only place where a certificate that no
//! authority has signed is accepted.
//!
//! The requester proves a key, by a self-signed certificate and the handshake signature. The agent accepts it only if
//!
//! 1. the requester offers no protocol but [`JOIN_ALPN`],
//! 2. the certificate has no subject alternative name, so that no code can read a principal from it, and
//! 3. the policy lists the key, or it is the join key of one of the agent's own cluster tokens and not revoked.
//!
//! Nothing else in that certificate is read, so its dates and its own signature do not matter. The requester accepts
//! only an agent whose certificate chains to the token's authority or, for a renewal, to the one that it trusts. With
//! a cluster token, it instead accepts only an agent that proves a key from that token.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use x509_parser::oid_registry::OID_X509_EXT_SUBJECT_ALT_NAME;
use x509_parser::prelude::{FromDer, X509Certificate};

use crate::anchors::Anchors;
use crate::certificates::is_link;
use crate::dialling::dialling_config;
use crate::nameless::nameless;
use crate::trust::{Expected, Trust};
use crate::verifier::{Chain, Verifier};
use crate::{
    CertsError, ClusterToken, Date, Identity, JoinToken, KeyHash, KeyStatus, Policy, Principal, Refusal, Verdict,
};

/// The ALPN protocol id for joining and renewal.
pub const JOIN_ALPN: &[u8] = b"quorate-join/1";

/// Returns the key of a nameless certificate, if that key may join or renew.
pub(crate) fn admit(trust: &Trust, leaf: &[u8], intermediates: &[CertificateDer<'_>]) -> Result<KeyHash, Refusal> {
    let Ok(([], parsed)) = X509Certificate::from_der(leaf) else { return Err(Refusal::Broken) };
    let has_names = parsed.extensions().iter().any(|extension| extension.oid == OID_X509_EXT_SUBJECT_ALT_NAME);
    if has_names || !intermediates.is_empty() {
        return Err(Refusal::WrongRole);
    }
    let key = KeyHash::of_certificate(leaf).ok_or(Refusal::Broken)?;
    match trust.joining_status(&key) {
        KeyStatus::Listed => Ok(key),
        KeyStatus::Revoked => Err(Refusal::Revoked),
        // An agent without a table must be able to say that it has no cluster yet. Only the leader enrols.
        KeyStatus::Unknown if trust.cluster_tokens().iter().any(|token| token.key_hash() == key) => Ok(key),
        KeyStatus::Unknown => Err(Refusal::UnknownKey),
    }
}

/// The agent's side of one handshake that may be for joining. It selects the agent's chain and verifies the peer's.
pub(crate) struct Acceptor {
    /// Whether the last ClientHello offered only [`JOIN_ALPN`].
    is_joining: AtomicBool,
    certified: Arc<CertifiedKey>,
    trust: Trust,
}

impl Acceptor {
    pub(crate) fn new(certified: Arc<CertifiedKey>, trust: Trust) -> Self {
        Self { is_joining: AtomicBool::new(false), certified, trust }
    }

    /// Verifies the chain of a peer that asks to join. Returns `None` in a handshake for any other protocol.
    pub(crate) fn verify_joiner(&self, (leaf, others): Chain<'_>) -> Option<Result<(), Refusal>> {
        self.is_joining.load(Ordering::SeqCst).then(|| admit(&self.trust, leaf, others).map(drop))
    }
}

impl ResolvesServerCert for Acceptor {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        // After a HelloRetryRequest this runs again, for the ClientHello from which the protocol is negotiated.
        let is_joining = hello.alpn().is_some_and(|offered| offered.eq([JOIN_ALPN]));
        self.is_joining.store(is_joining, Ordering::SeqCst);
        if !is_joining {
            return Some(self.certified.clone());
        }
        let is_named = |token: &ClusterToken| hello.server_name() == Some(token.server_name());
        if let Some(token) = self.trust.cluster_tokens().into_iter().find(is_named) {
            return Some(token.agent());
        }
        // A token contains only the hash of the authority's key, so its holder needs the certificate.
        let chain = [self.certified.cert.as_slice(), self.trust.own_authorities().unwrap_or_default()].concat();
        Some(Arc::new(CertifiedKey::new(chain, self.certified.key.clone())))
    }
}

/// The credentials of a request to join or to renew: the key to prove, and the agents to trust.
#[derive(Clone)]
pub struct Joiner {
    nameless: Arc<SingleCertAndKey>,
    agents: TrustedAgents,
}

#[derive(Clone)]
enum TrustedAgents {
    /// Agents of any cluster id under the authority with this key.
    Pinned(KeyHash),
    /// Agents of a known cluster.
    Known(Trust),
    /// Agents that have this token.
    Holding(ClusterToken),
}

impl Joiner {
    /// Proves the key of `token`, to agents of the authority that the token names.
    pub fn with_token(token: &JoinToken) -> Result<Self, CertsError> {
        Self::new(token.private_key(), TrustedAgents::Pinned(token.authority()))
    }

    /// Proves the join key of `token`, to agents that have the same token.
    pub fn with_cluster_token(token: &ClusterToken) -> Self {
        Self { nameless: Arc::new(token.joiner().into()), agents: TrustedAgents::Holding(token.clone()) }
    }

    /// Proves the key of `identity`, whose certificate may have expired, to agents of its cluster. An agent should pass
    /// its `policy`, which excludes revoked agents and certificates that were forged with an old signing key.
    pub fn for_renewal(identity: &Identity, policy: Option<Arc<dyn Policy>>) -> Result<Self, CertsError> {
        let mut trust = Trust::new(identity.cluster(), identity.anchors().clone());
        if let Some(policy) = policy {
            trust = trust.with_policy(policy);
        }
        Self::new(identity.key(), TrustedAgents::Known(trust))
    }

    fn new(key: PrivateKeyDer<'static>, agents: TrustedAgents) -> Result<Self, CertsError> {
        Ok(Self { nameless: Arc::new(nameless(key)?.into()), agents })
    }

    /// Returns the TLS server name to connect to. Unless it selects a cluster token, it is a placeholder, because the
    /// holder of a token does not know the cluster id.
    pub fn server_name(&self) -> &str {
        match &self.agents {
            TrustedAgents::Holding(token) => token.server_name(),
            TrustedAgents::Pinned(_) | TrustedAgents::Known(_) => "join.quorate.internal",
        }
    }

    /// Builds the client configuration for one handshake. It ignores the server name.
    pub fn client(&self, verdict: &Verdict) -> Result<rustls::ClientConfig, CertsError> {
        let (agents, refusals) = (self.agents.clone(), verdict.clone());
        let check = move |chain: Chain<'_>, _: &ServerName<'_>, now| {
            agents.verify(chain, Date::of(now)).map_err(|why| refusals.refuse(why))
        };
        dialling_config(Arc::new(Verifier { check, verdict: verdict.clone() }), self.nameless.clone(), JOIN_ALPN)
    }
}

impl TrustedAgents {
    fn verify(&self, (leaf, others): Chain<'_>, now: Date) -> Result<(), Refusal> {
        // All these certificates have one name. The self-signed ones would only multiply the paths to try.
        let links: Vec<_> = others.iter().filter(|der| is_link(der)).cloned().collect();
        match self {
            Self::Known(trust) => trust.verify(leaf, &links, now, Expected::Agent),
            // The signature of the handshake proves the key, so nothing else in the certificate matters.
            Self::Holding(token) => match KeyHash::of_certificate(leaf) {
                Some(key) if Some(key) == KeyHash::of_certificate(&token.agent().cert[0]) => Ok(()),
                _ => Err(Refusal::OtherAuthority),
            },
            Self::Pinned(pin) => {
                // The agent may have forged everything in this anchor but its key, which must have signed the chain.
                let anchor = others.iter().find(|der| KeyHash::of_certificate(der) == Some(*pin));
                let anchors = Anchors::of(std::slice::from_ref(anchor.ok_or(Refusal::OtherAuthority)?));
                let claimed = Principal::from_der(leaf).map_err(|why| Refusal::Nameless(Some(why)))?;
                Trust::new(claimed.subject().cluster, anchors).verify(leaf, &links, now, Expected::Agent)
            }
        }
    }
}

impl fmt::Debug for Acceptor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Acceptor").field("is_joining", &self.is_joining).finish_non_exhaustive()
    }
}

impl fmt::Debug for Joiner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Joiner").finish_non_exhaustive()
    }
}
