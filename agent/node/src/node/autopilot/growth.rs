//! Rules that grow the Raft group: they add agents as learners and promote learners to voters.
//!
//! Unless an operator intervenes, the number of voters stays odd: growing from 1 to 3 or from 3 to 5 is a single
//! joint-consensus change. These rules never remove a voter.

use super::step::Step;
use crate::node::group::{Group, Vacancy};
use quorate_raft::{Configuration, Mono, NodeId, Term, mutant};
use std::collections::BTreeSet;
use std::time::Duration;

/// How long a cluster counts as new after one agent has bootstrapped it.
const NEW_CLUSTER_PERIOD: Duration = Duration::from_secs(10);

/// Adds registered, connected agents other than light ones as learners, until the Raft group has `replicas_max` members.
/// The limit may be exceeded in two cases:
///
/// - A new node (data directory) has taken over the name of a voter. The new node is added.
/// - The group consists only of voters, and one of them is dead. One standby learner is added.
pub(super) fn learners(group: &Group<'_>) -> Option<Step> {
    let Configuration { voters, learners, .. } = &group.status().configuration;
    let free_slots = group.host.options.replicas_max.saturating_sub(voters.len() + learners.len());
    let dead_after = group.settings(group.host).replace_after();
    let is_full_of_voters = free_slots == 0 && learners.is_empty();
    let needs_successor = is_full_of_voters && voters.iter().any(|v| group.why_not_dead(*v, dead_after).is_none());
    let free_slots = free_slots.max(usize::from(needs_successor));
    let is_newcomer = |n: &NodeId| {
        let is_outside = !voters.contains(n) && !learners.contains(n);
        is_outside
            && group.is_present(*n)
            && !group.is_of_another_log(group.host, *n)
            && !group.host.peers.is_bootstrapping(*n)
    };
    let newcomers = group.storing_agents().filter(is_newcomer);
    let (successors, others): (Vec<NodeId>, Vec<NodeId>) = newcomers.partition(|n| succeeds_a_voter(group, *n));
    if !group.is_healthy_majority(voters) {
        return None;
    }
    let chosen: Vec<NodeId> = successors.iter().chain(others.iter().take(free_slots)).copied().collect();
    if chosen.is_empty() {
        return replace_learner(group, &others);
    }
    let why = format!("adding {} as learner", group.names_of(&chosen).join(", "));
    let learners = learners.iter().copied().chain(chosen).collect();
    Some(Step::Change { voters: voters.clone(), learners, why })
}

/// Returns whether `node` is the new disk of a voter.
fn succeeds_a_voter(group: &Group<'_>, node: NodeId) -> bool {
    let voters = &group.status().configuration.voters;
    voters.iter().any(|voter| group.state.registry.superseded_by(*voter) == Some(node))
}

/// Makes space for a waiting agent in a full Raft group by replacing a learner. The learner must have been dead for a
/// long time, or must run an older version than the waiting agent. Learners do not vote, so this does not affect
/// safety.
fn replace_learner(group: &Group<'_>, waiting: &[NodeId]) -> Option<Step> {
    let Configuration { voters, learners, .. } = &group.status().configuration;
    let dead_after = group.settings(group.host).replace_after();
    // A sole voter whose learners are all dead has no member that could confirm that.
    let has_no_witness = voters.len() == 1 && learners.iter().all(|l| group.seems_dead(*l));
    let dead = learners.iter().copied().find(|l| has_no_witness || group.why_not_dead(*l, dead_after).is_none());
    let newest = waiting.iter().copied().max_by_key(|n| group.parsed_version(*n))?;
    let version = group.parsed_version(newest).filter(|_| group.settings(group.host).upgrade);
    let is_older = |l: &NodeId| group.parsed_version(*l).is_some_and(|has| Some(has) < version);
    // The new disk of a voter would be added again at once, so evicting it would only make the group larger.
    let evictable = learners.iter().copied().filter(|l| !succeeds_a_voter(group, *l));
    let oldest = || evictable.filter(is_older).min_by_key(|l| group.parsed_version(*l));
    let evicted = dead.or_else(oldest)?;
    let (new, old) = (group.name_of(newest), group.name_of(evicted));
    let learners = learners.iter().copied().filter(|l| *l != evicted).chain([newest]).collect();
    Some(Step::Change {
        voters: voters.clone(),
        learners,
        why: format!("adding {new} as learner, and removing the learner {old}"),
    })
}

/// Promotes ready learners to voters. `chosen` carries state between ticks: the learners selected for promotion, and
/// the time at which that selection last changed.
pub(super) fn voters(group: &Group<'_>, chosen: &mut Option<(BTreeSet<NodeId>, Mono)>) -> Option<Step> {
    let configuration = &group.status().configuration;
    let ready = group.ready(Vacancy::New);
    let voter_count = configuration.voters.len();
    let max_voters = (voter_count + ready.len()).min(group.host.options.voters_target);
    let goal =
        if max_voters.is_multiple_of(2) && !mutant!(EvenGrowth) { max_voters.saturating_sub(1) } else { max_voters };
    if goal <= voter_count {
        *chosen = None;
        return None;
    }
    let candidates = group.choose_across_zones(&ready, &configuration.voters, goal - voter_count, None);
    let since = match chosen {
        Some((before, since)) if *before == candidates => *since,
        _ => chosen.insert((candidates.clone(), group.now.mono)).1,
    };
    let has_waited = group.now.mono.since(since) >= group.host.options.growth_patience;
    let all_healthy = configuration.voters.iter().all(|v| group.is_healthy(*v));
    if !all_healthy || !(has_waited || completes_new_cluster(group, &candidates)) {
        return None;
    }
    *chosen = None;
    let voters: BTreeSet<NodeId> = configuration.voters.union(&candidates).copied().collect();
    let learners = configuration.learners.difference(&candidates).copied().collect();
    let why = format!(
        "increasing the voters from {voter_count} to {}: {}",
        voters.len(),
        group.names_of(&candidates).join(", ")
    );
    group.is_healthy_majority(&voters).then_some(Step::Change { voters, learners, why })
}

/// Returns whether `candidates` are the first voters to join a new cluster, and can be promoted without a delay.
///
/// The delay protects a cluster in service from agents that fail right after they join, and lets agents of other zones
/// arrive. A new cluster forms as it would with `--expect`, where the initial members vote from the start.
fn completes_new_cluster(group: &Group<'_>, candidates: &BTreeSet<NodeId>) -> bool {
    let voters = &group.status().configuration.voters;
    // Only the process that bootstrapped the log leads in term 1, so its uptime bounds the age of the log.
    let is_new = voters.len() == 1 && group.raft.term() == Term(1) && group.host.liveness.clock() < NEW_CLUSTER_PERIOD;
    let zones = group.zones(voters.union(candidates));
    let has_no_zones = zones.keys().all(Option::is_none);
    let has_distinct_zones = zones.iter().all(|(zone, count)| zone.is_some() && *count == 1);
    is_new && (has_no_zones || has_distinct_zones) && candidates.iter().all(|node| group.flap_count(*node) == 0)
}
