//! The send window for one peer, sized by measured delay.
//!
//! Heartbeats and their replies wait behind the entries that were sent before them. With a fixed window, that wait can
//! exceed an election timeout on a slow link. The leader therefore times one append per round trip. The base delay is
//! the round-trip time without queueing. The window is about as many bytes as the network path delivers in the base
//! delay plus [`QUEUE_TARGET`].
//!
//! A window grows only while it is used. It at most doubles per round trip, because a token-bucket rate limiter on the
//! path can make a slow link look fast for one burst.
//!
//! On a long link, the window grows with each acknowledgement instead, as in TCP's slow start. Doubling it at once would
//! release a burst that the transport spreads over the round trip, and that delay would look like a queue.
//!
//! A link that stalls delays one measurement by the length of the stall. It therefore takes two measurements to raise
//! the base delay, or to extend the time after which an append counts as lost.
//!
//! The timing of an append ends when the peer reports it as received, even if it is not durable yet. A peer with a slow
//! disk reports the receipt in its reply to the next heartbeat, so a slow disk does not look like a saturated link.

use alloc::collections::VecDeque;
use core::time::Duration;

use crate::{LogIndex, Mono};

/// The queueing delay that the window aims for.
const QUEUE_TARGET: Duration = Duration::from_millis(50);
/// The send window shrinks once the queueing delay exceeds this value. The value is well below the shortest default
/// election timeout of 250 ms.
const QUEUE_MAX: Duration = Duration::from_millis(100);
/// The window size before any measurement, in bytes. A 1 Mbit/s link transmits this much in 130 ms.
const INITIAL_BYTES: u64 = 16 << 10;
/// The smallest window, in bytes: a few packets.
const MIN_BYTES: u64 = 4 << 10;
/// The largest window, in bytes. It exceeds the maximum entry size, so that on a fast link no entry is larger than the
/// window.
const MAX_BYTES: u64 = 64 << 20;
/// An append that is larger than the window may take this many times its expected transfer time before it counts as
/// lost.
const TRANSFER_MARGIN: u32 = 4;
/// Upper bound for the time that an append larger than the window may take before it counts as lost.
const TRANSFER_TIMEOUT_MAX: Duration = Duration::from_mins(1);

/// Limits on how much a leader sends to a peer or a quorum, based on the measured speed of the links.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub struct SendLimits {
    /// Number of bytes that may be in flight without delaying heartbeats too much. [`Options::window_bytes`] applies in
    /// addition.
    ///
    /// An entry that is larger than this is sent alone. The caller should not send it on the connection that carries
    /// the heartbeats.
    ///
    /// [`Options::window_bytes`]: crate::Options::window_bytes
    pub window_bytes: u64,
    /// Maximum size of one append in bytes, unless a single entry is larger. A caller that batches records should not
    /// build entries larger than this.
    pub append_bytes: u64,
}

impl SendLimits {
    pub(crate) const NONE: Self = Self { window_bytes: u64::MAX, append_bytes: u64::MAX };
}

/// The adaptive window for one peer.
#[derive(Clone, Debug)]
pub(crate) struct Window {
    limits: SendLimits,
    /// This log's part of a window that it shares with other logs, in bytes.
    share: u64,
    /// The base delay: the round-trip time of the path, excluding queueing caused by this leader's appends.
    base_delay: Option<Duration>,
    /// Whether the base delay results from more than one measurement.
    is_base_delay_confirmed: bool,
    /// The latest delay that was measured with little data in flight.
    last_light_delay: Option<Duration>,
    sample: Option<Sample>,
    /// The end of the timed append that was last given up as lost.
    abandoned: Option<LogIndex>,
    /// The round-trip time of a long link as the caller has measured it, or zero. The base delay is never less.
    transit: Duration,
    /// On a long link, all appends in flight with their sizes.
    tracked: VecDeque<(Sample, u64)>,
}

/// The append that is being timed.
#[derive(Clone, Copy, Debug)]
struct Sample {
    last: LogIndex,
    sent: Mono,
    /// Unacknowledged bytes up to and including this append.
    in_flight: u64,
}

impl Window {
    pub(crate) fn new() -> Self {
        let limits = SendLimits { window_bytes: INITIAL_BYTES, append_bytes: INITIAL_BYTES / 2 };
        Self {
            limits,
            share: u64::MAX,
            base_delay: None,
            is_base_delay_confirmed: false,
            last_light_delay: None,
            sample: None,
            abandoned: None,
            transit: Duration::ZERO,
            tracked: VecDeque::new(),
        }
    }

