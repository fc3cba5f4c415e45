//! Decides from the counts of sent and lost packets whether a link is too lossy to use.
//!
//! Congestion control keeps the loss on a saturated link far below the threshold. A short outage loses all packets, but
//! QUIC finds them lost within one second, so the worst second does not count.

use std::collections::VecDeque;

/// The share of lost packets from which a link is lossy, and that below which it has recovered, in percent.
const LOSSY_PERCENT: u64 = 22;
const RECOVERED_PERCENT: u64 = 10;
/// The window has at least this many packets and seconds. At 5 % loss, one window in ten million then seems lossy.
const PACKETS_MIN: u64 = 64;
const SECONDS_MIN: usize = 4;
const SECONDS_MAX: usize = 64;

/// The recent loss on the link to one peer.
#[derive(Debug, Default)]
pub(crate) struct PacketLoss {
    /// The sent and the lost packets of each second that had any, oldest first.
    seconds: VecDeque<(u64, u64)>,
    /// The loss in percent, while the link is lossy.
    percent: Option<u64>,
}

impl PacketLoss {
    /// Returns the loss in percent, if the link is lossy.
    pub(crate) fn percent(&self) -> Option<u64> {
        self.percent
    }

    /// Adds the counts of one second. Returns whether the link has become lossy or has recovered.
    pub(crate) fn count(&mut self, second: (u64, u64)) -> bool {
        self.seconds.push_back(second);
        let sent_after_first =
            |seconds: &VecDeque<(u64, u64)>| seconds.iter().skip(1).map(|(sent, _)| sent).sum::<u64>();
        while self.seconds.len() > SECONDS_MAX
            || self.seconds.len() > SECONDS_MIN && sent_after_first(&self.seconds) >= PACKETS_MIN
        {
            self.seconds.pop_front();
        }
        let (sent, lost) = self.seconds.iter().fold((0, 0), |sum, (sent, lost)| (sum.0 + sent, sum.1 + lost));
        if sent < PACKETS_MIN || self.seconds.len() < SECONDS_MIN {
            return false;
        }
        let worst = self.seconds.iter().max_by_key(|(_, lost)| lost).copied().unwrap_or_default();
        let typical = 100 * (lost - worst.1) / (sent - worst.0).max(1);
        let overall = (100 * lost / sent).min(100);
        let is_lossy = match self.percent {
            Some(_) => overall >= RECOVERED_PERCENT,
            None => typical.min(overall) >= LOSSY_PERCENT,
        };
        std::mem::replace(&mut self.percent, is_lossy.then_some(overall)).is_some() != is_lossy
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the numbers of the seconds after which the verdict has changed.
    fn changes(lost_of_twenty: &[u64]) -> Vec<usize> {
        let mut loss = PacketLoss::default();
        (0..lost_of_twenty.len()).filter(|second| loss.count((20, lost_of_twenty[*second]))).collect()
    }

    #[test]
    fn lasting_loss_is_noticed_within_seconds_and_so_is_its_end() {
        assert_eq!(changes(&[0, 0, 0, 0, 8, 8, 8, 8, 8, 0, 0, 0, 0, 0]), [6, 12]);
    }

    #[test]
    fn neither_light_loss_nor_one_outage_makes_a_link_lossy() {
        assert_eq!(changes(&[1, 3, 0, 2, 4, 1, 0, 0, 60, 0, 1, 2, 0]), [0_usize; 0]);
    }
}
