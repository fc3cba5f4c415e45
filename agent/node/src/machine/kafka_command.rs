//! The commands that change what Kafka clients see. They are registry entries, and need feature level 12.

use quorate_protocol::kafka_config::KafkaConfig;
use quorate_protocol::kafka_settings::KafkaSettings;
use serde::{Deserialize, Serialize};

/// A change of a Kafka name, or of the settings.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum KafkaCommand {
    Configure(KafkaSettings),
    /// Creates a stream, unless its name exists.
    CreateStream {
        name: String,
        #[serde(with = "serde_bytes")]
        nonce: [u8; 16],
    },
    /// Makes a name unknown, fences its producers, and deletes the topic that begins with `first_shard`.
    BeginDeletion {
        name: String,
        first_shard: Option<u32>,
    },
    /// Hides the records of these streams and deletes their groups' offsets, once no agent has them cached.
    EndDeletions(Vec<String>),
    /// Replaces the settings of a stream, which then counts as created. Needs feature level 13.
    AlterStream {
        name: String,
        config: KafkaConfig,
    },
}
