//! Certificates for the agents and clients of a Quorate cluster: the cluster's certificate authority (CA), identities
//! on disk, and the rustls configurations for both sides of a connection.
//!
//! ```
//! use quorate_certs::{AgentName, Authority, ClusterId, Date, Identity, Role, Subject, Validity};
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let pki = tempfile::tempdir()?;
//! # let pki = pki.path();
//! // `quorate certs init --out PKI`: once for each cluster.
//! let cluster = ClusterId::random()?;
//! let authority = Authority::create(cluster)?;
//! authority.save(pki)?;
//!
//! // `quorate certs issue client app --role append --out PKI`: a client needs only the files in PKI/app.
//! let app = Subject::client(cluster, Role::Append, AgentName::new("app")?);
//! let dir = authority.issue_to(&app, Validity::default(), pki)?;
//! let identity = Identity::load(&dir)?;
//! assert_eq!(identity.subject(), &app);
//!
//! // `quorate certs renew app --out PKI`, when the certificate is about to expire.
//! if let Some(warning) = identity.ends_soon(Date::now()) {
//!     println!("{warning}; {}", warning.next());
//!     authority.renew("app", Validity::default(), pki)?;
//! }
//! # Ok(()) }
//! ```
//!
//! [`Identity::load`] accepts hand-assembled files: several CAs in one `ca.pem`, an old certificate next to the renewed
//! one, text around the PEM blocks. If a file is unusable, the [`CertsError`] names the file, the reason and the
//! remedy. [`Tls`] builds the handshake configurations: TLS 1.3, mutual authentication, no session resumption.
//!
//! A certificate names its owner in exactly one URI (see [`Subject`] and [`Principal`]). The cluster id in that URI is
//! the trust boundary. Every rejection is a [`Refusal`], so that both ends of a failed handshake can log the same
//! reason.
//!
//! A cluster can also run an [`OwnAuthority`]. A new agent or client then proves a [`JoinToken`] as a [`Joiner`], and
//! stores its certificate in an [`IdentityDir`]. Handshakes consult a [`Policy`] for revocations and authorities.
//!
//! The HTTP API is served with an [`ApiCertificate`], which identifies no agent or client.
//!
//! The crate opens no sockets and does not authorize requests.
#![warn(missing_docs)]
#![cfg_attr(test, allow(clippy::unwrap_used))]

mod anchors;
mod api_certificate;
mod api_subject;
mod authority;
mod certificates;
mod cluster_token;
mod date;
mod dialling;
mod entropy;
mod error;
mod expiry;
mod fault;
mod files;
mod identity;
mod identity_dir;
mod inspect;
mod joining;
mod key;
mod name;
mod nameless;
mod own_authority;
mod peer;
mod pem;
mod policy;
mod portability;
mod principal;
mod proof;
mod provider;
mod provisional;
mod refusal;
mod renewal;
mod subject;
mod tls;
mod token;
mod trust;
mod verdict;
mod verifier;

pub use api_certificate::ApiCertificate;
pub use api_subject::{ApiHost, ApiSubject};
pub use authority::{Authority, Issued, Scope, VALIDITY_CA_DAYS, VALIDITY_LEAF_DAYS, Validity};
pub use certificates::{chain_not_after, has_name_constraint, not_after};
pub use cluster_token::ClusterToken;
pub use date::Date;
pub use error::CertsError;
pub use expiry::{ExpiryWarning, warns_from};
pub use fault::Fault;
pub use identity::Identity;
pub use identity_dir::IdentityDir;
pub use inspect::{Finding, Inspection, Kind, Severity, inspect, read_certificate, verify};
pub use joining::{JOIN_ALPN, Joiner};
pub use key::{KeyHash, PrivateKey, PublicKey};
pub use name::{AgentName, ClusterId, NAME_BYTES_MAX, NameError, Role, valid_name};
pub use own_authority::OwnAuthority;
pub use peer::Peer;
pub use pem::{text_of as pem_text, write as certificates_to_pem};
pub use policy::{KeyStatus, Policy};
pub use principal::{Principal, PrincipalError};
pub use provider::provider;
#[doc(hidden)]
pub use provisional::ProvisionalAuthority;
pub use refusal::Refusal;
#[doc(hidden)]
pub use renewal::owners_in;
pub use subject::{Subject, SubjectError, Who};
pub use tls::{Tls, client_config, server_config};
pub use token::{ApiToken, JoinToken, TokenError};
pub use verdict::Verdict;
