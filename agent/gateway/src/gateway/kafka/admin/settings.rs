//! Maps Kafka's settings of a topic to retention policies and limits. Any other setting is refused, unless the cluster
//! already behaves so.

use super::cleanup::{self, Cleanup};
use crate::gateway::kafka::error::{Error, ErrorCode};
use crate::gateway::kafka::names::{change_failed, lookup_failed};
use futures_util::future::try_join_all;
use quorate_client::client::{Client, ClientError};
use quorate_protocol::levels::{LEVEL_COMPACTION, LEVEL_KAFKA_TOPICS};
use quorate_protocol::limits::shown;
use quorate_protocol::retention::{Policy, RetentionRequest};
use quorate_protocol::topics::TopicInfo;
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
/// Kafka's default for `max.message.bytes` is 1 MiB and this prefix of a batch.
const BATCH_PREFIX_BYTES: u64 = 12;
/// Kafka's value of a retention setting without a limit.
pub(super) const UNLIMITED: &str = "-1";

/// What a request's settings ask of a topic.
#[derive(Default)]
pub(super) struct Wanted {
    /// The limits that the request names. `Some(None)` removes a limit.
    pub(super) age_ms: Option<Option<u64>>,
    pub(super) bytes: Option<Option<u64>>,
    pub(super) keeps_timestamps: Option<bool>,
    pub(super) cleanup: Cleanup,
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
        hint.map_or(Ok(()), |hint| Err(unsupported(key, value, hint)))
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
            _ if FIXED.iter().any(|(names, fixed)| names.topic == Some(key) && *fixed == value) => {}
            ("retention.ms", _) if value == UNLIMITED => self.age_ms = Some(None),
            ("retention.bytes", _) if value == UNLIMITED => self.bytes = Some(None),
            ("retention.ms" | "retention.bytes", _) if !admin.is_fencing().await? => {
                return Ok(Some("until all agents are upgraded, `quorate log keep` sets the retention"));
            }
            ("retention.ms", Some(ms)) => self.age_ms = Some(Some(ms)),
            ("retention.bytes", Some(bytes)) => self.bytes = Some(Some(bytes)),
            ("retention.ms" | "retention.bytes", None) => return Ok(Some("give a number, or -1 for no limit")),
            (TIMESTAMP_TYPE, _) if value == "LogAppendTime" => self.keeps_timestamps = Some(false),
            (TIMESTAMP_TYPE, _) if value == "CreateTime" => match admin.has_level(LEVEL_KAFKA_TOPICS).await? {
                true => self.keeps_timestamps = Some(true),
                false => return Ok(Some("upgrade all agents first")),
            },
            // Kafka's default, which promises readers no particular compression.
            ("compression.type", _) if value == "producer" => {}
            // These limit the delay of syncs and deletions, which wait for neither a count nor a segment.
            ("flush.messages" | "flush.ms" | "segment.bytes" | "segment.ms", Some(_)) => {}
            // A majority has every acknowledged record: two of three replicas, or three of five.
            ("min.insync.replicas", Some(1 | 2)) => {}
            ("min.insync.replicas", Some(3)) if has_five_replicas && admin.status().await?.voters.len() > 3 => {}
            ("max.message.bytes", Some(bytes)) => match bytes.checked_sub(admin.status().await?.record_bytes_max) {
                Some(0 | BATCH_PREFIX_BYTES) => {}
                _ => return Ok(Some("the agents' `record_bytes_max` applies to all topics")),
            },
            (cleanup::POLICY, _) if value.contains("compact") && !admin.has_level(LEVEL_COMPACTION).await? => {
                return Ok(Some("compaction needs all agents to be upgraded"));
            }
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
            // Programs write the largest number to mean forever.
            policy.age_us = age_ms.and_then(|ms| ms.checked_mul(1000)).filter(|us| i64::try_from(*us).is_ok());
        }
        policy.bytes = self.bytes.unwrap_or(policy.bytes);
        policy
    }

    /// Checks that a compacted topic can have the retention.
    pub(super) fn check_for_compaction(&self) -> Result<(), Error> {
        let bytes = self.applied_to(Policy::default()).bytes;
        bytes.map_or(Ok(()), |bytes| {
            Err(unsupported("retention.bytes", bytes, "a compacted topic has no limit on bytes"))
        })
    }

    /// Checks that a stream can have the retention. Its policy can only hide records before the main log deletes them.
    pub(super) async fn check_for_stream(&self, admin: &Client) -> Result<(), Error> {
        if let Some(bytes) = self.bytes.flatten() {
            return Err(unsupported(
                "retention.bytes",
                bytes,
                "one partition is a stream, which has no limit on bytes",
            ));
        }
        let Some(age_ms) = self.age_ms.flatten() else { return Ok(()) };
        let main_age_us = admin.keep(RetentionRequest::Show).await.map_err(lookup_failed)?.policy.age_us;
        if main_age_us.is_some_and(|main_age_us| main_age_us / 1000 < age_ms) {
            return Err(unsupported("retention.ms", age_ms, "the main log retains less; see `quorate log keep`"));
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

/// Sets the policy of the new `topic`, or else of the stream `name`.
pub(super) async fn apply(admin: &Client, name: &str, topic: Option<TopicInfo>, policy: Policy) -> Result<(), Error> {
    if policy.is_off() {
        return Ok(());
    }
    let request = match topic {
        Some(_) => RetentionRequest::Keep(policy),
        None => RetentionRequest::Stream { stream: name.into(), policy },
    };
    let set = async {
        let logs = logs_of(admin, topic)?;
        try_join_all(logs.iter().map(|log| log.keep(request.clone()))).await
    };
    // The error is final, because a retry would get `TOPIC_ALREADY_EXISTS`, which programs ignore.
    set.await.map(drop).map_err(|error| {
        let why = format!("{name} was created, but may lack its retention; set that again: {error}");
        Error::new(ErrorCode::UnknownServerError, why)
    })
}
