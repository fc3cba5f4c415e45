//! Maps Kafka's topics and partitions to logs and streams.
//!
//! A topic has a partition for each shard, and a stream of the main log has one.

use super::backend::{KafkaBackend, Privilege};
use super::codec::request::ByTopic;
use super::error::{Error, ErrorCode};
use super::names::{READ_TIMEOUT, Target, resolve, scoped};
use crate::gateway::caller::Caller;
use futures_util::{StreamExt, stream};
use quorate_client::client::{Client, ClientError, Item, Start};
use quorate_protocol::access::team_of;
use quorate_protocol::api::kafka_lookup::StreamView;
use quorate_protocol::compaction::ReadGuard;
use quorate_protocol::limits::STREAM_DEFAULT;
use quorate_protocol::topics::{KafkaTraits, TOPIC_SHARDS_MAX};

/// The number of partitions of one request that are served at a time.
const CONCURRENCY: usize = TOPIC_SHARDS_MAX as usize;

/// A log, and the stream that is written to it and read from it.
#[derive(Clone)]
pub(super) struct Partition {
    pub(super) log: Client,
    /// `None` selects all streams of a shard.
    pub(super) stream: Option<String>,
    /// Whether a team also reads the stream `default` of a shard, in addition to its own.
    pub(super) adds_default: bool,
    /// The topic's `max.message.bytes`, if a client has set that.
    pub(super) batch_bytes_max: Option<usize>,
    /// Whether the log is one of several shards.
    pub(super) has_siblings: bool,
    pub(super) traits: KafkaTraits,
    /// The default for a shard.
    pub(super) view: StreamView,
}

impl Partition {
    /// Looks a partition up.
    pub(super) async fn locate(caller: &Caller, name: &str, index: i32) -> Result<Self, Error> {
        let partition = match resolve(caller, name).await? {
            Target::Stream(view) => (index == 0).then(|| Self {
                log: caller.client.with_timeout(READ_TIMEOUT),
                stream: Some(scoped(caller, name)),
                adds_default: false,
                batch_bytes_max: view.batch_bytes_max.map(|bytes| bytes as usize),
                has_siblings: false,
                traits: KafkaTraits { keeps_timestamps: false, is_successor: view.incarnation > 0 },
                view,
            }),
            Target::Topic(topic) => {
                usize::try_from(index).ok().and_then(|at| topic.shards().get(at)).map(|shard| Self {
                    log: shard.with_timeout(READ_TIMEOUT).guarded(ReadGuard::Unchecked),
                    stream: Some(scoped(caller, STREAM_DEFAULT)).filter(|stream| stream != STREAM_DEFAULT),
                    adds_default: false,
                    batch_bytes_max: topic.last_report().kafka_config.batch_bytes_max().map(|bytes| bytes as usize),
                    has_siblings: topic.shards().len() > 1,
                    traits: topic.kafka_traits(),
                    view: StreamView::default(),
                })
            }
        };
        partition.ok_or(ErrorCode::UnknownTopicOrPartition.into())
    }

    /// Like [`locate`](Self::locate), but fails if the partition's log has no leader.
    pub(super) async fn find(caller: &Caller, name: &str, index: i32) -> Result<Self, Error> {
        let partition = Self::locate(caller, name, index).await?;
        caller.leaders.elected(partition.log.shard_number()).await.map_err(|error| {
            Error::new(ErrorCode::NotLeaderOrFollower, format!("partition {index} of {name} is unavailable: {error}"))
        })?;
        Ok(partition)
    }

    pub(super) fn identity(&self) -> Identity {
        Identity { shard: self.log.shard_number(), incarnation: self.view.incarnation }
    }

    pub(super) fn extent(&self) -> Extent {
        Extent { shard: self.log.shard_number(), stream_start: self.stream.as_ref().map(|_| self.view.start) }
    }

    /// Returns the partition as a reader sees it. `has_grant` is the result of [`has_default_grant`].
    pub(super) fn for_reader(self, has_grant: bool) -> Self {
        Self { adds_default: has_grant && self.stream.is_some() && self.log.shard_number() > 0, ..self }
    }

