//! The certificate authority (CA) of a cluster: creation, storage, and issuing of agent and client certificates. It
//! signs no external signing requests: every issued certificate gets a newly generated key.

use std::fmt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, GeneralSubtree, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, NameConstraints, PKCS_ECDSA_P256_SHA256, SanType, SerialNumber,
};
use rustls_pki_types::{CertificateDer, PrivatePkcs8KeyDer};
use x509_parser::prelude::{FromDer, X509Certificate};

use crate::certificates::dates;
use crate::entropy::entropy;
use crate::files::{self, Privacy};
use crate::key::p256_pair;
use crate::pem::{self, malformed};
use crate::{CertsError, ClusterId, Date, Principal, PrivateKey, Subject};

/// Default lifetime of an agent or client certificate, in days.
pub const VALIDITY_LEAF_DAYS: i64 = 365;
/// Lifetime of a CA certificate, in days (ten years).
pub const VALIDITY_CA_DAYS: i64 = 3_650;
/// How far `not_before` is backdated, in seconds, so that machines with a slow clock accept a new certificate
/// immediately.
pub(crate) const BACKDATE_SECONDS: i64 = 60 * 60;

pub(crate) const CA_CERT: &str = "ca.pem";
const CA_KEY: &str = "ca.key";

/// The validity period of a certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Validity {
    /// The first second at which the certificate is valid.
    pub not_before: Date,
    /// The last second at which the certificate is valid.
    pub not_after: Date,
}

impl Validity {
    /// Returns the period from one hour ago until `days` days from now.
    pub fn days(days: i64) -> Self {
        let now = Date::now();
        Self { not_before: now.plus_seconds(-BACKDATE_SECONDS), not_after: now.plus_days(days) }
    }

    /// Returns the period from one hour before `now` until `lifetime` after `now`.
    pub fn starting(now: Date, lifetime: Duration) -> Self {
        let seconds = i64::try_from(lifetime.as_secs()).unwrap_or(i64::MAX);
        Self { not_before: now.plus_seconds(-BACKDATE_SECONDS), not_after: now.plus_seconds(seconds) }
    }
}

impl Default for Validity {
    /// Returns a period that ends [`VALIDITY_LEAF_DAYS`] days from now.
    fn default() -> Self {
        Self::days(VALIDITY_LEAF_DAYS)
    }
}

/// The clusters for which a CA may issue certificates.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// The CA may issue certificates only for the given cluster. A name constraint in the CA certificate enforces this
    /// too.
    Cluster(ClusterId),
    /// The CA may issue certificates for any cluster of the user who owns its key. Used by `--dev`, where each agent
    /// that bootstraps a cluster generates its own cluster id.
    Dev,
}

impl Scope {
    /// Returns the DNS zone to which the CA's name constraint limits it.
    pub(crate) fn zone(self) -> String {
        match self {
            Self::Cluster(cluster) => cluster.zone(),
            Self::Dev => "quorate.internal".to_owned(),
        }
    }
}

/// A newly issued certificate and its private key, PEM-encoded.
pub struct Issued {
    /// The certificate.
    pub cert_pem: String,
    /// The private key, in PKCS #8 format.
    pub key_pem: String,
    /// The CA certificate, to be stored with the issued certificate.
    pub ca_pem: String,
}

impl fmt::Debug for Issued {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Issued").field("cert_pem", &self.cert_pem).finish_non_exhaustive()
    }
}

/// A certificate authority with its private key (ECDSA P-256).
pub struct Authority {
    scope: Scope,
    /// This CA's certificate, followed by those of other CAs that issued identities should also trust.
    ca_pem: String,
    validity: Validity,
    issuer: Issuer<'static, KeyPair>,
}

impl fmt::Debug for Authority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Authority").field("scope", &self.scope).finish_non_exhaustive()
    }
}

impl Authority {
    /// Creates a CA for `cluster`, in memory.
    pub fn create(cluster: ClusterId) -> Result<Self, CertsError> {
        Self::create_for(Scope::Cluster(cluster), Validity::days(VALIDITY_CA_DAYS))
    }

    /// Creates a per-user development CA, in memory. It may issue certificates for any cluster.
    pub fn create_dev() -> Result<Self, CertsError> {
        Self::create_for(Scope::Dev, Validity::days(VALIDITY_CA_DAYS))
    }

