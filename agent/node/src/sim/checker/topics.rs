//! Checks what agents do with the folders of shards against the committed catalog, and the keys of shards' records.

use super::InvariantChecker;
use super::topic_observations::{KeyOrder, KnownShard};
use crate::machine::catalog::Content;
use crate::machine::catalog_command::CatalogCommand;
use crate::machine::registry::Command;
use crate::node::{Bootstrap, ShardKey, StoredCatalog};
use crate::sim::invariant::Invariant;
use crate::sim::logs::LogName;
use crate::sim::machine::Machine;
use crate::sim::shard_files;
use quorate_protocol::codec;
use quorate_protocol::topics::shard_index;
use quorate_raft::wal::{Entry, EntryKind};
use quorate_raft::{Configuration, NodeId};
use std::collections::BTreeMap;

impl KnownShard {
    /// Returns the shard's committed configuration, or the one that its first entry will have.
    pub(in crate::sim) fn configuration(&self, checkers: &BTreeMap<ShardKey, InvariantChecker>) -> Configuration {
        checkers.get(&self.key).and_then(InvariantChecker::configuration).cloned().unwrap_or_else(|| {
            let voters = self.initial_members.iter().copied().collect();
            Configuration { voters, ..Configuration::default() }
        })
    }
}

impl InvariantChecker {
    /// Creates the checker of a shard. `self` is the checker of the main log.
    pub(in crate::sim) fn for_shard(&self, key: ShardKey) -> Self {
        let position = self.known_shard(key).map(|shard| (key.number - shard.topic.start, shard.topic.len() as u32));
        Self {
            log: LogName::Shard(key),
            key_order: KeyOrder { position, ..KeyOrder::default() },
            dead: self.dead.clone(),
            ..Self::new(self.replace_after, self.stores.clock_rate_max)
        }
    }

    /// Returns the committed catalog.
    pub(in crate::sim) fn catalog(&self) -> &Content {
        self.topics.catalog.content()
    }

    /// Iterates over all shards that were ever created.
    pub(in crate::sim) fn known_shards(&self) -> impl Iterator<Item = &KnownShard> {
        self.topics.shards.values()
    }

    pub(in crate::sim) fn known_shard(&self, key: ShardKey) -> Option<&KnownShard> {
        self.topics.shards.get(&key.number).filter(|shard| shard.key == key)
    }

    /// Whether the log lists the node as a member of the cluster.
    pub(in crate::sim) fn is_registered(&self, node: NodeId) -> bool {
        self.topics.registry.node(node).is_some()
    }

    /// Records the effect of a committed entry on the catalog.
    pub(super) fn record_catalog(&mut self, entry: &Entry) {
        let topics = &mut self.topics;
        if entry.header().kind == EntryKind::Founding
            && let Ok(bootstrap) = codec::decode::<Bootstrap>(&entry.payload(), "bootstrap entry")
        {
            bootstrap.founders().cloned().for_each(|member| topics.registry.command(Command::Register(member)));
        }
        if entry.header().kind != EntryKind::Registry {
            return;
        }
        let Ok(command) = codec::decode::<Command>(&entry.payload(), "registry") else { return };
        let change = command.clone().into_catalog_change();
        if let Some(CatalogCommand::Delete { first_shard }) = change {
            let of_topic = topics.shards.values_mut().filter(|shard| shard.topic.start == first_shard);
            of_topic.for_each(|shard| shard.is_deleted = true);
        }
        topics.registry.command(command);
        let before = topics.catalog.clone();
        topics.catalog.apply_registry_entry(&topics.registry, entry.header().time, change);
        topics.versions.insert(topics.catalog.version(), topics.catalog.clone());
        for (number, shard) in topics.catalog.content().live_shards() {
            let Some((_, topic)) = topics.catalog.content().topic_of(number) else { continue };
            let known = topics.shards.entry(number).or_insert_with(|| KnownShard {
                key: ShardKey { number, seed: shard.seed() },
                topic: topic.shards(),
                target: Vec::new(),
                initial_members: shard.target.clone(),
                is_deleted: false,
                is_reported_deleted: false,
            });
            known.target.clone_from(&shard.target);
        }
        self.count_moves(before.content());
    }

    /// Checks that a catalog that an agent stores was committed, and is no older than the one that it replaces. The
    /// newest version is exempt, because the agent may report that it has applied it only after the save.
    pub(in crate::sim) fn on_catalog_save(&mut self, by: &Machine, saved: &StoredCatalog) {
        let (version, before) = (saved.catalog.version(), by.catalog.as_ref().map_or(0, |old| old.catalog.version()));
        self.check(version >= before, Invariant::CatalogTrue, || {
            format!("{} replaces version {before} of the catalog with version {version}", by.name)
        });
        let is_known = version == 0 || version > self.topics.catalog.version();
        let is_true = is_known || self.topics.versions.get(&version) == Some(&saved.catalog);
        self.check(is_true, Invariant::CatalogTrue, || {
            format!("{} stores version {version} of the catalog, which was never committed", by.name)
        });
    }

    /// Checks a node's request to create a folder.
    pub(in crate::sim) fn on_folder_create(&mut self, by: &Machine, key: ShardKey) {
        self.check_replica_is_wanted(by, key, false);
        self.check(by.is_saved_holder(key), Invariant::CatalogDurable, || {
            format!("{} creates a replica of shard {key}, but its catalog file does not name it as a holder", by.name)
        });
    }

