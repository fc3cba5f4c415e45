//! The deterministic state machines that every member runs on the log.
//!
//! A state machine is a type in this folder that implements [`Machine`], and is a field of [`State`] with a row in the
//! table of checkpoint sections. A state machine never sees a clock, a socket or a message.
//!
//! The leader validates each entry before proposing it. If a machine still rejects a committed entry, the members have
//! diverged, and the agent stops applying the log.

pub(crate) mod absences;
pub mod access;
pub mod access_command;
mod additions;
pub mod bootstrap;
mod brokers;
pub mod catalog;
pub mod catalog_command;
pub mod checkpoint_marker;
pub(crate) mod command;
pub(crate) mod commit_fences;
pub mod consumers;
mod cow_map;
pub mod dedup;
mod entry_content;
#[cfg(test)]
pub(crate) mod example;
mod group_use;
pub mod hidden;
pub(crate) mod idle;
pub mod internal_command;
pub mod kafka_command;
pub(crate) mod kafka_names;
pub mod keys;
pub mod locks;
pub mod log;
pub mod old_levels;
mod paged_map;
pub(crate) mod pins;
pub mod registry;
pub mod retention;
pub mod round_step;
#[doc(hidden)]
pub mod salvage;
mod sections;
pub mod settings;
pub mod streams;
pub(crate) mod teams;
mod traits;

pub use traits::{ApplyContext, Machine, Sections};

use access::AccessTable;
use brokers::BrokerIds;
use catalog::Catalog;
use command::{CommandContext, CommandHandler, StateView, Validation, handler};
use consumers::Consumers;
use dedup::DedupState;
use entry_content::EntryContent;
use group_use::GroupUse;
use internal_command::InternalCommand;
use kafka_names::{KafkaNames, Sources};
use keys::Keys;
use locks::Locks;
use log::LogMachine;
use pins::Pins;
use quorate_protocol::api::idle::{DropIdle, IdleProtocol};
use quorate_protocol::api::{NoError, Protocol};
use quorate_protocol::codec;
use quorate_protocol::compaction::RoundProtocol;
use quorate_raft::Wall;
use quorate_raft::wal::{Entry, EntryKind};
use registry::Registry;
use retention::RetentionState;
use sections::{ExtraSection, Section, section};

/// The replicated state. Members that have applied the same entries have equal states. A clone takes microseconds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct State {
    /// The registered members and the cluster's settings.
    pub registry: Registry,
    /// The next offset, and the record numbers of each stream.
    pub log: LogMachine,
    /// The retention policy, the holds that delay deletion, and the first offset that is still available.
    pub keep: RetentionState,
    /// The idempotency keys and producers that deduplicate appends.
    pub once: DedupState,
    /// The offsets and leases of consumers.
    pub consumers: Consumers,
    /// The keys of all stores, and the results of recent writes.
    pub keys: Keys,
    /// The locks of all stores.
    pub locks: Locks,
    /// The users' state machines, and the pins that protect records from trimming.
    pub pins: Pins,
    /// The topics and their shards. Only the main log has any.
    pub catalog: Catalog,
    /// The credentials, revocations and grants. Only the main log has any.
    pub access: AccessTable,
    /// The Kafka broker ids of agents.
    pub brokers: BrokerIds,
    /// The last use of each Kafka group. Only the main log has any.
    pub group_use: GroupUse,
    /// The settings of the Kafka ports, and the deleted names. Only the main log has any.
    pub kafka: KafkaNames,
    /// An example state machine, used only in tests.
    #[cfg(test)]
    pub example: example::Tally,
}

