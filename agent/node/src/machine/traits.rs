//! The traits that every state machine implements.

use quorate_raft::wal::Entry;

/// The context that a state machine receives together with each entry.
#[derive(Clone, Copy, Debug)]
pub struct ApplyContext {
    /// The feature level (cluster-wide format version) of the log.
    pub level: u32,
}

/// A deterministic state machine that applies log entries and is saved in checkpoints.
pub trait Machine: Clone + Default + PartialEq {
    /// The number that identifies this machine's section in a checkpoint. A number is never reused. Older releases may
    /// skip sections numbered 0x8000 and above.
    const SECTION: u16;

    /// Applies one entry. Every machine receives every entry and ignores those that do not concern it.
    ///
    /// # Errors
    /// Returns a description if the entry is inconsistent with the state.
    fn apply(&mut self, at: &ApplyContext, entry: &Entry) -> Result<(), String>;

    /// Returns the number of items in this machine's checkpoint section. A machine that was added after the first
    /// release omits its section if the section is empty. Older releases can therefore read a checkpoint as long as the
    /// log does not use that machine.
    fn items(&self) -> usize;

    /// Writes the items of this machine's checkpoint section, in an order that depends only on the state.
    ///
    /// # Errors
    /// Returns the first error from `sink`.
    fn save<E>(&self, sink: &mut dyn FnMut(&[u8]) -> Result<(), E>) -> Result<(), E>;

    /// Loads one checkpoint item. Returns `None` if the item is invalid.
    fn load(&mut self, item: &[u8]) -> Option<()>;
}

/// A sink for the sections of a checkpoint.
pub trait Sections {
    /// The error returned when a write fails.
    type Error;

    /// Starts a section that contains `items` items.
    ///
    /// # Errors
    /// Fails if the sink cannot accept more data.
    fn section(&mut self, kind: u16, items: usize) -> Result<(), Self::Error>;

    /// Writes the next item of the current section.
    ///
    /// # Errors
    /// Fails if the sink cannot accept more data.
    fn item(&mut self, item: &[u8]) -> Result<(), Self::Error>;
}
