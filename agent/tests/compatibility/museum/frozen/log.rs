//! The payloads of control entries in the log, as the first release defined them. Members of every version must decode
//! them, so they can never gain a field.

use super::core::NodeId;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Configuration {
    voters: BTreeSet<NodeId>,
    outgoing: BTreeSet<NodeId>,
    learners: BTreeSet<NodeId>,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum Command {
    Register(Registration),
    Depart { node: u64 },
    Forget { node: u64, name: String },
    Drain { node: u64, on: bool },
    Pin { node: u64, seat: Option<Seat> },
    Remove { node: u64, name: String, heir: Option<u64> },
    Configure(Settings),
    RaiseLevel { level: u32 },
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum Seat {
    Voter { even: bool },
    Learner { even: bool },
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Registration {
    node: u64,
    name: String,
    epoch: u64,
    boot: u64,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum Fact {
    Holds(Registration),
    Departed(u64),
    Superseded(u64, u64),
    Forgotten(u64, String),
    Draining(u64),
    Pinned(u64, Seat),
    Removed(u64, Option<u64>),
    Settings(Settings),
    Level(u32),
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Settings {
    replace_after_ms: u64,
    stabilization_ms: u64,
    remove_after_ms: u64,
    voters_min: u32,
    zone_tag: String,
    flaps_max: u32,
    flap_window_ms: u64,
    upgrade: bool,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Founding {
    #[serde(with = "serde_bytes")]
    log_id: [u8; 16],
    configuration: Configuration,
    founder: Registration,
    record_bytes_max: u64,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    others: Vec<Registration>,
}
