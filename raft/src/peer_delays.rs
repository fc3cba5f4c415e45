//! The leader's measurements of each peer's link and disk.
//!
//! The configured timeouts allow for a delay of one heartbeat interval. Only the excess counts here, so a fast cluster
//! uses exactly the configured values.

use core::time::Duration;

use crate::{LogIndex, Mono};

/// The longest round trip that is allowed for. It bounds how long an isolated leader takes to step down.
const ROUND_TRIP_MAX: Duration = Duration::from_millis(750);
/// The longest write that is allowed for: a sync of 2 s that waits for another one, and a round trip.
pub(crate) const WRITE_MAX: Duration = Duration::from_secs(5);
/// With each faster write, the peak falls by one part in this many.
const PEAK_DECAY: u32 = 8;
/// How long after the last measured write the peak counts as recent. An idle log has no writes that would lower it.
const PEAK_LIFETIME: Duration = Duration::from_secs(30);

/// The delays of one peer, measured with one append at a time.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct PeerDelays {
    sample: Option<Sample>,
    /// The time until the peer confirmed that it had received the last sample.
    round_trip: Duration,
    /// The longest recent time until the peer confirmed that a sample was durable.
    pub(crate) write_peak: Duration,
    /// When `write_peak` was last updated.
    measured_at: Option<Mono>,
}

/// An append whose acknowledgements are timed.
#[derive(Clone, Copy, Debug)]
struct Sample {
    last: LogIndex,
    sent_at: Mono,
    is_received: bool,
}

impl PeerDelays {
    /// Assumes the given round trip until one is measured.
    pub(crate) fn assuming(round_trip: Duration) -> Self {
        Self { round_trip: round_trip.min(ROUND_TRIP_MAX), ..Self::default() }
    }

    /// Starts to time the append that ends at `last`, unless another one is being timed.
    pub(crate) fn on_sent(&mut self, now: Mono, last: LogIndex) {
        self.sample.get_or_insert(Sample { last, sent_at: now, is_received: false });
    }

    /// Handles a response: the peer has received the log up to `verified`, and it is durable up to `matched`.
    pub(crate) fn on_ack(&mut self, now: Mono, matched: LogIndex, verified: LogIndex, allowed: Duration) {
        let Some(sample) = self.sample.as_mut().filter(|sample| sample.last <= verified) else { return };
        let excess = now.since(sample.sent_at).saturating_sub(allowed);
        if !core::mem::replace(&mut sample.is_received, true) {
            self.round_trip = excess.min(ROUND_TRIP_MAX);
        }
        if sample.last <= matched {
            (self.sample, self.measured_at) = (None, Some(now));
            self.write_peak = excess.min(WRITE_MAX).max(self.write_peak - self.write_peak / PEAK_DECAY);
        }
    }

    /// Returns the peak of the write time, or zero if no write was measured within [`PEAK_LIFETIME`].
    pub(crate) fn recent_write_peak(&self, now: Mono) -> Duration {
        self.measured_at.filter(|at| now.since(*at) < PEAK_LIFETIME).map_or(Duration::ZERO, |_| self.write_peak)
    }

    /// Returns how long the append that is being timed has waited to become durable.
    pub(crate) fn pending_write(&self, now: Mono) -> Duration {
        self.sample.map_or(Duration::ZERO, |sample| now.since(sample.sent_at))
    }

    /// Stops timing an append that was lost, or was delayed by an outage.
    pub(crate) fn discard_sample(&mut self) {
        self.sample = None;
    }

    /// Returns how much longer than usual the peer may be silent. Its first response takes a round trip, and so does the
    /// retransmission of a lost packet.
    pub(crate) fn round_trip(&self) -> Duration {
        self.round_trip
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_slow_write_stops_counting_as_recent_on_an_idle_log() {
        let (mut delays, sent, slow) = (PeerDelays::default(), Mono::default(), Duration::from_millis(400));
        let acked = sent.after(slow);
        delays.on_sent(sent, LogIndex(1));
        delays.on_ack(acked, LogIndex(1), LogIndex(1), Duration::ZERO);
        assert_eq!(delays.recent_write_peak(acked.after(PEAK_LIFETIME / 2)), slow);
        assert_eq!(delays.recent_write_peak(acked.after(PEAK_LIFETIME)), Duration::ZERO);
    }
}
