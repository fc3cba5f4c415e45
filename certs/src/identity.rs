//! Loads an identity (`ca.pem`, `cert.pem`, `key.pem`) from a directory and validates the files against each other. It
//! uses no network, and exposes the private key only to TLS.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::RootCertStore;
use rustls::sign::CertifiedKey;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use webpki::{EndEntityCert, KeyUsage};
use x509_parser::prelude::{FromDer, X509Certificate};

use crate::anchors::Anchors;
use crate::authority::BACKDATE_SECONDS;
use crate::certificates::{dates, fingerprint, issuers, own_authority_cluster};
use crate::pem::{certificates, keys, malformed};
use crate::portability::objection;
use crate::{
    CertsError, ClusterId, Date, ExpiryWarning, Issued, KeyHash, Principal, Refusal, Subject, files, provider,
    warns_from,
};

/// Maximum number of attempts to load an identity whose files change while they are read.
const LOAD_ATTEMPTS_MAX: usize = 8;

/// A function that builds an identity from the contents of `ca.pem`, `cert.pem` and `key.pem`.
type Build = fn(&Paths, &[u8], &[u8], &[u8], Date) -> Result<Identity, CertsError>;

/// A validated certificate with its private key and the CAs that it trusts.
pub struct Identity {
    principal: Principal,
    key_hash: KeyHash,
    /// Whether the cluster's own authority issued the certificate.
    is_renewable: bool,
    /// The validity period of the leaf certificate.
    leaf_validity: (Date, Date),
    /// The validity period of the CAs and intermediates that the leaf chains to.
    issuer_validity: (Date, Date),
    fingerprint: [u8; 32],
    chain: Vec<CertificateDer<'static>>,
    anchors: Anchors,
    /// The certificates of `anchors`.
    authorities: Vec<CertificateDer<'static>>,
    /// Why other TLS libraries refuse the chain, if they do.
    objection: Option<&'static str>,
    key: PrivateKeyDer<'static>,
}

impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Identity")
            .field("subject", &self.principal)
            .field("not_after", &self.not_after())
            .finish_non_exhaustive()
    }
}

/// The paths of an identity's three files.
pub(crate) struct Paths {
    pub(crate) ca: PathBuf,
    pub(crate) cert: PathBuf,
    pub(crate) key: PathBuf,
}

impl Paths {
    pub(crate) fn of(dir: &Path) -> Self {
        Self { ca: dir.join("ca.pem"), cert: dir.join("cert.pem"), key: dir.join("key.pem") }
    }

    /// Returns the metadata used to detect that one of the three files changed.
    fn stamps(&self) -> [Option<files::FileStamp>; 3] {
        [&self.ca, &self.cert, &self.key].map(|path| files::stamp(path))
    }
}

impl Identity {
    /// Loads the identity in `dir` and validates it against the system clock.
    ///
    /// The files may contain extra entries in any order, such as several CAs or an old certificate or key next to the
    /// renewed one. The certificate that matches a key and expires last is used. If the files change during loading,
    /// they are read again.
    pub fn load(dir: &Path) -> Result<Self, CertsError> {
        Self::load_with(dir, Self::check)
    }

    /// Loads the identity in `dir` without validating its dates or its chain. Use it only to inspect the identity, and
    /// to request a new certificate with [`Joiner::for_renewal`](crate::Joiner::for_renewal).
    pub fn load_for_renewal(dir: &Path) -> Result<Self, CertsError> {
        Self::load_with(dir, Self::parse)
    }

    fn load_with(dir: &Path, build: Build) -> Result<Self, CertsError> {
        let paths = Paths::of(dir);
        let mut before = paths.stamps();
        for _ in 1..LOAD_ATTEMPTS_MAX {
            let loaded = Self::load_once(&paths, build);
            let after = paths.stamps();
            if before == after {
                return loaded;
            }
            before = after;
        }
        Self::load_once(&paths, build)
    }

