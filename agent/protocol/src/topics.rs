//! Topics: names for fixed sets of shards. Each shard is a log of its own, with its own Raft group and offsets.
//!
//! A record's key selects its shard, so the records of one key are ordered.

use crate::api::failure::{Code, Effect, Failure};
use crate::capacity::TableUsage;
use crate::compaction::{Compaction, CompactionChange, CompactionStatus};
use crate::kafka_config::{ConfigChanges, KafkaConfig};
use crate::limits::check_dns_label;
use serde::{Deserialize, Serialize};
use std::fmt;
use xxhash_rust::xxh3::xxh3_64;

/// The maximum number of shards in one topic.
pub const TOPIC_SHARDS_MAX: u32 = 128;
/// The maximum number of shards in a cluster.
pub const CLUSTER_SHARDS_MAX: u32 = 8_192;
/// The maximum number of deleted shards that still have a replica. They pile up only while a holder is down.
pub const TOMBSTONES_MAX: usize = 16_384;
/// The maximum number of agents that hold replicas of shards.
pub const HOLDERS_MAX: usize = 64;
/// The default of the setting `shard_replicas_max`, which limits the replicas that one agent holds.
pub const SHARD_REPLICAS_MAX_DEFAULT: u32 = 1_024;
/// The highest value of the setting `shard_replicas_max`.
pub const SHARD_REPLICAS_MAX_CEILING: u32 = 4_096;

/// Returns the index of the shard that `key` belongs to, in a topic with `shards` shards.
///
/// The index is `floor(XXH3-64(key) * shards / 2^64)`. This function never changes.
#[must_use]
pub fn shard_index(key: &[u8], shards: u32) -> u32 {
    ((u128::from(xxh3_64(key)) * u128::from(shards)) >> 64) as u32
}

/// The size of a new topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TopicOptions {
    /// The number of shards. It never changes.
    pub shards: u32,
    /// The number of replicas of each shard: 3 or 5. A cluster with fewer agents creates fewer.
    pub replicas: u32,
    /// The settings of compaction, or `None` if the topic keeps all records.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub compaction: Option<Compaction>,
}

impl TopicOptions {
    /// Returns the options for `shards` shards with three replicas each.
    #[must_use]
    pub fn new(shards: u32) -> Self {
        Self { shards, replicas: 3, compaction: None }
    }

    /// Sets the number of replicas of each shard.
    #[must_use]
    pub fn replicas(self, replicas: u32) -> Self {
        Self { replicas, ..self }
    }

    /// Makes the topic delete the records whose keys have newer ones. Each record then needs a key.
    #[must_use]
    pub fn compact(self, compaction: Compaction) -> Self {
        Self { compaction: Some(compaction), ..self }
    }

    /// Checks the options and the name of a new topic.
    #[doc(hidden)]
    pub fn check(self, name: &str) -> Result<(), Failure> {
        check_topic_name(name)?;
        if !(1..=TOPIC_SHARDS_MAX).contains(&self.shards) {
            let hint = format!("choose 1 to {TOPIC_SHARDS_MAX}: as many as the most agents or workers that you expect");
            return Err(invalid(format!("a topic cannot have {} shards", self.shards), hint));
        }
        if ![3, 5].contains(&self.replicas) {
            return Err(invalid(format!("a shard cannot have {} replicas", self.replicas), "choose 3 or 5".into()));
        }
        Ok(())
    }
}

/// Checks that `name` can be the name of a topic. The rule is that for the names of agents.
pub fn check_topic_name(name: &str) -> Result<(), Failure> {
    check_dns_label("the name of a topic", name).map_err(|error| invalid(error.to_string(), String::new()))
}

fn invalid(what: String, hint: String) -> Failure {
    Failure { code: Code::Invalid, effect: Effect::NotApplied, what, hint }
}

/// The condition of a topic or a shard. Later variants are worse, and a topic has the worst state of its shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum TopicState {
    /// There is a leader, and all replicas acknowledge appends.
    Ready,
    /// There is a leader, but a replica is down, far behind or full.
    Degraded,
    /// There is no leader.
    Unavailable,
    /// Not every shard has elected its first leader.
    Creating,
    /// No agent of the cluster has a replica, for example because only the main log was restored from a backup.
    Restoring,
    /// The replicas are being deleted.
    Deleting,
}

