//! Carries the reason for a rejected certificate out of the TLS handshake.

use std::fmt;
use std::sync::{Arc, OnceLock};

use rustls::CertificateError;

use crate::{Fault, Refusal};

/// A slot in which the certificate verifier of one handshake records why it rejected the peer. The slot is needed
/// because the transport reports only a TLS alert code.
#[derive(Clone, Default)]
pub struct Verdict(Arc<OnceLock<Refusal>>);

impl Verdict {
    /// Creates an empty slot.
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns the reason why this side rejected the peer's certificate, if it did.
    pub fn refusal(&self) -> Option<Refusal> {
        self.0.get().cloned()
    }

    pub(crate) fn record(&self, refusal: Refusal) {
        // Keep the first reason: each handshake is verified only once.
        let _ = self.0.set(refusal);
    }

    /// Records `refusal`, and returns the error that makes rustls send the matching alert.
    pub(crate) fn refuse(&self, refusal: Refusal) -> rustls::Error {
        let error = refusal.to_verification().into();
        self.record(refusal);
        error
    }

    /// Records a failed handshake signature: the certificate is valid, but the peer did not prove that it holds the
    /// key.
    pub(crate) fn record_signature_error(&self, error: rustls::Error) -> rustls::Error {
        self.record(match &error {
            rustls::Error::InvalidCertificate(CertificateError::BadSignature) => Refusal::Unfit(Fault::NotItsKey),
            other => Refusal::from_rustls(other),
        });
        error
    }
}

impl fmt::Debug for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Verdict").field(&self.0.get()).finish()
    }
}
