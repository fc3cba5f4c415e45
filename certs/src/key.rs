//! Keys that exist apart from a certificate: their hashes, their files, and certificate signing requests (CSRs).

use std::fmt;
use std::path::Path;

use aws_lc_rs::digest::{SHA256, digest};
use rcgen::{CertificateParams, DistinguishedName, KeyPair, PKCS_ECDSA_P256_SHA256, PublicKeyData};
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use webpki::EndEntityCert;
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::prelude::FromDer;

use crate::CertsError;
use crate::files::{self, Privacy};
use crate::pem::{keys, malformed};

/// Maximum size of a CSR, in bytes. Those of [`PrivateKey::csr`] have about 190.
const CSR_BYTES_MAX: usize = 2_048;
/// The DER of a P-256 SubjectPublicKeyInfo up to its coordinates, which are uncompressed (RFC 5480 §2).
const P256_PREFIX: &[u8] =
    b"\x30\x59\x30\x13\x06\x07\x2a\x86\x48\xce\x3d\x02\x01\x06\x08\x2a\x86\x48\xce\x3d\x03\x01\x07\x03\x42\x00\x04";
/// The DER of an Ed25519 SubjectPublicKeyInfo, up to the key (RFC 8410 §4).
const ED25519_PREFIX: &[u8] = b"\x30\x2a\x30\x05\x06\x03\x2b\x65\x70\x03\x21\x00";

/// The SHA-256 hash of a public key's SubjectPublicKeyInfo, or of an API token's secret. Displayed in hexadecimal.
///
/// Revocation uses this hash and not the certificate's fingerprint, because anyone can change an ECDSA signature, and
/// thereby the fingerprint, without invalidating the certificate.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct KeyHash([u8; 32]);

impl KeyHash {
    /// Creates a hash from its raw bytes.
    pub const fn from_bytes(bytes: [u8; 32]) -> Self {
        Self(bytes)
    }

    /// Returns the raw bytes.
    pub const fn to_bytes(self) -> [u8; 32] {
        self.0
    }

    /// Returns the hash of the key in a DER-encoded certificate, or `None` if the certificate cannot be parsed.
    pub fn of_certificate(certificate: &[u8]) -> Option<Self> {
        // Use the parser that also extracts the key for the handshake signature, so that both see the same key.
        let der = CertificateDer::from(certificate);
        EndEntityCert::try_from(&der).ok().map(|parsed| Self::digest(&parsed.subject_public_key_info()))
    }

    /// Returns the hash of an Ed25519 public key.
    #[doc(hidden)]
    pub fn of_ed25519(public: &[u8; 32]) -> Self {
        Self::digest(&[ED25519_PREFIX, public].concat())
    }

    pub(crate) fn digest(bytes: &[u8]) -> Self {
        let mut hash = [0; 32];
        hash.copy_from_slice(digest(&SHA256, bytes).as_ref());
        Self(hash)
    }
}

impl fmt::Display for KeyHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

impl fmt::Debug for KeyHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// An ECDSA P-256 public key whose owner has proved that it holds the private key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PublicKey {
    /// The DER-encoded SubjectPublicKeyInfo.
    spki: Vec<u8>,
}

impl PublicKey {
    /// Verifies the signature of a DER-encoded CSR and returns its key. The names and extensions that the CSR requests
    /// are ignored, so they cannot reach a certificate.
    pub fn from_csr(csr: &[u8]) -> Result<Self, CertsError> {
        let invalid = |why| CertsError::SigningRequest { why };
        if csr.len() > CSR_BYTES_MAX {
            return Err(invalid("it is too large"));
        }
        let Ok(([], parsed)) = X509CertificationRequest::from_der(csr) else {
            return Err(invalid("it is not well-formed"));
        };
        // Accept one encoding only, so that a key has one hash.
        let spki = parsed.certification_request_info.subject_pki.raw;
        if spki.strip_prefix(P256_PREFIX).is_none_or(|coordinates| coordinates.len() != 64) {
            return Err(invalid("its key is not an ECDSA P-256 key"));
        }
        parsed.verify_signature().map_err(|_| invalid("its signature is wrong"))?;
        Ok(Self { spki: spki.to_vec() })
    }

