//! Serves CreateTopics. A topic with one partition is a stream, which needs no creation.

use super::codec::request::NewTopic;
use super::error::{Error, ErrorCode};
use super::partition::{READ_TIMEOUT, check_name, confirmed_topics, lookup_failed, scoped};
use crate::gateway::caller::Caller;
use quorate_client::client::{Client, ClientError, Code, Failure, Start};
use quorate_protocol::limits::shown;
use quorate_protocol::topics::{TopicOptions, check_topic_name};

/// The values of settings that describe how every log already behaves.
const HONOURED: [(&str, &[&str]); 7] = [
    ("cleanup.policy", &["delete"]),
    ("compression.type", &["producer", "uncompressed"]),
    ("message.timestamp.type", &["LogAppendTime"]),
    ("min.insync.replicas", &["1", "2"]),
    ("retention.bytes", &["-1"]),
    ("retention.ms", &["-1"]),
    ("unclean.leader.election.enable", &["false"]),
];

/// Creates `topic` through `admin`, or only validates it.
pub(super) async fn create(
    caller: &Caller,
    admin: &Client,
    topic: &NewTopic,
    validate_only: bool,
) -> Result<(), Error> {
    let (name, exists) = (&topic.name, || Error::from(ErrorCode::TopicAlreadyExists));
    check_name(caller, name)?;
    let main = caller.client.with_timeout(READ_TIMEOUT);
    // The caller's cache may still have a topic that was just deleted.
    let topics = confirmed_topics(caller).await.map_err(lookup_failed)?;
    if topics.iter().any(|topic| topic.name == *name) {
        return Err(exists());
    }
    if main.first_from(Start::First, Some(&scoped(caller, name))).await.map_err(lookup_failed)?.is_some() {
        let why =
            format!("{name} is a stream with records, and has one partition; `quorate topic create` would hide it");
        return Err(if topic.partitions > 1 { Error::new(ErrorCode::TopicAlreadyExists, why) } else { exists() });
    }
    let Some(options) = options_of(topic)? else { return Ok(()) };
    // Programs ignore `TOPIC_ALREADY_EXISTS`, and this caller sees no records under the name.
    if let Some(stream) = admin.streams_hidden_by(name).await.map_err(lookup_failed)?.first() {
        let why =
            format!("the topic would hide the stream {stream}; choose another name, or use `quorate topic create`");
        return Err(Error::new(ErrorCode::PolicyViolation, why));
    }
    if validate_only {
        return Ok(());
    }
    match admin.create_topic(name, options).await {
        Ok(created) if created.is_new => Ok(()),
        Ok(_) | Err(ClientError::Failed(Failure { code: Code::Conflict, .. })) => Err(exists()),
        Err(error) => {
            let code = if error.is_temporary() { ErrorCode::RequestTimedOut } else { ErrorCode::PolicyViolation };
            Err(Error::of_client(&error, ErrorCode::TopicAuthorizationFailed, code))
        }
    }
}

/// Validates the request. Returns `None` if it describes a stream.
fn options_of(topic: &NewTopic) -> Result<Option<TopicOptions>, Error> {
    if topic.assigns_replicas {
        let why = "replicas are placed automatically; give the number of partitions instead";
        return Err(Error::new(ErrorCode::InvalidReplicaAssignment, why));
    }
    let is_honoured =
        |key: &str, value: &str| HONOURED.iter().any(|(known, values)| *known == key && values.contains(&value));
    if let Some((key, value)) = topic.settings.iter().find(|(key, value)| !is_honoured(key, value)) {
        let why = format!(
            "the setting {} is not supported; remove it. There is no compaction, and `quorate log keep` sets the retention",
            shown(&format!("{key}={value}"))
        );
        return Err(Error::new(ErrorCode::InvalidConfig, why));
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
    check_topic_name(&topic.name)
        .map_err(|why| Error::new(ErrorCode::InvalidTopic, format!("with several partitions, {why}")))?;
    options.check(&topic.name).map_err(|why| Error::new(ErrorCode::InvalidPartitions, why))?;
    Ok(Some(options))
}
