//! The interface of the node for the cluster's own authority: its cryptography, its key file, and the messages that
//! carry signing keys and requests for certificates.

use crate::bootstrap::PublicKey;
use crate::machine::access::Authority;
use quorate_protocol::access::{ApiCertificateRequest, CredentialId, NewClusterToken, Owner};
use quorate_raft::NodeId;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fmt;
use std::ops::RangeInclusive;
use std::sync::Arc;

/// The cryptography of an authority. The simulator replaces it with fake keys. Errors contain no secret.
pub trait Signer: fmt::Debug + Send + Sync {
    /// Returns the hash of the public key that belongs to `secret`, or `None` if that is not a key.
    fn id_of(&self, secret: &Secret) -> Option<CredentialId>;

    /// Returns the hash of a node key, as the key of a provisional certificate.
    fn id_of_node_key(&self, key: &PublicKey) -> CredentialId;

    /// Verifies a certificate signing request (CSR), and returns the hash of its key.
    fn requested_key(&self, csr: &[u8]) -> Result<CredentialId, String>;

    /// Signs a certificate for the key in `csr`. `validity` is in Unix seconds.
    fn sign(
        &self,
        issuer: (&Authority, &Secret),
        csr: &[u8],
        owner: &Owner,
        validity: RangeInclusive<i64>,
    ) -> Result<Vec<u8>, String>;

    /// Signs a certificate for the HTTP API of the agent `name`. `validity` is in Unix seconds.
    fn sign_for_api(
        &self,
        issuer: (&Authority, &Secret),
        name: &str,
        request: &ApiCertificateRequest,
        dns_names: &BTreeSet<String>,
        validity: RangeInclusive<i64>,
    ) -> Result<Vec<u8>, String>;

    /// Generates the authority that follows `open`, and its key. It has a link only if the key of `open` is given, or
    /// if `open` is the provisional authority, whose key the signer derives from the cluster token.
    fn successor(&self, open: &Authority, secret: Option<&Secret>) -> Result<(Authority, Secret), String>;
}

/// An encoded private key. `Debug` hides it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Secret(#[serde(with = "serde_bytes")] pub Vec<u8>);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(..)")
    }
}

/// The private key of one generation of the authority.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SigningKey {
    /// The generation of the authority that signs with this key.
    pub generation: u32,
    /// The hash of the public key.
    pub id: CredentialId,
    /// The private key.
    pub secret: Secret,
}

/// What the node needs to take part in an own authority.
#[doc(hidden)]
#[derive(Debug)]
pub struct SigningBoot {
    pub signer: Arc<dyn Signer>,
    /// The content of the key file.
    pub keys: Vec<SigningKey>,
    pub initial: Option<InitialAuthority>,
    /// Set if the agent has a provisional certificate, and has not seen its authority replaced.
    pub founding: Option<Founding>,
}

/// What the first leader records about a cluster that a token founds.
#[doc(hidden)]
#[derive(Clone, Debug)]
pub struct Founding {
    /// The provisional authority.
    pub authority: Authority,
    pub cert_ttl_secs: u64,
    pub tokens: Vec<NewClusterToken>,
}

/// The authority that has signed this agent's certificate, and whose key this agent has. A leader records it if the
/// access table has no authority.
#[derive(Clone, Debug)]
pub struct InitialAuthority {
    /// The authority's generation, certificate and key hash.
    pub authority: Authority,
    /// The key of this agent's certificate.
    pub agent_key: CredentialId,
    /// That certificate's last second of validity, in Unix time.
    pub expires: i64,
    /// The lifetime of agents' certificates, in seconds.
    pub cert_ttl_secs: u64,
}

/// An event that concerns the cluster's own authority.
#[derive(Debug)]
pub enum SigningInput {
    /// Must be the node's first input. Without it, the node neither stores keys nor signs.
    Start(Box<SigningBoot>),
    /// The tokens that the agent's file has now. They replace those of [`Founding`].
    ClusterTokens(Vec<NewClusterToken>),
    /// The result of an `Output::SaveSigningKeys`.
    Saved(Result<(), String>),
    /// The key of the certificate that a peer has proved. It precedes `Input::PeerUp`, and is repeated when it may have
    /// changed.
    PeerKey {
        /// The peer's node id.
        node: NodeId,
        /// The hash of the key.
        key: CredentialId,
    },
    /// A request for a certificate. It is answered like a client's request, by a `Reply::Machine` with a `Certified`.
    Enrol {
        /// The id of the request.
        id: u64,
        /// When the request times out.
        deadline: quorate_raft::Mono,
        /// The request.
        call: EnrolCall,
        /// The sender, if it is a joining agent of version 0.1.5 or later.
        agent: Option<JoiningAgent>,
    },
}

/// A request to join or to renew, with the key that its sender has proven.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EnrolCall {
    /// The id of the join token or the present key that the sender has proven in the handshake.
    pub proof: CredentialId,
    /// The certificate signing request, in DER.
    #[serde(with = "serde_bytes")]
    pub csr: Vec<u8>,
    /// The name of a joining agent.
    pub agent_name: Option<String>,
}

/// The sender of an [`EnrolCall`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoiningAgent {
    /// The agent's node id.
    pub node: NodeId,
    /// Whether it has run beside another holder of its name.
    pub is_namesake: bool,
    /// The address from which it has connected.
    pub addr: std::net::SocketAddr,
}

/// The response to an [`EnrolCall`], sent as MessagePack with field names. Certificates are in DER.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Certified {
    /// The new certificate, followed by the links, newest first.
    pub chain: Vec<serde_bytes::ByteBuf>,
    #[serde(with = "serde_bytes")]
    pub authority: Vec<u8>,
}

/// A message about signing keys. It is sent only in a cluster with an own authority.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeyMessage {
    /// The leader asks for a [`Stored`](Self::Stored).
    Probe {
        /// Whether the recipient is a voter, or is about to become one.
        needs_key: bool,
    },
    /// An agent reports the keys that survive its restart.
    Stored(Vec<CredentialId>),
    /// A holder asks another for this key.
    Fetch(CredentialId),
    /// The key of the open authority, in response to a [`Fetch`](Self::Fetch).
    Key(Secret),
    /// The leader proposes a key for the next generation. The response is a [`Stored`](Self::Stored).
    Offer {
        /// The leader's term.
        term: u64,
        /// Orders the offers of one term.
        attempt: u64,
        /// The generation that the key would have.
        generation: u32,
        /// The key.
        secret: Secret,
    },
    /// The leader allows a former voter to delete its keys, because most voters have stored the open authority's.
    Discard,
}