    fn load_once(paths: &Paths, build: Build) -> Result<Self, CertsError> {
        let next = "copy it from the directory that `quorate certs issue` made";
        let ca = files::read(&paths.ca, "the authority to trust", next)?;
        let cert = files::read(&paths.cert, "the certificate of this agent or client", next)?;
        files::check_key_permissions(&paths.key)?;
        let key = files::read(&paths.key, "the private key of this agent or client", next)?;
        build(paths, &ca, &cert, &key, Date::now())
    }

    /// Validates an in-memory identity against the system clock.
    pub fn from_issued(issued: &Issued) -> Result<Self, CertsError> {
        let (ca, cert, key) = (&issued.ca_pem, &issued.cert_pem, &issued.key_pem);
        Self::check(&Paths::of(Path::new("")), ca.as_bytes(), cert.as_bytes(), key.as_bytes(), Date::now())
    }

    /// Builds an identity without validating its dates or chain. Only checks that the key matches the certificate.
    #[doc(hidden)]
    pub fn unchecked(issued: &Issued) -> Result<Self, CertsError> {
        let (ca, cert, key) = (&issued.ca_pem, &issued.cert_pem, &issued.key_pem);
        Self::parse(&Paths::of(Path::new("")), ca.as_bytes(), cert.as_bytes(), key.as_bytes(), Date::now())
    }

    fn check(paths: &Paths, ca: &[u8], cert: &[u8], key: &[u8], now: Date) -> Result<Self, CertsError> {
        let mut identity = Self::parse(paths, ca, cert, key, now)?;
        // Check the dates first: these errors include the date, whereas chain verification would only report "invalid".
        let (authority_begins, authority_ends) = identity.issuer_validity;
        let begins = [(&paths.cert, identity.leaf_validity.0), (&paths.ca, authority_begins)];
        if let Some((path, not_before)) = begins.into_iter().find(|(_, begin)| now < *begin) {
            return Err(CertsError::NotYetValid { path: path.clone(), not_before, now });
        }
        // A renewal of the certificate would not help, so the authority is named first.
        if now > authority_ends {
            return Err(CertsError::AuthorityExpired { path: paths.ca.clone(), not_after: authority_ends, now });
        }
        if now > identity.leaf_validity.1 {
            return Err(CertsError::Expired { path: paths.cert.clone(), not_after: identity.leaf_validity.1, now });
        }
        identity.verify_chain(now).map_err(|why| match why {
            Refusal::OtherAuthority => CertsError::OtherAuthority {
                certificate: paths.cert.clone(),
                authority: paths.ca.clone(),
                why: "another authority signed it".to_owned(),
            },
            why => malformed(&paths.cert, &file_error_reason(&why)),
        })?;
        // Drop certificates that are not needed for the chain. Otherwise an old certificate left in the file would be
        // presented to peers too. Peers would then close the connection when that old certificate expires. The links of an
        // own authority are kept, because peers with an older `ca.pem` need them.
        let others = identity.chain.split_off(1);
        let needed = issuers(&identity.chain[0], &others, now).into_iter().flatten();
        identity.chain.extend(needed.map(|at| others[at].clone()));
        Ok(identity)
    }

