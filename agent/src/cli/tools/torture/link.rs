//! Models the faults of one directed network link.
//!
//! It does no I/O: it decides what happens to each datagram, and the proxy carries that out.

use super::rng::Rng;
use serde::Serialize;
use std::time::{Duration, Instant};

/// Maximum queueing delay of a rate-limited link. Datagrams that would wait longer are dropped, as a router would do.
const QUEUE_MAX: Duration = Duration::from_millis(200);

/// The faults of a link. The default is a healthy link.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct LinkPolicy {
    /// Whether all datagrams are dropped.
    pub(super) cut: bool,
    /// The link alternates between down and up at this interval in milliseconds; 0 disables flapping.
    pub(super) flap_ms: u32,
    /// Fixed delay of every datagram, in milliseconds.
    pub(super) delay_ms: u32,
    /// Maximum random delay, added to `delay_ms`.
    pub(super) jitter_ms: u32,
    /// Probability of loss, per mille.
    pub(super) loss: u32,
    /// Probability of duplication, per mille.
    pub(super) duplicate: u32,
    /// Probability, per mille, that a datagram is delayed behind later ones.
    pub(super) reorder: u32,
    /// Bandwidth limit in bytes per second; 0 means unlimited.
    pub(super) rate: u64,
}

impl LinkPolicy {
    /// Combines two policies by taking the worse value of each field.
    pub(super) fn and(self, other: Self) -> Self {
        let rate = match (self.rate, other.rate) {
            (0, rate) | (rate, 0) => rate,
            (one, two) => one.min(two),
        };
        Self {
            cut: self.cut || other.cut,
            flap_ms: self.flap_ms.max(other.flap_ms),
            delay_ms: self.delay_ms.max(other.delay_ms),
            jitter_ms: self.jitter_ms.max(other.jitter_ms),
            loss: self.loss.max(other.loss),
            duplicate: self.duplicate.max(other.duplicate),
            reorder: self.reorder.max(other.reorder),
            rate,
        }
    }
}

/// Datagram counters of a link, which prove that faults were really injected.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub(super) struct LinkCounters {
    /// Datagrams that entered the link.
    pub(super) datagrams: u64,
    /// Bytes that entered the link.
    pub(super) bytes: u64,
    /// Datagrams dropped by random loss.
    pub(super) lost: u64,
    /// Datagrams dropped because the link was down.
    pub(super) cut: u64,
    /// Datagrams dropped because the queue of a rate-limited link was full.
    pub(super) overflowed: u64,
    /// Datagrams delivered twice.
    pub(super) duplicated: u64,
    /// Datagrams delayed behind later ones.
    pub(super) reordered: u64,
    /// Datagrams delivered with a delay.
    pub(super) delayed: u64,
}

impl LinkCounters {
    pub(super) fn add(&mut self, other: &Self) {
        self.datagrams += other.datagrams;
        self.bytes += other.bytes;
        self.lost += other.lost;
        self.cut += other.cut;
        self.overflowed += other.overflowed;
        self.duplicated += other.duplicated;
        self.reordered += other.reordered;
        self.delayed += other.delayed;
    }
}

/// The delays after which the copies of a datagram are delivered. There are zero, one or two copies.
pub(super) type Deliveries = [Option<Duration>; 2];

/// A directed network link with its faults and counters.
#[derive(Debug)]
pub(super) struct Link {
    pub(super) policy: LinkPolicy,
    pub(super) counts: LinkCounters,
    rng: Rng,
    began: Instant,
    /// The time at which the queue of a rate-limited link will be empty.
    free_at: Instant,
}

impl Link {
    pub(super) fn new(policy: LinkPolicy, rng: Rng, now: Instant) -> Self {
        Self { policy, counts: LinkCounters::default(), rng, began: now, free_at: now }
    }

