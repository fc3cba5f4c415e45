//! The log writer: appends, truncates and persists from a single thread, with group commit.
//!
//! The writer reports data as durable only after the sync has returned. After a failed write or sync, the writer
//! refuses all calls, because no later call can determine what the OS discarded.

use std::fmt;
use std::sync::Arc;

use super::active::ActiveSegment;
use super::batch::Batch;
use super::disk::{self, Disk, File, Lock, Space};
use super::entry::{Entry, EntryHeader, EntryKind};
use super::error::{Context, Error};
use super::frame;
use super::meta::{Meta, MetaFiles, Tail};
use super::names::TMP_SUFFIX;
use super::options::Options;
use super::reader::{Reader, Shared};
use super::repair::Repairer;
use super::resources::Resources;
use super::segment::{PreviousSegment, SEGMENT_BYTES_MAX, SEGMENT_HEADER_BYTES, Segment, SegmentHeader};
use super::sidecar::{self, SegmentSummary};
use super::walk::Predecessor;
use crate::{LogIndex, mutant};

/// Maximum total size of the frames in one batch, which must fit into a single segment.
const BATCH_BYTES_MAX: u64 = SEGMENT_BYTES_MAX - SEGMENT_HEADER_BYTES as u64;

/// The only writer of a log. Dropping it releases the directory lock without syncing.
pub struct Writer {
    pub(super) disk: Arc<dyn Disk>,
    resources: Resources,
    pub(super) options: Options,
    pub(super) shared: Arc<Shared>,
    pub(super) reader: Reader,
    pub(super) meta: Meta,
    pub(super) files: MetaFiles,
    pub(super) last: Option<EntryHeader>,
    /// The segment being appended to, or `None` if none has been started since the log was opened.
    active: Option<ActiveSegment>,
    /// The newest segment. Its length is final once it is no longer active.
    newest: PreviousSegment,
    newest_seq: u64,
    /// The file offset at which the log ends in the newest segment, if that segment is not active.
    newest_end: u64,
    /// The repairer used by `Writer::repair`, which runs on the writer's thread.
    pub(super) repairs: Repairer,
    failed: Option<String>,
    _lock: Option<Box<dyn Lock>>,
}

/// A new segment that is synced under its temporary name but not yet renamed into place.
struct PreparedSegment {
    header: SegmentHeader,
    tmp: String,
    active: ActiveSegment,
}

impl fmt::Debug for Writer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut debug = f.debug_struct("Writer");
        debug.field("meta", &self.meta).field("last", &self.last).field("failed", &self.failed).finish_non_exhaustive()
    }
}

pub(super) struct WriterParts {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) resources: Resources,
    pub(super) options: Options,
    pub(super) shared: Arc<Shared>,
    pub(super) meta: Meta,
    pub(super) files: MetaFiles,
    pub(super) last: Option<EntryHeader>,
    pub(super) newest: PreviousSegment,
    pub(super) newest_seq: u64,
    pub(super) newest_end: u64,
    pub(super) lock: Option<Box<dyn Lock>>,
}

impl Writer {
    pub(super) fn new(parts: WriterParts) -> Self {
        parts.shared.set_meta(parts.meta);
        Self {
            repairs: Repairer::new(parts.shared.clone(), parts.options.index_every_bytes),
            disk: parts.disk,
            resources: parts.resources,
            options: parts.options,
            reader: Reader::new(parts.shared.clone()),
            shared: parts.shared,
            meta: parts.meta,
            files: parts.files,
            last: parts.last,
            active: None,
            newest: parts.newest,
            newest_seq: parts.newest_seq,
            newest_end: parts.newest_end,
            failed: None,
            _lock: parts.lock,
        }
    }

    /// Returns the metadata as it is stored on disk.
    #[must_use]
    pub fn meta(&self) -> &Meta {
        &self.meta
    }

    /// Returns the header of the last entry written.
    #[must_use]
    pub fn last(&self) -> Option<&EntryHeader> {
        self.last.as_ref()
    }

    /// Returns the free and total space of the disk.
    ///
    /// # Errors
    /// Any I/O error. The writer stays usable.
    pub fn space(&self) -> std::io::Result<Space> {
        self.disk.space()
    }

