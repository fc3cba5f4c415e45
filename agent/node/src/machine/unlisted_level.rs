//! The checkpoint section with the feature level of a state that is served for a backup.
//!
//! Released `backup` commands refuse a level that they do not support, so each must find a lower one in the sections
//! that it reads.

use super::State;
use super::registry::Command;
use super::traits::Sections;

/// The highest kind, so that this level is loaded last.
pub(super) const SECTION: u16 = 0x80FF;
/// The highest level that version 0.1.2 may find in the sections that it reads.
pub(super) const RELEASED_MAX: u32 = 10;

/// Writes the section if no other has the true level. Its one item is the level, in four little-endian bytes.
pub(super) fn save<S: Sections>(state: &State, to: &mut S) -> Result<(), S::Error> {
    let Some(level) = state.registry.unlisted_level.filter(|level| *level > RELEASED_MAX) else { return Ok(()) };
    to.section(SECTION, 1)?;
    to.item(&level.to_le_bytes())
}

/// Loads the item. Returns `None` if it is invalid.
pub(super) fn load(state: &mut State, item: &[u8]) -> Option<()> {
    state.registry.command(Command::RaiseLevel { level: u32::from_le_bytes(item.try_into().ok()?) });
    Some(())
}
