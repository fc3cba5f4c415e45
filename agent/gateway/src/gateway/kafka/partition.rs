//! Maps Kafka's topics and partitions to logs and streams.
//!
//! A topic has a partition for each shard, and a stream of the main log has one.

use super::codec::request::ByTopic;
use super::error::{Error, ErrorCode};
use super::names::{READ_TIMEOUT, Target, resolve, scoped};
use crate::gateway::caller::Caller;
use futures_util::{StreamExt, stream};
use quorate_client::client::Client;
use quorate_protocol::api::kafka_lookup::StreamView;
use quorate_protocol::compaction::ReadGuard;
use quorate_protocol::limits::STREAM_DEFAULT;
use quorate_protocol::topics::{KafkaTraits, TOPIC_SHARDS_MAX};

/// The number of partitions of one request that are served at a time.
const CONCURRENCY: usize = TOPIC_SHARDS_MAX as usize;

/// A log, and the stream that is read from it.
#[derive(Clone)]
pub(super) struct Partition {
    pub(super) log: Client,
    /// `None` selects all streams of a shard.
    pub(super) stream: Option<String>,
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
                has_siblings: false,
                traits: KafkaTraits { keeps_timestamps: false, is_successor: view.incarnation > 0 },
                view,
            }),
            Target::Topic(topic) => {
                usize::try_from(index).ok().and_then(|at| topic.shards().get(at)).map(|shard| Self {
                    log: shard.with_timeout(READ_TIMEOUT).guarded(ReadGuard::Unchecked),
                    stream: Some(scoped(caller, STREAM_DEFAULT)).filter(|stream| stream != STREAM_DEFAULT),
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
