//! The pins of state machines and the named pins, as one list.

use crate::client::{Client, ClientError, MachineInfo, PinInfo};
use crate::limits::printable;
use serde::Serialize;
use std::fmt;
use std::time::Duration;
use utoipa::ToSchema;

/// The maximum number of pins that a summary names.
const NAMED_MAX: usize = 8;

/// Whether a pin belongs to a state machine or was set by name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub(crate) enum PinKind {
    Machine,
    Pin,
}

impl PinKind {
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Machine => "machine",
            Self::Pin => "pin",
        }
    }
}

/// The pin of a state machine, or a named pin.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub(crate) struct Pin {
    pub(crate) kind: PinKind,
    pub(crate) name: String,
    pub(crate) offset: u64,
    pub(crate) blocks_retention: bool,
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
    let named = named.into_iter().map(|PinInfo { name, offset, blocks_retention }| Pin {
        kind: PinKind::Pin,
        name,
        offset,
        blocks_retention,
    });
    let mut all: Vec<Pin> = machines.chain(named).collect();
    all.sort_by_key(|pin| pin.offset);
    all
}

pub(crate) async fn read(client: &Client) -> Result<Vec<Pin>, ClientError> {
    let (machines, named) = tokio::try_join!(client.machines(), client.pins())?;
    Ok(merge(&machines, named))
}

/// Returns all pins, the lowest first. Returns `None` if the log does not support pins, or if no leader responds within
/// `timeout`.
pub(crate) async fn read_within(client: &Client, timeout: Duration) -> Option<Vec<Pin>> {
    tokio::time::timeout(timeout, read(client)).await.ok()?.ok()
}

/// Describes the first few of `pins`, and counts the others.
pub(crate) fn summary(pins: &[Pin]) -> Vec<String> {
    let more = pins.len().saturating_sub(NAMED_MAX);
    let more = (more > 0).then(|| format!("{more} more, which `quorate log pins` lists"));
    pins.iter().take(NAMED_MAX).map(Pin::to_string).chain(more).collect()
}
