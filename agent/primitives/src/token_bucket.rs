//! A rate limiter. The caller passes in the current time.

use core::ops::Add;
use core::time::Duration;

/// A token bucket, initially full. `T` is an instant, or the [`Duration`] since any origin.
///
/// It stores the time at which it is full again instead of its tokens, so it needs no fractions.
#[derive(Clone, Debug)]
pub struct TokenBucket<T> {
    /// The time in which the bucket gains one token.
    interval: Duration,
    /// The number of tokens in a full bucket.
    burst: u32,
    full_at: T,
}

impl<T: Copy + Ord + Add<Duration, Output = T>> TokenBucket<T> {
    /// Creates a bucket that holds `burst` tokens, and gains `per_second` tokens a second, but at least one.
    pub fn new(per_second: u32, burst: u32, now: T) -> Self {
        Self { interval: Duration::from_secs(1) / per_second.max(1), burst, full_at: now }
    }

    /// Takes one token. Returns `false` if none is available.
    pub fn take(&mut self, now: T) -> bool {
        self.take_leaving(0, now)
    }

    /// Takes one token, unless fewer than `reserved` would remain. Returns whether it did.
    pub fn take_leaving(&mut self, reserved: u32, now: T) -> bool {
        let full_at = self.full_at.max(now) + self.interval;
        let is_available = full_at <= now + self.interval * self.burst.saturating_sub(reserved);
        if is_available {
            self.full_at = full_at;
        }
        is_available
    }

    /// Returns whether the bucket has refilled completely.
    pub fn is_full(&self, now: T) -> bool {
        self.full_at <= now
    }
}

impl TokenBucket<Duration> {
    /// Returns the time from which a token is available.
    #[must_use]
    pub fn available_at(&self) -> Duration {
        (self.full_at + self.interval).saturating_sub(self.interval * self.burst)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    fn take_all(bucket: &mut TokenBucket<Duration>, reserved: u32, now: Duration) -> usize {
        (0..9).filter(|_| bucket.take_leaving(reserved, now)).count()
    }

    #[test]
    fn token_bucket_allows_burst_then_limits_to_rate() {
        let mut bucket = TokenBucket::new(10, 3, ms(0));
        assert_eq!(take_all(&mut bucket, 0, ms(0)), 3);
        assert_eq!(bucket.available_at(), ms(100));
        assert!(!bucket.take(ms(99)));
        assert_eq!(take_all(&mut bucket, 0, ms(250)), 2);
        assert!(!bucket.is_full(ms(499)) && bucket.is_full(ms(500)));
        assert_eq!(take_all(&mut bucket, 0, ms(9_000)), 3, "an idle bucket holds no more than its burst");
        assert!(!bucket.take(ms(0)), "a clock that steps backwards adds no tokens");
    }

    #[test]
    fn reserved_tokens_remain_for_other_callers() {
        let mut bucket = TokenBucket::new(10, 5, ms(0));
        assert_eq!([2, 9, 0].map(|reserved| take_all(&mut bucket, reserved, ms(0))), [3, 0, 2]);
    }

    #[test]
    fn bucket_without_a_burst_allows_nothing() {
        assert!(!TokenBucket::new(0, 0, ms(0)).take(ms(9_000)));
    }
}
