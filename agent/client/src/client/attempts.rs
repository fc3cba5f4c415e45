//! The retry schedule of one request: how long the agent may take for each attempt, and the backoff between attempts.
//!
//! A margin before the deadline is reserved for the response to arrive. An attempt in the last milliseconds would get
//! no response, so the client would have to report an unknown outcome instead of a certain "not applied".

use super::backoff;
use quorate_primitives::Backoff;
use quorate_protocol::duration::DURATION_MAX;
use std::time::Duration;
use tokio::time::Instant;

/// The maximum time that is reserved before a request's deadline for the response to arrive. For short timeouts, a
/// quarter of the timeout is reserved instead.
const RESPONSE_MARGIN_MAX: Duration = Duration::from_millis(250);

/// The deadline and backoff state of one request.
#[derive(Debug)]
pub(super) struct Attempts {
    deadline: Instant,
    /// The time by which agents must respond. It is computed at the first attempt and not earlier, because connecting
    /// may already have used most of the timeout.
    respond_by: Option<Instant>,
    backoff: Backoff,
}

impl Attempts {
    pub(super) fn until(deadline: Instant) -> Self {
        Self { deadline, respond_by: None, backoff: backoff::REQUEST }
    }

    /// Returns how long the agent may take to respond to an attempt that is sent at `now`, in milliseconds.
    pub(super) fn timeout_ms(&mut self, now: Instant) -> u32 {
        let left = self.deadline.saturating_duration_since(now);
        let respond_by = *self.respond_by.get_or_insert(now + without_margin(left));
        millis(respond_by.saturating_duration_since(now))
    }

    /// Returns `true` if the response to an attempt sent at `at` would arrive too late. Always `false` before the first
    /// attempt.
    pub(super) fn is_expired(&self, at: Instant) -> bool {
        self.respond_by.is_some_and(|respond_by| at >= respond_by)
    }

    /// Returns the backoff before the next attempt, or `None` if there is no time for another one.
    pub(super) fn pause(&mut self, now: Instant) -> Option<Duration> {
        let pause = self.backoff.advance();
        (!self.is_expired(now + pause)).then_some(pause)
    }
}

/// Limits a caller's timeout to ten years, so that `Duration::MAX` means no limit and can be added to an instant.
pub(super) fn bounded(timeout: Duration) -> Duration {
    timeout.min(DURATION_MAX)
}

/// Returns the timeout to send to an agent, in milliseconds: the caller's remaining time `left`, minus a margin for the
/// response to arrive.
pub(super) fn agent_timeout_ms(left: Duration) -> u32 {
    millis(without_margin(left))
}

fn without_margin(left: Duration) -> Duration {
    left - (left / 4).min(RESPONSE_MARGIN_MAX)
}

fn millis(time: Duration) -> u32 {
    u32::try_from(time.as_millis()).unwrap_or(u32::MAX).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An agent that has no leader rejects an attempt either immediately or when the attempt times out. In both cases,
    /// the full time reserved for the response must remain before the client's deadline.
    #[test]
    fn every_attempt_leaves_time_for_response_before_deadline() {
        for (timeout_ms, margin_ms) in [(10_000, 250), (1_000, 250), (1_001, 250), (200, 50)] {
            for (agent_waits, attempts_min) in [(false, 4), (true, 1)] {
                let mut now = Instant::now();
                let deadline = now + Duration::from_millis(timeout_ms);
                let (mut attempts, mut made) = (Attempts::until(deadline), 0);
                loop {
                    made += 1;
                    let answered = now + Duration::from_millis(attempts.timeout_ms(now).into());
                    assert!(answered + Duration::from_millis(margin_ms) <= deadline, "attempt {made} of {timeout_ms}");
                    now = if agent_waits { answered } else { now };
                    let Some(pause) = attempts.pause(now) else { break };
                    now += pause;
                }
                assert!(made >= attempts_min, "{made} attempts in {timeout_ms} ms");
            }
        }
    }

    #[test]
    fn first_attempt_is_sent_even_after_slow_connect() {
        let deadline = Instant::now() + Duration::from_secs(10);
        let (mut attempts, connected) = (Attempts::until(deadline), deadline - Duration::from_millis(40));
        assert!(!attempts.is_expired(connected));
        assert_eq!(attempts.timeout_ms(connected), 30);
        assert!(attempts.is_expired(deadline - Duration::from_millis(10)));
    }
}
