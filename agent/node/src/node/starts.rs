//! A data directory's record of its own starts, by which it shows that it has not forked from the directory that its peers
//! know. `references.rs` has the rule.

use quorate_raft::NodeId;
use serde::{Deserialize, Serialize};

/// The number of starts that are stored on each side of the last registered one. That covers a day of crash loops.
const STARTS_EACH_SIDE_MAX: u64 = 32_768;

/// One start of an agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "(u64, u64)", into = "(u64, u64)")]
pub struct Start {
    /// The number of starts of the data directory, up to this one.
    pub epoch: u64,
    /// The random id of this start.
    pub boot: u64,
}

impl From<(u64, u64)> for Start {
    fn from((epoch, boot): (u64, u64)) -> Self {
        Self { epoch, boot }
    }
}

impl From<Start> for (u64, u64) {
    fn from(start: Start) -> Self {
        (start.epoch, start.boot)
    }
}

/// The registration of a start in the main log, committed or not. A directory has the rank of its newest one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rank {
    /// The seed of the log's id.
    pub(crate) log: u64,
    pub(crate) term: u64,
    pub(crate) index: u64,
    pub(crate) start: Start,
}

impl Rank {
    /// The rank of a new directory, in every log.
    pub(crate) const LOWEST: Self = Self { log: 0, term: 0, index: 0, start: Start { epoch: 0, boot: 0 } };

    pub(crate) fn applies_to(self, log: u64) -> bool {
        self == Self::LOWEST || self.log == log
    }

    pub(crate) fn is_after(self, other: Self) -> bool {
        other.applies_to(self.log) && (self.term, self.index) > (other.term, other.index)
    }

    /// Returns whether this rank puts the process `current` above a directory with the rank `other`.
    ///
    /// A repeated registration of one start counts only for that very process. Its snapshots own the start too.
    pub(crate) fn outranks(self, other: Self, current: Start) -> bool {
        self.is_after(other) && (self.start != other.start || self.start == current)
    }
}

/// The starts of this data directory, up to the current one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Starts {
    /// Version 0.1.4 leaves the file behind when it archives a node.
    node: NodeId,
    rank: Option<Rank>,
    /// Ordered by epoch. A start that could not be stored leaves a gap.
    earlier: Vec<Start>,
    current: Start,
}

impl Starts {
    /// Adds the start `current` of `node` to the `stored` ones.
    ///
    /// The epoch must already be durable. Otherwise version 0.1.4 could use it again after a crash, and the directory
    /// would later deny that start.
    #[must_use]
    pub fn begin(stored: Option<Self>, node: NodeId, current: Start) -> Self {
        // A record that is ahead of the log's count does not describe this log.
        let Some(mut starts) = stored.filter(|it| it.node == node && it.current.epoch < current.epoch) else {
            return Self { node, rank: (current.epoch == 1).then_some(Rank::LOWEST), earlier: Vec::new(), current };
        };
        starts.earlier.push(std::mem::replace(&mut starts.current, current));
        let registered = starts.rank.map_or(current, |rank| rank.start);
        starts.earlier.retain(|start| start.epoch.abs_diff(registered.epoch) <= STARTS_EACH_SIDE_MAX);
        starts
    }

    pub(crate) fn current(&self) -> Start {
        self.current
    }

    pub(crate) fn rank(&self) -> Option<Rank> {
        self.rank
    }

    /// Returns whether `start` was one of this directory's, or `None` if that is unknown.
    pub(crate) fn owns(&self, start: Start) -> Option<bool> {
        if start.epoch >= self.current.epoch {
            return Some(start == self.current);
        }
        let at = self.earlier.binary_search_by_key(&start.epoch, |own| own.epoch).ok()?;
        Some(self.earlier[at] == start)
    }

    /// Returns the record after a registration of this node, if that raises the directory's rank.
    pub(crate) fn after_registration(&self, rank: Rank) -> Option<Self> {
        let is_higher = self.rank.is_none_or(|own| !own.applies_to(rank.log) || rank.outranks(own, self.current));
        (is_higher && self.owns(rank.start) == Some(true)).then(|| Self { rank: Some(rank), ..self.clone() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id_for_tests::node_id;

    fn start(epoch: u64) -> Start {
        Start { epoch, boot: epoch * 10 }
    }

    #[test]
    fn gap_is_unknown_and_future_epoch_is_denied() {
        let starts = Starts::begin(Some(Starts::begin(None, node_id(1), start(1))), node_id(1), start(3));
        assert_eq!([1, 2, 3, 4].map(|epoch| starts.owns(start(epoch))), [Some(true), None, Some(true), Some(false)]);
        assert_eq!(starts.owns(Start { epoch: 1, boot: 11 }), Some(false));
    }

    #[test]
    fn record_of_another_node_or_of_a_later_epoch_counts_as_lost() {
        let stored = Starts::begin(Some(Starts::begin(None, node_id(1), start(1))), node_id(1), start(2));
        for (node, epoch) in [(2, 3), (1, 2)] {
            let starts = Starts::begin(Some(stored.clone()), node_id(node), Start { epoch, boot: 7 });
            assert_eq!((starts.owns(Start { epoch: 1, boot: 7 }), starts.rank), (None, None));
        }
    }

    #[test]
    fn record_is_bounded_on_both_sides_of_the_registered_start() {
        let rank = Some(Rank { log: 1, term: 1, index: 1, start: start(50_000) });
        let stored =
            Starts { node: node_id(1), rank, earlier: (1..99_999).map(start).collect(), current: start(99_999) };
        let starts = Starts::begin(Some(stored), node_id(1), start(100_000));
        assert_eq!(starts.earlier.len() as u64, 2 * STARTS_EACH_SIDE_MAX + 1);
        assert_eq!([1, 50_000, 99_999].map(|epoch| starts.owns(start(epoch))), [None, Some(true), None]);
    }
}
