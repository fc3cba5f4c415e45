//! Topics and their shards as JSON.

use super::time::time;
use quorate_client::client::{Client, CreatedTopic, Topic};
use quorate_protocol::compaction::{Compaction, CompactionStatus};
use quorate_protocol::duration;
use quorate_protocol::topics::{MoveInfo, ShardInfo, TopicInfo, TopicState};
use serde::Serialize;
use std::fmt;

/// All topics, sorted by name.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema), schema(as = Topics))]
pub struct TopicsObject<'a> {
    pub(crate) v: u32,
    /// A row for each topic.
    pub topics: Vec<TopicRow<'a>>,
}

/// A topic without the details of its shards.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema), schema(as = TopicSummary))]
pub struct TopicRow<'a> {
    /// The topic's name.
    pub name: &'a str,
    /// The name by which Kafka clients know the topic, if it differs.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schema(nullable = false))]
    pub kafka_name: Option<&'a str>,
    /// The cluster-wide numbers of the topic's shards.
    pub shards: Vec<u32>,
    /// The number of replicas that each shard should have.
    pub replicas: u32,
    /// The state of the topic as a whole.
    #[cfg_attr(test, schema(value_type = StateSchema))]
    pub state: TopicState,
    /// The size of one replica of each shard that has a leader.
    pub bytes: u64,
    /// The shards without a leader, whose sizes are unknown.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[cfg_attr(test, schema(required = false))]
    pub(crate) uncounted_shards: Vec<u32>,
    /// The number of shards that move.
    pub moving: usize,
    /// The number of working replicas of the shard that has the fewest.
    pub working: usize,
}

/// A topic with its shards.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema), schema(as = Topic))]
pub struct TopicObject<'a> {
    pub(crate) v: u32,
    pub(crate) name: &'a str,
    #[cfg_attr(test, schema(value_type = StateSchema))]
    pub(crate) state: TopicState,
    pub(crate) replicas: u32,
    /// The topic's shards.
    pub shards: Vec<ShardObject<'a>>,
    /// The settings of compaction, if the topic is compacted.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schema(nullable = false))]
    pub compaction: Option<CompactionObject>,
}

/// One log of a topic. `first`, `next` and `bytes` are null while it has no leader.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema), schema(as = Shard))]
#[doc(hidden)]
pub struct ShardObject<'a> {
    pub shard: u32,
    pub(crate) log_id: String,
    #[cfg_attr(test, schema(value_type = StateSchema))]
    pub state: TopicState,
    #[cfg_attr(test, schema(required))]
    pub leader: Option<&'a str>,
    pub voters: &'a [String],
    pub learners: &'a [String],
    /// The agents that are meant to have a replica.
    pub target: &'a [String],
    /// The agents that have a replica but were removed from the cluster.
    #[serde(skip_serializing_if = "<[String]>::is_empty")]
    #[cfg_attr(test, schema(required = false))]
    pub removed: &'a [String],
    /// The number of further failures that the shard tolerates.
    pub tolerates: u32,
    #[cfg_attr(test, schema(required))]
    pub first: Option<u64>,
    #[cfg_attr(test, schema(required))]
    pub next: Option<u64>,
    #[cfg_attr(test, schema(required))]
    pub bytes: Option<u64>,
    #[cfg_attr(test, schema(value_type = Option<MoveSchema>, required))]
    pub moving: Option<&'a MoveInfo>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schema(nullable = false))]
    pub compaction: Option<ShardCompactionObject>,
}

/// The settings of a compacted topic, as durations such as `90s`.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema), schema(as = Compaction))]
pub struct CompactionObject {
    /// How long every record is kept.
    pub min_lag: String,
    /// After how long new records are compacted, even if they are few.
    pub max_lag: String,
    /// How long a tombstone is kept after its first round.
    pub tombstone_retention: String,
}

/// The progress of compaction in a shard that has a leader.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema), schema(as = ShardCompaction))]
#[doc(hidden)]
pub struct ShardCompactionObject {
    /// The offset before which each key has at most one record.
    pub boundary: u64,
    /// The records that the last round found live.
    live_records: u64,
    pub live_bytes: u64,
    rounds: u64,
    /// When the last round ended.
    #[cfg_attr(test, schema(required))]
    pub last_round: Option<String>,
}

/// A topic that was created, or existed with the same settings.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema), schema(as = CreatedTopic))]
pub struct CreatedObject<'a> {
    v: u32,
    name: &'a str,
    shards: Vec<u32>,
    replicas: u32,
    created: bool,
}

/// The shards in which a round of compaction was requested.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema), schema(as = Rounds))]
pub struct RoundsObject<'a> {
    v: u32,
    name: &'a str,
    shards: Vec<u32>,
    /// Whether the rounds are known to have ended.
    finished: bool,
}

