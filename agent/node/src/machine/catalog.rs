//! The catalog, a state machine of the main log: the topics, their shards, and the agents that hold the replicas.
//!
//! Most agents do not have the main log, so they receive the catalog as a whole. It therefore repeats what they need
//! from the member registry. Its commands are registry entries, because only the leader writes them.

mod recovery;
mod shard;

pub use shard::Shard;

use super::catalog_command::{CatalogCommand, Departure, Placement, TargetChange, TopicTraits};
use super::registry::Registry;
use super::settings::Settings;
use super::traits::{ApplyContext, Machine};
use quorate_protocol::compaction::Compaction;
use quorate_protocol::kafka_config::KafkaConfig;
use quorate_protocol::topics::{KafkaTraits, TopicOptions};
use quorate_protocol::{codec, kafka_names};
use quorate_raft::wal::Entry;
use quorate_raft::{NodeId, Wall};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use xxhash_rust::xxh3::xxh3_128;

/// A name for a range of shards.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Topic {
    #[doc(hidden)]
    pub first_shard: u32,
    #[doc(hidden)]
    pub options: TopicOptions,
    #[serde(with = "serde_bytes")]
    #[doc(hidden)]
    pub nonce: [u8; 16],
    #[doc(hidden)]
    pub record_bytes_max: u64,
    #[doc(hidden)]
    pub phase: Phase,
    /// The name by which Kafka clients know the topic, if it differs from the native one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub alias: Option<String>,
    #[serde(default, skip_serializing_if = "KafkaTraits::is_default")]
    #[doc(hidden)]
    pub kafka: KafkaTraits,
    #[serde(default, skip_serializing_if = "KafkaConfig::is_empty")]
    #[doc(hidden)]
    pub kafka_config: KafkaConfig,
}

impl Topic {
    #[doc(hidden)]
    pub fn shards(&self) -> Range<u32> {
        self.first_shard..self.first_shard.saturating_add(self.options.shards)
    }
}

/// The phases of a topic's life.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Phase {
    /// The leader of the main log has not yet seen a leader in every shard.
    Creating,
    /// Every shard has had a leader. The phase stays if a shard loses its leader.
    Ready,
    /// The name is taken until most replicas of each shard are gone, so that two topics of one name never both serve.
    Deleting,
}

/// What the member registry says about an agent that a shard names.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Holder {
    #[doc(hidden)]
    pub name: String,
    #[doc(hidden)]
    pub is_draining: bool,
    /// Whether the agent has left or was removed, or another data directory has taken its name.
    pub is_gone: bool,
}

/// The content of the catalog.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Content {
    /// The log time of the last change in microseconds, or zero while topics are not enabled. Each change raises it.
    pub version: u64,
    /// The feature level of the main log, which the shards follow.
    pub level: u32,
    /// A copy of the main log's settings, or `None` if its registry has none.
    pub settings: Option<Settings>,
    /// The highest number that a shard has had.
    pub last_shard: u32,
    /// The topics by name.
    pub topics: BTreeMap<String, Topic>,
    /// The shards by number, including tombstones.
    pub shards: BTreeMap<u32, Shard>,
    /// The agents that the shards name.
    pub holders: BTreeMap<NodeId, Holder>,
    /// The agents that depart once their replicas have moved.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub retiring: BTreeMap<NodeId, Departure>,
}

/// The topics and the placement of their shards. Clones share the content.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Catalog(Arc<Content>);

impl Catalog {
    /// Returns the topics and the placement of their shards.
    pub fn content(&self) -> &Content {
        &self.0
    }

    /// Returns the log time of the last change in microseconds, or zero while topics are not enabled.
    pub fn version(&self) -> u64 {
        self.0.version
    }

    /// Returns whether the cluster has ever enabled topics.
    pub fn is_enabled(&self) -> bool {
        self.0.version > 0
    }

    /// Encodes the catalog as MessagePack with field names.
    pub fn encode(&self) -> Vec<u8> {
        codec::encode_named(&*self.0)
    }

    /// Decodes the result of [`encode`](Self::encode). Fails if the content is inconsistent.
    pub fn decode(bytes: &[u8]) -> Result<Self, codec::Malformed> {
        let content: Content = codec::decode(bytes, "catalog")?;
        if content.is_consistent() { Ok(Self(Arc::new(content))) } else { Err(codec::Malformed("catalog")) }
    }

