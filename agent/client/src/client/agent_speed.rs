//! Estimates from the responses on a session whether its agent has a backlog, and how many requests it can take.

use std::time::Duration;

/// A response is late if it takes this much longer than two of the fastest appends.
const LATE_AFTER: Duration = Duration::from_millis(500);
/// This many requests may always be pending.
const PENDING_MIN: usize = 16;
/// The limit is at most this multiple of the number of requests that the agent has been seen to handle together.
const GROWTH_MAX: f64 = 2.0;

/// What the responses on one session show about the agent's speed.
#[derive(Default)]
pub(super) struct AgentSpeed {
    /// The latency of the latest response, and the number of requests that were pending when its request was made.
    ///
    /// Their ratio is the agent's rate. Counting the responses of a period would overestimate it, because a busy agent
    /// answers each of its streams in bursts.
    latest: (Duration, usize),
    /// The shortest latency of an append, which the disks and links determine.
    fastest_append: Option<Duration>,
}

impl AgentSpeed {
    pub(super) fn record(&mut self, latency: Duration, pending: usize, is_append: bool) {
        self.latest = (latency, pending);
        if is_append {
            self.fastest_append = Some(self.fastest_append.map_or(latency, |fastest| fastest.min(latency)));
        }
    }

    /// Returns whether a response has been due for so long that the agent must have a backlog.
    ///
    /// A slow disk or link alone does not count, because further appends would share the same syncs and round trips.
    pub(super) fn is_late(&self, waited: Duration) -> bool {
        waited >= LATE_AFTER + 2 * self.fastest_append.unwrap_or_default()
    }

    /// Returns whether the latest response was [late](Self::is_late).
    pub(super) fn was_late(&self) -> bool {
        self.is_late(self.latest.0)
    }

    /// Returns how many requests may be pending before an append with this `timeout` must wait. A response has been due
    /// for `waited`.
    pub(super) fn pending_max(&self, waited: Duration, timeout: Duration) -> usize {
        let (latency, pending) = self.latest;
        let growth = (timeout / 4).div_duration_f64(latency.max(waited)).min(GROWTH_MAX);
        ((pending as f64 * growth) as usize).max(PENDING_MIN)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(12);
    const SECOND: Duration = Duration::from_secs(1);

    fn after_append(latency: Duration, pending: usize) -> AgentSpeed {
        let mut speed = AgentSpeed::default();
        speed.record(latency, pending, true);
        speed
    }

    #[test]
    fn slow_agent_gets_what_it_answers_in_a_quarter_of_the_timeout() {
        let speed = after_append(4 * SECOND, 400);
        assert_eq!(speed.pending_max(Duration::ZERO, TIMEOUT), 300);
        assert_eq!(speed.pending_max(6 * SECOND, TIMEOUT), 200, "the next response takes even longer");
        assert_eq!(speed.pending_max(600 * SECOND, TIMEOUT), PENDING_MIN);
    }

    #[test]
    fn slow_disk_is_not_taken_for_a_backlog() {
        let mut speed = after_append(SECOND, 1);
        speed.record(Duration::ZERO, 1, false);
        assert!(!speed.is_late(2 * SECOND));
        speed.record(3 * SECOND, 1_000, true);
        assert!(speed.was_late());
    }

    #[test]
    fn one_fast_response_at_most_doubles_the_limit() {
        assert_eq!(after_append(Duration::ZERO, 100).pending_max(Duration::ZERO, TIMEOUT), 200);
    }
}