    /// Creates a CA with the given scope and validity period, in memory.
    pub fn create_for(scope: Scope, validity: Validity) -> Result<Self, CertsError> {
        Self::self_signed(scope, new_name(scope)?, new_key()?, validity)
    }

    /// Creates a self-signed CA from `name` and `key`. Verifiers look up the issuer by this name.
    fn self_signed(scope: Scope, name: String, key: KeyPair, validity: Validity) -> Result<Self, CertsError> {
        CertsError::check_clock()?;
        let params = authority_params(scope, &name, validity)?;
        let certificate = params.self_signed(&key).map_err(|e| CertsError::crypto("sign the authority", e))?;
        let issuer = Issuer::new(params, key);
        Ok(Self { scope, ca_pem: certificate.pem(), validity, issuer })
    }

    /// Loads the CA from `dir/ca.pem` and `dir/ca.key`. Fails if other users can read the key.
    pub fn load(dir: &Path) -> Result<Self, CertsError> {
        let (cert_path, key_path) = (dir.join(CA_CERT), dir.join(CA_KEY));
        let next = "make the authority with `quorate certs init`";
        let cert = files::read(&cert_path, "the certificate of the authority", next)?;
        // If the key is missing, the error must not suggest creating a new CA. The cluster would not trust certificates
        // from a new CA.
        let next = "restore it from a backup, or specify the directory that contains it";
        let key = files::read(&key_path, "the private key of the authority", next)?;
        files::check_key_permissions(&key_path)?;
        let mut all = pem::certificates(&cert_path, &cert)?;
        let key = pem::keys(&key_path, &key)?.iter().find_map(p256_pair);
        let key = key.ok_or_else(|| malformed(&key_path, "it contains no P-256 private key in PEM"))?;
        // `ca.pem` can hold several certificates: other CAs during a rotation, and renewals of this CA, which share its
        // key. Use the one that matches the key and expires last.
        let own = (0..all.len()).filter(|at| matches_key(&all[*at], &key)).max_by_key(|at| crate::not_after(&all[*at]));
        all[..=own.unwrap_or(0)].rotate_right(1);
        let (_, parsed) = X509Certificate::from_der(&all[0])
            .map_err(|_| malformed(&cert_path, "it is not a well-formed certificate"))?;
        if !parsed.is_ca() {
            return Err(malformed(&cert_path, "it is not a CA certificate"));
        }
        let scope = scope_of(&parsed).ok_or_else(|| malformed(&cert_path, "it was not made by this program"))?;
        if own.is_none() {
            return Err(CertsError::KeyMismatch { key: key_path, certificate: cert_path });
        }
        let (not_before, not_after) = dates(&parsed);
        let issuer = Issuer::from_ca_cert_der(&all[0], key).map_err(|e| CertsError::crypto("read the authority", e))?;
        Ok(Self { scope, ca_pem: pem::write(&all), validity: Validity { not_before, not_after }, issuer })
    }

    /// Returns this CA with a new validity period. The name and key are unchanged, so issued certificates stay valid.
    /// In `ca.pem`, the new certificate replaces the old one and other CAs are kept.
    pub(crate) fn renewed(&self, validity: Validity) -> Result<Self, CertsError> {
        let unreadable = || malformed(Path::new(CA_CERT), "it is not a well-formed certificate");
        let all = pem::certificates(Path::new(CA_CERT), self.ca_pem.as_bytes())?;
        let (_, parsed) = X509Certificate::from_der(&all[0]).map_err(|_| unreadable())?;
        let name = parsed.subject().iter_common_name().next().and_then(|name| name.as_str().ok());
        let key = KeyPair::from_der_and_sign_algo(
            &PrivatePkcs8KeyDer::from(self.issuer.key().serialize_der()).into(),
            &PKCS_ECDSA_P256_SHA256,
        );
        let key = key.map_err(|e| CertsError::crypto("read the authority", e))?;
        let others: Vec<_> = all.iter().filter(|der| !matches_key(der, &key)).cloned().collect();
        let new = Self::self_signed(self.scope, name.ok_or_else(unreadable)?.to_owned(), key, validity)?;
        Ok(Self { ca_pem: new.ca_pem.clone() + &pem::write(&others), ..new })
    }

    /// Whether `certificate` has this CA's public key, regardless of its validity period.
    pub(crate) fn is_own(&self, certificate: &CertificateDer<'_>) -> bool {
        matches_key(certificate, self.issuer.key())
    }

