//! Serves DeleteTopics. The records of a stream are part of the main log, so they vanish only for Kafka clients.

use super::rights::Rights;
use super::settings;
use super::together::together;
use crate::gateway::caller::Caller;
use crate::gateway::kafka::error::{Error, ErrorCode};
use crate::gateway::kafka::names::{change_failed, look_up_for_change};
use quorate_client::client::Client;
use quorate_protocol::api::kafka_lookup::Meaning;
use quorate_protocol::kafka_names::{STORE, created_key};
use quorate_protocol::log;
use quorate_protocol::topics::KafkaRequest;

/// Deletes the topics `names`, and returns their results in order.
pub(crate) async fn delete(rights: Rights<'_>, names: &[String], timeout_ms: i32) -> Vec<Result<(), Error>> {
    match rights.admin(timeout_ms) {
        Ok(admin) => together(names.len(), |at| delete_one(rights.caller, &admin, &names[at])).await,
        Err(error) => vec![Err(error); names.len()],
    }
}

async fn delete_one(caller: &Caller, admin: &Client, name: &str) -> Result<(), Error> {
    let lookup = look_up_for_change(caller, admin, name).await?;
    let incarnation = match lookup.meanings[0] {
        Meaning::Topic { incarnation } => incarnation,
        Meaning::Stream(view) if !view.is_implicit => {
            settings::reset_unused_stream(admin, name).await?;
            view.incarnation
        }
        // No name has this incarnation, so the request only waits for the deletion in progress.
        Meaning::Deleting => u64::MAX,
        Meaning::Stream(_) | Meaning::Absent => return Err(ErrorCode::UnknownTopicOrPartition.into()),
    };
    admin.kafka_request(KafkaRequest::Delete { name: name.into(), incarnation }).await.map_err(change_failed)?;
    if settings::has_had_records(admin, name).await == Ok(true) {
        log::info!(
            "{} has deleted the Kafka topic {name}; native readers keep the records of that stream",
            caller.name
        );
    }
    // A stream that was created below feature level 12 has a key. The deletion overrides it, so a failure is harmless.
    let (store, key) = (admin.kv(STORE), created_key(name));
    if let Ok(Some(_)) = store.get(&key).await {
        let _ = store.delete(key).await;
    }
    Ok(())
}
