//! The trust anchors of an identity, and the checks on them that webpki leaves to its caller. Only CA certificates are
//! trusted.
//!
//! webpki accepts any certificate as an anchor. It ignores the anchor's validity period and basic constraints,
//! including the path length, and never checks key usage (RFC 5280 §4.2.1.3, §4.2.1.9, §6.1). This module validates
//! each anchor when it is loaded and checks its validity period at each handshake. The key usage of intermediates is
//! checked on the path that webpki built.

use std::cell::Cell;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rustls::RootCertStore;
use rustls_pki_types::{CertificateDer, UnixTime};
use webpki::{EndEntityCert, KeyUsage, VerifiedPath};
use x509_parser::extensions::ParsedExtension;
use x509_parser::prelude::{FromDer, X509Certificate};
use x509_parser::public_key::PublicKey;

use crate::certificates::{dates, own_authority_cluster};
use crate::pem::{certificates, malformed};
use crate::{CertsError, ClusterId, Date, Fault, Principal, Refusal, provider};

/// Minimum size of a CA's RSA key, in bits. Shorter keys can be factored, and TLS rejects their signatures.
const RSA_BITS_MIN: usize = 2_048;

/// The trusted CA certificates, with the constraints that webpki's trust anchors omit.
#[derive(Debug, Clone)]
pub(crate) struct Anchors {
    store: Arc<RootCertStore>,
    /// The constraints of each CA, in the same order as `store.roots`.
    constraints: Vec<CaConstraints>,
}

/// The validity period, path length limit and cluster of a CA certificate.
#[derive(Debug, Clone, Copy)]
struct CaConstraints {
    not_before: Date,
    not_after: Date,
    /// Maximum number of intermediates between this CA and a leaf, if the CA sets a limit.
    path_len_max: Option<u32>,
    /// The cluster whose own authority this is. Such a CA has no name constraint that limits it to that cluster.
    cluster: Option<ClusterId>,
}

impl CaConstraints {
    fn excludes(&self, leaf: &CertificateDer<'_>) -> bool {
        self.cluster.is_some_and(|own| Principal::from_der(leaf).is_ok_and(|it| it.subject().cluster != own))
    }

    fn is_valid_at(&self, now: Date) -> bool {
        (self.not_before..=self.not_after).contains(&now)
    }
}

impl Anchors {
    /// Parses the CA certificates in a PEM file. Fails if there are none.
    pub(crate) fn read(path: &Path, pem: &[u8]) -> Result<Self, CertsError> {
        let mut store = RootCertStore::empty();
        let mut constraints = Vec::new();
        for der in certificates(path, pem)? {
            constraints.push(parse_ca(&der).map_err(|why| malformed(path, why))?);
            store.add(der).map_err(|_| malformed(path, "it is not a CA certificate"))?;
        }
        Ok(Self { store: Arc::new(store), constraints })
    }

    /// Trusts those of `certificates` that are usable CA certificates, which may be none.
    pub(crate) fn of(certificates: &[CertificateDer<'_>]) -> Self {
        let mut store = RootCertStore::empty();
        let usable =
            certificates.iter().filter_map(|der| parse_ca(der).ok().filter(|_| store.add(der.clone()).is_ok()));
        let constraints = usable.collect();
        Self { store: Arc::new(store), constraints }
    }

    pub(crate) fn store(&self) -> Arc<RootCertStore> {
        self.store.clone()
    }

    /// Returns the earliest `not_before` and the latest `not_after` of all trusted CAs.
    fn validity_of_all(&self) -> (Date, Date) {
        let first = self.constraints.iter().map(|constraints| constraints.not_before).min();
        let last = self.constraints.iter().map(|constraints| constraints.not_after).max();
        (first.unwrap_or(Date::from_unix(i64::MAX)), last.unwrap_or(Date::from_unix(i64::MIN)))
    }

    /// Returns the period in which the CAs and intermediates that `leaf` chains to are valid. Other trusted CAs are
    /// ignored, because they do not affect how long `leaf` is usable. If no chain is found, returns the period from the
    /// earliest start to the latest expiry of all trusted CAs.
    pub(crate) fn chain_validity(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: Date,
    ) -> (Date, Date) {
        let Ok(certificate) = EndEntityCert::try_from(leaf) else { return self.validity_of_all() };
        let mut validity: Option<(Date, Date)> = None;
        for (root, constraints) in self.store.roots.iter().zip(&self.constraints) {
            let path_validity = Cell::new(None);
            let record_validity = |path: &VerifiedPath<'_>| {
                let between = path.intermediate_certificates().filter_map(|between| {
                    let der = between.der();
                    X509Certificate::from_der(&der).ok().map(|(_, parsed)| dates(&parsed))
                });
                let intersect = |(begin, end): (Date, Date), (from, until)| (begin.max(from), end.min(until));
                path_validity.set(Some(between.fold((constraints.not_before, constraints.not_after), intersect)));
                Ok(())
            };
            let algorithms = provider().signature_verification_algorithms;
            let roots = std::slice::from_ref(root);
            let usage = KeyUsage::client_auth();
            // Ignore the error, because reporting it is the job of `verify`. Here it only matters whether the leaf
            // chains to this CA.
            let _ = certificate.verify_for_usage(
                algorithms.all,
                roots,
                intermediates,
                unix_time(now),
                usage,
                None,
                Some(&record_validity),
            );
            if let Some((begin, end)) = path_validity.take() {
                validity = Some(validity.map_or((begin, end), |(first, last)| (first.min(begin), last.max(end))));
            }
        }
        validity.unwrap_or_else(|| self.validity_of_all())
    }

