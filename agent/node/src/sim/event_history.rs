//! Records which user events were sent, and which agent processes received them. A restarted agent counts as a new
//! process.

use crate::node::QueryId;
use std::collections::{BTreeMap, BTreeSet};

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
}

#[derive(Debug, Default)]
pub(super) struct SentEvent {
    /// The agent processes that must receive the event, because they were cluster members when it was sent.
    pub(super) expected: BTreeSet<ProcessRun>,
    pub(super) received: BTreeSet<ProcessRun>,
}