    /// Checks a node's request to open a folder.
    pub(in crate::sim) fn on_folder_open(&mut self, by: &Machine, key: ShardKey, is_reset: bool) {
        let is_open = by.replica(LogName::Shard(key)).is_some();
        self.check_replica_is_wanted(by, key, is_open && is_reset);
        let is_noted = by.catalog.as_ref().is_some_and(|saved| saved.created.contains(&key.seed));
        self.check(is_noted, Invariant::CatalogDurable, || {
            format!("{} opens shard {key} before its catalog file lists the folder", by.name)
        });
        // A node that has stopped a replica to delete it opens it again if the order goes away with its own removal.
        let is_withdrawn = is_open && !by.is_saved_holder(key);
        self.check(
            (is_open == is_reset || is_withdrawn) && shard_files::exists(&by.disk, key),
            Invariant::NoCrash,
            || format!("{} opens shard {key} twice, or without a folder", by.name),
        );
    }

    /// A replica that `is_running` may reset its log before the node learns that the shard's deletion has been saved.
    fn check_replica_is_wanted(&mut self, by: &Machine, key: ShardKey, is_running: bool) {
        let was_deleted = by.shards.get(&key).is_some_and(|folder| folder.is_deleted);
        self.check(!was_deleted, Invariant::DeletedStaysDeleted, || {
            format!("{} brings back shard {key}, which it has deleted", by.name)
        });
        let is_listed = by.saved_shard(key).is_some_and(|shard| is_running || !shard.is_deleted);
        self.check(is_listed, Invariant::CatalogDurable, || {
            format!("{} starts a replica of shard {key}, but its catalog file does not list that shard", by.name)
        });
        self.check(self.known_shard(key).is_some(), Invariant::CatalogTrue, || {
            format!("{} starts a replica of shard {key}, which no committed entry has created", by.name)
        });
    }

    /// Checks a node's request to delete the folder of a replica that has moved away.
    pub(in crate::sim) fn on_folder_release(&mut self, by: &Machine, key: ShardKey) {
        let is_former = |file: &Option<StoredCatalog>| {
            let shard = file.as_ref().and_then(|saved| saved.catalog.content().shards.get(&key.number));
            shard.is_some_and(|shard| shard.former.contains(&by.node))
        };
        // A removal takes the order out of the catalog. The node may not know yet that this version is saved.
        let was_former = is_former(&by.replaced_catalog) && !self.is_registered(by.node);
        self.check(is_former(&by.catalog) || was_former, Invariant::CatalogDurable, || {
            format!("{} releases shard {key}, but its catalog file does not name it as a former holder", by.name)
        });
    }

    /// Checks a node's request to delete the folder of a deleted shard.
    pub(in crate::sim) fn on_folder_delete(&mut self, by: &Machine, key: ShardKey) {
        let is_ordered = self.known_shard(key).is_some_and(|shard| shard.is_deleted);
        self.check(is_ordered, Invariant::DeletedByOrder, || {
            format!("{} deletes shard {key}, which no committed entry has deleted", by.name)
        });
        self.check(!by.is_saved_holder(key), Invariant::CatalogDurable, || {
            format!("{} deletes shard {key}, but its catalog file still names it as a holder", by.name)
        });
    }

    /// Checks, when a delete has reported success, that the remaining replicas of each shard are no majority. A replica
    /// remains if its folder exists, or if its agent would create it. Agents that were removed do not count.
    pub(in crate::sim) fn on_topic_deleted(
        &mut self,
        machines: &[Machine],
        checkers: &BTreeMap<ShardKey, Self>,
        first_shard: u32,
    ) {
        let shards: Vec<KnownShard> = self.known_shards().filter(|s| s.topic.start == first_shard).cloned().collect();
        for shard in &shards {
            let key = shard.key;
            let may_create = |m: &Machine| m.is_saved_holder(key) && !m.shards.contains_key(&key);
            let members = machines.iter().filter(|m| self.is_registered(m.node));
            let remaining = members.filter(|m| shard_files::exists(&m.disk, key) || may_create(m));
            let (names, nodes): (Vec<&str>, Vec<NodeId>) = remaining.map(|m| (m.name.as_str(), m.node)).unzip();
            let has_quorum = shard.configuration(checkers).is_true_of_a_quorum(|node| nodes.contains(&node));
            self.check(!has_quorum, Invariant::DeleteIsFinal, || {
                format!("a delete reports success, but {names:?} still hold shard {key}")
            });
            self.topics.shards.entry(key.number).and_modify(|shard| shard.is_reported_deleted = true);
        }
    }

    /// Records that the client does not know whether these values were appended. Later values of their key may
    /// therefore be committed first.
    pub(in crate::sim) fn on_abandoned(&mut self, first_value: u64, count: u64) {
        self.key_order.abandoned.extend(first_value..first_value + count);
    }

    /// Checks that a committed record of a shard belongs there, and follows the earlier records of its key.
    pub(super) fn check_record_key(&mut self, key: &str, value: u64) {
        let Some((index, shards)) = self.key_order.position.filter(|_| !key.is_empty()) else { return };
        let expected = shard_index(key.as_bytes(), shards);
        self.check(expected == index, Invariant::KeyOrder, || {
            format!("the key {key} is committed in shard {index} of its topic, but belongs to shard {expected}")
        });
        if !self.key_order.abandoned.contains(&value) {
            let last = self.key_order.last.insert(key.to_owned(), value);
            self.check(last < Some(value), Invariant::KeyOrder, || {
                format!("value {value} of the key {key} is committed after {last:?}")
            });
        }
    }
}
