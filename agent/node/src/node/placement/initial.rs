//! Chooses the agents that hold the replicas of a new topic, and the preferred leader of each shard.

use quorate_raft::NodeId;
use std::collections::{BTreeMap, VecDeque};

/// An agent that can take replicas.
#[derive(Clone, Debug)]
pub(crate) struct Candidate {
    pub(crate) node: NodeId,
    pub(crate) zone: Option<String>,
    /// The number of replicas that the agent can still take.
    pub(crate) slots: u32,
    /// The number of replicas that it has, and of shards that it should lead.
    pub(crate) held: u32,
    pub(crate) led: u32,
    /// Whether it fails so often that other agents are preferred.
    pub(crate) is_unstable: bool,
}

/// Returns how many replicas of a topic with `shards` shards fit on `candidates`. An agent holds a shard only once.
pub(crate) fn capacity(candidates: &[Candidate], shards: u32) -> u32 {
    candidates.iter().map(|candidate| candidate.slots.min(shards)).sum()
}

/// Returns the holders of each shard, the preferred leader first, or `None` if the replicas do not fit.
///
/// A replica goes to another zone than the shard's other replicas, then to a stable agent, then to the agent with the
/// fewest replicas of this topic, then to the one with the fewest in all.
pub(crate) fn place(candidates: &[Candidate], shards: u32, replicas: u32) -> Option<Vec<Vec<NodeId>>> {
    let (mut taken, mut groups) = (vec![0; candidates.len()], Vec::new());
    for left in (1..=shards).rev() {
        let free: Vec<u32> = candidates.iter().zip(&taken).map(|(candidate, taken)| candidate.slots - taken).collect();
        let spare = free.iter().map(|free| *free.min(&left)).sum::<u32>().checked_sub(left * replicas)?;
        // An agent with a slot for every remaining shard wastes one if it is skipped. Only `spare` slots may be wasted.
        let is_large = |at: &usize| free[*at] >= left;
        let mut group: Vec<usize> = Vec::new();
        for picks in (1..=replicas).rev() {
            let open = (0..candidates.len()).filter(|at| free[*at] > 0 && !group.contains(at));
            let needs_large = open.clone().filter(is_large).count() as u32 >= spare + picks;
            let best = open.filter(|at| !needs_large || is_large(at)).min_by_key(|at| {
                let Candidate { node, zone, held, is_unstable, .. } = &candidates[*at];
                let in_zone = group.iter().filter(|other| zone.is_some() && candidates[**other].zone == *zone).count();
                (in_zone, *is_unstable, taken[*at], held + taken[*at], *node)
            });
            group.push(best?);
        }
        group.iter().for_each(|at| taken[*at] += 1);
        groups.push(group);
    }
    choose_leaders(candidates, &mut groups);
    Some(groups.into_iter().map(|group| group.into_iter().map(|at| candidates[at].node).collect()).collect())
}

