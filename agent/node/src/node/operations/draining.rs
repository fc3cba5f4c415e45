//! The drained agent's side of a drain: it redirects clients to other agents, and notifies the leader once its own
//! pending client requests are finished.

use crate::node::context::{Context, Timer};
use crate::node::host::Host;
use crate::node::message::LeaderRequest;
use quorate_membership::State;
use quorate_raft::{Mono, NodeId, Now, mutant};
use std::time::Duration;

/// The interval at which this agent repeats its report that the drain is complete, so that a new leader also receives
/// the report.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// The progress of this agent's own drain.
#[derive(Debug, Default)]
pub(super) struct Draining {
    /// The time since which clients have been sent to other agents.
    since: Option<Mono>,
    /// The leader that was last notified of the completed drain, and the time of that report.
    last_report: Option<(NodeId, Mono)>,
}

impl Draining {
    /// Advances the drain. Clients are sent away only while another agent can serve them. `is_idle` means that no
    /// append is pending on this agent.
    pub(super) fn tick(&mut self, host: &mut Host, cx: &mut Context, now: Now, is_idle: bool) {
        let is_drained = cx.is_draining(host, host.me) && others_serve(host, cx) && !mutant!(DrainedServes);
        host.lifecycle.is_drained = is_drained;
        if !is_drained {
            *self = Self::default();
            return;
        }
        let since = *self.since.get_or_insert(now.mono);
        // Before reporting the drain as complete, wait at least one heartbeat, so that tailing readers are notified and
        // pending requests are answered or rejected.
        if !is_idle || now.mono < since.after(host.options.raft.heartbeat) {
            return cx.timers.wake(Timer::Shutdown, now.mono.after(host.options.raft.heartbeat));
        }
        let Some(leader) = cx.reachable_leader(host) else { return };
        if self.last_report.is_none_or(|(to, at)| to != leader || now.mono.since(at) >= REPORT_INTERVAL) {
            self.last_report = Some((leader, now.mono));
            cx.notify(leader, LeaderRequest::Drained);
        }
    }
}

/// Returns whether another member of the Raft group is alive and not drained.
fn others_serve(host: &Host, cx: &Context) -> bool {
    let (voters, learners) = cx.group(host);
    let mut others = voters.union(&learners).filter(|n| **n != host.me && !cx.is_draining(host, **n));
    others.any(|n| host.members.member(*n).is_some_and(|m| m.state == State::Alive))
}
