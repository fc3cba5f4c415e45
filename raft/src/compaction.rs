//! Log compaction: discards a prefix of the log and tracks the peers that still need it.
//!
//! Only the caller decides which entries to discard. No message from a peer can trigger compaction.

use crate::progress::ProgressState;
use crate::role::RoleState;
use crate::{LogIndex, NodeId, Raft};

impl Raft {
    /// Discards all entries up to and including `after`. Handles [`Input::Compact`](crate::Input::Compact).
    pub(crate) fn compact(&mut self, after: LogIndex) {
        if after <= self.log.start().index || after > self.committed.min(self.frontier.last()) {
            return;
        }
        let Some(start) = self.log.position(after) else { return };
        self.log.compact(start);
        self.unreadable.retain(|(_, last)| *last > after);
        if let Some((first, _)) = self.unreadable.first_mut() {
            *first = (*first).max(after.next());
        }
        let RoleState::Leader(leader) = &mut self.role else { return };
        for progress in leader.peers.values_mut().filter(|progress| progress.next <= after) {
            progress.next = after.next();
            progress.clear_inflight();
            // If the peer was receiving entries, it is now behind, because it needs some that were just discarded. If
            // the leader was still probing the peer's log position, the peer may already have those entries, so probe
            // again.
            progress.mode = match progress.mode {
                ProgressState::Replicate | ProgressState::Behind => ProgressState::Behind,
                ProgressState::Probe { .. } => ProgressState::Probe { sent: false },
            };
        }
    }

    /// Returns the members that need entries before this leader's log start. They receive only heartbeats until they
    /// have caught up by other means, such as a snapshot.
    pub fn behind(&self) -> impl Iterator<Item = NodeId> {
        let peers = match &self.role {
            RoleState::Leader(leader) => Some(&leader.peers),
            _ => None,
        };
        let is_behind = |(peer, progress): (&NodeId, &crate::progress::Progress)| {
            (progress.mode == ProgressState::Behind && progress.departing.is_none()).then_some(*peer)
        };
        peers.into_iter().flatten().filter_map(is_behind)
    }
}
