//! The state machines that every member runs on the log. They are deterministic and pure, and are fed entry by entry.
//!
//! A state machine is a file in this folder with a type that implements [`Machine`], and a line in the table of [`State`]. It
//! never sees a clock, a socket or a message. The leader refuses what a machine would not take before it is appended
//! (`node/appends/judge.rs`); if a machine refuses an entry all the same, the members disagree, and the agent stops applying.

pub mod consumers;
pub mod founding;
pub mod hidden;
pub mod keep;
pub mod log;
pub mod milestone;
pub mod once;
pub mod registry;
pub mod service;
pub mod settings;
mod shared;
pub mod streams;
mod told;

use consumers::Consumers;
use keep::Keep;
use log::LogMachine;
use once::Once;
use quorate_raft::wal::Entry;
use registry::Registry;

/// What a machine may know of the moment at which an entry stands, beside the entry.
#[derive(Clone, Copy, Debug)]
pub struct At {
    /// The feature level of the log.
    pub level: u32,
}

/// One state machine.
pub trait Machine: Clone + Default + PartialEq {
    /// The kind of its section in a checkpoint. It is never used for anything else; 0x8000 and above may be skipped by older
    /// programs.
    const SECTION: u16;

    /// Applies one entry. Every machine sees every entry, and passes over those that are not for it.
    ///
    /// # Errors
    /// What in the entry contradicts the state.
    fn apply(&mut self, at: &At, entry: &Entry) -> Result<(), String>;

    /// How many items its section has. One without items is left out by machines that older programs do not know: so they read
    /// the checkpoints of a log that does not use them.
    fn items(&self) -> usize;

    /// Writes its section, item by item, in an order that depends on the state alone.
    ///
    /// # Errors
    /// Whatever `sink` says, at once.
    fn save<E>(&self, sink: &mut dyn FnMut(&[u8]) -> Result<(), E>) -> Result<(), E>;

    /// Takes back one item; `None` if it is not one.
    fn load(&mut self, item: &[u8]) -> Option<()>;
}

/// A second section of a machine, which older programs skip.
trait OptionalSection {
    /// The kind of the section, 0x8000 or above.
    const KIND: u16;

    /// Writes the section, unless it is empty.
    fn save_section<S: Sections>(&self, to: &mut S) -> Result<(), S::Error>;

    /// Loads one item, after the machine's own section. Returns `None` if the item is invalid.
    fn load_item(&mut self, item: &[u8]) -> Option<()>;
}

/// The last section that the first released program knows.
const RELEASED_SECTION: u16 = 6;

/// Where the sections of a checkpoint go.
pub trait Sections {
    /// Why it takes no more.
    type Error;

    /// A section begins that has so many items.
    ///
    /// # Errors
    /// It takes no more.
    fn section(&mut self, kind: u16, items: usize) -> Result<(), Self::Error>;

    /// The next item of it.
    ///
    /// # Errors
    /// It takes no more.
    fn item(&mut self, item: &[u8]) -> Result<(), Self::Error>;
}

/// Declares the state: a line for each machine, in the order of their sections, and then one for each
/// [`OptionalSection`].
macro_rules! machines {
    ($($(#[$doc:meta])* $name:ident: $machine:ty,)* $(@optional $owner:ident: $optional:ty,)*) => {
        /// What every member computes from the log. Two members that have applied the same entries have equal states. A clone
        /// costs microseconds.
        #[derive(Clone, Debug, Default, PartialEq, Eq)]
        pub struct State {
            $($(#[$doc])* pub $name: $machine,)*
        }

        impl State {
            /// Applies one entry to every machine.
            ///
            /// # Errors
            /// What in the entry contradicts the state. Nobody must use the state after that.
            pub fn apply(&mut self, entry: &$crate::raft::wal::Entry) -> Result<(), String> {
                let at = $crate::machine::At { level: self.registry.level() };
                $($crate::machine::Machine::apply(&mut self.$name, &at, entry)?;)*
                Ok(())
            }

            /// Writes the sections of all machines.
            ///
            /// # Errors
            /// Whatever `to` says, at once.
            pub fn save<S: $crate::machine::Sections>(&self, to: &mut S) -> Result<(), S::Error> {
                $(
                    let items = $crate::machine::Machine::items(&self.$name);
                    let kind = <$machine as $crate::machine::Machine>::SECTION;
                    if items > 0 || kind <= $crate::machine::RELEASED_SECTION {
                        to.section(kind, items)?;
                        $crate::machine::Machine::save(&self.$name, &mut |item| to.item(item))?;
                    }
                )*
                $($crate::machine::OptionalSection::save_section(&self.$owner, to)?;)*
                Ok(())
            }

            /// Is there a machine with this section?
            #[must_use]
            pub fn has_section(kind: u16) -> bool {
                [$(<$machine as $crate::machine::Machine>::SECTION,)*].contains(&kind)
                    $(|| kind == <$optional as $crate::machine::OptionalSection>::KIND)*
            }

            /// Takes back one item of a section; `None` if it is not one.
            pub fn load(&mut self, kind: u16, item: &[u8]) -> Option<()> {
                $(
                    if kind == <$machine as $crate::machine::Machine>::SECTION {
                        return $crate::machine::Machine::load(&mut self.$name, item);
                    }
                )*
                $(
                    if kind == <$optional as $crate::machine::OptionalSection>::KIND {
                        return $crate::machine::OptionalSection::load_item(&mut self.$owner, item);
                    }
                )*
                None
            }
        }
    };
}

machines! {
    /// Who holds a name, and what all agents go by.
    registry: Registry,
    /// The users' records: offsets, and numbers in each stream.
    log: LogMachine,
    /// Which old records stay, and where the log may begin.
    keep: Keep,
    /// Appends that may be repeated.
    once: Once,
    /// Where consumers are.
    consumers: Consumers,
    @optional keep: Keep,
    @optional once: Once,
}

#[cfg(test)]
mod tests;
