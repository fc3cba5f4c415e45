//! The condition of all shards, for `quorate status`, `top`, `doctor` and the metrics.

use super::counts::thousands;
use quorate_client::client::{Client, ClientError};
use quorate_protocol::capacity::{Table, TableUsage};
use quorate_protocol::diagnosis::shards::ShardCase;
use quorate_protocol::topics::{ShardInfo, TopicFilter, TopicState};
use serde::Serialize;
use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};

/// Asks the connected agent about all topics. This needs no leader.
pub async fn fetch(client: &Client, timeout: Duration) -> Result<ShardCase, ClientError> {
    let deadline = Instant::now() + timeout;
    let listed = timeout_at(deadline, client.list_topics(TopicFilter::All, false)).await;
    let listed = listed.map_err(|_| ClientError::TimedOut { why: "the agent did not list its topics".into() })??;
    let mut shards = ShardCase::from(listed);
    if shards.has_short_shard()
        && let Ok(Ok(members)) = timeout_at(deadline, client.members()).await
    {
        shards.count_agents(&members);
    }
    Ok(shards)
}

/// Asks the leader which tables of the main log and of the cluster are nearly full. An agent without a log knows only
/// some of them, and only the leader knows the capacity for shard replicas. Returns nothing if it does not respond.
pub(super) async fn fetch_leader_tables(client: &Client, timeout: Duration) -> Vec<TableUsage> {
    let client = client.with_timeout(timeout);
    let Ok(Ok(listed)) = tokio::time::timeout(timeout, client.list_topics(TopicFilter::All, true)).await else {
        return Vec::new();
    };
    let is_per_agent = |usage: &TableUsage| Table::PER_AGENT.iter().any(|table| table.name == usage.table);
    listed.nearly_full.into_iter().filter(|usage| usage.shard == 0 && !is_per_agent(usage)).collect()
}

/// Runs `step` concurrently on each shard that has a leader, and returns the results by shard number. The steps that have
/// not finished at `deadline` are cancelled.
pub async fn each<T: Send + 'static, F: Future<Output = T> + Send + 'static>(
    client: &Client,
    case: &ShardCase,
    deadline: Instant,
    step: impl Fn(Client) -> F,
) -> BTreeMap<u32, T> {
    let mut steps = JoinSet::new();
    for topic in case.live_topics() {
        let Ok(handle) = client.listed_topic(topic.clone()) else { continue };
        for (log, shard) in handle.shards().iter().zip(&topic.shards).filter(|(_, shard)| shard.leader.is_some()) {
            let (number, step) = (shard.shard, step(log.clone()));
            steps.spawn(async move { (number, step.await) });
        }
    }
    let mut results = BTreeMap::new();
    while let Ok(Some(joined)) = timeout_at(deadline, steps.join_next()).await {
        results.extend(joined);
    }
    results
}

/// Returns whether the agent that now has this name holds a replica of `shard`.
pub fn holds(shard: &ShardInfo, name: &str) -> bool {
    let is_in = |agents: &[String]| agents.iter().any(|agent| agent == name);
    let is_member = is_in(&shard.target) || is_in(&shard.voters) || is_in(&shard.learners);
    shard.state < TopicState::Restoring && is_member && !is_in(&shard.removed)
}

/// The numbers of shards, without those that are being deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct ShardCounts {
    /// All shards.
    pub total: u64,
    /// Shards with a replica on the connected agent.
    pub held: u64,
    /// Shards that the connected agent leads.
    pub led: u64,
    /// Shards that are getting or dropping a replica.
    moving: u64,
    degraded: u64,
    /// Shards without a leader.
    pub unavailable: u64,
    /// The records that were ever appended to the shards that have a leader. It may be two seconds old.
    pub appended: u64,
}

impl ShardCounts {
    /// Counts the shards as the agent `name` sees them. Returns `None` if there are none.
    pub fn of(shards: &ShardCase, name: &str) -> Option<Self> {
        let shards: Vec<&ShardInfo> = shards.shards().map(|(_, shard)| shard).collect();
        let count = |matches: &dyn Fn(&ShardInfo) -> bool| shards.iter().filter(|shard| matches(shard)).count() as u64;
        (!shards.is_empty()).then(|| Self {
            total: shards.len() as u64,
            held: count(&|shard| holds(shard, name)),
            led: count(&|shard| shard.leader.as_deref() == Some(name)),
            moving: count(&|shard| shard.moving.is_some()),
            degraded: count(&|shard| shard.leader.is_some() && shard.state == TopicState::Degraded),
            unavailable: count(&|shard| shard.leader.is_none()),
            appended: shards.iter().fold(0, |sum, shard| shard.next.saturating_add(sum)),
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
