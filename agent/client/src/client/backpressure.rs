//! Holds plain appends back while their agent cannot keep up.
//!
//! A plain append that times out after it was sent has an unknown outcome, and cannot be retried. An overloaded agent
//! cannot prevent that, because the requests wait in its buffers, where it does not see their age. The client therefore
//! sends a slow agent only as many requests as it can be expected to answer in a quarter of the timeout. Further appends
//! wait here, and are refused as not applied if they cannot be sent within half of their timeout.

use super::error::{ClientError, error_from_failure};
use quorate_protocol::api::{Code, not_applied};
use std::time::Duration;
use tokio::sync::{Mutex, Notify};
use tokio::time::{Instant, timeout, timeout_at};

/// A response is late if it takes this much longer than two of the fastest appends.
const LATE_AFTER: Duration = Duration::from_millis(500);
/// This many requests may always be pending.
const PENDING_MIN: usize = 16;
/// The limit is at most this multiple of the number of requests that the agent has been seen to handle together.
const GROWTH_MAX: f64 = 2.0;
/// One append is sent in each such interval in any case. Its result shows whether the agent has a problem other than load.
const RELEASE_INTERVAL: Duration = Duration::from_millis(250);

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

/// The appends that wait for the agent of one session.
#[derive(Default)]
pub(super) struct HeldAppends {
    /// The append that has waited longest has this lock.
    first: Mutex<()>,
    answered: Notify,
}

impl HeldAppends {
    pub(super) fn is_empty(&self) -> bool {
        self.first.try_lock().is_ok()
    }

    /// Reports that the agent has answered requests.
    pub(super) fn wake(&self) {
        self.answered.notify_one();
    }

    /// Waits for the earlier appends, then until `has_room`, and then for `connect`. Fails if that is not done by
    /// `send_by`.
    ///
    /// The later appends also wait for `connect`. Otherwise they would all pass, since none has used the room yet.
    pub(super) async fn wait_for_turn<T>(
        &self,
        send_by: Instant,
        has_room: impl Fn() -> bool,
        connect: impl Future<Output = Result<T, ClientError>>,
    ) -> Result<T, ClientError> {
        let turn = async {
            let _first = self.first.lock().await;
            let room = async {
                while !has_room() {
                    self.answered.notified().await;
                }
            };
            let _ = timeout(RELEASE_INTERVAL, room).await;
            connect.await
        };
        if Instant::now() < send_by
            && let Ok(connected) = timeout_at(send_by, turn).await
        {
            return connected;
        }
        let what = "the agent cannot keep up with this client's appends";
        Err(error_from_failure(not_applied(Code::Busy, what, "append more slowly, or several records at a time")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::future::join_all;
    use quorate_protocol::api::Effect;
    use std::cell::Cell;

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

    #[tokio::test(start_paused = true)]
    async fn appends_do_not_all_pass_while_the_first_reconnects() {
        let (held, sent) = (HeldAppends::default(), Cell::new(0));
        let connected_at = Instant::now() + SECOND;
        let append = async |_| {
            let connect = async {
                tokio::time::sleep_until(connected_at).await;
                sent.set(sent.get() + 1);
                Ok(())
            };
            held.wait_for_turn(connected_at + RELEASE_INTERVAL / 2, || sent.get() < 10, connect).await
        };
        let results = join_all((0..100).map(append)).await;
        assert_eq!(sent.get(), 10);
        assert!(results[10..].iter().all(|result| result.as_ref().unwrap_err().effect() == Effect::NotApplied));
    }
}
