//! Repair: replaces damaged entries with copies from a peer. The copies are verified before anything is changed.
//!
//! The peer is not trusted. The replacement entries must continue the hash chain of the intact entry before the damage.
//! They must also link up with the intact entry after the damage, or end with exactly the last entry that the log has
//! on record. Repair never writes to a file that the log is using. Repair runs on its own thread, and needs the log's
//! writer only for two short steps.
//!
//! # Procedure
//!
//! Adjacent damaged ranges are repaired together, since only their outer ends have intact neighbours. The affected
//! segments are copied to temporary files without the damaged bytes, and the new frames are written into the copies in
//! chunks. Only 128 KiB at a time are written, synced and read back, so that the log's own syncs never queue behind a
//! whole segment. Once the hash chain is complete, the writer renames each copy over its segment: see `install`. A
//! crash before that leaves temporary files, which the next startup deletes. A crash between two renames leaves a
//! verified partial repair.

use std::fmt;
use std::sync::Arc;

use super::disk::{self, Disk, File};
use super::entry::{Entry, EntryHeader};
use super::error::{Context, Error};
use super::frame::{self, Window};
use super::hole::Hole;
use super::names::TMP_SUFFIX;
use super::reader::{Reader, Shared};
use super::segment::{self, PreviousSegment, SEGMENT_BYTES_MAX, SEGMENT_HEADER_BYTES, Segment, SegmentHeader};
use super::view::{IndexPoint, View};
use super::walk::Predecessor;
use crate::{LogIndex, mutant};

/// Maximum number of unsynced bytes in a segment copy. A sync of the log may have to wait for this much data.
const DIRTY_BYTES_MAX: usize = 128 << 10;

/// A throttling callback, called with the number of bytes just written and synced.
type Pause = Arc<dyn Fn(u64) + Send + Sync>;

/// Prepares repairs concurrently with the writer; see [`Writer::repairer`](super::Writer::repairer).
pub struct Repairer {
    shared: Arc<Shared>,
    reader: Reader,
    index_every: u64,
    /// The repair in progress, which is waiting for more entries.
    staged: Option<StagedRepair>,
    pause: Pause,
}

impl fmt::Debug for Repairer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Repairer").field("staged", &self.staged).finish_non_exhaustive()
    }
}

/// The result of [`Repairer::give`].
#[derive(Debug)]
pub enum RepairProgress {
    /// The entries were accepted, and the repair needs more, starting at this index. The repair takes effect only once
    /// the whole damaged range has been supplied, and a crash before then discards the progress.
    Wants(LogIndex),
    /// The damage is in the active segment. Call [`Writer::end_segment`](super::Writer::end_segment) and supply the
    /// entries again.
    Unsealed,
    /// All entries of the range are verified and durable. Pass the value to
    /// [`Writer::put_in_place`](super::Writer::put_in_place).
    Proven(Proven),
}

/// Verified segment copies that are ready to be renamed into place. If this value is dropped, the next startup deletes
/// the copies.
pub struct Proven(pub(super) StagedRepair);

impl fmt::Debug for Proven {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Proven").field(&self.0).finish()
    }
}

/// A repair in progress: a run of adjacent damaged ranges and the entries supplied so far.
pub(super) struct StagedRepair {
    pub(super) first: u64,
    pub(super) last: u64,
    /// The index of the next entry needed.
    next: u64,
    before: Predecessor,
    /// Buffered entries of a damaged range that begins before the log start. The entries before the log start were
    /// trimmed, so their sizes are unknown. The file offsets of the buffered entries can therefore be computed only
    /// backwards from the end of the range, once its last entry has arrived.
    head: Vec<Entry>,
    pub(super) parts: Vec<SegmentCopy>,
}

impl fmt::Debug for StagedRepair {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "entries {} to {}, {} next", self.first, self.last, self.next)
    }
}

/// The temporary copy of one segment under repair.
pub(super) struct SegmentCopy {
    pub(super) segment: Arc<Segment>,
    pub(super) tmp: String,
    pub(super) file: Arc<dyn File>,
    /// The damaged ranges filled so far, with their entry indexes and byte ranges.
    pub(super) filled: Vec<FilledRange>,
    pub(super) points: Vec<IndexPoint>,
    pause: Pause,
}

#[derive(Clone, Copy)]
pub(super) struct FilledRange {
    pub(super) first: u64,
    pub(super) last: u64,
    at: u64,
    end: u64,
    /// The file offset at which the damaged range ends.
    limit: u64,
}

