//! The scrubber: periodically reads entire logs at a low rate, so that corruption is found while other members still
//! have intact copies.
//!
//! It only reports corruption to the node and repairs nothing itself. A log's first pass starts soon after it is opened,
//! then one runs every week. It is throttled in favor of writes. Between its steps, its thread runs the `file_check`.

use super::file_check::{self, FileCheck};
use super::open_log::OpenLog;
use super::pace::{Protects, RateLimiter, RateLimits};
use quorate_protocol::log;
use quorate_raft::wal::ScrubCursor;
use std::sync::{Weak, mpsc};
use std::time::{Duration, Instant};

/// Delay before the first pass, so that startup I/O has priority.
const INITIAL_DELAY: Duration = Duration::from_secs(10);
/// Time from the end of one pass to the start of the next.
const CYCLE_INTERVAL: Duration = Duration::from_hours(7 * 24);
/// Bytes read per step.
const STEP_BYTES: u64 = 1 << 20;
/// Minimum scrub rate in bytes per second, so that a pass over a large log still finishes.
const RATE_MIN: u64 = 4 << 20;

/// Returns the limits of a scrubber that reads at most `rate_max` bytes per second.
pub(super) fn speed(rate_max: u64) -> RateLimits {
    RateLimits {
        full: rate_max,
        during_writes: rate_max,
        min: RATE_MIN.min(rate_max),
        write_rate_multiple: 0,
        protects: Protects::Syncs,
    }
}

/// The scrubber's position in one log.
struct Pass {
    log: Weak<OpenLog>,
    files: FileCheck,
    cursor: ScrubCursor,
    /// When the next step is due.
    due: Instant,
}

/// Checks the files of the logs that arrive on `opened`, until that channel closes. With a `limiter`, also scrubs them.
/// Logs that are due take turns, step by step.
pub(super) fn run(opened: &mpsc::Receiver<(Weak<OpenLog>, FileCheck)>, limiter: Option<&RateLimiter>) {
    let mut passes: Vec<Pass> = Vec::new();
    let mut paused_until = Instant::now();
    let mut check_at = Instant::now() + file_check::INTERVAL;
    loop {
        passes.retain(|pass| pass.log.upgrade().is_some_and(|log| !log.is_stopping()));
        if check_at <= Instant::now() {
            check_at = Instant::now() + file_check::INTERVAL;
            passes.iter_mut().for_each(Pass::check_files);
        }
        let next = passes.iter_mut().min_by_key(|pass| pass.due).zip(limiter);
        let next = next.filter(|(pass, _)| pass.due.max(paused_until) < check_at);
        let due = next.as_ref().map_or(check_at, |(pass, _)| pass.due.max(paused_until));
        match opened.recv_timeout(due.saturating_duration_since(Instant::now())) {
            Ok((log, files)) => {
                passes.push(Pass { log, files, cursor: ScrubCursor::default(), due: Instant::now() + INITIAL_DELAY });
            }
            Err(mpsc::RecvTimeoutError::Timeout) => {
                if let Some((pass, limiter)) = next {
                    let wait = pass.step(limiter).unwrap_or_default();
                    paused_until = Instant::now() + wait;
                }
            }
            Err(mpsc::RecvTimeoutError::Disconnected) => return,
        }
    }
}

impl Pass {
    fn check_files(&mut self) {
        if let Some(log) = self.log.upgrade() {
            log.with_files(|| self.files.run(&log));
        }
    }

    /// Verifies the next part of the log, and returns how long the rate limit requires to wait. Returns `None` if the
    /// log is closed.
    fn step(&mut self, limiter: &RateLimiter) -> Option<Duration> {
        let log = self.log.upgrade()?;
        let (next, wait) = match log.with_files(|| log.reader.scrub(self.cursor, STEP_BYTES))? {
            Ok(step) => {
                let wait = limiter.record(step.bytes);
                let mut state = log.scrub_state();
                state.bytes += step.bytes;
                state.bytes_total += step.bytes;
                state.errors += step.damaged.len() as u64;
                state.bytes_per_second = limiter.rate();
                drop(state);
                if !step.damaged.is_empty() {
                    log.report_damage();
                }
                (step.next, wait)
            }
            Err(error) => {
                log::warn!("the scrubber cannot read the log: {error}; it tries again in the next cycle");
                (None, Duration::ZERO)
            }
        };
        (self.cursor, self.due) = (next.unwrap_or_default(), Instant::now());
        if next.is_none() {
            self.due += CYCLE_INTERVAL;
            let mut state = log.scrub_state();
            state.cycles += 1;
            state.bytes = 0;
        }
        Some(wait)
    }
}
