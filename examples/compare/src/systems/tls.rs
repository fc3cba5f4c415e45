//! Certificates for the members and clients of etcd and NATS.

use crate::workload::FAR;
use anyhow::Result;
use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use rustls::pki_types::{PrivatePkcs8KeyDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

/// One certificate that members and clients share, and its authority.
pub(crate) struct Credentials {
    pub(crate) ca_file: PathBuf,
    pub(crate) cert_file: PathBuf,
    pub(crate) key_file: PathBuf,
    connector: TlsConnector,
}

impl Credentials {
    /// Generates the files in `dir`. Clients offer the application protocols `alpn`.
    pub(crate) fn generate(dir: &Path, alpn: &[&str]) -> Result<Self> {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, "authority");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let authority = CertifiedIssuer::self_signed(params, KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?)?;

        let mut params = CertificateParams::new([Ipv4Addr::LOCALHOST.to_string(), FAR.to_string()])?;
        params.distinguished_name.push(DnType::CommonName, "member");
        params.extended_key_usages = vec![ServerAuth, ClientAuth];
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
        let cert = params.signed_by(&key, &authority)?;

        let [ca_file, cert_file, key_file] = ["ca.pem", "cert.pem", "key.pem"].map(|name| dir.join(name));
        std::fs::write(&ca_file, authority.pem())?;
        std::fs::write(&cert_file, cert.pem())?;
        std::fs::write(&key_file, key.serialize_pem())?;

        let mut roots = RootCertStore::empty();
        roots.add(authority.der().clone())?;
        let mut config = ClientConfig::builder_with_provider(quorate_certs::provider())
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots)
            .with_client_auth_cert(vec![cert.der().clone()], PrivatePkcs8KeyDer::from(key.serialize_der()).into())?;
        config.alpn_protocols = alpn.iter().map(|name| name.as_bytes().to_vec()).collect();
        Ok(Self { ca_file, cert_file, key_file, connector: Arc::new(config).into() })
    }

    pub(crate) async fn handshake(&self, socket: TcpStream) -> Result<TlsStream<TcpStream>> {
        socket.set_nodelay(true)?;
        Ok(self.connector.connect(ServerName::from(Ipv4Addr::LOCALHOST), socket).await?)
    }
}
