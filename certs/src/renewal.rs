//! Renewal of issued certificates and of the CA itself. A directory always holds a complete identity: the old one stays
//! until the new one replaces it.

use std::fs;
use std::path::{Path, PathBuf};

use rustls_pki_types::CertificateDer;

use crate::api_subject::ApiSubject;
use crate::authority::{CA_CERT, VALIDITY_CA_DAYS};
use crate::files::{self, Privacy};
use crate::identity::{Paths, find_key_pair};
use crate::pem::{BLOCKS_MAX, certificates, keys, malformed, write};
use crate::{Authority, CertsError, Date, Principal, Validity, not_after};

impl Authority {
    /// Issues a new certificate and key for the identity in `out/<name>`, with the same name, role and cluster. Returns
    /// the directory. The name of a team's member is `TEAM/NAME`. A certificate for the HTTP API keeps its addresses.
    ///
    /// The three identity files are replaced atomically. Other files in the directory, and other CAs in its `ca.pem`,
    /// are kept.
    ///
    /// The old certificate may have expired. The key is replaced too, because that costs nothing extra during a
    /// renewal. If the old key leaked unnoticed, it becomes useless once the old certificate expires.
    pub fn renew(&self, name: &str, validity: Validity, out: &Path) -> Result<PathBuf, CertsError> {
        let dir = out.join(name);
        if !Paths::of(&dir).cert.exists() {
            return Err(CertsError::Unknown {
                dir: out.to_owned(),
                name: name.to_owned(),
                there: describe_identities(out),
            });
        }
        let mut issued = match api_subject_in(&dir) {
            Some(subject) => self.issue_api(&subject, validity)?,
            None => self.issue_for(&principal_in(&dir)?, validity)?,
        };
        issued.ca_pem = self.ca_bundle_for(&dir);
        // Resolve symlinks, so that the target is replaced and the link is preserved.
        let real = fs::canonicalize(&dir).map_err(|source| files::io_error(&dir, "read", source))?;
        files::replace_in_dir(&real, &issued.files())?;
        Ok(dir)
    }

    /// Renews the CA in `out` for ten years from now, and returns the renewed CA.
    ///
    /// Its name and key are unchanged, so all issued certificates stay valid. The `ca.pem` of each identity in `out` is
    /// updated too.
    pub fn renew_authority(&self, out: &Path) -> Result<Self, CertsError> {
        let new = self.renewed(Validity::days(VALIDITY_CA_DAYS))?;
        for dir in identities(out) {
            if authorities_in(&dir).iter().any(|der| self.is_own(der)) {
                files::replace(&dir.join(CA_CERT), Privacy::Public, new.ca_bundle_for(&dir).as_bytes())?;
            }
        }
        // Update the CA's own file last, so that an interrupted renewal can be run again.
        files::replace(&out.join(CA_CERT), Privacy::Public, new.ca_pem().as_bytes())?;
        Ok(new)
    }

    /// Builds the `ca.pem` for the identity in `dir`. The file lists this CA and the other unexpired CAs that the
    /// identity already trusts. The other CAs must be kept: during a CA rotation, the identity's `ca.pem` may be the
    /// only file to which the operator has added the new CA.
    fn ca_bundle_for(&self, dir: &Path) -> String {
        let ours = certificates(Path::new(CA_CERT), self.ca_pem().as_bytes()).unwrap_or_default();
        let now = Date::now();
        let mut others = authorities_in(dir);
        others.retain(|der| !self.is_own(der) && !ours.contains(der) && not_after(der).is_some_and(|end| end >= now));
        others.truncate(BLOCKS_MAX.saturating_sub(ours.len()));
        self.ca_pem().to_owned() + &write(&others)
    }
}

/// Returns the CA certificates that the identity in `dir` trusts, or none if they cannot be read.
fn authorities_in(dir: &Path) -> Vec<CertificateDer<'static>> {
    let path = dir.join(CA_CERT);
    fs::read(&path).ok().and_then(|pem| certificates(&path, &pem).ok()).unwrap_or_default()
}

/// Returns the subject of the certificate in `dir`, if it was issued for the HTTP API.
pub(crate) fn api_subject_in(dir: &Path) -> Option<ApiSubject> {
    let path = Paths::of(dir).cert;
    ApiSubject::from_der(certificates(&path, &fs::read(&path).ok()?).ok()?.first()?)
}

/// Returns the owner of the identity in `dir`, even if its certificate has expired.
fn principal_in(dir: &Path) -> Result<Principal, CertsError> {
    let paths = Paths::of(dir);
    let next = "issue it with `quorate certs issue`";
    let all = certificates(&paths.cert, &files::read(&paths.cert, "the certificate to renew", next)?)?;
    // The key is needed only to choose among several certificates. Without it, use the first.
    let keys = fs::read(&paths.key).ok().and_then(|pem| keys(&paths.key, &pem).ok()).unwrap_or_default();
    let (at, _) = find_key_pair(&all, &keys, Date::now()).unwrap_or_default();
    Principal::from_der(&all[at]).map_err(|source| match source {
        crate::SubjectError::Certificate => malformed(&paths.cert, "it is not a well-formed certificate"),
        source => CertsError::Subject { path: paths.cert.clone(), source },
    })
}

/// Returns the owners of the identities in `out`, if `quorate certs issue` has written any there.
#[doc(hidden)]
pub fn owners_in(out: &Path) -> Vec<Principal> {
    identities(out).iter().filter_map(|dir| principal_in(dir).ok()).collect()
}

/// Returns the identity directories in `out` and in the directories of its teams, sorted by name.
pub(crate) fn identities(out: &Path) -> Vec<PathBuf> {
    let is_member = |dir: &PathBuf| principal_in(dir).is_ok_and(|owner| out.join(owner.name()) == *dir);
    let (mut found, others): (Vec<_>, Vec<_>) = visible_entries(out).partition(|path| path.join("cert.pem").exists());
    found.extend(others.iter().flat_map(|team| visible_entries(team)).filter(is_member));
    found.sort();
    found
}

fn visible_entries(dir: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries.filter(|entry| !entry.file_name().as_encoded_bytes().starts_with(b".")).map(|entry| entry.path())
}

/// Lists the identities in `out` for an error message. The message puts the word "there" before this text, so the text
/// has the form `is none`, `is n1` or `are n1, n2`.
fn describe_identities(out: &Path) -> String {
    let names: Vec<_> = identities(out)
        .iter()
        .filter_map(|path| path.strip_prefix(out).ok().map(|name| name.to_string_lossy().into_owned()))
        .collect();
    match names.len() {
        0 => "is none".to_owned(),
        1 => format!("is {}", names[0]),
        _ => format!("are {}", names.join(", ")),
    }
}
