//! Reads the retention policies of topics, and refuses the records that they would delete before their timestamps.
//!
//! Kafka counts a record's age from its timestamp, and a log from its append. The agent's own client reads the policies.
//! A team may not, because a log's status names the consumers of other teams.

use super::error::{Error, ErrorCode};
use super::partition::Partition;
use crate::gateway::logs::TopicCache;
use quorate_client::client::{Client, ClientError};
use quorate_protocol::api::kafka_lookup::LOOKUP_TTL;
use quorate_protocol::api::stream_policy::StreamPolicyProtocol;
use quorate_protocol::kafka_names;
use quorate_protocol::limits::STREAM_DEFAULT;
use quorate_protocol::retention::{Policy, RetentionRequest};
use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{SystemTime, UNIX_EPOCH};
use tokio::time::Instant;

/// How far a producer's clock may be ahead of the agent's.
const CLOCK_SKEW_MS: i64 = 60_000;

/// The policies that apply to the records of one stream in one log.
#[derive(Clone, Copy, Default)]
pub(super) struct Applicable {
    pub(super) of_log: Policy,
    pub(super) of_stream: Policy,
}

impl Applicable {
    /// Reads the policies of `log` and of its `stream`.
    pub(super) async fn read(log: &Client, stream: Option<&str>) -> Result<Self, ClientError> {
        let of_stream = match stream {
            Some(stream) => log.query_machine::<StreamPolicyProtocol>(&stream.into()).await?,
            None => Policy::default(),
        };
        Ok(Self { of_log: log.keep(RetentionRequest::Show).await?.policy, of_stream })
    }

    /// Returns the lower limit on age, which is the one that takes effect.
    pub(super) fn age_ms(self) -> Option<u64> {
        self.of_log.age_us.into_iter().chain(self.of_stream.age_us).min().map(|age_us| age_us / 1000)
    }
}

/// A shard's number, and a stream in it.
type Key = (u32, Option<String>);

/// The policies of the partitions that producers write to.
pub(super) struct Policies {
    own_client: Client,
    topics: TopicCache,
    /// The policies that were read within the last [`LOOKUP_TTL`], with the time of each request.
    recent: Mutex<HashMap<Key, (Applicable, Instant)>>,
}

impl Policies {
    pub(super) fn new(own_client: Client) -> Self {
        Self { own_client, topics: TopicCache::default(), recent: Mutex::default() }
    }

    fn recent(&self) -> MutexGuard<'_, HashMap<Key, (Applicable, Instant)>> {
        self.recent.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Reads the policies of `stream` in a partition of a topic with shards.
    pub(super) async fn read(&self, (name, index): (&str, i32), stream: Option<&str>) -> Result<Applicable, Error> {
        let failed = |error| Error::new(ErrorCode::NotLeaderOrFollower, error);
        let topic = self.topics.get(&self.own_client, &kafka_names::native(name)).await.map_err(failed)?;
        let shard = topic.shards().get(index as usize).ok_or(ErrorCode::NotLeaderOrFollower)?;
        Applicable::read(shard, stream).await.map_err(failed)
    }

    /// Fails if a record that is appended to `partition` now would expire before its timestamp `time_ms`.
    pub(super) async fn check_timestamp(
        &self,
        partition: &Partition,
        address: (&str, i32),
        time_ms: i64,
    ) -> Result<(), Error> {
        let now_ms = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as i64;
        let Ok(ahead_ms) = u64::try_from(time_ms.saturating_sub(now_ms + CLOCK_SKEW_MS)) else { return Ok(()) };
        let exceeded_limit = |policies: Applicable| policies.age_ms().filter(|age_ms| ahead_ms > *age_ms);
        let key = (partition.log.shard_number(), partition.stream.clone());
        // A refusal is final for the producer, so it never relies on the cache.
        let cached = self.recent().get(&key).filter(|(_, at)| at.elapsed() < LOOKUP_TTL).map(|(policies, _)| *policies);
        if cached.is_some_and(|policies| exceeded_limit(policies).is_none()) {
            return Ok(());
        }
        let asked_at = Instant::now();
        let policies = Box::pin(self.read(address, Some(key.1.as_deref().unwrap_or(STREAM_DEFAULT)))).await?;
        let mut recent = self.recent();
        if recent.len() == recent.capacity() {
            recent.retain(|_, (_, at)| at.elapsed() < LOOKUP_TTL);
        }
        recent.insert(key, (policies, asked_at));
        exceeded_limit(policies).map_or(Ok(()), |age_ms| {
            let why = format!(
                "a record for {} is stamped {} s ahead, but would be deleted {age_ms} ms after its append; \
                 raise retention.ms, or check the producer's clock",
                address.0,
                (time_ms - now_ms) / 1000
            );
            Err(Error::new(ErrorCode::InvalidTimestamp, why))
        })
    }
}
