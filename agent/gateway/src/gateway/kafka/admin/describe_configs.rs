//! Serves DescribeConfigs. A setting is described in the text that a client has set, while that text is still true.

use super::cleanup::{self, Cleanup};
use super::settings::{
    self, FIXED, Names, RESETTABLE, RETENTION_BYTES, RETENTION_MS, TIMESTAMP_TYPE, UNLIMITED, logs_of,
};
use crate::gateway::caller::Caller;
use crate::gateway::kafka::codec::admin::{Resource, Setting};
use crate::gateway::kafka::error::{Error, ErrorCode};
use crate::gateway::kafka::names::{confirmed_topics, look_up, lookup_failed, resolve, scoped};
use crate::gateway::kafka::policies::Applicable;
use crate::gateway::kafka::port::Port;
use futures_util::future::join_all;
use quorate_protocol::api::kafka_lookup::StreamConfigProtocol;
use quorate_protocol::compaction::Compaction;
use quorate_protocol::kafka_config::{KafkaConfig, MAX_MESSAGE_BYTES};
use quorate_protocol::kafka_settings::KafkaSettings;
use quorate_protocol::limits::STREAM_DEFAULT;
use quorate_protocol::topics::{TopicInfo, TopicOptions};
use std::time::Duration;

/// The logs whose settings describe a topic or a broker.
struct Subject {
    /// `None` for the main log.
    topic: Option<TopicInfo>,
    /// The stream that Kafka's clients read in those logs. `None` for a broker.
    stream: Option<String>,
    /// The settings that clients have set.
    config: KafkaConfig,
}

/// The lowest limits of several retention policies, which are those that take effect.
#[derive(Default)]
struct Retention {
    bytes: Option<u64>,
    age_ms: Option<u64>,
    /// The age limit of only those policies that `retention.ms` sets.
    own_age_us: Option<u64>,
}

/// Returns the settings of a topic or a broker. Those of a broker describe a topic that is created without settings.
pub(crate) async fn describe(port: &Port, caller: &Caller, resource: &Resource) -> Result<Vec<Setting>, Error> {
    let subject = find_subject(port, caller, resource).await?;
    let is_topic = subject.stream.is_some();
    let cluster = match look_up(caller, &[]).await {
        Ok(lookup) => lookup.settings,
        // Topics can be described while the main log has no leader.
        Err(_) if is_topic => KafkaSettings::default(),
        Err(error) => return Err(error),
    };
    let is_default_for_shards = !is_topic && cluster.has_own_topics();
    let voters = match subject.topic.as_ref().and_then(|topic| topic.shards.first()) {
        Some(shard) => shard.voters.len(),
        None => caller.client.status().await.map_err(lookup_failed)?.voters.len(),
    };
    let voters = if is_default_for_shards { voters.min(TopicOptions::new(1).replicas as usize) } else { voters };
    let retention = match is_default_for_shards {
        true => Retention::default(),
        false => read_retention(port, caller, &subject).await?,
    };
    let keeps_timestamps = subject.topic.as_ref().map_or(is_default_for_shards, |topic| topic.kafka.keeps_timestamps);
    let timestamp_type = if keeps_timestamps { "CreateTime" } else { "LogAppendTime" };
    let has_default_timestamps = !keeps_timestamps || is_topic && cluster.has_own_topics();
    let creates_topics = !cluster.has_own_topics() || cluster.partitions > 0;
    let compaction = subject.topic.as_ref().and_then(|topic| topic.compaction);

    let setting = |names: Names, value: String, is_default: bool| {
        let name = if is_topic { names.topic? } else { names.broker };
        Some(Setting { name, value, is_default, is_read_only: !is_topic || name == TIMESTAMP_TYPE })
    };
    let number = |names, value: usize| setting(names, value.to_string(), true);
    let limit = |names, limit: Option<u64>| {
        let value = limit.map_or(UNLIMITED.into(), |limit| i64::try_from(limit).unwrap_or(i64::MAX).to_string());
        setting(names, value, limit.is_none())
    };
    let policy = match compaction {
        None => "delete",
        Some(settings) if deletes(settings, &retention) => "compact,delete",
        Some(_) => "compact",
    };
    let policy = setting(Names::both(cleanup::POLICY, "log.cleanup.policy"), policy.into(), compaction.is_none());
    let fixed = FIXED.map(|(names, value)| setting(names, value.into(), true));
    let variable = [
        setting(
            Names::both(TIMESTAMP_TYPE, "log.message.timestamp.type"),
            timestamp_type.into(),
            has_default_timestamps,
        ),
        setting(Names::broker("auto.create.topics.enable"), creates_topics.to_string(), true),
        number(Names::both(MAX_MESSAGE_BYTES, "message.max.bytes"), port.backend.record_bytes_max()),
        number(Names::both("min.insync.replicas", "min.insync.replicas"), voters / 2 + 1),
        limit(Names::both(RETENTION_BYTES, "log.retention.bytes"), retention.bytes),
        limit(Names::both(RETENTION_MS, "log.retention.ms"), retention.age_ms),
        number(Names::broker("default.replication.factor"), voters),
        number(Names::broker("num.partitions"), cluster.default_partitions() as usize),
    ];
    let mut all = Vec::from_iter([policy].into_iter().chain(fixed).chain(variable).flatten());
    all.extend(compaction.into_iter().flat_map(durations));
    add_stored(&mut all, &subject, &retention);
    Ok(all)
}

