//! Chooses the agents that hold a new topic.
//!
//! A shard gets fewer replicas than requested only if the cluster has too few agents. If too few are present, absent ones
//! get a minority of each shard's replicas, and catch up when they return.

use crate::node::group::Group;
use crate::node::host::Capacity;
use crate::node::placement::{self, Candidate};
use crate::node::queue::Verdict;
use quorate_membership::State;
use quorate_protocol::topics::{HOLDERS_MAX, TopicOptions};
use quorate_raft::{Mono, NodeId, mutant};
use std::collections::BTreeMap;
use std::time::Duration;

/// How long a creation waits for connected agents to be registered and to report their capacity, if the topic fits
/// without them.
const REPORT_TIMEOUT: Duration = Duration::from_secs(3);
/// The maximum number of agents that an error names.
const NAMED_MAX: usize = 5;

/// What a creation does if it needs more agents that are down or drained than a minority of each shard.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Away {
    Refuse,
    Wait,
}

/// The registered agents that store shards, by their use for a new topic.
#[derive(Default)]
struct Agents {
    count: usize,
    present: Vec<Candidate>,
    /// The agents that are down or drained, with the capacity that they are assumed to have.
    absent: Vec<Candidate>,
    /// Why each agent that is not in `present` is not.
    obstacles: Vec<String>,
}

/// Returns the holders of each shard, or else the verdict on the creation. The request arrived at `since`.
pub(super) fn choose(
    group: &Group<'_>,
    options: TopicOptions,
    since: Mono,
    away: Away,
) -> Result<Vec<Vec<NodeId>>, Verdict> {
    let has_time = group.now.mono.since(since) < REPORT_TIMEOUT + group.host.dial_spread();
    if has_time && !group.expected_agents().iter().all(|node| group.is_light(*node) || has_reported(group, *node)) {
        return Err(Verdict::wait("the agents to report their capacity"));
    }
    let agents = survey(group);
    let replicas = match agents.count.min(options.replicas as usize) {
        0 => {
            let hint = "start an agent with a higher `shard_replicas_max`";
            return Err(Verdict::refused("no agent holds shards: all have `shard_replicas_max = 0`", hint));
        }
        // Four voters tolerate no more failures than three.
        4 => 3,
        replicas => replicas as u32,
    };
    if let Some(holders) = placement::place(&agents.present, options.shards, replicas) {
        return Ok(holders);
    }
    if let Some(verdict) = await_reports(group) {
        return Err(verdict);
    }
    place_with_absent(&agents, options.shards, replicas)
        .ok_or_else(|| await_suspects(group).unwrap_or_else(|| refusal(group, agents, options.shards, replicas, away)))
}

/// Gives each shard as many present agents as fit, and fills it up with absent ones if those are a minority.
fn place_with_absent(agents: &Agents, shards: u32, replicas: u32) -> Option<Vec<Vec<NodeId>>> {
    (replicas / 2 + 1..replicas).rev().find_map(|present| {
        let mut holders = placement::place(&agents.present, shards, present)?;
        let absent = placement::place(&agents.absent, shards, replicas - present)?;
        holders.iter_mut().zip(absent).for_each(|(holders, absent)| holders.extend(absent));
        Some(holders)
    })
}

fn refusal(group: &Group<'_>, agents: Agents, shards: u32, replicas: u32, away: Away) -> Verdict {
    let Agents { present, absent, mut obstacles, .. } = agents;
    let (needed, capacity) = (shards * replicas, placement::capacity(&present, shards));
    if away == Away::Wait && !absent.is_empty() && capacity + placement::capacity(&absent, shards) >= needed {
        return Verdict::Wait(format!("{} to serve again", first_names(group, absent.iter().map(|it| it.node))));
    }
    let limited = present.iter().filter(|candidate| candidate.slots < shards);
    obstacles.extend(limited.map(|it| format!("{} can take {}", group.name_of(it.node), it.slots)));
    obstacles.truncate(NAMED_MAX);
    let what = format!(
        "the topic needs {needed} replicas, {replicas} of each shard on different agents, but the agents can take only {capacity}: {}",
        obstacles.join(", ")
    );
    let hint =
        "start or add agents, choose fewer shards, raise `shard_replicas_max` and `ulimit -Hn`, or free disk space";
    Verdict::refused(what, hint)
}

fn has_reported(group: &Group<'_>, node: NodeId) -> bool {
    group.state.registry.node(node).is_some() && group.host.shards.reports.contains_key(&node)
}

/// Waits for the agents that may be merely slow, and could make a refused topic fit.
fn await_suspects(group: &Group<'_>) -> Option<Verdict> {
    let suspected: Vec<NodeId> =
        group.storing_agents().filter(|node| group.host.members.state_of(*node) == Some(State::Suspect)).collect();
    (!suspected.is_empty()).then(|| Verdict::Wait(format!("{} to answer", first_names(group, suspected))))
}

