//! The pauses between the attempts of all retry loops.

use std::time::Duration;
use tokio::time::{Instant, sleep};

/// A pause that doubles with each consecutive failure, from the first duration up to the second.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Backoff(Duration, Duration);

impl Backoff {
    pub(crate) const REQUEST: Self = Self(Duration::from_millis(10), PAUSE);
    pub(crate) const TAIL: Self = Self(Duration::from_millis(50), Duration::from_secs(1));
    pub(crate) const ENROLMENT: Self = Self(Duration::from_millis(200), Duration::from_secs(2));
    pub(crate) const CERTIFICATE: Self = Self(Duration::from_millis(250), Duration::from_secs(600));
    pub(crate) const SNAPSHOT: Self = Self(Duration::from_secs(2), Duration::from_secs(120));

    /// Returns the pause after a failure that follows `earlier` others.
    pub(crate) fn after(self, earlier: u32) -> Duration {
        self.0.saturating_mul(1 << earlier.min(16)).min(self.1)
    }

    /// Returns the next pause, and doubles the one after it.
    pub(crate) fn advance(&mut self) -> Duration {
        let next = self.after(1);
        std::mem::replace(&mut self.0, next)
    }
}

/// The longest pause within a request. A loop that repeats whole requests continues at this pace.
pub(crate) const PAUSE: Duration = Duration::from_millis(100);

pub(crate) async fn pause() {
    sleep(PAUSE).await;
}

/// Pauses, or returns `false` at once if that would leave no time before `deadline`.
pub(crate) async fn pause_before(deadline: Instant) -> bool {
    let has_time = Instant::now() + PAUSE < deadline;
    if has_time {
        pause().await;
    }
    has_time
}
