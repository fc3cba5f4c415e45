//! Stores the offsets of a group as native consumers without an owner: `GROUP` in a shard, and `GROUP:STREAM` in the main
//! log.
//!
//! A commit has two steps. The first writes the coordinator's token to the log if necessary, and reads the epoch of the
//! fence. The second is conditional on both. It is left out if the first shows that the commit changes nothing.

use super::coordinator::CommitOrder;
use super::last_commits::{RunningCommit, StoredCommit};
use super::offset_index::Partitions;
use crate::gateway::caller::Caller;
use crate::gateway::kafka::codec::request::{ByTopic, Committed};
use crate::gateway::kafka::error::{Error, ErrorCode};
use crate::gateway::kafka::names::{READ_TIMEOUT, WRITE_TIMEOUT, check_name, confirmed_topics, scoped};
use crate::gateway::kafka::partition::{Partition, map_partitions, serve_partitions};
use quorate_client::client::{Class, Client, ClientError, Code, Start};
use quorate_protocol::api::ReadLevel;
use quorate_protocol::api::group_offsets::CommitNoteProtocol;
use quorate_protocol::api::{ConsumerRequest, TailFrom};
use quorate_protocol::codec;
use quorate_protocol::consumers::FencedCommit;
use quorate_protocol::topics::{TopicInfo, TopicState::Deleting};
use xxhash_rust::xxh3::xxh3_128;

/// The maximum number of streams whose offsets are returned for a request that names none.
const STREAMS_MAX: usize = 1000;
/// The number of consumers in the first page of a group's streams. Most groups read fewer.
const FIRST_PAGE: usize = 16;
/// The error of a commit for which the log has no capacity.
const COMMIT_REFUSED: ErrorCode = ErrorCode::UnknownServerError;

/// Converts an error. Clients retry `COORDINATOR_LOAD_IN_PROGRESS` without leaving their group.
pub(super) fn failed(error: ClientError) -> Error {
    Error::of_client(&error, ErrorCode::TopicAuthorizationFailed, ErrorCode::CoordinatorLoadInProgress)
}

/// Converts the error of a fence or a commit. Clients do not retry if the table of consumers is full, or their share of it.
fn write_failed(error: ClientError, full: ErrorCode) -> Error {
    match error.class() {
        Class::Code(Code::Refused | Code::Invalid) => Error::new(full, error),
        _ => failed(error),
    }
}

/// Returns whether a commit with this error was certainly not stored.
pub(super) fn is_refusal(error: &Error) -> bool {
    matches!(error.code, COMMIT_REFUSED | ErrorCode::UnknownTopicOrPartition | ErrorCode::InvalidTopic)
}

async fn find_partition(caller: &Caller, topic: &str, index: i32) -> Result<Partition, Error> {
    let partition = Partition::find(caller, topic, index).await;
    partition.map_err(|error| error.retriable_as(ErrorCode::CoordinatorLoadInProgress))
}

/// Returns the name of the consumer that stores the offset of `group` in the log of `partition`.
fn consumer_name(group: &str, partition: &Partition) -> String {
    match &partition.stream {
        // The main log has many partitions, one for each stream.
        Some(stream) if partition.log.shard_number() == 0 => format!("{group}:{stream}"),
        _ => group.to_owned(),
    }
}

/// Runs `work` while `log` has a leader.
pub(super) async fn while_led<T>(
    caller: &Caller,
    log: &Client,
    work: impl Future<Output = Result<T, ClientError>>,
) -> Result<T, Error> {
    caller.leaders.while_led(log.shard_number(), work).await.map_err(failed)?.map_err(failed)
}

/// Returns each committed offset, or -1 if there certainly is none. With a coordinator's `token`, no earlier
/// coordinator can change them afterwards, and the request fails if a log has no capacity for a missing offset.
///
/// The first error ends the whole request, because clients retry no error of a single partition.
pub(super) async fn fetch(
    caller: &Caller,
    group: &str,
    partitions: ByTopic<()>,
    token: Option<u64>,
) -> Result<ByTopic<Committed>, Error> {
    let (errors, mut first_error) = tokio::sync::mpsc::channel(1);
    let errors = &errors;
    let serve = |topic: String, index, ()| async move {
        match fetch_one(caller, group, &topic, index, token).await {
            Ok(offset) => offset,
            Err(error) => {
                let _ = errors.try_send(error);
                std::future::pending().await
            }
        }
    };
    tokio::select! {
        offsets = serve_partitions(partitions, serve) => Ok(offsets),
        Some(error) = first_error.recv() => Err(error),
    }
}

