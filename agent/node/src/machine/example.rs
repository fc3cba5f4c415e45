//! A bounded counter: the smallest complete [`CommandMachine`]. It exists only in tests.

use super::command::{CommandContext, CommandMachine, StateView};
use super::traits::{ApplyContext, Machine};
use quorate_protocol::api::{CommandProtocol, Protocol, QueryProtocol};
use quorate_raft::wal::Entry;
use serde::{Deserialize, Serialize};

/// The largest value of the counter.
pub(crate) const LIMIT: u64 = 100;

/// The error of an addition that would exceed [`LIMIT`].
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Overflow {
    pub(crate) value: u64,
}

/// The wire types. Those of a real machine belong in `quorate_protocol::api`, where clients can use them.
pub(crate) struct TallyProtocol;

impl Protocol for TallyProtocol {
    const ID: u16 = 0xFFFF;
}

impl CommandProtocol for TallyProtocol {
    /// The amount to add.
    type Command = u64;
    /// The value after the addition.
    type Output = u64;
    type Error = Overflow;
}

impl QueryProtocol for TallyProtocol {
    type Query = ();
    type Response = u64;
}

/// A number that clients add to.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tally(u64);

impl Tally {
    pub(crate) fn value(&self) -> u64 {
        self.0
    }
}

impl CommandMachine for Tally {
    type Protocol = TallyProtocol;

    fn validate(&self, _state: &StateView<'_>, amount: &u64) -> Result<(), Overflow> {
        if self.0.saturating_add(*amount) <= LIMIT { Ok(()) } else { Err(Overflow { value: self.0 }) }
    }

    fn execute(&mut self, state: &StateView<'_>, _at: &CommandContext<'_>, amount: u64) -> Result<u64, Overflow> {
        self.validate(state, &amount)?;
        self.0 += amount;
        Ok(self.0)
    }
}

impl Machine for Tally {
    const SECTION: u16 = 0xFFFF;

    fn apply(&mut self, _at: &ApplyContext, _entry: &Entry) -> Result<(), String> {
        Ok(())
    }

    fn items(&self) -> usize {
        usize::from(self.0 > 0)
    }

    fn save<E>(&self, sink: &mut dyn FnMut(&[u8]) -> Result<(), E>) -> Result<(), E> {
        sink(&self.0.to_le_bytes())
    }

    fn load(&mut self, item: &[u8]) -> Option<()> {
        self.0 = u64::from_le_bytes(item.try_into().ok()?);
        Some(())
    }
}
