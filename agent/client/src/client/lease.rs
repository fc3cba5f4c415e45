//! The timing of the leases of locks and consumers, on a clock that keeps running while the machine is suspended.

use super::retries::{ATTEMPT_TIMEOUT, ATTEMPT_TIMEOUT_MIN};
use std::time::Duration;

/// The time that a confirmed renewal covers. The cluster starts counting later, so the client always stops first.
#[derive(Clone, Copy, Debug)]
pub(super) struct LeasePeriod {
    /// When the renewal was first sent, by [`now`].
    pub(super) sent: Duration,
    pub(super) duration: Duration,
}

impl LeasePeriod {
    pub(super) fn starting_now(duration: Duration) -> Self {
        Self { sent: now(), duration }
    }

    pub(super) fn renew_at(self) -> Duration {
        self.sent + self.duration / 4
    }

    /// Returns until when the holder relies on the lease. The rest allows for clock drift and for stopping the work.
    /// It must stay a fifth: released leaders confirm a consumer's renewal without making it while four fifths are left.
    pub(super) fn valid_until(self) -> Duration {
        self.sent + self.duration * 4 / 5
    }

    /// Returns how long a renewal first waits for one agent. The holder has time for two others.
    pub(super) fn attempt_timeout(self) -> Duration {
        (self.duration / 6).clamp(ATTEMPT_TIMEOUT_MIN, ATTEMPT_TIMEOUT)
    }
}

/// Returns the time since an arbitrary moment in the past.
#[cfg(unix)]
pub(super) fn now() -> Duration {
    use rustix::time::{ClockId, clock_gettime};
    #[cfg(any(target_os = "linux", target_os = "android"))]
    const CLOCK: ClockId = ClockId::Boottime;
    #[cfg(not(any(target_os = "linux", target_os = "android")))]
    const CLOCK: ClockId = ClockId::Monotonic;
    let time = clock_gettime(CLOCK);
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

/// Returns the time since an arbitrary moment in the past.
#[cfg(not(unix))]
pub(super) fn now() -> Duration {
    static ORIGIN: std::sync::OnceLock<std::time::Instant> = std::sync::OnceLock::new();
    ORIGIN.get_or_init(std::time::Instant::now).elapsed()
}

/// Waits until [`now`] reaches `time`. Timers stop during a suspend, so this checks the clock ten times a second.
pub(super) async fn sleep_until(time: Duration) {
    while let Some(left) = time.checked_sub(now()).filter(|left| !left.is_zero()) {
        tokio::time::sleep(left.min(Duration::from_millis(100))).await;
    }
}
