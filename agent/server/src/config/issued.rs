//! Recognizes an identity directory that the cluster's own authority has filled, even if some of its files are damaged.
//!
//! The hints of [`CertsError`] refer to `quorate certs`, which cannot replace such files.

use quorate_certs::{CertsError, ClusterId};
use std::path::Path;

/// The name of an own authority is this text and the cluster id.
const ISSUER_PREFIX: &str = "Quorate cluster CA ";

/// Returns whether the certificate in `dir` is from the cluster's own authority, or is being requested from it.
pub fn is_issued_by_cluster(dir: &Path) -> bool {
    match ["cert.pem", "ca.pem"].iter().find_map(|name| quorate_certs::inspect(&dir.join(name)).ok()) {
        Some(found) => found.issuer.strip_prefix(ISSUER_PREFIX).is_some_and(|id| id.parse::<ClusterId>().is_ok()),
        None => dir.join("pending.key").exists(),
    }
}

/// Returns the directory that `error` is about, if it needs a new certificate from the cluster's own authority.
pub fn dir_to_enrol(error: &CertsError) -> Option<&Path> {
    let (CertsError::Missing { path, .. }
    | CertsError::Malformed { path, .. }
    | CertsError::Expired { path, .. }
    | CertsError::AuthorityExpired { path, .. }
    | CertsError::KeyMismatch { certificate: path, .. }
    | CertsError::OtherAuthority { certificate: path, .. }) = error
    else {
        return None;
    };
    path.parent().filter(|dir| is_issued_by_cluster(dir))
}
