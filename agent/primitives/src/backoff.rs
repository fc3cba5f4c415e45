//! The exponential backoff of all retry loops.

use core::time::Duration;

/// A pause that doubles with each consecutive failure, up to a maximum.
///
/// A retry loop copies its policy from a constant, and copies it again after a success.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Backoff {
    pause: Duration,
    max: Duration,
}

impl Backoff {
    /// Creates a backoff whose pauses grow from `first` to `max`.
    pub const fn new(first: Duration, max: Duration) -> Self {
        Self { pause: first, max }
    }

    /// Returns the next pause.
    pub fn pause(self) -> Duration {
        self.after(0)
    }

    /// Returns the longest pause.
    pub const fn max(self) -> Duration {
        self.max
    }

    /// Returns the pause that follows `earlier` others.
    pub fn after(self, earlier: u32) -> Duration {
        self.pause.saturating_mul(2_u32.saturating_pow(earlier)).min(self.max)
    }

    /// Returns the next pause, and doubles the one after it.
    pub fn advance(&mut self) -> Duration {
        let pause = self.pause();
        self.pause = self.after(1);
        pause
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pause_doubles_up_to_the_maximum() {
        let policy = Backoff::new(Duration::from_secs(1), Duration::from_secs(5));
        let mut backoff = policy;
        assert_eq!([(); 5].map(|()| backoff.advance().as_secs()), [1, 2, 4, 5, 5]);
        assert_eq!([0, 2, 3, u32::MAX].map(|earlier| policy.after(earlier).as_secs()), [1, 4, 5, 5]);
    }
}
