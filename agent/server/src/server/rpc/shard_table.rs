//! The table in which a stream finds its shard: the replicas that are open on this agent, and the routes to the others.

use crate::server::disk::Disk;
use crate::server::feed::Feed;
use quorate_node::node::{Published, Routes, ShardKey};
use quorate_protocol::api::{Code, Failure, Reason, not_applied};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

/// This agent's knowledge of shards. Only the event loop changes it.
#[derive(Debug, Default)]
pub(in crate::server) struct ShardTable {
    pub(in crate::server) routes: Arc<Routes>,
    pub(in crate::server) open: BTreeMap<ShardKey, LocalShard>,
    /// The replicas that are being created or opened. A notification moves that work ahead of others.
    pub(in crate::server) pending: BTreeMap<ShardKey, Arc<Notify>>,
    /// The time since which each log has had no leader, by shard number.
    pub(in crate::server) leaderless: watch::Sender<BTreeMap<u32, Instant>>,
    /// The highest number of a shard. It changes when a topic is created.
    pub(in crate::server) last_shard: watch::Sender<u32>,
}

impl ShardTable {
    /// Returns the state of this agent's open replica of the shard `number`.
    #[cfg(feature = "kafka")]
    pub(in crate::server) fn published(&self, number: u32) -> Option<Arc<Published>> {
        let (_, shard) = self.open.range(ShardKey { number, seed: 0 }..=ShardKey { number, seed: u64::MAX }).next()?;
        Some(Arc::clone(&shard.published.borrow()))
    }

    pub(in crate::server) fn set_leaderless(&self, logs: &BTreeSet<u32>) {
        self.leaderless.send_modify(|since| {
            *since = logs.iter().map(|log| (*log, since.get(log).copied().unwrap_or_else(Instant::now))).collect();
        });
    }
}

/// The handles through which streams read a replica on this agent.
#[derive(Clone, Debug)]
pub(in crate::server) struct LocalShard {
    pub(super) opening: Arc<Opening>,
    pub(super) published: watch::Receiver<Arc<Published>>,
    pub(super) disk: Disk,
    pub(super) feed: Feed,
}

impl LocalShard {
    pub(in crate::server) fn new(
        opening: Arc<Opening>,
        published: watch::Receiver<Arc<Published>>,
        disk: Disk,
        feed: Feed,
    ) -> Self {
        Self { opening, published, disk, feed }
    }

    /// Returns false while the replica is arriving or leaving. Its streams are then relayed to a member.
    pub(super) fn is_member(&self) -> bool {
        let published = self.published.borrow();
        published.has_log || !published.drained
    }
}

/// One opening of a replica. Requests and disk events refer to it, so that none of them reaches a later opening.
#[derive(Debug)]
pub(in crate::server) struct Opening {
    pub(in crate::server) key: ShardKey,
    pub(super) log_id: [u8; 16],
    pub(super) opened_at: Instant,
    close_reason: OnceLock<Failure>,
    /// Becomes true when the replica is closed or the agent stops.
    pub(super) stop: watch::Sender<bool>,
}

impl Opening {
    pub(in crate::server) fn new(key: ShardKey, log_id: [u8; 16]) -> Self {
        Self { key, log_id, opened_at: Instant::now(), close_reason: OnceLock::new(), stop: watch::Sender::new(false) }
    }

    /// Ends the replica's streams with the error `why`, while the agent continues to run.
    pub(in crate::server) fn close(&self, why: Failure) {
        let _ = self.close_reason.set(why);
        self.stop();
    }

    /// Ends the replica's streams because the agent stops.
    pub(in crate::server) fn stop(&self) {
        self.stop.send_replace(true);
    }

    /// Returns the error for requests to this replica, if it was closed.
    pub(in crate::server) fn close_reason(&self) -> Option<&Failure> {
        self.close_reason.get()
    }
}

pub(in crate::server) fn deleted(shard: u32) -> Failure {
    not_applied(Code::NotFound, format!("shard {shard} was deleted"), "`quorate topic list` shows the topics")
}

/// Returns the error for a request to a replica that has moved to another agent.
pub(in crate::server) fn moved(shard: u32) -> Failure {
    unavailable(format!("this agent's replica of shard {shard} has moved to another agent"))
}

/// Returns the error for a request to a log that a recovered one has replaced. Its offsets may refer to other records.
pub(in crate::server) fn superseded(shard: u32) -> Failure {
    let what = format!("shard {shard} was recovered, and has a new log");
    Reason::ShardRecovered.refusal(Code::NotFound, what, "the last records of the old log may be lost")
}

/// Returns the error for a request to a replica that was closed so that its log can be reset.
pub(in crate::server) fn restarting(shard: u32) -> Failure {
    unavailable(format!("this agent's replica of shard {shard} restarts from a snapshot"))
}

pub(super) fn unavailable(what: String) -> Failure {
    not_applied(Code::Unavailable, what, "retry, or ask another agent")
}
