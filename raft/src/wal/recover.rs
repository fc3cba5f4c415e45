//! Recovery: determines at startup which contents of the segments can be trusted.
//!
//! It never truncates data that may have been acknowledged, and never refuses to start because of a write torn by a
//! crash.
//!
//! # Classifying damage
//!
//! Every segment except the newest was synced before its successor was renamed into place. Any damage there is reported
//! as a range of entries and left in place.
//!
//! In the newest segment, let `p` be the first offset without a valid frame. Let `F` be the offset up to which the
//! segment is proven durable: the highest such offset recorded in the metadata, the sidecar index file or any valid
//! frame header, before or after `p`.
//!
//! 1. `p < F`: durable bytes are damaged. They are reported as a damaged range up to the next valid frame or, if there
//!    is none, up to the exact end recorded in the metadata or sidecar. Classification continues from there.
//! 2. There are only zeros from `p` on: nothing was written there, and the log ends cleanly.
//! 3. A sector of the invalid frame was never written (it is zero but was not when the frame was built, or the file
//!    ends before it). A correct disk cannot have synced that frame, so it was not acknowledged. This torn tail is
//!    truncated.
//! 4. Otherwise the frame was written completely and corrupted later, or the write was torn inside a sector. It may
//!    have been acknowledged. Valid frames after it prove nothing, since bit rot in the first frame of the last
//!    acknowledged batch looks the same. This is a suspect tail: the log ends before it and the bytes stay in the file.
//!    The metadata records the highest position that they may have held, in the same write as the new end of the log.
//!
//! Case 4 also applies if `p < F` and the number of damaged entries is unknown.
//!
//! This classification requires unwritten sectors to be zero. Segments are therefore preallocated with zeros, and no
//! file offset is ever reused: a truncation or a restart begins a new segment.
//!
//! # Limitations
//!
//! If a disk confirms a sync but loses exactly the last batch before a crash, or if the newest file is truncated after
//! a crash, the result looks like case 2 or 3. Only a peer that remembers what this node acknowledged can detect that.
//!
//! If a damaged range spans several terms and neither the sidecar nor entry headers show which, its entries are
//! reported with the lower term until it is repaired.
//!
//! # Rewriting the unproven tail
//!
//! After a failed sync, Linux marks the pages as clean. A restarted process then reads cached bytes that are not on
//! disk, and another sync would not write them. Recovery therefore evicts the newest segment from the page cache before
//! reading it. Because not every system honours that, it also rewrites the frames between `F` and `p`, byte for byte,
//! before the sync that makes them durable.

use std::sync::Arc;

use super::damaged::{DamagedRange, SuspectTail};
use super::discovery::{self, DiscoveredSegment};
use super::disk::{Disk, File};
use super::entry::{Entry, EntryHeader};
use super::error::{Context, Error};
use super::frame::{FrameRead, LastFrame, TailScan, Window};
use super::hole::Hole;
use super::meta::{Meta, Tail};
use super::options::Options;
use super::reader::{Reader, Shared};
use super::segment::{PreviousSegment, SEGMENT_BYTES_MAX, SEGMENT_HEADER_BYTES};
use super::sidecar::{self, SegmentSummary, SidecarKey};
use super::view::Extent;
use super::walk::{Predecessor, STEP_BYTES, Walker, describe};
use crate::{LogIndex, Position, Run, Term, mutant};

/// Size of the smallest possible frame, in bytes. It bounds the number of entries that a damaged byte range can hold.
const FRAME_BYTES_MIN: u64 = 152;

/// The state of the log found by recovery. All of it is durable.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Recovered {
    /// The position of the entry before the first retained one; zero if the log was never trimmed.
    pub start: Position,
    /// The runs of consecutive entries with the same term after `start`, in ascending order.
    pub runs: Vec<Run>,
    /// The header of the last entry, or `None` if there are no entries after `start`.
    pub last: Option<EntryHeader>,
    /// The indexes of the retained control entries (such as configurations), in ascending order. A node must read these
    /// entries at startup; see [`is_remembered`](super::EntryKind::is_remembered).
    pub control: Vec<LogIndex>,
    /// Copies of the entries listed in `control`, in ascending order. An entry is included if recovery could read it
    /// from a segment or from a segment's sidecar index file. A copy is intact even if the log is damaged at that
    /// entry's index.
    pub remembered: Vec<Entry>,
    /// The number of bytes truncated from a torn tail. They were written before a crash but never synced or
    /// acknowledged.
    pub torn_bytes_cut: u64,
    /// The damaged ranges found by this recovery, in ascending order. Recovery reads only the newest segments and those
    /// without a valid sidecar index file. Damage in the others is found later, by reads and scrubs.
    pub damaged: Vec<DamagedRange>,
    /// The highest position that this node may have acknowledged but cannot verify, as stored in the metadata.
    pub suspect: Option<Position>,
    /// The damaged data at the end of the log that this recovery excluded because it could not be verified.
    pub suspect_tail: Option<SuspectTail>,
    /// The files that recovery repaired automatically, each with a description of the damage.
    pub mended: Vec<(String, String)>,
    /// The number of segment files found.
    pub segments: usize,
    /// The total size in bytes of the entries whose checksums were verified.
    pub verified_bytes: u64,
}

