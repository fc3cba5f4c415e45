//! Spaces out the handovers that are optional: from an unstable leader, and to a shard's preferred leader.

use quorate_primitives::Backoff;
use quorate_raft::Mono;
use std::time::Duration;

/// A delay between attempts that doubles with each.
#[derive(Debug, Default)]
pub(crate) struct HandoverDelay {
    not_before: Mono,
    /// The number of attempts since the last quiet window.
    attempts: u32,
}

impl HandoverDelay {
    pub(crate) fn is_due(&self, now: Mono) -> bool {
        now >= self.not_before
    }

    /// Records an attempt. The delay grows from `base` to `window`, and is reset once no attempt was needed for `window`.
    pub(crate) fn record_attempt(&mut self, now: Mono, base: Duration, window: Duration) {
        if now.since(self.not_before) >= window {
            self.attempts = 0;
        }
        self.not_before = now.after(Backoff::new(base, window.max(base)).after(self.attempts));
        self.attempts = self.attempts.saturating_add(1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delay_doubles_up_to_the_window_and_is_reset_after_a_quiet_window() {
        let (base, window) = (Duration::from_mins(1), Duration::from_mins(10));
        let mut backoff = HandoverDelay::default();
        let mut attempt_after = |quiet: Duration| {
            let now = backoff.not_before.after(quiet);
            assert!(backoff.is_due(now));
            backoff.record_attempt(now, base, window);
            assert!(!backoff.is_due(now));
            backoff.not_before.since(now).as_secs()
        };
        assert_eq!([Duration::ZERO; 6].map(&mut attempt_after), [60, 120, 240, 480, 600, 600]);
        assert_eq!(attempt_after(window), 60);
    }
}
