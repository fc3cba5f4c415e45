//! The commands that change the access table, and the reasons for rejecting them.

use quorate_protocol::access::{
    CredentialId, DnsNameChange, Grant, NewClusterToken, NewToken, REVOCATIONS_MAX, ROWS_MAX, RevokeTarget,
};
use quorate_raft::NodeId;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A command with its origin, as stored in a registry entry.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessChange {
    /// The name of the client or agent that asked for it.
    pub by: String,
    /// The leader's clock, in Unix seconds. Unlike the time of entries, it recovers from a clock that was ahead.
    pub now: i64,
    pub command: AccessCommand,
}

impl AccessChange {
    /// Returns the node that this change also removes from the member registry, with its name.
    pub(crate) fn removed_agent(&self) -> Option<(NodeId, &str)> {
        match &self.command {
            AccessCommand::Revoke { agent: Some((node, name)), .. } => Some((*node, name)),
            _ => None,
        }
    }
}

/// A change to the access table. Applying one a second time changes nothing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[doc(hidden)]
pub enum AccessCommand {
    /// Records the cluster's own authority, and the key of the agent that created it. That agent is named by `by`.
    Init {
        authority: Authority,
        cert_ttl_secs: u64,
        node: NodeId,
        key: CredentialId,
        expires: i64,
    },
    AddToken(NewToken),
    Issue(Issue),
    /// Records a second attempt to renew this key.
    Reused(CredentialId),
    /// Revokes credentials. `agent` is the node that is removed by the same entry, with its name.
    Revoke {
        target: RevokeTarget,
        agent: Option<(NodeId, String)>,
    },
    /// Revokes the keys of a node that has departed, without a rotation.
    Retire {
        node: NodeId,
    },
    Grant(Grant),
    RemoveGrant(Grant),
    /// Sets the percentage of each shared table that one team can fill.
    SetShare(u8),
    /// Allows a node to fetch the signing key.
    AddHolder {
        node: NodeId,
        name: String,
    },
    /// Switches to the next authority, closes the open one and voids the join tokens other than cluster tokens. `holders` must include every node
    /// that the new key was sent to.
    Rotate {
        authority: Authority,
        holders: BTreeMap<NodeId, String>,
    },
    /// Applies a part of the difference to another table, encoded as a `Delta`. Only `quorate recover` writes it.
    Import {
        #[serde(with = "serde_bytes")]
        delta: Vec<u8>,
    },
    /// Needs feature level 11.
    ChangeDnsNames(DnsNameChange),
    /// Records the provisional authority of a cluster token, and makes its rotation due. Needs feature level 13.
    Found {
        authority: Authority,
        cert_ttl_secs: u64,
        founders: Vec<Founder>,
        tokens: Vec<NewClusterToken>,
    },
    /// Needs feature level 13.
    AddClusterToken(NewClusterToken),
}

/// An initial member of a cluster that a token founds, with the key of its provisional certificate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Founder {
    pub(crate) node: NodeId,
    pub(crate) name: String,
    pub(crate) key: CredentialId,
}

/// One generation of the cluster's own certificate authority.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[doc(hidden)]
pub struct Authority {
    pub generation: u32,
    /// The hash of the public key.
    pub key: CredentialId,
    /// The self-signed certificate, in DER.
    #[serde(with = "serde_bytes")]
    pub certificate: Vec<u8>,
    /// A certificate for the same key, signed by the previous generation. Empty if there is none.
    #[serde(with = "serde_bytes")]
    pub link: Vec<u8>,
    pub expires: i64,
}

impl Authority {
    /// The generation of the authority that every holder of the cluster token can derive.
    pub const PROVISIONAL_GENERATION: u32 = 0;

    pub fn is_provisional(&self) -> bool {
        self.generation == Self::PROVISIONAL_GENERATION
    }
}

/// Lists a key, so that the leader may sign a certificate for it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Issue {
    /// The join token or the present key, whose possession the requester has proven.
    pub(crate) proof: CredentialId,
    pub(crate) key: CredentialId,
    /// The name of a joining agent. Earlier keys with this name are revoked. Ignored for clients and renewals.
    pub(crate) name: String,
}

/// The reason why a command cannot be applied.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[doc(hidden)]
pub enum Rejection {
    #[error("{0}")]
    Invalid(String),
    #[error("the access table is full: it holds at most {ROWS_MAX} keys, tokens and grants")]
    Full,
    #[error("the access table is full: it holds at most {REVOCATIONS_MAX} revocations")]
    TooManyRevocations,
    #[error("this cluster has an outside certificate authority")]
    OutsideAuthority,
    /// The command was made for another generation of the authority, or there already is one.
    #[error("the certificate authority has changed")]
    OtherAuthority,
    #[error("the cluster knows no such key or token")]
    Unknown,
    #[error("the key or token was revoked")]
    Revoked,
    #[error("the key or token has expired")]
    Expired,
    #[error("the token has no uses left")]
    Used,
    #[error("the key is already listed")]
    Duplicate,
    #[error("the key has already been renewed")]
    AlreadyRenewed,
    #[error("a certificate cannot be renewed in the first quarter of its lifetime")]
    TooEarly,
}