/// The result of scanning the segments, with the state that the writer needs to resume appending.
pub(super) struct Scan {
    pub(super) recovered: Recovered,
    /// The sequence number of the first segment that is still needed, or 0 if there is none.
    pub(super) first_seq: u64,
    /// The newest segment, or [`PreviousSegment::default`] if there is none.
    pub(super) newest: PreviousSegment,
    pub(super) newest_seq: u64,
    /// The file offset at which the log ends in the newest segment.
    pub(super) newest_end: u64,
}

/// Builds the in-memory map of the log's entries: older segments are loaded from their sidecar index files, recent ones
/// by reading their frames. Truncates a torn tail and syncs the newest segment. The caller must sync the directory.
pub(super) fn scan(
    disk: &dyn Disk,
    names: &[String],
    meta: &Meta,
    shared: &Arc<Shared>,
    options: &Options,
) -> Result<Scan, Error> {
    let discovered = discovery::segments(disk, names, meta)?;
    let mut scanner =
        Scanner { disk, meta, shared, options, before: Predecessor::Start, recovered: Recovered::default() };
    let mut superseded_at = vec![u64::MAX; discovered.len()];
    let mut bytes_to_end = vec![0; discovered.len()];
    let (mut until, mut bytes) = (u64::MAX, 0);
    for (at, this) in discovered.iter().enumerate().rev() {
        superseded_at[at] = until;
        until = until.min(this.base);
        bytes += this.len.unwrap_or(0);
        bytes_to_end[at] = bytes;
    }
    let mut scan = Scan {
        recovered: Recovered::default(),
        first_seq: 0,
        newest: PreviousSegment::default(),
        newest_seq: 0,
        newest_end: 0,
    };
    // In a trimmed log, skip the segments whose entries all precede the log start.
    let first = shared.view().first();
    let first_needed = superseded_at.iter().position(|until| *until > first).filter(|_| first > 1).unwrap_or(0);
    scan.first_seq = discovered.get(first_needed).map_or(0, |this| this.segment.seq);
    let discovered = discovered.get(first_needed..).unwrap_or_default();
    let (superseded_at, bytes_to_end) =
        (superseded_at.get(first_needed..).unwrap_or_default(), bytes_to_end.get(first_needed..).unwrap_or_default());
    for (at, this) in discovered.iter().enumerate() {
        let cached = scanner.begin_segment(this)?;
        let (summary, len) = match discovered.get(at + 1) {
            Some(_) => {
                let must_read = bytes_to_end[at] <= options.verify_at_open_bytes;
                (
                    scanner.recover_sealed(this, superseded_at[at], cached, must_read)?,
                    this.sealed_len.or(this.len).unwrap_or(0),
                )
            }
            None => scanner.recover_newest(this, cached)?,
        };
        scan.newest = PreviousSegment { uid: this.segment.uid, len, base: this.base };
        scan.newest_seq = this.segment.seq;
        scan.newest_end = summary.end;
        shared.view_mut().bytes += this.len.map_or(0, |_| len);
        scanner.add_to_log(this, summary, superseded_at[at]);
    }
    for this in discovered {
        scanner.rewrite_header(this)?;
    }
    scan.recovered = scanner.finish(discovered.iter().filter(|f| f.len.is_some()).count())?;
    Ok(scan)
}

struct Scanner<'a> {
    disk: &'a dyn Disk,
    meta: &'a Meta,
    shared: &'a Arc<Shared>,
    options: &'a Options,
    /// The entry that precedes the next segment to be scanned.
    before: Predecessor,
    recovered: Recovered,
}

