//! Rate limiting for log messages, so that a peer that repeats a fault cannot fill the disk with this agent's output.

use quorate_raft::{Mono, NodeId};
use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::time::Duration;

/// The minimum interval between identical log messages about the same agent.
pub(crate) const LOG_REPEAT_INTERVAL: Duration = Duration::from_secs(30);
/// The maximum number of recent messages tracked for rate limiting.
const REMEMBERED_MAX: usize = 256;
/// The maximum number of log messages per 30 seconds about unverified members, which are known only from gossip.
const UNVERIFIED_MAX: u32 = 16;

/// The time at which each message was last logged, by node id (zero for none) and text.
#[derive(Debug, Default)]
pub(crate) struct LogLimiter {
    last_logged: BTreeMap<(Option<NodeId>, String), Mono>,
    /// The number of log messages in the current interval about members that are known only from gossip, and the start
    /// of that interval.
    unverified: (u32, Mono),
}

impl LogLimiter {
    /// Returns whether this message, which may be about a `node`, has not been logged within `interval`. If so, records
    /// it as logged.
    pub(crate) fn is_due(&mut self, now: Mono, node: Option<NodeId>, what: &str, interval: Duration) -> bool {
        let key = (node, what.to_owned());
        if self.last_logged.get(&key).is_some_and(|at| now.since(*at) < interval) {
            return false;
        }
        if self.last_logged.len() >= REMEMBERED_MAX {
            self.last_logged.clear();
        }
        self.last_logged.insert(key, now);
        true
    }

    /// Counts a log message about a member that is known only from gossip. Returns how the count in the current
    /// interval compares with `UNVERIFIED_MAX`.
    pub(crate) fn count_unverified(&mut self, now: Mono) -> Ordering {
        if now.since(self.unverified.1) >= LOG_REPEAT_INTERVAL {
            self.unverified = (0, now);
        }
        self.unverified.0 = self.unverified.0.saturating_add(1);
        self.unverified.0.cmp(&UNVERIFIED_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id_for_tests::node_id;

    #[test]
    fn repeated_log_message_is_suppressed_within_interval() {
        let mut notes = LogLimiter::default();
        let mut is_due = |at, node, what| notes.is_due(Mono(at), Some(node), what, LOG_REPEAT_INTERVAL);
        assert!(is_due(0, node_id(1), "a") && is_due(0, node_id(1), "b") && is_due(0, node_id(2), "a"));
        assert!(!is_due(29_999_999, node_id(1), "a"));
        assert!(is_due(30_000_000, node_id(1), "a"));
        for n in 0..10 * REMEMBERED_MAX as u64 {
            notes.is_due(Mono(0), NodeId::new(n), "c", LOG_REPEAT_INTERVAL);
        }
        assert!(notes.last_logged.len() <= REMEMBERED_MAX);
    }
}