/// The checkpoint sections of the state, in ascending order of their numbers. A number is never reused.
///
/// A new section follows the highest one below 0x80FF.
const SECTIONS: &[Section<State>] = &[
    section!(5, Machine, registry),
    section!(6, Machine, log),
    section!(7, Machine, keep),
    section!(8, Machine, once),
    section!(9, Machine, consumers),
    section!(10, ExtraSection, keep.compaction),
    section!(0x8007, ExtraSection, keep),           // the clock of stream policies
    section!(0x8008, ExtraSection, once.producers), // the progress of producers
    section!(0x8009, Machine, keys),
    section!(0x800A, Machine, locks),
    section!(0x800B, Machine, pins),
    section!(0x800C, Machine, catalog),
    section!(0x800D, Machine, access),
    section!(0x800E, ExtraSection),                 // see `additions.rs`
    section!(0x800F, ExtraSection, once.producers), // their earlier appends and epochs
    section!(0x8010, ExtraSection, consumers.fences),
    section!(0x8011, ExtraSection, keep.deletions),
    section!(0x8013, Machine, brokers),
    section!(0x8014, ExtraSection, registry.absences),
    section!(0x8015, ExtraSection, consumers), // their last use
    section!(0x8016, Machine, group_use),
    section!(0x8017, Machine, kafka),
    section!(0x8018, ExtraSection, consumers.fences), // the notes of commits
    section!(0x8019, ExtraSection, consumers),        // their boundaries
    section!(0x801A, ExtraSection, keep.compaction),  // a postponed round
    section!(0x801B, ExtraSection, registry),         // the light agents
    section!(0x801C, ExtraSection, once.ids),         // their fingerprints
    section!(0x801D, ExtraSection, log.contents),
    backup_level_section(0x80FF),
    backup_level_section(0x8100),
    backup_level_section(0x8101),
    #[cfg(test)]
    section!(0xFFFF, Machine, example),
];

/// Returns a checkpoint section that is only read. The backups of 0.1.x list at most level 9 in the registry, and higher
/// levels in such sections, each as one item of four little-endian bytes. The highest level applies.
const fn backup_level_section(kind: u16) -> Section<State> {
    Section {
        kind,
        items: |_| 0,
        save: |_, _| Ok(()),
        load: |state, item| {
            state.registry.command(registry::Command::RaiseLevel { level: u32::from_le_bytes(item.try_into().ok()?) });
            Some(())
        },
    }
}

/// The machines that clients send commands to.
const COMMAND_HANDLERS: &[CommandHandler<State>] = &[
    handler!(locks: Locks),
    handler!(pins: Pins),
    handler!(brokers: BrokerIds),
    handler!(group_use: GroupUse),
    DROP_IDLE,
    REQUEST_ROUND,
    #[cfg(test)]
    handler!(example: example::Tally),
];

/// Handles [`DropIdle`], which changes several state machines.
const DROP_IDLE: CommandHandler<State> = CommandHandler {
    id: IdleProtocol::ID,
    validate: |_, _, body| {
        codec::decode::<DropIdle>(body, "command").map(|_| Validation::Write { is_allowed_on_full_disks: false })
    },
    execute: |state, at, body| {
        let kept = state.drop_idle(at, codec::decode(body, "command")?);
        Ok(codec::encode_named(&Ok::<_, NoError>(kept)))
    },
};

/// Handles the request for a round of compaction, which may be what frees a full disk.
const REQUEST_ROUND: CommandHandler<State> = CommandHandler {
    id: RoundProtocol::ID,
    validate: |_, _, _| Ok(Validation::Write { is_allowed_on_full_disks: true }),
    execute: |state, _, _| Ok(codec::encode_named(&Ok::<_, NoError>(state.keep.request_round().0))),
};

impl State {
    /// Writes the checkpoint sections of all state machines.
    ///
    /// # Errors
    /// Returns the first error from the writer `to`.
    pub fn save<S: Sections>(&self, to: &mut S) -> Result<(), S::Error> {
        sections::save(SECTIONS, self, to)
    }

    /// Returns whether any state machine stores its state in the checkpoint section `kind`.
    #[must_use]
    pub fn has_section(kind: u16) -> bool {
        SECTIONS.iter().any(|section| section.kind == kind)
    }

    /// Loads one item of the checkpoint section `kind`. Returns `None` if the section is unknown or the item is invalid.
    pub fn load(&mut self, kind: u16, item: &[u8]) -> Option<()> {
        let section = SECTIONS.iter().find(|section| section.kind == kind)?;
        (section.load)(self, item)
    }

