//! The checker's state for users' state machines and pins.

use super::pin_model::PinModel;
use crate::sim::pin_request::MachineId;
use std::collections::BTreeMap;

/// What the checker has observed about machines and pins.
#[derive(Debug, Default)]
pub(super) struct PinObservations {
    pub(super) model: PinModel,
    /// The values that replicas have sent, each with the machine that its append expects.
    pub(super) replica_values: BTreeMap<u64, MachineId>,
    /// The expected state from each of these log indexes on.
    pub(super) history: BTreeMap<u64, Summary>,
    pub(super) trims_clamped: u64,
    pub(super) snapshots: u64,
    pub(super) snapshots_ignored: u64,
}

/// The part of the state that both the model and a checkpoint have.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Summary {
    pub(super) first: u64,
    /// The pin of each machine, by name and id, and whether the machine has diverged.
    pub(super) machines: BTreeMap<(String, u64), (u64, bool)>,
    pub(super) named: BTreeMap<String, u64>,
}
