//! Maps Kafka's settings to retention policies and limits, for DescribeConfigs and CreateTopics.

use crate::gateway::caller::Caller;
use crate::gateway::kafka::codec::admin::{Resource, Setting};
use crate::gateway::kafka::codec::request::NewTopic;
use crate::gateway::kafka::error::{Error, ErrorCode};
use crate::gateway::kafka::partition::{find_topic, lookup_failed, scoped};
use crate::gateway::kafka::port::Port;
use futures_util::future::{join_all, try_join_all};
use quorate_client::client::{Client, ClientError};
use quorate_protocol::api::stream_policy::StreamPolicyProtocol;
use quorate_protocol::limits::{STREAM_DEFAULT, shown};
use quorate_protocol::retention::{Policy, RetentionRequest};
use quorate_protocol::topics::TopicInfo;

/// The names of one of Kafka's settings.
#[derive(Clone, Copy)]
struct Names {
    /// `None` if only brokers have the setting.
    topic: Option<&'static str>,
    broker: &'static str,
}

impl Names {
    const fn both(topic: &'static str, broker: &'static str) -> Self {
        Self { topic: Some(topic), broker }
    }

    const fn broker(broker: &'static str) -> Self {
        Self { topic: None, broker }
    }
}

/// The settings that describe how every log behaves, with their values.
const FIXED: [(Names, &str); 6] = [
    (Names::both("cleanup.policy", "log.cleanup.policy"), "delete"),
    (Names::both("compression.type", "compression.type"), "uncompressed"),
    (Names::both("flush.messages", "log.flush.interval.messages"), "1"),
    (Names::both("message.timestamp.type", "log.message.timestamp.type"), "LogAppendTime"),
    (Names::both("unclean.leader.election.enable", "unclean.leader.election.enable"), "false"),
    (Names::broker("auto.create.topics.enable"), "true"),
];
/// Kafka's default for `max.message.bytes` is 1 MiB and this prefix of a batch.
const BATCH_PREFIX_BYTES: u64 = 12;
/// Kafka's value of a retention setting without a limit.
const UNLIMITED: &str = "-1";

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

/// Returns the settings of a topic or a broker. Those of a broker describe the main log.
pub(crate) async fn describe(port: &Port, caller: &Caller, resource: &Resource) -> Result<Vec<Setting>, Error> {
    let subject = find_subject(caller, resource).await?;
    let voters = match subject.topic.as_ref().and_then(|topic| topic.shards.first()) {
        Some(shard) => shard.voters.len(),
        None => caller.client.status().await.map_err(lookup_failed)?.voters.len(),
    };
    let is_topic = subject.stream.is_some();
    let retention = read_retention(port, caller, subject).await?;

    let setting = |names: Names, value: String, is_default: bool| {
        let name = if is_topic { names.topic? } else { names.broker };
        Some(Setting { name, value, is_default })
    };
    let number = |names, value: usize| setting(names, value.to_string(), true);
    // Retention is the only setting that an operator chooses for a topic.
    let limit = |names, limit: Option<u64>| {
        let value = limit.map_or(UNLIMITED.into(), |limit| i64::try_from(limit).unwrap_or(i64::MAX).to_string());
        setting(names, value, limit.is_none())
    };
    let fixed = FIXED.map(|(names, value)| setting(names, value.into(), true));
    let variable = [
        number(Names::both("max.message.bytes", "message.max.bytes"), port.backend.record_bytes_max()),
        number(Names::both("min.insync.replicas", "min.insync.replicas"), voters / 2 + 1),
        limit(Names::both("retention.bytes", "log.retention.bytes"), retention.bytes),
        limit(Names::both("retention.ms", "log.retention.ms"), retention.age_ms),
        number(Names::broker("default.replication.factor"), voters),
        number(Names::broker("num.partitions"), 1),
    ];
    Ok(fixed.into_iter().chain(variable).flatten().collect())
}

