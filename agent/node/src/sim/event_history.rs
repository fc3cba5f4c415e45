//! Records which user events were sent, and what each agent process has reported. A restarted agent counts as a new
//! process.

use super::handler_lists::HandlerLists;
use crate::node::QueryId;
use quorate_raft::NodeId;
use std::collections::{BTreeMap, BTreeSet};

/// By how much the agents may misjudge the time of an event, in microseconds.
pub(super) const EVENT_TIME_ERROR_US: u64 = 500_000;

/// Identifies one run of an agent's process, from start to exit, by the agent's index in the plan and the run ID.
pub(super) type ProcessRun = (usize, u64);

/// The events and queries sent so far, and their receivers.
#[derive(Debug, Default)]
pub(super) struct EventHistory {
    pub(super) next: u64,
    pub(super) events: BTreeMap<u64, SentEvent>,
    pub(super) queried: BTreeSet<(QueryId, ProcessRun)>,
    /// For each agent process, the Lamport times of the events delivered to it, in delivery order. A restarted agent
    /// counts as a new process.
    pub(super) delivered: BTreeMap<ProcessRun, Vec<u64>>,
    pub(super) lists: BTreeMap<ProcessRun, HandlerLists>,
    /// The node ids of the members that each process has reported as present, and not yet as departed.
    pub(super) present: BTreeSet<(ProcessRun, u64)>,
    /// When a process has last dropped the member with this node id.
    pub(super) dropped: BTreeMap<(ProcessRun, NodeId), u64>,
    /// When a process of each node was last running and not paused.
    pub(super) last_running: BTreeMap<NodeId, u64>,
    /// The processes that are neither paused nor unplugged, and since when they have all been able to reach each other.
    pub(super) reachable: BTreeSet<ProcessRun>,
    pub(super) quiet_since: u64,
    pub(super) service_changed_at: u64,
}

#[derive(Debug, Default)]
pub(super) struct SentEvent {
    /// The agent processes that must receive the event, because they were cluster members when it was sent.
    pub(super) expected: BTreeSet<ProcessRun>,
    pub(super) received: BTreeSet<ProcessRun>,
    /// When the origin delivered the event to itself. It may have been paused when the request came.
    pub(super) sent_at: Option<u64>,
}