    /// Reserves `bytes` of disk space in filler ("ballast") files, and returns whether any file was created.
    ///
    /// The files are released when a vote, a startup or a new leader's first entry finds the disk full. Copy-on-write
    /// file systems need free space for each of these.
    ///
    /// The files take at most an eighth of the free space. Creating them costs a write and a sync of their size, so
    /// call this periodically while the log is idle. A file system snapshot may pin the blocks of existing files; set
    /// `recreate` to replace them with files that can actually be freed.
    ///
    /// # Errors
    /// Any I/O error. The writer stays usable.
    pub fn keep_ballast(&self, bytes: u64, recreate: bool) -> std::io::Result<bool> {
        self.resources.reserve(bytes, recreate)
    }

    /// Returns the reserved space and the cache of open segments that this log uses.
    #[doc(hidden)]
    #[must_use]
    pub fn resources(&self) -> &Resources {
        &self.resources
    }

    /// Writes a batch. Its log id, hard state, `suspect` position and truncation are durable on return. Its entries are
    /// durable after the next [`sync`](Self::sync), which many writes can share.
    ///
    /// # Errors
    /// After the following errors, no entry was written and the writer is still usable:
    ///
    /// - [`Error::Refused`] and [`Error::RefusedEntry`]: the batch is inconsistent with the log.
    /// - [`Error::NotPrepared`]: the disk is full. For a batch of only control entries, this means that releasing the
    ///   reserved disk space did not help.
    /// - [`Error::Corrupt`] with a range of entries: the entry before the truncation is unreadable and the batch
    ///   appends nothing. A log must not end in damage, so [repair](Self::repair) that entry first.
    ///
    /// After any other error the writer is unusable and the caller must abort.
    pub fn write(&mut self, batch: &Batch) -> Result<(), Error> {
        self.check_alive()?;
        let plan = self.check(batch)?;
        let prepared = if batch.is_control_only() {
            let reserved_space = self.resources.reserved_space.clone();
            reserved_space.retry_releasing(|| self.prepare(&plan))
        } else {
            self.prepare(&plan)
        };
        let prepared = match prepared {
            Err(error) if !error.is_retriable() => return Err(self.fail(error)),
            other => other?,
        };
        self.execute(batch, &plan, prepared)
            .map_err(|error| if error.is_retriable() { error } else { self.fail(error) })
    }

    /// Makes all entries written so far durable, with one `fdatasync`. Does nothing if there are no new entries.
    ///
    /// # Errors
    /// After any error the writer is unusable and the caller must abort.
    pub fn sync(&mut self) -> Result<(), Error> {
        self.check_alive()?;
        let Some(active) = &mut self.active else { return Ok(()) };
        if active.durable == active.end {
            return Ok(());
        }
        let synced = if mutant!(NoSync) { Ok(()) } else { active.file.sync_data() };
        let synced = if mutant!(FailedSyncRetried) { synced.or_else(|_| active.file.sync_data()) } else { synced };
        match synced.context("sync", &active.name) {
            Ok(()) => {
                active.mark_durable();
                active.durable_last = self.last;
                Ok(())
            }
            Err(error) => Err(self.fail(error)),
        }
    }

    /// Syncs the log and records its end in the metadata, so that the next startup cannot mistake damaged durable data
    /// for a torn write. Calling this is optional: killing the process instead loses nothing.
    ///
    /// # Errors
    /// Any I/O error. The directory is then in the same state as after a crash.
    pub fn close(mut self) -> Result<(), Error> {
        self.sync()?;
        if let Some(old) = self.active.take() {
            self.seal(&old)?;
            self.newest_end = old.end;
        }
        self.meta.tail = self.tail();
        self.files.write(&self.meta)
    }

    /// Records in the active segment's sidecar index file how far the segment is durable, so that damage before that
    /// offset is not mistaken for the end of the log.
    ///
    /// Call this when the log has been idle for a while, at least 100 ms. It does nothing if there were no writes since
    /// the last call, or if entries are waiting for a sync.
    pub fn mark_idle(&mut self) {
        let Some(active) = &mut self.active else { return };
        if self.failed.is_some() || active.durable != active.end || active.sidecar_end == active.end {
            return;
        }
        active.sidecar_end = active.end;
        active.assert_invariants();
        sidecar::write(self.disk.as_ref(), &active.name, active.sidecar_key(0), &active.summary);
    }

