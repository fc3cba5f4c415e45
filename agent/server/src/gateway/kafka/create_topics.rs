//! Serves CreateTopics. A topic with one partition is a stream, whose name is remembered in a key.

use super::admin::settings;
use super::codec::request::NewTopic;
use super::error::{Error, ErrorCode};
use super::partition::{Existing, change_failed, lookup_failed};
use crate::gateway::caller::Caller;
use quorate_client::client::{Client, ClientError, Code, Failure};
use quorate_protocol::kafka_names::{self, STORE, created_key};
use quorate_protocol::topics::{TopicOptions, check_topic_name};

/// Creates `topic` through `admin`, or only validates it.
pub(super) async fn create(
    caller: &Caller,
    admin: &Client,
    topic: &NewTopic,
    validate_only: bool,
) -> Result<(), Error> {
    let (name, exists) = (&topic.name, || Error::from(ErrorCode::TopicAlreadyExists));
    let existing = Existing::find(caller, name).await?;
    if existing.topic.is_some() {
        return Err(exists());
    }
    if existing.has_records || existing.is_remembered {
        let why = format!("{name} exists as a stream, which has one partition");
        return Err(if topic.partitions > 1 { Error::new(ErrorCode::TopicAlreadyExists, why) } else { exists() });
    }
    let stores_names = admin.is_fencing().await.map_err(lookup_failed)?;
    let policy = Box::pin(settings::parse(admin, topic)).await?;
    let Some(options) = options_of(topic)? else {
        if stores_names && !validate_only {
            admin.kv(STORE).create(created_key(name), "").await.map_err(creation_failed)?;
            settings::apply(admin, name, None, policy).await?;
        }
        return Ok(());
    };
    if !stores_names && let Err(why) = check_topic_name(name) {
        let why = format!("with several partitions and until all agents are upgraded, {why}");
        return Err(Error::new(ErrorCode::InvalidTopic, why));
    }
    // Programs ignore `TOPIC_ALREADY_EXISTS`, and this caller sees no records under the name.
    if let Some(stream) = admin.streams_hidden_by(name).await.map_err(lookup_failed)?.first() {
        let why = format!("the topic would hide the stream {stream}; choose another name");
        return Err(Error::new(ErrorCode::PolicyViolation, why));
    }
    if validate_only {
        return Ok(());
    }
    let created = admin.create_kafka_topic(name, options).await.map_err(creation_failed)?;
    if !created.is_new {
        return Err(exists());
    }
    settings::apply(admin, name, Some(created.info), policy).await
}

fn creation_failed(error: ClientError) -> Error {
    match error {
        ClientError::KeyConflict { .. } | ClientError::Failed(Failure { code: Code::Conflict, .. }) => {
            ErrorCode::TopicAlreadyExists.into()
        }
        error => change_failed(error),
    }
}

/// Validates the request. Returns `None` if it describes a stream.
fn options_of(topic: &NewTopic) -> Result<Option<TopicOptions>, Error> {
    if topic.assigns_replicas {
        let why = "replicas are placed automatically; give the number of partitions instead";
        return Err(Error::new(ErrorCode::InvalidReplicaAssignment, why));
    }
    let replicas = match topic.replicas {
        -1 | 1..=3 => 3,
        4 | 5 => 5,
        _ => return Err(Error::new(ErrorCode::InvalidReplicationFactor, "the replication factor must be 1 to 5")),
    };
    if matches!(topic.partitions, -1 | 1) {
        return Ok(None);
    }
    let options = TopicOptions::new(topic.partitions.max(0) as u32).replicas(replicas);
    options.check(&kafka_names::native(&topic.name)).map_err(|why| Error::new(ErrorCode::InvalidPartitions, why))?;
    Ok(Some(options))
}