    /// Writes `dir/ca.key` (0600) and `dir/ca.pem`; fails if either exists. Creates `dir` with mode 0700.
    pub fn save(&self, dir: &Path) -> Result<(), CertsError> {
        files::private_dir(dir)?;
        let (cert_path, key_path) = (dir.join(CA_CERT), dir.join(CA_KEY));
        if cert_path.symlink_metadata().is_ok() {
            return Err(CertsError::Exists(cert_path));
        }
        // Write the key first: a certificate without its key would look like a CA but be unusable.
        files::new_file(&key_path, Privacy::Secret, self.issuer.key().serialize_pem().as_bytes())?;
        files::new_file(&cert_path, Privacy::Public, self.ca_pem.as_bytes()).inspect_err(|_| {
            let _ = std::fs::remove_file(&key_path);
        })
    }

    /// Returns the clusters for which this CA may issue certificates.
    pub fn scope(&self) -> Scope {
        self.scope
    }

    /// Returns the validity period of the CA certificate.
    pub fn validity(&self) -> Validity {
        self.validity
    }

    /// Returns the PEM-encoded CA certificate, followed by the other CA certificates in its `ca.pem`.
    pub fn ca_pem(&self) -> &str {
        &self.ca_pem
    }

    /// Generates a key and issues a certificate for `subject`. Fails if this CA is limited to another cluster.
    pub fn issue(&self, subject: &Subject, validity: Validity) -> Result<Issued, CertsError> {
        self.issue_for(&subject.clone().into(), validity)
    }

    /// Like [`issue`](Self::issue), for a principal, which may be a team's member.
    pub fn issue_for(&self, principal: &Principal, validity: Validity) -> Result<Issued, CertsError> {
        CertsError::check_clock()?;
        let asked = principal.subject().cluster;
        if let Scope::Cluster(ours) = self.scope
            && ours != asked
        {
            return Err(CertsError::OtherCluster { ours, asked });
        }
        self.sign(&leaf_params(principal, validity)?)
    }

    /// Issues a certificate for `subject` and writes `ca.pem`, `cert.pem` and `key.pem` to the new directory
    /// `out/<name>`. Returns that directory.
    pub fn issue_to(&self, subject: &Subject, validity: Validity, out: &Path) -> Result<PathBuf, CertsError> {
        self.issue_for_to(&subject.clone().into(), validity, out)
    }

    /// Like [`issue_to`](Self::issue_to), for a principal. A team's member gets the directory `out/<team>/<name>`.
    pub fn issue_for_to(&self, principal: &Principal, validity: Validity, out: &Path) -> Result<PathBuf, CertsError> {
        let parent = principal.team().map_or_else(|| out.to_owned(), |team| out.join(team.as_str()));
        // A copy of that identity's directory would include the keys of the team.
        if principal.team().is_some() && parent.join("cert.pem").exists() {
            return Err(CertsError::TeamDirectory(parent));
        }
        files::private_dir(&parent)?;
        let dir = parent.join(principal.subject().name().as_str());
        if dir.symlink_metadata().is_ok() {
            let mut entries = std::fs::read_dir(&dir).into_iter().flatten().flatten();
            let is_team = !dir.join("cert.pem").exists() && entries.any(|it| it.path().join("cert.pem").exists());
            return Err(if is_team { CertsError::TeamDirectory(dir) } else { CertsError::Exists(dir) });
        }
        self.issue_for(principal, validity)?.save(&dir)?;
        Ok(dir)
    }

    pub(crate) fn sign(&self, params: &CertificateParams) -> Result<Issued, CertsError> {
        let key = new_key()?;
        let certificate =
            params.signed_by(&key, &self.issuer).map_err(|e| CertsError::crypto("sign a certificate", e))?;
        Ok(Issued { cert_pem: certificate.pem(), key_pem: key.serialize_pem(), ca_pem: self.ca_pem.clone() })
    }
}

impl Issued {
    /// Combines a key with what an [`OwnAuthority`](crate::OwnAuthority) has signed for it. `chain` is the certificate
    /// followed by the links, newest first. All certificates are DER-encoded. Nothing is validated.
    pub fn from_parts(key: &PrivateKey, chain: &[impl AsRef<[u8]>], authority: &[u8]) -> Self {
        Self { cert_pem: pem::write(chain), key_pem: key.pem().to_owned(), ca_pem: pem::write(&[authority]) }
    }

