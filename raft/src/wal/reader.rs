//! The log reader: looks up entries by index, offset or time, from any thread and concurrently with the writer.
//!
//! It verifies the checksums of everything that it returns, and never returns an entry that was truncated before the
//! call. Entries are visible as soon as they are written, which may be before they are durable.

use std::fmt;
use std::sync::{Arc, Mutex, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use super::damaged::DamagedRange;
use super::disk::{Disk, File};
use super::entry::{Entry, EntryHeader};
use super::error::{Context, Error};
use super::frame::{self, FRAME_HEADER_BYTES, FrameRead, Window};
use super::hole::Hole;
use super::meta::Meta;
use super::open_segments::{OpenSegments, SegmentCache};
use super::segment::{SEGMENT_HEADER_BYTES, Segment};
use super::sidecar;
use super::view::{Extent, IndexPoint, ScanRange, View};
use super::walk::unreadable;
use crate::{LogIndex, Wall};

/// Minimum size of one disk read, in bytes. Reading a single entry costs one such read.
const STEP_BYTES_MIN: usize = 64 << 10;
const STEP_BYTES_MAX: usize = 1 << 20;
/// Maximum number of times that one read is retried after it discovers new damage. After that, the read returns an
/// error.
const RETRIES_MAX: usize = 64;

/// A read handle for the log. Clones share their state, so they all see the same entries.
#[derive(Clone)]
pub struct Reader {
    pub(super) shared: Arc<Shared>,
}

impl fmt::Debug for Reader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut debug = f.debug_struct("Reader");
        debug.field("first", &self.first_index()).field("last", &self.last_index()).finish_non_exhaustive()
    }
}

/// The state shared by the writer and all readers.
pub(super) struct Shared {
    disk: Arc<dyn Disk>,
    view: RwLock<View>,
    pub(super) files: OpenSegments,
    /// A copy of the metadata. Use this copy only for the fields that identify the log. Its other fields may be stale,
    /// because only the writer's copy is authoritative.
    meta: Mutex<Meta>,
}

impl Shared {
    pub(super) fn new(disk: Arc<dyn Disk>, view: View, meta: Meta, cache: Arc<SegmentCache>) -> Self {
        Self { disk, view: RwLock::new(view), files: OpenSegments::new(cache), meta: Mutex::new(meta) }
    }

    pub(super) fn meta(&self) -> Meta {
        *self.meta.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn set_meta(&self, meta: Meta) {
        *self.meta.lock().unwrap_or_else(PoisonError::into_inner) = meta;
    }

    // Lock poisoning is ignored: readers change nothing, and the writer's updates to the shared `View` cannot panic
    // halfway.
    pub(super) fn view(&self) -> RwLockReadGuard<'_, View> {
        self.view.read().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn view_mut(&self) -> RwLockWriteGuard<'_, View> {
        self.view.write().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn disk(&self) -> &dyn Disk {
        self.disk.as_ref()
    }

    /// Drops the cached file handle of segment `seq`, after its file was replaced or deleted.
    pub(super) fn close_file(&self, seq: u64) {
        self.files.close(|open| open == seq);
    }

    /// Drops the cached file handles of all segments before `seq`, which are about to be deleted.
    pub(super) fn close_files_before(&self, seq: u64) {
        self.files.close(|open| open < seq);
    }

    /// Returns the segment's file, opening and caching it if needed, or `None` if the file is missing.
    pub(super) fn file(&self, segment: &Segment) -> Result<Option<Arc<dyn File>>, Error> {
        self.files.open(self.disk.as_ref(), segment)
    }
}

impl Reader {
    pub(super) fn new(shared: Arc<Shared>) -> Self {
        Self { shared }
    }

    /// Reads the entries in `from..=to`, up to the end of the log and a total of `max_bytes`. The entry at `from` is
    /// returned even if it alone exceeds `max_bytes`. If a later entry is damaged, the result ends before that entry,
    /// without an error.
    ///
    /// # Errors
    /// [`Error::Trimmed`] if `from` is before the first entry, [`Error::Corrupt`] with the file and offset of the
    /// damage, or an I/O error.
    pub fn read(&self, from: LogIndex, to: LogIndex, max_bytes: usize) -> Result<Vec<Entry>, Error> {
        let (mut entries, mut bytes) = (Vec::new(), 0_usize);
        self.each(from, to, max_bytes, |entry| {
            bytes = bytes.saturating_add(entry.bytes().len());
            let fits = bytes <= max_bytes || entries.is_empty();
            if fits {
                entries.push(entry);
            }
            fits
        })?;
        Ok(truncate_at_chain_break(entries))
    }