    /// Applies a registry entry: its command for the catalog, if any, and its effect on `registry`.
    pub fn apply_registry_entry(&mut self, registry: &Registry, time: Wall, command: Option<CatalogCommand>) {
        if command.is_none() && !self.is_enabled() {
            return;
        }
        let mut next = Content::clone(&self.0);
        // A recovered catalog must overtake the placements that the shards have logged, even if the clock is behind.
        let followed =
            if let Some(CatalogCommand::Follow { placement, .. }) = &command { placement.version } else { 0 };
        let version = u64::try_from(time.0).unwrap_or(0).max(next.version.max(followed).saturating_add(1));
        if let Some(command) = command {
            next.execute(registry, command, version);
        }
        next.copy_from(registry);
        next.remove_finished();
        if next != *self.0 {
            // A replacement brings its own version, which may be later than this entry's time.
            next.version = version.max(next.version);
            self.0 = Arc::new(next);
        }
    }
}

impl Content {
    /// Returns the topic that has the shard `number`, with its name.
    pub fn topic_of(&self, number: u32) -> Option<(&str, &Topic)> {
        let (name, topic) = self.topics.iter().find(|(_, topic)| topic.shards().contains(&number))?;
        Some((name, topic))
    }

    /// Returns the settings of compaction of the topic `name`, if it begins with `first_shard`.
    pub(crate) fn compaction_of(&self, name: &str, first_shard: u32) -> Option<Compaction> {
        self.topics.get(name).filter(|topic| topic.first_shard == first_shard)?.options.compaction
    }

    /// Returns the shards that are not tombstones.
    pub fn live_shards(&self) -> impl Iterator<Item = (u32, &Shard)> {
        self.shards.iter().filter(|(_, shard)| !shard.is_deleted).map(|(number, shard)| (*number, shard))
    }

    /// Returns the shards of which `node` holds a replica, without tombstones.
    pub(crate) fn held_by(&self, node: NodeId) -> impl Iterator<Item = (u32, &Shard)> {
        self.live_shards().filter(move |(_, shard)| shard.holders.contains(&node))
    }

    pub(crate) fn is_draining(&self, node: NodeId) -> bool {
        self.holders.get(&node).is_some_and(|holder| holder.is_draining)
    }

    pub(crate) fn is_gone(&self, node: NodeId) -> bool {
        self.holders.get(&node).is_some_and(|holder| holder.is_gone)
    }

    /// Returns whether every topic has a valid size, and all its shards unless it is being deleted.
    fn is_consistent(&self) -> bool {
        self.topics.iter().all(|(name, topic)| {
            let is_whole = || topic.shards().all(|number| self.shards.contains_key(&number));
            topic.options.check(name).is_ok() && (topic.phase == Phase::Deleting || is_whole())
        })
    }

    fn topic_mut(&mut self, first_shard: u32) -> Option<&mut Topic> {
        self.topics.values_mut().find(|topic| topic.first_shard == first_shard)
    }

    fn live_shard_mut(&mut self, number: u32) -> Option<&mut Shard> {
        self.shards.get_mut(&number).filter(|shard| !shard.is_deleted)
    }

