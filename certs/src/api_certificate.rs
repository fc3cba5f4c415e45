//! The certificate chain and the key with which an agent serves the HTTP API. They may come from any authority.

use std::fmt;
use std::path::Path;
use std::sync::Arc;

use rustls::ServerConfig;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls_pki_types::{CertificateDer, ServerName};
use webpki::EndEntityCert;
use x509_parser::prelude::{FromDer, X509Certificate};

use crate::api_subject::ApiSubject;
use crate::certificates::{dates, own_authority_cluster};
use crate::identity::{Paths, find_key_pair};
use crate::pem::{certificates, keys, malformed};
use crate::{CertsError, ClusterId, Date, Validity, files, provider};

/// A server certificate for the HTTP API, with its chain and its key.
#[derive(Clone)]
pub struct ApiCertificate {
    leaf: CertificateDer<'static>,
    validity: Validity,
    config: Arc<ServerConfig>,
}

impl fmt::Debug for ApiCertificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ApiCertificate").field("validity", &self.validity).finish_non_exhaustive()
    }
}

impl ApiCertificate {
    /// Loads `dir/cert.pem` and `dir/key.pem`. Fails if other users can read the key. The certificate may have expired.
    pub fn load(dir: &Path) -> Result<Self, CertsError> {
        let Paths { cert, key, .. } = Paths::of(dir);
        let next = "put cert.pem and key.pem there, from any authority or from `quorate certs issue api`";
        let cert_pem = files::read(&cert, "the certificate of the HTTP API", next)?;
        let key_pem = files::read(&key, "the private key of the HTTP API", next)?;
        files::check_key_permissions(&key)?;
        Self::parse((&cert, &cert_pem), (&key, &key_pem))
    }

    /// Parses a text that has both the chain and the key. `path` names it in errors.
    pub fn from_pem(path: &Path, pem: &[u8]) -> Result<Self, CertsError> {
        Self::parse((path, pem), (path, pem))
    }

    fn parse((cert_path, cert_pem): (&Path, &[u8]), (key_path, key_pem): (&Path, &[u8])) -> Result<Self, CertsError> {
        let (mut chain, mut keys) = (certificates(cert_path, cert_pem)?, keys(key_path, key_pem)?);
        let provider = provider();
        let unsupported =
            || malformed(key_path, "its key must be RSA with 2048 to 8192 bits, P-256, P-384, P-521 or Ed25519");
        keys.retain(|key| provider.key_provider.load_private_key(key.clone_key()).is_ok());
        if keys.is_empty() {
            return Err(unsupported());
        }
        let mismatch = || CertsError::KeyMismatch { key: key_path.to_owned(), certificate: cert_path.to_owned() };
        let (at, key) = find_key_pair(&chain, &keys, Date::now()).ok_or_else(mismatch)?;
        // TLS requires the certificate of the key to come first.
        chain[..=at].rotate_right(1);
        let leaf = chain[0].clone();
        let (_, parsed) = X509Certificate::from_der(&leaf).map_err(|_| mismatch())?;
        if parsed.extended_key_usage().ok().flatten().is_some_and(|usage| !usage.value.server_auth && !usage.value.any)
        {
            return Err(malformed(cert_path, "it is not a certificate for a server"));
        }
        let (not_before, not_after) = dates(&parsed);
        let key = provider.key_provider.load_private_key(keys.swap_remove(key)).map_err(|_| unsupported())?;
        let mut config = ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&rustls::version::TLS13])
            .map_err(|error| CertsError::crypto("configure TLS", error))?
            .with_no_client_auth()
            .with_cert_resolver(Arc::new(SingleCertAndKey::from(CertifiedKey::new(chain, key))));
        // rustls aborts the handshake if a client offers only protocols that are not listed.
        config.alpn_protocols = [&b"h2"[..], b"http/1.1", b"http/1.0"].map(<[u8]>::to_vec).into();
        Ok(Self { leaf, validity: Validity { not_before, not_after }, config: Arc::new(config) })
    }

    /// Returns the configuration of a server that presents this certificate: TLS 1.3, HTTP/2 and HTTP/1, and no client
    /// certificates.
    pub fn server_config(&self) -> Arc<ServerConfig> {
        Arc::clone(&self.config)
    }

    /// Returns the validity period of the certificate.
    pub fn validity(&self) -> Validity {
        self.validity
    }

    /// Returns the owner and the addresses, if Quorate has issued the certificate for the HTTP API.
    pub fn subject(&self) -> Option<ApiSubject> {
        ApiSubject::from_der(&self.leaf)
    }

    /// Returns whether the certificate has a DNS name. Those that version 0.1.1 has issued for IP addresses have none.
    #[doc(hidden)]
    pub fn has_dns_name(&self) -> bool {
        EndEntityCert::try_from(&self.leaf).is_ok_and(|leaf| leaf.valid_dns_names().next().is_some())
    }

    /// Returns whether the certificate is valid for `host`.
    #[doc(hidden)]
    pub fn covers(&self, host: &str) -> bool {
        let parsed = EndEntityCert::try_from(&self.leaf).ok().zip(ServerName::try_from(host).ok());
        parsed.is_some_and(|(leaf, host)| leaf.verify_is_valid_for_subject_name(&host).is_ok())
    }

    /// Returns the cluster whose own authority is named as the issuer.
    pub fn issuing_cluster(&self) -> Option<ClusterId> {
        own_authority_cluster(X509Certificate::from_der(&self.leaf).ok()?.1.issuer())
    }

    /// Returns whether this certificate was signed by the authority whose DER-encoded certificate is `authority`.
    pub fn is_signed_by(&self, authority: &[u8]) -> bool {
        let parsed = X509Certificate::from_der(&self.leaf).ok().zip(X509Certificate::from_der(authority).ok());
        parsed.is_some_and(|((_, leaf), (_, authority))| leaf.verify_signature(Some(authority.public_key())).is_ok())
    }
}