/// The condition of a topic or a shard.
#[cfg(test)]
#[derive(utoipa::ToSchema)]
#[schema(as = TopicState, rename_all = "lowercase")]
#[expect(dead_code, reason = "it only describes the JSON of `TopicState`")]
enum StateSchema {
    Ready,
    Degraded,
    Unavailable,
    Creating,
    Restoring,
    Deleting,
}

/// A move of a shard's replicas to other agents.
#[cfg(test)]
#[derive(utoipa::ToSchema)]
#[schema(as = ShardMove)]
#[expect(dead_code, reason = "it only describes the JSON of `MoveInfo`")]
struct MoveSchema {
    /// The agents that lose their replicas.
    from: Vec<String>,
    /// The agents that receive replicas.
    to: Vec<String>,
    /// The part of the log that the slowest new replica has.
    percent: u8,
    /// The seconds since the move last made progress.
    stalled_secs: u32,
}

impl<'a> TopicsObject<'a> {
    /// Lists `topics`.
    pub fn of(topics: &'a [TopicInfo]) -> Self {
        Self { v: 1, topics: topics.iter().map(TopicRow::of).collect() }
    }
}

impl<'a> TopicObject<'a> {
    /// Describes `topic` and its shards.
    pub fn of(topic: &'a TopicInfo) -> Self {
        let shards = topic.shards.iter().map(ShardObject::of).collect();
        Self {
            v: 1,
            name: &topic.name,
            state: topic.state,
            replicas: topic.replicas,
            shards,
            compaction: topic.compaction.map(Into::into),
        }
    }
}

impl From<Compaction> for CompactionObject {
    fn from(settings: Compaction) -> Self {
        Self {
            min_lag: duration::written(settings.min_lag),
            max_lag: duration::written(settings.max_lag),
            tombstone_retention: duration::written(settings.tombstone_retention),
        }
    }
}

impl fmt::Display for CompactionObject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { min_lag, max_lag, tombstone_retention } = self;
        write!(f, "minimum lag {min_lag}, maximum lag {max_lag}, retention of tombstones {tombstone_retention}")
    }
}

impl From<CompactionStatus> for ShardCompactionObject {
    fn from(CompactionStatus { boundary, live_records, live_bytes, rounds, last_round, .. }: CompactionStatus) -> Self {
        Self { boundary, live_records, live_bytes, rounds, last_round: last_round.map(|at| time(at, 0)) }
    }
}

impl<'a> CreatedObject<'a> {
    /// Describes a topic that was created, or that existed already.
    pub fn of(CreatedTopic { info, is_new, .. }: &'a CreatedTopic) -> Self {
        let shards = info.shards.iter().map(|shard| shard.shard).collect();
        Self { v: 1, name: &info.name, shards, replicas: info.replicas, created: *is_new }
    }
}

impl<'a> RoundsObject<'a> {
    /// Describes the requested rounds of compaction of `topic`. `finished` is whether they are known to have ended.
    pub fn of(topic: &'a Topic, finished: bool) -> Self {
        Self { v: 1, name: topic.name(), shards: topic.shards().iter().map(Client::shard_number).collect(), finished }
    }
}

impl<'a> ShardObject<'a> {
    fn of(info: &'a ShardInfo) -> Self {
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
            compaction: info.compaction.map(Into::into),
        }
    }
}

impl<'a> TopicRow<'a> {
    fn of(topic: &'a TopicInfo) -> Self {
        Self {
            name: &topic.name,
            kafka_name: topic.alias.as_deref(),
            shards: topic.shards.iter().map(|shard| shard.shard).collect(),
            replicas: topic.replicas,
            state: topic.state,
            bytes: topic.shards.iter().fold(0, |sum, shard| shard.bytes.saturating_add(sum)),
            uncounted_shards: topic.shards.iter().filter(|it| it.leader.is_none()).map(|it| it.shard).collect(),
            moving: topic.shards.iter().filter(|shard| shard.moving.is_some()).count(),
            working: topic.shards.iter().map(ShardInfo::working).min().unwrap_or(0),
        }
    }
}

/// Updates `listed` with the figures of the shards whose leaders respond.
pub async fn with_current_figures(client: &Client, listed: TopicInfo) -> TopicInfo {
    if matches!(listed.state, TopicState::Deleting | TopicState::Restoring) {
        return listed;
    }
    // Another agent may answer this time, and the name may belong to another topic by now.
    let first_log = |topic: &TopicInfo| topic.shards.first().map(|shard| shard.log_id);
    let current = async { client.topic(&listed.name).await?.describe().await }.await;
    current.ok().filter(|current| first_log(current) == first_log(&listed)).unwrap_or(listed)
}
