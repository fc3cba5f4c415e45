//! Paces the dials that complete a mesh, and the leader's dials to the members of a large cluster.
//!
//! A member that is known only from gossip may be dead or fabricated, so only a few are dialled at a time, and in turn.

use quorate_raft::{Mono, NodeId};
use std::collections::BTreeMap;
use std::time::Duration;

/// Maximum number of members that are dialled at a time.
const TURNS_MAX: usize = 8;
/// How long a member is dialled before the others have their turn. It exceeds the transport's timeout for one dial.
const TURN: Duration = Duration::from_secs(4);
/// The interval between paced dials. With it, 64 agents that start together complete their mesh in 16 seconds.
const PACE: Duration = Duration::from_millis(500);

#[derive(Debug, Default)]
pub(super) struct DialQueue {
    /// When the last turn of each waiting member ends.
    turn_ends: BTreeMap<NodeId, Mono>,
    next_at: Mono,
}

impl DialQueue {
    /// Iterates over the members that were dialled and may be probed. If `is_paced`, handshakes may be slow, so that
    /// takes a whole turn.
    pub(super) fn dialled(&self, now: Mono, is_paced: bool) -> impl Iterator<Item = NodeId> {
        self.turn_ends.iter().filter(move |(_, end)| !is_paced || **end <= now).map(|(node, _)| *node)
    }

    /// Returns which of the `waiting` members, given in ascending order, to dial now. Among those that
    /// had no turn yet, the lowest `rank` is first.
    pub(super) fn select(
        &mut self,
        now: Mono,
        waiting: &[NodeId],
        is_paced: bool,
        rank: impl Fn(NodeId) -> u64,
    ) -> Vec<NodeId> {
        self.turn_ends.retain(|node, _| waiting.binary_search(node).is_ok());
        let mut turns: Vec<NodeId> =
            self.turn_ends.iter().filter(|(_, end)| now < **end).map(|(node, _)| *node).collect();
        while turns.len() < TURNS_MAX && (!is_paced || self.next_at <= now) {
            let order = |node: &NodeId| (self.turn_ends.get(node), rank(*node));
            let Some(node) = waiting.iter().copied().filter(|it| !turns.contains(it)).min_by_key(order) else { break };
            self.turn_ends.insert(node, now.after(TURN));
            self.next_at = now.after(PACE);
            turns.push(node);
        }
        turns
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id_for_tests::node_id;
    use std::collections::BTreeSet;

    #[test]
    fn dead_members_do_not_keep_others_from_their_turn() {
        let (mut queue, waiting, mut dialled) =
            (DialQueue::default(), Vec::from_iter((1..=40).map(node_id)), BTreeSet::new());
        for step in 0..40 {
            let turns = queue.select(Mono(0).after(PACE * step), &waiting, true, NodeId::get);
            assert!(turns.len() <= TURNS_MAX);
            dialled.extend(turns);
            assert_eq!(dialled.len(), step as usize + 1);
        }
        assert_eq!(queue.dialled(Mono(0).after(PACE * 39), true).count(), 40 - TURNS_MAX);
    }

    #[test]
    fn members_of_a_small_cluster_are_dialled_and_probed_at_once() {
        let mut queue = DialQueue::default();
        assert_eq!(queue.select(Mono(0), &[1, 2, 3].map(node_id), false, NodeId::get), [1, 2, 3].map(node_id));
        assert_eq!(queue.dialled(Mono(0), false).count(), 3);
    }
}
