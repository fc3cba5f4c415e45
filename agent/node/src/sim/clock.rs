//! The monotonic clock of a process, which may run fast or slow.
//!
//! The clock never goes backward, even when its rate changes.

use quorate_raft::Mono;

/// The rate of an accurate clock, in thousandths of real time.
pub(super) const NOMINAL_RATE: u64 = 1000;

/// A clock defined by a start time, its reading at that time, and a rate.
#[derive(Clone, Copy, Debug)]
pub(super) struct Clock {
    since: u64,
    reading: u64,
    /// Clock microseconds per 1000 simulated microseconds.
    rate: u64,
}

impl Clock {
    pub(super) fn new(since: u64, reading: u64, rate: u64) -> Self {
        Self { since, reading, rate: rate.max(1) }
    }

    /// Returns the clock's reading at simulated time `at`.
    pub(super) fn read(&self, at: u64) -> Mono {
        Mono(self.reading + at.saturating_sub(self.since) * self.rate / 1000)
    }

    /// Returns the earliest simulated time at which the clock reads at least `mono`.
    pub(super) fn when(&self, mono: Mono) -> u64 {
        self.since + (mono.0.saturating_sub(self.reading) * 1000).div_ceil(self.rate)
    }

    /// Changes the rate from simulated time `at` on.
    pub(super) fn set_rate(&mut self, at: u64, rate: u64) {
        *self = Self::new(at, self.read(at).0, rate);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wakeup_time_is_exact_and_clock_does_not_jump_when_rate_changes() {
        for rate in [1, 250, 999, 1000, 1001, 3000] {
            let mut clock = Clock::new(500, 70, rate);
            for mono in [70, 71, 100, 12_345] {
                let when = clock.when(Mono(mono));
                assert!(clock.read(when).0 >= mono, "{rate} {mono}");
                assert!(when == 500 || clock.read(when - 1).0 < mono, "{rate} {mono}");
            }
            let before = clock.read(9_000);
            clock.set_rate(9_000, 10);
            assert_eq!(clock.read(9_000), before);
        }
    }
}
