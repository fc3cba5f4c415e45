//! The send window that all shards which this agent leads share for one peer.
//!
//! Their appends and heartbeats wait in the same queues. With a window for each log, the total would grow with the number
//! of logs, and delay heartbeats beyond the election timeout. So the agent times a probe behind the appends, sizes one
//! window by the result, and divides it equally among the shards that have sent entries recently.
//!
//! The time that an overloaded agent waits for the CPU (`own_delay`) does not count. A smaller window would mean smaller
//! entries, and so more work for the same records.

use quorate_raft::Mono;
use std::collections::BTreeMap;
use std::time::Duration;

/// The window is halved when a probe takes this much longer than on an idle path.
const QUEUE_MAX: Duration = Duration::from_millis(100);
/// The window grows only while a probe takes at most this much longer than on an idle path.
const QUEUE_TARGET: Duration = Duration::from_millis(50);
/// The shortest time between two probes.
const PROBE_INTERVAL: Duration = Duration::from_millis(20);
/// A probe counts as lost after this time.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// A shard counts as busy for this long after it has sent entries.
const BUSY_FOR: Duration = Duration::from_millis(500);
/// The size before any measurement, in bytes. A link of 1 Mbit/s transmits this much in 130 ms.
const INITIAL_BYTES: u64 = 16 << 10;
const MIN_BYTES: u64 = 4 << 10;
/// The largest window, in bytes. It gives each of 128 shards more than the largest entry.
const MAX_BYTES: u64 = 1 << 30;
/// The smallest share, in bytes. A shard may always have one entry in flight, whatever its size.
const SHARE_MIN_BYTES: u64 = 1 << 10;
/// The smallest share on an agent that has too many busy shards for its CPU time. Its probes are late because of the
/// number of entries, which smaller shares would raise further.
const OVERLOADED_SHARE_MIN_BYTES: u64 = 16 << 10;

/// The shared window for one peer.
#[derive(Debug)]
pub(super) struct SharedWindow {
    bytes: u64,
    /// The round-trip time of the idle path.
    base_delay: Option<Duration>,
    last_delay: Duration,
    probe: Option<Probe>,
    /// When the last probe was sent.
    probed_at: Option<Mono>,
    /// The busy shards, by seed.
    senders: BTreeMap<u64, Sender>,
    /// The share that was last returned by `changed_share`.
    share: u64,
    /// Whether this agent has too many busy shards for its CPU time.
    pub(super) is_overloaded: bool,
}

#[derive(Clone, Copy, Debug)]
struct Probe {
    id: u64,
    sent_at: Mono,
    /// Whether the window was already halved because the response is late.
    is_late: bool,
}

#[derive(Clone, Copy, Debug)]
struct Sender {
    last_sent: Mono,
    /// The bytes sent since the last measurement.
    bytes: u64,
}

impl Default for SharedWindow {
    fn default() -> Self {
        Self {
            bytes: INITIAL_BYTES,
            base_delay: None,
            last_delay: Duration::ZERO,
            probe: None,
            probed_at: None,
            senders: BTreeMap::new(),
            share: 0,
            is_overloaded: false,
        }
    }
}

impl SharedWindow {
    /// Records that the shard `seed` has sent `bytes` of entries.
    pub(super) fn sent(&mut self, now: Mono, seed: u64, bytes: u64) {
        let sender = self.senders.entry(seed).or_insert(Sender { last_sent: now, bytes: 0 });
        *sender = Sender { last_sent: now, bytes: sender.bytes + bytes };
    }

    /// Returns the id of a probe to send now. Probes follow entries, and one measures the path before the first entry.
    pub(super) fn next_probe(&mut self, now: Mono, own_delay: Duration) -> Option<u64> {
        if let Some(probe) = &mut self.probe {
            let waited = now.since(probe.sent_at);
            if self.base_delay.is_some_and(|base| waited > base + own_delay + QUEUE_MAX)
                && !std::mem::replace(&mut probe.is_late, true)
            {
                self.bytes = (self.bytes / 2).max(MIN_BYTES);
            }
            if waited < PROBE_TIMEOUT {
                return None;
            }
        }
        let is_wanted = self.base_delay.is_none() || self.senders.values().any(|sender| sender.bytes > 0);
        if !is_wanted || self.probed_at.is_some_and(|at| now.since(at) < PROBE_INTERVAL) {
            return None;
        }
        self.probed_at = Some(now);
        Some(self.probe.insert(Probe { id: now.0, sent_at: now, is_late: false }).id)
    }

    /// Adjusts the window to the round-trip time of the probe `id`.
    pub(super) fn probed(&mut self, now: Mono, id: u64, own_delay: Duration) {
        let Some(probe) = self.probe.take_if(|probe| probe.id == id) else { return };
        let measured = now.since(probe.sent_at);
        // The agent's own delay is an estimate, so it must not lower the base delay.
        let delay = measured.saturating_sub(own_delay).max(self.base_delay.map_or(measured, |base| base.min(measured)));
        // If even the smallest window sees a long delay twice, the path itself has become slower.
        let previous = std::mem::replace(&mut self.last_delay, delay);
        let limit = self.base_delay.map(|base| if self.bytes == MIN_BYTES { base.max(previous) } else { base });
        let base = *self.base_delay.insert(limit.map_or(delay, |limit| limit.min(delay)));
        let share = self.current_share();
        let is_used = self.senders.values().any(|sender| sender.bytes * 2 >= share);
        if delay > base + QUEUE_MAX && !probe.is_late {
            self.bytes = (self.bytes / 2).max(MIN_BYTES);
        } else if delay <= base + QUEUE_TARGET && is_used {
            // Grow in small steps. A rate limiter lets a burst pass, so that a slow link looks fast at first. Probes that
            // take long are rare, and need larger steps.
            let step = if measured >= QUEUE_TARGET + PROBE_INTERVAL { self.bytes / 2 } else { self.bytes / 4 };
            self.bytes = (self.bytes + step).min(MAX_BYTES);
        }
        self.senders.retain(|_, sender| now.since(sender.last_sent) < BUSY_FOR);
        self.senders.values_mut().for_each(|sender| sender.bytes = 0);
    }

