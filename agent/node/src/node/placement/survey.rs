//! Describes the cluster for the placement rules, from the catalog, the registry, gossip and the agents' reports.

use super::layout::{Agent, Availability, BATCH_MIB, Layout, Shard};
use crate::machine::catalog;
use crate::node::group::Group;
use quorate_protocol::topics::HOLDERS_MAX;
use quorate_raft::NodeId;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Returns the layout. `is_avoided` selects agents that get no replica, and a move fails after `stall_timeout`.
pub(super) fn layout(group: &Group<'_>, is_avoided: impl Fn(NodeId) -> bool, stall_timeout: Duration) -> Layout {
    let catalog = group.state.catalog.content();
    let mut held: BTreeMap<NodeId, u32> = BTreeMap::new();
    for (_, shard) in catalog.live_shards() {
        shard.holders.union(&shard.former).for_each(|node| *held.entry(*node).or_default() += 1);
    }
    let availability = |node: NodeId| match availability(group, node) {
        availability if availability.is_expected() && is_avoided(node) => Availability::No,
        other => other,
    };
    // Beyond the limit on holders, only the replacement of a failed or departing holder may involve a further agent.
    let stays = |node: &&NodeId| {
        !matches!(availability(**node), Availability::Retiring | Availability::Gone) && !group.seems_dead(**node)
    };
    let mut others: Vec<NodeId> = group.storing_agents().collect();
    others.retain(|node| !held.contains_key(node) && may_take(group, *node) && !is_avoided(*node));
    others.sort_by_key(|node| availability(*node) != Availability::Now);
    others.truncate(HOLDERS_MAX.saturating_sub(held.keys().filter(stays).count()));
    let nodes: BTreeSet<NodeId> = held.keys().copied().chain(others).collect();
    let index: BTreeMap<NodeId, usize> = nodes.iter().copied().zip(0..).collect();
    let shards_of = |(at, topic): (usize, &catalog::Topic)| {
        let shards = catalog.shards.range(topic.shards()).filter(|(_, shard)| !shard.is_deleted);
        let describe = |(number, it)| shard(group, &index, it, stall_timeout, (number, at, topic.options.replicas));
        shards.map(|(number, shard)| (*number, shard)).map(describe).collect::<Vec<_>>()
    };
    let shards: Vec<Shard> =
        catalog.topics.values().enumerate().flat_map(shards_of).filter(|it| !it.target.is_empty()).collect();
    // Space beyond the largest shard or batch makes no difference, and would make every layout differ from the last one.
    let space_max = shards.iter().map(|shard| shard.size).fold(BATCH_MIB, u32::max);
    let mut zones: BTreeMap<String, usize> = BTreeMap::new();
    let agent = |node: NodeId| {
        let (report, next_zone) = (group.host.shards.reports.get(&node), zones.len());
        Agent {
            node,
            zone: group.zone_of(node).map(|zone| *zones.entry(zone).or_insert(next_zone)),
            availability: availability(node),
            held: held.get(&node).copied().unwrap_or(0),
            replicas_max: report.map_or(u32::MAX, |report| report.replicas_max),
            space: report.map_or(space_max, |report| report.space_mib().min(space_max)),
        }
    };
    Layout { agents: nodes.into_iter().map(agent).collect(), shards, awaits_agents: false }
}

fn availability(group: &Group<'_>, node: NodeId) -> Availability {
    let registry = &group.state.registry;
    if registry.node(node).is_none() {
        Availability::Gone
    } else if group.state.catalog.content().retiring.contains_key(&node) {
        Availability::Retiring
    } else if registry.is_draining(node) || group.seems_dead(node) {
        Availability::No
    } else if !group.is_present(node) || !group.host.shards.reports.contains_key(&node) {
        Availability::Soon
    } else if group.is_flapping(node) {
        Availability::Unstable
    } else if group.is_stable(node) {
        Availability::Now
    } else {
        Availability::Soon
    }
}

/// Returns whether the holder `node` is unregistered only because the main log was restored from a backup. It keeps its
/// replicas unless it is dead, so that the holders can rejoin one after the other.
fn may_rejoin(group: &Group<'_>, node: NodeId) -> bool {
    let (registry, holder) = (&group.state.registry, group.state.catalog.content().holders.get(&node));
    let is_name_free = holder.is_some_and(|holder| registry.holder(&holder.name).is_none());
    is_name_free && !registry.has_departed(node) && registry.superseded_by(node).is_none()
}