    /// Durably marks the log's node as one that has stored a catalog of shards. Versions without shards then refuse to
    /// open the log, and leave it unchanged.
    ///
    /// # Errors
    /// After any error the writer is unusable and the caller must abort.
    #[doc(hidden)]
    pub fn set_has_shards(&mut self) -> Result<(), Error> {
        self.check_alive()?;
        if self.files.set_has_shards() { self.save_meta() } else { Ok(()) }
    }

    /// Returns whether the log has the mark of [`set_has_shards`](Self::set_has_shards).
    #[doc(hidden)]
    #[must_use]
    pub fn has_shards(&self) -> bool {
        self.files.has_shards()
    }

    /// Persists the current metadata, updated with the end of the log.
    pub(super) fn save_meta(&mut self) -> Result<(), Error> {
        self.meta.tail = self.tail();
        if let Err(error) = self.files.write(&self.meta) {
            return Err(self.fail(error));
        }
        self.shared.set_meta(self.meta);
        Ok(())
    }

    pub(super) fn check_alive(&self) -> Result<(), Error> {
        self.failed.as_ref().map_or(Ok(()), |why| Err(Error::Poisoned(why.clone())))
    }

    pub(super) fn fail(&mut self, error: Error) -> Error {
        self.failed = Some(error.to_string());
        error
    }
}

/// The validated plan for a batch, computed before anything is written.
struct WritePlan {
    /// The log's metadata with the batch's `log_id`, `hard_state` and `suspect` fields applied.
    meta: Meta,
    /// The index from which entries are dropped.
    truncate_from: Option<LogIndex>,
    /// The entry that precedes the first appended one.
    before: Option<EntryHeader>,
    /// The total size of the frames to append, in bytes.
    bytes: u64,
    /// The entries to append if their predecessor is unreadable; otherwise empty.
    after_damage: Vec<Entry>,
}

impl Writer {
    /// Validates `batch` and plans its writes, without changing anything.
    fn check(&self, batch: &Batch) -> Result<WritePlan, Error> {
        let mut meta = self.meta;
        if let Some(id) = batch.log_id {
            if meta.log_id.is_some_and(|known| known != id) {
                return Err(Error::Refused("the log has another log id; a new log needs a new directory"));
            }
            meta.log_id = Some(id);
        }
        if let Some(new) = batch.hard_state {
            let old = meta.hard_state;
            if new.term < old.term {
                return Err(Error::Refused("the term would decrease"));
            }
            if new.term == old.term && old.vote.is_some() && new.vote != old.vote {
                return Err(Error::Refused("the vote of a term would change"));
            }
            meta.hard_state = new;
        }
        if let Some(suspect) = batch.suspect {
            meta.suspect = suspect;
        }
        let next = self.reader.last_index().next();
        let truncate_from = batch.truncate_from.filter(|from| *from != next);
        let (mut before, mut after_damage) = (self.last, Vec::new());
        if let Some(from) = truncate_from {
            if from > next || from < self.reader.first_index() {
                return Err(Error::Refused("the truncation begins outside the log"));
            }
            let appends_replacement = batch.append.first().is_some_and(|entry| entry.header().index == from);
            before = match self.reader.header(from.prev()) {
                Err(Error::Corrupt { entries: Some(_), .. }) if appends_replacement => {
                    after_damage.clone_from(&batch.append);
                    None
                }
                other => other?,
            };
        }
        let mut bytes = 0_u64;
        let mut last = if after_damage.is_empty() { Predecessor::from_last(before) } else { Predecessor::Unknown };
        for entry in &batch.append {
            last.check(&meta, entry).map_err(|source| Error::RefusedEntry { index: entry.header().index, source })?;
            bytes += frame::framed_len(entry.bytes().len());
            last = Predecessor::Known(*entry.header());
        }
        if bytes > BATCH_BYTES_MAX {
            return Err(Error::Refused("the batch exceeds the largest segment; write it in parts"));
        }
        Ok(WritePlan { meta, truncate_from, before, bytes, after_damage })
    }

