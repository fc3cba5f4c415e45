//! Adaptive throttling of background I/O, so that it does not slow down this agent's log writes.
//!
//! One throttle covers repair, scrubbing, and the log and snapshot reads for other members. Time is divided into
//! cycles. Background work runs in the first part of each cycle and pauses for the rest. The throttle can thus compare
//! two latencies with and without background work: that of the log's fsyncs, and that of commits. Each kind of work is
//! slowed down while it makes one of them slower. While there are no log writes, background work runs at full speed.

use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

/// Length of a throttling cycle, and of the part of it in which background work runs.
const CYCLE: Duration = Duration::from_millis(500);
const WORK_WINDOW: Duration = Duration::from_millis(400);
/// Background work is slowed down only if the mean latency exceeds its limit by this many standard errors. The margin
/// is needed because latency is noisy, especially on a busy machine.
const CONFIDENCE_STD_ERRORS: f64 = 2.0;
/// Minimum number of samples for a meaningful mean.
const SAMPLES_MIN: f64 = 16.0;
/// Exponential decay of older samples per cycle. Roughly the last four seconds dominate.
const DECAY: f64 = 0.875;
/// The lowest fraction of full speed that the throttle applies.
const SHARE_MIN: f64 = 1.0 / 64.0;
/// The log counts as idle below this write rate, in bytes per second. Such writes are only heartbeats and housekeeping.
const IDLE_WRITE_RATE: f64 = 4096.0;

/// The latency that a kind of background work must not increase much.
#[derive(Clone, Copy, Debug)]
pub(super) enum Protects {
    /// The duration of an fsync, for work that competes only for the disk.
    Syncs,
    /// The time from the write of an entry to its commit. It also shows competition for the CPU and the network.
    Commits,
}

impl Protects {
    /// Returns the factor by which background work may increase the mean latency.
    fn slower_max(self) -> f64 {
        match self {
            Self::Syncs => 1.15,
            Self::Commits => 1.7,
        }
    }
}

/// Rate limits for one kind of background work, in bytes per second.
#[derive(Clone, Copy, Debug)]
pub(super) struct RateLimits {
    /// The rate while the log is not being written.
    pub(super) full: u64,
    /// The highest rate while the log is being written. Lower than `full`, because background work and log writes
    /// compete for CPU and network.
    pub(super) during_writes: u64,
    /// The minimum rate regardless of the effect on writes, so that the work always finishes.
    pub(super) min: u64,
    /// The minimum rate as a multiple of the log's write rate, for work that must outpace the log's growth. Zero for
    /// other work.
    pub(super) write_rate_multiple: u8,
    pub(super) protects: Protects,
}

/// The throttle shared by all background I/O. It adapts to the latency of the log's writes.
#[derive(Debug)]
pub(super) struct Throttle {
    origin: Instant,
    state: Mutex<ThrottleState>,
}

#[derive(Debug, Default)]
struct ThrottleState {
    cycle: u64,
    syncs: Effect,
    commits: Effect,
    /// Whether any background work ran in this cycle.
    has_worked: bool,
    /// Log bytes written in this cycle, and the moving average in bytes per second over earlier cycles.
    written_now: u64,
    write_rate: f64,
}

/// The effect of background work on one latency.
#[derive(Debug)]
struct Effect {
    /// The fraction of its maximum rate that work which protects this latency may use.
    share: f64,
    /// The latency with and without background work. The first two fields hold the decayed totals of earlier cycles,
    /// and the `_now` fields hold the current cycle.
    with_work: Latencies,
    without_work: Latencies,
    with_work_now: Latencies,
    without_work_now: Latencies,
}

impl Default for Effect {
    fn default() -> Self {
        let (with_work, without_work, with_work_now, without_work_now) = Default::default();
        Self { share: 1.0, with_work, without_work, with_work_now, without_work_now }
    }
}

impl Effect {
    fn add(&mut self, took: Duration, is_during_work: bool) {
        if is_during_work { &mut self.with_work_now } else { &mut self.without_work_now }.add(took);
    }

