//! Decides what each name means to Kafka clients. Stores the settings of the Kafka ports, and the names that were deleted
//! or created as streams.
//!
//! A deletion has two steps, because agents cache their lookups and still append to the stream for a moment. Those
//! records must vanish with the others.

use super::catalog::{Content, Phase, Topic};
use super::catalog_command::CatalogCommand;
use super::consumers::Consumers;
use super::kafka_command::KafkaCommand;
use super::keys::{Keys, qualified};
use super::log::LogMachine;
use super::old_levels;
use super::paged_map::{self, NEVER, PagedMap};
use super::registry::Command;
use super::traits::{ApplyContext, Machine};
use quorate_protocol::access::team_of;
use quorate_protocol::api::kafka_lookup::{Lookup, Meaning, NAMES_MAX, StreamView};
use quorate_protocol::codec;
use quorate_protocol::kafka_config::KafkaConfig;
use quorate_protocol::kafka_names::{self, STORE, created_key};
use quorate_protocol::kafka_settings::KafkaSettings;
use quorate_protocol::producer_epoch::{ProducerEpoch, split_incarnation};
use quorate_raft::wal::Entry;
use serde::{Deserialize, Serialize};

/// The maximum number of created streams. They take at most 14 MiB, plus their settings.
pub(crate) const CREATED_MAX: u64 = 65_536;
/// The number of later changes after which a deleted name is forgotten, unless its stream has had records. The limit on
/// streams bounds those names.
const DELETION_RETENTION: u64 = 65_536;
/// The deadline by which the map finds the names that are being deleted. All incarnations are higher.
const DELETING: u64 = 0;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
enum Status {
    /// The name was created as a stream.
    Created,
    Deleting,
    #[default]
    Deleted,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Name {
    name: Box<str>,
    status: Status,
    /// The nonce of the request that has created the stream, or the topic that was deleted last.
    #[serde(with = "serde_bytes")]
    creator: [u8; 16],
    /// The version at the last deletion, or zero.
    incarnation: u64,
    /// The offset before which the stream's records are hidden, and their number.
    start: u64,
    hidden_records: u64,
    follows_shards: bool,
    #[serde(default, skip_serializing_if = "KafkaConfig::is_empty")]
    config: KafkaConfig,
}

impl Name {
    fn hide_records(&mut self, log: &LogMachine) {
        self.start = log.next_offset();
        self.hidden_records = log.next_in(&self.name) - 1;
    }

    fn has_visible_records(&self, log: &LogMachine) -> bool {
        log.next_in(&self.name) - 1 > self.hidden_records
    }
}

impl paged_map::Item for Name {
    fn key(&self) -> &[u8] {
        self.name.as_bytes()
    }

    fn weight(&self) -> u64 {
        (self.status == Status::Created).into()
    }

    fn deadline(&self) -> u64 {
        match self.status {
            Status::Deleting => DELETING,
            Status::Deleted if self.hidden_records == 0 => self.incarnation.saturating_add(DELETION_RETENTION),
            Status::Deleted | Status::Created => NEVER,
        }
    }
}

/// The other state that the meaning of a name depends on.
#[derive(Clone, Copy)]
pub(crate) struct Sources<'a> {
    pub(crate) level: u32,
    pub(crate) log: &'a LogMachine,
    pub(crate) keys: &'a Keys,
    pub(crate) catalog: &'a Content,
}

impl Sources<'_> {
    /// Returns the topic with the Kafka name `name`.
    pub(crate) fn topic(&self, name: &str) -> Option<&Topic> {
        let (native, topic) = self.catalog.topics.get_key_value(&*kafka_names::native(name))?;
        (topic.alias.as_ref().unwrap_or(native) == name).then_some(topic)
    }
}

/// The Kafka ports' state in the main log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KafkaNames {
    /// The number of changes.
    version: u64,
    settings: KafkaSettings,
    names: PagedMap<Name>,
}

impl KafkaNames {
    pub(crate) fn settings(&self) -> KafkaSettings {
        self.settings
    }

    pub(crate) fn incarnation(&self, name: &str) -> u64 {
        self.names.get(name.as_bytes()).map_or(0, |known| known.incarnation)
    }

    /// Returns the settings of the stream `name`, or `None` if storing them would add a created stream.
    pub(crate) fn config(&self, name: &str) -> Option<&KafkaConfig> {
        self.names.get(name.as_bytes()).map(|known| &known.config)
    }

