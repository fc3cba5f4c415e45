//! The checkpoint sections with the feature level of a state that is served for a backup.
//!
//! Released `backup` commands refuse a level that they do not support, so each must find a lower one in the sections
//! that it reads. Each section has one item: a level in four little-endian bytes. The highest level applies.

use super::registry::{Command, Registry};
use super::sections::ExtraSection;

/// The highest level that version 0.1.2 may find in the sections that it reads.
pub(super) const LISTED_LEVEL_MAX_0_1_2: u32 = 10;
/// The highest level that version 0.1.3 may find in the sections that it reads.
const LISTED_LEVEL_MAX_0_1_3: u32 = 11;
/// The highest level that version 0.1.4 may find in the sections that it reads.
const LISTED_LEVEL_MAX_0_1_4: u32 = 12;

/// Defines a section with the unlisted level, capped at `$cap`. It is empty unless the level exceeds `$earlier_cap`.
macro_rules! level_section {
    ($number:literal, $earlier_cap:expr, $cap:expr) => {
        impl ExtraSection<$number> for Registry {
            fn items(&self) -> usize {
                usize::from(self.capped_level($earlier_cap, $cap).is_some())
            }

            fn save<E>(&self, sink: &mut dyn FnMut(&[u8]) -> Result<(), E>) -> Result<(), E> {
                self.capped_level($earlier_cap, $cap).map_or(Ok(()), |level| sink(&level.to_le_bytes()))
            }

            fn load(&mut self, item: &[u8]) -> Option<()> {
                self.command(Command::RaiseLevel { level: u32::from_le_bytes(item.try_into().ok()?) });
                Some(())
            }
        }
    };
}

level_section!(0x80FF, LISTED_LEVEL_MAX_0_1_2, LISTED_LEVEL_MAX_0_1_3);
level_section!(0x8100, LISTED_LEVEL_MAX_0_1_3, LISTED_LEVEL_MAX_0_1_4);
// The true level, which no release reads.
level_section!(0x8101, LISTED_LEVEL_MAX_0_1_4, u32::MAX);

impl Registry {
    fn capped_level(&self, earlier_cap: u32, cap: u32) -> Option<u32> {
        self.unlisted_level.filter(|level| *level > earlier_cap).map(|level| level.min(cap))
    }
}
