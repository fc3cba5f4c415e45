//! The pins of state machines and the named pins, as one list.

use quorate_client::client::{Client, ClientError, MachineInfo, PinInfo};
use quorate_protocol::limits::printable;
use serde::Serialize;
use std::fmt;
use std::time::Duration;

/// The maximum number of pins that a summary names.
const NAMED_MAX: usize = 8;

/// Whether a pin belongs to a state machine or was set by name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
#[doc(hidden)]
pub enum PinKind {
    Machine,
    Pin,
}

#[doc(hidden)]
impl PinKind {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Machine => "machine",
            Self::Pin => "pin",
        }
    }
}

/// The pin of a state machine, or a named pin.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[doc(hidden)]
pub struct Pin {
    pub kind: PinKind,
    pub name: String,
    pub offset: u64,
    pub blocks_retention: bool,
}

impl fmt::Display for Pin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the {} {} (from offset {})", self.kind.as_str(), printable(&self.name), self.offset)
    }
}

/// Combines the pins of machines and the named pins, the lowest first.
pub(crate) fn merge(machines: &[MachineInfo], named: Vec<PinInfo>) -> Vec<Pin> {
    let machines = machines.iter().map(|machine| Pin {
        kind: PinKind::Machine,
        name: machine.name.clone(),
        offset: machine.pin,
        blocks_retention: machine.blocks_retention,
    });
    let named = named.into_iter().map(|PinInfo { name, offset, blocks_retention, .. }| Pin {
        kind: PinKind::Pin,
        name,
        offset,
        blocks_retention,
    });
    let mut all: Vec<Pin> = machines.chain(named).collect();
    all.sort_by_key(|pin| pin.offset);
    all
}

#[doc(hidden)]
pub async fn read(client: &Client) -> Result<Vec<Pin>, ClientError> {
    let (machines, named) = tokio::try_join!(client.machines(), client.pins())?;
    Ok(merge(&machines, named))
}

/// Returns all pins, the lowest first. Returns `None` if no leader responds within `timeout`.
pub async fn read_within(client: &Client, timeout: Duration) -> Option<Vec<Pin>> {
    tokio::time::timeout(timeout, read(client)).await.ok()?.ok()
}

/// Describes the first few of `pins`, and counts the others.
pub fn summary(pins: &[Pin]) -> Vec<String> {
    let more = pins.len().saturating_sub(NAMED_MAX);
    let more = (more > 0).then(|| format!("{more} more, which `quorate log pins` lists"));
    pins.iter().take(NAMED_MAX).map(Pin::to_string).chain(more).collect()
}
