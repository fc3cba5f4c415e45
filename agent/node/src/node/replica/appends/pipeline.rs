//! Decides when a leader may propose another entry, by the entries that are not committed yet.

use crate::node::context::Context;
use crate::node::host::Host;
use quorate_raft::{Mono, NodeId, PipelineLimits};
use std::cmp::Reverse;
use std::time::Duration;

/// Once this many entries wait for their commit, the leader collects new appends into a batch instead of proposing them
/// at once. Two suffice to replicate one entry while the previous one is fsynced. More would only produce more and
/// smaller entries.
pub(super) const ENTRIES_IN_FLIGHT_MAX: usize = 2;
/// The limit on uncommitted data on a local network, as a multiple of the Raft send window. At this limit even full
/// batches wait. Proposing more data would not commit it sooner, and would delay internal commands. If a disk filled up
/// in the meantime, the extra data might also exhaust the space that the disk keeps in reserve.
const UNCOMMITTED_WINDOWS_MAX: u64 = 4;
/// The larger windows of long links may take one part in this many of the disk's reserve.
const RESERVE_SHARE: u64 = 4;

/// The limits of a leader's uncommitted entries.
#[derive(Debug)]
pub(super) struct Pipeline {
    /// The limits for the slowest link of the nearest quorum.
    link: PipelineLimits,
    /// When the batch that is being collected may be proposed, if it need not wait for a commit.
    free_at: Option<Mono>,
    /// Whether only one entry may wait for its commit. With many logs under overload, another would only add work.
    pub(super) prefers_large_entries: bool,
}

impl Default for Pipeline {
    fn default() -> Self {
        Self { link: PipelineLimits::for_round_trip(Duration::ZERO), free_at: None, prefers_large_entries: false }
    }
}

impl Pipeline {
    /// On the leader, adapts these limits and those of the Raft core to the round trips to the peers.
    pub(super) fn follow_links(&mut self, host: &Host, cx: &mut Context) {
        if !cx.raft.is_leader() {
            return;
        }
        let round_trip = |peer: NodeId| host.peers.round_trip(peer);
        cx.raft.set_round_trips(round_trip);
        let is_reachable = |voter: NodeId| voter == host.me || host.peers.is_up(voter);
        let nearest = cx.raft.quorum_value(|voter| is_reachable(voter).then(|| Reverse(round_trip(voter)))).flatten();
        self.link = PipelineLimits::for_round_trip(nearest.map_or(Duration::ZERO, |Reverse(round_trip)| round_trip));
    }

    /// Returns whether a batch that is not full may be proposed. `proposed` has the times at which the uncommitted
    /// entries were proposed, in order.
    ///
    /// On a long link, an entry that cannot have been acknowledged yet does not count. If commits take longer than the
    /// link explains, as they do under overload, batches therefore grow as on a local network.
    pub(super) fn is_free(&mut self, now: Mono, mut proposed: impl DoubleEndedIterator<Item = Mono>) -> bool {
        self.free_at = None;
        let entries_max = if self.prefers_large_entries { 1 } else { ENTRIES_IN_FLIGHT_MAX };
        let Some(blocking) = proposed.nth(entries_max - 1) else { return true };
        if now.since(blocking) >= self.link.transit {
            return false;
        }
        let due = proposed.next_back().unwrap_or(blocking).after(PipelineLimits::APPEND_INTERVAL);
        self.free_at = Some(due).filter(|due| now < *due);
        self.free_at.is_none()
    }

    pub(super) fn poll_timeout(&self) -> Option<Mono> {
        self.free_at
    }

    pub(super) fn clear_timeout(&mut self) {
        self.free_at = None;
    }

    /// Returns whether the log has so much uncommitted data that even full entries must wait.
    pub(super) fn is_full(&self, host: &Host, cx: &Context) -> bool {
        let window = cx.raft.quorum_send_limits().window_bytes.min(host.options.raft.window_bytes.into());
        let local = UNCOMMITTED_WINDOWS_MAX * window.min(Self::default().link.bytes);
        let reserve = cx.disk.least_reserve(host.options.disk_reserve_bytes);
        let long = (window.min(self.link.bytes) * 3 / 2).min(reserve / RESERVE_SHARE);
        cx.raft.bytes_after(cx.raft.committed()) >= cx.uncommitted_bytes_max.min(local.max(long))
    }
}
