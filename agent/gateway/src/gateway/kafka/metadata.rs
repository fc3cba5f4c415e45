//! Serves Metadata: the brokers, and the leader and the replicas of each partition.

use super::admin::create_topics::create_automatically;
use super::admin::rights::Rights;
use super::brokers::Brokers;
use super::codec::request::MetadataRequest;
use super::codec::response::{Metadata, Replicas};
use super::error::{Error, ErrorCode};
use super::names::{READ_TIMEOUT, check_name, confirmed_topics, list_topics, look_up, lookup_failed};
use super::stream_list;
use crate::gateway::caller::Caller;
use quorate_client::client::ClientError;
use quorate_protocol::api::kafka_lookup::Meaning;
use quorate_protocol::listing::{Completeness, Listing};
use quorate_protocol::topics::{ShardInfo, TopicInfo, TopicState};
use std::collections::{BTreeMap, BTreeSet};

/// What each name refers to: a topic, or else a stream.
type Found = BTreeMap<String, Result<Option<TopicInfo>, Error>>;

/// Describes the requested topics. Fails if this agent does not know the other brokers.
pub(super) async fn describe(rights: Rights<'_>, request: MetadataRequest) -> Result<Metadata, ClientError> {
    let Rights { caller, port, .. } = rights;
    let names = request.topics;
    let client = caller.client.with_timeout(READ_TIMEOUT);
    let Listing { items: members, completeness, .. } = client.member_listing().await?;
    let brokers = port.coordinator.brokers(&members).await;
    let leader = members.iter().find(|member| member.raft == "leader").map(|member| member.name.as_str());
    let named = match names.as_ref().map(|names| valid_names(caller, names)) {
        Some(_) if names.as_ref().is_some_and(Vec::is_empty) => Some(Vec::new()),
        // The agent asks the leader for a name that it does not know.
        Some(names) if leader.is_some() && !caller.leaders.is_lost(0) => {
            caller.leaders.while_led(0, list_topics(&client, Some(&names), false)).await.ok().and_then(Result::ok)
        }
        _ => None,
    };
    let known = match named {
        Some(named) => Ok(named),
        None => client.topics().await,
    };
    // An agent that knows no leader of any log may be cut off, so it sends clients to the other brokers.
    let is_main_lost = caller.leaders.is_lost(0);
    let has_no_leader = |topic: &TopicInfo| topic.shards.iter().all(|shard| shard.leader.is_none());
    let is_isolated = (is_main_lost || leader.is_none()) && known.iter().flatten().all(has_no_leader);
    // Clients would forget the brokers that this agent has not met yet, and then have no other to turn to.
    if is_isolated && completeness == Completeness::Incomplete {
        return Err(ClientError::Unreachable { why: "this agent has not reached its cluster since it started".into() });
    }
    let controller = brokers.for_log(0, leader).filter(|_| is_isolated || !is_main_lost);
    let voters = members.iter().filter(|member| matches!(&*member.raft, "leader" | "voter"));
    let main = brokers.replicas(controller, voters.map(|member| (&*member.name, member.state == "alive")));
    let lists_all = names.is_none();
    let names: BTreeSet<String> = match names {
        Some(names) => names.into_iter().collect(),
        None => {
            let mut names = stream_list::list(caller, &client).await?;
            names.extend(known.as_ref().map_err(Clone::clone)?.iter().map(|topic| topic.kafka_name().to_owned()));
            names
        }
    };
    let live = known.into_iter().flatten().filter(|topic| topic.state != TopicState::Deleting);
    let mut found: Found = live.map(|topic| (topic.kafka_name().into(), Ok(Some(topic)))).collect();
    // Only the leader can confirm that a name is not that of a topic.
    let unknown = valid_names(caller, names.iter().filter(|name| !found.contains_key(*name)));
    let mut failure = ErrorCode::LeaderNotAvailable.into();
    if !unknown.is_empty() {
        let confirmed = Box::pin(confirm(rights, &unknown, request.allows_creation && !lists_all, &mut found)).await;
        failure = confirmed.err().unwrap_or(failure);
    }
    let mut leaders = |name: &str| {
        check_name(caller, name)?;
        match found.remove(name).ok_or_else(|| failure.clone())?? {
            Some(topic) => leaders_of(&topic, &brokers, is_isolated).ok_or(ErrorCode::LeaderNotAvailable.into()),
            None => Ok(vec![main.clone()]),
        }
    };
    let mut topics = Vec::from_iter(names.iter().map(|name| (name.clone(), leaders(name))));
    if lists_all {
        topics.retain(|(_, result)| !matches!(result, Err(Error { code: ErrorCode::UnknownTopicOrPartition, .. })));
    }
    Ok(Metadata {
        cluster: port.cluster.clone(),
        brokers: brokers.into_list(),
        controller,
        topics,
        cluster_operations: request.wants_cluster_operations.then(|| rights.cluster_operations()),
        topic_operations: request.wants_topic_operations.then(|| rights.topic_operations()),
    })
}

