//! Checks operations on an agent against the shards of which it holds replicas.

use crate::machine::catalog::Shard;
use crate::machine::catalog_command::{CatalogCommand, Departure};
use crate::machine::registry::Command;
use crate::node::group::Group;
use crate::node::placement;
use crate::node::queue::Verdict;
use quorate_raft::NodeId;

/// Returns what must happen before `node` departs, or `None` if it may depart now.
///
/// The replicas of a running agent move first. Those of an agent that is down are replaced afterwards.
pub(super) fn before_departure(group: &Group<'_>, node: NodeId, departure: Departure) -> Option<Verdict> {
    let catalog = group.state.catalog.content();
    let has_replica = |(_, shard): &(u32, &Shard)| shard.holders.contains(&node) || shard.former.contains(&node);
    let replicas = catalog.live_shards().filter(has_replica).count();
    if replicas == 0 {
        return None;
    }
    // An agent that restarts while its replicas move is still needed for those that have not moved.
    let is_retiring = catalog.retiring.contains_key(&node);
    let is_awaited = is_retiring && catalog.held_by(node).next().is_some() && !group.seems_dead(node);
    if !group.is_present(node) && !is_awaited {
        return refuse_loss(group, node);
    }
    let name = group.name_of(node);
    let replicas = if replicas == 1 { "1 replica".into() } else { format!("{replicas} replicas") };
    let refusal = catalog.held_by(node).find_map(|(number, shard)| refuse_move(group, node, number, shard));
    Some(match refusal {
        Some(Verdict::Refused(failure)) if is_retiring => {
            Verdict::Wait(format!("{replicas} to move away from {name}; {}", failure.what))
        }
        Some(refusal) => refusal,
        None if is_retiring => {
            let obstacle = absent_taker(group, node).unwrap_or_default();
            Verdict::Wait(format!("{replicas} to move away from {name}{obstacle}"))
        }
        None => Verdict::Write(
            Command::Catalog(CatalogCommand::Retire { node, departure: Some(departure) }),
            format!("moving {replicas} away from {name} before it departs"),
        ),
    })
}

/// Names an agent that is down and that the next move away from `node` waits for, if there is one.
fn absent_taker(group: &Group<'_>, node: NodeId) -> Option<String> {
    let (_, shard) = group.state.catalog.content().held_by(node).find(|(_, shard)| !shard.is_moving())?;
    let taker = takers(group, shard).min_by_key(|taker| !group.is_present(*taker))?;
    (!group.is_present(taker)).then(|| {
        let (name, why) = (group.name_of(taker), group.why_not_present(taker));
        format!("; {name} could take over, but {why}: start or remove it")
    })
}

/// Returns the agents that are receiving `shard`, or could be given it now or soon.
fn takers(group: &Group<'_>, shard: &Shard) -> impl Iterator<Item = NodeId> {
    let (catalog, voters) = (group.state.catalog.content(), voters(group, shard));
    group.storing_agents().filter(move |node| {
        let is_new = !voters.contains(node) && !shard.lost.contains(node) && !catalog.retiring.contains_key(node);
        let has_capacity = || placement::has_space(group, shard, *node) && placement::may_take(group, *node);
        is_new && (shard.target.contains(node) || has_capacity())
    })
}

/// Refuses if the replica of `node` can neither move nor be dropped without the shard losing its majority.
fn refuse_move(group: &Group<'_>, node: NodeId, number: u32, shard: &Shard) -> Option<Verdict> {
    let (catalog, voters) = (group.state.catalog.content(), voters(group, shard));
    // A full disk accepts the entries of a move.
    let can_commit = |other: &&NodeId| responds(group, shard, **other) || placement::is_full(group, shard, **other);
    let can_move = voters.iter().filter(can_commit).count() * 2 > voters.len();
    let stays = |other: &NodeId| *other != node && !catalog.retiring.contains_key(other);
    let is_usable = |other: &NodeId| responds(group, shard, *other) && !catalog.is_draining(*other);
    let (usable, failing): (Vec<NodeId>, Vec<NodeId>) = voters.iter().copied().filter(stays).partition(is_usable);
    if can_move && takers(group, shard).any(|taker| taker != node) {
        return None;
    }
    if can_move && usable.len() > failing.len() {
        return require_links(group, node, (number, shard), usable.len() + failing.len(), &usable);
    }
    let (name, (topic, _)) = (group.name_of(node), catalog.topic_of(number)?);
    let (why, hint) = match failing.iter().map(|other| group.name_of(*other)).collect::<Vec<_>>().join(" and ") {
        _ if !can_move => ("it has none now, so its replicas cannot move".into(), recovery_hint(number)),
        failing if failing.is_empty() => (
            "no other agent can take its last replica".into(),
            format!("add an agent with enough disk space first, or run `quorate topic delete {topic}`"),
        ),
        failing => (
            format!("its replicas on {failing} are down, drained, full or behind"),
            format!("restore those or add an agent first; `quorate topic show {topic}` shows the state"),
        ),
    };
    let what = format!("without {name}, shard {number} of {topic} would have no majority: {why}");
    Some(Verdict::refused(what, hint))
}

