//! Finds the files that were deleted or shortened while the log is open, and restores those that are still open.
//!
//! The checks run on any thread, and appends make no system call for them. Lost entries are recorded as damage, which a
//! [repair](super::repair) replaces. A deleted file that is still open may be the last copy of its entries, so it stays
//! open until the writer has copied it back.

use std::io;
use std::sync::Arc;

use super::disk::{self, Disk, File};
use super::error::{Context, Error};
use super::frame::Window;
use super::names::{META_FILES, TMP_SUFFIX};
use super::reader::Reader;
use super::segment::Segment;
use super::walk::STEP_BYTES;
use super::writer::Writer;

/// One of the older segments is measured in every this many checks.
const CHECKS_PER_OLDER_SEGMENT: u64 = 4;
/// If a file is shortened by less than this and then appended to, the gap may be filled with zeros instead of a hole.
const GAP_WITHOUT_HOLE_BYTES: u64 = 8 << 10;
/// A check reads back at most this much of the new entries in a segment.
const READ_BACK_BYTES_MAX: u64 = 1 << 20;

/// The progress of [`Reader::check_lengths`] through a log.
#[derive(Clone, Copy, Debug, Default)]
pub struct LengthCursor {
    /// The sequence number of the newest segment at the last check, and the end of its entries.
    newest: Option<(u64, u64)>,
    checks: u64,
}

impl Reader {
    /// Looks for deleted files, and records the entries that are lost with them: see [`Reader::damaged`]. Returns whether
    /// [`Writer::restore_file`] has work.
    ///
    /// # Errors
    /// Fails if the directory exists but cannot be listed.
    #[doc(hidden)]
    pub fn check_names(&self) -> Result<bool, Error> {
        // A segment that is started after this is not expected in the list.
        let segments: Vec<Arc<Segment>> = self.shared.view().extents.iter().map(|it| it.segment.clone()).collect();
        let names = list(self.shared.disk())?;
        for segment in &segments {
            let is_listed = names.binary_search(&segment.name).is_ok();
            match self.shared.files.get(segment.seq) {
                Some(file) if !is_listed || file.is_unlinked() => self.shared.files.keep_deleted(segment.seq, &file),
                None if !is_listed => drop(self.record_missing_file(segment)),
                _ => {}
            }
        }
        Ok(lacks_meta(&names) || self.shared.files.first_deleted().is_some())
    }

    /// Looks for shortened segments, and records the entries that they have lost. Measures those that were written since
    /// the last call and reads back their newest entries, and measures the others in turn.
    #[doc(hidden)]
    pub fn check_lengths(&self, cursor: &mut LengthCursor) {
        let (due, since) = {
            let view = self.shared.view();
            let Some(newest) = view.extents.last().map(|extent| (extent.segment.seq, extent.end)) else { return };
            let since = cursor.newest.replace(newest).unwrap_or((newest.0, 0));
            let (older, recent) = view.extents.split_at(view.extents.partition_point(|it| it.segment.seq < since.0));
            cursor.checks += 1;
            let turn = (cursor.checks / CHECKS_PER_OLDER_SEGMENT) as usize % older.len().max(1);
            let older = older.get(turn).filter(|_| cursor.checks.is_multiple_of(CHECKS_PER_OLDER_SEGMENT));
            let due = older.into_iter().chain(recent).map(|extent| (extent.segment.clone(), extent.end));
            (due.collect::<Vec<_>>(), since)
        };
        for (segment, end) in due {
            let file = self.shared.files.get(segment.seq).or_else(|| self.shared.disk().open(&segment.name).ok());
            // An append to a shortened file restores its length, but leaves a hole or zeros.
            if let Some(at) = file.and_then(|file| file.first_hole().ok()).filter(|at| *at < end) {
                self.verify_bytes(segment.seq, at, at);
            } else if (segment.seq, end) > since {
                let checked = if segment.seq == since.0 { since.1 } else { 0 };
                let from = checked.saturating_sub(GAP_WITHOUT_HOLE_BYTES).max(end.saturating_sub(READ_BACK_BYTES_MAX));
                self.verify_bytes(segment.seq, from, end);
            }
        }
    }

