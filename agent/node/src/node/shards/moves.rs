//! How the leader of a shard moves its replicas: it records the catalog's target in the shard's log, adds the new
//! members as learners, and makes one joint change once they have caught up.
//!
//! A leader acts only on the placement in the log. Its own catalog may be older than that of the previous leader.

use crate::machine::catalog_command::Placement;
use crate::machine::registry::Command;
use crate::node::group::Group;
use crate::node::shard_message::MoveProgress;
use quorate_protocol::codec;
use quorate_raft::wal::{Entry, EntryKind};
use quorate_raft::{Configuration, Mono, NodeId, Term, mutant};
use std::collections::BTreeSet;

/// An entry that advances a move.
#[derive(Debug)]
pub(super) enum Step {
    Record(Placement),
    Change { voters: BTreeSet<NodeId>, learners: BTreeSet<NodeId>, why: String },
}

/// Returns the next step, if any. The leader must have applied its log, and no membership change may be in progress.
pub(super) fn next_step(group: &Group<'_>) -> Option<Step> {
    let shard = group.host.shards.content().shards.get(&group.shard.as_ref()?.number)?;
    let is_this_log = group.log_id == Some(shard.log_id) && !shard.is_deleted;
    if is_this_log && shard.placed > group.state.registry.placement().version {
        return Some(Step::Record(Placement { version: shard.placed, target: shard.target.clone() }));
    }
    let target = if mutant!(PlacementFromCatalog) { nodes(&shard.target) } else { target(group)? };
    let Configuration { voters, learners, .. } = group.raft.configuration();
    let newcomers = &target - voters;
    if newcomers != *learners {
        let why = match group.names_of(&newcomers).join(" and ") {
            names if names.is_empty() => "cancelling the move".into(),
            names => format!("copying the log to {names}"),
        };
        return Some(Step::Change { voters: voters.clone(), learners: newcomers, why });
    }
    let is_due = *voters != target && newcomers.iter().all(|node| is_ready(group, *node));
    (is_due && group.is_healthy_majority(&target) && group.are_connected(&target)).then(|| {
        let why = format!("changing the voters to {}", group.names_of(&target).join(", "));
        Step::Change { voters: target, learners: BTreeSet::new(), why }
    })
}

fn nodes(ids: &[NodeId]) -> BTreeSet<NodeId> {
    ids.iter().copied().collect()
}

/// Returns the target in the shard's log, or `None` if the shard has never moved.
fn target(group: &Group<'_>) -> Option<BTreeSet<NodeId>> {
    Some(nodes(&group.state.registry.placement().target)).filter(|target| !target.is_empty())
}

/// Returns whether the learner `node` could acknowledge appends as a voter.
fn is_ready(group: &Group<'_>, node: NodeId) -> bool {
    // A replica that has acknowledged nothing is within reach of a short log's end too.
    let has_entries = group.status().peers.get(&node).is_some_and(|peer| peer.matched.0 > 0);
    has_entries && group.is_caught_up(node) && !group.is_full(node)
}

/// Returns a voter that stays, if this leader's own replica moves away.
pub(super) fn successor_of_moving_leader(group: &Group<'_>) -> Option<NodeId> {
    group.successor_among(&target(group).filter(|target| !target.contains(&group.host.me))?)
}

/// Returns the members that are not connected to this leader and do not respond.
pub(super) fn silent_members(group: &Group<'_>) -> Vec<NodeId> {
    let members = group.raft.configuration().members().into_iter().filter(|node| *node != group.host.me);
    members.filter(|node| !group.host.peers.is_up(*node) && !group.is_healthy(*node)).collect()
}

/// Returns the version of the newest placement among `entries`, or zero.
pub(super) fn newest_placement(entries: &[Entry]) -> u64 {
    let version = |entry: &Entry| match codec::decode(&entry.payload(), "control entry") {
        Ok(Command::Place(placement)) => Some(placement.version),
        _ => None,
    };
    entries.iter().filter(|entry| entry.header().kind == EntryKind::Registry).filter_map(version).max().unwrap_or(0)
}

/// Measures how far a move has come, and for how long it has not advanced.
#[derive(Debug, Default)]
pub(super) struct ProgressMeter {
    /// The term, the placement's version and the last index of the slowest new member.
    reached: (Term, u64, u64),
    reached_at: Mono,
}

impl ProgressMeter {
    /// On the leader, returns the progress of the move, or `None` if the target is the committed configuration.
    pub(super) fn measure(&mut self, group: &Group<'_>) -> Option<MoveProgress> {
        let (target, status) = (target(group)?, group.status());
        let Configuration { voters, outgoing, learners } = &status.configuration;
        let is_reached = *voters == target && outgoing.is_empty() && learners.is_empty();
        // A new leader may not have applied the newest placement yet.
        if is_reached && status.configuration_committed && group.is_ready_leader() || mutant!(DroppedBeforeSettled) {
            return None;
        }
        let lagging: Vec<NodeId> = target.difference(voters).copied().filter(|node| !is_ready(group, *node)).collect();
        let matched = |node: &NodeId| status.peers.get(node).map_or(0, |peer| peer.matched.0);
        let slowest = lagging.iter().map(matched).min();
        let reached = (status.term, group.state.registry.placement().version, slowest.unwrap_or(u64::MAX));
        if std::mem::replace(&mut self.reached, reached) != reached {
            self.reached_at = group.now.mono;
        }
        let first = group.state.keep.begin().map_or(0, |trim_point| trim_point.index().0);
        let (copied, all) =
            (slowest.unwrap_or(status.committed.0).saturating_sub(first), status.committed.0.saturating_sub(first));
        Some(MoveProgress {
            lagging: lagging.into_iter().collect(),
            percent: (u128::from(copied) * 100 / u128::from(all.max(1))).min(99) as u8,
            stalled_secs: u32::try_from(group.now.mono.since(self.reached_at).as_secs()).unwrap_or(u32::MAX),
        })
    }
}
