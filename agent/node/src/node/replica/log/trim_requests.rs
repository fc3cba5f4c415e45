//! On the leader, provides what members need in order to delete a segment without retained records (see `erasure`).
//!
//! A member names the segment's last entry. If retained records follow that entry before the next checkpoint marker, the
//! leader makes it a trim point. In all other cases the member lacks a marker: one to trim at, or one to save a
//! checkpoint at.

use crate::machine::internal_command::SegmentEnd;
use crate::node::context::Context;
use crate::node::io::{FetchFor, StorageOutput};
use quorate_raft::wal::Entry;
use quorate_raft::{LogIndex, Mono};
use std::time::Duration;

/// A request is dropped unless it is repeated within this time.
const REQUEST_LIFETIME: Duration = Duration::from_secs(3);
/// The shortest interval between two new trim points.
const TRIM_POINT_INTERVAL: Duration = Duration::from_secs(1);

/// The requests that the leader has not served yet.
#[derive(Debug, Default)]
pub(super) struct TrimRequests {
    /// A member has applied the log up to this entry, and needs a later marker until this time.
    marker: Option<(LogIndex, Mono)>,
    /// The token of the read of the two entries around a new trim point.
    read: Option<u64>,
    read_not_before: Mono,
}

impl TrimRequests {
    /// Handles the request of a member whose segment ends with the entry `last`, and that has applied the entry
    /// `applied`.
    pub(super) fn handle(&mut self, cx: &mut Context, now: Mono, last: LogIndex, applied: LogIndex) {
        let retention = &cx.state.keep;
        let lacks_point = retention.begin().is_none_or(|point| point.before.index < last);
        let has_later_marker = retention.places().next_back().is_some_and(|newest| newest.index() > last);
        let has_retained = retention.first() < cx.state.log.next_offset();
        if !cx.is_ready_leader() || applied > cx.applied.index || last > applied {
            return;
        }
        if !(lacks_point && has_retained) {
            self.request_marker(now, applied);
        } else if retention.base().is_some() {
            // No marker would help. The segments before a base are deleted by its round.
        } else if !has_later_marker {
            self.request_marker(now, applied);
        } else if self.read.is_none() && now >= self.read_not_before && last < cx.raft.durable() {
            self.read_not_before = now.after(TRIM_POINT_INTERVAL);
            let token = *self.read.insert(cx.token());
            let (from, to) = (last, last.next());
            cx.emit_storage(StorageOutput::Fetch { token, from, to, bytes_max: usize::MAX, whom: FetchFor::Itself });
        }
    }

    fn request_marker(&mut self, now: Mono, applied: LogIndex) {
        let applied = self.marker.map_or(applied, |(other, _)| applied.max(other));
        self.marker = Some((applied, now.after(REQUEST_LIFETIME)));
    }

    /// Returns whether a member has applied the newest marker, and needs another.
    pub(super) fn wants_marker(&self, cx: &Context, now: Mono) -> bool {
        let newest = cx.state.keep.places().next_back().map_or(LogIndex::ZERO, |newest| newest.index());
        self.marker.is_some_and(|(applied, until)| newest <= applied && now < until)
    }

    /// Returns whether `token` belongs to a read that was started here, and ends that read.
    pub(super) fn take_read(&mut self, token: u64) -> bool {
        self.read.take_if(|own| *own == token).is_some()
    }
}

/// Returns the command that makes the position between two `entries` a trim point, if the leader may write it now.
pub(super) fn segment_end(cx: &Context, entries: &[Entry]) -> Option<SegmentEnd> {
    let [last, next] = entries else { return None };
    // On full disks, the command would use up the reserved space that a trim needs.
    let has_space = cx.leading.no_space_since.is_none() && !cx.disk.is_low();
    let is_deleted = last.header().next_offset() <= cx.state.keep.first();
    (cx.is_ready_leader() && has_space && is_deleted).then(|| SegmentEnd::between(last.header(), next.header()))
}
