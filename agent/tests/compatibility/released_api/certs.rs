//! The released API of `quorate_certs`, also exported as `quorate::certs`.

use quorate::certs::*;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::CertificateDer;
use rustls::{CertificateError, RootCertStore};
use std::path::{Path, PathBuf};
use std::sync::Arc;

held! {
    struct Validity { not_before, not_after }
    enum Scope { Cluster(a), Dev }
    struct Issued { cert_pem, key_pem, ca_pem }
    enum Kind { Authority, Agent, Client, Unknown }
    struct Inspection { path, kind, subject, cluster, role, name, serial, not_before, not_after, fingerprint, issuer }
    enum Severity { Good, Warning, Error }
    struct Finding { path, severity, text }
    enum NameError { Empty, TooLong { bytes }, Character(a), Hyphen, ClusterId, Role }
    enum Role { Read, Append, Admin }
    struct Subject { cluster, who }
    enum Who { Agent { name }, Client { role, name } }
    enum SubjectError { Certificate, UriCount(a), Uri, Name(a), AgentDns, ClientDns, OtherNames }
}

functions! {
    Validity::days: fn(i64) -> Validity;
    Authority::create: fn(ClusterId) -> Result<Authority, CertsError>;
    Authority::create_dev: fn() -> Result<Authority, CertsError>;
    Authority::create_for: fn(Scope, Validity) -> Result<Authority, CertsError>;
    Authority::load: fn(&Path) -> Result<Authority, CertsError>;
    Authority::save: fn(&Authority, &Path) -> Result<(), CertsError>;
    Authority::scope: fn(&Authority) -> Scope;
    Authority::ca_pem: fn(&Authority) -> &str;
    Authority::issue: fn(&Authority, &Subject, Validity) -> Result<Issued, CertsError>;
    Authority::issue_to: fn(&Authority, &Subject, Validity, &Path) -> Result<PathBuf, CertsError>;
    Issued::save: fn(&Issued, &Path) -> Result<(), CertsError>;
    not_after: fn(&CertificateDer<'_>) -> Option<Date>;
    Date::now: fn() -> Date;
    Date::from_unix: fn(i64) -> Date;
    Date::unix: fn(Date) -> i64;
    Date::plus_days: fn(Date, i64) -> Date;
    Date::plus_seconds: fn(Date, i64) -> Date;
    Date::days_until: fn(Date, Date) -> i64;
    Fault::code: fn(Fault) -> &'static str;
    Identity::load: fn(&Path) -> Result<Identity, CertsError>;
    Identity::from_issued: fn(&Issued) -> Result<Identity, CertsError>;
    Identity::subject: fn(&Identity) -> &Subject;
    Identity::cluster: fn(&Identity) -> ClusterId;
    Identity::not_before: fn(&Identity) -> Date;
    Identity::not_after: fn(&Identity) -> Date;
    Identity::fingerprint: fn(&Identity) -> [u8; 32];
    Identity::chain: fn(&Identity) -> &[CertificateDer<'static>];
    Identity::roots: fn(&Identity) -> Arc<RootCertStore>;
    inspect: fn(&Path) -> Result<Inspection, CertsError>;
    verify: fn(&Path) -> Vec<Finding>;
    ClusterId::random: fn() -> Result<ClusterId, CertsError>;
    ClusterId::from_bytes: fn([u8; 16]) -> ClusterId;
    ClusterId::to_bytes: fn(ClusterId) -> [u8; 16];
    ClusterId::zone: fn(ClusterId) -> String;
    ClusterId::agent_dns: fn(ClusterId) -> String;
    AgentName::new: fn(&str) -> Result<AgentName, NameError>;
    AgentName::as_str: fn(&AgentName) -> &str;
    valid_name: fn(&str) -> Result<(), NameError>;
    Role::as_str: fn(Role) -> &'static str;
    Refusal::from_verification: fn(&CertificateError) -> Refusal;
    Refusal::from_rustls: fn(&rustls::Error) -> Refusal;
    Refusal::from_alert: fn(u8) -> Refusal;
    Refusal::of_ours: fn(u8, Date, Date) -> Refusal;
    Refusal::code: fn(&Refusal) -> &'static str;
    Subject::agent: fn(ClusterId, AgentName) -> Subject;
    Subject::client: fn(ClusterId, Role, AgentName) -> Subject;
    Subject::name: fn(&Subject) -> &AgentName;
    Subject::is_agent: fn(&Subject) -> bool;
    Subject::role: fn(&Subject) -> Role;
    Subject::uri: fn(&Subject) -> String;
    Subject::dns: fn(&Subject) -> Option<String>;
    Subject::from_uri: fn(&str) -> Result<Subject, SubjectError>;
    Subject::from_der: fn(&CertificateDer<'_>) -> Result<Subject, SubjectError>;
    provider: fn() -> Arc<CryptoProvider>;
    Verdict::new: fn() -> Verdict;
    Verdict::refusal: fn(&Verdict) -> Option<Refusal>;
    Tls::new: fn(&Identity) -> Result<Tls, CertsError>;
    Tls::server: fn(&Tls, &[&[u8]], &Verdict) -> Result<rustls::ServerConfig, CertsError>;
    Tls::client: fn(&Tls, &[u8], &Verdict) -> Result<rustls::ClientConfig, CertsError>;
    Tls::server_name: fn(&Tls) -> String;
    server_config: fn(&Identity, &[&[u8]]) -> Result<rustls::ServerConfig, CertsError>;
    client_config: fn(&Identity, &[u8]) -> Result<rustls::ClientConfig, CertsError>;
}

constants! {
    i64: VALIDITY_LEAF_DAYS, VALIDITY_CA_DAYS;
    usize: NAME_BYTES_MAX;
    [Role; 3]: Role::ALL;
}