impl fmt::Display for TopicState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Ready => "ready",
            Self::Degraded => "degraded",
            Self::Unavailable => "unavailable",
            Self::Creating => "creating",
            Self::Restoring => "restoring",
            Self::Deleting => "deleting",
        })
    }
}

/// How the Kafka port treats a topic. It is fixed at the creation. A topic from below feature level 12 has the default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KafkaTraits {
    /// Whether records have their producers' timestamps.
    pub keeps_timestamps: bool,
    /// Whether an earlier topic of this name was deleted. Its producers may continue their sequence numbers.
    pub is_successor: bool,
}

impl KafkaTraits {
    /// Returns whether nothing differs from the defaults.
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// A topic, as one agent sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicInfo {
    /// The topic's name.
    pub name: String,
    /// The worst state of its shards.
    pub state: TopicState,
    /// The number of replicas that each shard should have.
    pub replicas: u32,
    /// The shards, in the order of [`shard_index`]. Their numbers are consecutive.
    pub shards: Vec<ShardInfo>,
    /// The name by which Kafka clients know the topic, if it differs from `name`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[doc(hidden)]
    pub alias: Option<String>,
    #[serde(default, skip_serializing_if = "KafkaTraits::is_default")]
    #[doc(hidden)]
    pub kafka: KafkaTraits,
    /// The settings of compaction, or `None` if the topic keeps all records.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub compaction: Option<Compaction>,
    #[serde(default, skip_serializing_if = "KafkaConfig::is_empty")]
    #[doc(hidden)]
    pub kafka_config: KafkaConfig,
}

impl TopicInfo {
    /// Returns the only name by which Kafka clients know the topic.
    #[doc(hidden)]
    pub fn kafka_name(&self) -> &str {
        self.alias.as_deref().unwrap_or(&self.name)
    }
}

/// A shard, as one agent sees it. Offsets and sizes come from the leader's last report, which may be two seconds
/// old.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardInfo {
    /// The shard's number, which is unique in the cluster. The main log is shard 0.
    pub shard: u32,
    /// The id of the shard's log. It is never used again.
    #[serde(with = "serde_bytes")]
    pub log_id: [u8; 16],
    /// The shard's condition.
    pub state: TopicState,
    /// The name of the leader.
    pub leader: Option<String>,
    /// The leader's Raft term, or zero if there is no leader.
    pub term: u64,
    /// The names of the voters, sorted.
    pub voters: Vec<String>,
    /// The names of the learners, sorted.
    pub learners: Vec<String>,
    /// The names of the agents that should hold the replicas. The first should lead.
    pub target: Vec<String>,
    /// The number of further voters that may fail.
    pub tolerates: u32,
    /// The first available offset, or zero if there is no leader.
    pub first: u64,
    /// The offset of the next record, or zero if there is no leader.
    pub next: u64,
    /// The size of the leader's replica on disk, in bytes.
    pub bytes: u64,
    /// The move of replicas that is in progress, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub moving: Option<MoveInfo>,
    /// The addresses of the agents with a replica, the leader first.
    #[doc(hidden)]
    pub addrs: Vec<std::net::SocketAddr>,
    /// The names of the agents whose replicas do not help to commit: they are down, far behind, full or lost.
    #[doc(hidden)]
    pub impaired: Vec<String>,
    /// The names of the agents that were removed or wiped, and whose replicas therefore never return. An agent that
    /// now has such a name holds no replica of the shard.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[doc(hidden)]
    pub removed: Vec<String>,
    /// The pairs of working voters that cannot reach each other.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[doc(hidden)]
    pub broken_links: Vec<[String; 2]>,
    /// The progress of compaction, if the topic is compacted and the shard has a leader.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub compaction: Option<CompactionStatus>,
}

impl ShardInfo {
    /// Returns the number of voters that store new records.
    #[doc(hidden)]
    pub fn working(&self) -> usize {
        self.voters.iter().filter(|agent| !self.impaired.contains(agent) && !self.removed.contains(agent)).count()
    }
}

