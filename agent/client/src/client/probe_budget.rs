//! Limits the probes that the waiting readers of many shards send to one agent.
//!
//! An agent that is cut off stalls all its shards, so a few probes suffice to find out. All others follow once one of
//! those goes unanswered.

use std::sync::LazyLock;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The interval between two probes that check whether the connected agent is up to date.
pub(super) const PROBE_INTERVAL: Duration = Duration::from_secs(2);
/// The longest time for which a shard goes without a probe, in case it stalls alone.
const SKIPPED_MAX: Duration = Duration::from_secs(15);
/// The number of shards that are probed in each interval.
const SAMPLE_SHARDS: u32 = 16;
/// Periodic checks run at multiples of this interval, so that those of many shards share one wake-up.
const ROUND: Duration = Duration::from_millis(200);

/// Sleeps until the last round within `duration`, which must be at least one round.
pub(super) async fn sleep_until_round(duration: Duration) {
    static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);
    let since_round = Duration::from_micros((ORIGIN.elapsed().as_micros() % ROUND.as_micros()) as u64);
    sleep(duration.saturating_sub(since_round)).await;
}

/// Whether a shard is probed now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Turn {
    /// The probe also covers other shards. Report its success with [`ProbeBudget::confirm`].
    Sample,
    Alone,
    Skip,
}

/// The probes of one agent in the current interval.
#[derive(Debug, Default)]
pub(super) struct ProbeBudget {
    since: Option<Instant>,
    started: u32,
    confirmed: u32,
    /// Whether a sample of the previous interval is unanswered.
    is_in_doubt: bool,
}

impl ProbeBudget {
    /// Decides about a shard whose last probe, at `probed_at`, has succeeded.
    pub(super) fn turn(&mut self, probed_at: Instant, now: Instant) -> Turn {
        if self.since.is_none_or(|since| now - since >= PROBE_INTERVAL - ROUND) {
            *self = Self { since: Some(now), started: 0, confirmed: 0, is_in_doubt: self.confirmed < self.started };
        }
        if self.started < SAMPLE_SHARDS {
            self.started += 1;
            Turn::Sample
        } else if self.is_in_doubt || now - probed_at >= SKIPPED_MAX {
            Turn::Alone
        } else {
            Turn::Skip
        }
    }

    pub(super) fn confirm(&mut self) {
        self.confirmed += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_shards_are_probed_after_an_unanswered_sample_or_a_long_time() {
        let (mut budget, start) = (ProbeBudget::default(), Instant::now());
        let mut probes = |interval: u32, answered: usize| {
            let turns: Vec<Turn> = (0..100).map(|_| budget.turn(start, start + PROBE_INTERVAL * interval)).collect();
            turns.iter().filter(|turn| **turn == Turn::Sample).take(answered).for_each(|_| budget.confirm());
            turns.iter().filter(|turn| **turn != Turn::Skip).count()
        };
        assert_eq!([probes(1, 16), probes(2, 15), probes(3, 16), probes(4, 16), probes(8, 16)], [16, 16, 100, 16, 100]);
    }
}
