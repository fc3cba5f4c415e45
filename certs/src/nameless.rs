//! Certificates that only prove a key, for handshakes with a peer that has no identity yet.

use std::fmt;
use std::sync::Arc;

use rcgen::{CertificateParams, KeyPair};
use rustls::sign::CertifiedKey;
use rustls_pki_types::PrivateKeyDer;

use crate::{CertsError, provider};

/// Returns `key` with a self-signed certificate that names nobody.
pub(crate) fn nameless(key: PrivateKeyDer<'static>) -> Result<Arc<CertifiedKey>, CertsError> {
    let failed = |e: &dyn fmt::Display| CertsError::crypto("prove a key", e);
    let pair = KeyPair::try_from(&key).map_err(|e| failed(&e))?;
    let certificate = CertificateParams::default().self_signed(&pair).map_err(|e| failed(&e))?;
    CertifiedKey::from_der(vec![certificate.into()], key, &provider()).map(Arc::new).map_err(|e| failed(&e))
}