    /// Runs the checks that a standard webpki verification at `now` omits. Skips path building in the usual case: no
    /// intermediates, and all CAs valid.
    pub(crate) fn verify_remaining(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: Date,
        usage: KeyUsage,
    ) -> Result<(), Refusal> {
        check_can_sign(leaf)?;
        if intermediates.is_empty() && self.constraints.iter().all(|ca| ca.is_valid_at(now) && !ca.excludes(leaf)) {
            return Ok(());
        }
        self.verify(leaf, intermediates, now, usage)
    }

    /// Verifies that `leaf` chains to a CA that is valid at `now`, and that the path satisfies all constraints.
    pub(crate) fn verify(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: Date,
        usage: KeyUsage,
    ) -> Result<(), Refusal> {
        check_can_sign(leaf)?;
        let certificate = EndEntityCert::try_from(leaf).map_err(|error| Refusal::from_webpki(&error))?;
        let algorithms = provider().signature_verification_algorithms;
        // webpki has no error variants for our additional checks, so pass the reason out through this cell.
        let rejection = Cell::new(None);
        let path = |path: &VerifiedPath<'_>| {
            self.check_path(path, now).map_err(|why| {
                rejection.set(Some(why));
                webpki::Error::UnknownIssuer
            })
        };
        let roots = &self.store.roots;
        let verified = certificate.verify_for_usage(
            algorithms.all,
            roots,
            intermediates,
            unix_time(now),
            usage,
            None,
            Some(&path),
        );
        match verified {
            Ok(_) => Ok(()),
            Err(error) => Err(rejection.take().unwrap_or_else(|| Refusal::from_webpki(&error))),
        }
    }

    /// Checks key usage, path length and the CA's validity period on a path whose signatures and dates webpki has
    /// verified.
    fn check_path(&self, path: &VerifiedPath<'_>, now: Date) -> Result<(), Refusal> {
        let mut path_len = 0;
        for intermediate in path.intermediate_certificates() {
            let der = intermediate.der();
            let (_, parsed) = X509Certificate::from_der(&der).map_err(|_| Refusal::Broken)?;
            if !key_usage_allows(&parsed, |usage| usage.key_cert_sign()) {
                return Err(Refusal::Unfit(Fault::NotAnAuthority));
            }
            // Self-issued certificates (the same CA with another key) do not count towards the path length (RFC 5280
            // §4.2.1.9).
            path_len += u32::from(parsed.subject() != parsed.issuer());
        }
        // A renewed CA has the same name and key as the old one and differs only in its dates. Both are therefore the
        // same trust anchor, and several entries may match.
        let matching = self.store.roots.iter().zip(&self.constraints).filter(|(root, _)| *root == path.anchor());
        let mut why = Refusal::OtherAuthority;
        for (_, constraints) in matching {
            if !constraints.is_valid_at(now) {
                why = Refusal::AuthorityDates(Some((constraints.not_before, constraints.not_after)));
            } else if constraints.path_len_max.is_some_and(|max| path_len > max) {
                why = Refusal::Unfit(Fault::PathLength);
            } else if constraints.excludes(&path.end_entity().der()) {
                why = Refusal::Unfit(Fault::NameConstraint);
            } else {
                return Ok(());
            }
        }
        Err(why)
    }
}

fn unix_time(at: Date) -> UnixTime {
    UnixTime::since_unix_epoch(Duration::from_secs(at.unix().max(0).unsigned_abs()))
}

/// Validates that `der` is a usable CA certificate and returns its constraints.
fn parse_ca(der: &CertificateDer<'_>) -> Result<CaConstraints, &'static str> {
    let (rest, parsed) = X509Certificate::from_der(der).map_err(|_| "it is not a well-formed certificate")?;
    if !rest.is_empty() {
        return Err("it is not a well-formed certificate");
    }
    if !parsed.is_ca() {
        return Err("its basic constraints do not allow it to act as an authority");
    }
    if !key_usage_allows(&parsed, |usage| usage.key_cert_sign()) {
        return Err("its key is not allowed to sign certificates (keyCertSign is missing in its key usage)");
    }
    let unknown = |extension: &ParsedExtension<'_>| {
        matches!(extension, ParsedExtension::UnsupportedExtension { .. } | ParsedExtension::ParseError { .. })
    };
    if parsed.extensions().iter().any(|extension| extension.critical && unknown(extension.parsed_extension())) {
        return Err("it has a critical extension that this program does not know");
    }
    match parsed.public_key().parsed() {
        Ok(PublicKey::RSA(key)) if key.key_size() < RSA_BITS_MIN => {
            return Err("its RSA key is shorter than 2048 bits");
        }
        _ => {}
    }
    let basic_constraints = parsed.basic_constraints().ok().flatten();
    let path_len_max = basic_constraints.and_then(|found| found.value.path_len_constraint);
    let (not_before, not_after) = dates(&parsed);
    Ok(CaConstraints { not_before, not_after, path_len_max, cluster: own_authority_cluster(parsed.subject()) })
}

/// Checks that the key usage of `leaf` allows signing a handshake (RFC 8446 §4.4.2.2).
fn check_can_sign(leaf: &CertificateDer<'_>) -> Result<(), Refusal> {
    let (_, parsed) = X509Certificate::from_der(leaf).map_err(|_| Refusal::Broken)?;
    if key_usage_allows(&parsed, |usage| usage.digital_signature()) {
        Ok(())
    } else {
        Err(Refusal::Unfit(Fault::KeyUsage))
    }
}

/// Whether the certificate's key usage satisfies `allowed`. A certificate without the extension allows every usage.
fn key_usage_allows(
    parsed: &X509Certificate<'_>,
    allowed: impl Fn(&x509_parser::extensions::KeyUsage) -> bool,
) -> bool {
    match parsed.key_usage() {
        Ok(Some(usage)) => allowed(usage.value),
        Ok(None) => true,
        Err(_) => false,
    }
}
