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

/// How every log behaves: the names of the setting for a topic and for a broker, and its value.
const FIXED: [(&str, &str, &str); 5] = [
    ("cleanup.policy", "log.cleanup.policy", "delete"),
    ("compression.type", "compression.type", "uncompressed"),
    ("flush.messages", "log.flush.interval.messages", "1"),
    ("message.timestamp.type", "log.message.timestamp.type", "LogAppendTime"),
    ("unclean.leader.election.enable", "unclean.leader.election.enable", "false"),
];
/// Kafka's default for `max.message.bytes` is 1 MiB and this prefix of a batch.
const BATCH_PREFIX_BYTES: u64 = 12;

/// Returns the settings of a topic or a broker. Those of a broker describe the main log.
pub(crate) async fn describe(port: &Port, caller: &Caller, resource: &Resource) -> Result<Vec<Setting>, Error> {
    let (topic, stream) = match resource.kind {
        Resource::TOPIC => match find_topic(caller, &resource.name).await? {
            Some(topic) => (Some(TopicInfo::clone(&topic.last_report())), Some(scoped(caller, STREAM_DEFAULT))),
            None => (None, Some(scoped(caller, &resource.name))),
        },
        Resource::BROKER => (None, None),
        _ => return Err(Error::new(ErrorCode::InvalidRequest, "only topics and brokers have settings")),
    };
    let voters = match topic.as_ref().and_then(|topic| topic.shards.first()) {
        Some(shard) => shard.voters.len(),
        None => caller.client.status().await.map_err(lookup_failed)?.voters.len(),
    };
    // A team may not read a log's retention status, which names the consumers of other teams.
    let logs = logs_of(&port.coordinator.client, topic).map_err(lookup_failed)?;
    let read = |log| caller.leaders.while_led(Client::shard_number(log), policies(log, stream.as_deref()));
    let results = Vec::from_iter(join_all(logs.iter().map(read)).await.into_iter().map(|result| result?));
    // Tools must be able to describe a topic that has lost a shard.
    results.iter().find(|result| result.is_ok()).unwrap_or(&results[0]).clone().map_err(lookup_failed)?;
    let lowest = |limit: fn(&Policy) -> Option<u64>| {
        results.iter().flatten().flatten().filter_map(limit).min().map_or(-1, |it| it.try_into().unwrap_or(i64::MAX))
    };
    let numbers = [
        ("max.message.bytes", "message.max.bytes", port.backend.record_bytes_max() as i64),
        ("min.insync.replicas", "min.insync.replicas", voters as i64 / 2 + 1),
        ("retention.bytes", "log.retention.bytes", lowest(|policy| policy.bytes)),
        ("retention.ms", "log.retention.ms", lowest(|policy| policy.age_us.map(|us| us / 1000))),
        ("", "default.replication.factor", voters as i64),
        ("", "num.partitions", 1),
    ];
    let setting = |(of_topic, of_broker, value): (&'static str, _, String)| {
        let is_default = !of_topic.starts_with("retention.") || value == "-1";
        Setting { name: if stream.is_some() { of_topic } else { of_broker }, value, is_default }
    };
    let texts = FIXED.into_iter().chain([("", "auto.create.topics.enable", "true")]);
    let all = texts.map(|it| (it.0, it.1, it.2.into())).chain(numbers.map(|it| (it.0, it.1, it.2.to_string())));
    Ok(all.map(setting).filter(|setting| !setting.name.is_empty()).collect())
}

fn logs_of(main: &Client, topic: Option<TopicInfo>) -> Result<Vec<Client>, ClientError> {
    topic.map_or_else(|| Ok(vec![main.clone()]), |topic| Ok(main.listed_topic(topic)?.shards().to_vec()))
}

/// Returns the policies of `log` and of its `stream`.
async fn policies(log: &Client, stream: Option<&str>) -> Result<[Policy; 2], ClientError> {
    let own = match stream {
        Some(stream) if log.is_fencing().await? => log.query_machine::<StreamPolicyProtocol>(&stream.into()).await?,
        Some(stream) => log.stream_info(stream).await?.unwrap_or_default().policy,
        None => Policy::default(),
    };
    Ok([log.keep(RetentionRequest::Show).await?.policy, own])
}

/// Returns the retention policy of a new topic. Refuses any other setting unless the cluster already behaves so.
pub(crate) async fn parse(admin: &Client, topic: &NewTopic) -> Result<Policy, Error> {
    let (mut policy, is_stream) = (Policy::default(), topic.partitions <= 1);
    let status = async || admin.status().await.map_err(lookup_failed);
    for (key, value) in &topic.settings {
        let hint = match (key.as_str(), value.as_str(), value.parse::<u64>().ok()) {
            _ if FIXED.iter().any(|(name, _, fixed)| name == key && fixed == value) => continue,
            ("retention.ms" | "retention.bytes", "-1", _) | ("compression.type", "producer", _) => continue,
            // These limit the delay of syncs and deletions, which wait for neither a count nor a segment.
            ("flush.messages" | "flush.ms" | "segment.bytes" | "segment.ms", _, Some(_)) => continue,
            ("min.insync.replicas", _, Some(1 | 2)) => continue,
            ("min.insync.replicas", "3", _) if topic.replicas > 3 && status().await?.voters.len() > 3 => continue,
            ("max.message.bytes", _, Some(bytes)) => match bytes.checked_sub(status().await?.record_bytes_max) {
                Some(0 | BATCH_PREFIX_BYTES) => continue,
                _ => "the agents' `record_bytes_max` applies to all topics",
            },
            ("retention.ms" | "retention.bytes", ..) if !admin.is_fencing().await.map_err(lookup_failed)? => {
                "until all agents are upgraded, `quorate log keep` sets the retention"
            }
            ("retention.bytes", ..) if is_stream => "one partition is a stream, which has no limit on bytes",
            ("retention.bytes", _, Some(bytes)) => {
                policy.bytes = Some(bytes);
                continue;
            }
            ("retention.ms", _, Some(ms)) => {
                // Programs write the largest number to mean forever.
                policy.age_us = ms.checked_mul(1000).filter(|us| i64::try_from(*us).is_ok());
                match admin.keep(RetentionRequest::Show).await.map_err(lookup_failed)?.policy.age_us {
                    Some(us) if is_stream && us / 1000 < ms => "the main log retains less; see `quorate log keep`",
                    _ => continue,
                }
            }
            ("cleanup.policy", ..) => "there is no compaction",
            _ => "remove it",
        };
        let why = format!("the setting {} is not supported: {hint}", shown(&format!("{key}={value}")));
        return Err(Error::new(ErrorCode::InvalidConfig, why));
    }
    Ok(policy)
}

/// Sets the policy of the new `topic`, or else of the stream `name`.
pub(crate) async fn apply(admin: &Client, name: &str, topic: Option<TopicInfo>, policy: Policy) -> Result<(), Error> {
    let request = match topic {
        _ if policy.is_off() => return Ok(()),
        Some(_) => RetentionRequest::Keep(policy),
        None => RetentionRequest::Stream { stream: name.into(), policy },
    };
    let set = async { try_join_all(logs_of(admin, topic)?.iter().map(|log| log.keep(request.clone()))).await };
    // The error is final, because a retry would get `TOPIC_ALREADY_EXISTS`, which programs ignore.
    set.await.map(drop).map_err(|error| {
        let why = format!("{name} was created, but may lack its retention; delete it and create it again: {error}");
        Error::new(ErrorCode::UnknownServerError, why)
    })
}
