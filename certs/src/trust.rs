//! Decides whether a peer's certificate is accepted, from the trusted authorities and the cluster's policy.

use std::sync::Arc;

use rustls_pki_types::CertificateDer;
use webpki::KeyUsage;

use crate::anchors::Anchors;
use crate::{ClusterId, ClusterToken, Date, KeyHash, KeyStatus, Peer, Policy, Principal, Refusal, SubjectError};

/// What a peer must be.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Expected {
    /// An agent that may accept connections.
    Agent,
    /// An agent or a client that may open connections.
    Anyone,
}

/// A function that verifies a chain: [`Anchors::verify`] or [`Anchors::verify_remaining`].
type VerifyChain = fn(&Anchors, &CertificateDer<'_>, &[CertificateDer<'_>], Date, KeyUsage) -> Result<(), Refusal>;

/// The rules for the certificates of peers. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Trust {
    pub(crate) cluster: ClusterId,
    /// The authorities in `ca.pem`. They are not used while the policy has authorities.
    anchors: Anchors,
    policy: Option<Arc<dyn Policy>>,
    own: Option<Arc<OwnAuthorities>>,
}

/// The authorities of a policy.
struct OwnAuthorities {
    certificates: Vec<CertificateDer<'static>>,
    open: Anchors,
    all: Anchors,
}

impl Trust {
    pub(crate) fn new(cluster: ClusterId, anchors: Anchors) -> Self {
        Self { cluster, anchors, policy: None, own: None }
    }

    pub(crate) fn with_policy(self, policy: Arc<dyn Policy>) -> Self {
        let certificates: Vec<_> = policy.authorities().into_iter().map(CertificateDer::from).collect();
        let own = (!certificates.is_empty()).then(|| {
            let (open, all) = (Anchors::of(&certificates[..1]), Anchors::of(&certificates));
            Arc::new(OwnAuthorities { certificates, open, all })
        });
        Self { policy: Some(policy), own, ..self }
    }

    /// Returns the certificates of the cluster's own authorities, or `None` if `ca.pem` applies.
    pub(crate) fn own_authorities(&self) -> Option<&[CertificateDer<'static>]> {
        self.own.as_ref().map(|own| own.certificates.as_slice())
    }

    pub(crate) fn joining_status(&self, key: &KeyHash) -> KeyStatus {
        self.policy.as_ref().map_or(KeyStatus::Unknown, |policy| policy.joining_status(key))
    }

    pub(crate) fn cluster_tokens(&self) -> Vec<ClusterToken> {
        self.policy.as_ref().map(|policy| policy.cluster_tokens()).unwrap_or_default()
    }

    pub(crate) fn is_for_agent(&self, key: &KeyHash) -> bool {
        self.policy.as_ref().is_some_and(|policy| policy.is_for_agent(key))
    }

    /// Runs all checks on a certificate and the intermediates that came with it.
    pub(crate) fn verify(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: Date,
        expected: Expected,
    ) -> Result<(), Refusal> {
        self.verify_with(Anchors::verify, leaf, intermediates, now, expected)
    }

    /// Runs the checks that remain after a standard verification under `ca.pem`, or all checks if `ca.pem` does not
    /// apply.
    pub(crate) fn verify_remaining(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: Date,
        expected: Expected,
    ) -> Result<(), Refusal> {
        let verify_chain: VerifyChain = if self.own.is_some() { Anchors::verify } else { Anchors::verify_remaining };
        self.verify_with(verify_chain, leaf, intermediates, now, expected)
    }

    fn verify_with(
        &self,
        verify_chain: VerifyChain,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: Date,
        expected: Expected,
    ) -> Result<(), Refusal> {
        let principal = Principal::from_der(leaf);
        let status = match (&self.policy, &principal) {
            (Some(policy), Ok(principal)) => {
                policy.certificate_status(&KeyHash::of_certificate(leaf).ok_or(Refusal::Broken)?, principal)
            }
            _ => KeyStatus::Unknown,
        };
        let anchors = match (&self.own, status) {
            (None, _) => &self.anchors,
            (Some(own), KeyStatus::Unknown) => &own.open,
            // A revoked key is refused below, with the more helpful reason.
            (Some(own), KeyStatus::Listed | KeyStatus::Revoked) => &own.all,
        };
        let usage = if expected == Expected::Agent { KeyUsage::server_auth() } else { KeyUsage::client_auth() };
        verify_chain(anchors, leaf, intermediates, now, usage).map_err(|why| why.unless_provisional(leaf))?;
        // Parsing has checked that an agent has exactly the DNS name of the cluster in its URI.
        let principal = principal.map_err(|why| Refusal::Nameless(Some(why)))?;
        let theirs = principal.subject().cluster;
        if principal.team().is_some() && self.policy.is_none() {
            // A program without a policy does not restrict teams.
            Err(Refusal::Nameless(Some(SubjectError::Uri)))
        } else if theirs != self.cluster {
            Err(Refusal::OtherCluster { theirs: Some(theirs) })
        } else if expected == Expected::Agent && !principal.is_agent() {
            Err(Refusal::WrongRole)
        } else if status == KeyStatus::Revoked {
            Err(Refusal::Revoked)
        } else {
            Ok(())
        }
    }

    /// Checks a peer that was verified under an earlier policy. Verifies signatures only for a key that an own
    /// authority's table does not list, because every change of the table checks every connection.
    pub(crate) fn recheck(&self, peer: &Peer, now: Date) -> Result<(), Refusal> {
        let Some(policy) = &self.policy else { return Ok(()) };
        match (policy.certificate_status(&peer.key, &peer.principal), &self.own) {
            (KeyStatus::Revoked, _) => Err(Refusal::Revoked),
            (KeyStatus::Unknown, Some(own)) => {
                own.open.verify(&peer.chain[0], &peer.chain[1..], now, KeyUsage::client_auth())
            }
            (KeyStatus::Listed | KeyStatus::Unknown, _) => Ok(()),
        }
    }
}