/// Adds what `names` mean at the leader to `found`. With `creates`, it first creates those that do not exist.
async fn confirm(rights: Rights<'_>, names: &[&str], creates: bool, found: &mut Found) -> Result<(), Error> {
    let mut lookup = look_up(rights.caller, names).await?;
    let meanings = names.iter().copied().zip(&lookup.meanings);
    let absent = Vec::from_iter(meanings.filter(|(_, meaning)| **meaning == Meaning::Absent).map(|(name, _)| name));
    let mut refusals = BTreeMap::new();
    if creates && !absent.is_empty() {
        let results = create_automatically(rights, lookup.settings, &absent).await;
        refusals.extend(absent.into_iter().zip(results).filter_map(|(name, result)| Some((name, result.err()?))));
        lookup = look_up(rights.caller, names).await?;
    }
    let mut with_shards = Vec::new();
    for (name, meaning) in names.iter().copied().zip(lookup.meanings) {
        match meaning {
            Meaning::Topic { .. } => with_shards.push(name),
            Meaning::Stream(_) => drop(found.insert(name.into(), Ok(None))),
            Meaning::Deleting | Meaning::Absent => {
                let error = refusals.remove(name).unwrap_or(ErrorCode::UnknownTopicOrPartition.into());
                found.insert(name.into(), Err(error));
            }
        }
    }
    for topic in confirmed_topics(rights.caller, Some(&with_shards)).await.map_err(lookup_failed)? {
        found.entry(topic.kafka_name().into()).or_insert(Ok(Some(topic)));
    }
    Ok(())
}

fn valid_names<'a>(caller: &Caller, names: impl IntoIterator<Item = &'a String>) -> Vec<&'a str> {
    names.into_iter().map(String::as_str).filter(|name| check_name(caller, name).is_ok()).collect()
}

fn leaders_of(topic: &TopicInfo, brokers: &Brokers, is_isolated: bool) -> Option<Vec<Replicas>> {
    if topic.state == TopicState::Deleting || topic.shards.iter().all(|shard| shard.state == TopicState::Restoring) {
        return None;
    }
    // With a majority, a shard is electing its leader, or that leader is not connected to this agent.
    let may_serve = |it: &ShardInfo| is_isolated || it.leader.is_some() || 2 * it.working() > it.voters.len();
    let broker = |it: &ShardInfo| brokers.for_log(it.shard, it.leader.as_deref()).filter(|_| may_serve(it));
    let replicas = |it: &ShardInfo| {
        let is_in_sync = |agent| !it.impaired.contains(agent) && !it.removed.contains(agent);
        brokers.replicas(broker(it), it.voters.iter().map(|agent| (agent.as_str(), is_in_sync(agent))))
    };
    Some(topic.shards.iter().map(replicas).collect())
}