    pub(crate) fn limits(&self) -> SendLimits {
        let SendLimits { window_bytes, append_bytes } = self.limits;
        SendLimits { window_bytes: window_bytes.min(self.share), append_bytes: append_bytes.min(self.share / 2) }
    }

    /// Limits the window to `bytes`. Returns whether that raises the limit.
    pub(crate) fn set_share(&mut self, bytes: u64) -> bool {
        let before = self.limits();
        self.share = bytes.max(2);
        self.limits() > before
    }

    pub(crate) fn set_transit(&mut self, transit: Duration) {
        self.transit = transit;
    }

    pub(crate) fn is_on_long_link(&self) -> bool {
        !self.transit.is_zero()
    }

    /// On a long link, starts to time an append of `bytes` that ends at `last`.
    pub(crate) fn track(&mut self, now: Mono, last: LogIndex, bytes: u64, in_flight: u64) {
        // The leader has gone back, so the later appends were lost.
        if self.tracked.back().is_some_and(|(sample, _)| sample.last >= last) {
            self.tracked.clear();
        }
        if self.abandoned != Some(last) {
            self.tracked.push_back((Sample { last, sent: now, in_flight }, bytes));
        }
    }

    /// Adjusts the window to each tracked append that the peer has received. One that met no queue adds its size.
    fn adjust_to_tracked(&mut self, now: Mono, verified: LogIndex, own_delay: Duration) {
        let base = self.base_delay.unwrap_or_default().max(self.transit);
        while let Some(&(sample, bytes)) = self.tracked.front().filter(|(sample, _)| sample.last <= verified) {
            self.tracked.pop_front();
            let (delay, window) = (now.since(sample.sent).saturating_sub(own_delay), self.limits.window_bytes);
            if sample.in_flight.saturating_mul(2) <= window {
                continue;
            }
            if delay <= base + QUEUE_TARGET / 2 {
                self.resize(window + bytes);
            } else if delay > base + QUEUE_MAX {
                self.resize(scale(sample.in_flight, base + QUEUE_TARGET, delay).clamp(window / 2, window));
            }
        }
    }

    /// Starts to time the append that ends at `last`, unless another one is being timed.
    ///
    /// A retransmission is not timed (Karn's algorithm). The first copy may be about to arrive, and the link would then
    /// seem fast enough to carry such appends together with the heartbeats.
    pub(crate) fn sent(&mut self, now: Mono, last: LogIndex, in_flight: impl FnOnce() -> u64) {
        if self.abandoned == Some(last) {
            return;
        }
        self.sample.get_or_insert_with(|| Sample { last, sent: now, in_flight: in_flight() });
    }

    /// Restarts the delay measurement for an append once its entries have been read from disk, so that the read time is
    /// not counted. The append was planned to end at index `planned`. It now ends at `last`, which may be earlier.
    pub(crate) fn read_from_disk(&mut self, now: Mono, planned: LogIndex, last: LogIndex, bytes: u64) {
        match &mut self.sample {
            Some(sample) if sample.last == planned => {
                *sample = Sample { last, sent: now, in_flight: sample.in_flight.max(bytes) };
            }
            // An earlier append was shortened, so the append that is being timed was dropped and will be sent again.
            // Discard the measurement.
            Some(sample) if last < planned && sample.last > planned => self.sample = None,
            _ => {}
        }
    }

    /// Adjusts the window if the peer has received the append that is being timed. This node's wait for the CPU
    /// accounts for `own_delay` of that time.
    pub(crate) fn received(&mut self, now: Mono, verified: LogIndex, own_delay: Duration) {
        self.adjust_to_tracked(now, verified, own_delay);
        self.adjust_to_sample(now, verified, own_delay);
        // The delay of an overloaded node is only an estimate, and smaller appends would add to its work.
        if !own_delay.is_zero() && self.limits.window_bytes < INITIAL_BYTES {
            self.resize(INITIAL_BYTES);
        }
    }

    fn adjust_to_sample(&mut self, now: Mono, verified: LogIndex, own_delay: Duration) {
        let Some(Sample { sent, in_flight, .. }) = self.sample.take_if(|sample| sample.last <= verified) else {
            return;
        };
        let (delay, window) = (now.since(sent).saturating_sub(own_delay), self.limits.window_bytes);
        let base = self.update_base_delay(delay, in_flight);
        if delay <= base + QUEUE_MAX && in_flight.saturating_mul(2) <= window {
            return;
        }
        let target = scale(in_flight, base + QUEUE_TARGET, delay);
        if delay > base + QUEUE_MAX {
            self.resize(target.clamp(window / 2, window));
        } else if delay <= base + QUEUE_TARGET / 2 {
            // No queue has built up, so double the window. On a long link, the tracked appends have already done that.
            if !self.is_on_long_link() {
                self.resize(in_flight.saturating_mul(2));
            }
        } else {
            self.resize(target.min(in_flight.saturating_mul(2)).max(window));
        }
    }

