//! Validates the creation and deletion of topics.

use crate::machine::catalog::{Phase, Topic};
use crate::machine::catalog_command::{CatalogCommand, TopicTraits};
use crate::machine::registry::Command;
use crate::node::failures::not_applied;
use crate::node::group::Group;
use crate::node::placement::{self, Candidate};
use crate::node::queue::Verdict;
use crate::node::report;
use quorate_membership::State;
use quorate_protocol::api::Code;
use quorate_protocol::kafka_names;
use quorate_protocol::limits::printable;
use quorate_protocol::topics::{
    HOLDERS_MAX, KafkaTraits, ShardLimits, TopicFilter, TopicOptions, TopicResponse, TopicState,
};
use quorate_raft::{Mono, mutant};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How long a creation waits for connected agents to be registered and to report their capacity, if the topic fits
/// without them.
const REPORT_TIMEOUT: Duration = Duration::from_secs(3);
/// The maximum number of agents that an error names.
const NAMED_MAX: usize = 5;

fn write(command: CatalogCommand, why: String) -> Verdict {
    Verdict::Write(Command::Catalog(command), why)
}

fn conflict(what: String, hint: impl Into<String>) -> Verdict {
    Verdict::Refused(not_applied(Code::Conflict, what, hint))
}

/// Validates the creation of a topic and tracks its progress. The request arrived at `since`.
pub(in super::super) fn create(
    group: &Group<'_>,
    (name, options, nonce): (&str, TopicOptions, [u8; 16]),
    since: Mono,
) -> Verdict {
    let catalog = group.state.catalog.content();
    if let Some((native, topic)) = catalog.topics.get_key_value(&*kafka_names::native(name)) {
        if topic.alias.as_ref().unwrap_or(native) != name {
            let what = format!("the name {native} is taken by a topic with another Kafka name");
            return Verdict::refused(what, "choose another name");
        }
        return existing(group, native, topic, options, nonce);
    }
    let keeps_timestamps = group.state.kafka.settings().has_own_topics();
    match find_room(group, options, since, Away::Refuse) {
        Ok(placement) => creation(group, (name, options, nonce), placement, keeps_timestamps),
        Err(verdict) => verdict,
    }
}

/// Returns the verdict that creates a topic.
pub(super) fn creation(
    group: &Group<'_>,
    (name, options, nonce): (&str, TopicOptions, [u8; 16]),
    placement: Vec<Vec<u64>>,
    keeps_timestamps: bool,
) -> Verdict {
    let command = CatalogCommand::Create {
        name: name.into(),
        replicas: options.replicas,
        nonce,
        record_bytes_max: group.record_bytes_max as u64,
        placement,
        traits: Box::new(TopicTraits {
            kafka: KafkaTraits { keeps_timestamps, is_successor: group.state.kafka.incarnation(name) > 0 },
            compaction: options.compaction,
        }),
    };
    write(command, format!("creating the topic {name} with {} shards", options.shards))
}

/// What a creation does if it needs agents that are down, drained or unstable.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Away {
    Refuse,
    Wait,
}

/// Returns the holders of each shard of a new topic, or else the verdict on its creation.
pub(super) fn find_room(
    group: &Group<'_>,
    options: TopicOptions,
    since: Mono,
    away: Away,
) -> Result<Vec<Vec<u64>>, Verdict> {
    let catalog = group.state.catalog.content();
    if !group.state.catalog.is_enabled() {
        return Err(write(CatalogCommand::Enable, "enabling topics".into()));
    }
    let live = catalog.live_shards().count();
    let limits = ShardLimits::at(catalog.level);
    if live + options.shards as usize > limits.cluster_shards as usize {
        let what = format!("the cluster has {live} shards, and can have at most {}", limits.cluster_shards);
        return Err(Verdict::refused(what, format!("choose fewer shards, or delete a topic{}", upgrade_hint(group))));
    }
    if catalog.shards.len() - live >= limits.tombstones {
        let holders = catalog.shards.values().filter(|shard| shard.is_deleted).flat_map(|shard| &shard.holders);
        let what = format!("too many deleted shards still have replicas on {}", names(group, holders));
        return Err(Verdict::refused(what, "start those agents, or remove them with `quorate remove`"));
    }
    let has_time = group.now.mono.since(since) < REPORT_TIMEOUT + group.host.dial_spread();
    if has_time && !group.expected_agents().iter().all(|node| has_reported(group, *node)) {
        return Err(Verdict::wait("the agents to report their capacity"));
    }
    place(group, options, away).map_err(|refusal| await_slow_agents(group).unwrap_or(refusal))
}