impl<'a> Scanner<'a> {
    /// Sets `self.before` to the entry just before this segment's base index (the index of its first entry). That entry
    /// is not always the previous segment's last one, because this segment supersedes all older entries from the base
    /// index on. Returns the contents of the segment's sidecar index file, if that file is valid.
    fn begin_segment(&mut self, this: &DiscoveredSegment) -> Result<Option<(SidecarKey, SegmentSummary)>, Error> {
        let first = self.shared.view().first();
        let is_next = |header: &EntryHeader| header.index.0 + 1 == this.base;
        self.before = match self.before {
            _ if this.base == first => Predecessor::Start,
            // The segment begins before the log start, so its preceding entry was trimmed.
            _ if this.base < first => Predecessor::Unknown,
            Predecessor::Known(header) if is_next(&header) => self.before,
            _ => match Reader::new(self.shared.clone()).header(LogIndex(this.base - 1)) {
                Ok(Some(header)) => Predecessor::Known(header),
                // For the newest segment, the metadata may record the preceding entry.
                Ok(None) | Err(Error::Corrupt { .. }) => self
                    .meta
                    .tail
                    .filter(|tail| tail.seq == this.segment.seq)
                    .and_then(|tail| tail.last)
                    .filter(is_next)
                    .map_or(Predecessor::Unknown, Predecessor::Known),
                Err(error) => return Err(error),
            },
        };
        let cached = sidecar::read(self.disk, &this.segment.name);
        Ok(cached.filter(|(key, _)| (key.uid, key.seq, key.base) == (this.segment.uid, this.segment.seq, this.base)))
    }