    /// Allocates space for a batch. Normally this preallocates zeros in the active segment. If that segment is full, or
    /// the batch truncates the log, it prepares a new segment instead.
    fn prepare(&mut self, plan: &WritePlan) -> Result<Option<PreparedSegment>, Error> {
        let base = match (plan.truncate_from, plan.bytes) {
            (Some(from), _) => from,
            (None, 0) => return Ok(None),
            (None, bytes) => match &mut self.active {
                Some(active) if active.end + bytes <= active.capacity => {
                    let grown = active.grow(active.end + bytes, &self.options)?;
                    self.shared.view_mut().bytes += grown;
                    return Ok(None);
                }
                _ => self.reader.last_index().next(),
            },
        };
        self.prepare_segment(base, plan).map(Some)
    }

    fn prepare_segment(&mut self, base: LogIndex, plan: &WritePlan) -> Result<PreparedSegment, Error> {
        let Some(log_id) = plan.meta.log_id else {
            return Err(Error::Refused("the log has no log id yet"));
        };
        let seq = self.newest_seq + 1;
        let header = SegmentHeader {
            cluster: self.meta.cluster,
            node: self.meta.node,
            log_id,
            uid: self.options.uid(self.meta.boot_epoch, seq),
            seq,
            base_index: base.0,
            previous: self.active.as_ref().map_or(self.newest, |a| PreviousSegment {
                uid: a.uid,
                len: a.end,
                base: a.summary.base,
            }),
        };
        let name = header.name();
        let tmp = format!("{name}{TMP_SUFFIX}");
        let filled = self.fill_segment(&header, name, &tmp, plan);
        if filled.is_err() {
            // Free the space if possible. The next attempt or startup deletes any leftover.
            let _ = self.disk.remove(&tmp);
        }
        Ok(PreparedSegment { header, active: filled?, tmp })
    }

    fn fill_segment(
        &self,
        header: &SegmentHeader,
        name: String,
        tmp: &str,
        plan: &WritePlan,
    ) -> Result<ActiveSegment, Error> {
        let WritePlan { bytes, before, .. } = *plan;
        let start = SEGMENT_HEADER_BYTES as u64;
        // Remove any file left by an earlier attempt.
        disk::remove_if_exists(self.disk.as_ref(), tmp).preparing(tmp)?;
        let file = self.disk.create(tmp).preparing(tmp)?;
        file.write_at(&header.encode(), 0).preparing(tmp)?;
        let mut active = ActiveSegment {
            file,
            name,
            uid: header.uid,
            end: start,
            prepared: start,
            durable: start,
            durable_last: before,
            capacity: self.options.segment_bytes.max(start + bytes),
            seq: header.seq,
            summary: SegmentSummary::new(header.base_index),
            sidecar_end: start,
            has_data: false,
            mean_sync_bytes: self.active.as_ref().map_or(0, |active| active.mean_sync_bytes),
        };
        match active.grow(start + bytes.max(1), &self.options) {
            Err(Error::Io { source, .. }) => return Err(source).preparing(tmp),
            other => other?,
        };
        // The entry before this segment may be unreadable. If the segment were then installed empty, the log would end
        // in damage, and recovery could not determine where the log ends. In that case, make the new entries durable
        // before the segment is renamed into place. The normal append later rewrites the same bytes.
        let mut frames = Vec::new();
        for entry in &plan.after_damage {
            let at = start + frames.len() as u64;
            frame::encode(&mut frames, header.uid, at, start as u32, entry);
        }
        if !frames.is_empty() {
            active.file.write_at(&frames, start).preparing(tmp)?;
        }
        active.file.sync_all().preparing(tmp)?;
        Ok(active)
    }

