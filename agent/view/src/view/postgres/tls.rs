//! Builds the TLS configuration from libpq's settings, which all begin with `ssl`.

use super::files::in_home;
use super::url::Settings;
use quorate_client::trust::{Verifier, system_bundle, webpki_error};
use quorate_protocol::limits::printable;
use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio_postgres::config::SslMode;
use tokio_postgres::tls::{MakeTlsConnect, TlsConnect};
use tokio_rustls::rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use tokio_rustls::rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, SubjectPublicKeyInfoDer, UnixTime};
use tokio_rustls::rustls::sign::{CertifiedKey, SingleCertAndKey};
use tokio_rustls::rustls::version::{TLS12, TLS13};
use tokio_rustls::rustls::{CertificateError, ClientConfig, DigitallySignedStruct, Error, SignatureScheme};

/// Removes the TLS settings from `settings`. Returns whether to use TLS, and its configuration. Adds the files that
/// libpq would use and the view cannot to `ignored`.
pub(super) fn configure(settings: &mut Settings, ignored: &mut Vec<String>) -> Result<(SslMode, ClientConfig), String> {
    let (mode, root) = (settings.remove("sslmode"), settings.remove("sslrootcert"));
    if mode.as_deref() == Some("disable") {
        settings.insert("sslcertmode".into(), "disable".into());
    }
    let is_system = root.as_deref() == Some("system");
    let mode = mode.as_deref().unwrap_or(if is_system { "verify-full" } else { "prefer" });
    let own_root = root.map(PathBuf::from).or_else(|| in_home(".postgresql/root.crt"));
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
    if root.as_ref().and(in_home(".postgresql/root.crl")).is_some() {
        return Err(
            "the view cannot check the revocations in ~/.postgresql/root.crl; move it away to accept that".into()
        );
    }
    let provider = quorate_certs::provider();
    let verifier = ModeVerifier {
        chain: root.map(|path| Verifier::load(&path).map_err(|why| unreadable(&path, why))).transpose()?,
        checks_name: mode == "verify-full",
        algorithms: provider.signature_verification_algorithms,
    };
    let (min, max) =
        (minor_version(settings, "ssl_min_protocol_version")?, minor_version(settings, "ssl_max_protocol_version")?);
    let allowed = min.unwrap_or(2)..=max.unwrap_or(3);
    let versions = [(2, &TLS12), (3, &TLS13)].into_iter().filter(|(minor, _)| allowed.contains(minor));
    let versions: Vec<_> = versions.map(|(_, version)| version).collect();
    let builder = ClientConfig::builder_with_provider(provider).with_protocol_versions(&versions);
    let builder = builder.map_err(|_| "only TLSv1.2 and TLSv1.3 are supported")?;
    let builder = builder.dangerous().with_custom_certificate_verifier(Arc::new(verifier));
    let mut config = match client_identity(settings, ignored)? {
        None => builder.with_no_client_auth(),
        Some(identity) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity))),
    };
    config.alpn_protocols = vec![b"postgresql".to_vec()];
    config.enable_sni = settings.remove("sslsni").is_none_or(|value| value.starts_with('1'));
    Ok((ssl_mode, config))
}

/// Removes a setting such as `TLSv1.2`, and returns its minor version.
fn minor_version(settings: &mut Settings, key: &str) -> Result<Option<usize>, String> {
    let minor = |value: String| {
        ["TLSv1", "TLSv1.1", "TLSv1.2", "TLSv1.3"].iter().position(|it| it.eq_ignore_ascii_case(&value))
    };
    settings.remove(key).map(|value| minor(value).ok_or(format!("{key} must be TLSv1.2 or TLSv1.3"))).transpose()
}

