//! Creates and deletes topics below feature level 12. The leader then knows only topics with shards: a created stream is
//! remembered in a key, and one that has had records cannot be deleted.

use super::settings::{self, Initial};
use crate::gateway::caller::Caller;
use crate::gateway::kafka::codec::request::NewTopic;
use crate::gateway::kafka::error::{Error, ErrorCode};
use crate::gateway::kafka::names::{READ_TIMEOUT, RETRY_DELAY, change_failed, confirmed_topics, lookup_failed};
use quorate_client::client::{Client, ClientError, Code, CreatedTopic, Failure};
use quorate_protocol::kafka_names::{STORE, created_key, would_hide};
use quorate_protocol::topics::{KafkaCreation, TopicInfo, TopicOptions, check_topic_name};
use tokio::time::{Instant, sleep};

/// What an admin's name for a Kafka topic refers to.
struct Existing {
    topic: Option<TopicInfo>,
    /// Whether the stream of that name has ever had a record.
    has_records: bool,
    /// Whether the stream was created as a topic with one partition.
    is_remembered: bool,
}

impl Existing {
    async fn find(caller: &Caller, name: &str) -> Result<Self, Error> {
        let main = caller.client.with_timeout(READ_TIMEOUT).read_your_writes();
        let topics = confirmed_topics(caller, Some(&[name])).await.map_err(lookup_failed)?;
        Ok(Self {
            topic: topics.into_iter().find(|topic| topic.kafka_name() == name),
            has_records: settings::has_had_records(&main, name).await?,
            is_remembered: main.kv(STORE).get(created_key(name)).await.map_err(lookup_failed)?.is_some(),
        })
    }
}

/// Returns the error for the creation of a name that exists.
pub(super) fn already_exists(topic: &NewTopic, is_stream: bool) -> Error {
    if is_stream && topic.partitions > 1 {
        let why = format!("{} exists as a stream, which has one partition", topic.name);
        return Error::new(ErrorCode::TopicAlreadyExists, why);
    }
    ErrorCode::TopicAlreadyExists.into()
}

pub(super) async fn check_free(caller: &Caller, new: &NewTopic) -> Result<(), Error> {
    let Existing { topic, has_records, is_remembered } = Existing::find(caller, &new.name).await?;
    if topic.is_some() || has_records || is_remembered { Err(already_exists(new, topic.is_none())) } else { Ok(()) }
}

/// Creates a topic or a stream, and sets its retention. Returns `false` if the name exists.
pub(super) async fn create(admin: &Client, creation: KafkaCreation, initial: Initial) -> Result<bool, Error> {
    let KafkaCreation { name, options, validate_after, .. } = &creation;
    if options.is_some() {
        let hidden = admin.streams_hidden_by(name).await.map_err(lookup_failed)?;
        if let Some(stream) = hidden.iter().find(|stream| *stream != name) {
            return Err(change_failed(ClientError::Failed(would_hide(stream))));
        }
    }
    let stores_names = admin.is_fencing().await.map_err(lookup_failed)?;
    if options.is_some()
        && !stores_names
        && let Err(why) = check_topic_name(name)
    {
        let why = format!("with several partitions and until all agents are upgraded, {why}");
        return Err(Error::new(ErrorCode::InvalidTopic, why));
    }
    let topic = match options {
        _ if validate_after.is_some() => return Ok(true),
        None if !stores_names => return Ok(true),
        None => admin.kv(STORE).create(created_key(name), "").await.map(|_| None).map_err(creation_failed)?,
        Some(options) => match create_shards(admin, name, *options).await? {
            CreatedTopic { is_new: true, info, .. } => Some(info),
            _ => return Ok(false),
        },
    };
    initial.apply(admin, name, topic).await.map(|()| true)
}

/// Creates a topic. The leader refuses that while too many agents are away, as they are during an upgrade.
async fn create_shards(admin: &Client, name: &str, options: TopicOptions) -> Result<CreatedTopic, Error> {
    let deadline = Instant::now() + admin.timeout();
    let mut has_waited = false;
    loop {
        let refusal = match admin.create_kafka_topic(name, options).await {
            Err(refusal @ ClientError::Failed(Failure { code: Code::Refused, .. })) => refusal,
            result => return result.map_err(creation_failed),
        };
        let members = admin.members().await.map_err(lookup_failed)?;
        // The leader may notice an agent's return later than this agent does.
        has_waited |= members.iter().any(|it| it.draining || it.state != "alive" && it.raft != "none");
        if !has_waited {
            return Err(change_failed(refusal));
        }
        if Instant::now() >= deadline {
            return Err(Error::new(ErrorCode::RequestTimedOut, refusal));
        }
        sleep(RETRY_DELAY).await;
    }
}

fn creation_failed(error: ClientError) -> Error {
    match error {
        ClientError::KeyConflict { .. } | ClientError::Failed(Failure { code: Code::Conflict, .. }) => {
            ErrorCode::TopicAlreadyExists.into()
        }
        error => change_failed(error),
    }
}

pub(super) async fn delete(caller: &Caller, admin: &Client, name: &str) -> Result<(), Error> {
    let Existing { topic, has_records, is_remembered } = Existing::find(caller, name).await?;
    let refusal = match &topic {
        // Clients expect a deleted topic to be empty when they use its name again.
        Some(topic) => admin.streams_hidden_by(name).await.map_err(lookup_failed)?.first().map(|stream| {
            format!("clients would then read the stream {stream}; use `quorate topic delete {}`", topic.name)
        }),
        None if has_records => Some(format!(
            "{name} is a stream, which cannot be deleted until all agents are upgraded; `quorate stream keep` hides its records"
        )),
        None if is_remembered => None,
        None => return Err(ErrorCode::UnknownTopicOrPartition.into()),
    };
    if let Some(why) = refusal {
        return Err(Error::new(ErrorCode::PolicyViolation, why));
    }
    if is_remembered {
        settings::reset_unused_stream(admin, name).await?;
        admin.kv(STORE).delete(created_key(name)).await.map_err(change_failed)?;
    }
    let Some(topic) = topic else { return Ok(()) };
    admin.delete_exact_topic(&topic).await.map_err(change_failed)
}
