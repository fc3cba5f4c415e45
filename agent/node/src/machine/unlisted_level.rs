//! The checkpoint sections with the feature level of a state that is served for a backup.
//!
//! Released `backup` commands refuse a level that they do not support, so each must find a lower one in the sections
//! that it reads. Each section has one item: a level in four little-endian bytes. The highest level applies.

use super::registry::{Command, Registry};
use super::sections::ExtraSection;

/// The highest level that version 0.1.2 may find in the sections that it reads.
pub(super) const LEVEL_MAX_0_1_2: u32 = 10;
/// The highest level that version 0.1.3 may find in the sections that it reads.
const LEVEL_MAX_0_1_3: u32 = 11;

impl Registry {
    /// Returns the unlisted level, unless the sections that are limited to `cap` have it already.
    fn unlisted_level_above(&self, cap: u32) -> Option<u32> {
        self.unlisted_level.filter(|level| *level > cap)
    }

    fn load_level(&mut self, item: &[u8]) -> Option<()> {
        self.command(Command::RaiseLevel { level: u32::from_le_bytes(item.try_into().ok()?) });
        Some(())
    }
}

/// The level for version 0.1.3, which is at most [`LEVEL_MAX_0_1_3`].
impl ExtraSection<0x80FF> for Registry {
    fn items(&self) -> usize {
        usize::from(self.unlisted_level_above(LEVEL_MAX_0_1_2).is_some())
    }

    fn save<E>(&self, sink: &mut dyn FnMut(&[u8]) -> Result<(), E>) -> Result<(), E> {
        let level = self.unlisted_level_above(LEVEL_MAX_0_1_2);
        level.map_or(Ok(()), |level| sink(&level.min(LEVEL_MAX_0_1_3).to_le_bytes()))
    }

    fn load(&mut self, item: &[u8]) -> Option<()> {
        self.load_level(item)
    }
}

/// The true level, which no release reads.
impl ExtraSection<0x8100> for Registry {
    fn items(&self) -> usize {
        usize::from(self.unlisted_level_above(LEVEL_MAX_0_1_3).is_some())
    }

    fn save<E>(&self, sink: &mut dyn FnMut(&[u8]) -> Result<(), E>) -> Result<(), E> {
        self.unlisted_level_above(LEVEL_MAX_0_1_3).map_or(Ok(()), |level| sink(&level.to_le_bytes()))
    }

    fn load(&mut self, item: &[u8]) -> Option<()> {
        self.load_level(item)
    }
}
