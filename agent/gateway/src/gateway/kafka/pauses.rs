//! Detects pauses of the agent's process, and estimates how long a request has waited in its socket because of one.
//!
//! A request has a timeout but no timestamp, so one that its client has abandoned looks like a new one.

use std::ops::Range;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;
use tokio::time::{Instant, sleep};

const TICK: Duration = Duration::from_millis(250);
/// The shortest gap between two readings of the clock that counts as a pause.
const PAUSE_MIN: Duration = Duration::from_secs(1);
/// A connection has no more requests from a pause once it has waited this long, in total, for further ones.
const DRAIN_TIME: Duration = Duration::from_secs(1);

/// The last reading of the clock, and the latest pause, which is empty at first.
pub(super) struct Pauses(Mutex<(Instant, Range<Instant>)>);

impl Pauses {
    pub(super) fn new(now: Instant) -> Self {
        Self(Mutex::new((now, now..now)))
    }

    /// Reads the clock regularly, so that only a pause leaves a gap.
    pub(super) async fn watch(&self) -> ! {
        loop {
            self.latest(Instant::now());
            sleep(TICK).await;
        }
    }

    /// Returns the latest pause. Every caller looks for a gap, because any task may be the first to run after one.
    fn latest(&self, now: Instant) -> Range<Instant> {
        let (seen_at, pause) = &mut *self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if now >= *seen_at + PAUSE_MIN {
            let continues = !pause.is_empty() && *seen_at < pause.end + DRAIN_TIME;
            let start = if continues { pause.start } else { *seen_at };
            *pause = start..now;
        }
        *seen_at = now.max(*seen_at);
        pause.clone()
    }
}

/// Tracks whether a connection may still hold requests from the latest pause.
pub(super) struct Backlog<'a> {
    pauses: &'a Pauses,
    pause: Range<Instant>,
    /// The time that the connection has spent waiting for requests since `pause`.
    idle: Duration,
}

impl<'a> Backlog<'a> {
    pub(super) fn new(pauses: &'a Pauses, now: Instant) -> Self {
        Self { pauses, pause: pauses.latest(now), idle: DRAIN_TIME }
    }

    /// Returns how long a pause may have delayed the request that was just read. The connection was idle during
    /// `awaited`, until the request began.
    pub(super) fn delay(&mut self, awaited: Range<Instant>, now: Instant) -> Duration {
        let pause = self.pauses.latest(now);
        if pause != self.pause {
            (self.pause, self.idle) = (pause, Duration::ZERO);
        }
        self.idle += awaited.end.saturating_duration_since(awaited.start.max(self.pause.end));
        if self.idle < DRAIN_TIME { self.pause.end - self.pause.start } else { Duration::ZERO }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::{advance, timeout};

    const PAUSE: Duration = Duration::from_secs(30);

    /// Lets the agent run for `time`, and returns the delay of a request that the connection has awaited meanwhile.
    async fn delay_after(backlog: &mut Backlog<'_>, time: Duration) -> Duration {
        let since = Instant::now();
        timeout(time, backlog.pauses.watch()).await.unwrap_err();
        backlog.delay(since..Instant::now(), Instant::now())
    }

    #[tokio::test(start_paused = true)]
    async fn pause_delays_requests_until_their_connection_is_drained() {
        let pauses = Pauses::new(Instant::now());
        let [mut busy, mut blocked, mut quiet] = [(); 3].map(|()| Backlog::new(&pauses, Instant::now()));
        assert_eq!(delay_after(&mut busy, PAUSE).await, Duration::ZERO, "an idle agent is not paused");

        let before = Instant::now();
        advance(PAUSE).await;
        assert_eq!(busy.delay(before..Instant::now(), Instant::now()), PAUSE);
        assert_eq!(delay_after(&mut Backlog::new(&pauses, Instant::now()), TICK).await, Duration::ZERO);
        assert_eq!(delay_after(&mut busy, DRAIN_TIME / 2).await, PAUSE);
        assert_eq!(delay_after(&mut busy, DRAIN_TIME / 2).await, Duration::ZERO);

        let now = Instant::now();
        assert_eq!(quiet.delay(before..now, now), Duration::ZERO);
        assert_eq!(blocked.delay(now..now, now), PAUSE, "it has read nothing since the pause");
    }

    #[test]
    fn short_pause_does_not_hide_the_long_one_just_before_it() {
        let start = Instant::now();
        let (pauses, end) = (Pauses::new(start), start + PAUSE + PAUSE_MIN);
        pauses.latest(start + PAUSE);
        assert_eq!(pauses.latest(end), start..end);
    }
}
