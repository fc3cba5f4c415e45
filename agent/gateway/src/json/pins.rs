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
pub enum PinKind {
    /// The pin of a state machine.
    Machine,
    /// A pin that a user has set by name.
    Pin,
}

impl PinKind {
    /// Returns the word that JSON and tables show.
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
pub struct Pin {
    /// Whether the pin belongs to a state machine or was set by name.
    pub kind: PinKind,
    /// The name of the pin or of its state machine.
    pub name: String,
    /// The first offset that the pin keeps.
    pub offset: u64,
    /// Whether retention would delete records if the pin allowed it. For a state machine, they must be enough to
    /// justify a new snapshot.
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

/// Reads all pins of a log, including those of its state machines, the lowest first.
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
