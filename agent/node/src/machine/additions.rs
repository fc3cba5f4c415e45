//! The checkpoint section with the state that feature level 10 adds to older machines, whose own sections cannot grow.

use super::State;
use super::registry::Command;
use super::retention::Span;
use super::sections::ExtraSection;
use quorate_protocol::codec;
use serde::{Deserialize, Serialize};

/// An item of the section, encoded as MessagePack with names.
#[derive(Serialize, Deserialize)]
enum Item {
    ReplaceUrgentAfterMs(u64),
    Span(Span),
    /// The feature level in a backup of 0.1.x, whose registry lists a lower one. It is only read.
    Level(u32),
    /// A consumer's id, and the duration of its lease in microseconds.
    ConsumerLease(u128, u64),
}

fn items_of(state: &State) -> impl Iterator<Item = Item> {
    let setting = state.registry.replace_urgent_after_ms.map(Item::ReplaceUrgentAfterMs);
    let spans = state.keep.timeline.spans().iter().copied().map(Item::Span);
    let leases = state.consumers.chosen_leases().map(|(id, lease_us)| Item::ConsumerLease(id, lease_us));
    setting.into_iter().chain(spans).chain(leases)
}

impl ExtraSection<0x800E> for State {
    fn items(&self) -> usize {
        items_of(self).count()
    }

    fn save<E>(&self, sink: &mut dyn FnMut(&[u8]) -> Result<(), E>) -> Result<(), E> {
        items_of(self).try_for_each(|item| sink(&codec::encode_named(&item)))
    }

    fn load(&mut self, item: &[u8]) -> Option<()> {
        match codec::decode(item, "item of feature level 10").ok()? {
            Item::ReplaceUrgentAfterMs(ms) => self.registry.replace_urgent_after_ms = Some(ms),
            Item::Span(span) => self.keep.timeline.load(span)?,
            Item::Level(level) => self.registry.command(Command::RaiseLevel { level }),
            Item::ConsumerLease(id, lease_us) => self.consumers.load_lease(id, lease_us)?,
        }
        Some(())
    }
}
