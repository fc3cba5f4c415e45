//! Serves DescribeConfigs.

use super::cleanup;
use super::settings::{FIXED, Names, TIMESTAMP_TYPE, UNLIMITED, logs_of};
use crate::gateway::caller::Caller;
use crate::gateway::kafka::codec::admin::{Resource, Setting};
use crate::gateway::kafka::error::{Error, ErrorCode};
use crate::gateway::kafka::names::{look_up, lookup_failed, resolve, scoped};
use crate::gateway::kafka::port::Port;
use futures_util::future::join_all;
use quorate_client::client::{Client, ClientError};
use quorate_protocol::api::stream_policy::StreamPolicyProtocol;
use quorate_protocol::kafka_settings::KafkaSettings;
use quorate_protocol::limits::STREAM_DEFAULT;
use quorate_protocol::retention::{Policy, RetentionRequest};
use quorate_protocol::topics::{TopicInfo, TopicOptions};

/// The logs whose settings describe a topic or a broker.
struct Subject {
    /// `None` for the main log.
    topic: Option<TopicInfo>,
    /// The stream that Kafka's clients read in those logs. `None` for a broker.
    stream: Option<String>,
}

/// The lowest limits of several retention policies, which are those that take effect.
struct Retention {
    bytes: Option<u64>,
    age_ms: Option<u64>,
}

/// Returns the settings of a topic or a broker. Those of a broker describe a topic that is created without settings.
pub(crate) async fn describe(port: &Port, caller: &Caller, resource: &Resource) -> Result<Vec<Setting>, Error> {
    let subject = find_subject(caller, resource).await?;
    let voters = match subject.topic.as_ref().and_then(|topic| topic.shards.first()) {
        Some(shard) => shard.voters.len(),
        None => caller.client.status().await.map_err(lookup_failed)?.voters.len(),
    };
    let is_topic = subject.stream.is_some();
    let cluster = if is_topic { KafkaSettings::default() } else { look_up(caller, &[]).await?.settings };
    let keeps_timestamps =
        subject.topic.as_ref().map_or(cluster.has_own_topics(), |topic| topic.kafka.keeps_timestamps);
    let compaction = subject.topic.as_ref().and_then(|topic| topic.compaction);
    let retention = match cluster.has_own_topics() {
        true => Retention { bytes: None, age_ms: None },
        false => read_retention(port, caller, subject).await?,
    };
    let voters = if cluster.has_own_topics() { voters.min(TopicOptions::new(1).replicas as usize) } else { voters };
    let timestamp_type = if keeps_timestamps { "CreateTime" } else { "LogAppendTime" };
    let creates_topics = !cluster.has_own_topics() || cluster.partitions > 0;

    let setting = |names: Names, value: String, is_default: bool| {
        let name = if is_topic { names.topic? } else { names.broker };
        Some(Setting { name, value, is_default, is_read_only: true })
    };
    let number = |names, value: usize| setting(names, value.to_string(), true);
    // Retention is the only setting of a topic that can be changed.
    let limit = |names, limit: Option<u64>| {
        let value = limit.map_or(UNLIMITED.into(), |limit| i64::try_from(limit).unwrap_or(i64::MAX).to_string());
        setting(names, value, limit.is_none()).map(|setting| Setting { is_read_only: !is_topic, ..setting })
    };
    let policy = match (compaction, retention.age_ms) {
        (None, _) => "delete",
        (Some(settings), None) if !settings.allows_deletion => "compact",
        (Some(_), _) => "compact,delete",
    };
    let policy = setting(Names::both(cleanup::POLICY, "log.cleanup.policy"), policy.into(), compaction.is_none());
    let durations =
        compaction.into_iter().flat_map(cleanup::durations_of).zip(cleanup::DURATIONS).map(|(duration, name)| {
            let value = i64::try_from(duration.as_millis()).unwrap_or(i64::MAX).to_string();
            Some(Setting { name, value, is_default: false, is_read_only: true })
        });
    let fixed = FIXED.map(|(names, value)| setting(names, value.into(), true));
    let variable = [
        setting(Names::both(TIMESTAMP_TYPE, "log.message.timestamp.type"), timestamp_type.into(), !keeps_timestamps),
        setting(Names::broker("auto.create.topics.enable"), creates_topics.to_string(), true),
        number(Names::both("max.message.bytes", "message.max.bytes"), port.backend.record_bytes_max()),
        number(Names::both("min.insync.replicas", "min.insync.replicas"), voters / 2 + 1),
        limit(Names::both("retention.bytes", "log.retention.bytes"), retention.bytes),
        limit(Names::both("retention.ms", "log.retention.ms"), retention.age_ms),
        number(Names::broker("default.replication.factor"), voters),
        number(Names::broker("num.partitions"), cluster.default_partitions() as usize),
    ];
    Ok([policy].into_iter().chain(fixed).chain(variable).chain(durations).flatten().collect())
}

async fn find_subject(caller: &Caller, resource: &Resource) -> Result<Subject, Error> {
    match resource.kind {
        Resource::TOPIC => {
            let topic = resolve(caller, &resource.name).await?.topic();
            let stream = if topic.is_some() { STREAM_DEFAULT } else { &resource.name };
            Ok(Subject { topic, stream: Some(scoped(caller, stream)) })
        }
        Resource::BROKER => Ok(Subject { topic: None, stream: None }),
        _ => Err(Error::new(ErrorCode::InvalidRequest, "only topics and brokers have settings")),
    }
}

/// Reads the policies of all logs of `subject`. It fails only if none answers, because tools must be able to describe
/// a topic that has lost a shard.
async fn read_retention(port: &Port, caller: &Caller, subject: Subject) -> Result<Retention, Error> {
    // The agent's own client reads them. A team may not, because the status names the consumers of other teams.
    let logs = logs_of(&port.coordinator.client, subject.topic).map_err(lookup_failed)?;
    let stream = subject.stream.as_deref();
    let reads = logs.iter().map(|log| caller.leaders.while_led(log.shard_number(), read_policies(log, stream)));
    let mut policies = Vec::new();
    let mut first_error = None;
    for result in join_all(reads).await {
        match result.and_then(|read| read) {
            Ok(of_log) => policies.extend(of_log),
            Err(error) => first_error = first_error.or(Some(error)),
        }
    }
    if let Some(error) = first_error.filter(|_| policies.is_empty()) {
        return Err(lookup_failed(error));
    }
    Ok(Retention {
        bytes: policies.iter().filter_map(|policy| policy.bytes).min(),
        age_ms: policies.iter().filter_map(|policy| policy.age_us).min().map(|age_us| age_us / 1000),
    })
}

/// Returns the policies of `log` and of its `stream`.
async fn read_policies(log: &Client, stream: Option<&str>) -> Result<[Policy; 2], ClientError> {
    let of_stream = match stream {
        Some(stream) if log.is_fencing().await? => log.query_machine::<StreamPolicyProtocol>(&stream.into()).await?,
        // This misses the policy of a stream without records, but older leaders have nothing better.
        Some(stream) => log.stream_info(stream).await?.unwrap_or_default().policy,
        None => Policy::default(),
    };
    let of_log = log.keep(RetentionRequest::Show).await?.policy;
    Ok([of_log, of_stream])
}
