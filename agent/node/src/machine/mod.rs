//! The deterministic state machines that every member runs on the log.
//!
//! A state machine is a type in this folder that implements [`Machine`] and is listed in the table that declares
//! [`State`]. A state machine never sees a clock, a socket or a message.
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
#[cfg(test)]
pub(crate) mod counter;
mod cow_map;
pub mod dedup;
mod entry_content;
pub mod hidden;
pub mod internal_command;
pub mod keys;
pub mod locks;
pub mod log;
mod paged_map;
pub(crate) mod pins;
pub mod registry;
pub mod retention;
pub mod settings;
pub mod streams;
pub mod teams;
mod traits;
mod unlisted_level;

pub use traits::{ApplyContext, Machine, Sections};

use access::AccessTable;
use brokers::BrokerIds;
use catalog::Catalog;
use command::{CommandContext, EncodedMachine, StateView};
use consumers::Consumers;
use dedup::{DedupState, Producers};
use entry_content::EntryContent;
use internal_command::InternalCommand;
use keys::Keys;
use locks::Locks;
use log::LogMachine;
use pins::Pins;
use quorate_protocol::api::{
    LEVEL_FENCING, LevelProtocol, Protocol, allowances::AllowanceProtocol, brokers::BrokerProtocol,
};
use quorate_raft::Wall;
use quorate_raft::wal::{Entry, EntryKind};
use registry::Registry;
use retention::{Deletions, RetentionState};
use traits::OptionalSection;

/// A checkpoint consists of sections, each identified by a number (its kind). This is the highest kind that the first
/// release of Quorate can read.
const RELEASED_SECTION: u16 = 6;

/// Applies an entry to one machine of the table, which may need the lowest pin.
macro_rules! apply {
    ($machine:expr, $at:expr, $entry:expr) => {
        $machine.apply($at, $entry)
    };
    ($machine:expr, $at:expr, $entry:expr, $pins:expr) => {
        $machine.apply_with($entry, $pins.clamp(u64::MAX))
    };
}

