//! A snapshot of the local identity and policy, from which one handshake is configured.

use std::sync::Arc;

use quorate_certs::{CertsError, Date, Identity, Policy, Refusal, Tls};

/// The TLS configuration and certificate validity period of the local identity.
#[derive(Debug, Clone)]
pub(crate) struct Credentials {
    pub(crate) tls: Tls,
    /// The fingerprint of the local certificate.
    pub(crate) fingerprint: [u8; 32],
    not_before: Date,
    not_after: Date,
}

impl Credentials {
    pub(crate) fn new(identity: &Identity) -> Result<Self, CertsError> {
        let (not_before, not_after) = (identity.not_before(), identity.not_after());
        Ok(Self { tls: Tls::new(identity)?, fingerprint: identity.fingerprint(), not_before, not_after })
    }

    pub(crate) fn with_policy(self, policy: Option<Arc<dyn Policy>>) -> Self {
        match policy {
            Some(policy) => Self { tls: self.tls.with_policy(policy), ..self },
            None => self,
        }
    }

    /// Interprets a TLS alert from the peer as the peer's reason for rejecting our certificate.
    pub(crate) fn refusal(&self, alert: u8) -> Refusal {
        Refusal::of_ours(alert, self.not_before, self.not_after)
    }
}
