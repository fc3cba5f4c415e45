//! The state of one suspicion: the result of this node's own probes, and the peers that have confirmed it.
//!
//! Only confirmations received directly from the confirming peer count. `failure_detector` declares the failure.

use crate::entry::SwimState;
use crate::types::Mono;
use std::collections::BTreeSet;
use std::time::Duration;

/// Number of confirmations from other members at which the suspicion timeout reaches its minimum (memberlist's k).
pub(crate) const CONFIRMATIONS: usize = 2;
/// Ratio of the maximum to the minimum suspicion timeout. This is memberlist's default.
pub(crate) const MAX_TIMEOUT_MULTIPLIER: u32 = 6;
/// Maximum number of peers to which this node reports a suspicion. The recipients are the peers that this node asked
/// for confirmation, and the peers that sent this node a report of the same suspicion.
pub(crate) const NOTIFIED_MAX: usize = 32;

/// Returns the suspicion timeout, which starts long and shrinks with each independent confirmation.
///
/// `eligible` is the number of members that could confirm. If there are too few, the minimum applies, as in memberlist.
pub(crate) fn suspicion_timeout(min_timeout: Duration, confirmations: usize, eligible: usize) -> Duration {
    if eligible < CONFIRMATIONS || confirmations >= CONFIRMATIONS {
        return min_timeout;
    }
    let fraction = (confirmations as f64 + 1.0).ln() / (CONFIRMATIONS as f64 + 1.0).ln();
    let max_timeout = min_timeout * MAX_TIMEOUT_MULTIPLIER;
    (max_timeout - (max_timeout - min_timeout).mul_f64(fraction)).max(min_timeout)
}

/// A suspicion that this node is verifying with its own probes.
#[derive(Debug)]
pub(crate) struct Suspicion {
    /// The suspected identity and incarnation. A later incarnation refutes the suspicion.
    pub(crate) suspected: SwimState,
    pub(crate) since: Mono,
    /// The deadline of the pending stream probe, after which the probe counts as failed.
    pub(crate) probe_deadline: Option<Mono>,
    /// Whether one of this node's own probes of the member has failed. Until then, this suspicion cannot lead to
    /// declaring the member failed.
    pub(crate) own_probe_failed: bool,
    /// Whether the final probe before the timeout was sent.
    pub(crate) final_probe_sent: bool,
    /// Whether peers were asked to confirm the suspicion.
    pub(crate) confirmations_requested: bool,
    /// In a large cluster, when to ask more of the suspect's neighbours for confirmation.
    pub(crate) request_at: Option<Mono>,
    /// The peers that reported directly that their own probe of the member failed.
    pub(crate) confirmed_by: BTreeSet<u64>,
    /// The peers that should receive this node's suspicion report. `notified` holds the peers that were already sent
    /// the report.
    pub(crate) to_notify: BTreeSet<u64>,
    pub(crate) notified: BTreeSet<u64>,
}

impl Suspicion {
    pub(crate) fn new(suspected: SwimState, since: Mono) -> Self {
        Self {
            suspected,
            since,
            probe_deadline: None,
            own_probe_failed: false,
            final_probe_sent: false,
            confirmations_requested: false,
            request_at: None,
            confirmed_by: BTreeSet::new(),
            to_notify: BTreeSet::new(),
            notified: BTreeSet::new(),
        }
    }

    /// Returns the time at which this node declares the suspect failed, unless the suspect refutes the suspicion first.
    pub(crate) fn ends_at(&self, min_timeout: Duration, eligible: usize) -> Mono {
        self.since.after(suspicion_timeout(min_timeout, self.confirmed_by.len(), eligible))
    }

    /// Postpones the deadlines by the duration of a local stall, during which no ack could be handled.
    pub(crate) fn postpone(&mut self, by: Duration) {
        self.since = self.since.after(by);
        self.request_at = self.request_at.map(|at| at.after(by));
        self.probe_deadline = self.probe_deadline.map(|until| until.after(by));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn confirmations_shorten_suspicion_timeout_as_in_memberlist() {
        let time = |n, eligible| suspicion_timeout(Duration::from_secs(2), n, eligible).as_millis();
        assert_eq!([time(0, 8), time(1, 8), time(2, 8), time(3, 8)], [12_000, 5_690, 2_000, 2_000]);
        assert_eq!([time(0, 2), time(1, 2), time(2, 2)], [12_000, 5_690, 2_000]);
        assert_eq!([time(0, 1), time(0, 0)], [2_000, 2_000], "no other member could confirm the suspicion");
    }
}
