//! The node key and the node id derived from it. A node is one data directory, and the key identifies that directory.
//! The private key is exposed only as PKCS #8 bytes for the caller to store.

use quorate_primitives::NodeId;
use std::fmt;

use aws_lc_rs::digest::{SHA256, digest};
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{ED25519, Ed25519KeyPair, KeyPair, UnparsedPublicKey};

/// Length of a node's public key.
pub(crate) const PUBLIC_KEY_BYTES: usize = 32;
/// Length of a node key signature.
pub(crate) const SIGNATURE_BYTES: usize = 64;
/// Domain separation prefix for messages that the application signs with the node key.
const STATEMENT_PREFIX: &[u8] = b"quorate statement\0";

/// An Ed25519 key pair that proves ownership of a node id.
pub struct NodeKey {
    pair: Ed25519KeyPair,
    public: [u8; PUBLIC_KEY_BYTES],
    node: NodeId,
}

/// An error from generating or loading a node key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum KeyError {
    /// The OS random number generator failed.
    #[error("the system gave no random bytes for a node key; try again")]
    Entropy,
    /// The bytes are not a PKCS #8 Ed25519 key.
    #[error(
        "the node key is damaged (it is not an Ed25519 key in PKCS #8), and the identity of the directory is lost with it; start with a new directory"
    )]
    Malformed,
}

impl NodeKey {
    /// Generates a new key, and returns it with its PKCS #8 encoding. Store the encoding in a file that only the owner
    /// can read.
    pub fn generate() -> Result<(Self, Vec<u8>), KeyError> {
        loop {
            let document = Ed25519KeyPair::generate_pkcs8(&SystemRandom::new()).map_err(|_| KeyError::Entropy)?;
            match Self::load(document.as_ref()) {
                Ok(key) => return Ok((key, document.as_ref().to_vec())),
                // One key in 2^64 hashes to the invalid node id 0. Generate another.
                Err(KeyError::Malformed) => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Loads a key from the PKCS #8 bytes returned by [`generate`](Self::generate).
    pub fn load(pkcs8: &[u8]) -> Result<Self, KeyError> {
        let pair = Ed25519KeyPair::from_pkcs8(pkcs8).map_err(|_| KeyError::Malformed)?;
        let public = pair.public_key().as_ref().try_into().map_err(|_| KeyError::Malformed)?;
        let node = node_id(&public).ok_or(KeyError::Malformed)?;
        Ok(Self { pair, public, node })
    }

    /// Returns the node id derived from this key.
    pub fn node(&self) -> NodeId {
        self.node
    }

    /// Returns the public key.
    pub fn public(&self) -> [u8; PUBLIC_KEY_BYTES] {
        self.public
    }

    /// Signs an application message. A domain separation prefix keeps the signature from being valid in a transport
    /// handshake.
    #[must_use]
    pub fn sign_statement(&self, statement: &[u8]) -> [u8; SIGNATURE_BYTES] {
        self.sign(&[STATEMENT_PREFIX, statement].concat())
    }

    pub(crate) fn sign(&self, message: &[u8]) -> [u8; SIGNATURE_BYTES] {
        let mut bytes = [0; SIGNATURE_BYTES];
        bytes.copy_from_slice(self.pair.sign(message).as_ref());
        bytes
    }
}

impl fmt::Debug for NodeKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "NodeKey({})", self.node)
    }
}

/// Derives the node id from a public key: the first 64 bits of its SHA-256, big endian. Returns `None` if they are all
/// zero.
pub fn node_id(public: &[u8; PUBLIC_KEY_BYTES]) -> Option<NodeId> {
    let hash = digest(&SHA256, public);
    let mut first = [0; 8];
    first.copy_from_slice(&hash.as_ref()[..8]);
    NodeId::new(u64::from_be_bytes(first))
}

/// Verifies a signature created by [`NodeKey::sign_statement`].
#[must_use]
pub fn is_statement_of(public: &[u8; PUBLIC_KEY_BYTES], statement: &[u8], signature: &[u8; SIGNATURE_BYTES]) -> bool {
    verify_signature(public, &[STATEMENT_PREFIX, statement].concat(), signature)
}

pub(crate) fn verify_signature(public: &[u8; PUBLIC_KEY_BYTES], message: &[u8], signature: &[u8]) -> bool {
    UnparsedPublicKey::new(&ED25519, public).verify(message, signature).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reloaded_node_key_has_same_id_and_valid_signatures() {
        let (key, stored) = NodeKey::generate().unwrap();
        let again = NodeKey::load(&stored).unwrap();
        assert_eq!(key.node(), again.node());
        assert_eq!(Some(key.node()), node_id(&key.public()));
        let signature = again.sign(b"message");
        assert!(verify_signature(&key.public(), b"message", &signature));
        assert!(!verify_signature(&key.public(), b"massage", &signature));
        let signature = key.sign_statement(b"statement");
        assert!(is_statement_of(&key.public(), b"statement", &signature));
        assert!(
            !verify_signature(&key.public(), b"statement", &signature),
            "it is nothing that the transport would take"
        );
    }

    #[test]
    fn truncated_node_key_fails_to_load() {
        let (_, mut stored) = NodeKey::generate().unwrap();
        stored.pop();
        assert_eq!(NodeKey::load(&stored).unwrap_err(), KeyError::Malformed);
        assert_eq!(NodeKey::load(&[]).unwrap_err(), KeyError::Malformed);
    }
}