    fn walker(&self, this: &DiscoveredSegment, file: Arc<dyn File>, len: u64) -> Walker<'a> {
        let window = Window::new(file, len, STEP_BYTES).lenient();
        let every = self.options.index_every_bytes;
        Walker::new(self.meta, this.segment.clone(), this.base, self.before, window, every)
    }

    /// Recovers a sealed segment, which is any segment but the newest. The whole segment was made durable before the
    /// next one was started.
    fn recover_sealed(
        &mut self,
        this: &DiscoveredSegment,
        until: u64,
        cached: Option<(SidecarKey, SegmentSummary)>,
        must_read: bool,
    ) -> Result<SegmentSummary, Error> {
        let sidecar_matches = cached.as_ref().is_some_and(|(key, summary)| {
            summary.next >= until && this.len == Some(key.len) && this.sealed_len.is_none_or(|len| len == key.len)
        });
        if let (Some((_, summary)), true, false) = (&cached, sidecar_matches, must_read) {
            return Ok(summary.clone());
        }
        let Some(len) = this.len else { return Ok(self.recover_missing(this, until, cached)) };
        let file = self.disk.open(&this.segment.name).context("open", &this.segment.name)?;
        let mut walker = self.walker(this, file, len);
        loop {
            let frame_read = walker.run(until)?;
            if walker.index >= until {
                break;
            }
            if matches!(frame_read, FrameRead::End) || !walker.skip(&frame_read, until)? {
                let end = this.sealed_len.unwrap_or(len).max(walker.at);
                walker.skip_to(until, end, None, describe(&frame_read));
                break;
            }
        }
        let (mut summary, holes, verified) = (walker.summary, walker.holes, walker.verified);
        self.recovered.verified_bytes += verified;
        let clean = holes.is_empty();
        self.shared.view_mut().add_holes(holes);
        match cached {
            Some((_, cached)) if !clean => summary.fill_from(&cached),
            // The frames are intact but the sidecar index file is wrong or missing, so rewrite that file.
            _ if clean && !sidecar_matches => self.write_sidecar(this, &summary, len),
            _ => {}
        }
        Ok(summary)
    }

    fn write_sidecar(&self, this: &DiscoveredSegment, summary: &SegmentSummary, len: u64) {
        let key = SidecarKey { uid: this.segment.uid, seq: this.segment.seq, base: this.base, len };
        sidecar::write(self.disk, &this.segment.name, key, summary);
    }

    /// Records all entries of a segment whose file is missing as damaged.
    fn recover_missing(
        &mut self,
        this: &DiscoveredSegment,
        until: u64,
        cached: Option<(SidecarKey, SegmentSummary)>,
    ) -> SegmentSummary {
        let mut walker = self.missing_file_walker(this);
        if until > this.base {
            let end = this.sealed_len.unwrap_or(SEGMENT_BYTES_MAX);
            walker.skip_to(until, end, None, "the file is missing".to_owned());
        }
        let mut summary = walker.summary;
        let holes = walker.holes;
        self.shared.view_mut().add_holes(holes);
        if let Some((_, cached)) = cached {
            summary.fill_from(&cached);
        }
        summary
    }

    fn missing_file_walker(&self, this: &DiscoveredSegment) -> Walker<'a> {
        self.walker(this, Arc::new(super::disk::MissingFile), 0)
    }

    /// Recovers the newest segment, which may end in a torn write or at an unknown position. Returns its summary and
    /// the file length.
    fn recover_newest(
        &mut self,
        this: &DiscoveredSegment,
        sidecar: Option<(SidecarKey, SegmentSummary)>,
    ) -> Result<(SegmentSummary, u64), Error> {
        let tail = self.meta.tail.filter(|tail| tail.seq == this.segment.seq);
        let ends = tail.filter(|tail| tail.ends);
        let known = DurablePoint::best(tail, sidecar.as_ref());
        let name = &this.segment.name;
        let file = match this.len {
            Some(_) => self.disk.open(name).context("open", name)?,
            None => Arc::new(super::disk::MissingFile),
        };
        // After a failed sync, the page cache may hold data that is not on disk, so evict it before reading.
        file.forget_cached(0, 0);
        let len = this.len.unwrap_or(0);
        let mut walker = self.walker(this, file.clone(), ends.map_or(len, |tail| tail.durable.min(len)));
        let end = find_end(&mut walker, known, this.len.is_some(), ends.is_some())?;
        let Walker { mut summary, mut holes, verified, .. } = walker;
        let mut end = end;
        // Appending requires the header of the last entry, including that entry's term. If the header was lost to
        // damage, the log must end before that entry.
        if summary.last.is_none() && summary.next > this.base {
            summary.last = known.last.filter(|last| last.index.0 + 1 == summary.next);
        }
        while summary.last.is_none() && summary.next > this.base {
            if holes.is_empty() {
                return Err(Error::corrupt(name, summary.end, "it is unknown which entries are before the damage"));
            }
            end = end_before_last_hole(&mut summary, &mut holes, end);
        }
        self.recovered.verified_bytes += verified;
        let clean = holes.is_empty();
        self.shared.view_mut().add_holes(holes);
        let mut len = len;
        match end.kind {
            EndKind::Suspect { up_to, at, what } if !mutant!(MiddleCut) => {
                let term = up_to.1.unwrap_or(self.meta.hard_state.term);
                let up_to = Position { index: LogIndex(up_to.0), term };
                self.recovered.suspect_tail = Some(SuspectTail { file: name.clone(), at, what, up_to });
                rewrite(&file, name, end.frontier, summary.end)?;
            }
            _ if ends.is_some() || this.len.is_none() => {}
            _ => {
                self.recovered.torn_bytes_cut += end.torn;
                rewrite(&file, name, end.frontier, summary.end)?;
                if len > summary.end && !mutant!(TornTailKept) {
                    file.set_len(summary.end).context("cut", name)?;
                    len = summary.end;
                }
            }
        }
        if this.len.is_some() && !mutant!(RecoveryWithoutSync) {
            file.sync_all().context("sync", name)?;
        }
        match sidecar {
            Some((_, known)) if !clean => summary.fill_from(&known),
            known if clean && this.len.is_some() => {
                let good = known.is_some_and(|(key, known)| key.len == len && known.next == summary.next);
                if !good {
                    self.write_sidecar(this, &summary, len);
                }
            }
            _ => {}
        }
        let len = if this.len.is_some() { len } else { summary.end };
        Ok((summary, len))
    }

    /// Adds a segment's summary to the in-memory map of the log's entries and to the recovery result.
    fn add_to_log(&mut self, this: &DiscoveredSegment, summary: SegmentSummary, until: u64) {
        let next = summary.next.min(until);
        let mut view = self.shared.view_mut();
        if until > this.base {
            view.push_extent(Extent {
                segment: this.segment.clone(),
                first: this.base,
                next,
                end: summary.end,
                points: summary.points.iter().copied().filter(|p| p.index < next).collect(),
                is_loaded: true,
            });
        }
        drop(view);
        // Do not report entries that precede the log start.
        let first = self.shared.view().first();
        let is_live = |index: LogIndex| (first..next).contains(&index.0);
        let ends = summary.runs.iter().skip(1).map(|run| run.first.0).chain([next]);
        let runs = summary.runs.iter().zip(ends).filter(|(run, end)| run.first.0 < next && *end > first);
        for run in runs.map(|(run, _)| run) {
            if self.recovered.runs.last().is_none_or(|last| last.term != run.term) {
                self.recovered.runs.push(Run { first: run.first.max(LogIndex(first)), ..*run });
            }
        }
        self.recovered.control.extend(summary.control.iter().filter(|index| is_live(**index)));
        self.recovered.remembered.extend(summary.control_copies.iter().filter(|e| is_live(e.header().index)).cloned());
        if next > this.base {
            self.before = match summary.last {
                Some(last) if last.index.0 + 1 == next => Predecessor::Known(last),
                _ => Predecessor::Unknown,
            };
        }
    }

    /// Rewrites a damaged header block in place. A crash during the write is harmless, because the block can be
    /// reconstructed again.
    fn rewrite_header(&mut self, this: &DiscoveredSegment) -> Result<(), Error> {
        let Some((block, what)) = &this.rebuilt_header else { return Ok(()) };
        let name = &this.segment.name;
        let mut what = what.clone();
        if !block.is_empty() {
            let file = self.disk.open(name).context("open", name)?;
            // A failure is not fatal, because every startup reconstructs the header.
            if let Err(error) = file.write_at(block, 0).and_then(|()| file.sync_all()) {
                what = format!("{what}; it cannot be written again ({error})");
            }
        }
        self.recovered.mended.push((name.clone(), what));
        Ok(())
    }

    fn finish(mut self, segments: usize) -> Result<Recovered, Error> {
        let view = self.shared.view();
        self.recovered.start = self.meta.start.position;
        self.recovered.segments = segments;
        self.recovered.damaged = view.damaged();
        // If the log's first entries are damaged, their terms are unknown, and there is no earlier entry to take a term
        // from. Assume the lowest possible term.
        let first = self.meta.start.position.index.next();
        let term = self.meta.start.position.term.max(Term(1));
        match self.recovered.runs.first_mut() {
            Some(run) if run.first > first && run.term <= term => run.first = first,
            Some(run) if run.first > first => self.recovered.runs.insert(0, Run { first, term }),
            _ => {}
        }
        self.recovered.last = match (self.before, view.extents.last()) {
            (Predecessor::Known(last), _) => Some(last).filter(|last| last.index >= first),
            (_, None) => None,
            (Predecessor::Start, Some(_)) => None,
            (Predecessor::Unknown, Some(extent)) => {
                let what = "the last entry of the log is damaged, and its contents are unknown";
                return Err(Error::corrupt(&extent.segment.name, SEGMENT_HEADER_BYTES as u64, what));
            }
        };
        let raised = self.recovered.suspect_tail.as_ref().map(|tail| tail.up_to);
        self.recovered.suspect = match (self.meta.suspect, raised) {
            (Some(old), Some(new)) if old.is_at_least_as_up_to_date_as(new) => Some(old),
            (old, new) => new.or(old),
        };
        drop(view);
        Ok(self.recovered)
    }
}

