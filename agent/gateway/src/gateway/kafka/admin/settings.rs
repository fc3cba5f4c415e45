//! Maps Kafka's settings of a topic to retention policies and limits. Any other setting is refused, unless the cluster
//! already behaves so. The text of every accepted setting is stored too.

use super::cleanup::{self, Cleanup};
use crate::gateway::kafka::error::{Error, ErrorCode};
use crate::gateway::kafka::names::{change_failed, lookup_failed};
use futures_util::future::try_join_all;
use quorate_client::client::{Client, ClientError};
use quorate_protocol::kafka_config::{ConfigChanges, MAX_MESSAGE_BYTES, TEXT_BYTES_MAX};
use quorate_protocol::limits::shown;
use quorate_protocol::log;
use quorate_protocol::retention::{Policy, RetentionRequest};
use quorate_protocol::topics::{KafkaRequest, TopicChange, TopicInfo};
use std::time::Duration;

/// The names of one of Kafka's settings.
#[derive(Clone, Copy)]
pub(super) struct Names {
    /// `None` if only brokers have the setting.
    pub(super) topic: Option<&'static str>,
    pub(super) broker: &'static str,
}

impl Names {
    pub(super) const fn both(topic: &'static str, broker: &'static str) -> Self {
        Self { topic: Some(topic), broker }
    }

    pub(super) const fn broker(broker: &'static str) -> Self {
        Self { topic: None, broker }
    }
}

/// The settings that describe how every log behaves, with their values.
pub(super) const FIXED: [(Names, &str); 3] = [
    (Names::both("compression.type", "compression.type"), "uncompressed"),
    (Names::both("flush.messages", "log.flush.interval.messages"), "1"),
    (Names::both("unclean.leader.election.enable", "unclean.leader.election.enable"), "false"),
];
pub(super) const TIMESTAMP_TYPE: &str = "message.timestamp.type";
pub(super) const RETENTION_MS: &str = "retention.ms";
pub(super) const RETENTION_BYTES: &str = "retention.bytes";
/// The settings that AlterConfigs resets unless it names them. The others are those of compaction and of timestamps.
pub(super) const RESETTABLE: [&str; 11] = [
    "compression.type",
    "flush.messages",
    "flush.ms",
    MAX_MESSAGE_BYTES,
    "min.cleanable.dirty.ratio",
    "min.insync.replicas",
    RETENTION_BYTES,
    RETENTION_MS,
    "segment.bytes",
    "segment.ms",
    "unclean.leader.election.enable",
];
/// Kafka's default for `max.message.bytes` is 1 MiB and this prefix of a batch.
const BATCH_PREFIX_BYTES: u64 = 12;
/// Kafka's value of a retention setting without a limit.
pub(super) const UNLIMITED: &str = "-1";

/// What a request's settings ask of a topic.
#[derive(Clone, Default)]
pub(super) struct Wanted {
    /// The limits that the request names. `Some(None)` removes a limit.
    pub(super) age_ms: Option<Option<u64>>,
    pub(super) bytes: Option<Option<u64>>,
    pub(super) keeps_timestamps: Option<bool>,
    pub(super) cleanup: Cleanup,
    /// The text of the settings, to be stored.
    pub(super) texts: ConfigChanges,
}

/// Converts the value of `retention.ms`. Programs write the largest number to mean forever.
pub(super) fn age_us(age_ms: Option<u64>) -> Option<u64> {
    age_ms.and_then(|ms| ms.checked_mul(1000)).filter(|us| i64::try_from(*us).is_ok())
}

pub(super) fn unsupported(key: &str, value: impl std::fmt::Display, hint: &str) -> Error {
    let why = format!("the setting {} is not supported: {hint}", shown(&format!("{key}={value}")));
    Error::new(ErrorCode::InvalidConfig, why)
}

