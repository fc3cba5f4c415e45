//! Random durations for election timeouts (§3.4). They are the core's only source of randomness.

use core::time::Duration;
use quorate_primitives::SplitMix64;

#[derive(Clone, Debug)]
pub(crate) struct Prng(SplitMix64);

impl Prng {
    pub(crate) fn new(seed: u64) -> Self {
        Self(SplitMix64::new(seed))
    }

    pub(crate) fn next(&mut self) -> u64 {
        self.0.next_u64()
    }

    /// Returns a random duration in `min..=max`, in whole microseconds. The modulo bias is below one in a billion for
    /// any realistic timeout.
    pub(crate) fn between(&mut self, min: Duration, max: Duration) -> Duration {
        let min = u64::try_from(min.as_micros()).unwrap_or(u64::MAX);
        let max = u64::try_from(max.as_micros()).unwrap_or(u64::MAX);
        let span = max.saturating_sub(min).saturating_add(1);
        Duration::from_micros(min.saturating_add(self.next() % span))
    }
}
