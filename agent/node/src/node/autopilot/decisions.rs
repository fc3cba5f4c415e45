//! The history of the autopilot's decisions on this agent, with their inputs and outcomes, so that operators can see
//! why a change was made.
//!
//! The most recent decisions are retained even after the agent loses leadership.

use quorate_protocol::api::AutopilotDecision;
use quorate_raft::{NodeId, Now};
use std::collections::{BTreeSet, VecDeque};

/// Maximum number of retained decisions. This covers several hours of an unstable cluster.
pub(super) const DECISIONS_MAX: usize = 256;
/// Maximum size of the recorded inputs of one decision, in bytes.
const INPUTS_BYTES_MAX: usize = 2048;

/// A ring buffer of the most recent decisions, oldest first.
#[derive(Debug, Default)]
pub(crate) struct Decisions {
    ring: VecDeque<(AutopilotDecision, BTreeSet<NodeId>)>,
    count: u64,
}

impl Decisions {
    /// Records a decision about the nodes in `about`, and returns its sequence number.
    pub(super) fn record(
        &mut self,
        now: Now,
        (rule, what): (&str, String),
        mut inputs: String,
        about: BTreeSet<NodeId>,
    ) -> u64 {
        self.count += 1;
        if inputs.len() > INPUTS_BYTES_MAX {
            inputs.truncate(inputs.floor_char_boundary(INPUTS_BYTES_MAX));
            inputs.push_str(" ...");
        }
        if self.ring.len() == DECISIONS_MAX {
            self.ring.pop_front();
        }
        let outcome = "in progress".to_owned();
        let (number, time_us, rule) = (self.count, now.wall.0, rule.to_owned());
        self.ring.push_back((AutopilotDecision { number, time_us, rule, what, inputs, outcome }, about));
        number
    }

    /// Sets the outcome of decision `number`, unless it has been evicted.
    pub(super) fn set_outcome(&mut self, number: u64, outcome: String) {
        if let Some((decision, _)) = self.ring.iter_mut().rev().find(|(d, _)| d.number == number) {
            decision.outcome = outcome;
        }
    }

    /// Returns up to `limit` of the most recent decisions, newest first.
    pub(super) fn newest(&self, limit: usize) -> Vec<AutopilotDecision> {
        self.ring.iter().rev().take(limit).map(|(decision, _)| decision.clone()).collect()
    }

    /// Returns up to `limit` of the most recent decisions about `node`, newest first.
    pub(super) fn about(&self, node: NodeId, limit: usize) -> Vec<AutopilotDecision> {
        let about = self.ring.iter().rev().filter(|(_, about)| about.contains(&node));
        about.take(limit).map(|(decision, _)| decision.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_raft::{Mono, Wall};

    #[test]
    fn decision_history_evicts_oldest_and_records_outcomes() {
        let mut decisions = Decisions::default();
        let now = Now { mono: Mono(0), wall: Wall(7) };
        let node = NodeId::new(9).unwrap();
        for at in 0..DECISIONS_MAX + 10 {
            let about = if at % 2 == 0 { [node].into() } else { BTreeSet::new() };
            decisions.record(now, ("growth", format!("step {at}")), "é".repeat(INPUTS_BYTES_MAX), about);
        }
        assert_eq!(decisions.newest(usize::MAX).len(), DECISIONS_MAX);
        assert_eq!(decisions.about(node, usize::MAX).len(), DECISIONS_MAX / 2);
        let newest = decisions.newest(1).remove(0);
        assert!(newest.inputs.len() <= INPUTS_BYTES_MAX + 4 && newest.outcome == "in progress");
        decisions.set_outcome(newest.number, "done".into());
        decisions.set_outcome(1, "forgotten".into());
        assert_eq!(decisions.newest(1)[0].outcome, "done");
    }
}
