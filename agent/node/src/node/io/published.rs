//! The state of a log that the node publishes to the other tasks of its process.

use crate::machine::hidden::Hidden;
use crate::machine::retention::Base;
use crate::node::admission::Gate;
use quorate_raft::LogIndex;
use std::net::SocketAddr;
use std::sync::Arc;

/// The node state that is shared with log readers and with the transport's admission check.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Published {
    /// The first readable offset.
    pub first: u64,
    /// The end of the locally readable records (exclusive).
    pub readable: u64,
    /// The index of the entry that holds the last readable record.
    pub readable_index: LogIndex,
    /// The id of the log that this node belongs to. A node outside the Raft group uses the log id of the leader that it
    /// follows.
    pub log_id: Option<[u8; 16]>,
    /// Whether this node serves reads from its own copy of the log.
    pub has_log: bool,
    /// Whether this node has caught up with a leader's commit index since it started. Until then, the locally readable
    /// range is not known.
    pub current: bool,
    /// The addresses of the agents that replicate the log, leader first. Used by agents that have no local copy of the
    /// log.
    pub replicas: Arc<[SocketAddr]>,
    /// The first and last index of each range of log entries that no member can read. Limited to the ranges that
    /// `status` lists.
    pub lost: Vec<(LogIndex, LogIndex)>,
    /// The admission state for incoming connections.
    pub gate: Gate,
    /// Whether this node is shutting down and rejects new requests.
    pub stopping: bool,
    /// Whether this node is drained, so that its readers must move to another agent.
    pub drained: bool,
    /// Whether it is `drained` because its main log exists beside the cluster's real one.
    pub is_second_log: bool,
    /// The maximum size of a record value, in bytes. It is zero until the node's first tick.
    pub record_bytes_max: usize,
    /// The time in seconds at which the filter was computed, and the filter itself. The filter selects the records that
    /// per-stream retention policies hide from readers.
    pub hidden: Arc<(i64, Hidden)>,
    /// Whether this agent is low on disk space: its free space has fallen to the minimum that it keeps in reserve.
    pub is_short: bool,
    /// The base of a compacted shard, which has the records before its boundary.
    pub base: Arc<Base>,
}

impl Published {
    /// Returns whether a read from `offset` begins in the base of a compacted shard.
    #[must_use]
    pub fn has_in_base(&self, offset: u64) -> bool {
        (self.first..self.base.boundary).contains(&offset)
    }
}