impl Wanted {
    /// Adds a setting.
    pub(super) async fn set(
        &mut self,
        admin: &Client,
        has_five_replicas: bool,
        key: &str,
        value: &str,
    ) -> Result<(), Error> {
        let hint = self.try_set(admin, has_five_replicas, key, value).await.map_err(lookup_failed)?;
        if let Some(hint) = hint {
            return Err(unsupported(key, value, hint));
        }
        self.texts.insert(key.into(), Some(value.into()));
        Ok(())
    }

    /// Returns a hint if the setting is refused.
    async fn try_set(
        &mut self,
        admin: &Client,
        has_five_replicas: bool,
        key: &str,
        value: &str,
    ) -> Result<Option<&'static str>, ClientError> {
        match (key, value.parse::<u64>().ok()) {
            _ if value.len() > TEXT_BYTES_MAX => return Ok(Some("the value is too long")),
            _ if FIXED.iter().any(|(names, fixed)| names.topic == Some(key) && *fixed == value) => {}
            (RETENTION_MS, _) if value == UNLIMITED => self.age_ms = Some(None),
            (RETENTION_BYTES, _) if value == UNLIMITED => self.bytes = Some(None),
            (RETENTION_MS, Some(ms)) => self.age_ms = Some(Some(ms)),
            (RETENTION_BYTES, Some(bytes)) => self.bytes = Some(Some(bytes)),
            (RETENTION_MS | RETENTION_BYTES, None) => return Ok(Some("give a number, or -1 for no limit")),
            (TIMESTAMP_TYPE, _) if value == "LogAppendTime" => self.keeps_timestamps = Some(false),
            (TIMESTAMP_TYPE, _) if value == "CreateTime" => self.keeps_timestamps = Some(true),
            // Kafka's default, which promises readers no particular compression.
            ("compression.type", _) if value == "producer" => {}
            // These limit the delay of syncs and deletions, which wait for neither a count nor a segment.
            ("flush.messages" | "flush.ms" | "segment.bytes" | "segment.ms", Some(_)) => {}
            // A majority has every acknowledged record: two of three replicas, or three of five.
            ("min.insync.replicas", Some(1 | 2)) => {}
            ("min.insync.replicas", Some(3)) if has_five_replicas && admin.status().await?.voters.len() > 3 => {}
            (MAX_MESSAGE_BYTES, Some(bytes)) => match bytes.checked_sub(admin.status().await?.record_bytes_max) {
                None | Some(0 | BATCH_PREFIX_BYTES) => {}
                Some(_) => return Ok(Some("the agents' `record_bytes_max` is the highest limit")),
            },
            (cleanup::POLICY, _) => return Ok(self.cleanup.set_policy(value)),
            (_, Some(ms)) if cleanup::DURATIONS.contains(&key) => {
                self.cleanup.set_duration(key, Some(Duration::from_millis(ms)))
            }
            (_, None) if cleanup::DURATIONS.contains(&key) => return Ok(Some("give a number of milliseconds")),
            // It only tunes Kafka's cleaner, as the size of segments does.
            ("min.cleanable.dirty.ratio", _) if value.parse().is_ok_and(|ratio: f64| (0.0..=1.0).contains(&ratio)) => {}
            _ => return Ok(Some("remove it")),
        }
        Ok(None)
    }

    /// Returns `policy` with the limits that the request names.
    pub(super) fn applied_to(&self, mut policy: Policy) -> Policy {
        // As in Kafka, the limits have no effect with `cleanup.policy=compact`.
        if self.cleanup.deletes == Some(false) {
            return Policy::default();
        }
        if let Some(age_ms) = self.age_ms {
            policy.age_us = age_us(age_ms);
        }
        policy.bytes = self.bytes.unwrap_or(policy.bytes);
        policy
    }

    /// Checks that a compacted topic can have the retention.
    pub(super) fn check_for_compaction(&self) -> Result<(), Error> {
        let bytes = self.applied_to(Policy::default()).bytes;
        bytes
            .map_or(Ok(()), |bytes| Err(unsupported(RETENTION_BYTES, bytes, "a compacted topic has no limit on bytes")))
    }

    /// Checks that a stream can have the retention. Its policy can only hide records before the main log deletes them.
    pub(super) async fn check_for_stream(&self, admin: &Client) -> Result<(), Error> {
        if let Some(bytes) = self.bytes.flatten() {
            return Err(unsupported(RETENTION_BYTES, bytes, "one partition is a stream, which has no limit on bytes"));
        }
        if self.texts.get(RETENTION_MS).is_none_or(Option::is_none) {
            return Ok(());
        }
        let main_age_us = admin.keep(RetentionRequest::Show).await.map_err(lookup_failed)?.policy.age_us;
        match (self.age_ms.flatten(), main_age_us.map(|age_us| age_us / 1000)) {
            (Some(age_ms), Some(main_ms)) if main_ms < age_ms => {
                return Err(unsupported(RETENTION_MS, age_ms, "the main log retains less; see `quorate log keep`"));
            }
            (None, Some(main_ms)) => log::warn!(
                "a Kafka client has set retention.ms=-1 for a stream, but the main log deletes its records after \
                 {main_ms} ms; see `quorate log keep`"
            ),
            _ => {}
        }
        Ok(())
    }
}