    /// Returns the hash of this key.
    pub fn hash(&self) -> KeyHash {
        KeyHash::digest(&self.spki)
    }

    pub(crate) fn to_rcgen(&self) -> Result<rcgen::SubjectPublicKeyInfo, CertsError> {
        rcgen::SubjectPublicKeyInfo::from_der(&self.spki).map_err(|e| CertsError::crypto("read a public key", e))
    }
}

/// An ECDSA P-256 private key of an agent, a client or an authority. `Debug` shows only the hash of its public key.
#[derive(Clone)]
pub struct PrivateKey {
    pem: String,
    public: PublicKey,
}

impl PrivateKey {
    /// Generates a key from the operating system's random source.
    pub fn generate() -> Result<Self, CertsError> {
        let pair = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(|e| CertsError::crypto("make a key", e))?;
        Ok(Self::of(&pair))
    }

    /// Parses the output of [`pem`](Self::pem).
    pub fn from_pem(pem: &[u8]) -> Result<Self, CertsError> {
        Self::parse(Path::new("the key"), pem)
    }

    /// Reads the key in the file `path`. Fails if other users can read the file.
    pub fn load(path: &Path) -> Result<Self, CertsError> {
        let pem = files::read(path, "a private key", "check the path")?;
        files::check_key_permissions(path)?;
        Self::parse(path, &pem)
    }

    /// Atomically creates or replaces the file `path`, with mode 0600, and syncs it.
    pub fn save(&self, path: &Path) -> Result<(), CertsError> {
        files::write(path, path, Privacy::Secret, self.pem.as_bytes())
    }

    /// Returns the key as PEM-encoded PKCS #8. The text is secret.
    pub fn pem(&self) -> &str {
        &self.pem
    }

    /// Returns the public key.
    pub fn public(&self) -> &PublicKey {
        &self.public
    }

    /// Returns the hash of the public key.
    pub fn hash(&self) -> KeyHash {
        self.public.hash()
    }

    /// Returns a DER-encoded CSR for this key. It requests no names or extensions.
    pub fn csr(&self) -> Result<Vec<u8>, CertsError> {
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        let csr = params.serialize_request(&self.pair()?).map_err(|e| CertsError::crypto("sign a request", e))?;
        Ok(csr.der().to_vec())
    }

    pub(crate) fn of(pair: &KeyPair) -> Self {
        Self { pem: pair.serialize_pem(), public: PublicKey { spki: pair.subject_public_key_info() } }
    }

    pub(crate) fn pair(&self) -> Result<KeyPair, CertsError> {
        KeyPair::from_pem_and_sign_algo(&self.pem, &PKCS_ECDSA_P256_SHA256)
            .map_err(|e| CertsError::crypto("read a key", e))
    }

    fn parse(path: &Path, pem: &[u8]) -> Result<Self, CertsError> {
        let all = keys(path, pem)?;
        let pair = all.iter().find_map(p256_pair);
        pair.map(|pair| Self::of(&pair)).ok_or_else(|| malformed(path, "it contains no P-256 private key in PEM"))
    }
}

/// Parses a P-256 key in PKCS #8. rcgen would also parse SEC 1, but then save those bytes under the label of PKCS #8.
pub(crate) fn p256_pair(key: &PrivateKeyDer<'_>) -> Option<KeyPair> {
    let PrivateKeyDer::Pkcs8(key) = key else { return None };
    KeyPair::from_pkcs8_der_and_sign_algo(key, &PKCS_ECDSA_P256_SHA256).ok()
}

impl fmt::Debug for PrivateKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PrivateKey").field("hash", &self.hash()).finish_non_exhaustive()
    }
}
