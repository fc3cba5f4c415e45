//! The lease clock: the total time during which the log had a leader.
//!
//! Consumer leases, retention holds and deduplication windows expire by this clock. It is immune to wall clock jumps,
//! and nothing expires while the cluster is shut down.

use quorate_raft::Mono;
use std::time::Duration;

/// The maximum amount by which one tick advances the clock. A longer gap between ticks means that the process was
/// paused. The pause must not count, because this agent may not have been the leader during it.
const TICK_ELAPSED_MAX: Duration = Duration::from_secs(1);

/// The total time during which the log had a leader, as known to this agent.
#[derive(Debug, Default)]
pub(crate) struct LeaseClock {
    us: u64,
    last_tick: Option<Mono>,
}

impl LeaseClock {
    /// Advances the clock by the time since the last tick, if this agent is serving as the leader.
    pub(crate) fn tick(&mut self, now: Mono, is_leader: bool) {
        self.tick_after_rest(now, is_leader, Duration::ZERO);
    }

    /// Like [`tick`](Self::tick), for a leader that is known to have been in contact with a quorum for the time `confirmed`
    /// since the last tick.
    pub(crate) fn tick_after_rest(&mut self, now: Mono, is_leader: bool, confirmed: Duration) {
        let elapsed = self.last_tick.map_or(Duration::ZERO, |before| now.since(before));
        let elapsed = elapsed.min(TICK_ELAPSED_MAX.max(confirmed));
        self.last_tick = Some(now);
        if is_leader {
            self.us = self.us.saturating_add(elapsed.as_micros() as u64);
        }
    }

    /// Advances the clock to a value from the log. Does nothing if the clock is already past that value.
    pub(crate) fn advance_to(&mut self, us: u64) {
        self.us = self.us.max(us);
    }

    /// Adopts the leader's value, but not below `logged_us`, the highest value in the log. A leader that has restarted
    /// resumes from the log. If this agent stayed ahead of it, the clock would jump once this agent leads.
    pub(crate) fn follow(&mut self, us: u64, logged_us: u64) {
        self.us = us.max(logged_us);
    }

    /// Returns the value that a tick at `now` would give the clock, in microseconds.
    pub(crate) fn at(&self, now: Mono, is_leader: bool) -> u64 {
        let mut clock = Self { ..*self };
        clock.tick(now, is_leader);
        clock.us
    }

    /// Returns the clock value in microseconds.
    pub(crate) fn us(&self) -> u64 {
        self.us
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lease_clock_advances_only_with_leader_and_is_monotonic() {
        let (mut clock, second) = (LeaseClock::default(), 1_000_000);
        for at in 0..=10 {
            clock.tick(Mono(at * second / 2), at > 4);
        }
        assert_eq!(clock.us(), 3 * second);
        clock.tick(Mono(1_000 * second), true);
        assert_eq!(clock.us(), 4 * second, "what was slept through does not count");
        clock.advance_to(second);
        assert_eq!(clock.us(), 4 * second);
        clock.advance_to(9 * second);
        assert_eq!(clock.us(), 9 * second);
    }
}