    pub(crate) fn created_count(&self) -> u64 {
        self.names.weight()
    }

    /// Returns a page of the created streams.
    pub(crate) fn created_after(&self, after: String) -> Vec<String> {
        let later = self.names.list(Vec::new(), Some(after.into()));
        let created = later.filter(|known| known.status == Status::Created);
        created.take(NAMES_MAX).map(|known| known.name.to_string()).collect()
    }

    /// Returns whether the request with `nonce` has created `name`, as a stream or as a topic that is deleted by now.
    pub(crate) fn is_created_by(&self, name: &str, nonce: [u8; 16]) -> bool {
        self.names.get(name.as_bytes()).is_some_and(|known| known.creator == nonce)
    }

    /// Iterates over the names that await [`KafkaCommand::EndDeletions`], with their incarnations.
    pub(crate) fn deleting(&self) -> impl Iterator<Item = (&str, u64)> {
        self.names.due(DELETING).map(|known| (&*known.name, known.incarnation))
    }

    /// Returns whether the producer `name` of `client` writes to a stream that was deleted since it was looked up.
    pub(crate) fn has_ended(&self, client: &str, name: &str, claim: u64) -> bool {
        if self.names.len() == 0 || team_of(client).is_some() {
            return false;
        }
        let written = ProducerEpoch::parse(name, claim).map(|epoch| split_incarnation(epoch.topic));
        written.is_some_and(|(stream, incarnation)| incarnation < self.incarnation(stream))
    }

    /// Answers the lookup of `client`.
    pub(crate) fn look_up(&self, from: Sources<'_>, client: &str, names: &[String]) -> Lookup {
        let meaning = |name: &String| match team_of(client) {
            None => self.meaning(from, name),
            Some(_) if from.topic(name).is_some() => Meaning::Topic { incarnation: 0 },
            Some(team) => self.meaning_for_team(from, team, name),
        };
        let version = Some(self.version + u64::from(from.catalog.last_shard));
        Lookup { version, settings: self.settings, meanings: names.iter().take(NAMES_MAX).map(meaning).collect() }
    }

    /// Returns what `name`, which is no topic, means to the members of `team`. No deletion hides their records.
    fn meaning_for_team(&self, from: Sources<'_>, team: &str, name: &str) -> Meaning {
        let known = self.names.get(name.as_bytes());
        let is_implicit = from.log.stream(&format!("{team}/{name}")).is_none();
        // A running producer would start a stream, which would keep the admin from creating the topic again.
        if is_implicit
            && known.is_some()
            && self.settings.has_own_topics()
            && let deleted @ (Meaning::Deleting | Meaning::Absent) = self.meaning(from, name)
        {
            return deleted;
        }
        let follows_shards = known.is_some_and(|known| known.follows_shards);
        Meaning::Stream(StreamView { is_implicit, follows_shards, ..StreamView::default() })
    }

    /// Returns what `name` means to a client without a team.
    pub(crate) fn meaning(&self, from: Sources<'_>, name: &str) -> Meaning {
        if let Some(topic) = from.topic(name) {
            let is_deleting = topic.phase == Phase::Deleting && old_levels::has_kafka_deletions(from.level);
            return if is_deleting {
                Meaning::Deleting
            } else {
                Meaning::Topic { incarnation: self.incarnation(name) }
            };
        }
        let Some(known @ &Name { incarnation, start, follows_shards, .. }) = self.names.get(name.as_bytes()) else {
            let is_remembered = || from.keys.get(&qualified(STORE, &created_key(name))).is_some();
            let is_implicit = from.log.stream(name).is_none() && !is_remembered();
            if is_implicit && self.settings.has_own_topics() {
                return Meaning::Absent;
            }
            return Meaning::Stream(StreamView { is_implicit, ..StreamView::default() });
        };
        match known.status {
            Status::Deleting => Meaning::Deleting,
            Status::Deleted if !known.has_visible_records(from.log) => Meaning::Absent,
            _ => {
                let batch_bytes_max = known.config.batch_bytes_max();
                Meaning::Stream(StreamView { incarnation, start, follows_shards, is_implicit: false, batch_bytes_max })
            }
        }
    }

