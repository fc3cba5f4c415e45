//! Read-only inspection of certificates on disk: reports the fields of one certificate, or validates a whole directory.
//! Private keys are checked only for their file mode and for matching the certificate.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use rustls_pki_types::CertificateDer;
use serde::Serialize;
use webpki::KeyUsage;
use x509_parser::prelude::{FromDer, X509Certificate};

use crate::anchors::Anchors;
use crate::api_certificate::ApiCertificate;
use crate::api_subject::ApiSubject;
use crate::certificates::{dates, fingerprint};
use crate::identity::{Paths, find_key_pair};
use crate::pem::{certificates, keys};
use crate::renewal::{api_subject_in, identities};
use crate::{Authority, CertsError, ClusterId, Date, Identity, Principal, Role, Who, files, warns_from};

/// The type of a certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    /// A CA certificate.
    Authority,
    /// An agent certificate.
    Agent,
    /// A client certificate.
    Client,
    /// A certificate that does not identify a Quorate agent or client.
    Unknown,
}

/// The fields of a certificate, as returned by [`inspect`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Inspection {
    /// The certificate file.
    pub path: PathBuf,
    /// The type of the certificate.
    pub kind: Kind,
    /// The owner's URI, or the common name of a CA.
    pub subject: String,
    /// The cluster that the certificate belongs to.
    pub cluster: Option<ClusterId>,
    /// The role, for a client certificate.
    pub role: Option<Role>,
    /// The name of the agent or client; `TEAM/NAME` for a team's member.
    pub name: Option<String>,
    /// The serial number in hexadecimal.
    pub serial: String,
    /// The first second at which the certificate is valid.
    pub not_before: Date,
    /// The last second at which the certificate is valid.
    pub not_after: Date,
    /// The SHA-256 hash of the certificate, in hexadecimal.
    pub fingerprint: String,
    /// The issuer's common name.
    pub issuer: String,
}

/// Returns the DER-encoded certificate that [`inspect`] describes for `path`.
pub fn read_certificate(path: &Path) -> Result<Vec<u8>, CertsError> {
    find_certificate(path).map(|(_, der)| der.to_vec())
}

/// Returns the file and the certificate that `path` refers to.
fn find_certificate(path: &Path) -> Result<(PathBuf, CertificateDer<'static>), CertsError> {
    let file = if path.is_dir() {
        let paths = Paths::of(path);
        if paths.cert.exists() { paths.cert } else { paths.ca }
    } else {
        path.to_owned()
    };
    let bytes = files::read(
        &file,
        "the certificate to inspect",
        "specify a certificate file, or a directory that contains one",
    )?;
    let mut all = certificates(&file, &bytes)?;
    let keys = std::fs::read(path.join("key.pem")).ok().and_then(|pem| keys(path, &pem).ok()).unwrap_or_default();
    let (at, _) = find_key_pair(&all, &keys, Date::now()).unwrap_or_default();
    Ok((file, all.swap_remove(at)))
}

/// Returns the fields of the first certificate in the file `path`. For a directory, uses the certificate in `cert.pem`
/// that matches `key.pem`, or the first in `ca.pem` if there is no `cert.pem`.
pub fn inspect(path: &Path) -> Result<Inspection, CertsError> {
    let (file, der) = find_certificate(path)?;
    let malformed =
        || CertsError::Malformed { path: file.clone(), why: "it is not a well-formed certificate".to_owned() };
    let (_, parsed) = X509Certificate::from_der(&der).map_err(|_| malformed())?;
    let (not_before, not_after) = dates(&parsed);
    let common_name = |name: &x509_parser::x509::X509Name<'_>| {
        let text = name.iter_common_name().next().and_then(|cn| cn.as_str().ok()).unwrap_or("?");
        printable(text)
    };
    let principal = Principal::from_x509(&parsed).ok();
    let subject = principal.as_ref().map(Principal::subject);
    let (kind, role) = match subject.map(|subject| &subject.who) {
        Some(Who::Agent { .. }) => (Kind::Agent, None),
        Some(Who::Client { role, .. }) => (Kind::Client, Some(*role)),
        None if parsed.is_ca() => (Kind::Authority, None),
        None => (Kind::Unknown, None),
    };
    let own_name = common_name(parsed.subject());
    let cluster = match (subject, kind) {
        (Some(subject), _) => Some(subject.cluster),
        (None, Kind::Authority) => {
            own_name.rsplit(' ').next().filter(|_| !own_name.contains(" dev ")).and_then(|id| id.parse().ok())
        }
        (None, _) => None,
    };
    Ok(Inspection {
        kind,
        subject: principal.as_ref().map_or(own_name, Principal::uri),
        cluster,
        role,
        name: principal.as_ref().map(Principal::name),
        serial: hex::encode(parsed.raw_serial()),
        not_before,
        not_after,
        fingerprint: hex::encode(fingerprint(&der)),
        issuer: common_name(parsed.issuer()),
        path: file,
    })
}

/// The severity of a [`Finding`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// No problem was found.
    Good,
    /// The certificate is usable but expires soon.
    Warning,
    /// The certificate cannot be used.
    Error,
}

