//! Signing and verification of the statements (votes, promises and rejections) that agents make during bootstrap.
//!
//! The protocol holds no key itself. The server signs with the data directory's key; the model checker and the
//! simulator use fake keys.

use quorate_raft::NodeId;
use std::fmt;

/// An initial member's public key.
pub type PublicKey = [u8; 32];
/// An initial member's signature.
pub type Signature = [u8; 64];

/// Signs with this node's key and verifies the signatures of other nodes. Signing must be deterministic.
pub trait Keys: fmt::Debug + Send + Sync {
    /// Returns this node's public key.
    fn public(&self) -> PublicKey;
    /// Returns the node id that is derived from `key`.
    fn node_of(&self, key: &PublicKey) -> Option<NodeId>;
    /// Signs `statement`, an encoded vote, promise or rejection, with this node's key.
    fn sign(&self, statement: &[u8]) -> Signature;
    /// Returns whether `signature` is a valid signature of `statement` under `key`.
    fn holds(&self, key: &PublicKey, statement: &[u8], signature: &Signature) -> bool;
}

/// A [`Keys`] implementation without a key, for an agent that does not take part in the bootstrap protocol.
#[derive(Clone, Copy, Debug)]
pub struct NoKeys;

impl Keys for NoKeys {
    fn public(&self) -> PublicKey {
        [0; 32]
    }
    fn node_of(&self, _key: &PublicKey) -> Option<NodeId> {
        None
    }
    fn sign(&self, _statement: &[u8]) -> Signature {
        [0; 64]
    }
    fn holds(&self, _key: &PublicKey, _statement: &[u8], _signature: &Signature) -> bool {
        false
    }
}

/// Fake keys for simulation. A signature is just a hash of the signer and the signed bytes. That is enough, because
/// simulated nodes do not forge signatures.
#[cfg(any(test, feature = "sim"))]
#[derive(Clone, Copy, Debug)]
pub struct SymbolicKeys(pub NodeId);

#[cfg(any(test, feature = "sim"))]
impl Keys for SymbolicKeys {
    fn public(&self) -> PublicKey {
        let mut key = [0; 32];
        key[..8].copy_from_slice(&self.0.get().to_le_bytes());
        key
    }
    fn node_of(&self, key: &PublicKey) -> Option<NodeId> {
        let (first, rest) = key.split_first_chunk::<8>()?;
        NodeId::new(u64::from_le_bytes(*first)).filter(|_| rest.iter().all(|b| *b == 0))
    }
    fn sign(&self, statement: &[u8]) -> Signature {
        fake_signature(&self.public(), statement)
    }
    fn holds(&self, key: &PublicKey, statement: &[u8], signature: &Signature) -> bool {
        fake_signature(key, statement) == *signature
    }
}

#[cfg(any(test, feature = "sim"))]
fn fake_signature(key: &PublicKey, statement: &[u8]) -> Signature {
    let seed = key.first_chunk().map_or(0, |b| u64::from_le_bytes(*b));
    let mut signature = [0; 64];
    signature[..8].copy_from_slice(&xxhash_rust::xxh3::xxh3_64_with_seed(statement, seed).to_le_bytes());
    signature
}
