//! The true history of each data directory, and what its agent has stored about starts.

use crate::node::{Start, Starts, StoredLineage};
use quorate_raft::NodeId;
use std::collections::BTreeSet;

/// The lineage of one machine's disk.
#[derive(Clone, Default)]
pub(super) struct DiskLineage {
    pub(super) stored: StoredLineage,
    /// The boot ids of all starts of this directory, including those from before it was copied.
    pub(super) boots: BTreeSet<u64>,
    /// The stored and the true starts at the time of the machine's backup.
    backup: (Option<Starts>, BTreeSet<u64>),
    /// What the agent has seen, and has had time to store.
    pub(super) sightings: BTreeSet<Sighting>,
    /// The other sightings of the running process, and their times.
    pub(super) recent_sightings: Vec<(Sighting, u64)>,
    /// Whether this is a copy that meets only the agents that must recognize it.
    pub(super) is_clone: bool,
}

/// A process of another node that an agent has met.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Sighting {
    Admitted {
        node: NodeId,
        boot: u64,
    },
    /// The process was refused because another with its node id responded.
    Duplicate {
        boot: u64,
    },
}

impl DiskLineage {
    /// Records a start as the server does, and returns what the node is given.
    pub(super) fn begin(&mut self, node: NodeId, start: Start, is_stored: bool) -> StoredLineage {
        self.boots.insert(start.boot);
        self.recent_sightings.clear();
        let starts = Some(Starts::begin(self.stored.starts.clone(), node, start));
        if is_stored {
            self.stored.starts.clone_from(&starts);
        }
        StoredLineage { starts, ..self.stored.clone() }
    }

    pub(super) fn back_up(&mut self) {
        self.backup = (self.stored.starts.clone(), self.boots.clone());
    }

    pub(super) fn restore(&mut self) {
        (self.stored.starts, self.boots) = std::mem::take(&mut self.backup);
    }
}