/// The result of one check by [`verify`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Finding {
    /// The file or directory that was checked.
    pub path: PathBuf,
    /// The severity of the result.
    pub severity: Severity,
    /// A description of the result, with the remedy if there is a problem.
    pub text: String,
}

/// Validates a directory that contains an identity (`cert.pem`), a CA (`ca.key`) with identities in subdirectories, or
/// both.
pub fn verify(dir: &Path) -> Vec<Finding> {
    let mut findings = Vec::new();
    if dir.join("ca.key").exists() {
        verify_authority(dir, &mut findings);
    }
    if dir.join("cert.pem").exists() {
        verify_identity(dir, None, &mut findings);
    }
    let authority = std::fs::read(dir.join("ca.pem")).ok();
    for identity in identities(dir) {
        verify_identity(&identity, authority.as_deref(), &mut findings);
    }
    if findings.is_empty() {
        let text = match std::fs::read_dir(dir.join(".")) {
            Err(error) if !matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
                crate::files::io_error(dir, "read", error).to_string()
            }
            _ => "there are no certificates in this directory (neither ca.key nor cert.pem); give the directory that `quorate certs` made"
                .to_owned(),
        };
        findings.push(Finding { path: dir.to_owned(), severity: Severity::Error, text });
    }
    findings
}

fn verify_authority(dir: &Path, findings: &mut Vec<Finding>) {
    let path = dir.join("ca.pem");
    let (severity, text) = match Authority::load(dir).and_then(|authority| Ok((authority, inspect(&path)?))) {
        Ok((authority, inspection)) => {
            let (now, validity) = (Date::now(), authority.validity());
            let (name, end) = (inspection.subject, validity.not_after);
            let next = format!("renew it with `quorate certs renew --authority --out {}`", dir.display());
            if now > end {
                (Severity::Error, format!("the authority expired at {end}; {next}"))
            } else if now >= warns_from(validity.not_before, end) {
                (Severity::Warning, format!("{name} until {end} ({} days left); {next}", now.days_until(end)))
            } else {
                (Severity::Good, format!("{name} until {end}"))
            }
        }
        Err(error) => (Severity::Error, error.to_string()),
    };
    findings.push(Finding { path, severity, text });
}

fn verify_identity(dir: &Path, authority: Option<&[u8]>, findings: &mut Vec<Finding>) {
    let path = dir.join("cert.pem");
    if let Some(subject) = api_subject_in(dir) {
        let (severity, text) =
            verify_api(dir, &subject, authority).unwrap_or_else(|why| (Severity::Error, why.to_string()));
        return findings.push(Finding { path, severity, text });
    }
    let (severity, text) = match Identity::load(dir) {
        Err(error) => (Severity::Error, error.to_string()),
        Ok(identity) => {
            let trusted = authority.map_or(Ok(()), |pem| {
                let anchors = Anchors::read(&path, pem).map_err(|e| e.to_string())?;
                let (leaf, intermediates) = (&identity.chain()[0], &identity.chain()[1..]);
                anchors.verify(leaf, intermediates, Date::now(), KeyUsage::client_auth()).map_err(|e| e.to_string())
            });
            let subject = identity.principal();
            if let Err(why) = trusted {
                (
                    Severity::Error,
                    format!(
                        "{subject} was not issued by the authority in the parent directory ({why}); issue it again"
                    ),
                )
            } else if let Some(ending) = identity.ends_soon(Date::now()) {
                (Severity::Warning, format!("{ending}; {}", ending.next()))
            } else if let Some(objection) = identity.tls_objection() {
                (Severity::Warning, format!("{objection}, and so does a new agent; use an authority for TLS"))
            } else {
                (Severity::Good, format!("{subject} of cluster {} until {}", identity.cluster(), identity.not_after()))
            }
        }
    };
    findings.push(Finding { path, severity, text });
}

fn verify_api(dir: &Path, subject: &ApiSubject, authority: Option<&[u8]>) -> Result<(Severity, String), CertsError> {
    let (certificate, now) = (ApiCertificate::load(dir)?, Date::now());
    let (begin, end) = (certificate.validity().not_before, certificate.validity().not_after);
    let authorities = authority.map(|pem| certificates(Path::new("ca.pem"), pem)).transpose()?;
    let next = format!("renew it with `quorate certs renew {} --out PKI`", subject.name);
    Ok(if authorities.is_some_and(|all| !all.iter().any(|it| certificate.is_signed_by(it))) {
        (Severity::Error, format!("{subject} was not issued by the authority in the parent directory; issue it again"))
    } else if now > end {
        (Severity::Error, format!("{subject} expired at {end}; {next}"))
    } else if now >= warns_from(begin, end) {
        (Severity::Warning, format!("{subject} until {end} ({} days left); {next}", now.days_until(end)))
    } else {
        (Severity::Good, format!("{subject} until {end}"))
    })
}

/// Escapes and truncates a name from a certificate, which could contain terminal control sequences.
fn printable(text: &str) -> String {
    text.chars().take(200).flat_map(char::escape_debug).collect()
}
