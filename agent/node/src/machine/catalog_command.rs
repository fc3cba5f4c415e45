//! The commands that change the catalog of topics.

use quorate_protocol::compaction::Compaction;
use quorate_protocol::kafka_config::KafkaConfig;
use quorate_protocol::topics::KafkaTraits;
use quorate_raft::NodeId;
use serde::{Deserialize, Serialize};

/// A change of the catalog.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CatalogCommand {
    /// Makes all agents store the catalog and report their capacity.
    Enable,
    /// Creates a topic, unless its name is taken.
    Create {
        /// The topic's name or, from feature level 11, its alias.
        name: String,
        /// The wanted number of replicas of each shard.
        replicas: u32,
        /// The random bytes of the request.
        #[serde(with = "serde_bytes")]
        nonce: [u8; 16],
        /// The maximum size of a record value, in bytes.
        record_bytes_max: u64,
        /// The initial members of each shard. The first should lead.
        placement: Vec<Vec<NodeId>>,
        /// Omitted below feature level 12, because older agents reject a further field.
        #[serde(default, skip_serializing_if = "TopicTraits::is_default")]
        traits: Box<TopicTraits>,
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
    /// Records that an agent has deleted its replicas of these shards, which are tombstones or have moved.
    Released {
        /// The agent's node id.
        node: NodeId,
        /// The numbers of the shards.
        shards: Vec<u32>,
    },
    /// Changes the targets of shards.
    Place(Vec<TargetChange>),
    /// Records that the voters of these shards are the targets of the placements with these versions.
    Settled(Vec<(u32, u64)>),
    /// Takes the placement from a shard's log, which is newer than that of a recovered catalog.
    Follow {
        /// The shard's number.
        shard: u32,
        /// The placement in the shard's log.
        placement: Placement,
        /// The shard's voters and learners.
        members: Vec<NodeId>,
    },
    /// Orders an agent to delete replicas that it runs although it is not among their holders.
    Evict {
        /// The agent's node id.
        node: NodeId,
        /// The numbers of the shards.
        shards: Vec<u32>,
    },
    /// Starts or cancels moving all replicas away from an agent.
    Retire {
        /// The agent's node id.
        node: NodeId,
        /// What follows the last move, or `None` to cancel.
        departure: Option<Departure>,
    },
    /// Replaces the log of a shard with one that was recovered or restored from it.
    Adopt {
        /// The shard's number.
        shard: u32,
        /// The id of the new log.
        #[serde(with = "serde_bytes")]
        log_id: [u8; 16],
        /// The node id of its only member.
        node: NodeId,
    },
    /// Records that a recovered or restored log never replaces that of the shard.
    Decline {
        /// The shard's number.
        shard: u32,
        /// The id of the declined log.
        #[serde(with = "serde_bytes")]
        log_id: [u8; 16],
    },
    /// Replaces the whole catalog with a newer copy. Only `quorate recover` writes this.
    Replace {
        /// The encoded catalog.
        #[serde(with = "serde_bytes")]
        catalog: Vec<u8>,
    },
    /// Removes an agent from shards whose replicas it has lost, so that it can get them again. Needs feature level 13.
    Rebuild {
        /// The agent's node id.
        node: NodeId,
        /// The numbers of the shards.
        shards: Vec<u32>,
    },
    /// Lets agents get shards again, which have committed their removal. Needs feature level 13.
    Readmit(Vec<Readmission>),
    /// Replaces the settings of a topic. Needs feature level 13.
    Alter {
        /// The number of the topic's first shard.
        first_shard: u32,
        /// All its settings that can change.
        settings: Box<TopicSettings>,
    },
}

/// The settings of a topic that can change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicSettings {
    /// `None` if and only if the topic is not compacted.
    pub(crate) compaction: Option<Compaction>,
    pub(crate) kafka_config: KafkaConfig,
}

/// The permission for an agent to create a new replica of a shard in which it has forgotten its votes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Readmission {
    pub(crate) shard: u32,
    pub(crate) node: NodeId,
    /// The term of a leader after the removal. The new replica votes only in later terms.
    pub(crate) term: u64,
    /// The index and term of that leader's last entry, which becomes the new replica's vote floor.
    pub(crate) last: (u64, u64),
}

/// The properties of a new topic that need feature level 12.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicTraits {
    pub(crate) kafka: KafkaTraits,
    pub(crate) compaction: Option<Compaction>,
}

impl TopicTraits {
    fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// A new target for one shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TargetChange {
    pub(crate) shard: u32,
    pub(crate) target: Vec<NodeId>,
    /// The agents whose replicas are lost.
    pub(crate) lost: Vec<NodeId>,
}

/// The agents that should hold a shard, as the shard's own log records them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Placement {
    /// The version of the catalog that chose the target. It is zero, without a target, until the first move.
    pub(crate) version: u64,
    pub(crate) target: Vec<NodeId>,
}

/// The command that waits for an agent's replicas to move.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Departure {
    /// The agent has asked to leave.
    Leave,
    /// An operator removes the agent.
    Remove {
        /// The name of the learner that should get its vote in the main log.
        replace_with: Option<String>,
    },
}