    /// Returns the handler of the commands that are addressed to `id`, or `None` if this build lacks that machine.
    pub(crate) fn command_handler(id: u16) -> Option<&'static CommandHandler<Self>> {
        COMMAND_HANDLERS.iter().find(|handler| handler.id == id)
    }

    /// Returns the state that a command machine may read, at the given time and lease clock.
    pub fn view(&self, now: Wall, lease_clock_us: u64) -> StateView<'_> {
        StateView::new(&self.log, &self.keep, now, lease_clock_us)
    }

    pub(crate) fn name_sources(&self) -> Sources<'_> {
        Sources { level: self.registry.level(), log: &self.log, keys: &self.keys, catalog: self.catalog.content() }
    }

    pub(crate) fn uses(&self) -> idle::Uses<'_> {
        idle::Uses { consumers: &self.consumers, group_use: &self.group_use }
    }

    /// Drops idle consumers and groups, and returns the names that it has kept.
    pub(crate) fn drop_idle(&mut self, at: &CommandContext<'_>, command: DropIdle) -> Vec<String> {
        idle::drop_idle(&mut self.consumers, &mut self.keys, &self.group_use, at, command)
    }

    /// Returns the highest reading of the lease clock that an applied entry has carried.
    pub fn lease_clock_us(&self) -> u64 {
        self.keep.running_us().max(self.once.lease_clock_us()).max(self.keys.clock_us())
    }

    /// Applies one entry to every machine.
    ///
    /// # Errors
    /// Returns how the entry contradicts the state. The state must not be used after that.
    pub fn apply(&mut self, entry: &Entry) -> Result<(), String> {
        self.apply_with_results(entry).map(drop)
    }

    /// Applies one entry, and returns the encoded result of each client command in it.
    #[inline]
    pub(crate) fn apply_with_results(&mut self, entry: &Entry) -> Result<Vec<Vec<u8>>, String> {
        let at = ApplyContext { level: self.registry.level() };
        let first = self.keep.first();
        self.apply_to_all(&at, entry)?;
        if self.keep.first() > first && old_levels::tracks_deletions(at.level) {
            self.keep.deletions.unreported.get_or_insert(first);
        }
        if entry.header().kind == EntryKind::Registry {
            let command = codec::decode(&entry.payload(), "control entry").map_err(|why| why.to_string())?;
            self.access.apply_registry_command(entry.header().time, at.level, &command);
            let from = Sources { level: at.level, log: &self.log, keys: &self.keys, catalog: self.catalog.content() };
            self.kafka.apply_registry_command(from, &mut self.consumers, &command);
            self.catalog.apply_registry_entry(&self.registry, entry.header().time, command.into_catalog_change());
        }
        let EntryContent::Commands(lease_clock_us, commands) = entry_content::of(&at, entry, |_| false)? else {
            return Ok(Vec::new());
        };
        let mut results = Vec::new();
        for command in commands {
            let InternalCommand::Machine(command) = command else { continue };
            let unknown = || format!("it has a command for state machine {}; upgrade this agent", command.machine);
            let (term, time) = (entry.header().term, entry.header().time);
            let context = CommandContext { client: &command.client, term, time, lease_clock_us };
            let handler = Self::command_handler(command.machine).ok_or_else(unknown)?;
            results.push((handler.execute)(self, &context, &command.body).map_err(|error| error.to_string())?);
        }
        Ok(results)
    }

    fn apply_to_all(&mut self, at: &ApplyContext, entry: &Entry) -> Result<(), String> {
        // The pattern names every field, so that a new machine cannot be forgotten.
        let Self {
            registry,
            log,
            keep,
            once,
            consumers,
            keys,
            locks,
            pins,
            catalog,
            access,
            brokers,
            group_use,
            kafka,
            #[cfg(test)]
            example,
        } = self;
        registry.apply(at, entry)?;
        log.apply(at, entry)?;
        keep.apply_with(entry, pins.clamp(u64::MAX))?;
        once.apply(at, entry)?;
        consumers.apply_with(at, entry, keep)?;
        keys.apply(at, entry)?;
        locks.apply(at, entry)?;
        pins.apply(at, entry)?;
        catalog.apply(at, entry)?;
        access.apply(at, entry)?;
        brokers.apply(at, entry)?;
        group_use.apply(at, entry)?;
        kafka.apply(at, entry)?;
        #[cfg(test)]
        example.apply(at, entry)?;
        Ok(())
    }
}

#[cfg(test)]
pub(crate) mod tests;
