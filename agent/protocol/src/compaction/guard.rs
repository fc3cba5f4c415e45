//! Decides whether a reader of a compacted shard may continue.
//!
//! A reader that begins without a state never sees a replaced record below the boundary of that moment, so it needs no
//! tombstone from there. It needs every later one.

use crate::api::failure::{Code, Effect, Failure, read_failed};
use crate::api::reason::Reason;
use quorate_raft::mutant;
use serde::{Deserialize, Serialize};

/// The description of a base, which a replica sends before the records in it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BaseInfo {
    /// The first readable offset.
    pub first: u64,
    /// The offset from which the log has all records.
    pub boundary: u64,
    /// The offset after the last purged tombstone of the reader's streams.
    pub purged_end: u64,
}

/// What a reader knows about the records that it has read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReadGuard {
    /// The reader's start decides. At an offset above the first, it may have read any earlier record.
    #[default]
    Undecided,
    /// The reader begins without a state, at an offset that it has looked up. If it stops at an offset, that was the end
    /// of the log, which it extends to the boundary.
    Fresh,
    /// The reader began without a state when the shard had this boundary.
    Since(u64),
    /// The reader accepts that tombstones may be missing, as Kafka's consumers do.
    Unchecked,
}

/// Whether a reader may take records from a base.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BaseVerdict {
    /// It may.
    Readable,
    /// The replica has not applied a round under which the reader has already read.
    Outdated,
    /// The reader cannot reach the true state any more.
    Missed(Failure),
}

impl BaseInfo {
    /// Returns the boundary of a reader that begins now, at the offset that it has stored, if any.
    #[must_use]
    pub fn boundary_for(self, stored: Option<u64>) -> u64 {
        if stored.is_some_and(|offset| offset > self.first) { 0 } else { self.boundary }
    }

    /// Checks a read that stops at the offset `until`, and has begun under the boundary `began`.
    ///
    /// # Errors
    /// Fails if the boundary has since passed that offset, because the newer record of a key may lie beyond it.
    pub fn check_end(self, began: u64, until: u64) -> Result<(), Failure> {
        if !(began..self.boundary).contains(&until) {
            return Ok(());
        }
        let what = format!("compaction has passed offset {until}, the end of this read, so keys may be missing");
        Err(read_failed(Code::Refused, what, "read again, up to the current end"))
    }

    /// Checks a reader at `position` that began under the boundary `since`.
    #[must_use]
    pub fn check(self, since: u64, position: u64) -> BaseVerdict {
        if position < since && self.boundary < since {
            return BaseVerdict::Outdated;
        }
        if self.purged_end <= since.max(position) || mutant!(PurgedTombstoneIgnored) {
            return BaseVerdict::Readable;
        }
        let what = format!(
            "a reader at offset {position} may miss deletions: compaction has purged tombstones up to offset {}",
            self.purged_end - 1
        );
        let details = "`-o start`, `consumer seek NAME start --topic TOPIC` or `view --rebuild`";
        BaseVerdict::Missed(Failure {
            effect: Effect::None,
            ..Reason::MissedTombstones.refusal(Code::Refused, what, details)
        })
    }
}