    /// Performs the planned writes. Every failure is fatal except running out of space, which can happen, for example,
    /// when the directory must grow to hold the new segment's name.
    fn execute(&mut self, batch: &Batch, plan: &WritePlan, prepared: Option<PreparedSegment>) -> Result<(), Error> {
        if plan.meta != self.meta {
            let mut meta = plan.meta;
            meta.tail = self.tail();
            self.files.write(&meta)?;
            self.meta = meta;
            self.shared.set_meta(meta);
        }
        if let Some(prepared) = prepared {
            self.switch_segment(prepared)?;
            self.last = plan.before;
        }
        match self.append(batch, plan.bytes) {
            // The disk is full, but these entries were already written when the new segment was prepared. A retry could
            // not determine their predecessor, because that entry is unreadable. Return a fatal error instead, and
            // leave the rest to recovery.
            Err(Error::NotPrepared { file, source }) if !plan.after_damage.is_empty() => {
                return Err(Error::Io { action: "write", file, source });
            }
            appended => appended?,
        }
        if !plan.after_damage.is_empty() {
            // Record the last entry in the metadata, since the entry before this segment is unreadable.
            self.sync()?;
            self.meta.tail = self.tail();
            self.files.write(&self.meta)?;
        }
        Ok(())
    }

    /// Seals the active segment and durably installs the prepared one as its successor.
    fn switch_segment(&mut self, prepared: PreparedSegment) -> Result<(), Error> {
        let PreparedSegment { header, tmp, active } = prepared;
        // Recovery takes a gap in the sequence numbers for a lost segment.
        assert_eq!(header.seq, self.newest_seq + 1, "the prepared segment is not the next one");
        assert_eq!(active.end, SEGMENT_HEADER_BYTES as u64, "the prepared segment already counts frames");
        if let Some(old) = self.active.take() {
            assert_eq!(header.previous.len, old.end, "the active segment has grown since its successor was prepared");
            self.seal(&old)?;
        }
        if let Err(error) = self.disk.rename(&tmp, &active.name) {
            // The directory itself may need space for the rename. This is retriable: the log ends with the segment just
            // sealed, as after a restart.
            if disk::is_full(&error) {
                let _ = self.disk.remove(&tmp);
                return Err(error).preparing(&active.name);
            }
            return Err(error).context("rename", &tmp);
        }
        if !mutant!(NoDirectorySync) {
            self.disk.sync_dir().context("sync", "the data directory")?;
        }
        self.newest = PreviousSegment { uid: header.uid, len: active.end, base: header.base_index };
        self.newest_seq = header.seq;
        let segment = Segment { name: active.name.clone(), seq: header.seq, uid: header.uid };
        self.shared.files.share(header.seq, &active.file);
        {
            let mut view = self.shared.view_mut();
            view.bytes += active.prepared;
            view.begin_segment(Arc::new(segment), header.base_index, active.end);
        }
        self.active = Some(active);
        // Record the segment in the metadata before any of its entries is acknowledged, so that the loss of the file is
        // detected.
        self.meta.tail = self.tail();
        self.files.write(&self.meta)
    }

    /// Truncates the segment `old` to the end of its frames, syncs it and writes its sidecar index file. The segment
    /// must be durable before the next segment or the metadata declares it complete.
    fn seal(&mut self, old: &ActiveSegment) -> Result<(), Error> {
        old.assert_invariants();
        old.file.set_len(old.end).context("cut", &old.name)?;
        if !mutant!(SealWithoutSync) {
            old.file.sync_all().context("sync", &old.name)?;
        }
        sidecar::write(self.disk.as_ref(), &old.name, old.sidecar_key(old.end), &old.summary);
        if old.file.is_unlinked() {
            self.shared.files.keep_deleted(old.seq, &old.file);
        }
        let mut view = self.shared.view_mut();
        view.bytes -= old.prepared - old.end;
        view.active = None;
        self.newest.len = old.end;
        Ok(())
    }

    /// Seals the active segment and starts a new one.
    pub(super) fn begin_segment(&mut self) -> Result<(), Error> {
        let base = self.reader.last_index().next();
        let plan =
            WritePlan { meta: self.meta, truncate_from: None, before: self.last, bytes: 0, after_damage: Vec::new() };
        let prepared = self.prepare_segment(base, &plan)?;
        self.switch_segment(prepared).map_err(|error| if error.is_retriable() { error } else { self.fail(error) })
    }

    /// Starts a new segment, unless the disk is full. Returns whether it has.
    pub(super) fn try_begin_segment(&mut self) -> Result<bool, Error> {
        self.check_alive()?;
        match self.begin_segment() {
            Err(error) if !error.is_retriable() => Err(self.fail(error)),
            begun => Ok(begun.is_ok()),
        }
    }

