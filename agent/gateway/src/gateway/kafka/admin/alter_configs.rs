//! Serves AlterConfigs and IncrementalAlterConfigs. Only the retention of a topic can change.

use super::cleanup;
use super::rights::Rights;
use super::settings::{self, TIMESTAMP_TYPE, Wanted, logs_of, unsupported};
use super::together::together;
use crate::gateway::caller::Caller;
use crate::gateway::kafka::codec::admin::{Alteration, Change, Resource};
use crate::gateway::kafka::error::{Error, ErrorCode};
use crate::gateway::kafka::names::{WRITE_TIMEOUT, change_failed, resolve};
use futures_util::future::try_join_all;
use quorate_client::client::{Client, ClientError};
use quorate_protocol::api::stream_policy::StreamPolicyProtocol;
use quorate_protocol::kafka_names::STORE;
use quorate_protocol::limits::shown;
use quorate_protocol::retention::RetentionRequest;
use quorate_protocol::topics::TopicInfo;
use std::time::Duration;

/// The bounds of the lock's time to live, which must outlast several commits on slow disks.
const LOCK_TTL: Duration = Duration::from_secs(30);
const LOCK_TTL_MAX: Duration = Duration::from_secs(120);

/// Applies `alterations`, or only validates them. Returns their results in order.
pub(crate) async fn alter(
    rights: Rights<'_>,
    alterations: &[Alteration],
    validate_only: bool,
) -> Vec<Result<(), Error>> {
    match rights.admin(WRITE_TIMEOUT.as_millis() as i32) {
        Ok(admin) => {
            together(alterations.len(), |at| alter_one(rights.caller, &admin, &alterations[at], validate_only)).await
        }
        Err(error) => vec![Err(error); alterations.len()],
    }
}

async fn alter_one(caller: &Caller, admin: &Client, alteration: &Alteration, validate_only: bool) -> Result<(), Error> {
    let Resource { kind: Resource::TOPIC, name, .. } = &alteration.resource else {
        let why = "only the settings of topics can be changed; `quorate kafka config` has those of the cluster";
        return Err(Error::new(ErrorCode::InvalidRequest, why));
    };
    let topic = resolve(caller, name).await?.topic();
    let wanted = parse(admin, alteration, topic.as_ref().is_none_or(|topic| topic.replicas > 3)).await?;
    let compaction = topic.as_ref().and_then(|topic| topic.compaction);
    wanted.cleanup.check_unchanged(compaction)?;
    if let Some(topic) = topic.as_ref().filter(|_| compaction.is_some()) {
        check_compacted(admin, topic, &wanted).await?;
    }
    let keeps_timestamps = topic.as_ref().is_some_and(|topic| topic.kafka.keeps_timestamps);
    if wanted.keeps_timestamps.is_some_and(|wanted| wanted != keeps_timestamps) {
        return Err(timestamps_are_fixed());
    }
    let Some(topic) = topic else { return alter_stream(admin, name, &wanted, validate_only).await };
    if validate_only {
        return Ok(());
    }
    // Simultaneous changes would overwrite each other, or leave the shards with different policies.
    let lock =
        admin.kv(STORE).lock_builder(&format!("quorate/settings/{}", topic.name), LOCK_TTL).ttl_max(LOCK_TTL_MAX);
    let lock = lock.acquire_within(WRITE_TIMEOUT).await.map_err(change_failed)?.ok_or(ErrorCode::RequestTimedOut)?;
    let altered = alter_shards(admin, topic, &wanted).await;
    // The lock expires if this fails.
    let _ = lock.release().await;
    altered.map_err(change_failed)
}

/// Refuses an age limit that Kafka would ignore, because here it would delete live records.
async fn check_compacted(admin: &Client, topic: &TopicInfo, wanted: &Wanted) -> Result<(), Error> {
    wanted.check_for_compaction()?;
    let Some(age_ms) = wanted.age_ms.flatten().filter(|_| wanted.cleanup.deletes.is_none()) else { return Ok(()) };
    let shards = logs_of(admin, Some(topic.clone())).map_err(change_failed)?;
    if cleanup::only_compacts(&shards[0]).await.map_err(change_failed)? {
        return Err(unsupported("retention.ms", age_ms, "also set cleanup.policy=compact,delete"));
    }
    Ok(())
}

async fn alter_shards(admin: &Client, topic: TopicInfo, wanted: &Wanted) -> Result<(), ClientError> {
    // Every shard must answer before any is changed.
    let shards = logs_of(admin, Some(topic))?;
    let current = try_join_all(shards.iter().map(|shard| shard.keep(RetentionRequest::Show))).await?;
    let requests = current.iter().map(|status| RetentionRequest::Keep(wanted.applied_to(status.policy)));
    let changes = Vec::from_iter(shards.iter().zip(requests).map(|(shard, request)| shard.keep(request)));
    try_join_all(changes).await.map(drop)
}

fn timestamps_are_fixed() -> Error {
    Error::new(
        ErrorCode::InvalidConfig,
        format!("{TIMESTAMP_TYPE} is chosen when a topic is created, and never changes"),
    )
}

async fn parse(admin: &Client, alteration: &Alteration, has_five_replicas: bool) -> Result<Wanted, Error> {
    let unnamed = if alteration.is_incremental { None } else { Some(None) };
    let mut wanted = Wanted { age_ms: unnamed, bytes: unnamed, ..Wanted::default() };
    for (key, change) in &alteration.changes {
        match (key.as_str(), change) {
            (_, Change::Set(value)) => {
                wanted.set(admin, has_five_replicas, key, value).await?;
            }
            ("retention.ms", Change::Reset) => wanted.age_ms = Some(None),
            ("retention.bytes", Change::Reset) => wanted.bytes = Some(None),
            (TIMESTAMP_TYPE, Change::Reset) => return Err(timestamps_are_fixed()),
            (cleanup::POLICY, Change::Reset) => _ = wanted.cleanup.set_policy("delete"),
            (_, Change::Reset) if cleanup::DURATIONS.contains(&key.as_str()) => wanted.cleanup.set_duration(key, None),
            // No other setting is stored, so each has its default.
            (_, Change::Reset) => {}
            (cleanup::POLICY, Change::Append(list) | Change::Subtract(list)) => {
                let hint = wanted.cleanup.change_policy(list, matches!(change, Change::Append(_)));
                hint.map_or(Ok(()), |hint| Err(unsupported(key, list, hint)))?;
            }
            (_, Change::Append(value) | Change::Subtract(value)) => {
                return Err(unsupported(key, value, "set the whole value"));
            }
            (_, Change::Invalid) => {
                let why = format!("the change of {} has no value, or an unknown operation", shown(key));
                return Err(Error::new(ErrorCode::InvalidRequest, why));
            }
        }
    }
    Ok(wanted)
}

async fn alter_stream(admin: &Client, name: &String, wanted: &Wanted, validate_only: bool) -> Result<(), Error> {
    wanted.check_for_stream(admin).await?;
    let current = admin.query_machine::<StreamPolicyProtocol>(name).await.map_err(change_failed)?;
    let policy = wanted.applied_to(current);
    if policy != current && settings::has_had_records(admin, name).await? {
        let why = format!("{name} is a stream, whose retention also binds native readers; use `quorate stream keep`");
        return Err(Error::new(ErrorCode::PolicyViolation, why));
    }
    if !validate_only {
        admin.keep(RetentionRequest::Stream { stream: name.clone(), policy }).await.map_err(change_failed)?;
    }
    Ok(())
}
