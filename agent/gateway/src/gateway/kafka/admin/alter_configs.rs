//! Serves AlterConfigs and IncrementalAlterConfigs.

use super::cleanup;
use super::rights::Rights;
use super::settings::{self, RESETTABLE, RETENTION_BYTES, RETENTION_MS, TIMESTAMP_TYPE, Wanted, logs_of, unsupported};
use super::together::together;
use crate::gateway::caller::Caller;
use crate::gateway::kafka::codec::admin::{Alteration, Change, Resource};
use crate::gateway::kafka::error::{Error, ErrorCode};
use crate::gateway::kafka::names::{WRITE_TIMEOUT, change_failed, look_up_for_change, resolve};
use futures_util::future::try_join_all;
use quorate_client::client::Client;
use quorate_protocol::api::kafka_lookup::LOOKUP_TTL;
use quorate_protocol::api::stream_policy::StreamPolicyProtocol;
use quorate_protocol::compaction::Compaction;
use quorate_protocol::kafka_config::{KafkaConfig, MAX_MESSAGE_BYTES};
use quorate_protocol::kafka_names::STORE;
use quorate_protocol::limits::shown;
use quorate_protocol::retention::{Policy, RetentionRequest};
use quorate_protocol::topics::{TopicChange, TopicInfo};
use std::time::Duration;
use tokio::time::sleep;

/// The bounds of the lock's time to live, which must outlast several commits on slow disks.
const LOCK_TTL: Duration = Duration::from_secs(30);
const LOCK_TTL_MAX: Duration = Duration::from_mins(2);

/// Applies `alterations`, or only validates them. Returns their results in order.
pub(crate) async fn alter(
    rights: Rights<'_>,
    alterations: &[Alteration],
    validate_only: bool,
) -> Vec<Result<(), Error>> {
    let admin = match rights.admin(WRITE_TIMEOUT.as_millis() as i32) {
        Ok(admin) => admin,
        Err(error) => return vec![Err(error); alterations.len()],
    };
    let results =
        together(alterations.len(), |at| alter_one(rights.caller, &admin, &alterations[at], validate_only)).await;
    // The agents check batches against the limit that they have cached.
    let changes_limit =
        |it: &Alteration| !it.is_incremental || it.changes.iter().any(|(key, _)| key == MAX_MESSAGE_BYTES);
    if !validate_only && alterations.iter().any(changes_limit) {
        sleep(LOOKUP_TTL).await;
    }
    results
}

async fn alter_one(caller: &Caller, admin: &Client, alteration: &Alteration, validate_only: bool) -> Result<(), Error> {
    let Resource { kind: Resource::TOPIC, name, .. } = &alteration.resource else {
        let why = "only the settings of topics can be changed; `quorate kafka config` has those of the cluster";
        return Err(Error::new(ErrorCode::InvalidRequest, why));
    };
    let topic = resolve(caller, name).await?.topic();
    let mut wanted = parse(admin, alteration, topic.as_ref().is_none_or(|topic| topic.replicas > 3)).await?;
    let is_compacted = topic.as_ref().is_some_and(|topic| topic.compaction.is_some());
    wanted.cleanup.check_kind(is_compacted)?;
    if !alteration.is_incremental && !is_compacted {
        // These have no effect here, so AlterConfigs resets them like any other.
        for key in cleanup::DURATIONS.into_iter().chain([cleanup::POLICY]) {
            wanted.texts.entry(key.into()).or_insert(None);
        }
    }
    let keeps_timestamps = topic.as_ref().is_some_and(|topic| topic.kafka.keeps_timestamps);
    if keeps_timestamps && wanted.texts.get(TIMESTAMP_TYPE) == Some(&None) {
        wanted.keeps_timestamps = Some(look_up_for_change(caller, admin, name).await?.settings.has_own_topics());
    }
    if wanted.keeps_timestamps.is_some_and(|wanted| wanted != keeps_timestamps) {
        let why = format!("{TIMESTAMP_TYPE} is chosen when a topic is created, and never changes");
        return Err(Error::new(ErrorCode::InvalidConfig, why));
    }
    let Some(topic) = topic else { return alter_stream(admin, name, wanted, validate_only).await };
    if validate_only {
        return plan(admin, &topic, wanted).await.map(drop);
    }
    // Simultaneous changes would overwrite each other, or leave the shards with different policies.
    let lock =
        admin.kv(STORE).lock_builder(&format!("quorate/settings/{}", topic.name), LOCK_TTL).ttl_max(LOCK_TTL_MAX);
    let lock = lock.acquire_within(WRITE_TIMEOUT).await.map_err(change_failed)?.ok_or(ErrorCode::RequestTimedOut)?;
    let altered = async { plan(admin, &topic, wanted).await?.execute(admin).await }.await;
    // The lock expires if this fails.
    let _ = lock.release().await;
    altered
}

/// The changes that a request needs in a topic with shards.
struct Plan {
    topic: TopicInfo,
    /// Each shard, with its new policy.
    policies: Vec<(Client, Policy)>,
    change: TopicChange,
}

