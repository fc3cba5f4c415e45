//! Serves Metadata: the brokers, and the leader and the replicas of each partition.

use super::brokers::Brokers;
use super::codec::response::{Metadata, Replicas};
use super::error::{Error, ErrorCode};
use super::partition::{READ_TIMEOUT, check_name, confirmed_topics, list_topics, lookup_failed, scoped};
use super::port::Port;
use crate::gateway::caller::Caller;
use quorate_client::client::{Class, Client, ClientError, Code};
use quorate_protocol::api::ReadLevel;
use quorate_protocol::kafka_names::{STORE, created_key};
use quorate_protocol::listing::{Completeness, Listing};
use quorate_protocol::streams::{STREAMS_PAGE_MAX, StreamsRequest};
use quorate_protocol::topics::{ShardInfo, TopicInfo, TopicState};
use std::collections::BTreeSet;

/// The maximum number of streams in the list of all topics, and of pages that are searched for them.
const STREAMS_MAX: usize = 1000;
const STREAM_PAGES_MAX: usize = 10;

/// Describes the topics with the given `names`, or all. Fails if this agent does not know the other brokers.
pub(super) async fn describe(
    caller: &Caller,
    port: &Port,
    names: Option<Vec<String>>,
) -> Result<Metadata, ClientError> {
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
    let names: BTreeSet<String> = match names {
        Some(names) => names.into_iter().collect(),
        None => {
            let topics = known.clone()?.into_iter().map(|topic| topic.alias.unwrap_or(topic.name));
            topics.chain(streams(caller, &client).await?).chain(remembered(caller, &client).await?).collect()
        }
    };
    // Only the leader can confirm that a name is not that of a topic.
    let is_known = |name: &str| known.as_ref().is_ok_and(|known| known.iter().any(|it| it.kafka_name() == name));
    let mut confirmed = Ok(Vec::new());
    let unknown = valid_names(caller, names.iter().filter(|name| !is_known(name)));
    if !unknown.is_empty() {
        confirmed = confirmed_topics(caller, Some(&unknown)).await.map_err(lookup_failed);
    }
    let leaders = |name: &str| {
        check_name(caller, name)?;
        let topics = match &known {
            Ok(known) if is_known(name) => known,
            _ => confirmed.as_ref().map_err(Error::clone)?,
        };
        let leaders = match topics.iter().find(|topic| topic.kafka_name() == name) {
            Some(topic) => leaders_of(topic, &brokers, is_isolated),
            None => Some(vec![main.clone()]),
        };
        leaders.ok_or(ErrorCode::LeaderNotAvailable.into())
    };
    let topics = names.iter().map(|name| (name.clone(), leaders(name))).collect();
    Ok(Metadata { cluster: port.cluster.clone(), brokers: brokers.into_list(), controller, topics })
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

/// Returns the first streams that were created as topics. Only admins create them, so a team has none.
async fn remembered(caller: &Caller, client: &Client) -> Result<Vec<String>, ClientError> {
    if !scoped(caller, "").is_empty() {
        return Ok(Vec::new());
    }
    let (kv, prefix) = (client.kv(STORE).with_read_level(ReadLevel::Committed), created_key(""));
    let page = match kv.list_builder(&prefix).limit(STREAMS_MAX as u32).keys_only().page().await {
        // The feature level is too low for keys.
        Err(error) if error.class() == Class::Code(Code::Refused) => return Ok(Vec::new()),
        page => page?,
    };
    let names = page.keys.iter().filter_map(|found| found.key.strip_prefix(&prefix));
    Ok(names.filter(|name| check_name(caller, name).is_ok()).map(str::to_owned).collect())
}

/// Returns the first streams whose names are valid in Kafka.
async fn streams(caller: &Caller, client: &Client) -> Result<Vec<String>, ClientError> {
    let (mut names, mut request) =
        (Vec::new(), StreamsRequest { prefix: scoped(caller, ""), ..StreamsRequest::default() });
    for _ in 0..STREAM_PAGES_MAX {
        let page = client.streams(&request).await?;
        let unscoped = page.iter().filter_map(|stream| stream.name.strip_prefix(&request.prefix));
        names.extend(unscoped.filter(|name| check_name(caller, name).is_ok()).map(str::to_owned));
        match page.last() {
            Some(last) if page.len() == STREAMS_PAGE_MAX as usize && names.len() < STREAMS_MAX => {
                request.after = last.name.clone()
            }
            _ => break,
        }
    }
    names.truncate(STREAMS_MAX);
    Ok(names)
}
