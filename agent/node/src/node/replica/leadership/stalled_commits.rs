//! Asks voters with full disks to accept the entries that precede a trim.
//!
//! A nearly full disk keeps its remaining space in reserve. It accepts only no-ops and configuration entries. A trim is
//! written as a configuration entry, so the disk would accept it. But the log has no gaps, so a rejected entry before
//! the trim would block the trim forever. Examples are the last records, and a backup's retention hold, which protects
//! records from deletion.
//!
//! When commits stall, the leader therefore asks the voters with full disks to accept the entries that they lack. These
//! entries fit into the reserved space, because the `appends` module limits the amount of uncommitted records.

use crate::node::context::Context;
use crate::node::host::Host;
use crate::node::io::Class;
use crate::node::message::LogMessage;
use crate::node::state_message::StateMessage;
use quorate_raft::{LogIndex, Mono, Now};
use std::ops::Range;
use std::time::Duration;

/// How long commits may stall before the leader asks voters with full disks to use their reserved disk space.
const STALL_TIMEOUT: Duration = Duration::from_secs(1);
/// The shorter stall timeout used while no quorum has free space, because waiting cannot help then.
const STALL_TIMEOUT_FULL: Duration = Duration::from_millis(100);
/// How long a voter still counts as full after the leader asked it to use its reserved disk space. The voter reports
/// free space until it has received the requested entries. The leader must ignore that report, because new appends
/// would exhaust the reserved space.
const STILL_FULL_FOR: Duration = Duration::from_millis(400);

/// Detects stalled commits on the leader.
#[derive(Debug, Default)]
pub(super) struct StallDetector {
    /// The commit index, and the time since which it has not advanced.
    since: Option<(LogIndex, Mono)>,
    /// When to ask next for the entries that end a round of compaction.
    round_due: Mono,
}

impl StallDetector {
    /// Checks whether commits have stalled. If the stall lasts too long, asks the voters with full disks to use their
    /// reserved space for the pending entries.
    pub(super) fn tick(&mut self, host: &Host, cx: &mut Context, now: Now) {
        let (committed, last) = (cx.raft.committed(), cx.raft.last().index);
        cx.leading.using_reserve.retain(|_, until| now.mono < *until);
        self.ask_to_end_round(host, cx, now);
        if !cx.raft.is_leader() || committed >= last {
            self.since = None;
            return;
        }
        let (index, since) = *self.since.get_or_insert((committed, now.mono));
        let timeout = if cx.leading.no_space.is_some() { STALL_TIMEOUT_FULL } else { STALL_TIMEOUT };
        if index != committed {
            self.since = Some((committed, now.mono));
        } else if now.mono.since(since) >= timeout {
            self.since = Some((committed, now.mono));
            ask_full_voters(host, cx, now, LogIndex::ZERO..last);
        }
    }

    /// Lets a voter whose disk has filled during a round receive its end, without which it cannot delete the old base.
    /// One that is further behind resets its log instead.
    fn ask_to_end_round(&mut self, host: &Host, cx: &mut Context, now: Now) {
        let retention = &cx.state.keep;
        if let Some((base, end)) = retention.base().zip(retention.marker_after_round())
            && cx.raft.is_leader()
            && now.mono >= self.round_due
        {
            self.round_due = now.mono.after(STALL_TIMEOUT);
            let entries = base.plan.marker.prev()..end;
            ask_full_voters(host, cx, now, entries);
        }
    }
}

/// Asks the full voters whose logs end within `entries` to accept the rest of those.
fn ask_full_voters(host: &Host, cx: &mut Context, now: Now, entries: Range<LogIndex>) {
    let until = entries.end;
    let Some(seed) = cx.log_seed() else { return };
    let status = cx.raft.status();
    for (node, peer) in status.peers.iter().filter(|(node, _)| status.configuration.is_voter(**node)) {
        let is_full = peer.full || cx.leading.using_reserve.contains_key(node);
        if is_full && entries.contains(&peer.matched) && host.peers.is_up(*node) {
            let message = Box::new(StateMessage::Take { until, bytes: cx.raft.bytes_after(peer.matched) });
            cx.send_to_replica(*node, Class::Peer, LogMessage::State { seed, message });
            cx.leading.using_reserve.insert(*node, now.mono.after(STILL_FULL_FOR));
        }
    }
}
