//! The rows of the access table. Times are seconds in Unix time.

use crate::machine::access_command::Authority;
use quorate_protocol::access::{CredentialId, CredentialInfo, CredentialKind, CredentialState, Grant, Owner, RowKey};
use quorate_raft::NodeId;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The part of the table whose size does not depend on the number of clients.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Head {
    /// The log time of the last change in microseconds, or zero if there was none. Each change raises it.
    pub(crate) version: u64,
    /// The cluster's own authorities, oldest first. All but the last are closed. Empty with an outside authority.
    pub authorities: Vec<Authority>,
    /// The nodes that may have the open authority's key, with their names.
    pub holders: BTreeMap<NodeId, String>,
    /// Whether a holder was revoked since the last rotation.
    pub(crate) is_rotation_due: bool,
    /// The lifetime of agents' certificates.
    pub cert_ttl_secs: u64,
    /// The nodes that have left or were removed, and whose keys are not revoked yet.
    pub departed: BTreeSet<NodeId>,
    /// The percentage of each shared table that one team can fill, if it is not the default.
    #[serde(default)]
    pub(crate) team_share_percent: Option<u8>,
    /// The DNS names in every agent's API certificate.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub dns_names: BTreeSet<String>,
}

/// An issued key or a token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[doc(hidden)]
pub struct Credential {
    pub id: CredentialId,
    pub owner: Owner,
    /// The name that created the token. A key inherits it from its token or predecessor.
    pub by: String,
    pub created: i64,
    /// The last second of validity. For a key, no earlier than that of any of its certificates.
    pub expires: i64,
    pub detail: Detail,
}

/// The data that depends on the kind of a credential.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[doc(hidden)]
pub enum Detail {
    Key(IssuedKey),
    JoinToken {
        uses_left: u32,
        cert_ttl_secs: u64,
    },
    ApiToken,
    /// A join token for any number of agents. Needs feature level 13.
    ClusterToken {
        is_light: bool,
    },
}

/// A key for which the cluster's own authority has signed a certificate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IssuedKey {
    /// The generation of the authority that signed the latest certificate.
    pub generation: u32,
    /// How long each certificate for this key is valid.
    pub cert_ttl_secs: u64,
    /// The join token or the previous key. `None` for the key of the first agent.
    pub(crate) origin: Option<CredentialId>,
    /// The key that it was renewed to.
    pub(crate) successor: Option<CredentialId>,
    /// Whether a renewal of this key or a predecessor was attempted a second time.
    pub is_reused: bool,
    /// The node of an agent, once it is registered.
    pub node: Option<NodeId>,
    /// Whether a light token has enrolled this key or a predecessor.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_light: bool,
    /// Whether the key belongs to a light agent that was dropped from the registry, or that has lost its name.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_dropped: bool,
}

impl Credential {
    /// Returns the details if this credential is an issued key.
    pub fn key(&self) -> Option<&IssuedKey> {
        if let Detail::Key(key) = &self.detail { Some(key) } else { None }
    }

    pub(super) fn key_mut(&mut self) -> Option<&mut IssuedKey> {
        if let Detail::Key(key) = &mut self.detail { Some(key) } else { None }
    }

    pub(crate) fn successor(&self) -> Option<CredentialId> {
        self.key()?.successor
    }

    /// Returns whether this is the key of an agent.
    pub fn is_agent_key(&self) -> bool {
        self.owner.is_agent() && self.key().is_some()
    }

    /// Returns whether this is a cluster token.
    pub fn is_cluster_token(&self) -> bool {
        matches!(self.detail, Detail::ClusterToken { .. })
    }

    /// Returns whether this is a token for light agents, or a key that such a token has enrolled.
    pub fn is_light(&self) -> bool {
        matches!(self.detail, Detail::ClusterToken { is_light: true } | Detail::Key(IssuedKey { is_light: true, .. }))
    }

