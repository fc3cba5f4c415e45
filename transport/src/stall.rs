//! Detects a dead connection long before its idle timeout, by noticing that sent data gets no response. The detector
//! sends no probes of its own, so an idle connection never counts as stalled.

use quinn::ConnectionStats;
use tokio::time::Instant;

/// Detects a stalled connection by comparing its frame counters between periodic checks.
#[derive(Debug, Default)]
pub(crate) struct StallDetector {
    received: u64,
    sent: u64,
    /// Number of consecutive checks in which sent data has had no response.
    stalled_checks: u32,
    /// The time of the last check that found newly received frames.
    pub(crate) heard_at: Option<Instant>,
}

impl StallDetector {
    /// Records the current frame counters, and returns the number of consecutive checks in which sent data has had no
    /// response.
    ///
    /// No extra probes are needed: a live QUIC peer acknowledges every ack-eliciting packet within milliseconds, and
    /// the sender retransmits with backoff until it does.
    fn check(&mut self, received: u64, sent: u64) -> u32 {
        if received != self.received {
            *self = Self { received, sent, stalled_checks: 0, heard_at: Some(Instant::now()) };
        } else if self.stalled_checks > 0 || sent != self.sent {
            self.stalled_checks += 1;
        }
        self.stalled_checks
    }

    /// Runs `check` on a connection's statistics.
    pub(crate) fn check_stats(&mut self, stats: &ConnectionStats) -> u32 {
        let tx = &stats.frame_tx;
        // Count the sent frames that need a response: datagrams, stream data, and QUIC's loss probes (PING and
        // IMMEDIATE_ACK). Other frame types only accompany one of these four.
        let sent = tx.datagram + tx.stream + tx.ping + tx.immediate_ack;
        self.check(frames_received(stats), sent)
    }
}

/// Returns the number of received frames that show that the peer is alive. Only frames that were successfully decrypted
/// count, so a third party cannot make the connection appear alive.
pub(crate) fn frames_received(stats: &ConnectionStats) -> u64 {
    let rx = &stats.frame_rx;
    rx.acks + rx.datagram + rx.stream + rx.ping
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connection_stalls_only_while_sent_data_is_unanswered() {
        let mut detector = StallDetector::default();
        assert_eq!(detector.check(3, 5), 0);
        for _ in 0..100 {
            assert_eq!(detector.check(3, 5), 0, "nothing was sent");
        }
        assert_eq!(detector.check(3, 6), 1);
        assert_eq!(detector.check(3, 6), 2, "sent data is still unacknowledged");
        assert_eq!(detector.check(3, 9), 3);
        assert_eq!(detector.check(4, 9), 0, "an answer ends it");
        assert_eq!(detector.check(4, 9), 0);
    }

    #[test]
    fn connection_is_not_stalled_if_it_receives_data_between_checks() {
        let mut detector = StallDetector::default();
        for round in 1..50 {
            assert_eq!(detector.check(round, round * 7), 0);
        }
    }
}