/// Returns the end of a hint about limits, if an upgrade would raise them.
fn upgrade_hint(group: &Group<'_>) -> &'static str {
    let is_limited = ShardLimits::at(group.state.catalog.content().level) != ShardLimits::MANY;
    if is_limited { "; the limits rise once all agents are upgraded" } else { "" }
}

fn has_reported(group: &Group<'_>, node: u64) -> bool {
    group.state.registry.node(node).is_some() && group.host.shards.reports.contains_key(&node)
}

/// Waits for the agents that may be merely slow, and whose capacity could make a refused topic fit.
fn await_slow_agents(group: &Group<'_>) -> Option<Verdict> {
    let registered = group.state.registry.nodes().map(|registration| registration.node);
    let suspected: Vec<u64> =
        registered.filter(|node| group.host.members.state_of(*node) == Some(State::Suspect)).collect();
    if !suspected.is_empty() {
        return Some(Verdict::Wait(format!("{} to answer", first_names(group, suspected))));
    }
    let mut silent = group.expected_agents();
    let has_many_shards = ShardLimits::at(group.state.catalog.content().level) == ShardLimits::MANY;
    let reports = &group.host.shards.reports;
    let has_old_limits = |node: &u64| has_many_shards && reports.get(node).is_some_and(|it| it.spare_mib.is_none());
    silent.retain(|node| {
        let is_awaited = !has_reported(group, *node) || has_old_limits(node);
        group.is_present(*node) && is_awaited && !group.leading.not_admitted.contains_key(node)
    });
    (!silent.is_empty()).then(|| {
        Verdict::Wait(format!("{} to report their capacity, for which they write to disk", first_names(group, silent)))
    })
}

fn first_names(group: &Group<'_>, nodes: impl IntoIterator<Item = u64>) -> String {
    nodes.into_iter().take(NAMED_MAX).map(|node| group.name_of(node)).collect::<Vec<_>>().join(", ")
}

fn existing(group: &Group<'_>, name: &str, topic: &Topic, options: TopicOptions, nonce: [u8; 16]) -> Verdict {
    let catalog = group.state.catalog.content();
    if topic.phase == Phase::Deleting {
        let what = format!("the topic {name} is being deleted, which waits for {}", unconfirmed(group, topic));
        return conflict(what, "start those agents, or remove them with `quorate remove`");
    }
    if topic.options.compaction != options.compaction {
        let what = format!("the topic {name} exists with other settings of compaction, and those never change");
        return conflict(what, "create a topic with another name, and copy the records");
    }
    if topic.options != options {
        let TopicOptions { shards, replicas, .. } = topic.options;
        let what = format!(
            "the topic {name} exists with {shards} shards of {replicas} replicas, and these numbers never change"
        );
        return conflict(what, "create a topic with another name, and copy the records");
    }
    if topic.phase == Phase::Creating {
        let shards = catalog.shards.range(topic.shards()).map(|(_, shard)| shard);
        let holders = shards.filter(|shard| group.host.shards.leader_of(shard).is_none()).flat_map(|it| &it.holders);
        return Verdict::Wait(match names(group, holders).as_str() {
            "" => "the leader to record that the shards are ready".into(),
            names => format!("the shards on {names} to elect their leaders"),
        });
    }
    match report::topics(group.host, catalog, &TopicFilter::Name(name.to_owned())) {
        Ok(listed) if listed.topics.iter().any(|topic| topic.state == TopicState::Restoring) => conflict(
            format!("the topic {name} exists, but has shards of which no agent has a replica"),
            "see `quorate explain E0176`, or choose another name",
        ),
        Ok(listed) => Verdict::Done(TopicResponse { is_created: topic.nonce == nonce, ..listed }.into()),
        Err(failure) => Verdict::Refused(failure),
    }
}

/// Chooses the holders. A shard gets fewer replicas than requested only if the cluster has too few agents, not if some
/// are unavailable at this moment.
fn place(group: &Group<'_>, options: TopicOptions, away: Away) -> Result<Vec<Vec<u64>>, Verdict> {
    let (mut candidates, mut obstacles) = (Vec::new(), Vec::new());
    let holds_none = |node: &u64| group.host.shards.reports.get(node).is_some_and(|report| report.replicas_max == 0);
    for node in group.state.registry.nodes().map(|registration| registration.node).filter(|node| !holds_none(node)) {
        match candidate(group, node) {
            Ok(candidate) => candidates.push(candidate),
            Err(why) => obstacles.push(format!("{} {why}", group.name_of(node))),
        }
    }
    let replicas = match (candidates.len() + obstacles.len()).min(options.replicas as usize) {
        0 => {
            let hint = "start an agent with a higher `shard_replicas_max`";
            return Err(Verdict::refused("no agent holds shards: all have `shard_replicas_max = 0`", hint));
        }
        // Four voters tolerate no more failures than three.
        4 => 3,
        replicas => replicas as u32,
    };
    limit_holders(&mut candidates);
    placement::place(&candidates, options.shards, replicas).ok_or_else(|| {
        let nodes = group.state.registry.nodes().map(|registration| registration.node);
        let awaited = Vec::from_iter(nodes.filter(|node| away == Away::Wait && is_away(group, *node)));
        let (needed, capacity) = (options.shards * replicas, placement::capacity(&candidates, options.shards));
        if !awaited.is_empty() && capacity + awaited.len() as u32 * options.shards >= needed {
            return Verdict::Wait(format!("{} to serve again", first_names(group, awaited)));
        }
        let limited = candidates.iter().filter(|candidate| candidate.slots < options.shards);
        obstacles.extend(limited.map(|it| format!("{} can take {}", group.name_of(it.node), it.slots)));
        obstacles.truncate(NAMED_MAX);
        let what = format!(
            "the topic needs {needed} replicas, {replicas} of each shard on different agents, but the agents can take only {capacity}: {}",
            obstacles.join(", ")
        );
        let hint = "start or add agents, choose fewer shards, raise `shard_replicas_max` and `ulimit -Hn`, or free disk space";
        Verdict::refused(what, format!("{hint}{}", upgrade_hint(group)))
    })
}

fn is_away(group: &Group<'_>, node: u64) -> bool {
    !group.is_present(node) || group.state.registry.is_draining(node) || group.is_flapping(node)
}

/// Describes a registered agent for placement, or returns why it takes no replica. The reason follows the agent's name.
fn candidate(group: &Group<'_>, node: u64) -> Result<Candidate, String> {
    if !group.is_present(node) {
        return Err(group.why_not_present(node));
    }
    if group.state.registry.is_draining(node) {
        return Err("is drained".into());
    }
    if group.state.catalog.content().retiring.contains_key(&node) {
        return Err("is leaving".into());
    }
    if group.is_flapping(node) {
        return Err("fails too often".into());
    }
    let report = group.host.shards.reports.get(&node).ok_or("has not reported its capacity")?;
    let shards = || group.state.catalog.content().held_by(node);
    let held = shards().count() as u32;
    let led = shards().filter(|(_, shard)| shard.target.first() == Some(&node)).count() as u32;
    match (report.replicas_max.saturating_sub(held), report.disk_slots) {
        (0, _) => Err(format!("has reached its limit of {} replicas", report.replicas_max)),
        (_, 0) => Err("has too little disk space".into()),
        (slots, disk_slots) => {
            Ok(Candidate { node, zone: group.zone_of(node), slots: slots.min(disk_slots), held, led })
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

/// Validates the deletion of a topic and tracks its progress.
pub(in super::super) fn delete(group: &Group<'_>, name: &str, first_shard: u32) -> Verdict {
    let catalog = group.state.catalog.content();
    let done = || Verdict::Done(TopicResponse { version: catalog.version, ..Default::default() }.into());
    match catalog.topics.get(name).filter(|topic| topic.first_shard == first_shard) {
        None if (1..=catalog.last_shard).contains(&first_shard) && catalog.topic_of(first_shard).is_none() => done(),
        None => Verdict::Refused(report::unknown_topic(catalog, name)),
        Some(topic) if topic.phase != Phase::Deleting => {
            write(CatalogCommand::Delete { first_shard }, format!("deleting the topic {}", printable(name)))
        }
        Some(_) if mutant!(DeleteReportedEarly) => done(),
        Some(topic) => Verdict::Wait(format!("{} to delete their replicas", unconfirmed(group, topic))),
    }
}

/// Names the holders of the tombstones that could still have a quorum.
pub(super) fn unconfirmed(group: &Group<'_>, topic: &Topic) -> String {
    let shards = group.state.catalog.content().shards.range(topic.shards()).map(|(_, shard)| shard);
    names(group, shards.filter(|shard| shard.may_have_quorum()).flat_map(|shard| &shard.holders))
}

/// Names those of `nodes` that are still members.
fn names<'a>(group: &Group<'_>, nodes: impl Iterator<Item = &'a u64>) -> String {
    let nodes: BTreeSet<&u64> = nodes.filter(|node| !group.state.catalog.content().is_gone(**node)).collect();
    let names: BTreeSet<String> = nodes.into_iter().map(|node| group.name_of(*node)).collect();
    names.into_iter().collect::<Vec<_>>().join(", ")
}
