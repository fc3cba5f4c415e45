//! Reports to the leader how much of a full disk's reserve is left for the snapshots of users' state machines, or
//! for the next base of a compacted shard.
//!
//! The leader must know this before it proposes an entry. An entry that does not fit would block the trim behind it.

use crate::node::context::{Context, SnapshotSpace};
use crate::node::host::Host;
use crate::node::io::Class;
use crate::node::message::LogMessage;
use crate::node::state_message::StateMessage;
use quorate_raft::{LogIndex, Mono, Now};
use std::time::Duration;

/// The interval between reports. It is longer than the interval at which free space is measured.
const REPORT_EVERY: Duration = Duration::from_millis(250);

/// Sends this agent's reports.
#[derive(Debug, Default)]
pub(super) struct SpaceReporter {
    /// The last durable entry at the start of the current interval, and the end of that interval. Later entries may be
    /// missing from the measured free space.
    interval: Option<(LogIndex, Mono)>,
}

impl SpaceReporter {
    pub(super) fn tick(&mut self, host: &Host, cx: &mut Context, now: Now) {
        cx.leading.snapshot_space.retain(|_, space| space.is_current(now.mono));
        if !cx.needs_reserve() {
            self.interval = None;
            return;
        }
        if self.interval.is_some_and(|(_, end)| now.mono < end) {
            return;
        }
        let ended = self.interval.replace((cx.raft.durable(), now.mono.after(REPORT_EVERY)));
        let (Some((after, _)), Some(leader), Some(seed)) = (ended, cx.raft.leader(), cx.log_seed()) else { return };
        let reserve = host.options.disk_reserve_bytes;
        let bytes = if cx.is_compacted() { cx.disk.base_space(reserve) } else { cx.disk.snapshot_space(reserve) };
        if leader == host.me {
            cx.leading.snapshot_space.insert(leader, SnapshotSpace { after, bytes, received_at: now.mono });
        } else {
            let message = Box::new(StateMessage::SnapshotSpace { after, bytes });
            cx.send_to_replica(leader, Class::Peer, LogMessage::State { seed, message });
        }
    }
}