async fn fetch_one(
    caller: &Caller,
    group: &str,
    topic: &str,
    index: i32,
    token: Option<u64>,
) -> Result<Committed, Error> {
    let partition = match find_partition(caller, topic, index).await {
        Err(Error { code: ErrorCode::UnknownTopicOrPartition | ErrorCode::InvalidTopic, .. }) => {
            return Ok(Committed::NONE);
        }
        found => found?,
    };
    let name = consumer_name(group, &partition);
    let Partition { log, stream, .. } = partition;
    let consumer = match token {
        Some(token) => {
            let log = log.with_timeout(WRITE_TIMEOUT);
            let fenced = caller.leaders.while_led(log.shard_number(), log.fence_consumer(&name, stream, token)).await;
            fenced.map_err(failed)?.map_err(|error| write_failed(error, ErrorCode::PolicyViolation))?.consumer
        }
        None => {
            // A deposed leader would list its consumers too, but cannot pass a barrier.
            while_led(caller, &log, log.barrier()).await?;
            while_led(caller, &log, log.consumer_info(&name)).await?
        }
    };
    if consumer.is_none() {
        return Ok(Committed::NONE);
    }
    let stored = while_led(caller, &log, log.query_machine::<CommitNoteProtocol>(&name)).await?;
    Ok(stored.map_or(Committed::NONE, |(position, note)| Committed { offset: position.cast_signed(), note }))
}

/// Deletes the offset of `group` in a partition, if it has one. A native consumer of that name stays.
pub(super) async fn delete(caller: &Caller, group: &str, topic: &str, index: i32) -> Result<(), Error> {
    let partition = find_partition(caller, topic, index).await?;
    let log = partition.log.with_timeout(WRITE_TIMEOUT);
    let name = consumer_name(group, &partition);
    if !log.group_offsets(&name).await.map_err(failed)?.contains(&name) {
        return Ok(());
    }
    log.drop_consumer(&name).await.map_err(|error| match error.class() {
        // A native client owns the consumer.
        Class::Code(Code::Conflict) => Error::new(ErrorCode::GroupSubscribedToTopic, error),
        _ => failed(error),
    })
}

/// Returns those of `candidates` in which the group has an offset. It writes no fence.
pub(super) async fn committed(caller: &Caller, group: &str, candidates: ByTopic<()>) -> Result<ByTopic<()>, Error> {
    let mut topics = fetch(caller, group, candidates, None).await?;
    topics.iter_mut().for_each(|(_, all)| all.retain(|(_, committed)| committed.offset != -1));
    topics.retain(|(_, all)| !all.is_empty());
    Ok(map_partitions(topics, |_, _, _| ()))
}

/// Returns the streams for which the main log has a consumer of `group`.
pub(super) async fn candidate_streams(caller: &Caller, group: &str) -> Result<ByTopic<()>, Error> {
    let main = caller.client.with_timeout(READ_TIMEOUT);
    let prefix = format!("{group}:{}", scoped(caller, ""));
    while_led(caller, &main, main.barrier()).await?;
    let mut consumers = while_led(caller, &main, main.consumers_after(&prefix, FIRST_PAGE)).await?;
    if consumers.get(FIRST_PAGE - 1).is_some_and(|last| last.name.starts_with(&prefix)) {
        consumers = while_led(caller, &main, main.consumers_after(&prefix, STREAMS_MAX)).await?;
    }
    let streams = consumers.iter().filter_map(|consumer| consumer.name.strip_prefix(&prefix));
    Ok(streams.filter(|name| check_name(caller, name).is_ok()).map(|name| (name.to_owned(), vec![(0, ())])).collect())
}

/// Returns the partitions in `index` that exist, or without one those of all topics with shards.
pub(super) async fn candidate_shards(caller: &Caller, index: Option<&Partitions>) -> Result<ByTopic<()>, Error> {
    let names = index.map(|index| Vec::from_iter(index.keys().map(String::as_str)));
    let topics = confirmed_topics(caller, names.as_deref()).await.map_err(failed)?;
    let partitions = topics.iter().filter(|topic| topic.state != Deleting).map(|topic| {
        let name = topic.kafka_name();
        let is_listed = |at: &i32| index.is_none_or(|index| index.get(name).is_some_and(|all| all.contains(at)));
        (name.to_owned(), Vec::from_iter((0..topic.shards.len() as i32).filter(is_listed).map(|at| (at, ()))))
    });
    Ok(partitions.filter(|(_, all)| !all.is_empty()).collect())
}