async fn find_subject(caller: &Caller, resource: &Resource) -> Result<Subject, Error> {
    match resource.kind {
        Resource::TOPIC => {
            let topic = find_topic(caller, &resource.name).await?.map(|topic| TopicInfo::clone(&topic.last_report()));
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

/// Returns the shards of `topic`, or else the main log.
fn logs_of(main: &Client, topic: Option<TopicInfo>) -> Result<Vec<Client>, ClientError> {
    match topic {
        Some(topic) => Ok(main.listed_topic(topic)?.shards().to_vec()),
        None => Ok(vec![main.clone()]),
    }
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

/// What a setting of a new topic requires.
enum Effect {
    /// The cluster already behaves so.
    None,
    LimitBytes(u64),
    /// `None` means forever.
    LimitAgeUs(Option<u64>),
    /// The setting is refused with this hint.
    Unsupported(&'static str),
}

/// Returns the retention policy of a new topic. Refuses any other setting unless the cluster already behaves so.
pub(crate) async fn parse(admin: &Client, topic: &NewTopic) -> Result<Policy, Error> {
    let mut policy = Policy::default();
    for (key, value) in &topic.settings {
        match effect_of(admin, topic, key, value).await.map_err(lookup_failed)? {
            Effect::None => {}
            Effect::LimitBytes(bytes) => policy.bytes = Some(bytes),
            Effect::LimitAgeUs(age_us) => policy.age_us = age_us,
            Effect::Unsupported(hint) => {
                let why = format!("the setting {} is not supported: {hint}", shown(&format!("{key}={value}")));
                return Err(Error::new(ErrorCode::InvalidConfig, why));
            }
        }
    }
    Ok(policy)
}

/// The hint for a setting that has no counterpart, or whose value is malformed.
const REMOVE_IT: Effect = Effect::Unsupported("remove it");

async fn effect_of(admin: &Client, topic: &NewTopic, key: &str, value: &str) -> Result<Effect, ClientError> {
    if FIXED.iter().any(|(names, fixed)| names.topic == Some(key) && *fixed == value) {
        return Ok(Effect::None);
    }
    let number = value.parse::<u64>().ok();
    Ok(match (key, number) {
        ("retention.ms" | "retention.bytes", _) if value == UNLIMITED => Effect::None,
        ("retention.ms" | "retention.bytes", _) => retention_effect(admin, topic, key, number).await?,
        // Kafka's default, which promises readers no particular compression.
        ("compression.type", _) if value == "producer" => Effect::None,
        // These limit the delay of syncs and deletions, which wait for neither a count nor a segment.
        ("flush.messages" | "flush.ms" | "segment.bytes" | "segment.ms", Some(_)) => Effect::None,
        // A majority has every acknowledged record: two of three replicas, or three of five.
        ("min.insync.replicas", Some(1 | 2)) => Effect::None,
        ("min.insync.replicas", _) if value == "3" && topic.replicas > 3 && admin.status().await?.voters.len() > 3 => {
            Effect::None
        }
        ("max.message.bytes", Some(bytes)) => match bytes.checked_sub(admin.status().await?.record_bytes_max) {
            Some(0 | BATCH_PREFIX_BYTES) => Effect::None,
            _ => Effect::Unsupported("the agents' `record_bytes_max` applies to all topics"),
        },
        ("cleanup.policy", _) => Effect::Unsupported("there is no compaction"),
        _ => REMOVE_IT,
    })
}

/// Returns the effect of `retention.ms` or `retention.bytes`. `limit` is `None` if the value is not a number.
async fn retention_effect(
    admin: &Client,
    topic: &NewTopic,
    key: &str,
    limit: Option<u64>,
) -> Result<Effect, ClientError> {
    if !admin.is_fencing().await? {
        return Ok(Effect::Unsupported("until all agents are upgraded, `quorate log keep` sets the retention"));
    }
    let is_stream = topic.partitions <= 1;
    if key == "retention.bytes" {
        return Ok(match limit {
            _ if is_stream => Effect::Unsupported("one partition is a stream, which has no limit on bytes"),
            Some(bytes) => Effect::LimitBytes(bytes),
            None => REMOVE_IT,
        });
    }
    let Some(age_ms) = limit else { return Ok(REMOVE_IT) };
    // A stream's policy can only hide records earlier than the main log deletes them.
    let main_age_us = admin.keep(RetentionRequest::Show).await?.policy.age_us;
    if is_stream && main_age_us.is_some_and(|main_age_us| main_age_us / 1000 < age_ms) {
        return Ok(Effect::Unsupported("the main log retains less; see `quorate log keep`"));
    }
    // Programs write the largest number to mean forever.
    Ok(Effect::LimitAgeUs(age_ms.checked_mul(1000).filter(|age_us| i64::try_from(*age_us).is_ok())))
}

/// Sets the policy of the new `topic`, or else of the stream `name`.
pub(crate) async fn apply(admin: &Client, name: &str, topic: Option<TopicInfo>, policy: Policy) -> Result<(), Error> {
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
        let why = format!("{name} was created, but may lack its retention; delete it and create it again: {error}");
        Error::new(ErrorCode::UnknownServerError, why)
    })
}
