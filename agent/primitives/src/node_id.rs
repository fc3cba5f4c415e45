//! The id by which the transport, Raft and the agent know a node.

use core::fmt;
use core::num::NonZeroU64;
use serde::{Deserialize, Serialize};

/// The id of a node: 64 bits of the hash of the node's key. The key is stored on the node's disk, so the id is
/// tied to that disk. An id is never zero and never reused.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct NodeId(pub NonZeroU64);

impl NodeId {
    /// The lowest id.
    pub const MIN: Self = Self(NonZeroU64::MIN);
    /// The highest id.
    pub const MAX: Self = Self(NonZeroU64::MAX);

    /// Creates an id from `value`. Returns `None` for zero.
    #[must_use]
    pub const fn new(value: u64) -> Option<Self> {
        match NonZeroU64::new(value) {
            Some(value) => Some(Self(value)),
            None => None,
        }
    }
    /// Returns the id as an integer.
    #[must_use]
    pub fn get(self) -> u64 {
        self.0.get()
    }
}

impl fmt::Debug for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "n{:x}", self.0)
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}
