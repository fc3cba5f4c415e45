//! Counts the recent handovers of a log's leadership, in order to report frequent ones.

use crate::node::context::Context;
use crate::node::host::Host;
use quorate_raft::{Mono, NodeId};
use std::collections::VecDeque;
use std::time::Duration;

/// This many handovers within `WINDOW` are reported. The limit for elections is the same.
const FREQUENT: usize = 6;
const WINDOW: Duration = Duration::from_mins(1);

/// The times of the last `FREQUENT` handovers.
#[derive(Debug, Default)]
pub(crate) struct RecentHandovers(VecDeque<Mono>);

impl RecentHandovers {
    /// Records a handover from the agent `from`, unless that agent stops or is drained, as in a rolling restart.
    pub(crate) fn record(&mut self, host: &Host, cx: &Context, now: Mono, from: NodeId) {
        let is_stopping = host.peers.get(from).is_some_and(|peer| host.liveness.report_of(peer).is_stopping);
        if is_stopping || cx.is_listed_as_draining(host, from) {
            return;
        }
        if self.0.len() == FREQUENT {
            self.0.pop_front();
        }
        self.0.push_back(now);
    }

    pub(crate) fn problem(&self, now: Mono) -> Option<String> {
        let is_frequent = self.0.len() == FREQUENT && self.0.front().is_some_and(|at| now.since(*at) <= WINDOW);
        is_frequent.then(|| format!("leadership was handed over at least {FREQUENT} times in the last minute"))
    }
}