impl StagedRepair {
    pub(super) fn refuse(&self, why: impl Into<String>) -> Error {
        Error::NotRepaired { first: LogIndex(self.first), last: LogIndex(self.last), why: why.into() }
    }

    /// Whether the damaged ranges are unchanged since the repair began, and none of them is in the active segment.
    pub(super) fn is_still_valid(&self, view: &View) -> bool {
        let unchanged = |part: &SegmentCopy, filled: &FilledRange| {
            view.active != Some(part.segment.seq)
                && view.hole_at(filled.first).is_some_and(|hole| {
                    let first = hole.first.max(view.first());
                    let location = (hole.segment.seq, first, hole.last, hole.at, hole.end.max(hole.at));
                    location == (part.segment.seq, filled.first, filled.last, filled.at, filled.limit)
                })
        };
        view.damaged_run_at(self.first) == Some((self.first, self.last))
            && self.parts.iter().all(|part| part.filled.iter().all(|filled| unchanged(part, filled)))
    }

    /// Verifies that the next intact entry continues the hash chain of the repaired range, and that the new frames fill
    /// the damaged bytes exactly. `end` is the log's last entry, which only the writer can supply reliably.
    pub(super) fn verify(&self, reader: &Reader, view: &Shared, end: Option<&EntryHeader>) -> Result<(), Error> {
        let last = LogIndex(self.last);
        let last_repaired = self.before.header();
        if last == reader.last_index() {
            if end.is_some() && last_repaired != end {
                return Err(self.refuse("its last entry is not the last one of this log"));
            }
        } else {
            let next = unless_damaged(reader.read(last.next(), last.next(), 0))?.unwrap_or_default();
            let follows = next.first().zip(last_repaired).map(|(next, last_repaired)| next.follows(last_repaired));
            match follows {
                Some(Ok(())) => {}
                Some(_) if mutant!(RepairUnchained) => {}
                Some(Err(error)) => return Err(self.refuse(format!("entry {} does not follow: {error}", last.next()))),
                None => return Err(self.refuse("the entry after it cannot be read")),
            }
        }
        let view = view.view();
        for part in &self.parts {
            for filled in &part.filled {
                let followed = view.segment_contains(part.segment.seq, filled.last + 1);
                if followed && filled.end != filled.limit {
                    return Err(self.refuse("their length differs from that of the damaged entries"));
                }
            }
        }
        Ok(())
    }

    /// Deletes the temporary copies to free space. Errors are ignored, since the next attempt or startup deletes
    /// leftovers.
    pub(super) fn remove(&self, disk: &dyn Disk) {
        for part in &self.parts {
            let _ = disk.remove(&part.tmp);
        }
    }
}

/// Returns `None` if the read of a damaged range's neighbor has found more damage. The range has then grown, and the next
/// attempt repairs all of it.
fn unless_damaged<T>(read: Result<T, Error>) -> Result<Option<T>, Error> {
    match read {
        Err(Error::Corrupt { .. }) => Ok(None),
        read => read.map(Some),
    }
}

impl Repairer {
    pub(super) fn new(shared: Arc<Shared>, index_every: u64) -> Self {
        Self { reader: Reader::new(shared.clone()), shared, index_every, staged: None, pause: Arc::new(|_| {}) }
    }

    /// Sets a callback that is called with the byte count after each chunk of at most 128 KiB is written and synced. It
    /// may block, so that the repair yields to other disk I/O.
    #[must_use]
    pub fn with_pause(mut self, pause: impl Fn(u64) + Send + Sync + 'static) -> Self {
        self.pause = Arc::new(pause);
        self
    }

    /// Supplies entries for a damaged range, in chunks of any size, starting at the first entry of the range.
    ///
    /// Each entry's checksums and its link to the preceding entry are verified. Once the last entry links up with the
    /// intact entry after the range, the repaired copy of the segment is complete: it has been synced and read back.
    /// Adjacent ranges are repaired as one, and the result shows whether more entries are needed. Entries beyond the
    /// range are ignored.
    ///
    /// # Errors
    /// [`Error::NotRepaired`] if the entries do not match the originals or are not in a damaged range; start again with
    /// the first entry. [`Error::NotPrepared`] if there is no space for the copy. After any other error the caller must
    /// abort, as after a writer error. The log itself is unchanged in all cases.
    pub fn give(&mut self, entries: &[Entry]) -> Result<RepairProgress, Error> {
        let Some(first) = entries.first() else { return Err(Error::Refused("there is nothing to repair")) };
        let Some(mut staged) = self.staged_for(first.header().index.0)? else { return Ok(RepairProgress::Unsealed) };
        let done = match self.stage(&mut staged, entries) {
            Ok(()) if staged.next <= staged.last => {
                let next_index = LogIndex(staged.next);
                self.staged = Some(staged);
                return Ok(RepairProgress::Wants(next_index));
            }
            // Pass `None` for the log's last entry, because only the writer knows that entry. The writer checks the
            // repair against that entry later, when installing the repair.
            Ok(()) => staged.verify(&self.reader, &self.shared, None).and_then(|()| staged.sync()),
            Err(error) => Err(error),
        };
        match done {
            Ok(()) => Ok(RepairProgress::Proven(Proven(staged))),
            Err(error) => {
                staged.remove(self.shared.disk());
                Err(error)
            }
        }
    }

