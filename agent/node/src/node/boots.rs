//! A table of the newest known boot (agent start) of each data directory.
//!
//! An agent that presents an older boot of the same directory runs on a copy or a backup, and is rejected. To make this
//! check reliable, the table never evicts a node. The table is also filled before any connection is accepted. Its
//! sources are the log entries on disk, committed or not, and the saved peer addresses.

use super::denied::Denied;
use super::options::Boot;
use crate::machine::bootstrap::Bootstrap;
use crate::machine::registry::{Command, Registration};
use quorate_raft::mutant;
use quorate_raft::wal::{Entry, EntryKind};
use std::collections::BTreeMap;

/// The maximum number of nodes that are added from connections and saved addresses. This is far above the largest
/// cluster size. The limit does not apply to nodes that are registered in the log, because the log already bounds their
/// number.
const NODES_MAX: usize = 16_384;

/// The newest known boot epoch (start count) and boot id (random id of that start) of each node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Boots(BTreeMap<u64, (u64, u64)>);

/// Returns the node registrations in a log entry: one for a `Register` command, or those of the initial members for a
/// bootstrap entry.
pub(crate) fn registrations(entry: &Entry) -> Vec<Registration> {
    match entry.header().kind {
        EntryKind::Registry => match quorate_protocol::codec::decode(&entry.payload(), "control entry") {
            Ok(Command::Register(registration)) => vec![registration],
            _ => Vec::new(),
        },
        EntryKind::Founding => {
            let bootstrap_entry = quorate_protocol::codec::decode::<Bootstrap>(&entry.payload(), "bootstrap entry");
            bootstrap_entry.map_or_else(|_| Vec::new(), |bootstrap_entry| bootstrap_entry.founders().cloned().collect())
        }
        _ => Vec::new(),
    }
}

impl Boots {
    /// Builds the table from the log entries on disk, committed or not, and from the saved peer addresses.
    pub(crate) fn on_disk(boot: &Boot) -> Self {
        let mut boots = Self::default();
        boot.control.iter().for_each(|entry| boots.observe_entry(entry));
        boot.known.iter().for_each(|known| boots.observe(known.node, known.epoch, known.boot));
        boots
    }

    /// Records a boot (agent start) of `node`. Earlier boots of the same data directory are rejected from now on.
    pub(crate) fn observe(&mut self, node: u64, epoch: u64, boot: u64) {
        // Epochs start at 1. Zero means that no boot has been seen.
        if epoch > 0 && (self.0.len() < NODES_MAX || self.0.contains_key(&node)) {
            self.insert_if_newer(node, epoch, boot);
        }
    }

    fn insert_if_newer(&mut self, node: u64, epoch: u64, boot: u64) {
        let known = self.0.entry(node).or_insert((epoch, boot));
        if known.0 < epoch {
            *known = (epoch, boot);
        }
    }

    /// Records the boot epoch (start count) and boot id of each node that a log entry registers.
    pub(crate) fn observe_entry(&mut self, entry: &Entry) {
        for Registration { node, epoch, boot, .. } in registrations(entry) {
            // Ignore the table's size limit for registered nodes. Otherwise, agents that merely connect could fill the
            // table and keep registered nodes out.
            self.insert_if_newer(node, epoch, boot);
        }
    }

    /// Loads the newest known boot (agent start) of each node from a checkpoint.
    pub(crate) fn load_checkpoint(&mut self, boots: &[(u64, u64, u64)]) {
        boots.iter().for_each(|(node, epoch, boot)| self.insert_if_newer(*node, *epoch, *boot));
    }

    /// Returns all known boots as `(node id, epoch, boot id)`, ordered by node id.
    pub(crate) fn all(&self) -> impl Iterator<Item = (u64, u64, u64)> {
        self.0.iter().map(|(node, (epoch, boot))| (*node, *epoch, *boot))
    }

    /// Returns the epoch and id of the newest known boot of `node`.
    pub(crate) fn of(&self, node: u64) -> Option<(u64, u64)> {
        self.0.get(&node).copied()
    }

    /// Rejects a boot (agent start) if its epoch (start count) is lower than the known epoch. Also rejects a boot that
    /// has the known epoch but a different boot id.
    pub(crate) fn check(&self, node: u64, epoch: u64, boot: u64) -> Result<(), Denied> {
        match self.of(node).filter(|_| !mutant!(StaleBootAccepted)) {
            Some((known, _)) if epoch < known => Err(Denied::Stale { got: epoch, known }),
            Some((known, of)) if epoch == known && boot != of => Err(Denied::Copy { epoch }),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn boot_table_keeps_newest_boot_and_is_bounded() {
        let mut boots = Boots::default();
        boots.observe(1, 5, 50);
        boots.observe(1, 4, 40);
        boots.observe(1, 5, 51);
        assert_eq!(boots.of(1), Some((5, 50)));
        for node in 2..19_000 {
            boots.observe(node, 1, 1);
        }
        assert_eq!(boots.0.len(), NODES_MAX);
        boots.insert_if_newer(20_000, 1, 1);
        assert_eq!(boots.of(20_000), Some((1, 1)), "the log is believed all the same");
        boots.observe(1, 6, 60);
        assert_eq!(boots.check(1, 5, 50), Err(Denied::Stale { got: 5, known: 6 }));
    }
}
