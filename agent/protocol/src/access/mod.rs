//! Access control: credentials, their revocation, and the grants of teams.

mod credential;
mod dns_names;
mod grant;
mod request;
mod teams;

pub use credential::check_team;
pub use credential::{CredentialId, CredentialInfo, CredentialKind, CredentialState, Owner, OwnerRole};
pub use dns_names::{DnsNameChange, NAMES_MAX as DNS_NAMES_MAX, dns_name};
pub use grant::{Grant, Resource, Right, SERVICE_GRANTS};
#[doc(hidden)]
pub use request::AccessCall;
pub use request::JoinTerms;
pub use request::{AccessRequest, AccessResponse, NewClusterToken, NewToken};
pub use request::{ApiCertificateRequest, ListPage, RowKey};
pub use request::{AuthorityInfo, RevokeTarget, Revoked};
pub use teams::{share_of, team_of};

/// The number of trusted authorities: the open one and the four before it, to which its links lead.
pub const AUTHORITIES_MAX: usize = 5;
/// The maximum number of credentials and grants. Keys that have been renewed and expired credentials do not count.
pub const ROWS_MAX: usize = 16_384;
/// The maximum number of revoked credentials and banned names. Revocations of expired credentials do not count.
pub const REVOCATIONS_MAX: usize = 16_384;
/// The percentage of each shared table that one team can fill, unless an admin has changed it.
pub const TEAM_SHARE_PERCENT_DEFAULT: u8 = 25;

/// Returns the newest generation whose `ca.pem` cannot verify the certificates of `generation`, if there is one.
/// `is_linked` is whether the previous generation has signed that one.
pub fn outdated_generation(generation: u32, is_linked: bool) -> Option<u32> {
    let working = if is_linked { AUTHORITIES_MAX as u32 } else { 1 };
    generation.checked_sub(working).filter(|outdated| *outdated > 0)
}