    fn end_cycle(&mut self, has_worked: bool, protects: Protects) {
        self.without_work = self.without_work.decay_and_add(std::mem::take(&mut self.without_work_now));
        if has_worked {
            self.with_work = self.with_work.decay_and_add(std::mem::take(&mut self.with_work_now));
            self.share = next_share(self.share, self.with_work, self.without_work, protects);
        }
    }
}

/// Latency statistics: the sample count, the sum of latencies in microseconds, and the sum of their squares.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct Latencies {
    count: f64,
    us: f64,
    squares: f64,
}

impl Latencies {
    fn add(&mut self, took: Duration) {
        let us = took.as_secs_f64() * 1e6;
        *self = Self { count: self.count + 1.0, us: self.us + us, squares: self.squares + us * us };
    }

    fn decay_and_add(self, more: Self) -> Self {
        Self {
            count: self.count * DECAY + more.count,
            us: self.us * DECAY + more.us,
            squares: self.squares * DECAY + more.squares,
        }
    }

    /// Returns the mean latency and its squared standard error, or `None` if there are too few samples.
    fn mean(self) -> Option<(f64, f64)> {
        (self.count >= SAMPLES_MIN).then(|| {
            let mean = self.us / self.count;
            let variance = (self.squares / self.count - mean * mean).max(0.0);
            (mean, variance / self.count)
        })
    }
}

/// Returns the next fraction of full speed, given the latency with and without background work.
fn next_share(share: f64, with_work: Latencies, without_work: Latencies, protects: Protects) -> f64 {
    let is_slower = match (with_work.mean(), without_work.mean()) {
        (Some((with_work, with_work_error)), Some((without_work, without_work_error))) => {
            let allowed = without_work * protects.slower_max();
            with_work - allowed > CONFIDENCE_STD_ERRORS * (with_work_error + without_work_error).sqrt()
        }
        // Too few samples to compare, for example because the log is idle.
        _ => false,
    };
    let next = if is_slower { share * 0.75 } else { share * 1.125 };
    next.clamp(SHARE_MIN, 1.0)
}

impl ThrottleState {
    /// Advances to `cycle`, updating the averages and the speed from the cycles that have ended.
    fn advance(&mut self, cycle: u64) {
        if cycle <= self.cycle {
            return;
        }
        let cycles = (cycle - self.cycle) as f64;
        self.cycle = cycle;
        self.write_rate =
            self.written_now as f64 / (cycles * CYCLE.as_secs_f64()) * (1.0 - DECAY) + self.write_rate * DECAY;
        self.written_now = 0;
        let has_worked = std::mem::take(&mut self.has_worked);
        self.syncs.end_cycle(has_worked, Protects::Syncs);
        self.commits.end_cycle(has_worked, Protects::Commits);
    }

    fn rate(&self, speed: RateLimits) -> f64 {
        let outpace_rate = self.write_rate * f64::from(speed.write_rate_multiple);
        let max_rate = if self.write_rate >= IDLE_WRITE_RATE { speed.during_writes } else { speed.full } as f64;
        let effect = match speed.protects {
            Protects::Syncs => &self.syncs,
            Protects::Commits => &self.commits,
        };
        (max_rate * effect.share).max(speed.min as f64).max(outpace_rate).min(speed.full as f64)
    }
}

impl Throttle {
    pub(super) fn new() -> Self {
        Self { origin: Instant::now(), state: Mutex::default() }
    }

    /// Returns the number of the cycle that contains `at`, and the time elapsed within it.
    fn cycle_at(&self, at: Instant) -> (u64, Duration) {
        let nanos = at.saturating_duration_since(self.origin).as_nanos();
        ((nanos / CYCLE.as_nanos()) as u64, Duration::from_nanos((nanos % CYCLE.as_nanos()) as u64))
    }