    /// Calls `visit` for each existing entry in `from..=to`, until it returns `false`. Damage after the first entry
    /// ends the iteration early. `expected_bytes` is an estimate of how much will be read.
    ///
    /// Use this only for committed entries. Unlike [`read`](Self::read), it may mix entries from before and after a
    /// concurrent truncation.
    ///
    /// # Errors
    /// `Error::Trimmed` if `from` is before the first entry, `Error::Corrupt` with the file and offset of the damage,
    /// or an I/O error.
    pub fn each(
        &self,
        from: LogIndex,
        to: LogIndex,
        mut expected_bytes: usize,
        mut visit: impl FnMut(Entry) -> bool,
    ) -> Result<(), Error> {
        let first = self.first_index();
        if from < first {
            return Err(Error::Trimmed { asked: from, first });
        }
        let mut next = from.0;
        let mut retries = 0;
        while next <= to.0 {
            if let Some(range) = self.shared.view().range_at(next) {
                return if next == from.0 { Err(Error::from_damaged_range(&range)) } else { Ok(()) };
            }
            // Each iteration looks up the next segment separately, so the writer may truncate the log's tail between
            // two lookups. A break in the entries' hash chain reveals such a truncation.
            let Some(route) = self.locate(|view| view.route(next)) else { break };
            let before = next;
            let walked = self.walk(&route, expected_bytes, |entry| {
                let index = entry.header().index.0;
                if index < next {
                    return true;
                }
                expected_bytes = expected_bytes.saturating_sub(entry.bytes().len());
                next = index + 1;
                visit(entry) && next <= to.0
            });
            match walked {
                Ok(stopped) if stopped || next == before => break,
                Ok(_) => {}
                // Return the intact entries read so far, without an error. The caller gets the error from its next
                // read, which starts at the damaged entry.
                Err(_) if next > from.0 => break,
                // The scan started at the nearest point of the sparse index, and hit damage before it reached the
                // requested entry. Recording the damage added an index point after the damaged bytes, so a retry starts
                // there.
                Err(Error::Corrupt { .. }) if retries < RETRIES_MAX => retries += 1,
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Returns the header of the entry at `index`, or `None` if there is no such entry.
    ///
    /// # Errors
    /// `Error::Corrupt` with the file and offset of the damage, or an I/O error. An index before the first entry is not
    /// an error, and returns `None`.
    pub fn header(&self, index: LogIndex) -> Result<Option<EntryHeader>, Error> {
        if index < self.first_index() {
            return Ok(None);
        }
        Ok(self.read(index, index, 0)?.first().map(|e| *e.header()))
    }

    /// Returns the index of the entry that contains the record at `offset`, or `None` if the log has no such record.
    ///
    /// # Errors
    /// [`Error::Corrupt`] with the file and offset of the damage, or an I/O error.
    pub fn seek_offset(&self, offset: u64) -> Result<Option<LogIndex>, Error> {
        let mut retries = 0;
        loop {
            let Some(route) = self.locate(|view| view.search(|p| p.offset <= offset)) else {
                return self.check_not_damaged(self.first_index().0).map(|()| None);
            };
            let mut found = None;
            let walked = self.walk(&route, 0, |entry| {
                let head = entry.header();
                if (head.base_offset..head.next_offset()).contains(&offset) {
                    found = Some(head.index).filter(|index| *index >= self.first_index());
                }
                found.is_none() && head.base_offset <= offset
            });
            match walked {
                // The record may be in a damaged range that follows the entries just read.
                Ok(false) if found.is_none() => return self.check_not_damaged(route.next).map(|()| None),
                Ok(_) => return Ok(found),
                Err(Error::Corrupt { .. }) if retries < RETRIES_MAX => retries += 1,
                Err(error) => return Err(error),
            }
        }
    }

    fn check_not_damaged(&self, index: u64) -> Result<(), Error> {
        self.shared.view().range_at(index).map_or(Ok(()), |range| Err(Error::from_damaged_range(&range)))
    }

    /// Returns the index of the first entry at or after `time`, or `None` if all entries are older.
    ///
    /// # Errors
    /// [`Error::Corrupt`] with the file and offset of the damage, or an I/O error.
    pub fn seek_time(&self, time: Wall) -> Result<Option<LogIndex>, Error> {
        let mut retries = 0;
        loop {
            match self.try_seek_time(time) {
                Err(Error::Corrupt { .. }) if retries < RETRIES_MAX => retries += 1,
                other => return other,
            }
        }
    }

    fn try_seek_time(&self, time: Wall) -> Result<Option<LogIndex>, Error> {
        let key = frame::time_key(time);
        let (mut first, mut next) = (0, 0);
        let route = self.locate(|view| {
            (first, next) = (view.first(), view.next());
            view.search(|p| p.time < key)
        });
        // No entry in the sparse index is older than `time`, so the result is the log's first entry.
        let Some(route) = route else { return Ok((first < next).then_some(LogIndex(first))) };
        let mut after = route.next;
        self.walk(&route, 0, |entry| {
            let older = entry.header().time < time;
            if !older {
                after = entry.header().index.0;
            }
            older
        })?;
        // The first segment may still contain trimmed entries, and the log may be empty.
        let after = after.max(first);
        Ok((after < next).then_some(LogIndex(after)))
    }

    /// Returns the unrepaired damaged ranges that recovery, reads or scrubs have found, in ascending order.
    #[must_use]
    pub fn damaged(&self) -> Vec<DamagedRange> {
        self.shared.view().damaged()
    }

    /// Returns the index of the first retained entry or, if the log is empty, of the next entry to be appended.
    #[must_use]
    pub fn first_index(&self) -> LogIndex {
        LogIndex(self.shared.view().first())
    }

    /// Returns the index of the last entry, or [`first_index`](Self::first_index) minus one if the log is empty.
    #[must_use]
    pub fn last_index(&self) -> LogIndex {
        LogIndex(self.shared.view().next() - 1)
    }

    /// Returns the total size of the segment files in bytes, including preallocated space.
    #[must_use]
    pub fn bytes_on_disk(&self) -> u64 {
        self.shared.view().bytes
    }

    /// Returns the number of points in the sparse in-memory index.
    #[cfg(test)]
    pub(super) fn points(&self) -> usize {
        self.shared.view().extents.iter().map(|e| e.points.len()).sum()
    }

    /// Returns the result of the lookup `find`, after loading the index points of the segment that it selects.
    pub(super) fn locate(&self, mut find: impl FnMut(&View) -> Option<ScanRange>) -> Option<ScanRange> {
        let next_damaged = || self.shared.view().unloaded_with_holes();
        while let Some(damaged) = next_damaged() {
            self.load(&damaged);
        }
        let unloaded = {
            let view = self.shared.view();
            let route = find(&view)?;
            let Some(unloaded) = view.unloaded(route.segment.seq) else { return Some(route) };
            unloaded
        };
        self.load(&unloaded);
        find(&self.shared.view())
    }

    /// Loads the index points of a sealed segment from its sidecar, or else from its frames.
    fn load(&self, extent: &Extent) {
        let segment = &extent.segment;
        let len = self.shared.file(segment).ok().flatten().and_then(|file| file.len().ok());
        let stored = sidecar::read(self.shared.disk(), &segment.name).filter(|(key, summary)| {
            (key.uid, key.seq, key.base, Some(key.len)) == (segment.uid, segment.seq, extent.first, len)
                && summary.next >= extent.next
        });
        let points = stored.map_or_else(|| self.find_points(extent), |(_, summary)| summary.points);
        self.shared.view_mut().load(segment.seq, points);
    }

    /// Returns the index points of a segment up to its first damage, which the read that needs them reports.
    fn find_points(&self, extent: &Extent) -> Vec<IndexPoint> {
        let (route, every) = {
            let view = self.shared.view();
            (view.route(extent.first), view.index_every)
        };
        let Some(route) = route else { return Vec::new() };
        let mut points: Vec<IndexPoint> = Vec::new();
        let _ = self.walk_frames(&route, STEP_BYTES_MAX, |entry, at| {
            if points.last().is_none_or(|point| at - point.at >= every) {
                points.push(IndexPoint::from_entry(entry.header(), at));
            }
            true
        });
        points
    }

    /// Calls `visit` for each verified entry of one segment, starting at `route.point`. Returns `true` if `visit`
    /// stopped the iteration. Returns `false` on reaching a known damaged range, or the end of the segment's entries
    /// that are still part of the log.
    pub(super) fn walk(
        &self,
        route: &ScanRange,
        expected_bytes: usize,
        mut visit: impl FnMut(Entry) -> bool,
    ) -> Result<bool, Error> {
        self.walk_frames(route, expected_bytes, |entry, _| visit(entry))
    }

    /// Like [`walk`](Self::walk), but also passes the file offset of each entry's frame.
    pub(super) fn walk_frames(
        &self,
        route: &ScanRange,
        expected_bytes: usize,
        mut visit: impl FnMut(Entry, u64) -> bool,
    ) -> Result<bool, Error> {
        let segment = &route.segment;
        let Some(file) = self.shared.file(segment)? else {
            if self.shared.view().is_trimmed(segment.seq) {
                return Err(Error::Trimmed { asked: LogIndex(route.point.index), first: self.first_index() });
            }
            self.record_missing_file(segment);
            return Err(Error::corrupt(&segment.name, 0, "the file is missing"));
        };
        let step = expected_bytes.saturating_add(STEP_BYTES_MIN).min(STEP_BYTES_MAX);
        let mut window = Window::new(file.clone(), route.end, step).lenient();
        let mut at = route.point.at;
        let mut index = route.point.index;
        while index < route.next {
            let frame_read = frame::read(&mut window, segment.uid, at).context("read", &segment.name)?;
            let what = match frame_read {
                FrameRead::Frame(frame) if frame.header.index == index => {
                    if !visit(frame.entry, at) {
                        return Ok(true);
                    }
                    at += frame.header.total_len();
                    index += 1;
                    continue;
                }
                FrameRead::Frame(ref frame) => {
                    format!("there is entry {} where entry {index} should be", frame.header.index)
                }
                FrameRead::InvalidEntry(ref error) => format!("entry {index}: {error}"),
                FrameRead::BadBody { unreadable: Some(ref why), .. }
                | FrameRead::BadHeader { unreadable: Some(ref why), .. } => {
                    format!("entry {index}: {}", unreadable(why))
                }
                FrameRead::BadBody { .. } => format!("entry {index} does not match its checksum"),
                FrameRead::BadHeader { .. } | FrameRead::End => format!("the frame header of entry {index} is damaged"),
            };
            // A file that cannot even be measured says nothing about its entries.
            file.len().context("measure", &segment.name)?;
            self.record_damage(segment, &file, at, index, what.clone(), &frame_read);
            let entries =
                self.shared.view().damaged_run_at(index).map(|(first, last)| (LogIndex(first), LogIndex(last)));
            return Err(Error::Corrupt { file: segment.name.clone(), offset: at, what, entries });
        }
        Ok(false)
    }

    /// Records damage found at the expected location of entry `index`. Returns the part that was not known before.
    pub(super) fn record_damage(
        &self,
        segment: &Arc<Segment>,
        file: &Arc<dyn File>,
        at: u64,
        index: u64,
        what: String,
        frame_read: &FrameRead,
    ) -> Option<DamagedRange> {
        let len = file.len().ok()?;
        let mut window = Window::new(file.clone(), len, STEP_BYTES_MIN).lenient();
        let mut good_header = |at: u64| {
            let head = window.get(at, FRAME_HEADER_BYTES).ok()?;
            frame::decode_header(&head, segment.uid, at)
        };
        let (last, end, after) = match frame_read {
            // If the file ends within this frame, all later ones are lost too.
            FrameRead::BadBody { header, .. } if header.index == index && at + header.total_len() <= len => {
                let end = at + header.total_len();
                (index, end, good_header(end).map(|next| IndexPoint::from_frame(&next, end)))
            }
            FrameRead::Frame(frame) if frame.header.index == index => {
                let end = at + frame.header.total_len();
                (index, end, good_header(end).map(|next| IndexPoint::from_frame(&next, end)))
            }
            _ => match frame::next(&mut window, segment.uid, at + 8).ok()?.filter(|(_, next)| next.index > index) {
                Some((end, next)) => (next.index - 1, end, Some(IndexPoint::from_frame(&next, end))),
                None => (u64::MAX, len.max(at), None),
            },
        };
        let hole = Hole { segment: segment.clone(), at, end, first: index, last, what, before: None };
        let mut view = self.shared.view_mut();
        // A repair may have replaced the file in the meantime, in which case the damage is gone.
        if !self.shared.files.is_current(segment.seq, file) {
            return None;
        }
        view.record_hole(hole, after)
    }

    /// Records all entries of `segment` as damaged, because its file disappeared while the log was open.
    pub(super) fn record_missing_file(&self, segment: &Arc<Segment>) -> Option<DamagedRange> {
        let (at, what) = (SEGMENT_HEADER_BYTES as u64, "the file is missing".to_owned());
        let mut view = self.shared.view_mut();
        let (first, end) = view.extents.iter().find(|e| e.segment.seq == segment.seq).map(|e| (e.first, e.end))?;
        let hole = Hole { segment: segment.clone(), at, end, first, last: u64::MAX, what, before: None };
        view.record_hole(hole, None)
    }
}

/// Keeps only the prefix of `entries` that forms a valid chain. A truncation during a read of several segments may have
/// mixed old and new entries.
fn truncate_at_chain_break(mut entries: Vec<Entry>) -> Vec<Entry> {
    let splice = entries.windows(2).position(|pair| match pair {
        [a, b] => b.follows(a.header()).is_err(),
        _ => false,
    });
    if let Some(at) = splice {
        entries.truncate(at + 1);
    }
    entries
}
