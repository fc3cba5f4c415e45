//! The checkpoint sections with the feature level of a state that is served for a backup.
//!
//! Released `backup` commands refuse a level that they do not support, so each must find a lower one in the sections
//! that it reads. Each section has one item: a level in four little-endian bytes. The highest level applies.

use super::State;
use super::registry::Command;
use super::traits::Sections;

/// The highest level that version 0.1.2 may find in the sections that it reads.
pub(super) const LEVEL_MAX_0_1_2: u32 = 10;
/// The highest level that version 0.1.3 may find in the sections that it reads.
const LEVEL_MAX_0_1_3: u32 = 11;

/// The section that version 0.1.3 reads. Its level is at most [`LEVEL_MAX_0_1_3`].
pub(super) const CAPPED_SECTION: u16 = 0x80FF;
/// The section with the true level, which no release reads.
pub(super) const SECTION: u16 = 0x8100;

/// Writes each section unless an earlier one has the true level.
pub(super) fn save<S: Sections>(state: &State, to: &mut S) -> Result<(), S::Error> {
    let Some(level) = state.registry.unlisted_level else { return Ok(()) };
    if level > LEVEL_MAX_0_1_2 {
        to.section(CAPPED_SECTION, 1)?;
        to.item(&level.min(LEVEL_MAX_0_1_3).to_le_bytes())?;
    }
    if level > LEVEL_MAX_0_1_3 {
        to.section(SECTION, 1)?;
        to.item(&level.to_le_bytes())?;
    }
    Ok(())
}

/// Loads the item of either section. Returns `None` if it is invalid.
pub(super) fn load(state: &mut State, item: &[u8]) -> Option<()> {
    state.registry.command(Command::RaiseLevel { level: u32::from_le_bytes(item.try_into().ok()?) });
    Some(())
}