/// A move of a shard's replicas to other agents.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MoveInfo {
    /// The names of the agents that lose their replicas, sorted. Empty if the shard only gains replicas.
    pub from: Vec<String>,
    /// The names of the agents that receive replicas, sorted. Empty if the shard only loses replicas.
    pub to: Vec<String>,
    /// The part of the log that the slowest new replica has, from 0 to 99.
    pub percent: u8,
    /// The seconds since the move last made progress, or zero if the shard has no leader.
    pub stalled_secs: u32,
}

/// A request about topics.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TopicRequest {
    /// Lists topics. Any agent answers, also while the main log has no leader. Fails with `NotFound` if a filter matches
    /// nothing.
    List {
        /// Selects the topics.
        filter: TopicFilter,
        /// Whether the leader of the main log must answer, whose catalog is current.
        from_leader: bool,
    },
    /// Creates a topic, and waits until each shard has a leader. Idempotent.
    Create {
        /// The topic's name or its alias.
        name: String,
        /// The topic's size.
        options: TopicOptions,
        /// Random bytes, from which the log ids are derived. They also identify a retry.
        #[serde(with = "serde_bytes")]
        nonce: [u8; 16],
    },
    /// Deletes a topic, and waits until most replicas of each shard are gone. Idempotent. A timeout is reported as
    /// `Unknown`, and names the agents that have not confirmed.
    Delete {
        /// The topic's name.
        name: String,
        /// The number of its first shard, so that a retry never deletes a newer topic of this name.
        first_shard: u32,
    },
    /// A change of what Kafka clients see.
    Kafka(KafkaRequest),
    /// Copies the lost replicas of an agent again, and waits for that. Idempotent.
    Rebuild {
        /// The agent's name.
        agent: String,
        /// The only shard to rebuild, or `None` for all.
        shard: Option<u32>,
    },
    /// Changes the settings of a topic, and returns the topic. Idempotent.
    Alter {
        /// The topic's name.
        name: String,
        /// The number of its first shard, so that a retry never changes a newer topic of this name.
        first_shard: u32,
        /// The settings that change.
        change: Box<TopicChange>,
    },
}

/// The arguments of [`TopicRequest::Alter`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicChange {
    /// The changes to the settings of compaction.
    pub compaction: CompactionChange,
    /// The changes to the settings that Kafka clients have stored. A value of `None` removes the setting.
    pub kafka_config: ConfigChanges,
}

/// An idempotent request about a Kafka name, which may mean a topic or a stream, or about the Kafka ports' settings.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum KafkaRequest {
    /// Creates a topic or a stream, unless the name exists as either. Waits for agents that are away.
    Create(KafkaCreation),
    /// Deletes the topic `name` and hides the records of that stream, unless the name has a later incarnation.
    Delete { name: String, incarnation: u64 },
    /// Changes settings.
    Configure(Vec<(String, String)>),
    /// Changes the stored settings of the stream `name`.
    AlterStream { name: String, changes: ConfigChanges },
}

/// The arguments of [`KafkaRequest::Create`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KafkaCreation {
    /// The name that the Kafka client has asked for.
    pub name: String,
    /// `None` creates a stream.
    pub options: Option<TopicOptions>,
    /// Whether records keep the timestamps of their producers.
    pub keeps_timestamps: bool,
    /// Random bytes that identify a retry.
    #[serde(with = "serde_bytes")]
    pub nonce: [u8; 16],
    /// If set, the leader only checks that the creation would succeed after that of this many other shards.
    pub validate_after: Option<u32>,
}

/// Selects topics.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TopicFilter {
    /// All topics.
    All,
    /// The topic with this name.
    Name(String),
    /// The topic that has the shard with this number.
    Shard(u32),
}

