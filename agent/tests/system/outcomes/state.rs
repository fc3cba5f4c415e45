//! Reads everything that the rows change.

use quorate::client::{Client, ClientError, RetentionRequest};
use quorate_protocol::api::kafka_lookup::LookupProtocol;
use quorate_protocol::streams::StreamsRequest;
use std::collections::BTreeMap;

/// A description of each thing, by the name that the rows use.
pub(crate) type State = BTreeMap<String, String>;

/// Reads the state through `leader`, a client that is pinned to the leader.
pub(crate) async fn read(leader: &Client) -> Result<State, ClientError> {
    let mut state = State::new();
    let mut add = |name: String, value: &dyn std::fmt::Debug| *state.entry(name).or_default() += &format!("{value:?} ");
    leader.barrier().await?;
    for stream in leader.streams(&StreamsRequest::default()).await? {
        add(format!("stream {}", stream.name), &(stream.records, stream.policy));
    }
    let log = leader.keep(RetentionRequest::Show).await?;
    add("first offset".into(), &log.first);
    add("policy".into(), &log.policy);
    add("deduplication window".into(), &log.memory);
    let kv = leader.kv("default");
    kv.list("").await?.keys.iter().for_each(|key| add(format!("key {}", key.key), &key.revision));
    kv.locks("").await?.iter().for_each(|lock| add(format!("lock {}", lock.name), &lock.token));
    add("limit of keys".into(), &kv.usage().await?.bytes_max);
    leader.consumers().await?.iter().for_each(|it| add(format!("consumer {}", it.name), &it.position));
    leader.pins().await?.iter().for_each(|pin| add(format!("pin {}", pin.name), &pin.offset));
    leader.machines().await?.iter().for_each(|it| add(format!("machine {}", it.name), &it.is_snapshot_requested));
    for member in leader.members().await? {
        add(format!("drain {}", member.name), &member.draining);
        add(format!("role {}", member.name), &member.pinned);
    }
    let status = leader.status().await?;
    status.voters.iter().chain(&status.learners).for_each(|name| add(format!("member {name}"), &()));
    add("settings".into(), &leader.autopilot_config(Vec::new()).await?);
    add("kafka settings".into(), &leader.query_machine::<LookupProtocol>(&Vec::new()).await?.settings);
    let access = leader.access_list().await?;
    access.grants.iter().for_each(|grant| add(format!("grants {}", grant.team), grant));
    access.credentials.iter().for_each(|it| add(format!("credentials {}", it.name), &(it.id, it.state)));
    add("names".into(), &leader.dns_names(Default::default()).await?.0);
    add("share".into(), &leader.team_share().await?);
    add("authority".into(), &leader.authority().await?.map(|authority| authority.generation));
    for topic in leader.topics().await? {
        add(format!("topic {}", topic.name), &(topic.state == quorate::topics::TopicState::Deleting));
        if topic.name == "sharded" {
            for shard in leader.topic(&topic.name).await?.shards() {
                add("policies of shards".into(), &shard.keep(RetentionRequest::Show).await?.policy);
            }
        }
    }
    Ok(state)
}
