//! Verifies the TLS certificates of servers outside the cluster, such as the target of a health check or a database.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio_rustls::rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use tokio_rustls::rustls::client::{WebPkiServerVerifier, verify_server_name};
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::ParsedCertificate;
use tokio_rustls::rustls::{CertificateError, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};

/// Paths of the system's CA bundle on Debian and Alpine, Fedora, SUSE, and the BSDs and macOS.
const SYSTEM_BUNDLES: [&str; 4] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
];

/// Returns the file with the certificates that the system trusts.
pub fn system_bundle() -> Option<PathBuf> {
    let named = std::env::var_os("SSL_CERT_FILE").filter(|path| !path.is_empty()).map(PathBuf::from);
    named.or_else(|| SYSTEM_BUNDLES.iter().map(PathBuf::from).find(|path| path.exists()))
}

/// Returns the webpki error that rustls has no variant for, if `error` is one.
pub fn webpki_error(error: &Error) -> Option<&webpki::Error> {
    let Error::InvalidCertificate(CertificateError::Other(other)) = error else { return None };
    other.0.downcast_ref()
}

/// Verifies certificates in the standard way, with one addition: a server certificate is also accepted if that very
/// certificate is in the trusted set.
///
/// The addition is needed because `openssl req -x509` marks every self-signed certificate as a CA, and webpki rejects a
/// CA certificate as a server certificate.
#[derive(Debug)]
pub struct Verifier {
    chains: Arc<WebPkiServerVerifier>,
    trusted: Vec<CertificateDer<'static>>,
}

impl Verifier {
    /// Creates a verifier that trusts the certificates in a PEM file.
    pub fn load(path: &Path) -> Result<Self, String> {
        let bytes = crate::named_file::access(path, std::fs::read).map_err(|error| error.to_string())?;
        let text = quorate_certs::pem_text(&bytes)?;
        let trusted: Vec<CertificateDer<'static>> = CertificateDer::pem_slice_iter(text.as_bytes()).flatten().collect();
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(trusted.iter().cloned());
        let chains = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), quorate_certs::provider()).build();
        Ok(Self { chains: chains.map_err(|_| "it holds no certificate in the PEM format")?, trusted })
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        match self.chains.verify_server_cert(certificate, intermediates, name, ocsp, now) {
            // Expired certificates are still rejected, because webpki checks the validity period before it reports
            // these errors.
            Err(error)
                if (matches!(
                    error,
                    Error::InvalidCertificate(CertificateError::UnknownIssuer | CertificateError::BadSignature)
                ) || matches!(webpki_error(&error), Some(webpki::Error::CaUsedAsEndEntity)))
                    && self.trusted.iter().any(|trusted| trusted.as_ref() == certificate.as_ref()) =>
            {
                verify_server_name(&ParsedCertificate::try_from(certificate)?, name)?;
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
        self.chains.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.chains.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.chains.supported_verify_schemes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_certs::{Authority, ClusterId};

    #[test]
    fn joined_files_give_all_their_authorities_or_an_error() {
        let authority = || format!("\u{feff}{}", Authority::create(ClusterId::random().unwrap()).unwrap().ca_pem());
        let utf8 = || authority().into_bytes();
        let utf16 = || authority().encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<u8>>();
        let file = tempfile::NamedTempFile::new().unwrap();
        let load = |parts: [Vec<u8>; 2]| {
            std::fs::write(&file, parts.concat()).unwrap();
            Verifier::load(file.path()).map(|verifier| verifier.trusted.len())
        };
        for parts in [[utf8(), utf8()], [utf16(), utf16()], [utf8(), utf16()]] {
            assert_eq!(load(parts), Ok(2));
        }
        assert!(load([utf16(), utf8()]).unwrap_err().contains("begins in UTF-16"));
    }
}
