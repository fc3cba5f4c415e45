//! The two steps of a repair that need exclusive access to the writer. The first closes the active segment to further
//! appends (seals it). The second replaces the damaged segment files with their repaired copies.
//!
//! These steps read or write at most one entry. The slow work runs concurrently with the writer: see `repair`.

use super::damaged::Repaired;
use super::entry::Entry;
use super::error::{Context, Error};
use super::repair::{Proven, RepairProgress, Repairer, StagedRepair};
use super::writer::Writer;
use crate::LogIndex;

impl Writer {
    /// Returns a `Repairer`, which prepares repairs on any thread while this writer keeps running.
    ///
    /// Use only one `Repairer` at a time, and do not call [`repair`](Self::repair) meanwhile. Concurrent repairs would
    /// use the same temporary files.
    #[must_use]
    pub fn repairer(&self) -> Repairer {
        Repairer::new(self.shared.clone(), self.options.index_every_bytes)
    }

    /// Repairs a damaged range with `entries`, which are supplied in chunks of any size, starting at the first entry of
    /// the range. Combines [`Repairer::give`] and [`put_in_place`](Self::put_in_place).
    ///
    /// # Errors
    /// [`Error::NotRepaired`] if the entries do not match the originals or are not in a damaged range; start again with
    /// the first entry. [`Error::NotPrepared`] if there is no space for the segment copy. In both cases nothing was
    /// changed. After any other error the writer is unusable and the caller must abort.
    pub fn repair(&mut self, entries: &[Entry]) -> Result<Repaired, Error> {
        self.check_alive()?;
        loop {
            match self.repairs.give(entries) {
                Ok(RepairProgress::Wants(next)) => return Ok(Repaired::Wants(next)),
                Ok(RepairProgress::Unsealed) => self.end_segment()?,
                Ok(RepairProgress::Proven(proven)) => return self.put_in_place(proven),
                Err(error) if error.is_of_repair() => return Err(error),
                Err(error) => return Err(self.fail(error)),
            }
        }
    }

    /// Seals the active segment and starts a new one, so that the sealed segment can be repaired.
    ///
    /// # Errors
    /// [`Error::NotPrepared`] if there is no space for the new segment; nothing was changed. After any other error the
    /// writer is unusable and the caller must abort.
    pub fn end_segment(&mut self) -> Result<(), Error> {
        self.check_alive()?;
        if self.active_seq().is_none() {
            return Ok(());
        }
        self.begin_segment()
    }

    /// Renames the verified copies over their damaged segments, which makes the repaired entries readable.
    ///
    /// # Errors
    /// [`Error::NotRepaired`] if the damaged range, or what follows it, has changed since verification; start again
    /// with the first entry. After any other error the writer is unusable and the caller must abort.
    pub fn put_in_place(&mut self, proven: Proven) -> Result<Repaired, Error> {
        self.check_alive()?;
        let Proven(staged) = proven;
        let done = self.revalidate(&staged).and_then(|()| self.install_copies(&staged));
        match done {
            Ok(()) => Ok(Repaired::Whole { first: LogIndex(staged.first), last: LogIndex(staged.last) }),
            Err(error) => {
                staged.remove(self.disk.as_ref());
                Err(if error.is_of_repair() { error } else { self.fail(error) })
            }
        }
    }

    /// Verifies a prepared repair again, because entries may have been appended, truncated or damaged while the
    /// repaired segment copies were being written.
    fn revalidate(&self, staged: &StagedRepair) -> Result<(), Error> {
        if !staged.is_still_valid(&self.shared.view()) {
            return Err(staged.refuse("the damaged range has changed"));
        }
        let end = self.last.as_ref().ok_or_else(|| staged.refuse("the log has no entry"))?;
        staged.verify(&self.reader, &self.shared, Some(end))
    }

    /// Renames the repaired copies over their segments, and updates the in-memory map of the log's entries. Any failure
    /// here is fatal.
    fn install_copies(&mut self, staged: &StagedRepair) -> Result<(), Error> {
        for part in &staged.parts {
            let name = &part.segment.name;
            // The writer would go on appending to the replaced file, and those entries would be lost.
            assert_ne!(Some(part.segment.seq), self.active_seq(), "a repair would replace the active segment");
            let old = self.disk.open(name).and_then(|file| file.len()).unwrap_or(0);
            let new = part.file.len().context("measure", &part.tmp)?;
            self.disk.rename(&part.tmp, name).context("rename", &part.tmp)?;
            self.disk.sync_dir().context("sync", "the data directory")?;
            self.shared.close_file(part.segment.seq);
            let mut view = self.shared.view_mut();
            view.bytes = (view.bytes + new).saturating_sub(old);
            for filled in &part.filled {
                view.close_holes(part.segment.seq, filled.first, filled.last, &part.points);
            }
        }
        Ok(())
    }
}
