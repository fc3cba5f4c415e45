//! Recognises the streams of state machines, which `export` and `import` do not copy.

use quorate_client::client::{Client, ClientError};
use quorate_protocol::api::pins::{COMMANDS, EVENTS, SNAPSHOTS};
use std::collections::BTreeSet;

/// The streams of all state machines of a log.
#[derive(Debug, Default)]
pub(crate) struct MachineStreams {
    machines: BTreeSet<String>,
}

impl MachineStreams {
    /// Lists the machines.
    pub(crate) async fn read(client: &Client) -> Result<Self, ClientError> {
        Ok(Self { machines: client.machines().await?.into_iter().map(|machine| machine.name).collect() })
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.machines.is_empty()
    }

    /// Returns whether `stream` has the commands, events or snapshots of a machine.
    pub(crate) fn contains(&self, stream: &str) -> bool {
        self.has_suffix(stream, COMMANDS) || self.is_reserved(stream)
    }

    /// Returns whether only the replicas of a machine may append to `stream`.
    pub(crate) fn is_reserved(&self, stream: &str) -> bool {
        self.has_suffix(stream, EVENTS) || self.has_suffix(stream, SNAPSHOTS)
    }

    fn has_suffix(&self, stream: &str, suffix: &str) -> bool {
        stream.strip_suffix(suffix).is_some_and(|name| self.machines.contains(name))
    }
}