    pub(crate) fn is_used_up(&self) -> bool {
        matches!(self.detail, Detail::JoinToken { uses_left: 0, .. })
    }

    pub(super) fn kind(&self) -> CredentialKind {
        match self.detail {
            Detail::Key(_) => CredentialKind::Key,
            Detail::JoinToken { .. } | Detail::ClusterToken { .. } => CredentialKind::JoinToken,
            Detail::ApiToken => CredentialKind::ApiToken,
        }
    }

    pub(crate) fn info(&self, now: i64) -> CredentialInfo {
        let state = match &self.detail {
            _ if self.expires < now => CredentialState::Expired,
            Detail::Key(IssuedKey { successor: Some(_), .. }) => CredentialState::Renewed,
            Detail::JoinToken { uses_left: 0, .. } => CredentialState::Used,
            _ => CredentialState::Active,
        };
        CredentialInfo {
            id: Some(self.id),
            kind: self.kind(),
            name: self.owner.name.clone(),
            role: Some(self.owner.role),
            state,
            expires: Some(self.expires),
            by: self.by.clone(),
            is_reused: self.key().is_some_and(|key| key.is_reused),
            generation: self.key().map(|key| key.generation),
            is_locked_out: false,
            is_cluster_token: self.is_cluster_token(),
            is_light: self.is_light(),
        }
    }
}

/// A revoked key or token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[doc(hidden)]
pub struct Revocation {
    pub id: CredentialId,
    pub kind: CredentialKind,
    pub owner: Owner,
    pub expires: i64,
    /// The name that revoked it.
    pub by: String,
    /// For a join token that was revoked together with its creator, the creator's name.
    pub creator: Option<String>,
    /// The generation of the authority that must be closed, because the owner held its key.
    pub closes: Option<u32>,
    /// For a key that was revoked with all its renewals, an id that their revocations have in common.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub chain: Option<CredentialId>,
    /// For a cluster token, the detail that it had.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub detail: Option<Detail>,
}

impl Revocation {
    pub(crate) fn info(&self) -> CredentialInfo {
        CredentialInfo {
            id: Some(self.id),
            kind: self.kind,
            name: self.owner.name.clone(),
            role: Some(self.owner.role),
            state: CredentialState::Revoked,
            expires: Some(self.expires),
            by: self.by.clone(),
            is_reused: false,
            generation: None,
            is_locked_out: false,
            is_cluster_token: self.detail.is_some(),
            is_light: self.detail == Some(Detail::ClusterToken { is_light: true }),
        }
    }
}

/// A row of the table, as stored in checkpoints and sent in deltas.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[doc(hidden)]
pub enum Row {
    Grant {
        grant: Grant,
        by: String,
    },
    Credential(Credential),
    Revocation(Revocation),
    /// A name whose certificates from an outside authority are refused.
    Ban {
        name: String,
        by: String,
    },
}

impl Row {
    pub(crate) fn key(&self) -> RowKey {
        match self {
            Self::Grant { grant, .. } => RowKey::Grant(grant.clone()),
            Self::Credential(credential) => RowKey::Credential(credential.id),
            Self::Revocation(revocation) => RowKey::Revocation(revocation.id),
            Self::Ban { name, .. } => RowKey::Ban(name.clone()),
        }
    }

    /// Returns how the row is listed, or `None` for a grant.
    pub(crate) fn info(&self, now: i64) -> Option<CredentialInfo> {
        match self {
            Self::Grant { .. } => None,
            Self::Credential(credential) => Some(credential.info(now)),
            Self::Revocation(revocation) => Some(revocation.info()),
            Self::Ban { name, by } => Some(CredentialInfo {
                id: None,
                kind: CredentialKind::Name,
                name: name.clone(),
                role: None,
                state: CredentialState::Revoked,
                expires: None,
                by: by.clone(),
                is_reused: false,
                generation: None,
                is_locked_out: false,
                is_cluster_token: false,
                is_light: false,
            }),
        }
    }
}
