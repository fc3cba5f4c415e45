//! Reads validity periods and issuer relationships from certificates. Signatures are not verified here.

use aws_lc_rs::digest::{SHA256, digest};
use rustls_pki_types::CertificateDer;
use x509_parser::extensions::ParsedExtension;
use x509_parser::prelude::{FromDer, X509Certificate, X509Name};

use crate::{ClusterId, Date};

/// The common name of a cluster's own authority is this text and the cluster id.
pub(crate) const OWN_AUTHORITY_PREFIX: &str = "Quorate cluster CA ";

/// Returns the cluster whose own authority has the name `name`, if it is such a name.
pub(crate) fn own_authority_cluster(name: &X509Name<'_>) -> Option<ClusterId> {
    name.iter_common_name().next()?.as_str().ok()?.strip_prefix(OWN_AUTHORITY_PREFIX)?.parse().ok()
}

/// Whether `certificate` claims to be one generation of an own authority, signed by another generation.
pub(crate) fn is_link(certificate: &CertificateDer<'_>) -> bool {
    X509Certificate::from_der(certificate).is_ok_and(|(_, parsed)| {
        own_authority_cluster(parsed.subject()).is_some()
            && parsed.subject() == parsed.issuer()
            && !may_have_issued(&parsed, &parsed)
    })
}

/// Whether `certificate` names a cluster's own authority as its issuer.
pub(crate) fn has_own_issuer(certificate: &[u8]) -> bool {
    X509Certificate::from_der(certificate).is_ok_and(|(_, parsed)| own_authority_cluster(parsed.issuer()).is_some())
}

/// Whether `certificate` claims the same cluster's own authority as `earlier`, and is not older.
pub(crate) fn is_later_of_same_cluster(certificate: &CertificateDer<'_>, earlier: &CertificateDer<'_>) -> bool {
    let origin = |der: &[u8]| {
        let (_, parsed) = X509Certificate::from_der(der).ok()?;
        Some((own_authority_cluster(parsed.issuer())?, dates(&parsed).0))
    };
    let Some(((cluster, start), (earlier_cluster, earlier_start))) = origin(certificate).zip(origin(earlier)) else {
        return false;
    };
    cluster == earlier_cluster && start >= earlier_start
}

/// Returns whether the DER-encoded certificate of an authority limits the names that it may certify.
#[doc(hidden)]
pub fn has_name_constraint(authority: &[u8]) -> bool {
    X509Certificate::from_der(authority).is_ok_and(|(_, parsed)| !matches!(parsed.name_constraints(), Ok(None)))
}

/// Returns the certificate's `not_before` and `not_after`.
pub(crate) fn dates(parsed: &X509Certificate<'_>) -> (Date, Date) {
    let validity = parsed.validity();
    (Date::from_unix(validity.not_before.timestamp()), Date::from_unix(validity.not_after.timestamp()))
}

/// Returns the last second at which `certificate` is valid, or `None` if it cannot be parsed. This verifies nothing:
/// TLS must already have verified the chain.
pub fn not_after(certificate: &CertificateDer<'_>) -> Option<Date> {
    X509Certificate::from_der(certificate).ok().map(|(_, parsed)| dates(&parsed).1)
}

/// Returns the SHA-256 hash of `certificate`.
pub(crate) fn fingerprint(certificate: &CertificateDer<'_>) -> [u8; 32] {
    let mut bytes = [0; 32];
    bytes.copy_from_slice(digest(&SHA256, certificate).as_ref());
    bytes
}

/// Returns the last second at which the certificate chain presented by a peer is valid: the earliest expiry among the
/// leaf (the first certificate) and its issuers. Ignores unrelated certificates and those expired at `now`, since TLS
/// verified a path without them. Also ignores the links of an own authority: each outlives the `ca.pem` that needs it.
pub fn chain_not_after(chain: &[CertificateDer<'_>], now: Date) -> Option<Date> {
    let (leaf, others) = chain.split_first()?;
    let own = not_after(leaf)?;
    // The chain may contain both the old and the renewed certificate of the same issuer. Use the later expiry of the
    // two.
    let others: Vec<_> = others.iter().filter(|der| !is_link(der)).cloned().collect();
    let levels = issuers(leaf, &others, now).into_iter();
    Some(levels.filter_map(|level| level.iter().filter_map(|at| not_after(&others[*at])).max()).fold(own, Date::min))
}

/// Returns the indexes in `others` of the possible issuers of `leaf`, grouped by their distance from `leaf` in the
/// chain. Each returned certificate is valid at `now`. It is named as the issuer by `leaf` or by a certificate in the
/// previous group.
pub(crate) fn issuers(leaf: &CertificateDer<'_>, others: &[CertificateDer<'_>], now: Date) -> Vec<Vec<usize>> {
    let parsed: Vec<_> = others.iter().map(|der| X509Certificate::from_der(der).ok().map(|(_, one)| one)).collect();
    let Ok((_, leaf)) = X509Certificate::from_der(leaf) else { return Vec::new() };
    let mut levels: Vec<Vec<usize>> = Vec::new();
    let mut below = vec![&leaf];
    loop {
        let is_new = |at: &usize| !levels.iter().any(|level| level.contains(at));
        let level: Vec<usize> = (0..parsed.len())
            .filter(is_new)
            .filter(|at| {
                parsed[*at].as_ref().is_some_and(|one| {
                    let (begin, end) = dates(one);
                    (begin..=end).contains(&now) && below.iter().any(|lower| may_have_issued(one, lower))
                })
            })
            .collect();
        if level.is_empty() {
            return levels;
        }
        below = level.iter().filter_map(|at| parsed[*at].as_ref()).collect();
        levels.push(level);
    }
}

/// Whether `upper` may be the issuer of `lower`, based on their names and, if both have one, their key identifiers.
pub(crate) fn may_have_issued(upper: &X509Certificate<'_>, lower: &X509Certificate<'_>) -> bool {
    let subject_key_id = upper.iter_extensions().find_map(|extension| match extension.parsed_extension() {
        ParsedExtension::SubjectKeyIdentifier(id) => Some(id.0),
        _ => None,
    });
    let authority_key_id = lower.iter_extensions().find_map(|extension| match extension.parsed_extension() {
        ParsedExtension::AuthorityKeyIdentifier(id) => id.key_identifier.as_ref().map(|id| id.0),
        _ => None,
    });
    upper.subject() == lower.issuer()
        && subject_key_id
            .zip(authority_key_id)
            .is_none_or(|(subject_key_id, authority_key_id)| subject_key_id == authority_key_id)
}

/// The last second of the year 9998. Agents may wait for each other for any time, and with clocks that are not set.
pub(crate) const PROVISIONAL_NOT_AFTER: i64 = 253_370_764_799;

/// Returns whether `certificate` has the fixed expiry of the provisional authority and of what it signs.
pub(crate) fn has_provisional_dates(certificate: &CertificateDer<'_>) -> bool {
    not_after(certificate) == Some(Date::from_unix(PROVISIONAL_NOT_AFTER))
}