    /// Atomically creates the directory `dir` (mode 0700) with `ca.pem`, `cert.pem` and `key.pem`.
    pub fn save(&self, dir: &Path) -> Result<(), CertsError> {
        files::new_dir(dir, &self.files())
    }

    pub(crate) fn files(&self) -> [(&'static str, Privacy, &[u8]); 3] {
        [
            ("ca.pem", Privacy::Public, self.ca_pem.as_bytes()),
            ("cert.pem", Privacy::Public, self.cert_pem.as_bytes()),
            ("key.pem", Privacy::Secret, self.key_pem.as_bytes()),
        ]
    }
}

const CLUSTER_PREFIX: &str = "Quorate CA ";
const DEV_PREFIX: &str = "Quorate dev CA ";

fn common_name(cluster: ClusterId) -> String {
    format!("{CLUSTER_PREFIX}{cluster}")
}

fn scope_of(authority: &X509Certificate<'_>) -> Option<Scope> {
    let name = authority.subject().iter_common_name().next()?.as_str().ok()?;
    if name.starts_with(DEV_PREFIX) {
        return Some(Scope::Dev);
    }
    name.strip_prefix(CLUSTER_PREFIX)?.parse().ok().map(Scope::Cluster)
}

/// Returns a unique common name for a new CA. Verifiers look up issuers by name. If two CAs shared a name, a
/// certificate from the other CA would be misreported as having an invalid signature.
fn new_name(scope: Scope) -> Result<String, CertsError> {
    Ok(match scope {
        Scope::Cluster(cluster) => common_name(cluster),
        Scope::Dev => format!("{DEV_PREFIX}{}", hex::encode(entropy::<16>()?)),
    })
}

fn matches_key(certificate: &CertificateDer<'_>, key: &KeyPair) -> bool {
    X509Certificate::from_der(certificate)
        .is_ok_and(|(_, parsed)| parsed.public_key().subject_public_key.data.as_ref() == key.public_key_raw())
}

fn new_key() -> Result<KeyPair, CertsError> {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(|e| CertsError::crypto("make a key", e))
}

/// Returns the parameters of a CA that may sign only leaf certificates.
pub(crate) fn authority_params(scope: Scope, name: &str, validity: Validity) -> Result<CertificateParams, CertsError> {
    let mut params = base_params(name, validity)?;
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params.use_authority_key_identifier_extension = false;
    // Constrain DNS names only: webpki rejects every certificate under a URI name constraint.
    params.name_constraints = Some(NameConstraints {
        permitted_subtrees: vec![GeneralSubtree::DnsName(scope.zone())],
        excluded_subtrees: Vec::new(),
    });
    Ok(params)
}

/// Returns the parameters of the certificate of an agent or client.
pub(crate) fn leaf_params(principal: &Principal, validity: Validity) -> Result<CertificateParams, CertsError> {
    let mut params = base_params(principal.subject().name().as_str(), validity)?;
    params.subject_alt_names.push(SanType::URI(ia5(&principal.uri())?));
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    if let Some(dns) = principal.subject().dns() {
        params.subject_alt_names.push(SanType::DnsName(ia5(&dns)?));
        params.extended_key_usages.insert(0, ExtendedKeyUsagePurpose::ServerAuth);
    }
    params.is_ca = IsCa::ExplicitNoCa;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.use_authority_key_identifier_extension = true;
    Ok(params)
}

/// Returns the parameters common to all certificates: name, validity period and a random serial number. By default
/// rcgen derives the serial from the key, which would repeat it on renewal.
pub(crate) fn base_params(common_name: &str, validity: Validity) -> Result<CertificateParams, CertsError> {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, common_name);
    let date = |date: Date| {
        date.to_offset_date_time().ok_or_else(|| CertsError::crypto("use a date", format!("{date} is out of range")))
    };
    params.not_before = date(validity.not_before)?;
    params.not_after = date(validity.not_after)?;
    let mut serial = entropy::<16>()?;
    // A serial is a positive integer without leading zeros: clear the sign bit and set the next one.
    serial[0] = (serial[0] & 0x7f) | 0x40;
    params.serial_number = Some(SerialNumber::from_slice(&serial));
    Ok(params)
}

pub(crate) fn ia5(text: &str) -> Result<rcgen::string::Ia5String, CertsError> {
    text.try_into().map_err(|e: rcgen::Error| CertsError::crypto("write a name", e))
}
