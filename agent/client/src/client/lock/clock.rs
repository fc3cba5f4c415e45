//! A monotonic clock that keeps running while the machine is suspended, because a lease does.

use std::time::Duration;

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
