//! Removes trimmed segments. Their space is freed in small steps, limited by the background I/O
//! throttle.

use super::open_log::OpenLog;
use super::pace::{Protects, RateLimiter, RateLimits};
use quorate_protocol::log;
use quorate_raft::wal::Outdated;

/// Rate limits for freeing space, in bytes per second. Removal must outpace writes, or a log with a retention policy
/// would still fill its disk.
pub(super) const SPEED: RateLimits = RateLimits {
    full: 4 << 30,
    during_writes: 32 << 20,
    min: 16 << 20,
    write_rate_multiple: 2,
    protects: Protects::Syncs,
};
/// The number of steps per second in which a file's space is freed. Each step frees the current rate limit divided by
/// this number.
const STEPS_PER_SECOND: u64 = 32;

/// Removes obsolete files of `log`, and drops their entries from the per-stream index.
///
/// `speed` multiplies the limit of `pace`.
pub(super) fn remove(log: &OpenLog, mut files: Outdated, pace: &RateLimiter, speed: u64) {
    log.streams.trim(log.reader.first_index());
    // Files left over at shutdown are removed at the next start.
    while !log.is_stopping() {
        let step = (pace.rate() / STEPS_PER_SECOND).next_multiple_of(64 << 10);
        let keep_stepping = || {
            pace.record_and_wait(step);
            // If the rate limit has risen sharply, remove the rest of the file at once. The limit rises when log
            // writes stop, and also when they speed up, because removal must outpace them.
            !log.is_stopping() && pace.rate() < 4 * step * STEPS_PER_SECOND
        };
        match files.remove_next_slowly(step * speed, keep_stepping) {
            Ok(true) => {}
            Ok(false) => break,
            Err(error) => {
                log::warn!("cannot remove an old segment of the log: {error}; the next start removes it");
                break;
            }
        }
    }
}
