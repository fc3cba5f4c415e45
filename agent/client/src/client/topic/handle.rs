//! The handle of a topic, which selects shards by key.

use crate::client::compaction::CompactionRound;
use crate::client::error::ClientError;
use crate::client::pool::{Lane, first_success};
use crate::client::routes::{Route, Routes, is_same_topic};
use crate::client::shard_stream::list_on;
use crate::client::{Client, new_nonce, unexpected};
use quorate_protocol::api::{Appended, WriteEffect};
use quorate_protocol::limits::shown;
use quorate_protocol::record::Record;
use quorate_protocol::topics::{KafkaTraits, TopicFilter, TopicInfo, shard_index};
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

/// How long [`Topic::describe`] tries to reach a holder of one shard.
const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(2);

/// A handle of a topic: a fixed set of shards, each of which is a log of its own. Created by [`Client::topic`]. Cloning
/// is cheap.
///
/// A record's key selects its shard, so the records of one key are ordered. Each shard has a [`Client`] with the whole
/// API. Offsets, atomic batches, conditions, idempotency keys and consumers apply within one shard.
///
/// ```no_run
/// # mod quorate { pub use {quorate_client::client, quorate_protocol::record}; }
/// # async fn example(client: quorate::client::Client) -> Result<(), Box<dyn std::error::Error>> {
/// use quorate::client::TailFrom;
/// use quorate::record::Record;
///
/// let orders = client.topic("orders").await?;
/// let record = Record { key: "alice".into(), ..Record::of("2 apples") };
/// orders.of_key("alice").append_once("order-7", &[record]).await?;
///
/// let mut tail = orders.tail(TailFrom::default())?;
/// while let Some(item) = tail.next().await {
///     let item = item?;
///     println!("{}/{}: {}", item.shard, item.offset, item.stored.record.key);
/// }
/// # Ok(()) }
/// ```
///
/// The client of a shard connects to the shard's leader. If it cannot, it uses another holder of a replica, or any
/// agent, which then relays. One reachable address is therefore enough.
///
/// Once the topic is deleted, requests fail with [`Code::NotFound`](quorate_protocol::api::Code::NotFound), even if a new topic
/// has the same name.
#[derive(Clone)]
pub struct Topic(Arc<Inner>);

struct Inner {
    name: String,
    kafka: KafkaTraits,
    routes: Arc<Routes>,
    /// Never empty.
    shards: Vec<Client>,
    /// Selects the shard for the next records without a key.
    turn: AtomicUsize,
}

/// The result of an append to a topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ShardAppended {
    /// The number of the shard that has the records.
    pub shard: u32,
    /// The records' offsets in that shard.
    pub appended: Appended,
}

/// An error that concerns one shard of a topic.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("shard {shard}: {cause}")]
#[non_exhaustive]
pub struct ShardError {
    /// The shard's number.
    pub shard: u32,
    /// The underlying error.
    pub cause: ClientError,
}

impl ShardError {
    #[doc(hidden)]
    pub fn new(shard: u32, cause: ClientError) -> Self {
        Self { shard, cause }
    }
}

impl std::fmt::Debug for Topic {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Topic")
            .field("name", &self.name())
            .field("shards", &self.shards().len())
            .finish_non_exhaustive()
    }
}

impl Topic {
    pub(super) fn new(client: &Client, routes: Arc<Routes>) -> Result<Self, ClientError> {
        let topic = routes.topic();
        let shards = (0..topic.shards.len()).map(|index| client.for_shard(Route::new(Arc::clone(&routes), index)));
        let shards = shards.collect::<Result<_, _>>()?;
        // A random start spreads the records of programs that each append only once.
        let turn = AtomicUsize::new(new_nonce()? as usize);
        Ok(Self(Arc::new(Inner { name: topic.name.clone(), kafka: topic.kafka, routes, shards, turn })))
    }