/// Refuses to abandon the replicas on `node`, which is down, if a shard needs its vote to elect a leader again.
pub(super) fn refuse_loss(group: &Group<'_>, node: NodeId) -> Option<Verdict> {
    let catalog = group.state.catalog.content();
    let (number, _) = catalog.held_by(node).find(|(_, shard)| {
        let voters = voters(group, shard);
        let responding = voters.iter().filter(|other| **other != node && responds(group, shard, **other));
        voters.contains(&node) && responding.count() * 2 <= voters.len() && !is_beyond_repair(group, &voters)
    })?;
    let (name, (topic, _)) = (group.name_of(node), catalog.topic_of(number)?);
    Some(Verdict::refused(
        format!("shard {number} of {topic} has no majority without {name}, so its replica cannot be replaced"),
        recovery_hint(number),
    ))
}

fn recovery_hint(shard: u32) -> String {
    format!(
        "start the shard's agents; if they are lost, run `quorate recover --shard {shard}` on one that is left, restore the shard from a backup, or delete the topic"
    )
}

/// Returns whether most `voters` have departed already, so that no further departure can make it worse.
fn is_beyond_repair(group: &Group<'_>, voters: &[NodeId]) -> bool {
    let catalog = group.state.catalog.content();
    voters.iter().filter(|node| !catalog.is_gone(**node)).count() * 2 <= voters.len()
}

/// Returns the voters of `shard`, as well as the main leader knows them.
fn voters(group: &Group<'_>, shard: &Shard) -> Vec<NodeId> {
    match group.host.shards.leader_of(shard) {
        Some((_, led)) => led.voters.clone(),
        None if shard.is_moving() => shard.previous.iter().copied().collect(),
        None => shard.target.clone(),
    }
}

/// Refuses to drain `node` if a shard that has a majority with it would have none without it and the drained agents.
pub(super) fn refuse_drain(group: &Group<'_>, node: NodeId) -> Option<Verdict> {
    let catalog = group.state.catalog.content();
    // During a move, the shard needs a majority of its voters and of its target.
    let groups = catalog
        .held_by(node)
        .flat_map(|(number, shard)| [voters(group, shard), shard.target.clone()].map(|voters| (number, shard, voters)));
    groups
        .filter(|(_, _, voters)| voters.contains(&node))
        .find_map(|(number, shard, voters)| refuse_stop(group, node, (number, shard), &voters))
}

fn refuse_stop(group: &Group<'_>, node: NodeId, (number, shard): (u32, &Shard), voters: &[NodeId]) -> Option<Verdict> {
    let catalog = group.state.catalog.content();
    let is_usable = |node| responds(group, shard, node) && !group.state.registry.is_draining(node);
    if !is_usable(node) {
        return None;
    }
    let usable: Vec<NodeId> = voters.iter().copied().filter(|other| *other != node && is_usable(*other)).collect();
    if usable.len() * 2 > voters.len() {
        return require_links(group, node, (number, shard), voters.len(), &usable);
    }
    let (name, (topic, _)) = (group.name_of(node), catalog.topic_of(number)?);
    let remaining = voters.iter().filter(|other| !catalog.is_gone(**other));
    let unusable = remaining.clone().filter(|other| !is_usable(**other));
    let unusable: Vec<String> = unusable.map(|other| group.name_of(*other)).collect();
    let (why, hint) = if unusable.is_empty() {
        let why = format!("it has only {} of the 3 replicas that tolerate a failure", remaining.count());
        (why, "stop the agent without a drain, if the topic may be unavailable meanwhile".into())
    } else {
        let why = format!("its replicas on {} are down, drained, full or behind", unusable.join(" and "));
        (why, format!("restore those first; `quorate topic show {topic}` shows the state"))
    };
    Some(Verdict::refused(format!("without {name}, shard {number} of {topic} would have no quorum: {why}"), hint))
}

/// Refuses or waits if the replicas that remain without `node`, a majority of `voters`, lack the links to elect a leader.
fn require_links(
    group: &Group<'_>,
    node: NodeId,
    (number, shard): (u32, &Shard),
    voters: usize,
    remaining: &[NodeId],
) -> Option<Verdict> {
    let (leader, led) = group.host.shards.leader_of(shard)?;
    let missing = led.down_links.missing(voters, remaining, leader)?;
    let (name, (topic, _)) = (group.name_of(node), group.state.catalog.content().topic_of(number)?);
    let what = format!("without {name}, shard {number} of {topic} would have no quorum");
    Some(group.link_shortfall(&missing, &what).into())
}

/// Returns whether the replica on `node` helps `shard` to commit.
fn responds(group: &Group<'_>, shard: &Shard, node: NodeId) -> bool {
    let is_impaired = group.host.shards.leader_of(shard).is_some_and(|(_, led)| led.impaired.contains(&node));
    // A new leader needs seconds to notice a replica that never responds, but its holder knows at once.
    let is_impaired = is_impaired || group.host.shards.has_problem(shard, node);
    group.is_present(node) && !is_impaired
}

/// Waits while the drained agent `node` leads a shard.
pub(super) fn await_handover(group: &Group<'_>, node: NodeId) -> Option<Verdict> {
    let led = group.host.shards.reports.get(&node).map(|report| report.led.len()).filter(|led| *led > 0)?;
    Some(Verdict::Wait(format!("{} to hand over the leadership of {led} shards", group.name_of(node))))
}
