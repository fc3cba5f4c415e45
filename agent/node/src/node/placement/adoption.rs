//! Decides about the logs that `recover` or `restore` has made for a shard, and that an agent offers.
//!
//! An offer replaces a log only while that has no leader. Otherwise it is declined for good, so that it cannot win later
//! during an election.

use crate::checkpoint;
use crate::machine::catalog::Shard;
use crate::machine::catalog_command::CatalogCommand;
use crate::node::group::Group;
use quorate_protocol::topics::SHARD_REPLICAS_MAX_CEILING;
use quorate_raft::{Mono, NodeId, Term};
use std::collections::BTreeMap;
use std::time::Duration;

/// How long the leader watches a shard before it decides. That is longer than an election, and than it takes to notice
/// that a reported leader has failed.
const WATCH: Duration = Duration::from_secs(5);
/// How long it waits if enough replicas run to elect a leader. They may still be opening their logs.
const WATCH_WITH_MAJORITY: Duration = Duration::from_secs(30);

/// The condition of the log that an offer would replace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Condition {
    Led,
    /// There is no leader, although a majority of the replicas runs.
    Electing,
    NoMajority,
    /// No holder is a member of the cluster.
    Gone,
}

/// What this leader has seen without interruption.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Observation {
    term: Term,
    current_seed: u64,
    condition: Condition,
}

/// The offers that the leader of the main log is watching.
#[derive(Debug, Default)]
pub(super) struct Adoptions {
    /// The observation for each agent and offered seed, and when it began.
    watched: BTreeMap<(NodeId, u64), (Observation, Mono)>,
}

impl Adoptions {
    /// Returns the next decision, with a description for operators.
    pub(super) fn next_command(&mut self, group: &Group<'_>) -> Option<(CatalogCommand, String)> {
        let (catalog, now) = (group.state.catalog.content(), group.now.mono);
        let reports = group.host.shards.reports.iter().filter(|(node, _)| group.state.registry.node(**node).is_some());
        let (before, mut decision) = (std::mem::take(&mut self.watched), None);
        for (&node, offer) in reports.flat_map(|(node, report)| report.offers.iter().map(move |offer| (node, offer))) {
            let (number, log_id, seed) = (offer.shard, offer.log_id, checkpoint::seed(&offer.log_id));
            let Some(shard) = catalog.shards.get(&number).filter(|shard| shard.may_adopt(&log_id)) else { continue };
            let condition = condition(group, shard);
            let seen = Observation { term: group.raft.term(), current_seed: shard.seed(), condition };
            let since = before.get(&(node, seed)).filter(|(earlier, _)| *earlier == seen).map_or(now, |(_, at)| *at);
            self.watched.insert((node, seed), (seen, since));
            if decision.is_some() || now.since(since) < condition.watch_time() {
                continue;
            }
            let offered = || format!("the log {} of {} for shard {number}", hex::encode(log_id), group.name_of(node));
            // The setting `shard_replicas_max` does not apply, because the placement rules move the excess away.
            let ceiling = SHARD_REPLICAS_MAX_CEILING as usize;
            let has_capacity = || shard.holders.contains(&node) || catalog.held_by(node).count() < ceiling;
            if condition == Condition::Led {
                let why = format!("declining {}, which has a leader", offered());
                decision = Some((CatalogCommand::Decline { shard: number, log_id }, why));
            } else if has_capacity() {
                let why = format!("adopting {}, which has no leader", offered());
                decision = Some((CatalogCommand::Adopt { shard: number, log_id, node }, why));
            }
        }
        decision
    }
}

impl Condition {
    fn watch_time(self) -> Duration {
        match self {
            Self::Led | Self::NoMajority => WATCH,
            Self::Electing => WATCH_WITH_MAJORITY,
            Self::Gone => Duration::ZERO,
        }
    }
}

fn condition(group: &Group<'_>, shard: &Shard) -> Condition {
    let (catalog, directory) = (group.state.catalog.content(), &group.host.shards);
    let is_running = |node: &&NodeId| group.is_present(**node) && !directory.has_problem(shard, **node);
    let voters = if shard.is_moving() { &shard.previous } else { &shard.holders };
    match directory.leader_of(shard) {
        Some((leader, _)) if group.is_present(leader) => Condition::Led,
        // Gossip suspects the leader, but its connection is still open.
        Some(_) => Condition::Electing,
        None if shard.holders.iter().all(|node| catalog.is_gone(*node)) => Condition::Gone,
        None if voters.iter().filter(is_running).count() * 2 > voters.len() => Condition::Electing,
        None => Condition::NoMajority,
    }
}
