//! Checks operations on an agent against the shards of which it holds replicas.

use super::super::operation::OperationVerdict;
use crate::machine::catalog::Shard;
use crate::node::group::Group;

/// Refuses to remove a running agent that holds replicas, because they cannot be moved to another agent.
pub(super) fn refuse_departure(group: &Group<'_>, node: u64) -> Option<OperationVerdict> {
    let catalog = group.state.catalog.content();
    let (number, _) = catalog.held_by(node).next()?;
    let is_running = node == group.host.me.get() || group.host.peers.is_up(node) || group.is_alive(node);
    let (name, held, (topic, _)) = (group.name_of(node), catalog.held_by(node).count(), catalog.topic_of(number)?);
    let shards = if held == 1 { String::new() } else { format!("{held} shards, such as ") };
    let what = format!("{name} holds replicas of {shards}shard {number} of {topic}, and replicas cannot be moved");
    // A connection outlives a killed agent by some seconds.
    let hint = if group.is_present(node) {
        format!("delete those topics first; to stop the agent for a while, use `quorate drain {name}`")
    } else {
        "it may still be running; if it has failed for good, ask again in some seconds".into()
    };
    is_running.then(|| OperationVerdict::refused(what, hint))
}

/// Refuses to drain `node` if a shard that has a majority with it would have none without it and the drained agents.
pub(super) fn refuse_drain(group: &Group<'_>, node: u64) -> Option<OperationVerdict> {
    let catalog = group.state.catalog.content();
    let (number, shard) = catalog.held_by(node).find(|(_, shard)| {
        let remaining = shard.holders.iter().filter(|other| **other != node && is_usable(group, shard, **other));
        is_usable(group, shard, node) && remaining.count() * 2 <= shard.holders.len()
    })?;
    let (name, (topic, _)) = (group.name_of(node), catalog.topic_of(number)?);
    let remaining = shard.holders.iter().filter(|other| !catalog.is_gone(**other));
    let unusable = remaining.clone().filter(|other| !is_usable(group, shard, **other));
    let unusable: Vec<String> = unusable.map(|other| group.name_of(*other)).collect();
    let (why, hint) = if unusable.is_empty() {
        let why = format!("it has only {} of the 3 replicas that tolerate a failure", remaining.count());
        (why, "stop the agent without a drain, if the topic may be unavailable meanwhile".into())
    } else {
        let why = format!("its replicas on {} are down, drained, full or behind", unusable.join(" and "));
        (why, format!("restore those first; `quorate topic show {topic}` shows the state"))
    };
    Some(OperationVerdict::refused(
        format!("without {name}, shard {number} of {topic} would have no quorum: {why}"),
        hint,
    ))
}

/// Returns whether the replica on `node` helps `shard` to commit, and is not about to be stopped.
fn is_usable(group: &Group<'_>, shard: &Shard, node: u64) -> bool {
    let is_impaired = group.host.shards.leader_of(shard).is_some_and(|(_, led)| led.impaired.contains(&node));
    // A new leader needs seconds to notice a replica that never responds, but its holder knows at once.
    let is_impaired = is_impaired || group.host.shards.has_problem(shard, node);
    group.is_present(node) && !group.state.registry.is_draining(node) && !is_impaired
}

/// Waits while the drained agent `node` leads a shard.
pub(super) fn await_handover(group: &Group<'_>, node: u64) -> Option<OperationVerdict> {
    let led = group.host.shards.reports.get(&node).map(|report| report.led.len()).filter(|led| *led > 0)?;
    Some(OperationVerdict::Wait(format!("{} to hand over the leadership of {led} shards", group.name_of(node))))
}