    fn parse(paths: &Paths, ca: &[u8], cert: &[u8], key: &[u8], now: Date) -> Result<Self, CertsError> {
        let mut chain = certificates(&paths.cert, cert)?;
        let anchors = Anchors::read(&paths.ca, ca)?;
        let mut keys = keys(&paths.key, key)?;
        // Neither `chain` nor `keys` is empty. If no certificate matches a key, use the first of each for the error
        // report.
        let (leaf, key) = find_key_pair(&chain, &keys, now).unwrap_or_default();
        chain[..=leaf].rotate_right(1);
        let key = keys.swap_remove(key);
        // Validate the certificate before the key, so that an error names the right file.
        let leaf = &chain[0];
        let unreadable = || malformed(&paths.cert, "it is not a well-formed certificate");
        let (rest, parsed) = X509Certificate::from_der(leaf).map_err(|_| unreadable())?;
        if !rest.is_empty() {
            return Err(unreadable());
        }
        let end_entity = EndEntityCert::try_from(leaf).map_err(|error| Refusal::from_webpki(&error));
        end_entity.map_err(|why| malformed(&paths.cert, &file_error_reason(&why)))?;
        CertifiedKey::from_der(chain.clone(), key.clone_key(), &provider()).map_err(|why| match why {
            rustls::Error::InconsistentKeys(_) => {
                CertsError::KeyMismatch { key: paths.key.clone(), certificate: paths.cert.clone() }
            }
            _ => malformed(&paths.key, "it contains no private key of a supported type"),
        })?;
        let key_hash = KeyHash::of_certificate(leaf).ok_or_else(unreadable)?;
        let is_renewable = own_authority_cluster(parsed.issuer()).is_some();
        let principal =
            Principal::from_x509(&parsed).map_err(|source| CertsError::Subject { path: paths.cert.clone(), source })?;
        let leaf_validity = dates(&parsed);
        let issuer_validity = anchors.chain_validity(leaf, &chain[1..], now);
        let fingerprint = fingerprint(leaf);
        let authorities = certificates(&paths.ca, ca)?;
        let objection = objection(&chain, &authorities, principal.is_agent()).filter(|_| !is_renewable);
        Ok(Self {
            principal,
            key_hash,
            is_renewable,
            leaf_validity,
            issuer_validity,
            fingerprint,
            chain,
            anchors,
            authorities,
            objection,
            key,
        })
    }

    /// Verifies that the chain leads to a trusted CA and allows client authentication, and for an agent also server
    /// authentication.
    fn verify_chain(&self, now: Date) -> Result<(), Refusal> {
        let mut usages = vec![KeyUsage::client_auth()];
        if self.principal.is_agent() {
            usages.push(KeyUsage::server_auth());
        }
        usages.into_iter().try_for_each(|usage| self.anchors.verify(&self.chain[0], &self.chain[1..], now, usage))
    }

    /// Returns the agent or client that this identity belongs to, without its team.
    pub fn subject(&self) -> &Subject {
        self.principal.subject()
    }

    /// Returns the agent, client or team's member that this identity belongs to.
    pub fn principal(&self) -> &Principal {
        &self.principal
    }

    /// Returns the hash of the certificate's key.
    pub fn key_hash(&self) -> KeyHash {
        self.key_hash
    }

    /// Returns when to request a new certificate from the cluster, or `None` if an outside authority issued this one.
    ///
    /// That is after 45 to 55 % of the lifetime. The fraction is derived from the key, so processes that share a
    /// directory agree on it, and identities that were issued together are not renewed together.
    pub fn renews_at(&self) -> Option<Date> {
        let (issued, expires) = self.lifetime();
        let per_mille = 450 + i64::from(self.key_hash.to_bytes()[0]) * 100 / 255;
        self.is_renewable.then(|| issued.plus_seconds((expires.unix() - issued.unix()) * per_mille / 1_000))
    }

    /// Returns the leaf's validity period. For an own authority it excludes the backdating, which can be much longer
    /// than the lifetime.
    fn lifetime(&self) -> (Date, Date) {
        let (begin, end) = self.leaf_validity;
        (if self.is_renewable { begin.plus_seconds(BACKDATE_SECONDS).min(end) } else { begin }, end)
    }

    /// Returns whether the agent has signed this certificate itself, with a cluster token.
    #[doc(hidden)]
    pub fn is_provisional(&self) -> bool {
        self.is_renewable && crate::certificates::has_provisional_dates(&self.chain[0])
    }

    /// Returns the cluster that this identity belongs to.
    pub fn cluster(&self) -> ClusterId {
        self.subject().cluster
    }

    /// Returns the first second at which both the certificate and its CA are valid.
    pub fn not_before(&self) -> Date {
        self.leaf_validity.0.max(self.issuer_validity.0)
    }