    /// Returns the topic's name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.0.name
    }

    /// Returns whether Kafka clients know the topic as `name`.
    #[doc(hidden)]
    pub fn has_kafka_name(&self, name: &str) -> bool {
        self.0.routes.topic().kafka_name() == name
    }

    #[doc(hidden)]
    pub fn kafka_traits(&self) -> KafkaTraits {
        self.0.kafka
    }

    /// Returns the clients of all shards, in the order of [`shard_index`].
    #[must_use]
    pub fn shards(&self) -> &[Client] {
        &self.0.shards
    }

    /// Returns the client of the shard that records with this key belong to.
    #[must_use]
    pub fn of_key(&self, key: impl AsRef<[u8]>) -> &Client {
        &self.0.shards[self.index_of(key.as_ref())]
    }

    /// Returns the client of the shard for an append that has the idempotency key `id`, and whose records have no key.
    /// Each shard remembers only its own idempotency keys, so a retry must reach the same one.
    #[must_use]
    pub fn of_id(&self, id: &str) -> &Client {
        self.of_key(id)
    }

    /// Returns the client of each shard in turn, for records without a key. Shards that were last reported without a
    /// leader are skipped, unless that applies to all.
    #[must_use]
    pub fn next_shard(&self) -> &Client {
        &self.0.shards[self.next_index()]
    }

    /// Returns the ids of the shards' logs, as [`Client::log_id`] reports them.
    #[doc(hidden)]
    pub fn log_ids(&self) -> Vec<String> {
        self.last_report().shards.iter().map(|shard| hex::encode(shard.log_id)).collect()
    }

    /// Returns whether the connected agent still lists this topic, and not a newer one of the same name. If so, its
    /// description becomes the [last report](Self::last_report).
    #[doc(hidden)]
    pub async fn is_current(&self) -> bool {
        let listed = self.0.shards[0].list_topics(TopicFilter::Name(self.0.name.clone()), false).await;
        let mut topics = listed.into_iter().flat_map(|found| found.topics);
        let current = topics.find(|topic| is_same_topic(topic, &self.last_report()));
        current.map(|topic| self.0.routes.update(topic)).is_some()
    }

    /// Returns whether a request has found the topic deleted.
    #[doc(hidden)]
    pub fn is_deleted(&self) -> bool {
        self.0.routes.deleted.get().is_some()
    }

    pub(super) fn index_of(&self, key: &[u8]) -> usize {
        shard_index(key, self.0.shards.len() as u32) as usize
    }

    pub(super) fn next_index(&self) -> usize {
        let (topic, count) = (self.last_report(), self.0.shards.len());
        let first = self.0.turn.fetch_add(1, Ordering::Relaxed) % count;
        let skipped = (0..count).position(|i| topic.shards[(first + i) % count].leader.is_some()).unwrap_or(0);
        // The skipped shards use up their turns. Otherwise the shard after them would get all their records.
        self.0.turn.fetch_add(skipped, Ordering::Relaxed);
        (first + skipped) % count
    }

    /// Returns the topic as an agent last reported it. The report is refreshed while any shard is in use.
    #[doc(hidden)]
    pub fn last_report(&self) -> Arc<TopicInfo> {
        self.0.routes.topic()
    }

    /// Appends `records` atomically to one shard: the shard of their keys, or the next in turn if none has a key.
    ///
    /// To append records with many different keys, use [`writer`](Self::writer).
    ///
    /// # Errors
    /// Returns [`ClientError::Invalid`] if the keys belong to different shards. See also [`Client::append`].
    ///
    /// # Cancel safety
    /// If the future is dropped, the append may still be committed.
    pub async fn append(&self, records: &[Record]) -> Result<ShardAppended, ClientError> {
        let rerouted = self.route_tombstones(records, None).await?;
        let (shard, records) = match &rerouted {
            Some((shard, records)) => (*shard, &records[..]),
            None => (self.of_records(records)?.unwrap_or_else(|| self.next_shard()), records),
        };
        Ok(ShardAppended { shard: shard.shard_number(), appended: shard.append(records).await? })
    }

    /// Like [`append`](Self::append), but at most once for the idempotency key `id`, as in [`Client::append_once`]. If
    /// no record has a key, `id` selects the shard.
    ///
    /// A retry must have the same record keys, because another shard would not recognize `id`.
    ///
    /// # Cancel safety
    /// If the future is dropped, the append may still be committed. Retry with the same `id`.
    pub async fn append_once(&self, id: &str, records: &[Record]) -> Result<ShardAppended, ClientError> {
        let rerouted = self.route_tombstones(records, Some(id)).await?;
        let (shard, records) = match &rerouted {
            Some((shard, records)) => (*shard, &records[..]),
            None => (self.of_records(records)?.unwrap_or_else(|| self.of_id(id)), records),
        };
        Ok(ShardAppended { shard: shard.shard_number(), appended: shard.append_once(id, records).await? })
    }

    /// Returns the shard of the records' keys, or `None` if no record has a key.
    #[doc(hidden)]
    pub fn of_records(&self, records: &[Record]) -> Result<Option<&Client>, ClientError> {
        self.of_keys(records.iter().filter_map(Record::effective_key))
    }

    /// Returns the one shard of `keys`, or `None` if there are none.
    #[doc(hidden)]
    pub fn of_keys<'a>(&self, mut keys: impl Iterator<Item = Cow<'a, [u8]>>) -> Result<Option<&Client>, ClientError> {
        let Some(first) = keys.next() else { return Ok(None) };
        let index = self.index_of(&first);
        let Some(other) = keys.find(|key| self.index_of(key) != index) else {
            return Ok(Some(&self.0.shards[index]));
        };
        let [first, other] = [first, other].map(|key| shown(&String::from_utf8_lossy(&key)));
        let why = format!(
            "the keys {first} and {other} belong to different shards, and a batch is atomic only within one; \
             append them separately"
        );
        Err(ClientError::Invalid { why })
    }

    /// Starts a round of compaction in each shard, like [`Client::compact`]. Returns the rounds in any order.
    ///
    /// # Errors
    /// Fails if the topic is not compacted, or a shard has not stored the request. The call can be repeated.
    ///
    /// # Cancel safety
    /// If this is cancelled, some shards may start a round.
    pub async fn compact(&self) -> Result<Vec<CompactionRound>, ClientError> {
        let requests: JoinSet<_> =
            self.shards().iter().cloned().map(|shard| async move { shard.compact().await }).collect();
        let results = requests.join_all().await;
        let effects = results
            .iter()
            .map(|result| result.as_ref().map_or_else(|error| error.effect().into(), |_| WriteEffect::Applied));
        let effect = effects.max().unwrap_or_default();
        results.into_iter().map(|result| result.map_err(|error| error.after(effect))).collect()
    }

    /// Returns the topic's current state, as reported by the leader of each shard. For a shard whose leader cannot be
    /// reached, another agent's last knowledge is returned. Sizes may be two seconds old.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn describe(&self) -> Result<TopicInfo, ClientError> {
        let first = &self.0.shards[0];
        let mut topic = first
            .list_topics(TopicFilter::Name(self.0.name.clone()), false)
            .await
            .and_then(|mut found| found.topics.pop().ok_or_else(|| unexpected("topics")));
        let known = self.0.routes.topic();
        if !topic.as_ref().is_ok_and(|topic| is_same_topic(topic, &known)) {
            // Either the topic was deleted or the connected agent is behind. A holder knows which.
            topic = report_of_holder(first.clone(), Instant::now() + first.timeout()).await.map(|(_, topic)| topic);
        }
        let mut topic = topic?;
        // The first round may find that a shard has another leader than expected, which the second round then asks.
        let mut unconfirmed: Vec<usize> = (0..topic.shards.len()).collect();
        for _ in 0..2 {
            self.0.routes.update(topic.clone());
            let mut by_leader: BTreeMap<_, Vec<usize>> = BTreeMap::new();
            for index in unconfirmed.drain(..) {
                let shard = &topic.shards[index];
                by_leader.entry(shard.leader.clone().ok_or(shard.shard)).or_default().push(index);
            }
            let (mut requests, deadline) = (JoinSet::new(), Instant::now() + first.timeout().min(DESCRIBE_TIMEOUT));
            for indexes in by_leader.into_values() {
                let shard = self.0.shards[indexes[0]].clone();
                requests.spawn(async move { (indexes, report_of_holder(shard, deadline).await) });
            }
            for (indexes, report) in requests.join_all().await {
                let Ok((reporter, report)) = report else { continue };
                for index in indexes {
                    let (old, new) = (&mut topic.shards[index], &report.shards[index]);
                    if new.leader.is_some() && new.leader != old.leader && new.leader != reporter {
                        unconfirmed.push(index);
                    }
                    *old = new.clone();
                }
            }
        }
        self.update_offsets(&mut topic).await;
        topic.state = topic.shards.iter().map(|shard| shard.state).max().unwrap_or(topic.state);
        Ok(topic)
    }

    /// Replaces the offsets, which even a leader takes from its last periodic report, with those of each shard's status.
    async fn update_offsets(&self, topic: &mut TopicInfo) {
        let mut requests = JoinSet::new();
        for (index, shard) in self.0.shards.iter().cloned().enumerate() {
            if topic.shards[index].leader.is_some() {
                requests.spawn(async move { (index, timeout(DESCRIBE_TIMEOUT, shard.status()).await) });
            }
        }
        for (index, status) in requests.join_all().await {
            if let Ok(Ok(status)) = status {
                let shard = &mut topic.shards[index];
                (shard.first, shard.next) = (shard.first.max(status.first), shard.next.max(status.next));
            }
        }
    }
}

/// Requests the topic from the shard's leader, or from another holder. Also returns that agent's name, unless the
/// request was relayed.
async fn report_of_holder(client: Client, deadline: Instant) -> Result<(Option<String>, TopicInfo), ClientError> {
    let shared = &client.shared;
    let route = shared.route().ok_or_else(|| unexpected("topics"))?;
    let request = |link, deadline| {
        let target = shared.target(route, link);
        async move {
            let mut bound = match target.open(Lane::Requests, deadline).await {
                Err(error) if error.is_not_found() => return Ok(Err(error)),
                bound => bound?,
            };
            let found = list_on(&mut bound.stream, TopicFilter::Shard(target.bind.shard), deadline).await?;
            Ok(Ok(((!bound.is_relayed).then(|| bound.slot.welcome().name.clone()), found)))
        }
    };
    let (reporter, mut found) = first_success(|| shared.candidates(route), request, deadline).await??;
    let topic = found.topics.pop().filter(|topic| is_same_topic(topic, &route.routes.topic()));
    Ok((reporter, topic.ok_or_else(|| unexpected("topics"))?))
}