    /// Executes a command. `version` is the version that the catalog gets if it changes.
    fn execute(&mut self, registry: &Registry, command: CatalogCommand, version: u64) {
        match command {
            // Copying the level from the registry changes the empty catalog, which gives it a version.
            CatalogCommand::Enable => {}
            CatalogCommand::Create { name, replicas, nonce, record_bytes_max, placement, traits } => {
                let TopicTraits { kafka, compaction } = *traits;
                let (name, alias) =
                    (kafka_names::native(&name).into_owned(), kafka_names::is_alias(&name).then_some(name));
                let mut options = TopicOptions::new(placement.len() as u32).replicas(replicas);
                options.compaction = compaction;
                let (Some(last_shard), Ok(())) = (self.last_shard.checked_add(options.shards), options.check(&name))
                else {
                    return;
                };
                if self.topics.contains_key(&name) || last_shard == u32::MAX {
                    return;
                }
                let first_shard = self.last_shard + 1;
                let topic = Topic {
                    first_shard,
                    options,
                    nonce,
                    record_bytes_max,
                    phase: Phase::Creating,
                    alias,
                    kafka,
                    kafka_config: KafkaConfig::default(),
                };
                let shards = topic.shards().zip(placement);
                self.shards.extend(shards.map(|(number, target)| (number, new_shard(registry, nonce, number, target))));
                self.topics.insert(name, topic);
                self.last_shard = last_shard;
            }
            CatalogCommand::Ready { first_shard } => {
                if let Some(topic) = self.topic_mut(first_shard).filter(|topic| topic.phase == Phase::Creating) {
                    topic.phase = Phase::Ready;
                }
            }
            CatalogCommand::Alter { first_shard, settings } => {
                let Some(topic) = self.topic_mut(first_shard) else { return };
                // Readers and backups rely on a topic being compacted for its whole life, or never.
                topic.options.compaction = topic.options.compaction.map(|old| settings.compaction.unwrap_or(old));
                topic.kafka_config = settings.kafka_config;
            }
            CatalogCommand::Delete { first_shard } => {
                let Some(topic) = self.topic_mut(first_shard) else { return };
                topic.phase = Phase::Deleting;
                let numbers = topic.shards();
                self.shards.range_mut(numbers).for_each(|(_, shard)| shard.is_deleted = true);
            }
            CatalogCommand::Released { node, shards } => {
                for number in shards {
                    let Some(shard) = self.shards.get_mut(&number) else { continue };
                    shard.former.remove(&node);
                    if shard.is_deleted {
                        shard.holders.remove(&node);
                    }
                }
            }
            CatalogCommand::Place(changes) => {
                for TargetChange { shard, target, lost } in changes {
                    if let Some(shard) = self.live_shard_mut(shard).filter(|_| !target.is_empty()) {
                        shard.lost.extend(lost);
                        shard.set_target(target, version);
                    }
                }
            }
            CatalogCommand::Settled(moves) => {
                for (number, placed) in moves {
                    self.live_shard_mut(number)
                        .filter(|shard| shard.placed == placed)
                        .into_iter()
                        .for_each(Shard::settle);
                }
            }
            CatalogCommand::Follow { shard, placement: Placement { version, target }, members } => {
                let is_valid = !target.is_empty() && !members.is_empty();
                if let Some(shard) = self.live_shard_mut(shard).filter(|shard| is_valid && shard.placed < version) {
                    shard.add_holders(members.iter().chain(&target).copied());
                    (shard.target, shard.placed, shard.previous) = (target, version, members.into_iter().collect());
                }
            }
            CatalogCommand::Evict { node, shards } => {
                for number in shards {
                    if let Some(shard) = self.live_shard_mut(number).filter(|shard| !shard.holders.contains(&node)) {
                        shard.former.insert(node);
                    }
                }
            }
            CatalogCommand::Adopt { shard, log_id, node } => {
                if let Some(shard) = self.shards.get_mut(&shard).filter(|shard| shard.may_adopt(&log_id)) {
                    shard.adopt(log_id, node, version);
                }
            }
            CatalogCommand::Decline { shard, log_id } => {
                if let Some(shard) = self.shards.get_mut(&shard).filter(|shard| shard.may_adopt(&log_id)) {
                    shard.supersede(log_id);
                }
            }
            CatalogCommand::Replace { catalog } => {
                if let Ok(catalog) = Catalog::decode(&catalog) {
                    *self = Arc::unwrap_or_clone(catalog.0);
                }
            }
            CatalogCommand::Rebuild { node, shards } => {
                for number in shards {
                    self.live_shard_mut(number).into_iter().for_each(|shard| shard.begin_rebuild(node, version));
                }
            }
            CatalogCommand::Readmit(readmissions) => {
                for it in readmissions {
                    self.live_shard_mut(it.shard).into_iter().for_each(|shard| shard.readmit(it, version));
                }
            }
            CatalogCommand::Retire { node, departure: Some(departure) } => drop(self.retiring.insert(node, departure)),
            CatalogCommand::Retire { node, departure: None } => drop(self.retiring.remove(&node)),
        }
    }

    fn copy_from(&mut self, registry: &Registry) {
        (self.level, self.settings) = (registry.level(), registry.settings().cloned());
        let is_registered = |node: &NodeId| registry.node(*node).is_some();
        self.retiring.retain(|node, _| is_registered(node));
        for shard in self.shards.values_mut() {
            shard.former.retain(is_registered);
            shard.lost.retain(is_registered);
            shard.rebuilds.retain(|node, _| is_registered(node));
        }
        let named = self.shards.values().flat_map(Shard::named);
        let holder = |node: NodeId| {
            let registered = registry.node(node).map(|registration| &registration.name);
            let name = registered.or_else(|| self.holders.get(&node).map(|holder| &holder.name));
            let name = name.cloned().unwrap_or_default();
            (node, Holder { name, is_draining: registry.is_draining(node), is_gone: registered.is_none() })
        };
        self.holders = named.collect::<BTreeSet<NodeId>>().into_iter().map(holder).collect();
    }