    /// Resumes the staged repair if it needs entry `index` next, and otherwise starts a new one. Returns `None` if the
    /// damage is in the active segment.
    fn staged_for(&mut self, index: u64) -> Result<Option<StagedRepair>, Error> {
        let refuse = |first: u64, last: u64, why: &str| Error::NotRepaired {
            first: LogIndex(first),
            last: LogIndex(last),
            why: why.to_owned(),
        };
        let group = self.shared.view().damaged_run_at(index);
        let staged = self.staged.take();
        let Some((first, last)) = group else { return Err(refuse(index, index, "nothing is damaged there")) };
        match staged {
            Some(staged) if (staged.first, staged.last, staged.next) == (first, last, index) => {
                return Ok(Some(staged));
            }
            Some(staged) => staged.remove(self.shared.disk()),
            None => {}
        }
        if index != first {
            return Err(refuse(first, last, "the entries do not begin with its first one"));
        }
        let before = if first == self.shared.view().first() {
            Predecessor::Start
        } else {
            match unless_damaged(self.reader.header(LogIndex(first - 1)))?.flatten() {
                Some(header) => Predecessor::Known(header),
                None => return Err(refuse(first, last, "the entry before it cannot be read")),
            }
        };
        // The active segment cannot be copied, because the copy would miss later appends.
        let view = self.shared.view();
        let touches = |hole: &Hole| hole.last >= first && hole.last <= last && Some(hole.segment.seq) == view.active;
        let is_active = view.holes().iter().any(touches);
        Ok((!is_active).then(|| StagedRepair { first, last, next: first, before, head: Vec::new(), parts: Vec::new() }))
    }

    /// Verifies `entries` and writes them into the segment copies.
    fn stage(&mut self, staged: &mut StagedRepair, entries: &[Entry]) -> Result<(), Error> {
        let (first, last) = (LogIndex(staged.first), LogIndex(staged.last));
        let refuse = |why: String| Error::NotRepaired { first, last, why };
        let meta = self.shared.meta();
        let mut frames = Vec::new();
        let mut frames_at = 0;
        for entry in entries.iter().take_while(|e| e.header().index <= last) {
            let entry = Entry::decode(entry.bytes().clone()).map_err(|error| refuse(error.to_string()))?;
            staged
                .before
                .check(&meta, &entry)
                .map_err(|error| refuse(format!("entry {} does not belong there: {error}", entry.header().index)))?;
            let index = entry.header().index.0;
            let hole = self.shared.view().hole_at(index).cloned();
            let hole = hole.ok_or_else(|| refuse("the damaged range has changed".to_owned()))?;
            if hole.first < staged.first {
                staged.before = Predecessor::Known(*entry.header());
                staged.next = index + 1;
                staged.head.push(entry);
                if index == hole.last {
                    self.stage_head(staged, &hole)?;
                }
                continue;
            }
            if staged.parts.last().and_then(|part| part.filled.last()).is_none_or(|f| f.first != hole.first) {
                if let Some(part) = staged.parts.last().filter(|_| !frames.is_empty()) {
                    part.write(&frames, frames_at, first, last)?;
                    frames.clear();
                }
                self.begin_hole(staged, &hole)?;
            }
            let Some(part) = staged.parts.last_mut() else { continue };
            let Some(filled) = part.filled.last_mut() else { continue };
            if frames.is_empty() {
                frames_at = filled.end;
            }
            let (at, len) = (filled.end, frame::framed_len(entry.bytes().len()));
            if at + len > filled.limit {
                return Err(refuse(format!("entry {index} is longer than the damaged one")));
            }
            // Each frame header records how much of the segment was already durable. The original value is not needed
            // here, since the whole copy is synced before it is used.
            frame::encode(&mut frames, part.segment.uid, at, SEGMENT_HEADER_BYTES as u32, &entry);
            if part.points.last().is_none_or(|p| at - p.at >= self.index_every) {
                part.points.push(IndexPoint::from_entry(entry.header(), at));
            }
            filled.end = at + len;
            filled.last = index;
            staged.before = Predecessor::Known(*entry.header());
            staged.next = index + 1;
        }
        if let Some(part) = staged.parts.last().filter(|_| !frames.is_empty()) {
            part.write(&frames, frames_at, first, last)?;
        }
        Ok(())
    }

