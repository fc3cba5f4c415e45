//! Checks that the cluster can grow: by a topic, and by an agent that copies its logs.

use super::steps::{eventually, failed};
use quorate_client::client::Client;
use quorate_protocol::api::RetentionRequest;
use quorate_protocol::record::Record;
use quorate_protocol::topics::TopicOptions;

pub(super) const TOPIC: &str = "settled";
/// With this many shards, the share of a new agent is at least one replica, also beside five others.
pub(crate) const NEW_SHARDS: u32 = 3;

/// Creates a topic, and appends a record to each shard. Then trims those, because a log without records is the hardest
/// to copy.
pub(super) async fn fill_topic(client: &Client) -> Result<(), String> {
    let created = client.create_topic(TOPIC, TopicOptions::new(NEW_SHARDS)).await;
    let topic = created.and_then(|created| client.listed_topic(created.info));
    for shard in topic.map_err(failed("no topic can be created"))?.shards() {
        let appended = shard.append(&[Record::of("first")]).await.map_err(failed("a new topic takes no record"))?;
        let trim = RetentionRequest::Trim { before: appended.last + 1 };
        shard.keep(trim).await.map_err(failed("a new topic cannot be trimmed"))?;
    }
    Ok(())
}

/// Waits until the new agent `name` has the main log and each shard that it is given, and returns the number of these logs.
/// If the cluster `has_topic`, the agent must be given a shard.
pub(super) async fn wait_for_copies(
    name: &str,
    newcomer: &Client,
    member: &Client,
    has_topic: bool,
) -> Result<usize, String> {
    eventually(async || check_copy(newcomer, &format!("{name} has no copy of the main log")).await).await?;
    eventually(async || {
        let topics = member.topics().await.map_err(failed("the topics are not listed"))?;
        let shards = topics.iter().flat_map(|topic| &topic.shards);
        let given: Vec<_> = shards.filter(|shard| shard.target.iter().any(|holder| holder == name)).collect();
        if given.is_empty() && has_topic {
            return Err(format!("{name} is given no shard"));
        }
        for shard in &given {
            let what = format!("{name} has no copy of shard {}", shard.shard);
            if !shard.voters.iter().any(|voter| voter == name) {
                return Err(format!("{what}, whose voters are {:?}", shard.voters));
            }
            check_copy(&newcomer.shard(shard.shard).await.map_err(failed(&what))?, &what).await?;
        }
        Ok(1 + given.len())
    })
    .await
}

/// Checks that the agent of `log` stores that log, up to its last acknowledged record. `what` begins the problem.
async fn check_copy(log: &Client, what: &str) -> Result<(), String> {
    let end = log.barrier().await.map_err(failed(what))?;
    let status = log.status().await.map_err(failed(what))?;
    if status.raft == "none" || status.applied_index == 0 || status.next < end {
        return Err(format!("{what}: its role is {}, and it has {} of {end} records", status.raft, status.next));
    }
    Ok(())
}
