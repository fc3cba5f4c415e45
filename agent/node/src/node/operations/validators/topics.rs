//! Validates the creation, change and deletion of topics.

use super::topic_holders::{self, Away};
use crate::machine::catalog::{Phase, Topic};
use crate::machine::catalog_command::{CatalogCommand, TopicSettings, TopicTraits};
use crate::machine::registry::Command;
use crate::node::failures::not_applied;
use crate::node::group::Group;
use crate::node::queue::Verdict;
use crate::node::report;
use quorate_protocol::api::Code;
use quorate_protocol::compaction::{CompactionChange, not_compacted};
use quorate_protocol::kafka_names;
use quorate_protocol::limits::printable;
use quorate_protocol::topics::{
    CLUSTER_SHARDS_MAX, KafkaTraits, TOMBSTONES_MAX, TopicChange, TopicFilter, TopicOptions, TopicResponse, TopicState,
};
use quorate_raft::{Mono, NodeId, mutant};
use std::collections::BTreeSet;

/// The maximum size of the Kafka settings of all topics. Agents send each other the whole catalog in one frame.
const KAFKA_CONFIG_BYTES_MAX: usize = 2 << 20;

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
    placement: Vec<Vec<NodeId>>,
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

/// Returns the holders of each shard of a new topic, or else the verdict on its creation.
pub(super) fn find_room(
    group: &Group<'_>,
    options: TopicOptions,
    since: Mono,
    away: Away,
) -> Result<Vec<Vec<NodeId>>, Verdict> {
    let catalog = group.state.catalog.content();
    if !group.state.catalog.is_enabled() {
        return Err(write(CatalogCommand::Enable, "enabling topics".into()));
    }
    let live = catalog.live_shards().count();
    if live + options.shards as usize > CLUSTER_SHARDS_MAX as usize {
        let what = format!("the cluster has {live} shards, and can have at most {CLUSTER_SHARDS_MAX}");
        return Err(Verdict::refused(what, "choose fewer shards, or delete a topic"));
    }
    if catalog.shards.len() - live >= TOMBSTONES_MAX {
        let holders = catalog.shards.values().filter(|shard| shard.is_deleted).flat_map(|shard| &shard.holders);
        let what = format!("too many deleted shards still have replicas on {}", names(group, holders));
        return Err(Verdict::refused(what, "start those agents, or remove them with `quorate remove`"));
    }
    topic_holders::choose(group, options, since, away)
}

fn existing(group: &Group<'_>, name: &str, topic: &Topic, options: TopicOptions, nonce: [u8; 16]) -> Verdict {
    let catalog = group.state.catalog.content();
    if topic.phase == Phase::Deleting {
        let what = format!("the topic {name} is being deleted, which waits for {}", unconfirmed(group, topic));
        return conflict(what, "start those agents, or remove them with `quorate remove`");
    }
    if topic.options.compaction.is_some() != options.compaction.is_some() {
        let what =
            format!("the topic {name} exists with other settings of compaction, which is never added or removed");
        return conflict(what, "create a topic with another name, and copy the records");
    }
    if topic.options.compaction != options.compaction {
        let what = format!("the topic {name} exists with other settings of compaction");
        return conflict(what, "change them with `quorate topic alter`");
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

/// Validates a change of a topic's settings, which is complete once the catalog has them.
pub(in super::super) fn alter(group: &Group<'_>, name: &str, first_shard: u32, change: &TopicChange) -> Verdict {
    let catalog = group.state.catalog.content();
    let is_meant = |topic: &&Topic| topic.first_shard == first_shard && topic.phase != Phase::Deleting;
    let Some(topic) = catalog.topics.get(name).filter(is_meant) else {
        let what = format!("the topic {} was deleted", printable(name));
        return Verdict::Refused(not_applied(Code::NotFound, what, "see `quorate topic list`"));
    };
    if topic.options.compaction.is_none() && change.compaction != CompactionChange::default() {
        return Verdict::Refused(not_compacted());
    }
    let compaction = topic.options.compaction.map(|current| change.compaction.applied_to(current));
    let kafka_config = match topic.kafka_config.with(&change.kafka_config) {
        Ok(config) => config,
        Err(failure) => return Verdict::Refused(failure),
    };
    if compaction == topic.options.compaction && kafka_config == topic.kafka_config {
        let listed = report::topics(group.host, catalog, &TopicFilter::Name(name.to_owned()));
        return listed.map_or_else(Verdict::Refused, |listed| Verdict::Done(listed.into()));
    }
    let stored_bytes: usize = catalog.topics.values().map(|topic| topic.kafka_config.text_bytes()).sum();
    if stored_bytes - topic.kafka_config.text_bytes() + kafka_config.text_bytes() > KAFKA_CONFIG_BYTES_MAX {
        let what = format!("the Kafka settings of all topics may take {} MiB", KAFKA_CONFIG_BYTES_MAX >> 20);
        return Verdict::refused(what, "remove the settings that have no effect, or delete a topic");
    }
    let settings = Box::new(TopicSettings { compaction, kafka_config });
    write(CatalogCommand::Alter { first_shard, settings }, format!("changing the settings of the topic {name}"))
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
fn names<'a>(group: &Group<'_>, nodes: impl Iterator<Item = &'a NodeId>) -> String {
    let nodes: BTreeSet<&NodeId> = nodes.filter(|node| !group.state.catalog.content().is_gone(**node)).collect();
    let names: BTreeSet<String> = nodes.into_iter().map(|node| group.name_of(*node)).collect();
    names.into_iter().collect::<Vec<_>>().join(", ")
}
