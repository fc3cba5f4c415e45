//! The authenticated other end of a connection.

use std::fmt;

use rustls_pki_types::CertificateDer;

use crate::{Date, KeyHash, Principal, chain_not_after};

/// The certificate chain that a peer has presented, and what it says.
#[derive(Clone)]
pub struct Peer {
    pub(crate) principal: Principal,
    pub(crate) key: KeyHash,
    /// The peer's certificate, followed by its intermediates. Never empty.
    pub(crate) chain: Vec<CertificateDer<'static>>,
    not_after: Date,
}

impl Peer {
    /// Parses a chain, or returns `None` if its first certificate names no principal. This authenticates nothing: TLS
    /// must already have verified the chain.
    pub fn from_chain(chain: Vec<CertificateDer<'static>>) -> Option<Self> {
        let leaf = chain.first()?;
        let (principal, key) = (Principal::from_der(leaf).ok()?, KeyHash::of_certificate(leaf)?);
        Some(Self { principal, key, not_after: chain_not_after(&chain, Date::now())?, chain })
    }

    /// Returns the owner of the certificate.
    pub fn principal(&self) -> &Principal {
        &self.principal
    }

    /// Returns the hash of the certificate's key.
    pub fn key_hash(&self) -> KeyHash {
        self.key
    }

    /// Returns the last second at which the chain is valid.
    pub fn not_after(&self) -> Date {
        self.not_after
    }
}

impl fmt::Debug for Peer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Peer").field("principal", &self.principal).field("key", &self.key).finish_non_exhaustive()
    }
}