    /// Returns the number of bytes that each shard may have in flight, if the shards do not know it yet.
    pub(super) fn changed_share(&mut self) -> Option<u64> {
        let share = self.current_share();
        (std::mem::replace(&mut self.share, share) != share).then_some(share)
    }

    /// Iterates over the seeds of the shards that have sent entries recently.
    pub(super) fn busy(&self) -> impl Iterator<Item = u64> {
        self.senders.keys().copied()
    }

    /// Returns the number of bytes that each shard may have in flight.
    pub(super) fn current_share(&self) -> u64 {
        let share_min = if self.is_overloaded { OVERLOADED_SHARE_MIN_BYTES } else { SHARE_MIN_BYTES };
        (self.bytes / self.senders.len().max(1) as u64).max(share_min)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Lets `shards` shards fill their shares for `rounds` round trips. Returns the longest delay, in milliseconds.
    fn run(
        window: &mut SharedWindow,
        now: &mut Mono,
        (bytes_per_ms, base_ms): (u64, u64),
        shards: u64,
        rounds: u32,
    ) -> u64 {
        let round = |_| {
            let share = window.current_share();
            (0..shards).for_each(|seed| window.sent(*now, seed, share));
            let delay_ms = base_ms + shards * window.current_share() / bytes_per_ms;
            let id = window.next_probe(*now, Duration::ZERO).expect("a probe follows entries");
            window.probed(now.after(Duration::from_millis(delay_ms)), id, Duration::ZERO);
            *now = now.after(Duration::from_millis(delay_ms).max(PROBE_INTERVAL));
            delay_ms
        };
        (0..rounds).map(round).max().expect("at least one round")
    }

    #[test]
    fn queueing_delay_does_not_grow_with_the_number_of_shards() {
        for shards in [1, 12, 64] {
            let (mut window, mut now) = (SharedWindow::default(), Mono(0));
            run(&mut window, &mut now, (1_250, 1), 0, 1);
            let longest = run(&mut window, &mut now, (1_250, 1), shards, 1_000);
            assert!((25..=101).contains(&longest), "{longest} ms with {shards} shards");
        }
    }

    #[test]
    fn window_follows_changes_of_bandwidth_and_latency() {
        let (mut window, mut now) = (SharedWindow::default(), Mono(0));
        run(&mut window, &mut now, (100_000, 1), 12, 50);
        assert!(window.bytes > 2 << 20, "{}", window.bytes);
        run(&mut window, &mut now, (600, 1), 12, 10);
        assert!(run(&mut window, &mut now, (600, 1), 12, 100) <= 101);
        run(&mut window, &mut now, (100_000, 300), 12, 60);
        assert!(window.bytes > 2 << 20, "{}", window.bytes);
    }

    #[test]
    fn own_delay_does_not_count_as_a_queue() {
        let share_after_slow_probes = |own_delay| {
            let (mut window, mut now) = (SharedWindow::default(), Mono(0));
            run(&mut window, &mut now, (100_000, 1), 0, 1);
            for _ in 0..3 {
                (0..4).for_each(|seed| window.sent(now, seed, 1 << 20));
                let id = window.next_probe(now, own_delay).unwrap();
                now = now.after(Duration::from_millis(300));
                window.probed(now, id, own_delay);
            }
            window.current_share()
        };
        assert!(share_after_slow_probes(Duration::ZERO) < INITIAL_BYTES / 4);
        assert!(share_after_slow_probes(Duration::from_millis(280)) > INITIAL_BYTES / 2);
    }

    #[test]
    fn idle_window_sends_one_probe_and_does_not_grow() {
        let mut window = SharedWindow::default();
        let id = window.next_probe(Mono(0), Duration::ZERO).unwrap();
        window.probed(Mono(1_000), id, Duration::ZERO);
        assert_eq!(
            (window.next_probe(Mono(10_000_000), Duration::ZERO), window.changed_share()),
            (None, Some(INITIAL_BYTES))
        );
    }

    #[test]
    fn late_probe_halves_the_window_once() {
        let (mut window, mut now) = (SharedWindow::default(), Mono(0));
        run(&mut window, &mut now, (1_250, 1), 0, 1);
        window.sent(now, 1, 100);
        let id = window.next_probe(now, Duration::ZERO).unwrap();
        for ms in [150, 300] {
            assert_eq!(window.next_probe(now.after(Duration::from_millis(ms)), Duration::ZERO), None);
        }
        window.probed(now.after(Duration::from_millis(400)), id, Duration::ZERO);
        assert_eq!(window.bytes, INITIAL_BYTES / 2);
    }
}
