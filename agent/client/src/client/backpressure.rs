//! Holds plain appends back while their agent cannot keep up.
//!
//! A plain append that times out after it was sent has an unknown outcome, and cannot be retried. An overloaded agent
//! cannot prevent that, because the requests wait in its socket, where it does not see their age. The client therefore
//! sends a slow agent only as many requests as it has lately answered in a third of the timeout. Further appends wait
//! here, and are refused as not applied if they cannot be sent within half of their timeout.

use super::error::{ClientError, error_from_failure};
use quorate_protocol::api::{Code, not_applied};
use std::time::Duration;
use tokio::sync::{Mutex, Notify};
use tokio::time::{Instant, timeout, timeout_at};

/// An agent is slow if a request has waited for its response for this long.
const SLOW_AFTER: Duration = Duration::from_millis(500);
/// This many requests may always be pending.
const PENDING_MIN: usize = 16;
/// The responses of one to two such periods give an agent's rate.
const RATE_PERIOD: Duration = Duration::from_secs(1);
/// One append is sent in each such interval in any case. Its result shows whether the agent has a problem other than load.
const RELEASE_INTERVAL: Duration = Duration::from_millis(250);

/// The recent rate at which an agent has answered the requests of one session.
pub(super) struct ResponseRate {
    /// The start and the number of responses of the previous and of the current period.
    periods: [(Instant, usize); 2],
}

impl ResponseRate {
    pub(super) fn new(now: Instant) -> Self {
        Self { periods: [(now, 0); 2] }
    }

    pub(super) fn record(&mut self, now: Instant) {
        let [previous, current] = &mut self.periods;
        if now >= current.0 + RATE_PERIOD {
            // After an idle time, the earlier responses say nothing about the agent's speed.
            *previous = if now < current.0 + 3 * RATE_PERIOD { *current } else { (now, 0) };
            *current = (now, 0);
        }
        current.1 += 1;
    }

    /// Returns how many responses can be expected within `time`.
    fn expected_within(&self, now: Instant, time: Duration) -> usize {
        let [(since, previous), (_, current)] = self.periods;
        let measured = now.saturating_duration_since(since).max(RATE_PERIOD);
        ((previous + current) as f64 * time.div_duration_f64(measured)) as usize
    }

    /// Returns whether an append with this `timeout` must wait. `pending` requests are unanswered, and the oldest was sent
    /// at `oldest`.
    pub(super) fn is_exceeded(&self, now: Instant, pending: usize, oldest: Instant, timeout: Duration) -> bool {
        pending >= PENDING_MIN && now >= oldest + SLOW_AFTER && pending >= self.expected_within(now, timeout / 3)
    }
}

/// The appends that wait for the agent of one session.
#[derive(Default)]
pub(super) struct HeldAppends {
    /// The append that has waited longest has this lock.
    first: Mutex<()>,
    answered: Notify,
}

impl HeldAppends {
    /// Reports that the agent has answered requests.
    pub(super) fn wake(&self) {
        self.answered.notify_one();
    }

    /// Waits until an append that was made at `started` with the timeout `limit` may be sent.
    pub(super) async fn wait_for_turn(
        &self,
        started: Instant,
        limit: Duration,
        is_backed_up: impl Fn() -> bool,
    ) -> Result<(), ClientError> {
        let turn = async {
            let _first = self.first.lock().await;
            let room = async {
                while is_backed_up() {
                    self.answered.notified().await;
                }
            };
            let _ = timeout(RELEASE_INTERVAL, room).await;
        };
        timeout_at(started + limit / 2, turn).await.map_err(|_| {
            let what = "the agent cannot keep up with this client's appends";
            error_from_failure(not_applied(Code::Busy, what, "append more slowly, or several records at a time"))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(9);

    /// Returns the rate of an agent that has answered 100 requests a second for five seconds, and the time after that.
    fn hundred_a_second() -> (ResponseRate, Instant) {
        let start = Instant::now();
        let mut rate = ResponseRate::new(start);
        (0..500).for_each(|response| rate.record(start + Duration::from_millis(10 * response)));
        (rate, start + Duration::from_secs(5))
    }

    #[test]
    fn slow_agent_gets_what_it_answers_in_a_third_of_the_timeout() {
        let (rate, now) = hundred_a_second();
        assert!(!rate.is_exceeded(now, 290, now - SLOW_AFTER, TIMEOUT));
        assert!(rate.is_exceeded(now, 310, now - SLOW_AFTER, TIMEOUT));
    }

    #[test]
    fn prompt_agent_has_no_limit() {
        let (rate, now) = hundred_a_second();
        assert!(!rate.is_exceeded(now, 100_000, now - SLOW_AFTER / 2, TIMEOUT));
    }

    #[test]
    fn idle_time_does_not_count_against_the_agent() {
        let (mut rate, now) = hundred_a_second();
        let now = now + Duration::from_secs(3_600);
        (0..100).for_each(|_| rate.record(now));
        assert_eq!(rate.expected_within(now, RATE_PERIOD), 100);
    }
}