/// Returns whether `node` takes further replicas now, or is expected to soon.
pub(in crate::node) fn may_take(group: &Group<'_>, node: NodeId) -> bool {
    let report = group.host.shards.reports.get(&node);
    availability(group, node).is_expected()
        && report.is_none_or(|report| report.disk_slots > 0 && report.replicas_max > group.host.shards.held_by(node))
}

/// Returns whether a copy of `shard` fits on the disk of `node`, or might fit because the agent has not reported.
pub(in crate::node) fn has_space(group: &Group<'_>, shard: &catalog::Shard, node: NodeId) -> bool {
    group.host.shards.reports.get(&node).is_none_or(|report| report.space_mib() >= size(group, shard))
}

/// Returns whether the replica on `node` works, but accepts no appends because its disk is full.
pub(in crate::node) fn is_full(group: &Group<'_>, shard: &catalog::Shard, node: NodeId) -> bool {
    let directory = &group.host.shards;
    directory.reports.get(&node).is_some_and(|report| report.disk_slots == 0)
        && directory
            .leader_of(shard)
            .is_some_and(|(_, led)| led.impaired.contains(&node) && !led.silent.contains(&node))
        && group.is_present(node)
        && !directory.has_problem(shard, node)
}

/// Returns the disk space that a replica of `shard` needs, in MiB.
fn size(group: &Group<'_>, shard: &catalog::Shard) -> u32 {
    let bytes = group.host.shards.leader_of(shard).map_or(0, |(_, led)| led.bytes);
    u32::try_from(bytes >> 20).unwrap_or(u32::MAX).saturating_add(1)
}

fn shard(
    group: &Group<'_>,
    index: &BTreeMap<NodeId, usize>,
    shard: &catalog::Shard,
    stall_timeout: Duration,
    (number, topic, replicas): (u32, usize, u32),
) -> Shard {
    let (catalog, directory) = (group.state.catalog.content(), &group.host.shards);
    let agents = |nodes: &mut dyn Iterator<Item = &NodeId>| nodes.filter_map(|node| index.get(node).copied()).collect();
    let led = directory.leader_of(shard).map(|(_, led)| led);
    let progress = led.filter(|led| led.placement.version == shard.placed).and_then(|led| led.progress.as_ref());
    let is_lost = |node: &NodeId| directory.has_lost(shard, *node);
    let stalled: Vec<NodeId> = stalled(group, shard, stall_timeout).collect();
    let has_failed = |node: &&NodeId| {
        let is_dead = led.is_some_and(|led| led.silent.contains(node)) && group.seems_dead(**node);
        let is_gone = catalog.is_gone(**node) && !may_rejoin(group, **node);
        is_dead || is_gone || is_lost(node) || stalled.contains(node)
    };
    let is_impaired = |node: &&NodeId| {
        let is_down = !group.is_present(**node) || led.is_some_and(|led| led.impaired.contains(node));
        is_down || catalog.is_draining(**node) || directory.has_problem(shard, **node) || has_failed(node)
    };
    Shard {
        number,
        topic,
        replicas: replicas as usize,
        size: size(group, shard),
        target: agents(&mut shard.target.iter()),
        previous: agents(&mut shard.previous.iter()),
        is_led: led.is_some_and(|led| led.placement.version <= shard.placed),
        impaired: agents(&mut shard.holders.iter().filter(is_impaired)),
        full: agents(&mut shard.holders.iter().filter(|it| is_full(group, shard, **it) && !catalog.is_draining(**it))),
        failed: agents(&mut shard.target.iter().filter(has_failed)),
        lagging: agents(&mut progress.into_iter().flat_map(|progress| &progress.lagging)),
        lost: agents(&mut shard.lost.iter().chain(shard.holders.iter().filter(|node| is_lost(node)))),
        former: agents(&mut shard.former.iter()),
    }
}

/// Returns the agents that have kept a move from advancing for `timeout`.
pub(super) fn stalled_agents(group: &Group<'_>, timeout: Duration) -> impl Iterator<Item = NodeId> {
    group.state.catalog.content().live_shards().flat_map(move |(_, shard)| stalled(group, shard, timeout))
}

fn stalled<'a>(
    group: &'a Group<'_>,
    shard: &'a catalog::Shard,
    timeout: Duration,
) -> impl Iterator<Item = NodeId> + use<'a> {
    let leader = shard.is_moving().then(|| group.host.shards.leader_of(shard)).flatten();
    let led = leader.map(|(_, led)| led).filter(|led| led.placement.version == shard.placed);
    let progress = led.and_then(|led| led.progress.as_ref());
    let progress = progress.filter(|progress| u64::from(progress.stalled_secs) >= timeout.as_secs());
    shard.newcomers().filter(move |node| progress.is_some_and(|progress| progress.lagging.contains(node)))
}
