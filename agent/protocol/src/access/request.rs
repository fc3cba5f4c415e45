//! The requests about the access table, and their responses.

use super::credential::{CredentialId, CredentialInfo, Owner, check_owner_name};
use super::dns_names::DnsNameChange;
use super::grant::Grant;
use crate::codec::{self, Malformed};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::net::IpAddr;

/// An encoded request, with the name of its sender. Any client may ask for the authority; all else
/// needs an admin.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessCall {
    /// The sender's name. The agent sets it from the certificate.
    pub caller: String,
    /// An `AccessRequest` as MessagePack with field names, so that later versions can add fields.
    #[serde(with = "serde_bytes")]
    body: Vec<u8>,
}

impl AccessCall {
    /// Encodes `request`, and leaves `caller` empty.
    pub fn new(request: &AccessRequest) -> Self {
        Self { caller: String::new(), body: codec::encode_named(request) }
    }

    /// Decodes the wrapped request.
    pub fn request(&self) -> Result<AccessRequest, Malformed> {
        codec::decode(&self.body, "request about access")
    }

    /// Returns whether the request can be decoded, and does not change the access table.
    pub fn is_query(&self) -> bool {
        self.request().is_ok_and(|request| request.is_query())
    }
}

/// A request to the leader. All are idempotent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[doc(hidden)]
pub enum AccessRequest {
    /// Lists the rows that follow `after`.
    List {
        after: Option<RowKey>,
    },
    /// Returns the cluster's own authority.
    Authority,
    CreateToken(NewToken),
    Revoke(RevokeTarget),
    Grant(Grant),
    RemoveGrant(Grant),
    /// Returns the share of each team, in percent.
    Share,
    SetShare(u8),
    /// Replaces the authority of this generation, unless that has happened already.
    Rotate {
        generation: u32,
    },
    /// Signs a certificate for the sender's HTTP API. Only an agent sends it, and the response is a `Certified`.
    ApiCertificate(ApiCertificateRequest),
    /// Changes the DNS names of API certificates, and returns them. An empty change is a query.
    DnsNames(DnsNameChange),
    AddClusterToken(NewClusterToken),
}

impl AccessRequest {
    /// Returns whether the request does not change the access table. That includes signing an API certificate.
    pub fn is_query(&self) -> bool {
        matches!(self, Self::List { .. } | Self::Authority | Self::Share | Self::ApiCertificate(_))
            || matches!(self, Self::DnsNames(change) if change.is_empty())
    }
}

/// The key and the addresses of a certificate for the HTTP API.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApiCertificateRequest {
    /// The certificate signing request, in DER.
    #[serde(with = "serde_bytes")]
    pub csr: Vec<u8>,
    /// The IP addresses to certify.
    pub ips: Vec<IpAddr>,
}

impl ApiCertificateRequest {
    /// The maximum number of addresses. It keeps the certificate below 2 KiB.
    pub const IPS_MAX: usize = 64;
}

/// The public part of a token. Its secret stays with the client that generated it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewToken {
    /// The token's id, from which its secret cannot be derived.
    pub id: CredentialId,
    /// The name and the role that the token grants. The name is empty in a join token for agents.
    pub owner: Owner,
    /// The token's lifetime in seconds.
    pub ttl_secs: u64,
    /// `None` for an API token.
    pub join: Option<JoinTerms>,
}

/// The public part of a cluster token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewClusterToken {
    /// The hash of its join key.
    pub id: CredentialId,
    /// Whether it enrols only light agents.
    pub is_light: bool,
}

/// What a join token can be exchanged for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinTerms {
    /// How many agents or clients can join with the token. At least 1.
    pub uses: u32,
    /// The lifetime of the certificates. `None` selects that of the cluster's agents.
    pub cert_ttl_secs: Option<u64>,
    /// The generation of the authority that the token pins. The request conflicts if that has been rotated.
    pub generation: u32,
}