/// Returns whether the policy of a compacted topic includes `delete`. A native command may have set an age limit.
fn deletes(settings: Compaction, retention: &Retention) -> bool {
    settings.allows_deletion || retention.age_ms.is_some()
}

fn durations(settings: Compaction) -> impl Iterator<Item = Setting> {
    let values = cleanup::durations_of(settings).into_iter().zip(cleanup::durations_of(Compaction::default()));
    values.zip(cleanup::DURATIONS).map(|((duration, default), name)| {
        let value = i64::try_from(duration.as_millis()).unwrap_or(i64::MAX).to_string();
        Setting { name, value, is_default: duration == default, is_read_only: false }
    })
}

/// Describes the settings that clients have set as the topic's own, unless a native command has changed them since.
fn add_stored(all: &mut Vec<Setting>, subject: &Subject, retention: &Retention) {
    let names = RESETTABLE.into_iter().chain(cleanup::DURATIONS).chain([cleanup::POLICY, TIMESTAMP_TYPE]);
    for name in names {
        let Some(text) = subject.config.get(name).filter(|text| is_true(name, text, subject, retention)) else {
            continue;
        };
        let stored = Setting { name, value: text.into(), is_default: false, is_read_only: name == TIMESTAMP_TYPE };
        match all.iter_mut().find(|setting| setting.name == name) {
            Some(setting) => *setting = stored,
            None => all.push(stored),
        }
    }
}

/// Returns whether `text` still describes the setting `name`.
fn is_true(name: &str, text: &str, subject: &Subject, retention: &Retention) -> bool {
    let compaction = subject.topic.as_ref().and_then(|topic| topic.compaction);
    let has_active_limits = compaction.is_none_or(|settings| deletes(settings, retention));
    let number = text.parse::<u64>().ok();
    match name {
        RETENTION_MS | RETENTION_BYTES if !has_active_limits => true,
        RETENTION_MS => {
            // The main log's limit may have been lowered below that of a stream.
            let is_overridden = subject.topic.is_none() && retention.own_age_us.is_some() && retention.age_ms != number;
            settings::age_us(number) == retention.own_age_us && !is_overridden
        }
        RETENTION_BYTES => subject.topic.is_none() || number == retention.bytes,
        cleanup::POLICY => {
            let mut stored = Cleanup::default();
            stored.set_policy(text);
            stored.deletes == Some(has_active_limits)
        }
        _ => compaction
            .into_iter()
            .flat_map(cleanup::durations_of)
            .zip(cleanup::DURATIONS)
            .all(|(actual, other)| other != name || number.map(Duration::from_millis) == Some(actual)),
    }
}

async fn find_subject(port: &Port, caller: &Caller, Resource { kind, name, .. }: &Resource) -> Result<Subject, Error> {
    match *kind {
        Resource::TOPIC => {}
        Resource::BROKER => return Ok(Subject { topic: None, stream: None, config: KafkaConfig::default() }),
        _ => return Err(Error::new(ErrorCode::InvalidRequest, "only topics and brokers have settings")),
    }
    if let Some(known) = resolve(caller, name).await?.topic() {
        // This agent may not have learned of the last change yet. Without a leader, there has been none for a while.
        let confirmed = confirmed_topics(caller, Some(&[name])).await.unwrap_or_default();
        let topic = confirmed.into_iter().find(|topic| topic.name == known.name).unwrap_or(known);
        let config = topic.kafka_config.clone();
        return Ok(Subject { topic: Some(topic), stream: Some(scoped(caller, STREAM_DEFAULT)), config });
    }
    let (main, stream) = (&port.coordinator.client, scoped(caller, name));
    let config = main.query_machine::<StreamConfigProtocol>(&stream).await.map_err(lookup_failed)?;
    Ok(Subject { topic: None, stream: Some(stream), config })
}

/// Reads the policies of all logs of `subject`. It fails only if none answers, because tools must be able to describe
/// a topic that has lost a shard.
async fn read_retention(port: &Port, caller: &Caller, subject: &Subject) -> Result<Retention, Error> {
    let logs = logs_of(&port.coordinator.client, subject.topic.clone()).map_err(lookup_failed)?;
    let stream = subject.stream.as_deref();
    let reads = logs.iter().map(|log| caller.leaders.while_led(log.shard_number(), Applicable::read(log, stream)));
    let mut policies = Vec::new();
    let mut first_error = None;
    for result in join_all(reads).await {
        match result.and_then(|read| read) {
            Ok(of_log) => policies.push(of_log),
            Err(error) => first_error = first_error.or(Some(error)),
        }
    }
    if let Some(error) = first_error.filter(|_| policies.is_empty()) {
        return Err(lookup_failed(error));
    }
    let own = |it: &Applicable| if subject.topic.is_some() { it.of_log } else { it.of_stream };
    Ok(Retention {
        bytes: policies.iter().filter_map(|it| it.of_log.bytes).min(),
        age_ms: policies.iter().filter_map(|it| it.age_ms()).min(),
        own_age_us: policies.iter().filter_map(|it| own(it).age_us).min(),
    })
}