    /// Updates the base delay with a `delay` that was measured with `in_flight` bytes in flight, and returns it.
    fn update_base_delay(&mut self, delay: Duration, in_flight: u64) -> Duration {
        // Only measurements with little data in flight can show that the base delay has increased. Other measurements
        // include queueing caused by the leader's own appends.
        let previous = if in_flight <= INITIAL_BYTES { self.last_light_delay.replace(delay) } else { None };
        let is_window_small = self.limits.window_bytes <= 2 * MIN_BYTES;
        let limit = previous.filter(|_| is_window_small).or(self.base_delay);
        self.is_base_delay_confirmed = limit.is_some();
        *self.base_delay.insert(limit.map_or(delay, |limit| limit.min(delay)).max(self.transit))
    }

    pub(crate) fn discard_sample(&mut self) {
        self.sample = None;
        self.tracked.clear();
    }

    /// Handles the loss of the appends in flight. Halves the window if the timed append is overdue, because the path
    /// may be slower than estimated.
    pub(crate) fn abandon(&mut self, now: Mono) {
        self.tracked.clear();
        let Some(sample) = self.sample.take() else { return };
        self.abandoned = Some(sample.last);
        if now.since(sample.sent) > self.round_trip() + QUEUE_MAX {
            self.resize(self.limits.window_bytes / 2);
        }
    }

    /// Returns how long `in_flight` bytes may take to arrive before they count as lost.
    pub(crate) fn transfer_timeout(&self, in_flight: u64) -> Duration {
        let windows = u32::try_from(in_flight / self.limits().window_bytes).unwrap_or(u32::MAX);
        // No measurement completes while the leader waits for a lost append, so an overestimate is not corrected.
        let round_trip = if self.is_base_delay_confirmed { self.round_trip() } else { QUEUE_TARGET };
        (round_trip * TRANSFER_MARGIN).saturating_mul(windows).min(TRANSFER_TIMEOUT_MAX)
    }

    /// Returns the time in which the path delivers one window.
    fn round_trip(&self) -> Duration {
        self.base_delay.unwrap_or_default() + QUEUE_TARGET
    }

    fn resize(&mut self, bytes: u64) {
        let window_bytes = bytes.clamp(MIN_BYTES, MAX_BYTES);
        // Heartbeats wait behind an append that is being transmitted. So keep each append short, even if a long
        // round-trip time makes the window large.
        let append_bytes = scale(window_bytes, QUEUE_TARGET, self.round_trip()).min(window_bytes / 2);
        self.limits = SendLimits { window_bytes, append_bytes };
    }
}