/// Loads the client's certificate and key, from the files that `settings` name or else from libpq's default ones.
fn client_identity(settings: &mut Settings, ignored: &mut Vec<String>) -> Result<Option<CertifiedKey>, String> {
    let [certificate, key] = ["sslcert", "sslkey"].map(|name| settings.remove(name).map(PathBuf::from));
    let is_named = certificate.is_some() || key.is_some();
    let certificate = certificate.or_else(|| in_home(".postgresql/postgresql.crt"));
    if settings.remove("sslcertmode").is_some_and(|mode| mode == "disable") || certificate.is_none() && !is_named {
        return Ok(None);
    }
    let load = || {
        let files = certificate.zip(key.or_else(|| in_home(".postgresql/postgresql.key")));
        let (certificate, key) = files.ok_or("set both sslcert and sslkey, or neither")?;
        let read = |path: &PathBuf| match quorate_client::named_file::access(path, std::fs::read) {
            Ok(bytes) => quorate_certs::pem_text(&bytes).map_err(|why| unreadable(path, why)),
            Err(why) => Err(unreadable(path, why)),
        };
        let chain: Result<_, _> = CertificateDer::pem_slice_iter(read(&certificate)?.as_bytes()).collect();
        let chain: Vec<_> = chain.map_err(|why| unreadable(&certificate, why))?;
        let private = PrivateKeyDer::from_pem_slice(read(&key)?.as_bytes()).map_err(|why| unreadable(&key, why))?;
        let private =
            quorate_certs::provider().key_provider.load_private_key(private).map_err(|why| unreadable(&key, why))?;
        if chain.first().and_then(|own| public_key(own).ok()) != private.public_key() {
            return Err(unreadable(&certificate, "it is not the certificate of the key"));
        }
        Ok(CertifiedKey::new(chain, private))
    };
    match load() {
        Err(why) if !is_named => {
            ignored.push(format!("~/.postgresql/postgresql.crt ({why})"));
            Ok(None)
        }
        loaded => loaded.map(Some),
    }
}

/// Returns the key of a certificate. webpki cannot parse X.509 version 1, which PostgreSQL's manual leads users to make.
fn public_key<'a>(certificate: &'a CertificateDer<'_>) -> Result<SubjectPublicKeyInfoDer<'a>, Error> {
    let (_, parsed) = x509_parser::parse_x509_certificate(certificate).map_err(|_| CertificateError::BadEncoding)?;
    Ok(parsed.tbs_certificate.subject_pki.raw.into())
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
            Err(error) if matches!(webpki_error(&error), Some(webpki::Error::UnsupportedCertVersion)) => {
                Err(Error::General(
                    "verifying a certificate of X.509 version 1 is not supported; issue one with a subjectAltName"
                        .into(),
                ))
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
        let key = public_key(certificate)?;
        let key = webpki::RawPublicKeyEntity::try_from(&key).map_err(|_| CertificateError::BadEncoding)?;
        // In TLS 1.2 a scheme does not name the curve, so it can stand for several algorithms.
        let of_scheme = self.algorithms.mapping.iter().filter(|(scheme, _)| *scheme == signature.scheme);
        let mut algorithms = of_scheme.flat_map(|(_, algorithms)| algorithms.iter());
        let is_valid =
            algorithms.any(|algorithm| key.verify_signature(*algorithm, message, signature.signature()).is_ok());
        is_valid.then(HandshakeSignatureValid::assertion).ok_or(CertificateError::BadSignature.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature_with_raw_key(message, &public_key(certificate)?, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

/// A TLS connector that records whether the driver has used it for the last host. The driver does not report that.
#[derive(Clone)]
pub(super) struct Connector<T>(T, Arc<AtomicBool>);

impl<T> Connector<T> {
    pub(super) fn new(inner: T) -> Self {
        Self(inner, Arc::default())
    }

    pub(super) fn is_used(&self) -> bool {
        self.1.load(Ordering::Relaxed)
    }
}

impl<S, T: MakeTlsConnect<S>> MakeTlsConnect<S> for Connector<T> {
    type Stream = T::Stream;
    type TlsConnect = Connector<T::TlsConnect>;
    type Error = T::Error;

    fn make_tls_connect(&mut self, host: &str) -> Result<Self::TlsConnect, T::Error> {
        self.1.store(false, Ordering::Relaxed);
        Ok(Connector(self.0.make_tls_connect(host)?, Arc::clone(&self.1)))
    }
}

impl<S, T: TlsConnect<S>> TlsConnect<S> for Connector<T> {
    type Stream = T::Stream;
    type Error = T::Error;
    type Future = T::Future;

    fn connect(self, stream: S) -> T::Future {
        self.1.store(true, Ordering::Relaxed);
        self.0.connect(stream)
    }
}