    /// Iterates over the streams that are read. A whole shard has none.
    pub(super) fn streams(&self) -> impl Iterator<Item = &str> {
        self.stream.as_deref().into_iter().chain(self.adds_default.then_some(STREAM_DEFAULT))
    }

    /// Returns the stream that is read, if there is exactly one. Any other reader must check [`selects`](Self::selects).
    pub(super) fn only_stream(&self) -> Option<&str> {
        self.stream.as_deref().filter(|_| !self.adds_default)
    }

    /// Returns whether the stream of `item` belongs to the partition. A team may be allowed to read further ones.
    pub(super) fn selects(&self, item: &Item) -> bool {
        !self.adds_default || self.streams().any(|stream| stream == item.stored.record.stream)
    }

    /// Returns the partition's first record from `start` on. The result is linearizable.
    pub(super) async fn first_from(&self, start: Start) -> Result<Option<Item>, ClientError> {
        let own = self.log.first_from(start, self.stream.as_deref()).await?;
        let granted = if self.adds_default { self.log.first_from(start, Some(STREAM_DEFAULT)).await? } else { None };
        Ok(own.into_iter().chain(granted).min_by_key(|item| item.offset))
    }
}

/// Returns whether `caller` belongs to a team that may read the stream `default`, to which clients without a team write.
pub(super) fn has_default_grant(backend: &dyn KafkaBackend, caller: &Caller) -> bool {
    team_of(&caller.name).is_some() && backend.authorize(caller, Privilege::ReadStream(STREAM_DEFAULT)).is_ok()
}

/// The part of a log that a partition covers.
#[derive(Clone, Copy, Debug)]
pub(super) struct Extent {
    shard: u32,
    /// The offset at which a partition of selected streams begins. `None` for a whole shard.
    stream_start: Option<u64>,
}

impl Extent {
    /// Returns the partition's earliest offset, if this agent knows it without a request.
    ///
    /// Once a log is trimmed, a stream may begin anywhere before the log's first offset. Clients would take a higher offset
    /// for a loss of records. librdkafka seeks to the reported offset, so a lower one would be out of range.
    pub(super) fn log_start(self, backend: &dyn KafkaBackend) -> Option<u64> {
        let first = backend.first_offset(self.shard)?;
        self.stream_start.map_or(Some(first), |start| (first <= start).then_some(start))
    }
}

/// Distinguishes the partitions that have had the same name and index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Identity {
    shard: u32,
    incarnation: u64,
}

/// Replaces the value of each partition. `map` gets the topic's name, the partition's index and its value.
pub(super) fn map_partitions<T, R>(topics: ByTopic<T>, mut map: impl FnMut(&str, i32, T) -> R) -> ByTopic<R> {
    let topics = topics.into_iter().map(|(name, partitions)| {
        let partitions = partitions.into_iter().map(|(index, value)| (index, map(&name, index, value))).collect();
        (name, partitions)
    });
    topics.collect()
}

/// Like [`map_partitions`], but `serve` is asynchronous. Partitions start in order, and proceed concurrently.
pub(super) async fn serve_partitions<T, F: Future>(
    topics: ByTopic<T>,
    serve: impl Fn(String, i32, T) -> F,
) -> ByTopic<F::Output> {
    let mut inputs = Vec::new();
    let shape = map_partitions(topics, |_, index, value| inputs.push((index, value)));
    let topic_indexes =
        shape.iter().enumerate().flat_map(|(at, (_, partitions))| std::iter::repeat_n(at, partitions.len()));
    let inputs: Vec<_> = topic_indexes.zip(inputs).collect();
    let served = stream::iter(inputs).map(|(topic, (index, value))| serve(shape[topic].0.clone(), index, value));
    let mut outputs = served.buffered(CONCURRENCY).collect::<Vec<_>>().await.into_iter();
    map_partitions(shape, |_, _, ()| outputs.next().expect("each partition has an output"))
}