/// The response to a [`TopicRequest`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicResponse {
    /// The selected topics, sorted by name, or the created one.
    pub topics: Vec<TopicInfo>,
    /// Whether this request, or an earlier attempt of it, created the topic.
    pub is_created: bool,
    /// The version of the catalog, which only rises. Zero if the agent has none.
    pub version: u64,
    /// For a list of all topics, the problems that the responding agent and its peers have with their replicas.
    pub problems: Vec<ReplicaProblem>,
    /// For a list of all topics, what those agents report about the logs of shards, and the notices of the main log.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub reported: Vec<LogProblem>,
    /// The notices that 0.1.5 sends and expects apart from `reported`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notices: Vec<LogProblem>,
    /// The notices about credentials. 0.1.5 sends and expects them apart from `notices`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub access_notices: Vec<LogProblem>,
    /// For a list of all topics, the tables and shares that are nearly full.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub nearly_full: Vec<TableUsage>,
    /// For a list of all topics, the acknowledged appends to the open replicas of each of those agents, by its name.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub appends: Vec<(String, u64)>,
    /// Whether the responding agent has left or was removed, and so learns nothing about the shards of others.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_removed: bool,
}

impl TopicResponse {
    /// Removes what names other teams or their credentials.
    pub fn restrict_to_team(&mut self, team: &str) {
        self.access_notices.clear();
        self.nearly_full.retain(|usage| usage.team.as_deref().is_none_or(|owner| owner == team));
    }
}

/// A problem or a notice that an agent reports about a log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogProblem {
    /// The shard's number, or 0 for the main log.
    pub shard: u32,
    /// The name of the reporting agent. Empty in that agent's own report, and in notices about the access table.
    pub agent: String,
    /// The error code, such as `E0120`, if the problem has one.
    pub code: Option<String>,
    /// Control characters are escaped.
    pub text: String,
}

/// A problem with one replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaProblem {
    /// The name of the agent that has the problem.
    pub agent: String,
    /// The shard's number.
    pub shard: u32,
    /// What is wrong.
    pub kind: ReplicaProblemKind,
    /// A sentence without a next step. Control characters are escaped.
    pub what: String,
}

/// The kinds of [`ReplicaProblem`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReplicaProblemKind {
    /// The agent has created the replica's folder before, but it is gone or does not open. The agent takes no part in
    /// the shard.
    Lost,
    /// The replica's folder could not be created or deleted. The agent tries again.
    Disk,
    /// The agent has a folder that is not in the catalog. It is neither opened nor deleted.
    UnknownFolder,
    /// `recover` or `restore` has made a folder for the replica, and the catalog has neither adopted nor declined it.
    Offered,
    /// The replica's folder was renamed, because its log was replaced or declined.
    SetAside,
}

/// The first frame of a stream whose requests concern a shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bind {
    /// The shard's number.
    pub shard: u32,
    /// The id of the shard's log.
    #[serde(with = "serde_bytes")]
    pub log_id: [u8; 16],
    /// The client for which an agent relays the stream. Only an agent's certificate may set it.
    pub relayed_for: Option<RelayedClient>,
}

/// The identity of a client, as verified by the agent that relays its stream.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RelayedClient {
    /// The client's name.
    pub name: String,
    /// `read`, `append` or `admin`; or `agent` for the certificate of an agent.
    pub role: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Stored records and clients in other languages depend on these values.
    #[test]
    fn keys_map_to_fixed_shards() {
        assert_eq!(xxh3_64(b""), 0x2d06_8005_38d3_94c2);
        assert_eq!([1, 2, 12, 128].map(|shards| shard_index(b"", shards)), [0, 0, 2, 22]);
    }

    #[test]
    fn keys_are_spread_evenly() {
        let mut counts = [0u32; 12];
        (0..120_000).for_each(|i| counts[shard_index(format!("user-{i}").as_bytes(), 12) as usize] += 1);
        assert!(counts.iter().all(|count| (9_500..10_500).contains(count)), "{counts:?}");
    }

    #[test]
    fn invalid_names_and_sizes_are_refused() {
        assert_eq!(TopicOptions::new(128).replicas(5).check("orders-2"), Ok(()));
        for (name, options) in [
            ("Orders", TopicOptions::new(1)),
            ("", TopicOptions::new(1)),
            ("orders", TopicOptions::new(0)),
            ("orders", TopicOptions::new(129)),
            ("orders", TopicOptions::new(1).replicas(2)),
        ] {
            assert_eq!(options.check(name).unwrap_err().code, Code::Invalid, "{name} {options:?}");
        }
    }
}
