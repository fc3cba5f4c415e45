//! Shared by `remove` and `forget`: waits until the shards of an agent that was down have their replicas again.

use super::Global;
use super::find::{self, AgentTarget};
use super::output::{CliError, Exit, Outcome, Ui};
use quorate_client::client::Client;
use quorate_gateway::json::shard_health::{self, holds};
use quorate_protocol::api::Member;
use quorate_protocol::diagnosis::shards::ShardCase;
use quorate_protocol::limits::printable;
use quorate_protocol::topics::{ShardInfo, TopicInfo};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long a departure waits for replicas to move if `--timeout` is not given.
pub(super) const MOVES_TIMEOUT: Duration = Duration::from_mins(10);
/// The timeout for listing the topics once.
pub(super) const TOPICS_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// If no copy has begun for this long, the agents that seem free cannot take a replica, for example for lack of space.
const IDLE_MAX: Duration = Duration::from_mins(1);

/// Waits until the shards of the removed agent `name` have as many replicas as the other agents allow. Returns the
/// lowest number of failures that a shard tolerates then, or `None` if there is no shard.
///
/// `holder_client` is set if the agent was seen to hold replicas. It also reaches the other holders. `is_own_agent` says
/// that the command uses the removed agent or its certificate, and so may have lost its access.
pub(super) async fn wait(
    global: &Global,
    ui: &Ui,
    name: &str,
    holder_client: Option<&Client>,
    is_own_agent: bool,
) -> Result<Option<u32>, CliError> {
    let client = holder_client.cloned().map_or_else(|| find::client(global, AgentTarget::Any), Ok)?;
    let timeout = if global.has_default_timeout { MOVES_TIMEOUT } else { global.timeout };
    let (mut moved_at, mut lacking) = (Instant::now(), None);
    let result = loop {
        match observe(&client).await {
            Some((listed, members)) => {
                let pending = pending_shards(&listed, &members, name);
                if pending.iter().any(|shard| shard.moving.is_some() || shard.leader.is_none()) {
                    moved_at = Instant::now();
                }
                if pending.is_empty() || moved_at.elapsed() >= IDLE_MAX {
                    break Ok(listed.shards().map(|(_, shard)| shard.tolerates).min());
                }
                if lacking.replace(pending.len()) != Some(pending.len()) {
                    let name = printable(name);
                    ui.note(&format!("{name} is removed; shards that still lack a replica: {}", pending.len()));
                }
            }
            // The replicas of a running agent have moved before its removal.
            None if is_own_agent => break Ok(None),
            None => {}
        }
        if global.begun.elapsed() + POLL_INTERVAL >= timeout {
            let what = format!("{} is removed, but its shards may not have all their replicas yet", printable(name));
            let next = "stop no other agent: repeat the command to wait for them";
            break Err(CliError::new(Exit::Unknown, what, next).outcome(Outcome::Unknown));
        }
        sleep(POLL_INTERVAL).await;
    };
    if holder_client.is_none() {
        client.close().await;
    }
    result
}

async fn observe(client: &Client) -> Option<(ShardCase, Vec<Member>)> {
    let listed = shard_health::fetch(client, TOPICS_TIMEOUT).await.ok().filter(|listed| !listed.is_removed)?;
    let members = if listed.topics.is_empty() { Vec::new() } else { client.members().await.ok()? };
    Some((listed, members))
}

/// Returns the shards that lack a replica which they can get.
fn pending_shards<'a>(listed: &'a ShardCase, members: &[Member], removed: &str) -> Vec<&'a ShardInfo> {
    let can_store = |it: &&Member| it.state == "alive" && !it.is_light() && !it.draining && it.name != removed;
    let agents: Vec<&str> = members.iter().filter(can_store).map(|member| &*member.name).collect();
    let all = listed.live_topics().flat_map(|topic| topic.shards.iter().map(move |shard| (topic, shard)));
    all.filter(|(topic, shard)| is_pending(topic, shard, &agents, removed)).map(|(_, shard)| shard).collect()
}

fn is_pending(topic: &TopicInfo, shard: &ShardInfo, agents: &[&str], removed: &str) -> bool {
    if shard.leader.is_none() {
        // The shard can elect a leader, which then replaces the replica, only with a majority.
        return 2 * shard.working() > shard.voters.len();
    }
    let is_kept = |voter: &&String| *voter != removed && !shard.removed.contains(voter);
    let kept: Vec<&str> = shard.voters.iter().filter(is_kept).map(String::as_str).collect();
    let has_lost_voter = kept.len() < shard.voters.len() || holds(shard, removed);
    let is_short = kept.len() < topic.replicas as usize;
    let has_taker = agents.iter().any(|agent| !kept.contains(agent));
    // Groups grow to odd sizes only, so an even one has lost a replica.
    let lacks_replica = has_lost_voter || is_short && (kept.len().is_multiple_of(2) || shard.moving.is_some());
    lacks_replica && has_taker
}
