//! Decides whether entries fit into the space that full disks have reserved for snapshots or for compaction.

use super::Group;
use quorate_raft::NodeId;
use std::collections::BTreeSet;

/// Whether an entry fits on a disk, from worst to best.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Fit {
    No,
    /// The disk's next report may show that it fits.
    Maybe,
    Yes,
}

impl Group<'_> {
    /// Returns whether `bytes` more fit on the leader's disk and on those of a quorum.
    pub(crate) fn fit(&self, bytes: u64) -> Fit {
        let fit = |node: NodeId| match self.leading.snapshot_space.get(&node) {
            _ if !self.is_healthy(node) => Fit::No,
            _ if !self.is_full(node) => Fit::Yes,
            Some(space) if space.bytes < bytes => Fit::No,
            Some(space) if space.bytes - bytes >= self.raft.bytes_after(space.after) => Fit::Yes,
            Some(_) | None => Fit::Maybe,
        };
        let fit_of_majority = |voters: &BTreeSet<NodeId>| {
            let mut fits: Vec<Fit> = voters.iter().copied().map(fit).collect();
            fits.sort_unstable_by(|a, b| b.cmp(a));
            fits.get(voters.len() / 2).copied().unwrap_or(Fit::Yes)
        };
        let configuration = self.raft.configuration();
        fit(self.host.me).min(fit_of_majority(&configuration.voters)).min(fit_of_majority(&configuration.outgoing))
    }
}