    /// Removes the tombstones without replicas, and frees the names of deleted topics.
    ///
    /// A removed holder may still run, and form a majority with one that has missed the deletion. It therefore counts
    /// until no other holder remains.
    fn remove_finished(&mut self) {
        let gone: BTreeSet<NodeId> = self.holders.keys().copied().filter(|node| self.is_gone(*node)).collect();
        self.shards.retain(|_, shard| {
            if shard.is_deleted && shard.holders.is_subset(&gone) {
                shard.holders.clear();
            }
            !shard.is_deleted || !shard.holders.is_empty() || !shard.former.is_empty()
        });
        let may_serve = |topic: &Topic| self.shards.range(topic.shards()).any(|(_, shard)| shard.may_have_quorum());
        self.topics.retain(|_, topic| topic.phase != Phase::Deleting || may_serve(topic));
        let named: BTreeSet<NodeId> = self.shards.values().flat_map(Shard::named).collect();
        self.holders.retain(|node, _| named.contains(node));
    }
}

fn new_shard(registry: &Registry, nonce: [u8; 16], number: u32, target: Vec<NodeId>) -> Shard {
    let name = |node: &NodeId| registry.node(*node).map(|registration| registration.name.clone()).unwrap_or_default();
    Shard {
        log_id: xxh3_128(&[&nonce[..], &number.to_le_bytes()].concat()).to_le_bytes(),
        initial_members: target.iter().map(|node| (*node, name(node))).collect(),
        holders: target.iter().copied().collect(),
        target,
        ..Shard::default()
    }
}

impl Machine for Catalog {
    const SECTION: u16 = 0x800C;

    /// Does nothing. The catalog depends on the registry, so [`State`](super::State) applies its entries separately.
    fn apply(&mut self, _at: &ApplyContext, _entry: &Entry) -> Result<(), String> {
        Ok(())
    }

    fn items(&self) -> usize {
        let Content { topics, shards, holders, retiring, .. } = &*self.0;
        if self.is_enabled() { 1 + topics.len() + shards.len() + holders.len() + retiring.len() } else { 0 }
    }

    fn save<E>(&self, sink: &mut dyn FnMut(&[u8]) -> Result<(), E>) -> Result<(), E> {
        let Content { version, level, settings, last_shard, topics, shards, holders, retiring } =
            Content::clone(&self.0);
        std::iter::once(Item::Head { version, level, settings, last_shard })
            .chain(topics.into_iter().map(|(name, topic)| Item::Topic(name, topic)))
            .chain(shards.into_iter().map(|(number, shard)| Item::Shard(number, shard)))
            .chain(holders.into_iter().map(|(node, holder)| Item::Holder(node, holder)))
            .chain(retiring.into_iter().map(|(node, departure)| Item::Retiring(node, departure)))
            .try_for_each(|item| sink(&codec::encode_named(&item)))
    }

    fn load(&mut self, item: &[u8]) -> Option<()> {
        let content = Arc::make_mut(&mut self.0);
        match codec::decode(item, "catalog item").ok()? {
            Item::Head { version, level, settings, last_shard } => {
                *content = Content { version, level, settings, last_shard, ..Content::default() };
            }
            Item::Topic(name, topic) => drop(content.topics.insert(name, topic)),
            Item::Shard(number, shard) => drop(content.shards.insert(number, shard)),
            Item::Holder(node, holder) => drop(content.holders.insert(node, holder)),
            Item::Retiring(node, departure) => drop(content.retiring.insert(node, departure)),
        }
        self.is_enabled().then_some(())
    }
}

/// One item of the catalog's checkpoint section. `Head` comes first.
#[derive(Serialize, Deserialize)]
enum Item {
    Head { version: u64, level: u32, settings: Option<Settings>, last_shard: u32 },
    Topic(String, Topic),
    Shard(u32, Shard),
    Holder(NodeId, Holder),
    Retiring(NodeId, Departure),
}

#[cfg(test)]
mod tests;