pub(super) async fn has_had_records(main: &Client, stream: &str) -> Result<bool, Error> {
    Ok(main.read_your_writes().stream_info(stream).await.map_err(lookup_failed)?.is_some())
}

/// Removes the policy of a stream that has never had a record, so that it does not hide the records of the next topic.
pub(super) async fn reset_unused_stream(admin: &Client, stream: &str) -> Result<(), Error> {
    if !has_had_records(admin, stream).await? {
        let unlimited = RetentionRequest::Stream { stream: stream.into(), policy: Policy::default() };
        admin.keep(unlimited).await.map_err(change_failed)?;
    }
    Ok(())
}

/// Returns the shards of `topic`, or else the main log.
pub(super) fn logs_of(main: &Client, topic: Option<TopicInfo>) -> Result<Vec<Client>, ClientError> {
    match topic {
        Some(topic) => Ok(main.listed_topic(topic)?.shards().to_vec()),
        None => Ok(vec![main.clone()]),
    }
}

/// The settings that a topic gets after its creation.
#[derive(Clone, Default)]
pub(super) struct Initial {
    pub(super) policy: Policy,
    pub(super) texts: ConfigChanges,
}

impl Initial {
    pub(super) fn is_empty(&self) -> bool {
        self.policy.is_off() && self.texts.is_empty()
    }

    /// Gives the settings to the new `topic`, or else to the stream `name`.
    pub(super) async fn apply(&self, admin: &Client, name: &str, topic: Option<TopicInfo>) -> Result<(), Error> {
        let set = async {
            if !self.policy.is_off() {
                let request = match topic {
                    Some(_) => RetentionRequest::Keep(self.policy),
                    None => RetentionRequest::Stream { stream: name.into(), policy: self.policy },
                };
                let logs = logs_of(admin, topic.clone())?;
                try_join_all(logs.iter().map(|log| log.keep(request.clone()))).await?;
            }
            store(
                admin,
                name,
                topic.as_ref(),
                TopicChange { kafka_config: self.texts.clone(), ..TopicChange::default() },
            )
            .await
        };
        // The error is final, because a retry would get `TOPIC_ALREADY_EXISTS`, which programs ignore.
        set.await.map_err(|error| {
            let why =
                format!("{name} was created, but may lack its retention and other settings; set them again: {error}");
            Error::new(ErrorCode::UnknownServerError, why)
        })
    }
}

/// Stores a change of the settings of `topic`, or else of the stream `name`, unless the change is empty.
pub(super) async fn store(
    admin: &Client,
    name: &str,
    topic: Option<&TopicInfo>,
    change: TopicChange,
) -> Result<(), ClientError> {
    match topic {
        _ if change == TopicChange::default() => Ok(()),
        Some(topic) => admin.alter_topic(topic, change).await.map(drop),
        None => {
            let request = KafkaRequest::AlterStream { name: name.into(), changes: change.kafka_config };
            admin.kafka_request(request).await.map(drop)
        }
    }
}