    /// Reads the entries between the bytes `from` and `to` of the segment `seq`, which records any damage there.
    fn verify_bytes(&self, seq: u64, from: u64, to: u64) {
        let Some(route) = self.locate(|view| view.route_to_byte(seq, from)) else { return };
        let _ = self.walk_frames(&route, (to - from) as usize, |_, frame_at| frame_at <= to);
    }
}

impl Writer {
    /// Restores the metadata or one segment, after [`Reader::check_names`] has found it deleted. Returns the name of the
    /// file, or `None` if all are restored.
    ///
    /// # Errors
    /// After [`Error::NotPrepared`], the file stays open and the call can be repeated. After any other error the writer
    /// is unusable and the caller must abort.
    #[doc(hidden)]
    pub fn restore_file(&mut self) -> Result<Option<String>, Error> {
        self.sync()?;
        self.restore_next().map_err(|error| if error.is_retriable() { error } else { self.fail(error) })
    }

    fn restore_next(&mut self) -> Result<Option<String>, Error> {
        let disk = Arc::clone(&self.disk);
        let names = list(disk.as_ref()).map_err(io::Error::other).preparing("the data directory")?;
        // Segments without metadata would not open.
        if let Some(at) = META_FILES.iter().position(|name| !names.iter().any(|listed| listed == name)) {
            let copy = install_copy(disk.as_ref(), META_FILES[at], self.files.open_copy(at))?;
            self.files.replace_copy(at, copy);
            return Ok(Some(META_FILES[at].to_owned()));
        }
        while let Some((seq, deleted)) = self.shared.files.first_deleted() {
            let Some(segment) = self.shared.view().segment(seq) else {
                self.shared.close_file(seq);
                continue;
            };
            let copy = install_copy(disk.as_ref(), &segment.name, &deleted)?;
            self.shared.close_file(seq);
            self.replace_active_file(seq, copy);
            return Ok(Some(segment.name.clone()));
        }
        Ok(None)
    }
}

/// Lists the files of `disk`. A directory that was deleted has none.
fn list(disk: &dyn Disk) -> Result<Vec<String>, Error> {
    match disk.list() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        listed => listed.context("list", "the data directory"),
    }
}

fn lacks_meta(names: &[String]) -> bool {
    META_FILES.iter().any(|name| !names.iter().any(|listed| listed == name))
}

/// Durably stores the contents of `deleted` as the file `name`, and returns that file.
fn install_copy(disk: &dyn Disk, name: &str, deleted: &Arc<dyn File>) -> Result<Arc<dyn File>, Error> {
    // A repair of the same segment may be using the usual temporary name.
    let prefix = if META_FILES.contains(&name) { "" } else { "restored-" };
    let tmp = format!("{prefix}{name}{TMP_SUFFIX}");
    let installed = write_copy(disk, &tmp, deleted).and_then(|copy| disk.rename(&tmp, name).map(|()| copy));
    if installed.is_err() {
        let _ = disk.remove(&tmp);
    }
    let copy = installed.preparing(name)?;
    disk.sync_dir().context("sync", "the data directory")?;
    Ok(copy)
}

/// Copies `from` to the new file `name`, and syncs it. Unreadable bytes stay damaged in the copy.
fn write_copy(disk: &dyn Disk, name: &str, from: &Arc<dyn File>) -> io::Result<Arc<dyn File>> {
    disk::remove_if_exists(disk, name)?;
    let (copy, len) = (disk.create(name)?, from.len()?);
    let mut window = Window::new(Arc::clone(from), len, STEP_BYTES).lenient();
    let mut at = 0;
    while at < len {
        let bytes = window.get(at, STEP_BYTES)?;
        copy.write_at(&bytes, at)?;
        at += bytes.len() as u64;
    }
    copy.sync_all()?;
    Ok(copy)
}
