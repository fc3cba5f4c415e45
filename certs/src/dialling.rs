//! The rustls settings that all outgoing connections share.

use std::sync::Arc;

use rustls::client::danger::ServerCertVerifier;
use rustls::sign::SingleCertAndKey;

use crate::{CertsError, provider};

/// Builds a configuration that presents `certified` and offers only the protocol `alpn`: TLS 1.3, without resumption.
pub(crate) fn dialling_config(
    verifier: Arc<dyn ServerCertVerifier>,
    certified: Arc<SingleCertAndKey>,
    alpn: &[u8],
) -> Result<rustls::ClientConfig, CertsError> {
    let mut config = rustls::ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(|e| CertsError::crypto("prepare TLS", e))?
        // Despite `dangerous()`, verification is not weakened: every verifier of this crate has webpki verify the
        // chain and adds checks, or pins the peer's key.
        .dangerous()
        .with_custom_certificate_verifier(verifier)
        .with_client_cert_resolver(certified);
    config.alpn_protocols = vec![alpn.to_vec()];
    config.resumption = rustls::client::Resumption::disabled();
    config.enable_early_data = false;
    Ok(config)
}
