//! The log begins later: old entries are given up, and then the files that hold nothing else.
//!
//! It never removes a file before both copies of the meta say that the log does not need it. A crash in between leaves files
//! that the next start removes.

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
use crate::mutant;

/// Files that a log does not need any more. Dropped instead of removed, they go at the next start.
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
    /// Removes one file, the oldest first; `false` when none is left. On any thread: freeing a large file takes a while.
    ///
    /// # Errors
    /// Whatever the system says. The file goes at the next start.
    pub fn remove_next(&mut self) -> Result<bool, Error> {
        self.remove_next_slowly(u64::MAX, || false)
    }

    /// The same, and its space is freed `step` bytes at a time while `goes_on` says so, which may take its time. Freeing a whole
    /// segment holds up all syncs on its disk for tens of milliseconds.
    ///
    /// # Errors
    /// As [`remove_next`](Self::remove_next).
    pub fn remove_next_slowly(&mut self, step: u64, mut goes_on: impl FnMut() -> bool) -> Result<bool, Error> {
        let Some(name) = self.names.pop_front() else { return Ok(false) };
        let file = self.disk.open(&name).ok();
        let mut len = file.as_ref().and_then(|file| file.len().ok()).unwrap_or(0);
        disk::remove_if_any(self.disk.as_ref(), &name).context("remove", &name)?;
        if let Some((seq, _, _)) = segment::parse(&name) {
            // A reader that was on its way there may have opened it once more.
            self.shared.forget(seq);
            let mut view = self.shared.view_mut();
            view.bytes = view.bytes.saturating_sub(len);
        }
        // A hard link in somebody's copy of the directory keeps its bytes. Whatever is left goes when the file is closed.
        if let Some(file) = file.filter(|file| file.is_unlinked()) {
            while len > step && goes_on() && file.set_len(len - step).and_then(|()| file.sync_all()).is_ok() {
                len -= step;
            }
        }
        if self.names.is_empty() {
            self.disk.sync_dir().context("sync", "the data directory")?;
        }
        Ok(!self.names.is_empty())
    }
}

/// The files of segments before this one, and of what lies beside them.
pub(super) fn older_than(names: &[String], seq: u64) -> VecDeque<String> {
    let is_older = |name: &&String| {
        let of_segment = name.replace(SIDECAR_SUFFIX, segment::SUFFIX);
        segment::parse(&of_segment).is_some_and(|(of, _, _)| of < seq)
    };
    let mut older: Vec<String> = names.iter().filter(is_older).cloned().collect();
    // A sidecar goes before its segment: without that it would tell of damage.
    older.sort();
    older.into()
}

impl Writer {
    /// From now on the log begins behind this entry, which it holds. Readers do not get older ones any more. That is durable when
    /// this returns, and so is all that was written before. Gives the files that hold nothing else; the newest segment always stays.
    ///
    /// # Errors
    /// [`Error::Refused`]: the log does not hold that very entry, or begins later already. Nothing changed. After any other error
    /// the writer is dead: abort.
    pub fn begin(&mut self, start: Start) -> Result<Outdated, Error> {
        self.sync()?;
        let (first, last) = (self.reader.first_index(), self.reader.last_index());
        if start.position.index < first || start.position.index > last {
            return Err(Error::Refused("the log cannot begin outside itself"));
        }
        match self.reader.header(start.position.index) {
            Ok(Some(head)) => {
                let known = Start { position: head.position(), chain: head.chain, next_offset: head.next_offset() };
                if known != start {
                    return Err(Error::Refused("another entry stands where the log is to begin"));
                }
            }
            // What cannot be read is given up with the rest.
            Ok(None) | Err(Error::Corrupt { entries: Some(_), .. }) => {}
            Err(error) => return Err(self.fail(error)),
        }
        let kept = self.shared.view_mut().trim(start);
        self.meta.start = start;
        self.files.forbid_older();
        if !mutant!(FilesBeforeStart) {
            self.save_meta()?;
        }
        let names = match self.disk.list().context("list", "the data directory") {
            Ok(names) => names,
            Err(error) => return Err(self.fail(error)),
        };
        let names = kept.map_or_else(VecDeque::new, |seq| older_than(&names, seq));
        if let Some(seq) = kept {
            // Space is free only when nobody has the file open.
            self.shared.forget_before(seq);
        }
        Ok(Outdated { disk: self.disk.clone(), shared: self.shared.clone(), names })
    }

    /// From now on programs refuse this log, and change nothing, that would misread what is about to be written.
    ///
    /// # Errors
    /// Any: the writer is dead; abort.
    pub fn forbid_older(&mut self) -> Result<(), Error> {
        self.check_alive()?;
        if self.files.forbid_older() { self.save_meta() } else { Ok(()) }
    }
}