/// Declares [`State`] from a table of state machines. The table has four parts: the built-in machines, their
/// [`OptionalSection`]s (`@optional`), the machines whose whole section older releases skip (`@skipped`), and the
/// machines that clients send commands to (`@commands`). A number (the kind) identifies each section of a checkpoint,
/// and the parts are in ascending order of these numbers. The catalog, the access table and [`additions`] come last.
macro_rules! machines {
    (
        $($(#[$doc:meta])* $name:ident: $machine:ty $([reads $other:ident])?,)*
        @optional { $($owner:ident: $optional:ty,)* }
        @skipped { $($(#[$skipped_doc:meta])* $skipped_name:ident: $skipped:ty,)* }
        @commands { $($(#[doc = $command_doc:literal])* $(#[cfg($cfg:meta)])? $command_name:ident: $command_machine:ty,)* }
    ) => {
        /// The replicated state. Members that have applied the same entries have equal states. A clone takes microseconds.
        #[derive(Clone, Debug, Default, PartialEq, Eq)]
        pub struct State {
            $($(#[$doc])* pub $name: $machine,)*
            $($(#[$skipped_doc])* pub $skipped_name: $skipped,)*
            $($(#[doc = $command_doc])* $(#[cfg($cfg)])? pub $command_name: $command_machine,)*
            /// The topics and their shards. Only the main log has any.
            pub catalog: Catalog,
            /// The credentials, revocations and grants. Only the main log has any.
            pub access: AccessTable,
            #[doc(hidden)]
            pub brokers: BrokerIds,
        }

        impl State {
            fn apply_to_all(&mut self, at: &ApplyContext, entry: &Entry) -> Result<(), String> {
                $(apply!(self.$name, at, entry $(, self.$other)?)?;)*
                $(self.$skipped_name.apply(at, entry)?;)*
                $($(#[cfg($cfg)])? self.$command_name.apply(at, entry)?;)*
                Ok(())
            }

            /// Writes the checkpoint sections of all state machines.
            ///
            /// # Errors
            /// Returns the first error from the writer `to`.
            pub fn save<S: Sections>(&self, to: &mut S) -> Result<(), S::Error> {
                $(save_section(&self.$name, to)?;)*
                $(self.$owner.save_section(to)?;)*
                $(save_section(&self.$skipped_name, to)?;)*
                $($(#[cfg($cfg)])? save_section(&self.$command_name, to)?;)*
                save_section(&self.catalog, to)?;
                save_section(&self.access, to)?;
                additions::save(self, to)?;
                self.once.producers.save_extensions(to)?;
                self.consumers.fences.save(to)?;
                save_section(&self.keep.deletions, to)?;
                save_section(&self.brokers, to)?;
                self.registry.absences.save(to)?;
                unlisted_level::save(self, to)
            }

            /// Returns whether any state machine stores its state in the checkpoint section `kind`.
            #[must_use]
            pub fn has_section(kind: u16) -> bool {
                [
                    $(<$machine>::SECTION,)*
                    $(<$skipped>::SECTION,)*
                    $($(#[cfg($cfg)])? <$command_machine>::SECTION,)*
                    $(<$optional>::KIND,)*
                    Catalog::SECTION,
                    AccessTable::SECTION,
                    additions::SECTION,
                    Producers::EXTENSIONS,
                    commit_fences::SECTION,
                    Deletions::SECTION,
                    BrokerIds::SECTION,
                    absences::SECTION,
                    unlisted_level::CAPPED_SECTION,
                    unlisted_level::SECTION,
                ]
                .contains(&kind)
            }

            /// Loads one item of the checkpoint section `kind`. Returns `None` if the section is unknown or the item is invalid.
            pub fn load(&mut self, kind: u16, item: &[u8]) -> Option<()> {
                match kind {
                    $(<$machine>::SECTION => self.$name.load(item),)*
                    $(<$skipped>::SECTION => self.$skipped_name.load(item),)*
                    $($(#[cfg($cfg)])? <$command_machine>::SECTION => self.$command_name.load(item),)*
                    $(<$optional>::KIND => self.$owner.load_item(item),)*
                    Catalog::SECTION => self.catalog.load(item),
                    AccessTable::SECTION => self.access.load(item),
                    additions::SECTION => additions::load(self, item),
                    Producers::EXTENSIONS => self.once.producers.load_extension(item),
                    commit_fences::SECTION => self.consumers.fences.load(item),
                    Deletions::SECTION => self.keep.deletions.load(item),
                    BrokerIds::SECTION => self.brokers.load(item),
                    absences::SECTION => self.registry.absences.load(item),
                    unlisted_level::CAPPED_SECTION | unlisted_level::SECTION => unlisted_level::load(self, item),
                    _ => None,
                }
            }

            /// Returns the feature level (cluster-wide format version) that the client-facing state machine `id`
            /// requires. Returns `None` if this build lacks that machine.
            pub(crate) fn machine_level(id: u16) -> Option<u32> {
                match id {
                    $($(#[cfg($cfg)])? <$command_machine as command::Registered>::ID => {
                        Some(<$command_machine as command::Registered>::LEVEL)
                    })*
                    <Deletions as command::Registered>::ID => Some(<Deletions as command::Registered>::LEVEL),
                    <Consumers as command::Registered>::ID => Some(<Consumers as command::Registered>::LEVEL),
                    // Its queries write nothing, so they need only the frames that came with locks.
                    <RetentionState as command::Registered>::ID => Some(<Locks as command::Registered>::LEVEL),
                    LevelProtocol::ID | AllowanceProtocol::ID | BrokerProtocol::ID => Some(LEVEL_FENCING),
                    _ => None,
                }
            }

            /// Returns the state machine that executes the client commands addressed to `id`.
            pub(crate) fn machine(&self, id: u16) -> Option<&dyn EncodedMachine> {
                match id {
                    $($(#[cfg($cfg)])? <$command_machine as command::Registered>::ID => Some(&self.$command_name),)*
                    <RetentionState as command::Registered>::ID => Some(&self.keep),
                    <Deletions as command::Registered>::ID => Some(&self.keep.deletions),
                    BrokerProtocol::ID => Some(&self.brokers),
                    <Consumers as command::Registered>::ID => Some(&self.consumers),
                    _ => None,
                }
            }

            /// Returns the state machine `id`, and the state that it may read while it executes a command.
            fn machine_mut(
                &mut self,
                id: u16,
                at: &CommandContext<'_>,
            ) -> Option<(&mut dyn EncodedMachine, StateView<'_>)> {
                let machine: &mut dyn EncodedMachine = match id {
                    $($(#[cfg($cfg)])? <$command_machine as command::Registered>::ID => &mut self.$command_name,)*
                    BrokerProtocol::ID => &mut self.brokers,
                    _ => return None,
                };
                let (now, lease_clock_us) = (at.time, at.lease_clock_us);
                Some((machine, StateView::new(&self.log, &self.keep, now, lease_clock_us)))
            }
        }
    };
}

machines! {
    /// The registered members and the cluster's settings.
    registry: Registry,
    /// The next offset, and the record numbers of each stream.
    log: LogMachine,
    /// The retention policy, the holds that delay deletion, and the first offset that is still available.
    keep: RetentionState [reads pins],
    /// The idempotency keys and producers that deduplicate appends.
    once: DedupState,
    /// The offsets and leases of consumers.
    consumers: Consumers,
    @optional {
        keep: RetentionState,
        once: DedupState,
    }
    @skipped {
        /// The keys of all stores, and the results of recent writes.
        keys: Keys,
    }
    @commands {
        /// The locks of all stores.
        locks: Locks,
        /// The users' state machines, and the pins that protect records from trimming.
        pins: Pins,
        /// An example state machine, used only in tests.
        #[cfg(test)]
        counter: counter::Counter,
    }
}

impl State {
    /// Returns the state that a command machine may read, at the given time and lease clock.
    #[doc(hidden)]
    pub fn view(&self, now: Wall, lease_clock_us: u64) -> StateView<'_> {
        StateView::new(&self.log, &self.keep, now, lease_clock_us)
    }

    /// Returns the highest reading of the lease clock that an applied entry has carried.
    #[doc(hidden)]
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
        if self.keep.first() > first && at.level >= LEVEL_FENCING {
            self.keep.deletions.unreported.get_or_insert(first);
        }
        if entry.header().kind == EntryKind::Registry {
            let command =
                quorate_protocol::codec::decode(&entry.payload(), "control entry").map_err(|why| why.to_string())?;
            self.access.apply_registry_command(entry.header().time, at.level, &command);
            let command = if let registry::Command::Catalog(command) = command { Some(command) } else { None };
            self.catalog.apply_registry_entry(&self.registry, entry.header().time, command);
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
            let (machine, state) = self.machine_mut(command.machine, &context).ok_or_else(unknown)?;
            results.push(machine.execute(&state, &context, &command.body).map_err(|error| error.to_string())?);
        }
        Ok(results)
    }
}

/// Writes the checkpoint section of one state machine. An empty section is written only if every release knows that
/// kind of section. Older releases can therefore read a checkpoint as long as the log does not use a newer machine.
fn save_section<M: Machine, S: Sections>(machine: &M, to: &mut S) -> Result<(), S::Error> {
    let items = machine.items();
    if items > 0 || M::SECTION <= RELEASED_SECTION {
        to.section(M::SECTION, items)?;
        machine.save(&mut |item| to.item(item))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests;