    /// Decides whether and when to deliver a datagram of `bytes` bytes.
    pub(super) fn pass(&mut self, now: Instant, bytes: usize) -> Deliveries {
        let (policy, counts, rng) = (self.policy, &mut self.counts, &mut self.rng);
        counts.datagrams += 1;
        counts.bytes += bytes as u64;
        let since = now.saturating_duration_since(self.began).as_millis();
        let flaps = policy.flap_ms > 0 && (since / u128::from(policy.flap_ms)).is_multiple_of(2);
        if policy.cut || flaps {
            counts.cut += 1;
            return [None, None];
        }
        if rng.chance(policy.loss) {
            counts.lost += 1;
            return [None, None];
        }
        let mut wait = Duration::ZERO;
        // A rate of 0 means unlimited, so nothing is queued.
        if let Some(micros) = (bytes as u64 * 1_000_000).checked_div(policy.rate) {
            let queued = self.free_at.saturating_duration_since(now);
            if queued > QUEUE_MAX {
                counts.overflowed += 1;
                return [None, None];
            }
            wait = queued + Duration::from_micros(micros);
            self.free_at = now + wait;
        }
        let late = |rng: &mut Rng| {
            let jitter = rng.below(u64::from(policy.jitter_ms) * 1_000 + 1);
            wait + Duration::from_millis(policy.delay_ms.into()) + Duration::from_micros(jitter)
        };
        let mut first = late(rng);
        if rng.chance(policy.reorder) {
            counts.reordered += 1;
            first += Duration::from_millis(rng.between(1, 30));
        }
        let second = rng.chance(policy.duplicate).then(|| late(rng));
        counts.duplicated += u64::from(second.is_some());
        counts.delayed += u64::from(!first.is_zero());
        [Some(first), second]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn link(policy: LinkPolicy) -> (Link, Instant) {
        let now = Instant::now();
        (Link::new(policy, Rng::new(3), now), now)
    }

    #[test]
    fn healthy_link_delivers_once_without_delay() {
        let (mut link, now) = link(LinkPolicy::default());
        assert_eq!(link.pass(now, 1_200), [Some(Duration::ZERO), None]);
        assert_eq!(link.counts, LinkCounters { datagrams: 1, bytes: 1_200, ..LinkCounters::default() });
    }

    #[test]
    fn link_faults_occur_at_configured_rates_and_are_counted() {
        let (mut link, now) = link(LinkPolicy { cut: true, ..LinkPolicy::default() });
        assert_eq!(link.pass(now, 9), [None, None]);
        assert_eq!(link.counts.cut, 1);
        link.policy =
            LinkPolicy { loss: 300, duplicate: 200, reorder: 100, delay_ms: 5, jitter_ms: 5, ..LinkPolicy::default() };
        for _ in 0..10_000 {
            for late in link.pass(now, 9).into_iter().flatten() {
                assert!((5..=40).contains(&late.as_millis()), "{late:?}");
            }
        }
        let LinkCounters { lost, duplicated, reordered, delayed, .. } = link.counts;
        assert!((2_700..3_300).contains(&lost), "{lost}");
        assert!((1_200..1_600).contains(&duplicated), "{duplicated}");
        assert!((550..850).contains(&reordered), "{reordered}");
        assert_eq!(delayed, 10_000 - lost);
    }

    #[test]
    fn flapping_link_alternates_between_down_and_up() {
        let (mut link, now) = link(LinkPolicy { flap_ms: 100, ..LinkPolicy::default() });
        let passes: Vec<_> = (0..4).map(|i| link.pass(now + Duration::from_millis(i * 100), 1)[0].is_some()).collect();
        assert_eq!(passes, [false, true, false, true]);
    }

    #[test]
    fn rate_limited_link_queues_then_drops_datagrams() {
        let (mut link, now) = link(LinkPolicy { rate: 100_000, ..LinkPolicy::default() });
        let waits: Vec<_> = (0..300).map(|_| link.pass(now, 1_000)[0]).collect();
        assert_eq!(waits[0], Some(Duration::from_millis(10)));
        assert_eq!(waits[1], Some(Duration::from_millis(20)));
        assert!(link.counts.overflowed > 0 && waits[299].is_none());
    }

    #[test]
    fn combined_link_policy_takes_worse_value_of_each_field() {
        let slow = LinkPolicy { rate: 10, loss: 5, ..LinkPolicy::default() };
        let cut = LinkPolicy { cut: true, rate: 3, loss: 1, ..LinkPolicy::default() };
        assert_eq!(slow.and(cut), LinkPolicy { cut: true, rate: 3, loss: 5, ..LinkPolicy::default() });
        assert_eq!(slow.and(LinkPolicy::default()), slow);
    }
}