    /// Applies a registry command, which the catalog has not applied yet.
    pub(crate) fn apply_registry_command(&mut self, from: Sources<'_>, consumers: &mut Consumers, command: &Command) {
        match command {
            Command::Kafka(command) => self.execute(from, consumers, command.clone()),
            Command::Catalog(CatalogCommand::Delete { first_shard }) if old_levels::has_kafka_deletions(from.level) => {
                if let Some((native, topic)) = from.catalog.topic_of(*first_shard) {
                    self.topic_deleted(from.log, consumers, topic.alias.as_deref().unwrap_or(native), topic.nonce);
                }
            }
            _ => {}
        }
    }

    fn execute(&mut self, from: Sources<'_>, consumers: &mut Consumers, command: KafkaCommand) {
        self.version += 1;
        match command {
            KafkaCommand::Configure(settings) => self.settings = settings,
            // A stream's first record may have been appended since the leader validated a creation.
            KafkaCommand::CreateStream { name, .. } if !self.meaning(from, &name).is_free() => {}
            KafkaCommand::CreateStream { name, nonce } => {
                let mut created = Name { status: Status::Created, creator: nonce, ..self.get_or_new(&name) };
                if created.incarnation > 0 {
                    created.hide_records(from.log);
                }
                self.names.insert(created);
            }
            KafkaCommand::BeginDeletion { name, first_shard } => {
                let mut deleting =
                    Name { status: Status::Deleting, incarnation: self.version, ..self.get_or_new(&name) };
                deleting.creator = from.topic(&name).map_or(deleting.creator, |topic| topic.nonce);
                deleting.follows_shards |= first_shard.is_some();
                self.names.insert(deleting);
            }
            KafkaCommand::AlterStream { name, config } => {
                let status = self.names.get(name.as_bytes()).map_or(Status::Created, |known| known.status);
                self.names.insert(Name { status, config, ..self.get_or_new(&name) });
            }
            KafkaCommand::EndDeletions(names) => {
                for name in names {
                    let known = self.get_or_new(&name);
                    if known.status == Status::Deleting {
                        self.end_deletion(from.log, consumers, known);
                    }
                }
            }
        }
    }

    /// Records that a native client has deleted the topic `name`. That uncovers its stream if it has records.
    fn topic_deleted(&mut self, log: &LogMachine, consumers: &mut Consumers, name: &str, creator: [u8; 16]) {
        self.version += 1;
        let known = Name { incarnation: self.version, follows_shards: true, creator, ..self.get_or_new(name) };
        if known.has_visible_records(log) {
            self.names.insert(known);
        } else {
            self.end_deletion(log, consumers, known);
        }
    }

    fn end_deletion(&mut self, log: &LogMachine, consumers: &mut Consumers, mut known: Name) {
        known.status = Status::Deleted;
        known.config = KafkaConfig::default();
        known.hide_records(log);
        consumers.remove_group_offsets(&known.name);
        self.names.insert(known);
        let is_unused = |old: &&Name| old.status == Status::Deleted && log.stream(&old.name).is_none();
        let expired = Vec::from_iter(self.names.due(self.version).filter(is_unused).map(|old| old.name.clone()));
        for name in expired {
            self.names.remove(name.as_bytes());
        }
    }

    fn get_or_new(&self, name: &str) -> Name {
        self.names.get(name.as_bytes()).cloned().unwrap_or_else(|| Name { name: name.into(), ..Name::default() })
    }
}

/// One item of the checkpoint section, as MessagePack with field names.
#[derive(Serialize, Deserialize)]
enum Item {
    Head { version: u64, settings: KafkaSettings },
    Name(Name),
}

impl Machine for KafkaNames {
    const SECTION: u16 = 0x8017;

    /// Does nothing. The names depend on other machines, so the state applies their entries separately.
    fn apply(&mut self, _: &ApplyContext, _: &Entry) -> Result<(), String> {
        Ok(())
    }

    fn items(&self) -> usize {
        usize::from(self.version > 0) + self.names.len()
    }

    fn save<E>(&self, sink: &mut dyn FnMut(&[u8]) -> Result<(), E>) -> Result<(), E> {
        let head = (self.version > 0).then_some(Item::Head { version: self.version, settings: self.settings });
        let mut items = head.into_iter().chain(self.names.iter().cloned().map(Item::Name));
        items.try_for_each(|item| sink(&codec::encode_named(&item)))
    }

    fn load(&mut self, item: &[u8]) -> Option<()> {
        match codec::decode(item, "Kafka name").ok()? {
            Item::Head { version, settings } => *self = Self { version, settings, names: PagedMap::default() },
            Item::Name(name) => self.names.insert(name),
        }
        (self.version > 0).then_some(())
    }
}

#[cfg(test)]
mod tests;
