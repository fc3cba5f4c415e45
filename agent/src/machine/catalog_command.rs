//! The commands that change the catalog of topics.

use serde::{Deserialize, Serialize};

/// A change of the catalog.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CatalogCommand {
    /// Makes all agents store the catalog and report their capacity.
    Enable,
    /// Creates a topic, unless its name is taken.
    Create {
        /// The topic's name.
        name: String,
        /// The wanted number of replicas of each shard.
        replicas: u32,
        /// The random bytes of the request.
        #[serde(with = "serde_bytes")]
        nonce: [u8; 16],
        /// The maximum size of a record value, in bytes.
        record_bytes_max: u64,
        /// The initial members of each shard. The first should lead.
        placement: Vec<Vec<u64>>,
    },
    /// Records that every shard of a topic has had a leader.
    Ready {
        /// The number of the topic's first shard.
        first_shard: u32,
    },
    /// Turns the shards of a topic into tombstones.
    Delete {
        /// The number of the topic's first shard.
        first_shard: u32,
    },
    /// Records that an agent has deleted its replicas of these tombstones.
    Released {
        /// The agent's node id.
        node: u64,
        /// The numbers of the shards.
        shards: Vec<u32>,
    },
}