/// Moves the preferred leader to the front of each group, so that the stable agents lead as equally as their replicas
/// allow.
fn choose_leaders(candidates: &[Candidate], groups: &mut [Vec<usize>]) {
    let mut leads = vec![0; candidates.len()];
    for shard in 0..groups.len() {
        // Search the agents that can take one more leadership: a member, or an agent that takes another shard from a
        // member. `reached` maps each to the shard that it would lead.
        let mut reached: BTreeMap<usize, usize> = groups[shard].iter().map(|at| (*at, shard)).collect();
        let mut queue: VecDeque<usize> = groups[shard].iter().copied().collect();
        while let Some(at) = queue.pop_front() {
            for (other, group) in groups[..shard].iter().enumerate().filter(|(_, group)| group[0] == at) {
                for member in group {
                    reached.entry(*member).or_insert_with(|| {
                        queue.push_back(*member);
                        other
                    });
                }
            }
        }
        let best = reached.keys().copied().min_by_key(|at| {
            let Candidate { node, led, is_unstable, .. } = candidates[*at];
            (is_unstable, leads[*at], led, node)
        });
        let Some(mut leader) = best else { continue };
        leads[leader] += 1;
        loop {
            let (taken_over, group) = (reached[&leader], &mut groups[reached[&leader]]);
            let position = group.iter().position(|at| *at == leader).unwrap_or(0);
            group.swap(0, position);
            if taken_over == shard {
                break;
            }
            leader = group[position];
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id_for_tests::node_id;
    use std::collections::BTreeSet;

    fn agents(count: u64) -> Vec<Candidate> {
        (1..=count).map(|node| Candidate::empty(node_id(node), 128)).collect()
    }

    /// Returns the difference between the most and the fewest occurrences of an agent in `nodes`.
    fn spread<'a>(agents: &[Candidate], nodes: impl Iterator<Item = &'a NodeId> + Clone) -> usize {
        let counts = agents.iter().map(|agent| nodes.clone().filter(|node| **node == agent.node).count());
        counts.clone().max().unwrap() - counts.min().unwrap()
    }

    #[test]
    fn replicas_and_leaders_differ_by_one_at_most() {
        for (count, shards, replicas) in (5..=13).flat_map(|n| (1..=26).flat_map(move |s| [(n, s, 3), (n, s, 5)])) {
            let agents = agents(count);
            let groups = place(&agents, shards, replicas).unwrap();
            assert!(groups.iter().all(|group| group.iter().collect::<BTreeSet<_>>().len() == replicas as usize));
            assert!(spread(&agents, groups.iter().flatten()) <= 1, "{groups:?}");
            assert!(spread(&agents, groups.iter().map(|group| &group[0])) <= 1, "{groups:?}");
        }
    }

    #[test]
    fn replicas_of_a_shard_are_in_different_zones() {
        let zones = ["a", "a", "a", "a", "b", "b", "c"];
        let in_zone = |agent: Candidate| Candidate { zone: Some(zones[agent.node.get() as usize - 1].into()), ..agent };
        let agents: Vec<Candidate> = agents(7).into_iter().map(in_zone).collect();
        for group in place(&agents, 12, 3).unwrap() {
            assert_eq!(group.iter().map(|node| zones[node.get() as usize - 1]).collect::<BTreeSet<_>>().len(), 3);
        }
    }

    #[test]
    fn small_topics_go_to_the_agents_with_the_least_load() {
        let mut agents = agents(6);
        let mut all = Vec::new();
        for _ in 0..12 {
            let group = place(&agents, 1, 3).unwrap().remove(0);
            group.iter().for_each(|node| agents[node.get() as usize - 1].held += 1);
            agents[group[0].get() as usize - 1].led += 1;
            all.push(group);
        }
        assert_eq!(spread(&agents, all.iter().flatten()), 0);
        assert_eq!(spread(&agents, all.iter().map(|group| &group[0])), 0);
    }

    #[test]
    fn unstable_agent_gets_a_replica_only_if_it_is_needed_and_never_leads() {
        for count in [3, 4] {
            let mut agents = agents(count);
            agents[0].is_unstable = true;
            let groups = place(&agents, 6, 3).unwrap();
            assert!(
                groups.iter().all(|group| group[0] != node_id(1) && group.contains(&node_id(1)) == (count == 3)),
                "{groups:?}"
            );
        }
    }

    #[test]
    fn topic_is_placed_exactly_if_it_fits() {
        for slots in [[12, 12, 6, 6], [100, 12, 11, 1], [9, 9, 9, 9], [100, 100, 6, 5], [9, 9, 9, 8]] {
            let agents: Vec<Candidate> =
                agents(4).into_iter().zip(slots).map(|(agent, slots)| Candidate { slots, ..agent }).collect();
            let groups = place(&agents, 12, 3);
            assert_eq!(groups.is_some(), capacity(&agents, 12) >= 36, "{slots:?}");
            for agent in &agents {
                let held = groups.iter().flatten().flatten().filter(|node| **node == agent.node).count();
                assert!(held <= agent.slots as usize);
            }
        }
    }
}
