//! The leader's timeouts that grow with the measured write times of its peers.

use core::cmp::Reverse;
use core::time::Duration;

use crate::peer_delays::{PeerDelays, WRITE_MAX};
use crate::role::RoleState;
use crate::{NodeId, Raft};

impl Raft {
    /// Returns how long the disk of `voter` may take for a write before it is much slower than the disks of a quorum
    /// without it. Leadership should then move away from that voter. If all disks are slow, the limit grows with them.
    #[doc(hidden)]
    #[must_use]
    pub fn disk_stall_limit(&self, voter: NodeId) -> Duration {
        self.options.election_timeout_max + self.quorum_write_time(Some(voter)) * 2
    }

    /// Returns whether a recent or pending write of `peer` took over half of its
    /// [`disk_stall_limit`](Self::disk_stall_limit). The margin keeps an erratic disk from taking leadership and losing
    /// it again.
    #[doc(hidden)]
    #[must_use]
    pub fn has_slow_disk(&self, peer: NodeId) -> bool {
        let delays = self.delays_of(peer);
        delays.recent_write_peak(self.now).max(delays.pending_write(self.now)) > self.disk_stall_limit(peer) / 2
    }

    /// Returns the extra time that each step of a leadership transfer to `successor` needs. The longest step stores a
    /// vote, which takes two syncs.
    pub(crate) fn transfer_step_time(&self, successor: NodeId) -> Duration {
        self.delays_of(successor).write_peak.max(self.quorum_write_time(None)) * 2
    }

    /// Returns how long the fastest quorum without `excluded` takes for a write. This node's own disk counts as fast.
    fn quorum_write_time(&self, excluded: Option<NodeId>) -> Duration {
        let time = |voter| Reverse(if Some(voter) == excluded { WRITE_MAX } else { self.delays_of(voter).write_peak });
        self.configuration().quorum_value(time).map_or(Duration::ZERO, |Reverse(time)| time)
    }

    fn delays_of(&self, peer: NodeId) -> PeerDelays {
        let RoleState::Leader(leader) = &self.role else { return PeerDelays::default() };
        leader.peers.get(&peer).map(|progress| progress.delays).unwrap_or_default()
    }
}
