//! Serves CreateTopics, and creates the topics that Metadata asks for.

use super::rights::Rights;
use super::settings::{self, Initial, Wanted};
use super::together::together;
use crate::gateway::caller::Caller;
use crate::gateway::kafka::backend::Privilege;
use crate::gateway::kafka::codec::request::NewTopic;
use crate::gateway::kafka::error::{Error, ErrorCode};
use crate::gateway::kafka::names::{change_failed, look_up_for_change, lookup_failed};
use quorate_client::client::{Client, ClientError, Effect, new_long_nonce};
use quorate_protocol::api::kafka_lookup::{LOOKUP_TTL, Lookup, Meaning};
use quorate_protocol::api::stream_policy::StreamPolicyProtocol;
use quorate_protocol::kafka_config::MAX_MESSAGE_BYTES;
use quorate_protocol::kafka_names;
use quorate_protocol::kafka_settings::KafkaSettings;
use quorate_protocol::log;
use quorate_protocol::retention::Policy;
use quorate_protocol::topics::{KafkaCreation, KafkaRequest, TopicOptions};
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// How long Metadata waits for a new topic. Clients then ask again, and other requests wait behind it meanwhile.
const AUTOMATIC_WAIT: Duration = Duration::from_secs(2);
/// The creation continues for this long, because the leader may wait some seconds for the reports of agents.
const AUTOMATIC_TIMEOUT: Duration = Duration::from_secs(10);
/// How long an agent tries to apply the settings of a topic whose creation has outlasted its request.
const COMPLETION_TIMEOUT: Duration = Duration::from_mins(10);

/// Creates `topics`, or only validates them. Returns their results in order.
pub(crate) async fn create(
    rights: Rights<'_>,
    topics: &[NewTopic],
    timeout_ms: i32,
    validate_only: bool,
) -> Vec<Result<(), Error>> {
    let admin = match rights.admin(timeout_ms) {
        Ok(admin) => admin,
        Err(error) => return vec![Err(error); topics.len()],
    };
    if validate_only {
        return validate(rights.caller, &admin, topics).await;
    }
    let created = together(topics.len(), |at| create_one(rights.caller, &admin, &topics[at], None)).await;
    // Other agents may still take a new topic's name for a stream, or have a stream's view without its limit.
    let has_limit = |topic: &NewTopic| topic.settings.iter().any(|(key, _)| key == MAX_MESSAGE_BYTES);
    if created.iter().flatten().any(|shards| *shards > 0) || topics.iter().any(has_limit) {
        sleep(LOOKUP_TTL).await;
    }
    created.into_iter().map(|result| result.map(drop)).collect()
}

/// Validates `topics` in turn, because each needs room beside those before it.
async fn validate(caller: &Caller, admin: &Client, topics: &[NewTopic]) -> Vec<Result<(), Error>> {
    let mut results = Vec::new();
    let mut shards = 0;
    for topic in topics {
        match create_one(caller, admin, topic, Some(shards)).await {
            Err(error) if error.code == ErrorCode::RequestTimedOut => {
                results.resize(topics.len(), Err(error));
                break;
            }
            result => results.push(result.map(|added| shards += added)),
        }
    }
    results
}

/// Returns the number of the topic's shards.
async fn create_one(
    caller: &Caller,
    admin: &Client,
    topic: &NewTopic,
    validate_after: Option<u32>,
) -> Result<u32, Error> {
    let name = &topic.name;
    let lookup = look_up_for_change(caller, admin, name).await?;
    if !lookup.meanings[0].is_free() && lookup.meanings[0] != Meaning::Deleting {
        return Err(already_exists(topic, matches!(lookup.meanings[0], Meaning::Stream(_))));
    }
    let (mut creation, initial) = Box::pin(plan(admin, topic, &lookup)).await?;
    creation.validate_after = validate_after;
    let shards = creation.options.map_or(0, |options| options.shards);
    let is_created = Box::pin(submit(admin, creation, initial)).await?;
    if is_created { Ok(shards) } else { Err(ErrorCode::TopicAlreadyExists.into()) }
}

/// Returns the error for the creation of a name that exists.
fn already_exists(topic: &NewTopic, is_stream: bool) -> Error {
    if is_stream && topic.partitions > 1 {
        let why = format!("{} exists as a stream, which has one partition", topic.name);
        return Error::new(ErrorCode::TopicAlreadyExists, why);
    }
    ErrorCode::TopicAlreadyExists.into()
}

/// Validates the request, and decides between a stream and shards. Also returns the settings to apply afterwards.
async fn plan(admin: &Client, topic: &NewTopic, lookup: &Lookup) -> Result<(KafkaCreation, Initial), Error> {
    let name = &topic.name;
    let mut wanted = Wanted::default();
    for (key, value) in &topic.settings {
        wanted.set(admin, topic.replicas > 3, key, value).await?;
    }
    let policy = wanted.applied_to(Policy::default());
    let mut options = options_of(topic, lookup.settings)?;
    options.compaction = wanted.cleanup.compaction();
    if options.compaction.is_some() {
        wanted.check_for_compaction()?;
    }
    let keeps_timestamps = wanted.keeps_timestamps.unwrap_or(lookup.settings.has_own_topics());
    let asks_for_shards =
        options.shards > 1 || options.compaction.is_some() || keeps_timestamps || lookup.settings.has_own_topics();
    let has_shards = asks_for_shards || has_other_policy(admin, name, policy).await?;
    if !has_shards {
        wanted.check_for_stream(admin).await?;
    }
    Ok((creation_of(name, has_shards.then_some(options), keeps_timestamps)?, Initial { policy, texts: wanted.texts }))
}

