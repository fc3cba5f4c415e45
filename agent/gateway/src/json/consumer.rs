//! Consumers as JSON, with the age of the oldest record that each has not processed.

use super::time::now;
use quorate_client::client::{Client, ConsumerInfo, Start};
use serde::Serialize;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use tokio::time::{Instant, timeout, timeout_at};

/// Maximum number of consumers for which a listing shows the age of the oldest unprocessed record. The number is
/// limited because finding each age requires a read from the log. The consumers with the lowest offsets have priority.
const AGES_MAX: usize = 100;

/// The consumers that a request concerns.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema), schema(as = Consumers))]
pub struct ConsumersObject {
    /// The version of this object's format.
    pub v: u32,
    /// The consumers that the request has selected.
    pub consumers: Vec<ConsumerObject>,
}

/// A consumer in one shard of a topic.
#[derive(Serialize)]
pub struct ShardConsumerObject {
    /// The consumer's state in this shard.
    #[serde(flatten)]
    pub consumer: ConsumerObject,
    /// The id of the group's worker that owns the consumer, if any.
    pub worker: Option<String>,
}

/// A named reader whose position is stored in the log.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema), schema(as = Consumer))]
pub struct ConsumerObject {
    /// The consumer's name.
    pub name: String,
    /// The stream that the consumer reads, or null for the whole log.
    #[cfg_attr(test, schema(required))]
    pub stream: Option<String>,
    /// The offset from which the consumer continues.
    pub position: u64,
    /// The number of unprocessed records, or null if it is unknown.
    #[cfg_attr(test, schema(required))]
    pub lag: Option<u64>,
    /// Age of the oldest unprocessed record, in seconds, or null if it was not read.
    #[cfg_attr(test, schema(required))]
    pub age_s: Option<u64>,
    /// The client that holds the lease, if any.
    #[cfg_attr(test, schema(required))]
    pub owner: Option<String>,
    /// Whether retention spares the records that the consumer has not processed.
    pub holds_back: bool,
    /// The bytes that retention would delete without this consumer.
    pub holds_bytes: u64,
    /// The seconds without an owner, a Kafka member or a commit in any shard, or null if that was not read.
    #[cfg_attr(test, schema(required))]
    pub idle_s: Option<u64>,
}

/// Adds the age of each consumer's oldest unprocessed record. An age that cannot be read in time is left unknown.
pub async fn describe(client: &Client, consumers: Vec<ConsumerInfo>) -> Vec<ConsumerObject> {
    let object = |ConsumerInfo { name, stream, position, lag, owner, holds_back, holds_bytes, .. }| ConsumerObject {
        name,
        stream,
        position,
        lag,
        age_s: lag.filter(|lag| *lag == 0),
        idle_s: owner.is_some().then_some(0),
        owner,
        holds_back,
        holds_bytes,
    };
    let mut all: Vec<ConsumerObject> = consumers.into_iter().map(object).collect();
    let mut lagging: Vec<&mut ConsumerObject> = all.iter_mut().filter(|consumer| consumer.age_s.is_none()).collect();
    lagging.sort_by_key(|consumer| (consumer.position, Reverse(consumer.lag)));
    let deadline = Instant::now() + client.timeout() / 2;
    for consumer in lagging.into_iter().take(AGES_MAX) {
        let next = client.first_from(Start::Offset(consumer.position), consumer.stream.as_deref());
        let Ok(next) = timeout_at(deadline, next).await else { break };
        let age_s = |time: i64| u64::try_from(now().saturating_sub(time) / 1_000_000).unwrap_or(0);
        consumer.age_s = next.ok().map(|next| next.map_or(0, |item| age_s(item.time)));
    }
    all
}

/// Returns the idle seconds of the consumers `names` in the main log or topic of `log`. The result is empty if a log does
/// not answer in time.
pub async fn idle_seconds(log: &Client, names: BTreeSet<String>) -> BTreeMap<String, u64> {
    let times = timeout(log.timeout() / 2, Box::pin(log.consumer_idle_times(names))).await;
    times.into_iter().flatten().flatten().map(|(name, idle)| (name, idle.as_secs())).collect()
}

/// Adds the idle times to the consumers of the main log or topic of `log`.
pub async fn add_idle_times(log: &Client, mut consumers: Vec<&mut ConsumerObject>) {
    consumers.retain(|consumer| consumer.idle_s.is_none());
    let times = idle_seconds(log, consumers.iter().map(|consumer| consumer.name.clone()).collect()).await;
    consumers.into_iter().for_each(|consumer| consumer.idle_s = times.get(&consumer.name).copied());
}

/// Adds the ages, and the workers that own the consumers. A worker that the leader does not report is left unknown.
pub async fn describe_in_shard(shard: &Client, consumers: Vec<ConsumerInfo>) -> Vec<ShardConsumerObject> {
    let tokens: Vec<Option<u64>> = consumers.iter().map(|info| info.is_owned.then_some(info.token)).collect();
    let has_owner = tokens.iter().any(Option::is_some);
    let workers = if has_owner { shard.workers_by_token().await.unwrap_or_default() } else { BTreeMap::new() };
    let object = |(consumer, token): (ConsumerObject, Option<u64>)| ShardConsumerObject {
        consumer,
        worker: token.and_then(|token| workers.get(&token)).map(|id| format!("{id:016x}")),
    };
    describe(shard, consumers).await.into_iter().zip(tokens).map(object).collect()
}