/// Waits for the present agents whose capacity is not known yet.
fn await_reports(group: &Group<'_>) -> Option<Verdict> {
    let mut silent = group.expected_agents();
    silent.retain(|node| {
        group.is_present(*node)
            && !has_reported(group, *node)
            && !group.is_light(*node)
            && !group.leading.not_admitted.contains_key(node)
    });
    (!silent.is_empty()).then(|| {
        Verdict::Wait(format!("{} to report their capacity, for which they write to disk", first_names(group, silent)))
    })
}

fn first_names(group: &Group<'_>, nodes: impl IntoIterator<Item = NodeId>) -> String {
    nodes.into_iter().take(NAMED_MAX).map(|node| group.name_of(node)).collect::<Vec<_>>().join(", ")
}

fn survey(group: &Group<'_>) -> Agents {
    let mut agents = Agents::default();
    for node in group.storing_agents() {
        let known = group.host.shards.capacity_of(node);
        if known.is_some_and(|capacity| capacity.replicas_max == 0) {
            continue;
        }
        agents.count += 1;
        let obstacle = match (why_absent(group, node), known) {
            (Some(why), _) => {
                agents.absent.extend(absent_capacity(group, node).and_then(|it| candidate(group, node, it).ok()));
                why
            }
            (None, Some(capacity)) if has_reported(group, node) => match candidate(group, node, capacity) {
                Ok(candidate) => {
                    agents.present.push(candidate);
                    continue;
                }
                Err(why) => why,
            },
            (None, _) => "has not reported its capacity".into(),
        };
        agents.obstacles.push(format!("{} {obstacle}", group.name_of(node)));
    }
    limit_holders(&mut agents.present);
    limit_holders(&mut agents.absent);
    agents
}

/// Returns why `node` counts as absent. The reason follows the agent's name.
fn why_absent(group: &Group<'_>, node: NodeId) -> Option<String> {
    if !group.is_present(node) {
        return Some(group.why_not_present(node));
    }
    group.state.registry.is_draining(node).then(|| "is drained".into())
}

/// Returns the capacity of the absent agent `node`. What is not known is assumed to be as on the present agent with the
/// lowest limit. That includes the free space of an agent that is down, whose disk may be under repair.
fn absent_capacity(group: &Group<'_>, node: NodeId) -> Option<Capacity> {
    let shards = &group.host.shards;
    if let Some(report) = shards.reports.get(&node).filter(|_| group.is_present(node)) {
        return Some(Capacity::of(report));
    }
    let usable = shards.reports.values().map(Capacity::of).filter(|it| it.replicas_max > 0 && it.disk_slots > 0);
    match (shards.capacity_of(node), usable.min_by_key(|it| it.replicas_max)) {
        (Some(known), Some(assumed)) => Some(Capacity { replicas_max: known.replicas_max, ..assumed }),
        (known, assumed) => known.or(assumed),
    }
}

/// Describes a registered agent for placement, or returns why it takes no replica. The reason follows the agent's name.
fn candidate(group: &Group<'_>, node: NodeId, capacity: Capacity) -> Result<Candidate, String> {
    if group.state.catalog.content().retiring.contains_key(&node) {
        return Err("is leaving".into());
    }
    let is_unstable = group.is_flapping(node);
    if is_unstable && mutant!(UnstableAgentBlocksTopic) {
        return Err("fails too often".into());
    }
    let shards = || group.state.catalog.content().held_by(node);
    let held = shards().count() as u32;
    let led = shards().filter(|(_, shard)| shard.target.first() == Some(&node)).count() as u32;
    match (capacity.replicas_max.saturating_sub(held), capacity.disk_slots) {
        (0, _) => Err(format!("has reached its limit of {} replicas", capacity.replicas_max)),
        (_, 0) => Err("has too little disk space".into()),
        (slots, disk_slots) => {
            Ok(Candidate { node, zone: group.zone_of(node), slots: slots.min(disk_slots), held, led, is_unstable })
        }
    }
}

/// Keeps the agents that hold replicas, and as many others as the limit allows, from all zones in turn.
fn limit_holders(candidates: &mut Vec<Candidate>) {
    let mut per_zone = BTreeMap::new();
    let mut rank = |zone| *per_zone.entry(zone).and_modify(|count| *count += 1).or_insert(0);
    let mut ranked: Vec<_> = candidates.drain(..).map(|it| ((it.held == 0, rank(it.zone.clone())), it)).collect();
    ranked.sort_by_key(|(rank, _)| *rank);
    candidates.extend(ranked.into_iter().take(HOLDERS_MAX).map(|(_, candidate)| candidate));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id_for_tests::node_id;

    #[test]
    fn present_agent_with_little_capacity_does_not_keep_an_absent_one_from_being_used() {
        let agent = |node, slots| Candidate::empty(node, slots);
        let present = vec![agent(node_id(1), 100), agent(node_id(2), 100), agent(node_id(4), 2)];
        let agents = Agents { present, absent: vec![agent(node_id(3), 100)], ..Agents::default() };
        let holders = place_with_absent(&agents, 6, 3).unwrap();
        assert!(holders.len() == 6 && holders.iter().all(|it| it.len() == 3 && it[2] == node_id(3)), "{holders:?}");
    }
}
