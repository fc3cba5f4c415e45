//! What a client knows about the leaders and replicas of one topic, and the order in which it tries agents.

use super::error::ClientError;
use super::pool::Link;
use crate::mutex::lock;
use quorate_protocol::compaction::Compaction;
use quorate_protocol::topics::{ShardInfo, TopicInfo};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;
use tokio::time::Instant;

/// For how long an agent that failed to serve a shard is tried after the shard's other holders.
const AVOID_FOR: Duration = Duration::from_secs(5);

/// The routes of one topic, shared by the clients of its shards.
pub(super) struct Routes {
    /// The topic as an agent last reported it. Its shards and their log ids never change.
    topic: Mutex<Arc<TopicInfo>>,
    pub(super) compaction: Option<Compaction>,
    /// When the routes were last requested. The lock is held during a request, so that one serves all shards.
    pub(super) requested_at: tokio::sync::Mutex<Instant>,
    /// The error for all further requests, once an agent has reported that the topic was deleted.
    pub(super) deleted: OnceLock<ClientError>,
}

impl Routes {
    pub(super) fn new(topic: TopicInfo) -> Self {
        Self {
            compaction: topic.compaction,
            topic: Mutex::new(Arc::new(topic)),
            requested_at: Instant::now().into(),
            deleted: OnceLock::new(),
        }
    }

    pub(super) fn topic(&self) -> Arc<TopicInfo> {
        Arc::clone(&lock(&self.topic))
    }

    /// Replaces the routes, unless `topic` is another topic.
    pub(super) fn update(&self, topic: TopicInfo) {
        let mut known = lock(&self.topic);
        if is_same_topic(&known, &topic) {
            *known = Arc::new(topic);
        }
    }
}

/// Returns whether both describe one topic. A name is not enough, because it can be used again after a deletion.
pub(super) fn is_same_topic(a: &TopicInfo, b: &TopicInfo) -> bool {
    a.shards.iter().map(|shard| shard.log_id).eq(b.shards.iter().map(|shard| shard.log_id))
}

pub(super) struct Route {
    pub(super) routes: Arc<Routes>,
    /// The shard's index in its topic.
    pub(super) index: usize,
    pub(super) number: u32,
    /// The addresses of the agents that recently failed to serve the shard, oldest first.
    avoided: Mutex<Vec<(String, Instant)>>,
}

impl Route {
    pub(super) fn new(routes: Arc<Routes>, index: usize) -> Self {
        let number = routes.topic().shards[index].shard;
        Self { routes, index, number, avoided: Mutex::default() }
    }

    pub(super) fn leader(&self) -> Option<String> {
        self.routes.topic().shards[self.index].leader.clone()
    }

    /// Makes [`sort`](Self::sort) prefer other agents to the one at `addr` for a while.
    pub(super) fn avoid(&self, addr: &str) {
        let mut avoided = lock(&self.avoided);
        avoided.retain(|(other, at)| other != addr && at.elapsed() < AVOID_FOR);
        avoided.push((addr.into(), Instant::now()));
    }

    /// Sorts agents by preference: the leader, other holders, agents that relay, and last those that do not respond.
    pub(super) fn sort(&self, links: &mut [Arc<Link>]) {
        let topic = self.routes.topic();
        let shard = &topic.shards[self.index];
        let avoided = lock(&self.avoided);
        links.sort_by_cached_key(|link| {
            let avoidance = avoided.iter().position(|(addr, at)| *addr == link.addr && at.elapsed() < AVOID_FOR);
            (link.is_suspect(), !is_holder(shard, link), avoidance, !is_leader(shard, link), !link.is_connected())
        });
    }
}

/// Returns whether `link` leads to the shard's leader. The client may know it under another address than its peers do.
pub(super) fn is_leader(shard: &ShardInfo, link: &Link) -> bool {
    let has_address = || shard.addrs.first().is_some_and(|addr| addr.to_string() == link.addr);
    shard.leader.as_ref().is_some_and(|leader| link.leads_to(leader) || has_address())
}

fn is_holder(shard: &ShardInfo, link: &Link) -> bool {
    shard.addrs.iter().any(|addr| addr.to_string() == link.addr) || shard.voters.iter().any(|name| link.leads_to(name))
}
