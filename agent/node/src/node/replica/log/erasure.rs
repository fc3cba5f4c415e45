//! Makes this disk delete a segment within seconds once it has no retained record, also in a log that is otherwise quiet.
//!
//! A disk is trimmed only at a trim point that two of its checkpoints follow. Segments end at different entries on each
//! member, so the leader cannot foresee which points are needed. A member therefore asks its disk for the segments whose
//! records are all deleted. If one of them is not trimmed soon, it requests what is missing from the leader: see
//! `trim_requests`.

use crate::node::context::Context;
use crate::node::io::StorageOutput;
use quorate_raft::wal::Erasable;
use quorate_raft::{LogIndex, Mono};
use std::time::Duration;

/// The shortest interval between two searches. Each may close the active segment, so this also bounds their number.
const SEARCH_INTERVAL: Duration = Duration::from_secs(4);
/// How long a member waits for the markers that the leader writes anyway. In a busy log, those suffice.
const GRACE: Duration = Duration::from_secs(1);
const REQUEST_INTERVAL: Duration = Duration::from_millis(500);

/// The progress of erasing the deleted records from this disk.
#[derive(Debug, Default)]
pub(super) struct Erasure {
    /// The offset up to which the disk was searched for deleted records.
    searched_until: u64,
    is_searching: bool,
    search_at: Mono,
    /// The last entry of the newest segment that awaits deletion.
    last: Option<LogIndex>,
    request_at: Mono,
}

impl Erasure {
    /// Returns whether records before the offset `first` may still be in a segment that could be deleted.
    pub(super) fn is_pending(&self, first: u64) -> bool {
        self.searched_until < first || self.last.is_some()
    }

    /// Starts a search if one is due. Returns the entry after which this disk should be trimmed, whenever the request
    /// for that is due. `first` is the log's first offset, and the disk begins after `last_trimmed`.
    pub(super) fn tick(&mut self, cx: &mut Context, now: Mono, first: u64, last_trimmed: LogIndex) -> Option<LogIndex> {
        if self.searched_until < first && !self.is_searching && now >= self.search_at {
            (self.is_searching, self.search_at) = (true, now.after(SEARCH_INTERVAL));
            cx.emit_storage(StorageOutput::FindErasable { first });
        }
        self.last.take_if(|last| *last <= last_trimmed);
        let last = self.last.filter(|_| now >= self.request_at)?;
        self.request_at = now.after(REQUEST_INTERVAL);
        Some(last)
    }

    /// Handles the result of a search.
    pub(super) fn found(&mut self, now: Mono, Erasable { checked_until, last }: Erasable) {
        self.is_searching = false;
        self.searched_until = checked_until;
        if self.last.is_none() {
            self.request_at = now.after(GRACE);
        }
        self.last = last;
    }
}