    /// Starts a new segment, unless the active one is smaller than one preallocation or the disk is full.
    pub(super) fn begin_segment_if_worthwhile(&mut self) -> Result<(), Error> {
        let is_worthwhile = self.active.as_ref().is_some_and(|active| active.end >= self.options.prepare_bytes);
        if is_worthwhile { self.try_begin_segment().map(drop) } else { Ok(()) }
    }

    /// Returns whether the active segment has any entry other than control entries.
    pub(super) fn has_active_data(&self) -> bool {
        self.active.as_ref().is_some_and(|active| active.has_data)
    }

    /// Returns the offset of the first record in the active segment, if it has any.
    pub(super) fn first_active_offset(&self) -> Option<u64> {
        let first = self.active.as_ref()?.summary.points.first()?.offset;
        (first < self.last?.next_offset()).then_some(first)
    }

    /// Continues with `file`, which has the same contents, if the segment `seq` is the active one.
    pub(super) fn replace_active_file(&mut self, seq: u64, file: Arc<dyn File>) {
        if let Some(active) = self.active.as_mut().filter(|active| active.seq == seq) {
            self.shared.files.share(seq, &file);
            active.file = file;
        }
    }

    /// Changes [`Options::segment_bytes`], to no less than one preallocation. A lower value also applies to the active
    /// segment.
    #[doc(hidden)]
    pub fn set_segment_bytes(&mut self, bytes: u64) {
        let segment_bytes = bytes.max(self.options.prepare_bytes);
        self.options = Options { segment_bytes, ..self.options }.clamped();
        if let Some(active) = &mut self.active {
            active.capacity = active.capacity.min(self.options.segment_bytes.max(active.prepared));
        }
    }

    pub(super) fn active_seq(&self) -> Option<u64> {
        self.active.as_ref().map(|_| self.newest_seq)
    }

    /// Appends the batch's entries to the active segment. `bytes` is the total size of their frames.
    fn append(&mut self, batch: &Batch, bytes: u64) -> Result<(), Error> {
        let entries = &batch.append;
        let Some(last) = entries.last() else { return Ok(()) };
        let active = self.active.as_mut().expect("a segment is prepared for every batch that has entries");
        let mut frames = Vec::with_capacity(bytes as usize);
        for entry in entries {
            let at = active.end + frames.len() as u64;
            frame::encode(&mut frames, active.uid, at, active.durable as u32, entry);
        }
        assert_eq!(frames.len() as u64, bytes, "the frames differ from the plan");
        assert!(active.end + bytes <= active.prepared, "frames would lie beyond the preallocated zeros");
        // Preallocated zeros do not guarantee space on copy-on-write file systems.
        let write = || match active.file.write_at(&frames, active.end) {
            Err(error) if disk::is_full(&error) => Err(error).preparing(&active.name),
            other => other.context("write", &active.name),
        };
        let written =
            if batch.is_control_only() { self.resources.reserved_space.retry_releasing(write) } else { write() };
        if let Err(error) = written {
            // The failed write may have left partial frames, and the next batch may be a different one. Mark this
            // segment as full. The next batch then starts a new segment, and the partial frames are cut off from this
            // one.
            active.capacity = active.end;
            return Err(error);
        }
        let mut view = self.shared.view_mut();
        for entry in entries {
            let end = active.end + frame::framed_len(entry.bytes().len());
            view.push(entry.header(), active.end, end);
            active.summary.push(entry.header(), Some(entry), active.end, end, self.options.index_every_bytes);
            active.end = end;
            active.has_data |= entry.header().kind == EntryKind::Normal;
        }
        active.assert_invariants();
        self.last = Some(*last.header());
        Ok(())
    }

    fn tail(&self) -> Option<Tail> {
        if self.newest_seq == 0 {
            return None;
        }
        let rest = (self.newest_end, self.last);
        let (durable, last) = self.active.as_ref().map_or(rest, |a| (a.durable, a.durable_last));
        let (seq, PreviousSegment { uid, base, .. }) = (self.newest_seq, self.newest);
        Some(Tail { seq, uid, base, durable, last, ends: self.active.is_none() })
    }
}