    fn with_state<T>(&self, cycle: u64, act: impl FnOnce(&mut ThrottleState) -> T) -> T {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        state.advance(cycle);
        act(&mut state)
    }

    /// Records an fsync of the log: its start time, its duration and the bytes it covered.
    pub(super) fn record_sync(&self, started_at: Instant, took: Duration, bytes: u64) {
        let (cycle, elapsed) = self.cycle_at(started_at);
        self.with_state(cycle, |state| {
            state.written_now += bytes;
            state.syncs.add(took, state.has_worked && elapsed < WORK_WINDOW);
        });
    }

    /// Records that an entry which was written at `started_at` was committed `took` later.
    pub(super) fn record_commit(&self, started_at: Instant, took: Duration) {
        let (cycle, elapsed) = self.cycle_at(started_at);
        self.with_state(cycle, |state| state.commits.add(took, state.has_worked && elapsed < WORK_WINDOW));
    }

    /// Records `bytes` of background work that began at `started_at`. Returns how long to wait before continuing.
    fn delay_after(&self, speed: RateLimits, started_at: Instant, now: Instant, bytes: u64) -> Duration {
        let (cycle, _) = self.cycle_at(now);
        let rate = self.with_state(cycle, |state| {
            state.has_worked = true;
            state.rate(speed)
        });
        // Work pauses in the last part of each cycle. Shorten the delay accordingly, so that the average over the whole
        // cycle equals the target rate.
        let due =
            Duration::from_secs_f64(bytes as f64 / rate.max(1.0) * WORK_WINDOW.as_secs_f64() / CYCLE.as_secs_f64());
        let wait = (started_at + due).saturating_duration_since(now);
        let (_, elapsed) = self.cycle_at(now + wait);
        if elapsed < WORK_WINDOW { wait } else { wait + (CYCLE - elapsed) }
    }

    /// Returns the current rate limit for work with the limits `speed`, in bytes per second.
    pub(super) fn rate(&self, speed: RateLimits) -> u64 {
        let (cycle, _) = self.cycle_at(Instant::now());
        self.with_state(cycle, |state| state.rate(speed)) as u64
    }
}

/// Rate-limits one background task using the shared throttle.
#[derive(Debug)]
pub(super) struct RateLimiter {
    pace: Arc<Throttle>,
    speed: RateLimits,
    /// The time at which the next unit of work may start, or did start.
    next: Mutex<Instant>,
}

impl RateLimiter {
    pub(super) fn new(pace: &Arc<Throttle>, speed: RateLimits) -> Self {
        Self { pace: Arc::clone(pace), speed, next: Mutex::new(Instant::now()) }
    }

    /// Records that `bytes` were processed, and returns how long to wait before continuing.
    pub(super) fn record(&self, bytes: u64) -> Duration {
        let (now, mut next) = (Instant::now(), self.next.lock().unwrap_or_else(PoisonError::into_inner));
        let wait = self.pace.delay_after(self.speed, *next, now, bytes);
        *next = now + wait;
        wait
    }

    /// Records that `bytes` were processed, and sleeps as long as the rate limit requires.
    pub(super) fn record_and_wait(&self, bytes: u64) {
        thread::sleep(self.record(bytes));
    }

