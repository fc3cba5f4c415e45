//! The pauses between the attempts of all retry loops.

use quorate_primitives::Backoff;
use std::time::Duration;
use tokio::time::{Instant, sleep};

pub(crate) const REQUEST: Backoff = Backoff::new(Duration::from_millis(10), PAUSE);
pub(crate) const TAIL: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(1));
pub(crate) const ENROLMENT: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(2));
pub(crate) const CERTIFICATE: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_mins(10));
pub(crate) const SNAPSHOT: Backoff = Backoff::new(Duration::from_secs(2), Duration::from_mins(2));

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