/// Validates a request against the current state of `topic`. Every shard must answer before any is changed.
async fn plan(admin: &Client, topic: &TopicInfo, mut wanted: Wanted) -> Result<Plan, Error> {
    let topic = admin.current_topic(&topic.name).await.map_err(change_failed)?;
    let shards = logs_of(admin, Some(topic.clone())).map_err(change_failed)?;
    let statuses = try_join_all(shards.iter().map(|shard| shard.keep(RetentionRequest::Show))).await;
    let current = Vec::from_iter(statuses.map_err(change_failed)?.iter().map(|status| status.policy));
    let mut change = TopicChange::default();
    if let Some(compaction) = topic.compaction {
        change.compaction = wanted.cleanup.change();
        follow_cleanup_policy(&mut wanted, compaction, &topic.kafka_config, &current)?;
    }
    let policies = shards.into_iter().zip(current.into_iter().map(|policy| wanted.applied_to(policy))).collect();
    change.kafka_config = wanted.texts;
    Ok(Plan { topic, policies, change })
}

/// Completes a request for a compacted topic, whose limits are active only while its policy includes `delete`.
/// Otherwise they are only `stored`, as in Kafka, because they would delete live records.
fn follow_cleanup_policy(
    wanted: &mut Wanted,
    compaction: Compaction,
    stored: &KafkaConfig,
    policies: &[Policy],
) -> Result<(), Error> {
    let deletes_now = compaction.allows_deletion || policies.iter().any(|policy| !policy.is_off());
    // A native command may have set this limit.
    let active_ms = policies.iter().filter_map(|policy| policy.age_us).min().map(|age_us| age_us / 1000);
    match wanted.cleanup.deletes {
        None if deletes_now => {}
        None => wanted.cleanup.deletes = Some(false),
        Some(true) if compaction.allows_deletion => {}
        Some(true) if active_ms.is_some() => wanted.age_ms = wanted.age_ms.or(Some(active_ms)),
        Some(true) => {
            let stored_limit = |name| stored.get(name).map(|text| text.parse().ok());
            wanted.age_ms = wanted.age_ms.or(stored_limit(RETENTION_MS));
            wanted.bytes = wanted.bytes.or(stored_limit(RETENTION_BYTES));
        }
        Some(false) => {
            if let Some(age_ms) = active_ms.filter(|_| wanted.age_ms.is_none()) {
                wanted.texts.insert(RETENTION_MS.into(), Some(age_ms.to_string()));
            }
        }
    }
    wanted.check_for_compaction()
}

impl Plan {
    /// Changes the shards first, so that the topic is never described as `compact` while a shard still deletes by age.
    async fn execute(self, admin: &Client) -> Result<(), Error> {
        let changes = self.policies.iter().map(|(shard, policy)| shard.keep(RetentionRequest::Keep(*policy)));
        try_join_all(Vec::from_iter(changes)).await.map_err(change_failed)?;
        settings::store(admin, &self.topic.name, Some(&self.topic), self.change).await.map_err(change_failed)
    }
}

async fn parse(admin: &Client, alteration: &Alteration, has_five_replicas: bool) -> Result<Wanted, Error> {
    let mut wanted = Wanted::default();
    if !alteration.is_incremental {
        RESETTABLE.into_iter().for_each(|key| reset(&mut wanted, key));
    }
    for (key, change) in &alteration.changes {
        match (key.as_str(), change) {
            (_, Change::Set(value)) => wanted.set(admin, has_five_replicas, key, value).await?,
            (_, Change::Reset) => reset(&mut wanted, key),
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

/// Gives the setting `key` its default.
fn reset(wanted: &mut Wanted, key: &str) {
    match key {
        RETENTION_MS => wanted.age_ms = Some(None),
        RETENTION_BYTES => wanted.bytes = Some(None),
        cleanup::POLICY => _ = wanted.cleanup.set_policy("delete"),
        _ if cleanup::DURATIONS.contains(&key) => wanted.cleanup.set_duration(key, None),
        _ if key == TIMESTAMP_TYPE || RESETTABLE.contains(&key) => {}
        // No other setting can have been set.
        _ => return,
    }
    wanted.texts.insert(key.into(), None);
}

async fn alter_stream(admin: &Client, name: &String, wanted: Wanted, validate_only: bool) -> Result<(), Error> {
    wanted.check_for_stream(admin).await?;
    let current = admin.query_machine::<StreamPolicyProtocol>(name).await.map_err(change_failed)?;
    let policy = wanted.applied_to(current);
    if policy != current && settings::has_had_records(admin, name).await? {
        let why = format!("{name} is a stream, whose retention also binds native readers; use `quorate stream keep`");
        return Err(Error::new(ErrorCode::PolicyViolation, why));
    }
    if validate_only {
        return Ok(());
    }
    admin.keep(RetentionRequest::Stream { stream: name.clone(), policy }).await.map_err(change_failed)?;
    let change = TopicChange { kafka_config: wanted.texts, ..TopicChange::default() };
    settings::store(admin, name, None, change).await.map_err(change_failed)
}