    /// Writes the buffered entries of a damaged range that begins before the log start and ends after it. The entries
    /// are placed so that the last one ends exactly where the damaged bytes end.
    fn stage_head(&mut self, staged: &mut StagedRepair, hole: &Hole) -> Result<(), Error> {
        self.begin_hole(staged, hole)?;
        let entries = std::mem::take(&mut staged.head);
        let len: u64 = entries.iter().map(|entry| frame::framed_len(entry.bytes().len())).sum();
        let (first, last) = (LogIndex(staged.first), LogIndex(staged.last));
        let Some(part) = staged.parts.last_mut() else { return Ok(()) };
        let Some(filled) = part.filled.last().copied() else { return Ok(()) };
        let begin = filled.limit.checked_sub(len).filter(|begin| *begin >= filled.at);
        let begin = begin.ok_or_else(|| Error::NotRepaired {
            first,
            last,
            why: "they are longer than the damaged ones".to_owned(),
        })?;
        let (mut frames, mut at) = (Vec::new(), begin);
        for entry in &entries {
            frame::encode(&mut frames, part.segment.uid, at, SEGMENT_HEADER_BYTES as u32, entry);
            if part.points.last().is_none_or(|p| at - p.at >= self.index_every) || at == begin {
                part.points.push(IndexPoint::from_entry(entry.header(), at));
            }
            at += frame::framed_len(entry.bytes().len());
        }
        part.write(&frames, begin, first, last)?;
        if let Some(filled) = part.filled.last_mut() {
            (filled.first, filled.last, filled.end) = (first.0, hole.last, at);
        }
        Ok(())
    }

    fn begin_hole(&mut self, staged: &mut StagedRepair, hole: &Hole) -> Result<(), Error> {
        if staged.parts.last().is_none_or(|part| part.segment.seq != hole.segment.seq) {
            let part = self.copy(hole, (staged.first, staged.last), staged.parts.last())?;
            staged.parts.push(part);
        }
        if let Some(part) = staged.parts.last_mut() {
            let (first, at) = (hole.first, hole.at);
            part.filled.push(FilledRange { first, last: first, at, end: at, limit: hole.end.max(at) });
            part.points.retain(|p| p.at < at);
        }
        Ok(())
    }

    /// Copies the segment to a temporary file, omitting the ranges to be repaired. If the segment file is missing,
    /// writes only a header block.
    fn copy(&self, hole: &Hole, (first, last): (u64, u64), before: Option<&SegmentCopy>) -> Result<SegmentCopy, Error> {
        let name = &hole.segment.name;
        let tmp = format!("{name}{TMP_SUFFIX}");
        disk::remove_if_exists(self.shared.disk(), &tmp).preparing(&tmp)?;
        let file = self.shared.disk().create(&tmp).preparing(&tmp)?;
        let part = SegmentCopy {
            segment: hole.segment.clone(),
            tmp,
            file,
            filled: Vec::new(),
            points: Vec::new(),
            pause: self.pause.clone(),
        };
        let to_fill: Vec<(u64, u64)> = {
            let view = self.shared.view();
            let in_repair =
                |other: &&Hole| other.segment.seq == hole.segment.seq && other.last >= first && other.last <= last;
            view.holes().iter().filter(in_repair).map(|other| (other.at, other.end.max(other.at))).collect()
        };
        let filled = self.begin_copy(&part, hole, &to_fill, before);
        if filled.is_err() {
            let _ = self.shared.disk().remove(&part.tmp);
        }
        filled.map(|()| part)
    }

    fn begin_copy(
        &self,
        part: &SegmentCopy,
        hole: &Hole,
        to_fill: &[(u64, u64)],
        before: Option<&SegmentCopy>,
    ) -> Result<(), Error> {
        // A file that was deleted may still be open.
        let old =
            self.shared.files.get(hole.segment.seq).map_or_else(|| self.shared.disk().open(&hole.segment.name), Ok);
        let has_header = match old {
            Ok(old) => {
                part.copy(&old, to_fill)?;
                old.first_hole().preparing(&part.tmp)? >= SEGMENT_HEADER_BYTES as u64
            }
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => false,
            Err(error) => return Err(error).preparing(&part.tmp),
        };
        if !has_header {
            let header = self.header_of(hole, before)?;
            part.file.write_at(&header.encode(), 0).preparing(&part.tmp)?;
        }
        let len = part.file.len().context("measure", &part.tmp)?;
        // The file is truncated or missing. Restore the length recorded in the next segment's header.
        if hole.end > len && hole.end < SEGMENT_BYTES_MAX {
            part.file.set_len(hole.end).preparing(&part.tmp)?;
        }
        Ok(())
    }

