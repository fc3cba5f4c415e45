//! A snapshot of the local identity and policy, from which one handshake is configured.

use std::sync::Arc;
use std::time::Duration;

use quorate_certs::{CertsError, Date, Identity, Policy, Refusal, Tls, Validity};

/// How long after a rotation of the authority an agent may not have renewed its certificate, in seconds. The renewals
/// take at most 100 s, and the rest allows for clocks that differ.
const ROTATION_SECS_MAX: i64 = 300;

/// The TLS configuration and certificate validity period of the local identity.
#[derive(Debug, Clone)]
pub(crate) struct Credentials {
    pub(crate) tls: Tls,
    /// The fingerprint of the local certificate.
    pub(crate) fingerprint: [u8; 32],
    not_before: Date,
    pub(crate) not_after: Date,
    /// Whether the cluster's own authority has issued the certificate, after at least one rotation.
    follows_rotation: bool,
    /// The certificate that links an own authority to its predecessor. Each rotation changes it.
    pub(crate) authority_link: Option<Arc<[u8]>>,
}

impl Credentials {
    pub(crate) fn new(identity: &Identity) -> Result<Self, CertsError> {
        let (not_before, not_after) = (identity.not_before(), identity.not_after());
        let follows_rotation = identity.renews_at().is_some() && identity.chain().len() > 1;
        let authority_link = identity.chain().get(1).filter(|_| follows_rotation).map(|link| Arc::from(&link[..]));
        let tls = Tls::new(identity)?;
        Ok(Self { tls, fingerprint: identity.fingerprint(), not_before, not_after, follows_rotation, authority_link })
    }

    pub(crate) fn with_policy(self, policy: Option<Arc<dyn Policy>>) -> Self {
        match policy {
            Some(policy) => Self { tls: self.tls.with_policy(policy), ..self },
            None => self,
        }
    }

    /// Returns whether agents may still present certificates of the authority before the one that this identity trusts.
    pub(crate) fn may_be_ahead_of_agents(&self) -> bool {
        let oldest = Validity::starting(Date::now().plus_seconds(-ROTATION_SECS_MAX), Duration::ZERO);
        self.follows_rotation && self.not_before >= oldest.not_before
    }

    /// Interprets a TLS alert from the peer as the peer's reason for rejecting our certificate.
    pub(crate) fn refusal(&self, alert: u8) -> Refusal {
        Refusal::of_ours(alert, self.not_before, self.not_after)
    }
}
