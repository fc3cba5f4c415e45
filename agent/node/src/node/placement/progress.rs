//! Turns the agents' reports into commands for the catalog.

use crate::machine::catalog::{Phase, Shard, Topic};
use crate::machine::catalog_command::{CatalogCommand, Readmission};
use crate::node::group::Group;
use quorate_raft::NodeId;
use std::collections::BTreeSet;

/// Returns the next command that records what the agents have reported about moves and deletions, with a description for operators.
pub(super) fn reported(group: &Group<'_>) -> Option<(CatalogCommand, String)> {
    released(group).or_else(|| moved(group)).or_else(|| unlisted(group)).or_else(|| readmitted(group))
}

/// Marks a new topic as ready once each of its shards has a leader.
pub(super) fn ready(group: &Group<'_>) -> Option<(CatalogCommand, String)> {
    let (catalog, directory) = (group.state.catalog.content(), &group.host.shards);
    let is_led = |topic: &Topic| catalog.shards.range(topic.shards()).all(|(_, it)| directory.leader_of(it).is_some());
    let (name, topic) = catalog.topics.iter().find(|(_, it)| it.phase == Phase::Creating && is_led(it))?;
    let why = format!("every shard of the topic {name} has a leader");
    Some((CatalogCommand::Ready { first_shard: topic.first_shard }, why))
}

/// Records that an agent has deleted replicas.
fn released(group: &Group<'_>) -> Option<(CatalogCommand, String)> {
    let (catalog, reports) = (group.state.catalog.content(), &group.host.shards.reports);
    reports.iter().filter(|(_, report)| !report.released.is_empty()).find_map(|(&node, report)| {
        let must_go = |shard: &Shard| shard.former.contains(&node) || shard.is_deleted && shard.holders.contains(&node);
        let seeds: BTreeSet<u64> = report.released.iter().copied().collect();
        let released = catalog.shards.iter().filter(|(_, it)| must_go(it) && seeds.contains(&it.seed()));
        let shards: Vec<u32> = released.map(|(number, _)| *number).collect();
        let why = format!("{} has deleted its {}", group.name_of(node), replicas_of(&shards));
        (!shards.is_empty()).then_some((CatalogCommand::Released { node, shards }, why))
    })
}

/// Ends the moves that the shards have finished, or takes a placement that is newer than the catalog's.
fn moved(group: &Group<'_>) -> Option<(CatalogCommand, String)> {
    let mut finished = Vec::new();
    for (number, shard) in group.state.catalog.content().live_shards() {
        let Some((_, led)) = group.host.shards.leader_of(shard) else { continue };
        if led.placement.version > shard.placed && !led.placement.target.is_empty() && !led.voters.is_empty() {
            let (placement, members) = (led.placement.clone(), [&led.voters[..], &led.learners].concat());
            let why = format!("shard {number} has moved since this catalog was saved");
            return Some((CatalogCommand::Follow { shard: number, placement, members }, why));
        }
        if shard.is_moving() && led.placement.version == shard.placed && led.progress.is_none() {
            finished.push((number, shard.placed));
        }
    }
    let numbers: Vec<u32> = finished.iter().map(|(number, _)| *number).collect();
    (!finished.is_empty())
        .then(|| (CatalogCommand::Settled(finished), format!("finished moving the {}", replicas_of(&numbers))))
}

/// Orders an agent to delete replicas that their shards no longer use. It missed the order while it was not registered.
fn unlisted(group: &Group<'_>) -> Option<(CatalogCommand, String)> {
    let (catalog, directory) = (group.state.catalog.content(), &group.host.shards);
    let has_some = |node: NodeId, seeds: &[u64]| !seeds.is_empty() && group.state.registry.node(node).is_some();
    directory.reports.iter().filter(|(node, it)| has_some(**node, &it.unlisted)).find_map(|(&node, report)| {
        let is_unused = |shard: &Shard| {
            let is_current = directory.leader_of(shard).is_some_and(|(_, led)| {
                let is_member = led.voters.contains(&node) || led.learners.contains(&node);
                led.placement.version == shard.placed && led.progress.is_none() && !is_member
            });
            is_current && !shard.holders.contains(&node) && !shard.former.contains(&node)
        };
        let seeds: BTreeSet<u64> = report.unlisted.iter().copied().collect();
        let unused = catalog.live_shards().filter(|(_, it)| seeds.contains(&it.seed()) && is_unused(it));
        let shards: Vec<u32> = unused.map(|(number, _)| number).collect();
        let why = format!("{} must delete its unused {}", group.name_of(node), replicas_of(&shards));
        (!shards.is_empty()).then_some((CatalogCommand::Evict { node, shards }, why))
    })
}

/// Readmits the agents whose lost replicas have left their shards.
fn readmitted(group: &Group<'_>) -> Option<(CatalogCommand, String)> {
    let readmission = |number: u32, shard: &Shard, node: NodeId| {
        let (_, led) = group.host.shards.leader_of(shard)?;
        let is_committed = led.placement.version == shard.placed && led.progress.is_none();
        let is_member = led.voters.contains(&node) || led.learners.contains(&node);
        (is_committed && !is_member).then_some(Readmission { shard: number, node, term: led.term, last: led.last? })
    };
    let mut all = Vec::new();
    for (number, shard) in group.state.catalog.content().live_shards() {
        all.extend(shard.removed_for_rebuild().filter_map(|node| readmission(number, shard, node)));
    }
    let numbers: Vec<u32> = all.iter().map(|readmission| readmission.shard).collect();
    let why = format!("the lost {} can be copied again", replicas_of(&numbers));
    (!all.is_empty()).then_some((CatalogCommand::Readmit(all), why))
}

fn replicas_of(shards: &[u32]) -> String {
    match shards {
        [number] => format!("replica of shard {number}"),
        _ => format!("replicas of {} shards", shards.len()),
    }
}