/// An offset in the newest segment that is known to be durable, and the last entry before it, if known.
#[derive(Clone, Copy)]
struct DurablePoint {
    frontier: u64,
    last: Option<EntryHeader>,
}

impl DurablePoint {
    fn best(tail: Option<Tail>, sidecar: Option<&(SidecarKey, SegmentSummary)>) -> Self {
        let by_meta = tail.map_or(Self { frontier: 0, last: None }, |t| Self { frontier: t.durable, last: t.last });
        match sidecar {
            Some((_, summary)) if summary.end >= by_meta.frontier && tail.is_none_or(|t| !t.ends) => {
                Self { frontier: summary.end, last: summary.last.or(by_meta.last) }
            }
            _ => by_meta,
        }
    }
}

/// The classification of the end of the newest segment.
struct SegmentEnd {
    kind: EndKind,
    /// The offset up to which the segment is known to have been durable.
    frontier: u64,
    /// The length in bytes of the torn write that follows the end of the log.
    torn: u64,
}

enum EndKind {
    /// The log ends exactly where the scan stopped.
    Exact,
    /// The log ends where the scan stopped, but the bytes from `at` on may have been acknowledged. `up_to` is the
    /// highest index that they may have held, with its term if known.
    Suspect { up_to: (u64, Option<Term>), at: u64, what: String },
}

