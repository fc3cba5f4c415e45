//! The condition of all shards, for `quorate status`, `top` and `doctor`.

use super::counts::thousands;
use quorate_client::client::{Client, ClientError, Status};
use quorate_protocol::diagnosis::shards::ShardCase;
use quorate_protocol::topics::{ReplicaProblemKind, ShardInfo, TopicFilter, TopicState};
use serde::Serialize;
use std::fmt;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};
use utoipa::ToSchema;

/// Asks the connected agent about all topics. This needs no leader. The result is empty for an agent that is too old.
pub async fn fetch(client: &Client, timeout: Duration) -> Result<ShardCase, ClientError> {
    let deadline = Instant::now() + timeout;
    let listed = timeout_at(deadline, client.list_topics(TopicFilter::All, false)).await;
    let listed = listed.map_err(|_| ClientError::TimedOut { why: "the agent did not list its topics".into() })??;
    let mut shards = ShardCase { topics: listed.topics, problems: listed.problems, ..ShardCase::default() };
    if shards.has_short_shard()
        && let Ok(Ok(members)) = timeout_at(deadline, client.members()).await
    {
        shards.agents = members.iter().filter(|member| member.state == "alive").count();
    }
    Ok(shards)
}

/// Returns whether the agent that now has this name holds a replica of `shard`.
pub fn holds(shard: &ShardInfo, name: &str) -> bool {
    let is_in = |agents: &[String]| agents.iter().any(|agent| agent == name);
    let is_member = is_in(&shard.target) || is_in(&shard.voters) || is_in(&shard.learners);
    shard.state < TopicState::Restoring && is_member && !is_in(&shard.removed)
}

/// Adds the problems of shards to those of the main log. A folder that was set aside does not affect any shard, so only
/// `doctor` reports it.
pub fn add_problems(shards: &ShardCase, status: &mut Status) {
    let mut shards = shards.clone();
    shards.problems.retain(|problem| problem.kind != ReplicaProblemKind::SetAside);
    for finding in shards.findings() {
        // Older agents report no codes.
        status.codes.resize(status.problems.len(), None);
        status.codes.push(Some(finding.cause.code()));
        status.problems.push(finding.title);
        status.healthy = false;
    }
}

/// The numbers of shards, without those that are being deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct ShardCounts {
    total: u64,
    /// Shards with a replica on the connected agent.
    pub held: u64,
    /// Shards that the connected agent leads.
    pub led: u64,
    /// Shards that are getting or dropping a replica.
    moving: u64,
    degraded: u64,
    /// Shards without a leader.
    pub unavailable: u64,
}

impl ShardCounts {
    /// Counts the shards as the agent `name` sees them. Returns `None` if there are none.
    pub fn of(shards: &ShardCase, name: &str) -> Option<Self> {
        let topics = shards.topics.iter().filter(|topic| topic.state != TopicState::Deleting);
        let shards: Vec<&ShardInfo> = topics.flat_map(|topic| &topic.shards).collect();
        let count = |matches: &dyn Fn(&ShardInfo) -> bool| shards.iter().filter(|shard| matches(shard)).count() as u64;
        (!shards.is_empty()).then(|| Self {
            total: shards.len() as u64,
            held: count(&|shard| holds(shard, name)),
            led: count(&|shard| shard.leader.as_deref() == Some(name)),
            moving: count(&|shard| shard.moving.is_some()),
            degraded: count(&|shard| shard.leader.is_some() && shard.state == TopicState::Degraded),
            unavailable: count(&|shard| shard.leader.is_none()),
        })
    }
}

impl fmt::Display for ShardCounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [total, held, led, moving, degraded, unavailable] =
            [self.total, self.held, self.led, self.moving, self.degraded, self.unavailable].map(thousands);
        write!(
            f,
            "{total}, {moving} moving, {degraded} degraded, {unavailable} unavailable  (here {held} held, {led} led)"
        )
    }
}
