//! Finds out whether this agent is short of CPU time, from how long the event loop's work waits.
//!
//! The node must know that. It would otherwise take its own delay for that of a saturated link or a failed peer.

use quorate_raft::Mono;
use std::collections::VecDeque;
use std::time::Duration;

/// A shorter wait is normal.
const WAIT_MIN: Duration = Duration::from_millis(20);
/// Waits that end within this time of each other count as one, because one pause delays several passes of the loop.
const SAME_WAIT: Duration = Duration::from_millis(100);
/// The agent is overloaded while it has had this many long waits within `MEMORY`.
const WAITS_MIN: usize = 3;
const MEMORY: Duration = Duration::from_secs(5);
/// A message waits at its sender and at its receiver, and so does the response. Peers are assumed to be as busy as this agent.
const WAITS_PER_ROUND_TRIP: u32 = 4;
/// The upper bound for the delay, and so for the time that overload adds to the detection of failures.
const DELAY_MAX: Duration = Duration::from_millis(750);

/// The recent long waits of the event loop.
#[derive(Debug, Default)]
pub(super) struct Overload {
    /// When each wait ended, and its length.
    waits: VecDeque<(Mono, Duration)>,
    delay: Duration,
}

impl Overload {
    pub(super) fn is_active(&self) -> bool {
        !self.delay.is_zero()
    }

    /// Records that the oldest work of a pass has waited since `since`. Returns the time that overload adds to a round
    /// trip, if that has changed. It is zero if the agent keeps up.
    pub(super) fn record(&mut self, now: Mono, since: Mono) -> Option<Duration> {
        let wait = now.since(since);
        let has_expired = self.waits.front().is_some_and(|(at, _)| now.since(*at) >= MEMORY);
        if wait < WAIT_MIN && !has_expired {
            return None;
        }
        self.waits.retain(|(at, _)| now.since(*at) < MEMORY);
        match self.waits.back_mut() {
            _ if wait < WAIT_MIN => {}
            Some((at, longest)) if now.since(*at) < SAME_WAIT => *longest = wait.max(*longest),
            _ => self.waits.push_back((now, wait)),
        }
        let mut lengths: Vec<Duration> = self.waits.iter().map(|(_, wait)| *wait).collect();
        lengths.sort_unstable();
        // The longest wait may be a single pause.
        let typical = lengths.iter().nth_back(1).filter(|_| lengths.len() >= WAITS_MIN);
        let delay = typical.map_or(Duration::ZERO, |wait| (*wait * WAITS_PER_ROUND_TRIP).min(DELAY_MAX));
        (std::mem::replace(&mut self.delay, delay) != delay).then_some(delay)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn wait(overload: &mut Overload, ends_ms: u64, length_ms: u64) -> Option<u128> {
        overload.record(Mono(ends_ms * 1_000), Mono((ends_ms - length_ms) * 1_000)).map(|delay| delay.as_millis())
    }

    #[test]
    fn one_pause_is_no_overload() {
        let mut overload = Overload::default();
        for pass in 0..50 {
            assert_eq!(wait(&mut overload, 10_000 + pass, 9_000 + pass), None);
        }
        assert_eq!(wait(&mut overload, 10_200, 19), None);
    }

    #[test]
    fn repeated_waits_are_an_overload_until_they_stop() {
        let mut overload = Overload::default();
        let reports = [(1_000, 900), (1_200, 40), (1_400, 30), (1_600, 600), (6_500, 1)];
        let reports = reports.map(|(ends, length)| wait(&mut overload, ends, length));
        assert_eq!(reports, [None, None, Some(160), Some(750), Some(0)]);
        assert!(!overload.is_active());
    }
}