/// Scans to the end of the newest segment, and classifies that end as clean, torn by a crash, or suspect (damaged but
/// possibly acknowledged). The module documentation describes the four cases.
fn find_end(
    walker: &mut Walker<'_>,
    durable: DurablePoint,
    file_exists: bool,
    ends: bool,
) -> Result<SegmentEnd, Error> {
    let mut rest: Option<TailScan> = None;
    loop {
        let frame_read = walker.run(u64::MAX)?;
        let at = walker.at;
        let what = if file_exists { describe(&frame_read) } else { "the file is missing".to_owned() };
        let frontier = durable.frontier.max(walker.frontier);
        let is_end = matches!(frame_read, FrameRead::End);
        let tail_scan = match rest {
            _ if is_end => TailScan { frontier: 0, written_end: at, last: None },
            Some(tail_scan) => tail_scan,
            None => *rest.insert(walker.scan_tail()?),
        };
        let frontier = frontier.max(tail_scan.frontier);
        let exact = |torn| Ok(SegmentEnd { kind: EndKind::Exact, frontier, torn });
        if at >= frontier {
            // The segment file is missing. It may have held more entries than the metadata or the sidecar index file
            // shows, unless the metadata records the exact end of the log.
            if !file_exists && !ends {
                return Ok(suspect_end(at, frontier, SEGMENT_BYTES_MAX, walker.index, None, what));
            }
            if tail_scan.written_end <= at {
                return exact(0);
            }
            if matches!(
                frame_read,
                FrameRead::BadHeader { unwritten: true, .. } | FrameRead::BadBody { unwritten: true, .. }
            ) {
                return exact(tail_scan.written_end - at);
            }
            return Ok(suspect_end(at, frontier, tail_scan.written_end, walker.index, tail_scan.last.as_ref(), what));
        }
        if !is_end && walker.skip(&frame_read, u64::MAX)? {
            continue;
        }
        match durable.last {
            Some(last) if durable.frontier > at && last.index.0 >= walker.index => {
                walker.skip_to(last.index.0 + 1, durable.frontier, Some(last), what);
            }
            _ => {
                let written = tail_scan.written_end.max(frontier);
                return Ok(suspect_end(at, frontier, written, walker.index, tail_scan.last.as_ref(), what));
            }
        }
    }
}

/// Describes a suspect tail: the damaged bytes `at..written`, which may hold acknowledged entries. The first entry in
/// those bytes has index `index`. Estimates the highest index that the bytes may hold.
fn suspect_end(at: u64, frontier: u64, written: u64, index: u64, last: Option<&LastFrame>, what: String) -> SegmentEnd {
    let fit = |from: u64| written.saturating_sub(from).div_ceil(FRAME_BYTES_MIN);
    let up_to = match last.filter(|last| last.index >= index) {
        Some(LastFrame { index, end, entry: Some(entry) }) if written <= *end => (*index, Some(entry.term)),
        Some(LastFrame { index, end, .. }) => (index.saturating_add(fit(*end)), None),
        None => (index.saturating_add(fit(at).max(1) - 1), None),
    };
    SegmentEnd { kind: EndKind::Suspect { up_to, at, what }, frontier: frontier.min(at), torn: 0 }
}

/// Ends the log before the last damaged range, because the terms of its entries are unknown.
fn end_before_last_hole(summary: &mut SegmentSummary, holes: &mut Vec<Hole>, end: SegmentEnd) -> SegmentEnd {
    let Some(hole) = holes.pop() else { return end };
    let up_to = match end.kind {
        EndKind::Suspect { up_to, .. } => up_to,
        EndKind::Exact => (summary.next - 1, None),
    };
    summary.truncate(hole.first, hole.at, hole.before);
    SegmentEnd {
        kind: EndKind::Suspect { up_to, at: hole.at, what: hole.what },
        frontier: end.frontier.min(hole.at),
        torn: 0,
    }
}

/// Rewrites the bytes `from..end`, which are not proven durable. After a failed sync they may exist only in the page
/// cache.
fn rewrite(file: &Arc<dyn File>, name: &str, from: u64, end: u64) -> Result<(), Error> {
    let mut window = Window::new(file.clone(), end, STEP_BYTES);
    let mut at = if mutant!(RecoveryTrustsCache) { end } else { from };
    while at < end {
        let bytes = window.get(at, STEP_BYTES).context("read", name)?;
        file.write_at(&bytes, at).context("write", name)?;
        at += bytes.len() as u64;
    }
    Ok(())
}
