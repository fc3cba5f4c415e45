//! Slows the periodic work of the shards on an agent that has too many busy ones for its CPU time.
//!
//! Such an agent is *crowded*. The timers of its replicas would take the time that their work needs, and every delay would
//! cause elections that add to it. They therefore rely on pulses, and tick less often.

use std::time::Duration;

/// An agent with more busy replicas than this is crowded.
const CROWDED_ABOVE: u32 = 128;
/// On a crowded agent, each busy replica lengthens the interval between the ticks of all by this much.
const TICK_INTERVAL_PER_REPLICA: Duration = Duration::from_millis(1);
/// Each leader that sends heartbeats lengthens the interval of all by this much, so that a slow or full peer gets at most
/// 500 a second.
const PROBE_INTERVAL_PER_LEADER: Duration = Duration::from_millis(2);
/// On an agent that is short of CPU time, each replica counts as this many.
const OVERLOAD_WEIGHT: u32 = 6;

/// The load that the replicas put on this agent.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Crowd {
    pub(super) busy_replicas: u32,
    /// The number of leaders that send heartbeats.
    pub(super) awake_leaders: u32,
    pub(super) is_short_of_cpu: bool,
}

impl Crowd {
    fn weighted(self, replicas: u32) -> u32 {
        if self.is_short_of_cpu { replicas * OVERLOAD_WEIGHT } else { replicas }
    }

    pub(super) fn is_crowded(self) -> bool {
        self.weighted(self.busy_replicas) > CROWDED_ABOVE
    }

    /// Returns whether the agent is crowded and does not keep up.
    pub(super) fn is_overloaded(self) -> bool {
        self.is_short_of_cpu && self.is_crowded()
    }

    /// Returns the interval between the ticks of a busy replica on a crowded agent.
    pub(super) fn tick_interval(self) -> Duration {
        TICK_INTERVAL_PER_REPLICA * self.weighted(self.busy_replicas)
    }

    /// Returns the shortest interval between the heartbeats that only reveal lost messages.
    pub(super) fn probe_interval(self) -> Duration {
        PROBE_INTERVAL_PER_LEADER * self.weighted(self.awake_leaders)
    }
}
