//! Graceful shutdown: the agent transfers leadership, answers pending requests and then stops.
//!
//! A shutdown has a time limit: it lasts only as long as the agent needs to find out that no other voter can take over
//! as leader.

use crate::node::context::{Context, NodeSignal, ReplicaSignal, Timer, Transfer};
use crate::node::group::Group;
use crate::node::host::Host;
use crate::node::io::Level;
use quorate_raft::{Mono, Now};
use std::time::Duration;

/// The interval between checks for unfinished requests.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The time that a shutdown may take longer for each replica of a shard. Leaderships are transferred a few at a time.
const TIME_PER_REPLICA: Duration = Duration::from_millis(4);

/// The progress of a graceful shutdown.
#[derive(Debug, Default)]
pub(super) struct Stopping {
    since: Option<Mono>,
    /// Whether a leadership transfer has been attempted.
    has_transferred: bool,
    /// The last time at which this agent was transferring leadership.
    last_led_at: Option<Mono>,
    is_finished: bool,
}

impl Stopping {
    pub(super) fn begin(&mut self, host: &mut Host, cx: &mut Context, now: Now) {
        self.since.get_or_insert(now.mono);
        host.lifecycle.is_stopping = true;
        cx.request_tick(now);
    }

    /// Advances the shutdown. From the start of the shutdown, new clients are redirected to other agents. This agent
    /// keeps running for one more heartbeat, so that the next leader and the agents that forward requests here learn of
    /// the leadership change. `is_idle` means that no append is pending on this agent.
    pub(super) fn tick(&mut self, host: &Host, cx: &mut Context, now: Now, is_idle: bool) {
        let Some(since) = self.since.filter(|_| !self.is_finished) else { return };
        let raft = &host.options.raft;
        let for_shards = TIME_PER_REPLICA * host.shards.held_by(host.me);
        let (linger, until) =
            (raft.heartbeat, since.after(raft.election_timeout_max + raft.heartbeat * 2 + for_shards));
        cx.timers.wake(Timer::Shutdown, now.mono.after(POLL_INTERVAL));
        if cx.raft.is_leader() && !self.has_transferred && !cx.leading.is_transferring {
            self.has_transferred = true;
            if Group::new(host, cx, now).successor().is_some() {
                self.last_led_at = Some(now.mono);
                cx.signal(ReplicaSignal::Transfer(Transfer::Stopping));
            } else if cx.raft.configuration().voters.len() > 1 {
                cx.note(Level::Warn, "stopping as leader: no other voter can take over now");
            }
        }
        if cx.leading.is_transferring {
            self.last_led_at = Some(now.mono);
        }
        let has_lingered = now.mono >= self.last_led_at.unwrap_or(since).after(linger);
        let is_done = has_lingered && !cx.leading.is_transferring && is_idle;
        if is_done || now.mono >= until {
            if !is_done {
                cx.note(Level::Warn, "stopping before all requests are answered, because they take too long");
            }
            self.is_finished = true;
            // Take a checkpoint, so that the next startup has nothing to replay.
            cx.signal(ReplicaSignal::Checkpoint { durable: true });
            cx.signal(NodeSignal::Stopped);
        }
    }
}
