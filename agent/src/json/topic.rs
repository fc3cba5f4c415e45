//! Topics and their shards as JSON.

use crate::client::Client;
use crate::topics::{MoveInfo, ShardInfo, TopicInfo, TopicState};
use serde::Serialize;

#[derive(Serialize)]
pub(crate) struct TopicsObject<'a> {
    pub(crate) v: u32,
    pub(crate) topics: Vec<TopicRow<'a>>,
}

#[derive(Serialize)]
pub(crate) struct TopicRow<'a> {
    pub(crate) name: &'a str,
    pub(crate) shards: Vec<u32>,
    pub(crate) replicas: u32,
    pub(crate) state: TopicState,
    /// The size of one replica of each shard that has a leader.
    pub(crate) bytes: u64,
    /// The number of shards that move.
    pub(crate) moving: usize,
}

#[derive(Serialize)]
pub(crate) struct TopicObject<'a> {
    pub(crate) v: u32,
    pub(crate) name: &'a str,
    pub(crate) state: TopicState,
    pub(crate) replicas: u32,
    pub(crate) shards: Vec<ShardObject<'a>>,
}

#[derive(Serialize)]
pub(crate) struct ShardObject<'a> {
    pub(crate) shard: u32,
    pub(crate) log_id: String,
    pub(crate) state: TopicState,
    pub(crate) leader: Option<&'a str>,
    pub(crate) voters: &'a [String],
    pub(crate) learners: &'a [String],
    pub(crate) target: &'a [String],
    #[serde(skip_serializing_if = "<[String]>::is_empty")]
    pub(crate) removed: &'a [String],
    pub(crate) tolerates: u32,
    pub(crate) first: Option<u64>,
    pub(crate) next: Option<u64>,
    pub(crate) bytes: Option<u64>,
    pub(crate) moving: Option<&'a MoveInfo>,
}

impl<'a> ShardObject<'a> {
    pub(crate) fn of(info: &'a ShardInfo) -> Self {
        let from_leader = |value: u64| info.leader.is_some().then_some(value);
        Self {
            shard: info.shard,
            log_id: hex::encode(info.log_id),
            state: info.state,
            leader: info.leader.as_deref(),
            voters: &info.voters,
            learners: &info.learners,
            target: &info.target,
            removed: &info.removed,
            tolerates: info.tolerates,
            first: from_leader(info.first),
            next: from_leader(info.next),
            bytes: from_leader(info.bytes),
            moving: info.moving.as_ref(),
        }
    }
}

impl<'a> TopicRow<'a> {
    pub(crate) fn of(topic: &'a TopicInfo) -> Self {
        Self {
            name: &topic.name,
            shards: topic.shards.iter().map(|shard| shard.shard).collect(),
            replicas: topic.replicas,
            state: topic.state,
            bytes: topic.shards.iter().fold(0, |sum, shard| shard.bytes.saturating_add(sum)),
            moving: topic.shards.iter().filter(|shard| shard.moving.is_some()).count(),
        }
    }
}

/// Updates `listed` with the figures of the shards whose leaders respond.
pub(crate) async fn with_current_figures(client: &Client, listed: TopicInfo) -> TopicInfo {
    if matches!(listed.state, TopicState::Deleting | TopicState::Restoring) {
        return listed;
    }
    // Another agent may answer this time, and the name may belong to another topic by now.
    let first_log = |topic: &TopicInfo| topic.shards.first().map(|shard| shard.log_id);
    let current = async { client.topic(&listed.name).await?.describe().await }.await;
    current.ok().filter(|current| first_log(current) == first_log(&listed)).unwrap_or(listed)
}
