//! The owner of a certificate, encoded as exactly one URI. This module does no authorization and verifies no
//! signatures.

use std::fmt;

use rustls_pki_types::CertificateDer;
use serde::{Deserialize, Serialize};
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::{FromDer, X509Certificate};

use crate::{AgentName, ClusterId, NameError, Role};

/// Maximum length of a subject URI, in bytes (the SPIFFE limit).
pub(crate) const URI_BYTES_MAX: usize = 2048;

/// The owner of a certificate: `spiffe://<cluster-id>.quorate.internal/agent/<name>` or
/// `spiffe://<cluster-id>.quorate.internal/client/<read|append|admin>/<name>`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Subject {
    /// The cluster that the owner belongs to.
    pub cluster: ClusterId,
    /// The agent or client within that cluster.
    pub who: Who,
}

/// The kind and name of a certificate's owner: an agent or a client.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Who {
    /// A member of the cluster. It may accept and open connections for every protocol.
    Agent {
        /// The agent's name.
        name: AgentName,
    },
    /// A program or person outside the cluster. It may only open connections, and only to send requests.
    Client {
        /// The client's permission level.
        role: Role,
        /// The client's name.
        name: AgentName,
    },
}

impl Subject {
    /// Creates the subject for the agent `name` of `cluster`.
    pub fn agent(cluster: ClusterId, name: AgentName) -> Self {
        Self { cluster, who: Who::Agent { name } }
    }

    /// Creates the subject for the client `name` of `cluster`, with the permissions of `role`.
    pub fn client(cluster: ClusterId, role: Role, name: AgentName) -> Self {
        Self { cluster, who: Who::Client { role, name } }
    }

    /// Returns the name of the agent or client.
    pub fn name(&self) -> &AgentName {
        match &self.who {
            Who::Agent { name } | Who::Client { name, .. } => name,
        }
    }

    /// Whether the subject is an agent rather than a client.
    pub fn is_agent(&self) -> bool {
        matches!(self.who, Who::Agent { .. })
    }

    /// Returns the subject's permission level for requests. Agents have the admin role.
    pub fn role(&self) -> Role {
        match &self.who {
            Who::Agent { .. } => Role::Admin,
            Who::Client { role, .. } => *role,
        }
    }

    /// Returns the URI that identifies this subject in a certificate.
    pub fn uri(&self) -> String {
        let zone = self.cluster.zone();
        match &self.who {
            Who::Agent { name } => format!("spiffe://{zone}/agent/{name}"),
            Who::Client { role, name } => format!("spiffe://{zone}/client/{role}/{name}"),
        }
    }

    /// Returns the DNS name for the certificate. Agents need one to accept connections. Clients have none.
    pub fn dns(&self) -> Option<String> {
        self.is_agent().then(|| self.cluster.agent_dns())
    }

    /// Parses the output of [`uri`](Self::uri). Any other form is rejected.
    pub fn from_uri(uri: &str) -> Result<Self, SubjectError> {
        if uri.len() > URI_BYTES_MAX {
            return Err(SubjectError::Uri);
        }
        let rest = uri.strip_prefix("spiffe://").ok_or(SubjectError::Uri)?;
        let (host, path) = rest.split_once('/').ok_or(SubjectError::Uri)?;
        let cluster = host.strip_suffix(".quorate.internal").ok_or(SubjectError::Uri)?;
        let cluster = cluster.parse().map_err(SubjectError::Name)?;
        let mut parts = path.split('/');
        let who = match (parts.next(), parts.next(), parts.next(), parts.next()) {
            (Some("agent"), Some(name), None, None) => Who::Agent { name: AgentName::new(name)? },
            (Some("client"), Some(role), Some(name), None) => {
                Who::Client { role: role.parse()?, name: AgentName::new(name)? }
            }
            _ => return Err(SubjectError::Uri),
        };
        Ok(Self { cluster, who })
    }

    /// Extracts the subject from a certificate. This authenticates nothing: TLS must already have verified the chain.
    ///
    /// The certificate of a team's member is rejected; [`Principal`](crate::Principal) accepts it.
    pub fn from_der(certificate: &CertificateDer<'_>) -> Result<Self, SubjectError> {
        let (rest, parsed) = X509Certificate::from_der(certificate).map_err(|_| SubjectError::Certificate)?;
        if !rest.is_empty() {
            return Err(SubjectError::Certificate);
        }
        let (uri, dns) = names_in(&parsed)?;
        let subject = Self::from_uri(uri)?;
        subject.check_dns(&dns)?;
        Ok(subject)
    }

    /// Checks that `dns` are exactly the DNS names that a certificate of this subject must have.
    pub(crate) fn check_dns(&self, dns: &[&str]) -> Result<(), SubjectError> {
        match (self.dns(), dns) {
            (Some(expected), [only]) if expected == *only => Ok(()),
            (None, []) => Ok(()),
            (Some(_), _) => Err(SubjectError::AgentDns),
            (None, _) => Err(SubjectError::ClientDns),
        }
    }
}

