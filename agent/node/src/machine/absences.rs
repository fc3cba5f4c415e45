//! The part of the member registry that records since when agents outside the Raft group have been absent.

use super::sections::ExtraSection;
use quorate_protocol::codec;
use quorate_raft::{NodeId, Wall};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A registered agent that is not running, or that the leader cannot reach.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Absence {
    /// The agent's node id.
    pub node: NodeId,
    /// When the agent failed, by the leader's time. `None` if that was too long ago to be known.
    pub since: Option<Wall>,
    /// The agent's last known address, or empty.
    pub addr: String,
}

/// The agents that have become absent, and the node ids of those that have returned without a restart.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AbsenceChanges {
    /// The new absences.
    pub absent: Vec<Absence>,
    /// The nodes whose absences have ended.
    pub returned: Vec<NodeId>,
}

/// The absences by node id. An absence ends with the agent's registration, or with a new one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Absences(BTreeMap<NodeId, Absence>);

impl Absences {
    pub(crate) fn get(&self, node: NodeId) -> Option<&Absence> {
        self.0.get(&node)
    }

    pub(super) fn insert(&mut self, absence: Absence) {
        self.0.insert(absence.node, absence);
    }

    pub(super) fn remove(&mut self, node: NodeId) {
        self.0.remove(&node);
    }
}

/// An item is one [`Absence`].
impl ExtraSection<0x8014> for Absences {
    fn items(&self) -> usize {
        self.0.len()
    }

    fn save<E>(&self, sink: &mut dyn FnMut(&[u8]) -> Result<(), E>) -> Result<(), E> {
        self.0.values().try_for_each(|absence| sink(&codec::encode(absence)))
    }

    fn load(&mut self, item: &[u8]) -> Option<()> {
        self.insert(codec::decode(item, "absence").ok()?);
        Some(())
    }
}
