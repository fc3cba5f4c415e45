//! The names in a certificate for the HTTP API, and the issuing of such certificates.
//!
//! The certificate has no URI and is valid for servers only, so it can never identify an agent or a client.

use std::fmt;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use rcgen::{CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, KeyUsagePurpose, SanType};
use rustls_pki_types::DnsName;
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::{FromDer, X509Certificate};

use crate::authority::{base_params, ia5};
use crate::{AgentName, Authority, CertsError, Issued, Validity};

/// OpenSSL accepts the common name as a host name if a certificate has no DNS name. The spaces prevent that.
const COMMON_NAME: &str = "Quorate HTTP API";
/// The start of the DNS name in a certificate that has only IP addresses. Without a DNS name, GnuTLS compares the common
/// name with the authority's name constraint.
const PLACEHOLDER: &str = "no-host-name.api.";

/// An address under which clients reach the HTTP API.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ApiHost {
    /// An IP address.
    Ip(IpAddr),
    /// A host name.
    Name(String),
}

impl fmt::Display for ApiHost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ip(ip) => ip.fmt(f),
            Self::Name(name) => name.fmt(f),
        }
    }
}

/// The owner and the addresses of a certificate for the HTTP API.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ApiSubject {
    /// A label for operators, such as the name of the agent.
    pub name: AgentName,
    /// The addresses for which the certificate is valid.
    pub hosts: Vec<ApiHost>,
}

impl ApiSubject {
    /// Returns the subject of a DER-encoded certificate, if Quorate has issued it for the HTTP API.
    pub fn from_der(certificate: &[u8]) -> Option<Self> {
        let (_, parsed) = X509Certificate::from_der(certificate).ok()?;
        parsed.subject().iter_common_name().next()?.as_str().ok().filter(|name| *name == COMMON_NAME)?;
        let name = AgentName::new(parsed.subject().iter_organizational_unit().next()?.as_str().ok()?).ok()?;
        let host = |name: &GeneralName<'_>| match *name {
            GeneralName::DNSName(name) => Some(ApiHost::Name(name.to_owned())),
            GeneralName::IPAddress(bytes) => {
                let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
                v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok().map(ApiHost::Ip)
            }
            _ => None,
        };
        let is_placeholder = |name: &str| name.starts_with(PLACEHOLDER) && name.ends_with(".quorate.internal");
        let hosts = parsed.subject_alternative_name().ok()??.value.general_names.iter();
        let hosts = hosts.filter(|name| !matches!(name, GeneralName::DNSName(name) if is_placeholder(name))).map(host);
        Some(Self { name, hosts: hosts.collect::<Option<_>>()? })
    }

    /// Returns the parameters of the certificate. If the authority `is_constrained`, host names must be in `zone`.
    pub(crate) fn params(
        &self,
        zone: &str,
        is_constrained: bool,
        validity: Validity,
    ) -> Result<CertificateParams, CertsError> {
        let mut params = base_params(COMMON_NAME, validity)?;
        params.distinguished_name.push(DnType::OrganizationalUnitName, self.name.as_str());
        for host in &self.hosts {
            params.subject_alt_names.push(match host {
                ApiHost::Ip(ip) => SanType::IpAddress(ip.to_canonical()),
                ApiHost::Name(name) => {
                    let lowercase = name.to_ascii_lowercase();
                    let is_in_zone = lowercase.strip_suffix(zone).is_some_and(|label| label.ends_with('.'));
                    let domain = lowercase.strip_prefix("*.").filter(|_| !is_in_zone).unwrap_or(&lowercase);
                    if is_constrained && !is_in_zone || DnsName::try_from(domain).is_err() {
                        return Err(CertsError::HostName { name: name.clone(), zone: zone.to_owned() });
                    }
                    SanType::DnsName(ia5(&lowercase)?)
                }
            });
        }
        if self.hosts.iter().all(|host| matches!(host, ApiHost::Ip(_))) {
            params.subject_alt_names.push(SanType::DnsName(ia5(&format!("{PLACEHOLDER}{zone}"))?));
        }
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        params.use_authority_key_identifier_extension = true;
        Ok(params)
    }
}

impl fmt::Display for ApiSubject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let hosts: Vec<_> = self.hosts.iter().map(ApiHost::to_string).collect();
        write!(f, "the HTTP API {} at {}", self.name, hosts.join(", ").escape_debug())
    }
}

impl Authority {
    /// Issues a certificate for the HTTP API, and writes `ca.pem`, `cert.pem` and `key.pem` to the new directory
    /// `out/<name>`. Returns that directory.
    pub fn issue_api_to(&self, subject: &ApiSubject, validity: Validity, out: &Path) -> Result<PathBuf, CertsError> {
        let dir = out.join(subject.name.as_str());
        self.issue_api(subject, validity)?.save(&dir)?;
        Ok(dir)
    }

    pub(crate) fn issue_api(&self, subject: &ApiSubject, validity: Validity) -> Result<Issued, CertsError> {
        self.sign(&subject.params(&self.scope().zone(), true, validity)?)
    }
}
