//! Maps Kafka's topics and partitions to logs and streams.
//!
//! A topic's Kafka name has a partition for each shard. Any other name is a stream of the main log, with one partition.

use super::codec::request::ByTopic;
use super::error::{Error, ErrorCode};
use crate::gateway::caller::Caller;
use futures_util::future::try_join_all;
use futures_util::{StreamExt, stream};
use quorate_client::client::{Class, Client, ClientError, Code, Topic};
use quorate_protocol::kafka_names::{self, STORE, created_key};
use quorate_protocol::limits::{STREAM_BYTES_MAX, STREAM_DEFAULT, shown};
use quorate_protocol::topics::{TOPIC_SHARDS_MAX, TopicFilter, TopicInfo};
use std::time::Duration;

/// The timeout of each lookup and read. Kafka's clients retry, and may then choose another broker.
pub(super) const READ_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout of a write whose request has none. It allows for several slow syncs, and clients wait 30 s by default.
pub(super) const WRITE_TIMEOUT: Duration = Duration::from_secs(15);
/// The number of partitions of one request that are served at a time.
const CONCURRENCY: usize = TOPIC_SHARDS_MAX as usize;
/// Up to this many topics are looked up one by one. The list of all may describe thousands of shards.
const NAMED_LOOKUPS_MAX: usize = 32;

/// A log, and the stream that is read from it.
#[derive(Clone)]
pub(super) struct Partition {
    pub(super) log: Client,
    /// `None` selects all streams of a shard.
    pub(super) stream: Option<String>,
    /// Whether the log is one of several shards.
    pub(super) has_siblings: bool,
}

/// Returns the native name of a stream or group. Those of a team's member begin with `TEAM/`.
pub(super) fn scoped(caller: &Caller, name: &str) -> String {
    caller.name.split_once('/').map_or_else(|| name.into(), |(team, _)| format!("{team}/{name}"))
}

/// Validates the name of a Kafka topic.
pub(super) fn check_name(caller: &Caller, name: &str) -> Result<(), Error> {
    let max = STREAM_BYTES_MAX - scoped(caller, "").len();
    if kafka_names::is_valid(name) && name.len() <= max {
        return Ok(());
    }
    let why =
        format!("the topic name {} is not valid; use 1 to {max} of the characters A-Z a-z 0-9 . _ -", shown(name));
    Err(Error::new(ErrorCode::InvalidTopic, why))
}

/// Converts the error of a lookup of topics.
pub(super) fn lookup_failed(error: ClientError) -> Error {
    Error::of_client(&error, ErrorCode::TopicAuthorizationFailed, ErrorCode::LeaderNotAvailable)
}

/// Converts the error of a creation or deletion.
pub(super) fn change_failed(error: ClientError) -> Error {
    let code = if error.is_temporary() { ErrorCode::RequestTimedOut } else { ErrorCode::PolicyViolation };
    Error::of_client(&error, ErrorCode::TopicAuthorizationFailed, code)
}

/// Lists the topics that have the given Kafka names, and perhaps others. Without `names`, it lists all.
pub(super) async fn list_topics(
    main: &Client,
    names: Option<&[&str]>,
    from_leader: bool,
) -> Result<Vec<TopicInfo>, ClientError> {
    if let Some(names) = names.filter(|names| names.len() <= NAMED_LOOKUPS_MAX) {
        let look_up = async |name: &&str| match main
            .list_topics(TopicFilter::Name(kafka_names::native(name).into()), from_leader)
            .await
        {
            Err(error) if error.class() == Class::Code(Code::NotFound) => Ok(Vec::new()),
            found => found.map(|found| found.topics),
        };
        let lookups: Vec<_> = names.iter().map(look_up).collect();
        match try_join_all(lookups).await {
            // The list of all is also available to a team, and from an agent that is too old to have topics.
            Err(error) if !error.is_temporary() => {}
            found => return found.map(|found| found.concat()),
        }
    }
    Ok(main.list_topics(TopicFilter::All, from_leader).await?.topics)
}

/// Like [`list_topics`], as the main log's leader knows them.
pub(super) async fn confirmed_topics(caller: &Caller, names: Option<&[&str]>) -> Result<Vec<TopicInfo>, ClientError> {
    let main = caller.client.with_timeout(READ_TIMEOUT);
    caller.leaders.elected(0).await?;
    let topics = caller.leaders.while_led(0, list_topics(&main, names, true)).await??;
    caller.topics.retain(names, &topics);
    Ok(topics)
}

/// Returns the topic `name`, or `None` if the name means a stream.
pub(super) async fn find_topic(caller: &Caller, name: &str) -> Result<Option<Topic>, Error> {
    check_name(caller, name)?;
    let main = caller.client.with_timeout(READ_TIMEOUT);
    caller.topics.find(&main, name, confirmed_topics(caller, Some(&[name]))).await.map_err(lookup_failed)
}

/// What an admin's name for a Kafka topic refers to.
pub(super) struct Existing {
    pub(super) topic: Option<TopicInfo>,
    /// Whether the stream of that name has ever had a record.
    pub(super) has_records: bool,
    /// Whether the stream was created as a topic with one partition.
    pub(super) is_remembered: bool,
}

impl Existing {
    /// Asks the leader, because the caller's cache may still have a topic that was just deleted.
    pub(super) async fn find(caller: &Caller, name: &str) -> Result<Self, Error> {
        check_name(caller, name)?;
        let main = caller.client.with_timeout(READ_TIMEOUT).read_your_writes();
        let topics = confirmed_topics(caller, Some(&[name])).await.map_err(lookup_failed)?;
        Ok(Self {
            topic: topics.into_iter().find(|topic| topic.kafka_name() == name),
            has_records: main.stream_info(name).await.map_err(lookup_failed)?.is_some(),
            is_remembered: main.kv(STORE).get(created_key(name)).await.map_err(lookup_failed)?.is_some(),
        })
    }
}

impl Partition {
    /// Looks a partition up. Fails if its log has no leader.
    pub(super) async fn find(caller: &Caller, name: &str, index: i32) -> Result<Self, Error> {
        let (log, stream, has_siblings) = match find_topic(caller, name).await? {
            None => (Some(caller.client.clone()).filter(|_| index == 0), Some(scoped(caller, name)), false),
            Some(topic) => {
                let shard = usize::try_from(index).ok().and_then(|index| topic.shards().get(index).cloned());
                let stream = Some(scoped(caller, STREAM_DEFAULT)).filter(|stream| stream != STREAM_DEFAULT);
                (shard, stream, topic.shards().len() > 1)
            }
        };
        let log = log.ok_or(ErrorCode::UnknownTopicOrPartition)?.with_timeout(READ_TIMEOUT);
        caller.leaders.elected(log.shard_number()).await.map_err(|error| {
            Error::new(ErrorCode::NotLeaderOrFollower, format!("partition {index} of {name} is unavailable: {error}"))
        })?;
        Ok(Self { log, stream, has_siblings })
    }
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
