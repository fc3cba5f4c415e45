//! Stores the offsets of a group as native consumers without an owner: `GROUP` in a shard, and `GROUP:STREAM` in the main
//! log.

use crate::gateway::caller::Caller;
use crate::gateway::kafka::codec::request::ByTopic;
use crate::gateway::kafka::error::{Error, ErrorCode};
use crate::gateway::kafka::partition::{Partition, READ_TIMEOUT, WRITE_TIMEOUT, check_name, scoped};
use quorate_client::client::{Class, ClientError, Code, Start, new_nonce};
use quorate_protocol::api::{Commit, ConsumerRequest};
use std::collections::BTreeMap;

/// The maximum number of streams whose offsets are returned for a request that names none.
const STREAMS_MAX: usize = 1000;

/// Converts an error. Clients retry `COORDINATOR_LOAD_IN_PROGRESS` without leaving their group.
fn failed(error: ClientError) -> Error {
    Error::of_client(&error, ErrorCode::TopicAuthorizationFailed, ErrorCode::CoordinatorLoadInProgress)
}

/// Returns the partition, and the name of the group's consumer in its log.
async fn find(caller: &Caller, group: &str, (name, index): (&str, i32)) -> Result<(Partition, String), Error> {
    let partition = Partition::find(caller, name, index).await;
    let partition = partition.map_err(|error| error.retriable_as(ErrorCode::CoordinatorLoadInProgress))?;
    let stream = partition.stream.as_ref().filter(|_| partition.log.shard_number() == 0);
    let consumer = stream.map_or_else(|| group.to_owned(), |stream| format!("{group}:{stream}"));
    Ok((partition, consumer))
}

/// Returns the committed offset, or -1 if there certainly is none.
pub(super) async fn fetch(caller: &Caller, group: &str, partition: (&str, i32)) -> Result<i64, Error> {
    let (Partition { log, .. }, consumer) = match find(caller, group, partition).await {
        Err(Error { code: ErrorCode::UnknownTopicOrPartition | ErrorCode::InvalidTopic, .. }) => return Ok(-1),
        found => found?,
    };
    // A deposed leader would list its consumers too, but cannot pass a barrier.
    log.barrier().await.map_err(failed)?;
    Ok(log.consumer_info(&consumer).await.map_err(failed)?.map_or(-1, |info| info.position as i64))
}

/// Returns the partitions in which the group may have offsets: all those of topics, and its streams.
pub(super) async fn candidates(caller: &Caller, group: &str) -> Result<ByTopic<()>, Error> {
    let (main, prefix) = (caller.client.with_timeout(READ_TIMEOUT), format!("{group}:{}", scoped(caller, "")));
    let consumers = main.consumers_after(&prefix, STREAMS_MAX).await.map_err(failed)?;
    let streams = consumers.iter().filter_map(|consumer| consumer.name.strip_prefix(&prefix));
    let mut sizes: BTreeMap<_, _> =
        streams.filter(|name| check_name(caller, name).is_ok()).map(|name| (name.to_owned(), 1)).collect();
    sizes.extend(main.topics().await.map_err(failed)?.into_iter().map(|topic| (topic.name, topic.shards.len() as i32)));
    Ok(sizes.into_iter().map(|(name, size)| (name, (0..size).map(|index| (index, ())).collect())).collect())
}

pub(super) async fn commit(caller: &Caller, group: &str, partition: (&str, i32), offset: i64) -> Result<(), Error> {
    let offset = u64::try_from(offset)
        .map_err(|_| Error::new(ErrorCode::InvalidRequest, "a negative offset cannot be committed"))?;
    let (partition, consumer) = find(caller, group, partition).await?;
    // In a task of its own, so that a client that disconnects does not leave a new consumer owned.
    let moved = tokio::spawn(async move { move_consumer(&partition, &consumer, offset).await });
    moved.await.map_err(|_| ErrorCode::NotCoordinator)?.map_err(|error| match error.class() {
        // The table of consumers, or the team's share of it, is full.
        Class::Code(Code::Refused | Code::Invalid) => Error::new(ErrorCode::UnknownServerError, error),
        _ => failed(error),
    })
}

/// Moves the consumer `name` to exactly `position`, and creates it if necessary.
///
/// `Client::seek_consumer` would round the position up to the stream's next record.
async fn move_consumer(partition: &Partition, name: &str, position: u64) -> Result<(), ClientError> {
    let (log, number) = (partition.log.with_timeout(WRITE_TIMEOUT), next_sequence_number(partition, position).await?);
    let seek = ConsumerRequest::Seek { name: name.into(), position, number };
    match log.consumer_request(seek.clone()).await {
        Err(error) if error.is_not_found() => {}
        result => return result.map(drop),
    }
    let (stream, begin, claim, who) = (partition.stream.clone(), Some(position), new_nonce()?, String::new());
    let open = ConsumerRequest::Open {
        name: name.into(),
        stream,
        begin,
        claim,
        takes_over: false,
        holds_back: false,
        number,
        who,
    };
    for opened in log.consumer_request(open).await? {
        let commit = Commit {
            consumer: opened.name,
            token: opened.token,
            position: opened.position,
            number: opened.number.unwrap_or(0),
        };
        log.commit_consumer(commit, true).await?;
    }
    // Another request may have created the consumer first, at another position.
    log.consumer_request(seek).await.map(drop)
}

/// Returns the sequence number of the stream's first record from `position` on, or 0 if that is unknown. The consumer's
/// lag is computed from it.
async fn next_sequence_number(Partition { log, stream, .. }: &Partition, position: u64) -> Result<u64, ClientError> {
    let Some(stream) = stream else { return Ok(0) };
    match log.read_your_writes().stream_info(stream).await? {
        None => return Ok(1),
        Some(info) if info.ends_before(position) => return Ok(info.records + 1),
        Some(_) => {}
    }
    match log.first_from(Start::Offset(position), Some(stream)).await {
        Err(error) if error.is_not_found() => Ok(0),
        found => Ok(found?.map_or(0, |item| item.stored.seq)),
    }
}