/// Returns the topics that can have offsets. A deletion lasts until all holders have confirmed it.
pub(super) async fn live_topics(caller: &Caller) -> Result<Vec<TopicInfo>, Error> {
    Ok(confirmed_topics(caller, None)
        .await
        .map_err(failed)?
        .into_iter()
        .filter(|topic| topic.state != Deleting)
        .collect())
}

/// A commit that remains to be stored.
pub(super) struct Prepared {
    log: Client,
    commit: FencedCommit,
    running: RunningCommit,
    /// See [`StoredCommit::content`].
    content: u128,
}

/// Performs the first step of a commit. Returns `None` if the log has the same commit already.
pub(super) async fn prepare(
    caller: &Caller,
    group: &str,
    (topic, index): (&str, i32),
    (Committed { offset, note }, running): (Committed, RunningCommit),
    CommitOrder { token, counter }: CommitOrder,
) -> Result<Option<Prepared>, Error> {
    let partition = find_partition(caller, topic, index).await?;
    let name = consumer_name(group, &partition);
    let log = partition.log.with_timeout(WRITE_TIMEOUT);
    let stream = partition.stream.clone();
    // kafkajs resets a group by committing -1 or -2. Clients interpret them differently, so they are stored exactly.
    let position = offset.cast_unsigned();
    let content = xxh3_128(&codec::encode(&(log.shard_number(), &name, position, &note)));
    let fence = || log.fence_consumer(&name, stream.clone(), token);
    if let Some(previous) = running.previous.filter(|previous| previous.content == content) {
        // While its epoch lasts, only this coordinator changes the consumer.
        let raised = caller.leaders.while_led(log.shard_number(), fence()).await.map_err(failed)?;
        let raised = raised.map_err(|error| write_failed(error, COMMIT_REFUSED))?;
        if raised.epoch == previous.epoch && raised.consumer.is_some_and(|consumer| consumer.position == position) {
            running.stored(previous);
            return Ok(None);
        }
    }
    let both = async { tokio::try_join!(fence(), next_sequence_number(&partition, position)) };
    let both = caller.leaders.while_led(log.shard_number(), both).await.map_err(failed)?;
    let (raised, number) = both.map_err(|error| write_failed(error, COMMIT_REFUSED))?;
    let epoch = raised.epoch;
    let commit = FencedCommit { name, stream, token, counter, epoch, position, number, who: String::new(), note };
    Ok(Some(Prepared { log, commit, running, content }))
}

impl Prepared {
    pub(super) fn is_in_shard(&self) -> bool {
        self.log.shard_number() > 0
    }

    pub(super) async fn store(self, caller: &Caller) -> Result<(), Error> {
        let Self { log, commit, running, content } = self;
        let epoch = commit.epoch;
        // The request can be abandoned, because a fenced commit cannot overwrite a later one.
        let request = log.consumer_request(ConsumerRequest::FencedCommit(commit));
        let stored = caller.leaders.while_led(log.shard_number(), request).await.map_err(failed)?.map(drop);
        if stored.is_ok() {
            running.stored(StoredCommit { content, epoch });
        }
        stored.map_err(|error| match error.class() {
            // After a retriable error, the client would repeat the commit and undo the seek that has refused it.
            Class::Code(Code::NotFound) => Error::new(ErrorCode::RebalanceInProgress, error),
            _ => write_failed(error, COMMIT_REFUSED),
        })
    }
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
    // This agent nearly always has the record, which saves a round trip to the leader.
    let from = TailFrom {
        start: Start::Offset(position),
        stream: Some(stream.clone()),
        read: ReadLevel::Committed,
        ..TailFrom::default()
    };
    if let Some(Ok(item)) = log.tail(from).next().await {
        return Ok(item.stored.seq);
    }
    match log.first_from(Start::Offset(position), Some(stream)).await {
        Err(error) if error.is_not_found() => Ok(0),
        found => Ok(found?.map_or(0, |item| item.stored.seq)),
    }
}