/// Returns `bytes * numerator / denominator`.
fn scale(bytes: u64, numerator: Duration, denominator: Duration) -> u64 {
    u64::try_from(u128::from(bytes) * numerator.as_micros() / denominator.as_micros().max(1)).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends `load` bytes, or a full window if that is less, for `rounds` round trips. Returns the longest delay.
    fn run(window: &mut Window, (bytes_per_ms, base_ms): (u64, u64), load: u64, rounds: u32) -> u64 {
        let round = |_| {
            let in_flight = window.limits.window_bytes.min(load);
            let delay_ms = base_ms.max(in_flight / bytes_per_ms);
            window.sent(Mono(0), LogIndex(1), || in_flight);
            window.received(Mono(delay_ms * 1_000), LogIndex(1), Duration::ZERO);
            delay_ms
        };
        (0..rounds).map(round).max().expect("at least one round")
    }

    #[test]
    fn send_window_saturates_link_with_bounded_queueing_delay() {
        for (bytes_per_ms, base_ms) in [(600, 1), (600, 200), (12_000, 40), (100_000, 1)] {
            let mut window = Window::new();
            assert!(run(&mut window, (bytes_per_ms, base_ms), u64::MAX, 10) <= 2 * base_ms + 100);
            let longest = run(&mut window, (bytes_per_ms, base_ms), u64::MAX, 1_000);
            assert!(longest <= base_ms + 100, "{longest} ms at {bytes_per_ms} bytes/ms");
            assert!(window.limits.window_bytes >= bytes_per_ms * base_ms);
            assert!(window.limits.append_bytes <= bytes_per_ms * 75);
        }
    }

    #[test]
    fn late_first_copy_of_retransmitted_append_does_not_open_window() {
        let mut window = Window::new();
        run(&mut window, (80, 1), 80, 2);
        window.sent(Mono(0), LogIndex(2), || 60_000);
        window.abandon(Mono(700_000));
        window.sent(Mono(740_000), LogIndex(2), || 60_000);
        window.received(Mono(750_000), LogIndex(2), Duration::ZERO);
        assert!(window.limits.window_bytes < INITIAL_BYTES, "{window:?}");
    }

    #[test]
    fn own_delay_does_not_shrink_the_window() {
        let mut window = Window::new();
        run(&mut window, (100_000, 1), u64::MAX, 4);
        let before = window.limits;
        for _ in 0..20 {
            window.sent(Mono(0), LogIndex(1), || 3_000);
            window.received(Mono(400_000), LogIndex(1), Duration::from_millis(350));
        }
        assert_eq!(window.limits, before);
        for _ in 0..20 {
            window.sent(Mono(0), LogIndex(1), || 3_000);
            window.received(Mono(2_000_000), LogIndex(1), Duration::from_millis(350));
        }
        assert_eq!(window.limits.window_bytes, INITIAL_BYTES, "the estimate was too low");
    }

    /// A response to an earlier message can end a measurement too early, and every later one would look like a queue.
    #[test]
    fn one_short_measurement_does_not_close_the_window_of_a_long_link() {
        let mut window = Window::new();
        window.set_transit(Duration::from_millis(120));
        run(&mut window, (100_000, 1), 100, 1);
        for round in 1..=8 {
            let (sent, bytes) = (Mono(round * 1_000_000), window.limits.window_bytes.max(65_536));
            window.track(sent, LogIndex(round), bytes, bytes);
            window.sent(sent, LogIndex(round), || bytes);
            window.received(sent.after(Duration::from_millis(125)), LogIndex(round), Duration::ZERO);
        }
        assert!(window.limits.window_bytes >= 8 << 20, "{window:?}");
    }

    /// Packet loss lowers the transport's rate. One timed append at a time would need a round of the queue for each step.
    #[test]
    fn late_appends_on_a_long_link_shrink_the_window_within_one_round() {
        let mut window = Window::new();
        window.set_transit(Duration::from_millis(80));
        window.resize(512 << 10);
        (1..=8).for_each(|append| window.track(Mono(0), LogIndex(append), 64 << 10, append * (64 << 10)));
        (1..=8).for_each(|append| window.received(Mono(append * 400_000), LogIndex(append), Duration::ZERO));
        assert!(window.limits.window_bytes < 64 << 10, "{window:?}");
    }

    #[test]
    fn unused_send_window_does_not_grow() {
        let mut window = Window::new();
        run(&mut window, (100_000, 1), 300, 1_000);
        assert_eq!(window.limits.window_bytes, INITIAL_BYTES);
    }

    #[test]
    fn send_window_shrinks_when_bandwidth_drops() {
        let mut window = Window::new();
        run(&mut window, (20_000, 1), u64::MAX, 20);
        run(&mut window, (600, 1), u64::MAX, 6);
        assert!(run(&mut window, (600, 1), u64::MAX, 100) <= 101);
    }

    #[test]
    fn send_window_recovers_after_latency_increases() {
        let mut window = Window::new();
        run(&mut window, (10_000, 1), u64::MAX, 20);
        run(&mut window, (10_000, 200), u64::MAX, 30);
        assert!(window.limits.window_bytes >= 10_000 * 200);
    }

    #[test]
    fn one_stalled_measurement_does_not_raise_base_delay() {
        let mut window = Window::new();
        window.resize(MIN_BYTES);
        run(&mut window, (10_000, 1), 300, 2);
        let before = (window.base_delay, window.transfer_timeout(32 << 10));
        run(&mut window, (10_000, 2_000), 300, 1);
        assert_eq!((window.base_delay, window.transfer_timeout(32 << 10)), before);
        run(&mut window, (10_000, 300), 300, 1);
        assert_eq!(window.base_delay, Some(Duration::from_millis(300)), "the lower of two high measurements");
    }

    #[test]
    fn first_measurement_alone_does_not_extend_transfer_timeout() {
        let mut window = Window::new();
        let before = window.transfer_timeout(32 << 10);
        run(&mut window, (10_000, 2_000), 300, 1);
        assert_eq!(window.transfer_timeout(32 << 10), before);
        run(&mut window, (10_000, 2_000), 300, 1);
        assert!(window.transfer_timeout(32 << 10) > Duration::from_secs(4));
    }
}