/// Returns the only URI name of a certificate, and its DNS names.
pub(crate) fn names_in<'a>(parsed: &'a X509Certificate<'_>) -> Result<(&'a str, Vec<&'a str>), SubjectError> {
    let names = parsed.subject_alternative_name().map_err(|_| SubjectError::Certificate)?;
    let names = names.map(|extension| extension.value.general_names.as_slice()).unwrap_or_default();
    let (mut uris, mut dns) = (Vec::new(), Vec::new());
    for name in names {
        match name {
            GeneralName::URI(text) => uris.push(*text),
            GeneralName::DNSName(text) => dns.push(*text),
            // Reject names that are neither a URI nor a DNS name, because other software might trust them.
            _ => return Err(SubjectError::OtherNames),
        }
    }
    match uris[..] {
        [uri] => Ok((uri, dns)),
        _ => Err(SubjectError::UriCount(uris.len())),
    }
}

impl fmt::Display for Subject {
    /// Formats as `agent a1` or `client ci (append)`. Callers print the cluster separately where needed.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.who {
            Who::Agent { name } => write!(f, "agent {name}"),
            Who::Client { role, name } => write!(f, "client {name} ({role})"),
        }
    }
}

impl fmt::Debug for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.uri())
    }
}

impl fmt::Debug for Who {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Agent { name } => write!(f, "agent {name}"),
            Self::Client { role, name } => write!(f, "client {name} ({role})"),
        }
    }
}

/// The reason why a certificate does not identify a Quorate agent or client. The message never quotes the certificate.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SubjectError {
    /// The bytes are not a well-formed certificate.
    #[error("it is not a well-formed X.509 certificate")]
    Certificate,
    /// The certificate does not have exactly one URI name.
    #[error("it contains {0} URI names instead of one")]
    UriCount(usize),
    /// The URI is not in Quorate's format.
    #[error("its URI name was not made by this program")]
    Uri,
    /// The cluster id, role or name in the URI is invalid.
    #[error("its URI name is not valid: {0}")]
    Name(#[from] NameError),
    /// An agent's certificate must have exactly one DNS name, `agent.<cluster-id>.quorate.internal`, and this one does
    /// not.
    #[error("an agent's certificate needs exactly the DNS name agent.<cluster-id>.quorate.internal")]
    AgentDns,
    /// A client certificate has a DNS name, which could let it accept connections as an agent.
    #[error("a client's certificate must not contain a DNS name")]
    ClientDns,
    /// A subject alternative name is neither a URI nor a DNS name, or cannot be parsed.
    #[error("it contains a URI or DNS name that cannot be read")]
    OtherNames,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cluster() -> ClusterId {
        ClusterId::from_bytes([7; 16])
    }

    #[test]
    fn subject_round_trips_through_uri() {
        let name = AgentName::new("a1").unwrap();
        let mut all = vec![Subject::agent(cluster(), name.clone())];
        all.extend(Role::ALL.map(|role| Subject::client(cluster(), role, name.clone())));
        for subject in all {
            assert_eq!(Subject::from_uri(&subject.uri()), Ok(subject));
        }
    }

    #[test]
    fn non_canonical_subject_uris_are_rejected() {
        let zone = cluster().zone();
        for bad in [
            String::new(),
            "spiffe://".into(),
            format!("spiffe://{zone}"),
            format!("spiffe://{zone}/agent/"),
            format!("spiffe://{zone}/agent/a/b"),
            format!("spiffe://{zone}/agent/../a"),
            format!("spiffe://{zone}/client/a"),
            format!("spiffe://{zone}/client/owner/a"),
            format!("spiffe://{zone}/client/admin/a/"),
            format!("SPIFFE://{zone}/agent/a"),
            format!("https://{zone}/agent/a"),
            format!("spiffe://{zone}:1/agent/a"),
            format!("spiffe://{}/agent/a", zone.to_uppercase()),
            format!("spiffe://{zone}/agent/{}", "a".repeat(URI_BYTES_MAX)),
        ] {
            assert!(Subject::from_uri(&bad).is_err(), "{bad}");
        }
    }

    /// Returns the fuzzing duration: `QUORATE_FUZZ_SECONDS`, or one second by default.
    fn fuzz_time() -> std::time::Duration {
        let seconds = std::env::var("QUORATE_FUZZ_SECONDS").ok().and_then(|text| text.parse().ok());
        std::time::Duration::from_secs(seconds.unwrap_or(1))
    }

    #[test]
    fn subject_parsers_never_panic_on_arbitrary_bytes() {
        bolero::check!().with_test_time(fuzz_time()).for_each(|bytes: &[u8]| {
            let _ = Subject::from_uri(&String::from_utf8_lossy(bytes));
            let _ = Subject::from_der(&CertificateDer::from(bytes));
        });
    }
}
