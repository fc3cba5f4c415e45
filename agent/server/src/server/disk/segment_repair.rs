//! The repair thread, which rewrites corrupt segments concurrently with the writer thread.
//!
//! It never modifies the live log: the writer thread renames a verified segment into place. There are no retries; a
//! failed write or fsync aborts the process.

use super::fatal::fatal;
use quorate_node::node::RepairFailed;
use quorate_raft::wal::{Entry, Error, RepairProgress, Repairer};

/// Continues a repair with replacement entries. If the damage is in the active segment, `end_segment` must close it.
pub(super) fn prepare(
    repairer: &mut Repairer,
    entries: &[Entry],
    end_segment: impl FnOnce() -> Result<(), RepairFailed>,
) -> Result<RepairProgress, RepairFailed> {
    let mut give = || repairer.give(entries).map_err(|error| repair_failure(&error));
    match give()? {
        RepairProgress::Unsealed => end_segment().and_then(|()| give()),
        progress => Ok(progress),
    }
}

/// Converts a log error to a repair failure. Aborts the process if the error leaves the disk contents unknown.
pub(super) fn repair_failure(error: &Error) -> RepairFailed {
    match error {
        error if error.is_retriable() => RepairFailed::NoSpace(error.to_string()),
        error if error.is_of_repair() => RepairFailed::Unfit(error.to_string()),
        error => fatal("repair the log", error),
    }
}
