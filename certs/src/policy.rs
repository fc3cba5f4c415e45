//! The interface through which certificate verification consults the cluster's access table.

use crate::{ClusterToken, KeyHash, Principal};

/// What the cluster knows about a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum KeyStatus {
    /// The key is neither listed nor revoked.
    Unknown,
    /// The cluster has issued the key, or has created a join token with it.
    Listed,
    /// The key was revoked, or its owner's name was banned.
    Revoked,
}

/// An immutable snapshot of the cluster's authorities, keys and revocations. Its methods are called during handshakes,
/// and must not block.
///
/// | a certificate that chains to | is accepted if its key is |
/// |---|---|
/// | `ca.pem`, while there are no [`authorities`](Self::authorities) | not revoked |
/// | the open authority | not revoked |
/// | a closed authority only | listed |
///
/// A team's certificate is accepted only under a policy.
pub trait Policy: Send + Sync {
    /// Returns the DER-encoded certificates of the cluster's own authorities, newest first. The first is open, and the
    /// others are closed. Empty if the cluster has an outside authority.
    fn authorities(&self) -> Vec<Vec<u8>>;

    /// Returns the status of a certificate for `key` that names `principal`. It is `Listed` only if the key was issued
    /// to exactly that principal.
    fn certificate_status(&self, key: &KeyHash, principal: &Principal) -> KeyStatus;

    /// Returns the status of a key that is presented without a name, for joining or renewal. Only a `Listed` key may
    /// connect.
    fn joining_status(&self, key: &KeyHash) -> KeyStatus;

    /// Returns whether `key` is listed as that of an agent, or of a join token for agents.
    fn is_for_agent(&self, key: &KeyHash) -> bool;

    /// Returns the cluster tokens that this agent has, and proves to agents that join with them.
    fn cluster_tokens(&self) -> Vec<ClusterToken> {
        Vec::new()
    }
}
