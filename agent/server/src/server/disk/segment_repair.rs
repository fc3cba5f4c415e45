//! The repair thread, which rewrites corrupt segments concurrently with the writer thread.
//!
//! It never modifies the live log: the writer thread renames a verified segment into place. There are no retries; a
//! failed write or fsync aborts the process.

use super::fatal::fatal;
use quorate_node::node::RepairFailed;
use quorate_raft::LogIndex;
use quorate_raft::wal::{Entry, Error, Proven, RepairProgress, Repairer};

/// The operations that the repair thread needs from the writer thread.
pub(super) trait RepairTarget {
    /// Closes the active segment, so that no more frames are appended to it.
    fn end_segment(&self) -> Result<(), RepairFailed>;
    /// Renames the verified files into place, then notifies the node.
    fn install(&self, id: u64, verified: Proven);
}

/// Continues the repair `id` with replacement entries. Returns the next index that the repair needs, or `None` if it is
/// complete and was passed to the writer thread.
pub(super) fn prepare(
    repairer: &mut Repairer,
    id: u64,
    entries: &[Entry],
    writer: &impl RepairTarget,
) -> Result<Option<LogIndex>, RepairFailed> {
    match feed_entries(repairer, entries, writer)? {
        RepairProgress::Proven(verified) => {
            writer.install(id, verified);
            Ok(None)
        }
        RepairProgress::Wants(next) => Ok(Some(next)),
        RepairProgress::Unsealed => Err(RepairFailed::Unfit("the damaged range has changed".into())),
    }
}

fn feed_entries(
    repairer: &mut Repairer,
    entries: &[Entry],
    writer: &impl RepairTarget,
) -> Result<RepairProgress, RepairFailed> {
    let outcome = repairer.give(entries).map_err(|error| repair_failure(&error))?;
    if !matches!(outcome, RepairProgress::Unsealed) {
        return Ok(outcome);
    }
    writer.end_segment()?;
    repairer.give(entries).map_err(|error| repair_failure(&error))
}

/// Converts a log error to a repair failure. Aborts the process if the error leaves the disk contents unknown.
pub(super) fn repair_failure(error: &Error) -> RepairFailed {
    match error {
        error if error.is_retriable() => RepairFailed::NoRoom(error.to_string()),
        error if error.is_of_repair() => RepairFailed::Unfit(error.to_string()),
        error => fatal("repair the log", error),
    }
}
