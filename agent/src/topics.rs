//! Topics: names for fixed sets of shards. Each shard is a log of its own, with its own Raft group and offsets.
//!
//! A record's key selects its shard, so the records of one key are ordered.

pub use quorate_protocol::compaction::{Compaction, CompactionChange, CompactionStatus};
pub use quorate_protocol::topics::{
    CLUSTER_SHARDS_MAX, HOLDERS_MAX, MoveInfo, SHARD_REPLICAS_MAX_CEILING, SHARD_REPLICAS_MAX_DEFAULT, ShardInfo,
    TOPIC_SHARDS_MAX, TopicInfo, TopicOptions, TopicState, check_topic_name, shard_index,
};
