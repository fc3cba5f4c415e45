//! Finds out what a Kafka name means to a caller: a topic, a stream of the main log, or nothing.
//!
//! The main log's leader decides that. Only a topic in this agent's catalog needs no confirmation, so that topics are
//! served while the main log has no quorum.

use super::error::{Error, ErrorCode};
use crate::gateway::caller::Caller;
use crate::gateway::stream_cache::Sent;
use futures_util::future::try_join_all;
use quorate_client::client::{Class, Client, ClientError, Code, Topic};
use quorate_protocol::api::kafka_lookup::{LOOKUP_TTL, Lookup, LookupProtocol, Meaning, NAMES_MAX, StreamView};
use quorate_protocol::kafka_names;
use quorate_protocol::limits::{STREAM_BYTES_MAX, shown};
use quorate_protocol::topics::{TopicFilter, TopicInfo, TopicState};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The timeout of each lookup and read. Kafka's clients retry, and may then choose another broker.
pub(super) const READ_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout of a write whose request has none. It allows for several slow syncs, and clients wait 30 s by default.
pub(super) const WRITE_TIMEOUT: Duration = Duration::from_secs(15);
/// The delay before a change is tried again.
pub(super) const RETRY_DELAY: Duration = Duration::from_millis(250);
/// Up to this many topics are looked up one by one. The list of all may describe thousands of shards.
const NAMED_LOOKUPS_MAX: usize = 32;

/// What a name that exists refers to.
pub(super) enum Target {
    Topic(Topic),
    Stream(StreamView),
}

impl Target {
    /// Describes the topic, unless this is a stream.
    pub(super) fn topic(&self) -> Option<TopicInfo> {
        let Self::Topic(topic) = self else { return None };
        Some(TopicInfo::clone(&topic.last_report()))
    }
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
            // The list of all is also available to a team.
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

fn now(caller: &Caller) -> Sent {
    Sent { at: Instant::now(), last_shard: *caller.last_shard.borrow() }
}

/// Asks the leader for the settings, and for the meaning of each of the valid `names`.
pub(super) async fn look_up(caller: &Caller, names: &[&str]) -> Result<Lookup, Error> {
    let mut pages = names.chunks(NAMES_MAX);
    let mut all = look_up_page(caller, pages.next().unwrap_or_default()).await.map_err(lookup_failed)?;
    for page in pages {
        all.meanings.extend(look_up_page(caller, page).await.map_err(lookup_failed)?.meanings);
    }
    if all.meanings.len() != names.len() {
        return Err(Error::new(ErrorCode::UnknownServerError, "the leader has not answered for each name"));
    }
    Ok(all)
}

/// Validates and looks up a name that `admin` is about to change. It waits for a leader until that client's timeout.
pub(super) async fn look_up_for_change(caller: &Caller, admin: &Client, name: &str) -> Result<Lookup, Error> {
    check_name(caller, name)?;
    let deadline = Instant::now() + admin.timeout();
    loop {
        match look_up(caller, &[name]).await {
            Err(Error { code: ErrorCode::LeaderNotAvailable, .. }) if Instant::now() < deadline => {
                sleep(RETRY_DELAY).await
            }
            result => return result.map_err(|error| error.retriable_as(ErrorCode::RequestTimedOut)),
        }
    }
}

async fn look_up_page(caller: &Caller, names: &[&str]) -> Result<Lookup, ClientError> {
    caller.leaders.elected(0).await?;
    let sent = now(caller);
    let main = caller.client.with_timeout(READ_TIMEOUT);
    let query = names.iter().map(|name| (*name).to_owned()).collect();
    let lookup = caller.leaders.while_led(0, main.query_machine_in_bulk::<LookupProtocol>(&query)).await??;
    caller.streams.store(sent, names, &lookup);
    Ok(lookup)
}

/// Returns what `name` refers to. The result may be as old as [`LOOKUP_TTL`], but an unknown name is never cached.
pub(super) async fn resolve(caller: &Caller, name: &str) -> Result<Target, Error> {
    check_name(caller, name)?;
    if let Some(view) = caller.streams.get(name, now(caller)) {
        return Ok(Target::Stream(view));
    }
    match caller.topics.recent(name) {
        Some(topic) => Ok(Target::Topic(topic)),
        None => Box::pin(resolve_uncached(caller, name)).await,
    }
}

async fn resolve_uncached(caller: &Caller, name: &str) -> Result<Target, Error> {
    let main = caller.client.with_timeout(READ_TIMEOUT);
    let native = kafka_names::native(name);
    let local = main.list_topics(TopicFilter::Name(native.to_string()), false).await.unwrap_or_default();
    if !local.topics.iter().any(|topic| topic.kafka_name() == name && topic.state != TopicState::Deleting) {
        match look_up(caller, &[name]).await?.meanings[0] {
            Meaning::Topic { .. } => {}
            Meaning::Stream(view) => return Ok(Target::Stream(view)),
            Meaning::Deleting | Meaning::Absent => return Err(ErrorCode::UnknownTopicOrPartition.into()),
        }
    }
    caller.topics.get(&main, &native).await.map(Target::Topic).map_err(lookup_failed)
}

/// Keeps the caller's version of the names current, unless another reader does.
pub(super) async fn poll_version(caller: &Caller) -> ! {
    let _polling = caller.streams.polling.lock().await;
    loop {
        sleep(LOOKUP_TTL / 2).await;
        // Without a leader, the readers of streams fail anyway.
        let _ = Box::pin(look_up(caller, &[])).await;
    }
}