    /// Returns the current rate limit in bytes per second.
    pub(super) fn rate(&self) -> u64 {
        self.pace.rate(self.speed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SPEED: RateLimits = RateLimits {
        full: 256 << 20,
        during_writes: 128 << 20,
        min: 4 << 20,
        write_rate_multiple: 0,
        protects: Protects::Syncs,
    };

    fn share_after(share: f64, with_work: Latencies, without_work: Latencies) -> f64 {
        next_share(share, with_work, without_work, Protects::Syncs)
    }

    /// Returns statistics for `count` fsyncs, half of them 20% slower than `mean_us` and half 20% faster.
    fn syncs(count: u64, mean_us: u64) -> Latencies {
        let (count, mean) = (count as f64, mean_us as f64);
        Latencies { count, us: count * mean, squares: count * mean * mean * 1.04 }
    }

    #[test]
    fn background_io_slows_when_fsync_latency_rises_and_recovers() {
        let mut share = 1.0;
        for _ in 0..50 {
            share = share_after(share, syncs(100, 1_500), syncs(100, 1_000));
        }
        assert!(share <= SHARE_MIN);
        assert!(share_after(share, syncs(100, 1_140), syncs(100, 1_000)) > share, "a little slower is allowed");
        for _ in 0..50 {
            share = share_after(share, syncs(100, 1_000), syncs(100, 1_000));
        }
        assert!(share >= 1.0);
        assert!(share_after(1.0, syncs(3, 9_000), syncs(100, 1_000)) >= 1.0, "three syncs are too few samples");
    }

    /// Fsync latencies with and without background work have the same mean, but single samples vary tenfold. Such noise
    /// must not throttle the work.
    #[test]
    fn fsync_latency_noise_does_not_throttle_background_io() {
        let (mut share, mut slow, mut seed) = (1.0, 0, 1_u64);
        let (mut with_work, mut without_work) = (Latencies::default(), Latencies::default());
        let mut sample = |count: usize| {
            let mut syncs = Latencies::default();
            for _ in 0..count {
                seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
                let us = if seed >> 60 == 0 { 20_000 } else { 1_000 + (seed >> 54) };
                syncs.add(Duration::from_micros(us));
            }
            syncs
        };
        for _ in 0..1_000 {
            with_work = with_work.decay_and_add(sample(80));
            without_work = without_work.decay_and_add(sample(20));
            share = share_after(share, with_work, without_work);
            slow += usize::from(share < 0.8);
        }
        assert!(slow < 100, "{slow} of a thousand turns below four fifths of the speed");
    }

    /// Fsyncs that take twice as long during background work throttle it to its minimum rate, but no further.
    #[test]
    fn slow_fsyncs_throttle_background_io_to_its_minimum_rate() {
        let pace = Throttle::new();
        for cycle in 1..100 {
            let at = |ms| pace.origin + CYCLE * cycle + Duration::from_millis(ms);
            pace.with_state(u64::from(cycle), |state| state.has_worked = true);
            (0..40).for_each(|_| pace.record_sync(at(10), Duration::from_millis(4), 1 << 20));
            (0..40).for_each(|_| pace.record_sync(at(450), Duration::from_millis(2), 0));
        }
        let (cycle, rate) = (100, |speed| pace.with_state(100, |state| state.rate(speed)) as u64);
        assert_eq!(pace.with_state(cycle, |state| state.syncs.share), SHARE_MIN);
        assert_eq!(rate(SPEED), SPEED.min);
        // 40 MiB per 500 ms cycle is 80 MiB/s.
        let outpace_rate = rate(RateLimits { write_rate_multiple: 2, ..SPEED }) >> 20;
        assert!(
            (150..=160).contains(&outpace_rate),
            "it goes twice as fast as the log grows, not {outpace_rate} MiB/s"
        );
    }

    /// Slow commits with fast fsyncs show competition for the CPU or the network.
    #[test]
    fn copy_for_a_member_runs_at_full_speed_unless_it_slows_commits() {
        let copy = RateLimits { during_writes: SPEED.full, protects: Protects::Commits, ..SPEED };
        for (commit_us, expected) in [(1_200, copy.full), (2_000, copy.min)] {
            let pace = Throttle::new();
            for cycle in 1..100 {
                pace.with_state(u64::from(cycle), |state| state.has_worked = true);
                for (ms, commit_us) in [(10, commit_us), (450, 1_000)].repeat(40) {
                    let at = pace.origin + CYCLE * cycle + Duration::from_millis(ms);
                    pace.record_sync(at, Duration::from_micros(500), 256);
                    pace.record_commit(at, Duration::from_micros(commit_us));
                }
            }
            assert_eq!(pace.with_state(100, |state| state.rate(copy)) as u64, expected);
        }
    }
}
