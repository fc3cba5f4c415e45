//! Builds the TLS configuration from libpq's settings `sslmode`, `sslrootcert`, `sslcert` and `sslkey`.

use super::url::Settings;
use quorate_client::trust::{Verifier, system_bundle};
use quorate_protocol::limits::printable;
use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio_postgres::config::SslMode;
use tokio_rustls::rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use tokio_rustls::rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use tokio_rustls::rustls::{CertificateError, ClientConfig, DigitallySignedStruct, Error, SignatureScheme};

/// Removes the TLS settings from `settings`. Returns whether to use TLS, and its configuration.
pub(super) fn configure(settings: &mut Settings) -> Result<(SslMode, ClientConfig), String> {
    let (mode, root) = (settings.remove("sslmode"), settings.remove("sslrootcert"));
    let is_system = root.as_deref() == Some("system");
    let mode = mode.as_deref().unwrap_or(if is_system { "verify-full" } else { "prefer" });
    let own_root = root
        .map(PathBuf::from)
        .or_else(|| std::env::home_dir().map(|home| home.join(".postgresql/root.crt")).filter(|path| path.exists()));
    let system_root = || system_bundle().ok_or("this system has no trusted certificates; set sslrootcert");
    let (ssl_mode, root) = match mode {
        "verify-full" if is_system || own_root.is_none() => (SslMode::Require, Some(system_root()?)),
        // Without the name, a public authority's signature says nothing about the server.
        _ if is_system => return Err("sslrootcert=system needs sslmode=verify-full".into()),
        "verify-ca" if own_root.is_none() => return Err("sslmode=verify-ca needs sslrootcert".into()),
        "require" | "verify-ca" | "verify-full" => (SslMode::Require, own_root),
        "allow" | "prefer" => (SslMode::Prefer, None),
        "disable" => (SslMode::Disable, None),
        _ => return Err("sslmode must be disable, allow, prefer, require, verify-ca or verify-full".into()),
    };
    let provider = quorate_certs::provider();
    let verifier = ModeVerifier {
        chain: root.map(|path| Verifier::load(&path).map_err(|why| unreadable(&path, why))).transpose()?,
        checks_name: mode == "verify-full",
        algorithms: provider.signature_verification_algorithms,
    };
    let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let builder = builder.map_err(|e| e.to_string())?.dangerous().with_custom_certificate_verifier(Arc::new(verifier));
    let mut config = match (settings.remove("sslcert").map(PathBuf::from), settings.remove("sslkey").map(PathBuf::from))
    {
        (None, None) => builder.with_no_client_auth(),
        (Some(certificate), Some(key)) => {
            let chain = CertificateDer::pem_file_iter(&certificate).and_then(Iterator::collect);
            let chain = chain.map_err(|why| unreadable(&certificate, why))?;
            let private = PrivateKeyDer::from_pem_file(&key).map_err(|why| unreadable(&key, why))?;
            builder.with_client_auth_cert(chain, private).map_err(|why| unreadable(&certificate, why))?
        }
        _ => return Err("set both sslcert and sslkey, or neither".into()),
    };
    config.alpn_protocols = vec![b"postgresql".to_vec()];
    Ok((ssl_mode, config))
}

fn unreadable(path: &Path, why: impl Display) -> String {
    format!("cannot use {} ({why})", printable(&path.to_string_lossy()))
}

/// Verifies as much of a server's certificate as the `sslmode` asks for.
#[derive(Debug)]
struct ModeVerifier {
    chain: Option<Verifier>,
    checks_name: bool,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for ModeVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        use CertificateError::{NotValidForName, NotValidForNameContext};
        let Some(chain) = &self.chain else { return Ok(ServerCertVerified::assertion()) };
        match chain.verify_server_cert(certificate, intermediates, name, ocsp, now) {
            // The name is checked last, so this error means that the chain is valid.
            Err(Error::InvalidCertificate(NotValidForName | NotValidForNameContext { .. })) if !self.checks_name => {
                Ok(ServerCertVerified::assertion())
            }
            verdict => verdict,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
