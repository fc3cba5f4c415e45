//! The checkpoint section with the state that feature level 10 adds to older machines, whose own sections cannot grow.

use super::State;
use super::registry::Command;
use super::retention::Span;
use super::traits::Sections;
use super::unlisted_level::LEVEL_MAX_0_1_2;
use quorate_protocol::codec;
use serde::{Deserialize, Serialize};

/// Older releases skip this section, so that their `backup` works. The feature level keeps their agents out.
pub(super) const SECTION: u16 = 0x800E;

/// An item of the section, encoded as MessagePack with names.
#[derive(Serialize, Deserialize)]
enum Item {
    ReplaceUrgentAfterMs(u64),
    Span(Span),
    /// The feature level of the log up to [`LEVEL_MAX_0_1_2`], in a state whose registry lists a lower one.
    Level(u32),
    /// A consumer's id, and the duration of its lease in microseconds.
    ConsumerLease(u128, u64),
}

/// Writes the section, unless it is empty.
pub(super) fn save<S: Sections>(state: &State, to: &mut S) -> Result<(), S::Error> {
    let setting = state.registry.replace_urgent_after_ms.map(Item::ReplaceUrgentAfterMs);
    let spans = state.keep.timeline.spans().iter().copied().map(Item::Span);
    let level = state.registry.unlisted_level.map(|level| Item::Level(level.min(LEVEL_MAX_0_1_2)));
    let leases = state.consumers.chosen_leases().map(|(id, lease_us)| Item::ConsumerLease(id, lease_us));
    let items: Vec<Item> = setting.into_iter().chain(spans).chain(level).chain(leases).collect();
    if !items.is_empty() {
        to.section(SECTION, items.len())?;
    }
    items.iter().try_for_each(|item| to.item(&codec::encode_named(item)))
}

/// Loads one item. Returns `None` if it is invalid.
pub(super) fn load(state: &mut State, item: &[u8]) -> Option<()> {
    match codec::decode(item, "item of feature level 10").ok()? {
        Item::ReplaceUrgentAfterMs(ms) => state.registry.replace_urgent_after_ms = Some(ms),
        Item::Span(span) => state.keep.timeline.load(span)?,
        Item::Level(level) => state.registry.command(Command::RaiseLevel { level }),
        Item::ConsumerLease(id, lease_us) => state.consumers.load_lease(id, lease_us)?,
    }
    Some(())
}
