//! The checkpoint section of machines and pins.
//!
//! ```text
//! item  0  u8  version = 1
//!       1  an `Item`, as MessagePack with field names
//! ```
//!
//! The machines come first, then the named pins, each sorted by name. If there is a machine, the log's growth follows.

use super::growth::Growth;
use super::{Pins, Row};
use crate::machine::traits::{ApplyContext, Machine};
use quorate_protocol::api::pins::{Divergence, MACHINES_MAX, PINS_MAX, check_machine_name, check_pin_name};
use quorate_protocol::codec;
use quorate_raft::wal::Entry;
use serde::{Deserialize, Serialize};

const VERSION: u8 = 1;

#[derive(Serialize, Deserialize)]
enum Item {
    Machine(String, Box<Row>),
    Pin(String, u64),
    Growth(Growth),
}

impl Machine for Pins {
    const SECTION: u16 = 0x800B;

    #[inline]
    fn apply(&mut self, _at: &ApplyContext, entry: &Entry) -> Result<(), String> {
        self.apply_records(entry);
        Ok(())
    }

    fn items(&self) -> usize {
        self.machines.len() + self.named.len() + usize::from(self.has_machines())
    }

    fn save<E>(&self, sink: &mut dyn FnMut(&[u8]) -> Result<(), E>) -> Result<(), E> {
        save(self, sink)
    }

    fn load(&mut self, item: &[u8]) -> Option<()> {
        load(self, item)
    }
}

fn save<E>(pins: &Pins, sink: &mut dyn FnMut(&[u8]) -> Result<(), E>) -> Result<(), E> {
    let machines = pins.machines.iter().map(|(name, row)| Item::Machine(name.clone(), Box::new(row.clone())));
    let named = pins.named.iter().map(|(name, offset)| Item::Pin(name.clone(), *offset));
    let growth = pins.has_machines().then(|| Item::Growth(pins.growth.clone()));
    machines.chain(named).chain(growth).try_for_each(|item| sink(&[vec![VERSION], codec::encode_named(&item)].concat()))
}

/// Loads one item. Returns `None`, and changes nothing, if the item is invalid.
fn load(pins: &mut Pins, item: &[u8]) -> Option<()> {
    match codec::decode(item.strip_prefix(&[VERSION])?, "pin").ok()? {
        Item::Machine(name, row) => {
            let is_new = pins.machines.len() < MACHINES_MAX && !pins.machines.contains_key(&name);
            let details = row.divergence.iter().map(|it| &it.detail).chain(row.stopped.iter().map(|it| &it.detail));
            let is_bounded = details.map(String::len).max() <= Some(Divergence::DETAIL_BYTES_MAX);
            (is_new && is_bounded && check_machine_name(&name).is_ok()).then_some(())?;
            pins.set_machine(&name, Some(*row));
        }
        Item::Pin(name, offset) => {
            let is_new = pins.named.len() < PINS_MAX && !pins.named.contains_key(&name);
            (is_new && check_pin_name(&name).is_ok()).then_some(())?;
            pins.set_named(name, Some(offset));
        }
        Item::Growth(growth) => return (pins.has_machines() && growth.is_valid()).then(|| pins.growth = growth),
    }
    Some(())
}
