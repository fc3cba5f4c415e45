//! Credentials (keys and tokens), and the identities that they prove.

use crate::limits::check_dns_label;
use serde::{Deserialize, Serialize};
use std::fmt;

/// The teams whose names the product uses for itself. The consumers and pins of SQL views begin with `view/`.
const RESERVED_TEAMS: [&str; 2] = ["quorate", "view"];

/// Identifies a credential: the SHA-256 hash of a key's `SubjectPublicKeyInfo`, or of an API token's secret.
///
/// It is displayed as its first eight bytes in hexadecimal.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct CredentialId(#[serde(with = "serde_bytes")] pub [u8; 32]);

impl CredentialId {
    /// Returns the first 8 bytes of the id, which `Display` prints in hexadecimal.
    #[must_use]
    pub fn short(&self) -> [u8; 8] {
        std::array::from_fn(|at| self.0[at])
    }
}

impl fmt::Display for CredentialId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.short()))
    }
}

impl fmt::Debug for CredentialId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The role of a credential's owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum OwnerRole {
    /// A client that may read.
    Read,
    /// A client that may read and write.
    Append,
    /// A client that may do everything.
    Admin,
    /// An agent. It has the rights of `Admin`.
    Agent,
}

#[cfg(feature = "certs")]
impl From<quorate_certs::Role> for OwnerRole {
    fn from(role: quorate_certs::Role) -> Self {
        use quorate_certs::Role;
        match role {
            Role::Read => Self::Read,
            Role::Append => Self::Append,
            Role::Admin => Self::Admin,
        }
    }
}

impl OwnerRole {
    /// Returns `read`, `append`, `admin` or `agent`.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Append => "append",
            Self::Admin => "admin",
            Self::Agent => "agent",
        }
    }
}

/// The identity that a credential proves.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Owner {
    /// `NAME` or `TEAM/NAME`. Empty in a join token for agents, which choose their own names.
    pub name: String,
    /// The role.
    pub role: OwnerRole,
}

impl Owner {
    /// Creates an owner. The cluster validates it.
    pub fn new(name: impl Into<String>, role: OwnerRole) -> Self {
        Self { name: name.into(), role }
    }

    /// Returns whether the owner is an agent.
    #[must_use]
    pub fn is_agent(&self) -> bool {
        self.role == OwnerRole::Agent
    }

    /// Validates the name, and the role of a team's member.
    ///
    /// # Errors
    /// Returns the rule that is violated.
    pub fn check(&self) -> Result<(), String> {
        check_owner_name(&self.name)?;
        if self.name.contains('/') && self.role > OwnerRole::Append {
            return Err(format!("a team's member has the role read or append, not {}", self.role.as_str()));
        }
        Ok(())
    }
}

/// Validates `NAME` or `TEAM/NAME`.
pub(super) fn check_owner_name(name: &str) -> Result<(), String> {
    let member = match name.split_once('/') {
        Some((team, member)) => check_team(team).map(|()| member)?,
        None => name,
    };
    check_dns_label("name", member).map_err(|why| why.to_string())
}

/// Validates the name of a team.
pub fn check_team(team: &str) -> Result<(), String> {
    if RESERVED_TEAMS.contains(&team) {
        return Err(format!("the team {team} is reserved"));
    }
    check_dns_label("team", team).map_err(|why| why.to_string())
}

/// The kinds of credentials.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CredentialKind {
    /// The key of a certificate.
    Key,
    /// A token that is exchanged for a certificate.
    JoinToken,
    /// A bearer token.
    ApiToken,
    /// All certificates with one name that an outside authority has issued. It is listed only when it is revoked.
    Name,
}

/// The states of a credential.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CredentialState {
    /// The credential can be used.
    Active,
    /// The key has a successor. It can be used until it expires.
    Renewed,
    /// The join token has no uses left.
    Used,
    /// The credential has expired.
    Expired,
    /// The credential was revoked.
    Revoked,
}

/// A credential, as listed by the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CredentialInfo {
    /// The id. `None` for [`CredentialKind::Name`].
    pub id: Option<CredentialId>,
    /// The kind.
    pub kind: CredentialKind,
    /// The owner's name. Empty in a join token for agents.
    pub name: String,
    /// The owner's role. `None` for [`CredentialKind::Name`].
    pub role: Option<OwnerRole>,
    /// The state.
    pub state: CredentialState,
    /// The last second of validity, in Unix time. `None` for [`CredentialKind::Name`].
    pub expires: Option<i64>,
    /// The name that created the credential or, if the credential is revoked, that revoked it. A key inherits this
    /// from its join token.
    pub by: String,
    /// Whether a second renewal of the key was attempted, which suggests that it was copied.
    pub is_reused: bool,
    /// The generation of the authority that has certified a key.
    #[doc(hidden)]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub generation: Option<u32>,
    /// Whether this is the key of a client that has missed too many rotations of the authority, and must log in
    /// again.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_locked_out: bool,
    /// Whether this join token is a cluster token, which has unlimited uses and survives rotations. It is `false`
    /// once the token is revoked.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_cluster_token: bool,
    /// Whether this is a cluster token for light agents, or a key that such a token has enrolled.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_light: bool,
}