    /// Returns the last second at which both the certificate and its CA are valid.
    pub fn not_after(&self) -> Date {
        self.leaf_validity.1.min(self.issuer_validity.1)
    }

    /// Returns a warning if the certificate or its CA has expired or is close to expiry. "Close" means the last 30 days
    /// or the last third of the lifetime, whichever is shorter. If both the certificate and the CA need a warning,
    /// reports the earlier expiry.
    pub fn ends_soon(&self, now: Date) -> Option<ExpiryWarning> {
        let near = |(begin, end): (Date, Date)| (now >= warns_from(begin, end)).then_some(end);
        let (leaf_expiry, issuer_expiry) = (near(self.lifetime()), near(self.issuer_validity));
        let not_after = leaf_expiry.into_iter().chain(issuer_expiry).min()?;
        // If both expire at the same time, report the CA, because renewing only the certificate would not help.
        let authority = issuer_expiry == Some(not_after);
        let (principal, is_renewable) = (self.principal.clone(), self.is_renewable);
        Some(ExpiryWarning { subject: self.subject().clone(), authority, not_after, now, principal, is_renewable })
    }

    /// Returns a warning if OpenSSL would refuse the chain for TLS. An agent does not create a data directory with such
    /// a chain.
    pub fn tls_objection(&self) -> Option<String> {
        let owner = &self.principal;
        self.objection.map(|why| format!("other TLS libraries refuse the certificate of {owner} ({why})"))
    }

    /// Returns the SHA-256 hash of the certificate.
    pub fn fingerprint(&self) -> [u8; 32] {
        self.fingerprint
    }

    /// Returns the certificate, followed by any intermediates.
    pub fn chain(&self) -> &[CertificateDer<'static>] {
        &self.chain
    }

    /// Returns the CAs that this identity trusts.
    pub fn roots(&self) -> Arc<RootCertStore> {
        self.anchors.store()
    }

    /// Returns the files of this identity, unless its key is of a type that Quorate does not generate.
    pub(crate) fn to_issued(&self) -> Option<Issued> {
        let key_pem = rcgen::KeyPair::try_from(&self.key).ok()?.serialize_pem();
        Some(Issued { cert_pem: crate::pem::write(&self.chain), key_pem, ca_pem: crate::pem::write(&self.authorities) })
    }

    pub(crate) fn anchors(&self) -> &Anchors {
        &self.anchors
    }

    pub(crate) fn key(&self) -> PrivateKeyDer<'static> {
        self.key.clone_key()
    }
}

/// Returns the indexes of a matching certificate and key. Prefers a certificate that is valid at `now`, and then the
/// one that expires last.
pub(crate) fn find_key_pair(
    certificates: &[CertificateDer<'static>],
    keys: &[PrivateKeyDer<'static>],
    now: Date,
) -> Option<(usize, usize)> {
    let provider = provider();
    let mut pairs = Vec::new();
    for (key, der) in keys.iter().enumerate() {
        let Ok(signing) = provider.key_provider.load_private_key(der.clone_key()) else { continue };
        for (at, certificate) in certificates.iter().enumerate() {
            let key_matches = CertifiedKey::new(vec![certificate.clone()], signing.clone()).keys_match().is_ok();
            if let (true, Ok((_, parsed))) = (key_matches, X509Certificate::from_der(certificate)) {
                let (begin, end) = dates(&parsed);
                pairs.push(((begin..=end).contains(&now), end, (at, key)));
            }
        }
    }
    // `max_by_key` returns the last maximum, so reverse to prefer the first on a tie.
    pairs.into_iter().rev().max_by_key(|(is_valid, end, _)| (*is_valid, *end)).map(|(_, _, indexes)| indexes)
}

/// Formats a `Refusal` for use after a file name in an error message.
fn file_error_reason(why: &Refusal) -> String {
    match why {
        Refusal::Unfit(fault) => fault.to_string(),
        other => other.to_string(),
    }
}
