//! The rules by which OpenSSL refuses a chain for TLS that webpki accepts.
//!
//! Handshakes do not apply them, because existing clusters may depend on such a chain.

use rustls_pki_types::CertificateDer;
use x509_parser::extensions::ParsedExtension;
use x509_parser::prelude::{FromDer, X509Certificate};

use crate::certificates::may_have_issued;

/// Returns the rule that `chain` violates, if any. `roots` are the trusted authorities. An agent is also a server.
pub(crate) fn objection(
    chain: &[CertificateDer<'_>],
    roots: &[CertificateDer<'_>],
    is_agent: bool,
) -> Option<&'static str> {
    let (leaf, intermediates) = chain.split_first()?;
    let leaf = X509Certificate::from_der(leaf).ok()?.1;
    // Like OpenSSL, this prefers a trusted certificate to one in the chain.
    let authorities: Vec<_> =
        roots.iter().chain(intermediates).filter_map(|der| Some(X509Certificate::from_der(der).ok()?.1)).collect();
    let is_for_other_use = |extension: &ParsedExtension<'_>| matches!(extension, ParsedExtension::NSCertType(uses) if !uses.ssl_client() || is_agent && !uses.ssl_server());
    if leaf.iter_extensions().any(|extension| is_for_other_use(extension.parsed_extension())) {
        return Some("its Netscape certificate type excludes TLS");
    }
    let mut lower = &leaf;
    for _ in &authorities {
        // Several certificates may have the issuer's name, and one that fits is enough.
        let issuers = authorities.iter().filter(|upper| upper.subject() == lower.issuer());
        let judged = issuers.map(|upper| (objection_to_issuer(upper, lower, is_agent), upper));
        let (objection, upper) = judged.min_by_key(|(objection, _)| objection.is_some())?;
        if objection.is_some() || upper.subject() == upper.issuer() {
            return objection;
        }
        lower = upper;
    }
    None
}

fn objection_to_issuer(
    upper: &X509Certificate<'_>,
    lower: &X509Certificate<'_>,
    is_agent: bool,
) -> Option<&'static str> {
    use ParsedExtension as E;
    let has_other_serial = lower.iter_extensions().any(|extension| {
        matches!(extension.parsed_extension(), E::AuthorityKeyIdentifier(id) if id.authority_cert_serial.is_some_and(|serial| serial != upper.raw_serial()))
    });
    if has_other_serial || !may_have_issued(upper, lower) {
        return Some("it names another key identifier or serial number than its authority has");
    }
    upper.iter_extensions().find_map(|extension| match extension.parsed_extension() {
        E::ExtendedKeyUsage(usage) if !usage.client_auth || is_agent && !usage.server_auth => {
            Some("the extended key usage of its authority lacks serverAuth or clientAuth")
        }
        E::ExtendedKeyUsage(_)
        | E::BasicConstraints(_)
        | E::KeyUsage(_)
        | E::NameConstraints(_)
        | E::SubjectAlternativeName(_)
        | E::CertificatePolicies(_)
        | E::PolicyConstraints(_)
        | E::PolicyMappings(_)
        | E::InhibitAnyPolicy(_)
        | E::CRLDistributionPoints(_)
        | E::NSCertType(_) => None,
        _ => extension.critical.then_some("its authority has a critical extension that must not be critical"),
    })
}
