//! The timing of the leases of locks and consumers, on a clock that keeps running while the machine is suspended.

use super::retries::{ATTEMPT_TIMEOUT, ATTEMPT_TIMEOUT_MIN};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

/// The interval between two renewals is divided into at least this many slots, so that not all clients renew at once.
const SLOTS_MIN: u128 = 5;
/// The longest slot. Longer ones would save few entries, and cause larger bursts.
const SLOT_MAX: Duration = Duration::from_millis(500);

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

    /// Returns the start of the slot of the wall clock that contains [`renew_at`](Self::renew_at). Renewals that are sent
    /// together share a log entry. A wrong wall clock costs only that saving.
    pub(super) fn aligned_renew_at(self) -> Duration {
        let wall = UNIX_EPOCH.elapsed().unwrap_or_default();
        self.aligned_to(wall.saturating_sub(now()))
    }

    /// `wall_offset` is how far the wall clock is ahead of [`now`].
    fn aligned_to(self, wall_offset: Duration) -> Duration {
        let interval_ns = (self.renew_at() - self.sent).as_nanos();
        let slot_ns = interval_ns / interval_ns.div_ceil(SLOT_MAX.as_nanos()).max(SLOTS_MIN);
        let early_ns = (self.renew_at() + wall_offset).as_nanos() % slot_ns.max(1);
        self.renew_at() - Duration::from_nanos(early_ns as u64)
    }

    /// Returns until when the holder relies on the lease. The rest allows for clock drift and for stopping the work.
    /// It must stay a fifth: leaders of 0.1.5 confirm a consumer's renewal without making it while four fifths are left.
    pub(super) fn valid_until(self) -> Duration {
        self.sent + self.duration * 4 / 5
    }

    /// Returns how long a renewal first waits for one agent. The holder has time for two others.
    pub(super) fn attempt_timeout(self) -> Duration {
        (self.duration / 6).clamp(ATTEMPT_TIMEOUT_MIN, ATTEMPT_TIMEOUT)
    }
}

/// The moment at which a program that works under a lease must be killed. It moves with each renewal.
#[derive(Clone)]
pub struct LeaseDeadline(Arc<dyn Fn() -> LeasePeriod + Send + Sync>);

impl LeaseDeadline {
    pub(super) fn new(period: impl Fn() -> LeasePeriod + Send + Sync + 'static) -> Self {
        Self(Arc::new(period))
    }

    /// Returns the time on the clock of deadlines, which all processes of a machine share.
    #[must_use]
    pub fn now() -> Duration {
        now()
    }

    /// Returns the current deadline. Of the lease's last fifth, half is for the program's cleanup, and half for SIGKILL
    /// to take effect.
    #[must_use]
    pub fn get(&self) -> Duration {
        let period = (self.0)();
        period.sent + period.duration * 9 / 10
    }
}

impl std::fmt::Debug for LeaseDeadline {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_tuple("LeaseDeadline").field(&self.get()).finish()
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

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn aligned_renewals_share_moments_and_are_neither_later_nor_more_frequent() {
        for duration in [1, 8, 10, 12, 3600].map(Duration::from_secs) {
            let mut moments = BTreeSet::new();
            for client in 0..100 {
                let wall_offset = Duration::from_micros(7_919) * client;
                let sent = Duration::from_secs(100) + Duration::from_millis(2) * client - wall_offset;
                let first = LeasePeriod { sent, duration }.aligned_to(wall_offset);
                assert!((sent + duration / 5..=sent + duration / 4).contains(&first));
                let second = LeasePeriod { sent: first + Duration::from_millis(3), duration }.aligned_to(wall_offset);
                assert_eq!(second - first, duration / 4);
                moments.insert(first + wall_offset);
            }
            assert!(moments.len() <= 4, "{moments:?}");
        }
    }
}
