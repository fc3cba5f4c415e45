//! Serves DeleteTopics. The records of a stream are part of the main log, so only a stream without any is deleted.

use crate::gateway::caller::Caller;
use crate::gateway::kafka::error::{Error, ErrorCode};
use crate::gateway::kafka::partition::{Existing, change_failed, lookup_failed};
use quorate_client::client::Client;
use quorate_protocol::kafka_names::{STORE, created_key};
use quorate_protocol::retention::{Policy, RetentionRequest};

/// Deletes the topic `name` through `admin`.
pub(in crate::gateway::kafka) async fn delete(caller: &Caller, admin: &Client, name: &str) -> Result<(), Error> {
    let Existing { topic, has_records, is_remembered } = Existing::find(caller, name).await?;
    let refusal = match &topic {
        // Clients expect a deleted topic to be empty when they use its name again.
        Some(topic) => admin.streams_hidden_by(name).await.map_err(lookup_failed)?.first().map(|stream| {
            format!("clients would then read the stream {stream}; use `quorate topic delete {}`", topic.name)
        }),
        None if has_records => {
            Some(format!("{name} is a stream, which cannot be deleted; `quorate stream keep` hides its records"))
        }
        None if is_remembered => None,
        None => return Err(ErrorCode::UnknownTopicOrPartition.into()),
    };
    if let Some(why) = refusal {
        return Err(Error::new(ErrorCode::PolicyViolation, why));
    }
    if is_remembered {
        // The retention of the deleted topic must not hide the records of the next one.
        let unlimited = RetentionRequest::Stream { stream: name.into(), policy: Policy::default() };
        admin.keep(unlimited).await.map_err(change_failed)?;
        admin.kv(STORE).delete(created_key(name)).await.map_err(change_failed)?;
    }
    let Some(topic) = topic else { return Ok(()) };
    admin.delete_exact_topic(&topic).await.map_err(change_failed)
}