    /// Reconstructs the header block of a missing or emptied segment.
    fn header_of(&self, hole: &Hole, before: Option<&SegmentCopy>) -> Result<SegmentHeader, Error> {
        let Segment { name, seq, uid } = hole.segment.as_ref();
        let names = self.shared.disk().list().context("list", "the data directory")?;
        let previous = names.iter().find_map(|n| segment::parse(n).filter(|(s, ..)| s + 1 == *seq).map(|p| (n, p)));
        let staged = before.filter(|part| part.segment.seq + 1 == *seq);
        let previous = match (staged, previous) {
            (Some(part), _) => {
                let base = segment::parse(&part.segment.name).map_or(0, |(_, base, _)| base);
                let len = part.file.len().context("measure", &part.tmp)?;
                PreviousSegment { uid: part.segment.uid, len, base }
            }
            (None, Some((file, (_, base, uid)))) => {
                let open = self.shared.disk().open(file).context("open", file)?;
                PreviousSegment { uid, len: open.len().context("measure", file)?, base }
            }
            (None, None) => PreviousSegment::default(),
        };
        let base_index = segment::parse(name).map_or(hole.first, |(_, base, _)| base);
        let meta = self.shared.meta();
        let log_id = meta.log_id.ok_or(Error::Refused("the log has no log id yet"))?;
        let (cluster, node) = (meta.cluster, meta.node);
        Ok(SegmentHeader { cluster, node, log_id, uid: *uid, seq: *seq, base_index, previous })
    }
}

impl SegmentCopy {
    /// Copies the file `from`, except for the ascending byte ranges in `without`. Unreadable bytes stay damaged in the
    /// copy.
    fn copy(&self, from: &Arc<dyn File>, without: &[(u64, u64)]) -> Result<(), Error> {
        let len = from.len().preparing(&self.tmp)?;
        let mut window = Window::new(from.clone(), len, DIRTY_BYTES_MAX).lenient();
        let mut at = 0;
        for (hole, end) in without.iter().copied().chain([(len, len)]) {
            let hole = hole.min(len);
            while at < hole {
                let bytes = window.get(at, (hole - at).min(DIRTY_BYTES_MAX as u64) as usize).preparing(&self.tmp)?;
                self.file.write_at(&bytes, at).preparing(&self.tmp)?;
                self.file.sync_data().context("sync", &self.tmp)?;
                (self.pause)(bytes.len() as u64);
                at += bytes.len() as u64;
            }
            at = at.max(end);
        }
        // If an omitted range is at the end of the file, the copy is too short. Extend it to the original length.
        if self.file.len().context("measure", &self.tmp)? < len {
            self.file.set_len(len).preparing(&self.tmp)?;
        }
        Ok(())
    }

    /// Writes and syncs `frames`, then verifies them by reading them back from the disk. `first..=last` is the range
    /// under repair.
    fn write(&self, frames: &[u8], at: u64, first: LogIndex, last: LogIndex) -> Result<(), Error> {
        let mut at = at;
        for bytes in frames.chunks(DIRTY_BYTES_MAX) {
            self.file.write_at(bytes, at).preparing(&self.tmp)?;
            self.file.sync_data().context("sync", &self.tmp)?;
            let end = at + bytes.len() as u64;
            let read = Window::new(self.file.clone(), end, bytes.len()).evicted(0).get(at, bytes.len());
            // A failed read-back is not fatal: the copy is not in use yet, and a retry gets different disk blocks.
            let why = match read {
                Ok(read) if read == bytes => None,
                Ok(_) => Some(String::new()),
                Err(error) => Some(format!(" ({error})")),
            };
            if let Some(why) = why {
                let why = format!("the written data cannot be read back{why}; the disk of this node is failing");
                return Err(Error::NotRepaired { first, last, why });
            }
            (self.pause)(bytes.len() as u64);
            at = end;
        }
        Ok(())
    }
}

impl StagedRepair {
    /// Syncs all segment copies. A failure is fatal, because the state of the disk is then unknown.
    fn sync(&self) -> Result<(), Error> {
        self.parts.iter().try_for_each(|part| part.file.sync_all().context("sync", &part.tmp))
    }
}