/// What to revoke.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RevokeTarget {
    /// All keys and tokens of `NAME` or `TEAM/NAME`, and the unused join tokens that it created. With an outside
    /// authority, all certificates with this name.
    Name(String),
    /// The credential whose id starts with these bytes. A key is revoked with its [renewals](Revoked::covers_renewals).
    Id(#[serde(with = "serde_bytes")] [u8; 8]),
    /// The key of a certificate, whether or not the cluster issued it, with its [renewals](Revoked::covers_renewals).
    Key {
        /// The hash of the key.
        id: CredentialId,
        /// The certificate's owner.
        owner: Owner,
        /// The certificate's last second of validity, in Unix time.
        expires: i64,
    },
}

impl RevokeTarget {
    /// Validates the names.
    ///
    /// # Errors
    /// Returns the rule that is violated.
    pub fn check(&self) -> Result<(), String> {
        match self {
            Self::Name(name) => check_owner_name(name),
            Self::Id(_) => Ok(()),
            Self::Key { owner, .. } => owner.check(),
        }
    }
}

/// Identifies a row of the access table, and orders the rows.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum RowKey {
    /// A grant, which is its own key.
    Grant(Grant),
    /// A token or a key.
    Credential(CredentialId),
    /// The revocation of a token or a key.
    Revocation(CredentialId),
    /// The ban of a name.
    Ban(String),
}

/// The response to an [`AccessRequest`], sent as MessagePack with field names.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[doc(hidden)]
pub enum AccessResponse {
    List(ListPage),
    /// `None` if the cluster has an outside authority.
    Authority(Option<AuthorityInfo>),
    Token {
        expires: i64,
    },
    Revoked(Revoked),
    /// The grant is added or removed.
    Granted {
        has_changed: bool,
    },
    /// The share of each team, in percent.
    Share(u8),
    DnsNames {
        names: BTreeSet<String>,
        /// The certificate of the oldest authority that clients may still trust, in DER.
        #[serde(with = "serde_bytes")]
        oldest_authority: Vec<u8>,
    },
}

/// A part of the access table.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListPage {
    /// The grants on this page.
    pub grants: Vec<Grant>,
    /// The tokens, keys, revocations and banned names on this page.
    pub credentials: Vec<CredentialInfo>,
    /// The last row of this page, if more follow.
    pub next: Option<RowKey>,
}

/// The cluster's own certificate authority.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuthorityInfo {
    /// The authority's generation number, which starts at 1 and rises with each rotation.
    pub generation: u32,
    /// The self-signed certificate, in DER.
    #[serde(with = "serde_bytes")]
    pub certificate: Vec<u8>,
    /// The names of the agents that have or had the signing key, sorted.
    pub holders: Vec<String>,
    /// The agents that have or had the signing key and are no longer members.
    pub departed_holders: Vec<String>,
    /// Whether the previous generation has signed this one. If not, clients with an older `ca.pem` must log in
    /// again.
    pub is_linked: bool,
    /// Whether the signing key is being copied to the voters, and the loss of one machine could still lose it.
    #[doc(hidden)]
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub awaits_second_copy: bool,
    /// The oldest generation whose `ca.pem` still verifies the agents.
    #[doc(hidden)]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub oldest_generation: Option<u32>,
}

/// The result of a revocation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Revoked {
    /// What is revoked, by this request or an earlier one. At most 1,000 are listed.
    pub revoked: Vec<CredentialInfo>,
    /// The agents that have closed the affected connections and stored the revocation, sorted.
    pub confirmed: Vec<String>,
    /// The agents that did not confirm within a second, sorted. They apply it when they reach the leader.
    pub silent: Vec<String>,
    /// Whether the authority was rotated, because the revoked agent held the signing key.
    pub rotated: bool,
    /// Whether the authority must still be rotated, because the revoked agent held the signing key. The rotation
    /// continues automatically.
    pub is_rotation_due: bool,
    /// The credentials that the revoked name created, or the revoked credential was exchanged for or renewed from,
    /// and that remain valid. At most 1,000 are listed.
    pub made: Vec<CredentialInfo>,
    /// Whether a key was named, and all keys that it was renewed from or to are revoked with it. That needs a key
    /// that the cluster's own authority still lists.
    #[serde(default)]
    pub covers_renewals: bool,
}
