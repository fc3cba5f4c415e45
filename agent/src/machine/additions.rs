//! The checkpoint section with the state that feature level 10 adds to older machines, whose own sections cannot grow.

use super::registry::Registry;
use super::traits::Sections;
use crate::codec;
use serde::{Deserialize, Serialize};

/// Older releases skip this section, so that their `backup` works. The feature level keeps their agents out.
pub(super) const SECTION: u16 = 0x800E;

/// An item of the section, encoded as MessagePack with names.
#[derive(Serialize, Deserialize)]
enum Item {
    ReplaceUrgentAfterMs(u64),
}

/// Writes the section, unless it is empty.
pub(super) fn save<S: Sections>(registry: &Registry, to: &mut S) -> Result<(), S::Error> {
    let items: Vec<Item> = registry.replace_urgent_after_ms.map(Item::ReplaceUrgentAfterMs).into_iter().collect();
    if !items.is_empty() {
        to.section(SECTION, items.len())?;
    }
    items.iter().try_for_each(|item| to.item(&codec::encode_named(item)))
}

/// Loads one item. Returns `None` if it is invalid.
pub(super) fn load(registry: &mut Registry, item: &[u8]) -> Option<()> {
    match codec::decode(item, "item of feature level 10").ok()? {
        Item::ReplaceUrgentAfterMs(ms) => registry.replace_urgent_after_ms = Some(ms),
    }
    Some(())
}
