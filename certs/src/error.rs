//! Errors from loading, issuing and saving certificates. Each names the file, the cause and the remedy, and never
//! contains key material.

use std::io;
use std::path::PathBuf;

use crate::{Date, NameError, SubjectError};

/// Returns a hint for the operator about what to check after a file I/O error.
fn io_error_hint(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::PermissionDenied => "check its owner, its group and its mode",
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => "free some space on that disk",
        _ => "check the path and the disk",
    }
}

/// An error with local certificates or keys. Nothing was changed on disk unless the error says otherwise.
#[derive(Debug, thiserror::Error)]
#[error("{}", self.what_and_next().join("; "))]
#[non_exhaustive]
pub enum CertsError {
    /// The operating system's random source failed.
    Entropy,
    /// A name, role or cluster id is invalid.
    Name(#[from] NameError),
    /// The file to be created already exists.
    Exists(PathBuf),
    /// A required file is missing.
    Missing {
        /// The path of the missing file.
        path: PathBuf,
        /// A description of the file's purpose.
        needed: &'static str,
        /// The suggested remedy.
        next: &'static str,
    },
    /// The CA directory contains no identity with this name.
    Unknown {
        /// The CA directory.
        dir: PathBuf,
        /// The requested name.
        name: String,
        /// The names of the identities that do exist. The error message puts the word "there" before this text, so the
        /// text has the form `is none` or `are n1, n2`.
        there: String,
    },
    /// A file operation failed.
    Io {
        /// The path of the file.
        path: PathBuf,
        /// The operation that failed, such as `read`.
        doing: &'static str,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// A private key is accessible to users other than its owner.
    Loose {
        /// The key file.
        path: PathBuf,
        /// The file's permission bits.
        mode: u32,
    },
    /// The permissions of a root-owned private key are too broad. A root-owned key is allowed to be readable by its
    /// group. This key grants the group more than read access, or grants access to other users.
    LooseToOthers {
        /// The key file.
        path: PathBuf,
        /// The file's permission bits.
        mode: u32,
    },
    /// A file does not contain a usable certificate or key.
    Malformed {
        /// The path of the file.
        path: PathBuf,
        /// The reason why the contents are unusable.
        why: String,
    },
    /// The private key does not match the certificate.
    KeyMismatch {
        /// The key file.
        key: PathBuf,
        /// The certificate file.
        certificate: PathBuf,
    },
    /// The certificate was not signed by a CA in the accompanying `ca.pem`.
    OtherAuthority {
        /// The certificate file.
        certificate: PathBuf,
        /// The CA certificate file.
        authority: PathBuf,
        /// The verification error.
        why: String,
    },
    /// The certificate has expired.
    Expired {
        /// The certificate file.
        path: PathBuf,
        /// The certificate's expiry time.
        not_after: Date,
        /// The local time of the check.
        now: Date,
    },
    /// The CA has expired, which invalidates all certificates that it issued.
    AuthorityExpired {
        /// The CA certificate file.
        path: PathBuf,
        /// The CA's expiry time.
        not_after: Date,
        /// The local time of the check.
        now: Date,
    },
    /// The clock has not been set, so a certificate that is signed now would have wrong dates.
    ClockNotSet {
        /// The local time of the check.
        now: Date,
    },
    /// The certificate or its CA is not valid yet.
    NotYetValid {
        /// The certificate file.
        path: PathBuf,
        /// The start of the validity period.
        not_before: Date,
        /// The local time of the check.
        now: Date,
    },
    /// The certificate does not identify a Quorate agent or client.
    Subject {
        /// The certificate file.
        path: PathBuf,
        /// The rule that the certificate's subject violates.
        source: SubjectError,
    },
    /// A CA was asked to issue a certificate for a different cluster.
    OtherCluster {
        /// The CA's cluster.
        ours: crate::ClusterId,
        /// The requested cluster.
        asked: crate::ClusterId,
    },
    /// A team and an agent or client have the same name, and would share this directory.
    TeamDirectory(PathBuf),
    /// The CA's name constraint does not permit a host name.
    HostName {
        /// The requested name.
        name: String,
        /// The DNS zone to which the CA is limited.
        zone: String,
    },
    /// A certificate signing request is invalid.
    SigningRequest {
        /// The reason why the signing request is invalid.
        why: &'static str,
    },
    /// A key and a certificate do not form a cluster's own authority.
    SigningKey {
        /// The reason why the key and the certificate do not form a cluster's own authority.
        why: &'static str,
    },
    /// A cryptographic operation failed.
    Crypto {
        /// The operation that failed, such as `sign a certificate`.
        doing: &'static str,
        /// The error message from the cryptography library.
        why: String,
    },
}

impl CertsError {
    /// Fails if the system clock has not been set.
    pub(crate) fn check_clock() -> Result<(), Self> {
        let now = Date::now();
        if now < Date::EARLIEST { Err(Self::ClockNotSet { now }) } else { Ok(()) }
    }

    /// Returns the error description and the suggested remedy. `Display` prints both.
    #[must_use]
    pub fn what_and_next(&self) -> [String; 2] {
        match self {
            Self::Entropy => ["the operating system's random source failed".into(), "try again".into()],
            Self::Name(name) => [name.to_string(), "choose another one".into()],
            Self::Exists(path) => [
                format!("{} exists already (keys and certificates are never overwritten)", path.display()),
                "choose another directory, or move the old files away".into(),
            ],
            Self::Missing { path, needed, next } => {
                [format!("{} is missing ({needed})", path.display()), (*next).into()]
            }
            Self::Unknown { dir, name, there } => [
                format!("{} contains no certificate of {name} (there {there})", dir.display()),
                "issue one with `quorate certs issue`".into(),
            ],
            Self::Io { path, doing, source } => {
                [format!("cannot {doing} {} ({source})", path.display()), io_error_hint(source).into()]
            }
            Self::Loose { path, mode } => [
                format!("{} can be read by other users (mode {mode:04o})", path.display()),
                format!("run: chmod 600 {}", path.display()),
            ],
            Self::LooseToOthers { path, mode } => [
                format!("{} can be read by users outside its group (mode {mode:04o})", path.display()),
                format!("run: chmod 640 {} (in Kubernetes: defaultMode: 0440)", path.display()),
            ],
            Self::Malformed { path, why } => [
                format!("{} cannot be used ({why})", path.display()),
                "issue it again with `quorate certs issue`".into(),
            ],
            Self::KeyMismatch { key, certificate } => [
                format!("{} is not the key of {}", key.display(), certificate.display()),
                "copy the certificate and the key together".into(),
            ],
            Self::OtherAuthority { certificate, authority, why } => [
                format!("{} was not issued by the authority in {} ({why})", certificate.display(), authority.display()),
                "copy ca.pem and cert.pem together".into(),
            ],
            Self::Expired { path, not_after, now } => [
                format!("{} expired at {not_after} (it is {now} now)", path.display()),
                "renew it with `quorate certs renew NAME --out PKI`".into(),
            ],
            Self::ClockNotSet { now } => [
                format!("the clock of this machine is not set yet (it shows {now}), so nothing is founded or signed"),
                "set the clock if no program does that".into(),
            ],
            Self::AuthorityExpired { path, not_after, now } => [
                format!("{}: the authority expired at {not_after} (it is {now} now)", path.display()),
                "renew it with `quorate certs renew --authority --out PKI`".into(),
            ],
            Self::NotYetValid { path, not_before, now } => [
                format!("{} is not valid before {not_before} (it is {now} now)", path.display()),
                "check the clock of this machine".into(),
            ],
            Self::Subject { path, source } => [
                format!("{} is not a certificate of an agent or a client ({source})", path.display()),
                "issue it again with `quorate certs issue`".into(),
            ],
            Self::OtherCluster { ours, asked } => [
                format!("this authority issues certificates for cluster {ours} only (requested: {asked})"),
                "use the authority of that cluster".into(),
            ],
            Self::TeamDirectory(path) => [
                format!("{} cannot contain both an identity and the members of a team", path.display()),
                "choose another name, or move that directory away".into(),
            ],
            Self::HostName { name, zone } => [
                format!("this authority cannot certify {name:?} (it is limited to host names that end in .{zone})"),
                "use an IP address, or get the certificate from another authority".into(),
            ],
            Self::SigningRequest { why } => [
                format!("the certificate signing request cannot be used ({why})"),
                "make it with `quorate login` or `quorate agent`".into(),
            ],
            Self::SigningKey { why } => {
                [format!("the signing key cannot be used ({why})"), "use the ca.key of a voter of this cluster".into()]
            }
            Self::Crypto { doing, why } => {
                [format!("cannot {doing} ({why})"), "this may be a bug, please report it".into()]
            }
        }
    }

    pub(crate) fn crypto(doing: &'static str, why: impl ToString) -> Self {
        Self::Crypto { doing, why: why.to_string() }
    }
}
