//! Checks the moves of a shard's replicas against the placement in its own log, and counts the moves in the catalog.

use super::InvariantChecker;
use crate::machine::catalog::Content;
use crate::machine::catalog_command::Placement;
use crate::sim::counters::Counters;
use crate::sim::invariant::Invariant;
use crate::sim::logs::{Durable, Promises};
use crate::sim::machine::Machine;
use quorate_raft::wal::Batch;
use quorate_raft::{Configuration, HardState, NodeId, Term};

impl InvariantChecker {
    /// Returns the counts of the moves that this checker has seen.
    pub(in crate::sim) fn move_counts(&self) -> &Counters {
        &self.moves.counts
    }

    /// Returns the node that has led in the highest term.
    pub(in crate::sim) fn last_leader(&self) -> Option<NodeId> {
        self.leaders.values().next_back().copied()
    }

    /// Records a placement that a shard has committed.
    pub(super) fn on_placement(&mut self, placement: Placement) {
        if placement.version > self.moves.placement.version {
            self.moves.placement = placement;
        }
    }

    /// Records that a shard commits an entry of `term`.
    pub(super) fn count_leader_change(&mut self, term: Term) {
        let target = &self.moves.placement.target;
        let is_reached = |c: &Configuration| {
            c.members().len() == target.len() && c.voters.iter().filter(|v| target.contains(v)).count() == target.len()
        };
        if term != self.term() && !target.is_empty() && !self.configuration().is_some_and(is_reached) {
            self.moves.counts.count("leader changes during a move");
        }
    }

    /// Checks that a shard's new configuration only approaches the newest placement in its log.
    pub(super) fn check_move(&mut self, (term, index): (Term, u64), before: &Configuration, next: &Configuration) {
        let departed = before.members().into_iter().filter(|node| !next.is_member(*node));
        self.moves.removals.extend(departed.map(|node| (node, (term, index))));
        let is_wanted = |node: &NodeId| self.moves.placement.target.contains(node);
        let is_placed = self.moves.placement.version > 0;
        let added = next.members().into_iter().find(|node| !before.is_member(*node) && !is_wanted(node));
        let removed =
            before.members().into_iter().find(|node| !next.is_member(*node) && (is_wanted(node) || !is_placed));
        self.check(added.is_none() && removed.is_none(), Invariant::MovesFollowLog, || {
            format!("entry {index} adds {added:?} and removes {removed:?}, against the placement in the log")
        });
    }

    /// Checks that a node which deletes its replica of this shard is no member of it.
    pub(in crate::sim) fn on_replica_release(&mut self, by: &Machine) {
        let is_removed = self.configuration().is_some_and(|c| !c.is_member(by.node));
        self.check(is_removed, Invariant::DeletedByOrder, || {
            format!("{} deletes its replica, although no committed entry has removed it", by.name)
        });
    }

    /// Returns what a replica of this shard has promised to the others, with its disk in the state `durable`.
    pub(in crate::sim) fn promises_of(&self, durable: &Durable) -> Promises {
        let is_committed = |(index, (_, chain)): &(u64, &(Term, u64))| self.chain(*index) == Some(*chain);
        let last = (1..).zip(&durable.log).take_while(is_committed).last();
        Promises {
            hard_state: durable.hard_state,
            last: last.map_or((Term::ZERO, 0), |(index, (term, _))| (*term, index)),
        }
    }

    /// Returns what replaces the promises of a lost replica once its removal is committed. A candidate that still counts
    /// on the lost votes lacks the entry of the removal, so the new replica must not vote for a log without that entry.
    pub(in crate::sim) fn promises_of_removal(&self, node: NodeId) -> Option<Promises> {
        let last = *self.moves.removals.get(&node)?;
        Some(Promises { hard_state: HardState { term: last.0, vote: Some(node) }, last })
    }

    /// Checks that the first write of a further folder keeps the promises of the earlier ones.
    pub(in crate::sim) fn on_further_folder(&mut self, by: &Machine, promises: Promises, batch: &Batch) {
        let (had, has) = (promises.hard_state, batch.hard_state.unwrap_or_default());
        let keeps_vote = has.term > had.term || has.term == had.term && (had.vote.is_none() || has.vote == had.vote);
        let written = batch.append.last().map(|entry| (entry.header().term, entry.header().index.0));
        let floor = batch.suspect.flatten().map(|floor| (floor.term, floor.index.0));
        let keeps_position = written.max(floor).unwrap_or((Term::ZERO, 0)) >= promises.last;
        self.check(keeps_vote && keeps_position, Invariant::OneFolder, || {
            format!(
                "{} creates its replica again with {has:?} and the floor {floor:?}, and forgets {promises:?}",
                by.name
            )
        });
    }

    /// Counts the moves that begin or end between two versions of the catalog.
    pub(super) fn count_moves(&mut self, before: &Content) {
        for (number, shard) in self.topics.catalog.content().live_shards() {
            let Some(old) = before.shards.get(&number).filter(|old| old.is_moving()) else { continue };
            let (counts, is_finished) = (&mut self.moves.counts, !shard.is_moving());
            counts.add("moves redirected", u64::from(shard.placed != old.placed));
            if is_finished && !shard.target.iter().all(|node| old.previous.contains(node)) {
                counts.count("moves finished");
                counts.add("lost replicas replaced", u64::from(!old.previous.is_disjoint(&shard.lost)));
            }
            counts.add("shards grown", u64::from(is_finished && shard.target.len() > old.previous.len()));
            counts.add("shards shrunk", u64::from(is_finished && shard.target.len() < old.previous.len()));
        }
    }
}
