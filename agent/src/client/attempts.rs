//! The time of one request: how long an agent may work on an attempt, and whether another attempt is made.
//!
//! The end of that time is kept free for the answer to arrive. An attempt in the last milliseconds would get no answer, and would
//! turn a sure "not applied" into an unknown outcome.

use crate::duration::DURATION_MAX;
use std::time::Duration;
use tokio::time::Instant;

/// The time that is kept free for an answer, at most. Of a short request it is a quarter.
const ANSWER_MARGIN_MAX: Duration = Duration::from_millis(250);
/// The first pause before a request is repeated; it doubles up to [`RETRY_PAUSE_MAX`].
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(10);
/// The longest pause before a request is repeated.
pub(super) const RETRY_PAUSE_MAX: Duration = Duration::from_millis(100);

/// See the module.
#[derive(Debug)]
pub(super) struct Attempts {
    deadline: Instant,
    /// When agents must have answered. It is fixed by the first attempt, since connecting may take most of the time.
    answer_by: Option<Instant>,
    pause: Duration,
}

impl Attempts {
    pub(super) fn until(deadline: Instant) -> Self {
        Self { deadline, answer_by: None, pause: RETRY_PAUSE }
    }

    /// The milliseconds that the agent gets for an attempt that is sent now.
    pub(super) fn timeout_ms(&mut self, now: Instant) -> u32 {
        let left = self.deadline.saturating_duration_since(now);
        let answer_by = *self.answer_by.get_or_insert(now + without_margin(left));
        millis(answer_by.saturating_duration_since(now))
    }

    /// Would the answer to an attempt at this moment come too late? The first attempt is always made.
    pub(super) fn is_over(&self, at: Instant) -> bool {
        self.answer_by.is_some_and(|answer_by| at >= answer_by)
    }

    /// How long to wait before the next attempt. `None`: there is no time for one.
    pub(super) fn pause(&mut self, now: Instant) -> Option<Duration> {
        let pause = self.pause;
        self.pause = (pause * 2).min(RETRY_PAUSE_MAX);
        (!self.is_over(now + pause)).then_some(pause)
    }
}

/// Limits a caller's timeout to ten years, so that `Duration::MAX` means no limit and can be added to an instant.
pub(super) fn bounded(timeout: Duration) -> Duration {
    timeout.min(DURATION_MAX)
}

/// The milliseconds that an agent is given to answer when this much is left for its asker.
pub(super) fn answer_within(left: Duration) -> u32 {
    millis(without_margin(left))
}

fn without_margin(left: Duration) -> Duration {
    left - (left / 4).min(ANSWER_MARGIN_MAX)
}

fn millis(time: Duration) -> u32 {
    u32::try_from(time.as_millis()).unwrap_or(u32::MAX).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// There is no leader. An agent refuses at once, or when its time is over: every answer has the whole margin to arrive.
    #[test]
    fn no_attempt_is_made_whose_answer_could_not_arrive() {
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
    fn the_first_attempt_is_made_however_long_connecting_took() {
        let deadline = Instant::now() + Duration::from_secs(10);
        let (mut attempts, connected) = (Attempts::until(deadline), deadline - Duration::from_millis(40));
        assert!(!attempts.is_over(connected));
        assert_eq!(attempts.timeout_ms(connected), 30);
        assert!(attempts.is_over(deadline - Duration::from_millis(10)));
    }
}
