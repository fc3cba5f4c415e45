//! Trimming: moves the log start forward, and then deletes the files that hold only trimmed entries.
//!
//! A file is deleted only after both copies of the metadata record the new start. If the process crashes between the
//! two steps, the next startup deletes the file.

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;

use super::disk::{self, Disk};
use super::error::{Context, Error};
use super::meta::Start;
use super::names::SIDECAR_SUFFIX;
use super::reader::Shared;
use super::segment;
use super::writer::Writer;
use crate::{LogIndex, mutant};

/// The files that became obsolete when the log was trimmed. If this value is dropped, the next startup deletes the
/// files that remain.
pub struct Outdated {
    disk: Arc<dyn Disk>,
    shared: Arc<Shared>,
    names: VecDeque<String>,
}

impl fmt::Debug for Outdated {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Outdated").field(&self.names).finish()
    }
}

impl Outdated {
    /// Deletes the oldest remaining file, and returns whether more are left. Freeing a large file is slow, so this can
    /// be called from any thread.
    ///
    /// # Errors
    /// Any I/O error. The next startup then deletes the file.
    pub fn remove_next(&mut self) -> Result<bool, Error> {
        self.remove_next_slowly(u64::MAX, || false)
    }

    /// Deletes the oldest remaining file like [`remove_next`](Self::remove_next), but frees its space `step` bytes at a
    /// time, because freeing a whole segment at once delays all syncs on the disk by tens of milliseconds. The steps
    /// continue while `should_continue` returns `true`. That callback may block to pace the work.
    ///
    /// # Errors
    /// Any I/O error. The next startup then deletes the file.
    pub fn remove_next_slowly(&mut self, step: u64, mut should_continue: impl FnMut() -> bool) -> Result<bool, Error> {
        let Some(name) = self.names.pop_front() else { return Ok(false) };
        if let Some((seq, _, _)) = segment::parse(&name) {
            assert!(self.shared.view().is_trimmed(seq), "{name} would be deleted although the log needs it");
        }
        let file = self.disk.open(&name).ok();
        let mut len = file.as_ref().and_then(|file| file.len().ok()).unwrap_or(0);
        disk::remove_if_exists(self.disk.as_ref(), &name).context("remove", &name)?;
        if let Some((seq, _, _)) = segment::parse(&name) {
            // A concurrent reader may have reopened the file.
            self.shared.close_file(seq);
            let mut view = self.shared.view_mut();
            view.bytes = view.bytes.saturating_sub(len);
        }
        // Shrink the deleted file only if no other hard link to it exists, because such a link may belong to a backup
        // copy of the directory. Closing the file frees whatever space the shrinking has not freed.
        if let Some(file) = file.filter(|file| file.is_unlinked()) {
            while len > step && should_continue() && file.set_len(len - step).and_then(|()| file.sync_all()).is_ok() {
                len -= step;
            }
        }
        if self.names.is_empty() {
            self.disk.sync_dir().context("sync", "the data directory")?;
        }
        Ok(!self.names.is_empty())
    }
}

/// The result of [`Writer::find_erasable`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Erasable {
    /// The active segment has no record before this offset.
    pub checked_until: u64,
    /// The last entry of the newest segment whose records are all deleted. A trim after it deletes that segment.
    pub last: Option<LogIndex>,
}

/// Returns the segment files and their sidecar index files with a sequence number below `seq`, in deletion order.
pub(super) fn older_than(names: &[String], seq: u64) -> VecDeque<String> {
    let is_older = |name: &&String| {
        let of_segment = name.replace(SIDECAR_SUFFIX, segment::SUFFIX);
        segment::parse(&of_segment).is_some_and(|(of, _, _)| of < seq)
    };
    let mut older: Vec<String> = names.iter().filter(is_older).cloned().collect();
    // After sorting, each sidecar index file is deleted before its segment. An index file left without its segment
    // would make the segment look lost.
    older.sort();
    older.into()
}

impl Writer {
    /// Finds the segments whose records all precede the offset `first`, and so count as deleted. If the active segment
    /// has such a record, it is sealed first: later records would otherwise keep it on the disk.
    ///
    /// # Errors
    /// After any error the writer is unusable and the caller must abort. A full disk is no error.
    #[doc(hidden)]
    pub fn find_erasable(&mut self, first: u64) -> Result<Erasable, Error> {
        let end = self.last.map_or(self.meta.start.next_offset, |last| last.next_offset());
        let mut checked_until = first.min(end);
        if let Some(oldest) = self.first_active_offset().filter(|oldest| *oldest < first)
            && !self.try_begin_segment()?
        {
            checked_until = oldest;
        }
        Ok(Erasable { checked_until, last: self.shared.view().last_erasable(checked_until, end).map(LogIndex) })
    }

    /// Trims the log so that it begins after the entry `start`, which it must contain. Readers can no longer read older
    /// entries.
    ///
    /// On return, the new start and all earlier writes are durable. Returns the files that hold only trimmed entries.
    /// The newest segment is always kept.
    ///
    /// # Errors
    /// [`Error::Refused`] if the log does not contain exactly that entry or already begins later; nothing was changed.
    /// After any other error the writer is unusable and the caller must abort.
    pub fn begin(&mut self, start: Start) -> Result<Outdated, Error> {
        self.sync()?;
        let (first, last) = (self.reader.first_index(), self.reader.last_index());
        if start.position.index < first || start.position.index > last {
            return Err(Error::Refused("the new log start is outside the log"));
        }
        match self.reader.header(start.position.index) {
            Ok(Some(head)) => {
                let actual = Start { position: head.position(), chain: head.chain, next_offset: head.next_offset() };
                if actual != start {
                    return Err(Error::Refused("the entry at the new log start is not the expected one"));
                }
            }
            // If the entry at the new log start is unreadable, it cannot be compared with `start`. That is acceptable,
            // because the entry is about to be trimmed.
            Ok(None) | Err(Error::Corrupt { entries: Some(_), .. }) => {}
            Err(error) => return Err(self.fail(error)),
        }
        let first_needed_seq = self.shared.view_mut().trim(start);
        self.meta.start = start;
        self.files.forbid_older();
        if !mutant!(FilesBeforeStart) {
            self.save_meta()?;
        }
        let names = match self.disk.list().context("list", "the data directory") {
            Ok(names) => names,
            Err(error) => return Err(self.fail(error)),
        };
        let names = first_needed_seq.map_or_else(VecDeque::new, |seq| older_than(&names, seq));
        if let Some(seq) = first_needed_seq {
            // Close cached handles: space is freed only once a file is closed.
            self.shared.close_files_before(seq);
        }
        Ok(Outdated { disk: self.disk.clone(), shared: self.shared.clone(), names })
    }

    /// Marks the log as incompatible with older versions that would misread what is about to be written. Those versions
    /// then refuse to open the log, and leave it unchanged.
    ///
    /// # Errors
    /// After any error the writer is unusable and the caller must abort.
    pub fn forbid_older(&mut self) -> Result<(), Error> {
        self.check_alive()?;
        if self.files.forbid_older() { self.save_meta() } else { Ok(()) }
    }
}