/// Returns whether the deleted stream `name` has another policy than `wanted`. That policy also binds native readers, so
/// the new topic then needs a log of its own.
async fn has_other_policy(main: &Client, name: &str, wanted: Policy) -> Result<bool, Error> {
    let current = main.query_machine::<StreamPolicyProtocol>(&name.to_owned()).await.map_err(lookup_failed)?;
    Ok(current != wanted && settings::has_had_records(main, name).await?)
}

fn creation_of(name: &str, options: Option<TopicOptions>, keeps_timestamps: bool) -> Result<KafkaCreation, Error> {
    let nonce = new_long_nonce().map_err(change_failed)?;
    Ok(KafkaCreation { name: name.into(), options, keeps_timestamps, nonce, validate_after: None })
}

fn options_of(topic: &NewTopic, settings: KafkaSettings) -> Result<TopicOptions, Error> {
    if topic.assigns_replicas {
        let why = "replicas are placed automatically; give the number of partitions instead";
        return Err(Error::new(ErrorCode::InvalidReplicaAssignment, why));
    }
    let replicas = match topic.replicas {
        -1 | 1..=3 => 3,
        4 | 5 => 5,
        _ => return Err(Error::new(ErrorCode::InvalidReplicationFactor, "the replication factor must be 1 to 5")),
    };
    let shards = if topic.partitions == -1 { settings.default_partitions() } else { topic.partitions.max(0) as u32 };
    let options = TopicOptions::new(shards).replicas(replicas);
    options.check(&kafka_names::native(&topic.name)).map_err(|why| Error::new(ErrorCode::InvalidPartitions, why))?;
    Ok(options)
}

/// Asks the leader for `creation`, and applies the settings. Returns `false` if the name exists.
///
/// That continues after a timeout or a closed connection, because a retry would get `TOPIC_ALREADY_EXISTS`.
async fn submit(admin: &Client, creation: KafkaCreation, initial: Initial) -> Result<bool, Error> {
    let initial = if creation.validate_after.is_some() { Initial::default() } else { initial };
    let mut admin = admin.clone();
    let (respond, response) = tokio::sync::oneshot::channel();
    tokio::spawn(async move {
        let attempt = async |admin: Client| {
            let mut created = admin.kafka_request(KafkaRequest::Create(creation.clone())).await?;
            if created.is_created {
                let applied = initial.apply(&admin, &creation.name, created.topics.pop()).await;
                return Ok(applied.map(|()| true));
            }
            Ok(Ok(false))
        };
        let result = attempt(admin.clone()).await;
        let may_lack_settings = matches!(&result, Err(error) if ClientError::effect(error) == Effect::Unknown);
        let _ = respond.send(result.unwrap_or_else(|error| Err(change_failed(error))));
        admin = admin.with_timeout(COMPLETION_TIMEOUT);
        if may_lack_settings && !initial.is_empty() && !matches!(attempt(admin).await, Ok(Ok(_))) {
            log::warn!(
                "the Kafka topic {} may exist without its retention and other settings; check them",
                creation.name
            );
        }
    });
    response.await.unwrap_or(Err(ErrorCode::RequestTimedOut.into()))
}

/// Creates the unknown `names` for a Metadata request that allows it. Returns their results in order.
pub(crate) async fn create_automatically(
    rights: Rights<'_>,
    settings: KafkaSettings,
    names: &[&str],
) -> Vec<Result<(), Error>> {
    let creator = match settings.has_own_topics() {
        true if settings.partitions == 0 => return vec![Err(ErrorCode::UnknownTopicOrPartition.into()); names.len()],
        true => rights.admin(0),
        false => rights.require(Privilege::ReviveStreams).map(|()| rights.port.coordinator.client.clone()),
    };
    let Ok(creator) = &creator.map(|creator| creator.with_timeout(AUTOMATIC_TIMEOUT)) else {
        let why = |name| format!("there is no topic {name}, and this token may not create it; ask an admin to");
        return names.iter().map(|name| Err(Error::new(ErrorCode::UnknownTopicOrPartition, why(name)))).collect();
    };
    let is_own = settings.has_own_topics();
    let create = |at: usize| async move {
        let has_shards = is_own || has_other_policy(creator, names[at], Policy::default()).await?;
        let options = has_shards.then(|| TopicOptions::new(settings.default_partitions()));
        let created = submit(creator, creation_of(names[at], options, is_own)?, Initial::default());
        timeout(AUTOMATIC_WAIT, created).await.map_err(|_| ErrorCode::RequestTimedOut)?.map(drop)
    };
    let mut results = together(names.len(), create).await;
    for result in &mut results {
        if matches!(result, Err(Error { code: ErrorCode::RequestTimedOut, .. })) {
            *result = Err(ErrorCode::LeaderNotAvailable.into());
        }
    }
    results
}
