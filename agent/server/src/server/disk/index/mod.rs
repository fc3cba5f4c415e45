//! The per-stream index: files stored next to the log that show which entries a reader of one stream can skip.
//!
//! Readers build the index from the entries that they read anyway, so the index adds no cost to appends. The index is
//! only a cache and covers only committed entries. Each file is validated against the chain hash of its last entry (a
//! running hash over the log up to that entry). A file that fails validation is deleted, and the log is read instead.

mod block;
mod drafts;

use crate::server::data_dir::files::{create_dir, private_open_options};
use block::BlockBuilder;
pub(in crate::server) use block::EntryRun;
use drafts::{Drafts, Loan, Offer};
use quorate_protocol::log;
use quorate_raft::wal::{EntryHeader, Reader};
use quorate_raft::{LogIndex, mutant};
use std::collections::{BTreeMap, VecDeque};
use std::fs;
use std::io::Write;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Bytes of log covered by one index file. A shorter remainder at the end of the log is indexed only in memory.
pub(in crate::server) const BLOCK_BYTES: usize = 32 << 20;
const SUFFIX: &str = ".streams";

/// The per-stream index: a set of files that let a reader of one stream skip log entries.
#[derive(Debug)]
pub(in crate::server) struct StreamIndex {
    dir: PathBuf,
    block_bytes: usize,
    /// Maps the first log index of each file to its last.
    blocks: Mutex<BTreeMap<LogIndex, LogIndex>>,
    drafts: Drafts,
}

impl StreamIndex {
    /// Opens the index in `dir`. The directory is created when the first file is written.
    pub(in crate::server) fn open(dir: PathBuf, block_bytes: usize) -> Self {
        let entries_of = |file: fs::DirEntry| {
            let name = file.file_name();
            let (first, last) = name.to_str()?.strip_suffix(SUFFIX)?.split_once('-')?;
            Some((LogIndex(first.parse().ok()?), LogIndex(last.parse().ok()?))).filter(|(first, last)| first <= last)
        };
        let blocks = fs::read_dir(&dir).into_iter().flatten().flatten().filter_map(entries_of).collect();
        Self { dir, block_bytes, blocks: Mutex::new(blocks), drafts: Drafts::default() }
    }

    fn blocks(&self) -> MutexGuard<'_, BTreeMap<LogIndex, LogIndex>> {
        self.blocks.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn path(&self, first: LogIndex, last: LogIndex) -> PathBuf {
        self.dir.join(format!("{:020}-{:020}{SUFFIX}", first.0, last.0))
    }

    /// Removes the files that cover only entries before `first_kept`.
    pub(in crate::server) fn trim(&self, first_kept: LogIndex) {
        let old: Vec<LogIndex> =
            self.blocks().iter().take_while(|(_, last)| **last < first_kept).map(|(first, _)| *first).collect();
        old.into_iter().for_each(|first| self.remove(first));
    }

    fn remove(&self, first: LogIndex) {
        let mut blocks = self.blocks();
        if let Some(last) = blocks.remove(&first) {
            // Ignore errors: a leftover file is validated again after the next start.
            let _ = fs::remove_file(self.path(first, last));
        }
    }

    /// Returns the first and the last entry of the file that covers the entry `at`.
    fn block_at(&self, at: LogIndex) -> Option<(LogIndex, LogIndex)> {
        self.blocks().range(..=at).next_back().map(|(first, last)| (*first, *last)).filter(|(_, last)| *last >= at)
    }

    /// Uses the index file that covers entry `at` to list the ranges of entries that a reader of `stream` must read or
    /// can skip. A file that does not match the log is deleted.
    fn runs(&self, reader: &Reader, at: LogIndex, stream: &str) -> Option<VecDeque<EntryRun>> {
        let (first, last) = self.block_at(at)?;
        let read = fs::read(self.path(first, last)).ok().and_then(|file| block::read(&file, (first, last), stream));
        let in_log = reader.header(last).ok().flatten().map(|header| header.chain);
        let runs = read.filter(|(chain, _)| Some(*chain) == in_log || mutant!(IndexBelieved)).map(|(_, runs)| runs);
        if runs.is_none() {
            self.remove(first);
        }
        runs
    }

    /// Writes an index file, unless another reader has already covered its range. There is no fsync, because the
    /// checksum detects an incomplete file after a crash.
    fn store(&self, builder: BlockBuilder) {
        let (first, last) = (builder.first, builder.next().prev());
        let Some(bytes) = builder.finish() else { return };
        let mut blocks = self.blocks();
        if blocks.range(..=last).next_back().is_some_and(|(_, other)| *other >= first) {
            return;
        }
        let path = self.path(first, last);
        let file = create_dir(&self.dir)
            .and_then(|()| private_open_options().write(true).create(true).truncate(true).open(&path));
        match file.and_then(|mut file| file.write_all(&bytes)) {
            Ok(()) => drop(blocks.insert(first, last)),
            Err(error) => {
                log::debug!("cannot write {}: {error}; readers of streams read that part of the log", path.display());
                let _ = fs::remove_file(&path);
            }
        }
    }
}

/// One reader's cursor into the per-stream index. It selects the entries to read, and builds missing index files from
/// them.
#[derive(Debug)]
pub(in crate::server) struct IndexCursor {
    index: Arc<StreamIndex>,
    stream: String,
    /// The remaining ranges of entries to read or skip, according to the current index file.
    runs: VecDeque<EntryRun>,
    /// Set during a step in which the reader extends the index.
    building: Option<Building>,
}

#[derive(Debug)]
struct Building {
    draft: BlockBuilder,
    loan: Loan,
    /// The last entry that the file may cover.
    last: LogIndex,
}

impl IndexCursor {
    pub(in crate::server) fn new(index: Arc<StreamIndex>, stream: String) -> Self {
        Self { index, stream, runs: VecDeque::new(), building: None }
    }

    /// Returns the run of entries to read or skip starting at `at`, which must not decrease between calls. `may_build`
    /// allows writing new index files. Call [`end_step`](Self::end_step) before the thread does anything else.
    pub(super) fn run_at(&mut self, reader: &Reader, at: LogIndex, may_build: bool) -> EntryRun {
        self.end_step();
        loop {
            if self.runs.back().is_none_or(|run| run.last < at) {
                self.runs = self.index.runs(reader, at, &self.stream).unwrap_or_default();
            }
            self.runs.drain(..self.runs.partition_point(|run| run.last < at));
            if let Some(run) = self.runs.front() {
                return *run;
            }
            let next_file = self.index.blocks().range(at.next()..).next().map(|(first, _)| *first);
            let last = next_file.map_or(LogIndex(u64::MAX), LogIndex::prev);
            let unindexed = EntryRun { last, bytes: usize::MAX, skips_to: None };
            if !may_build {
                return unindexed;
            }
            match self.index.drafts.offer(at, &self.stream, || self.index.block_at(at).is_some()) {
                Offer::Runs(runs) => self.runs = runs,
                Offer::Stored => {}
                Offer::Extend(draft, loan) => {
                    self.building = Some(Building { draft, loan, last });
                    return unindexed;
                }
            }
        }
    }

    /// Returns whether an index file is being built, in which case every record must be passed to `add_record`.
    pub(super) fn is_building(&self) -> bool {
        self.building.is_some()
    }

    /// Notes that the current entry contains a record of `stream`.
    #[inline]
    pub(super) fn add_record(&mut self, stream: &str) {
        if let Some(building) = &mut self.building {
            building.draft.add(stream);
        }
    }

    /// Completes the current entry. Returns true if that has completed an index file, which ends the current run.
    pub(super) fn end_entry(&mut self, header: &EntryHeader) -> bool {
        self.building.iter_mut().for_each(|building| building.draft.end_entry(header));
        let is_full = |it: &mut Building| it.draft.bytes >= self.index.block_bytes || header.index == it.last;
        let Some(Building { draft, loan, .. }) = self.building.take_if(is_full) else { return false };
        self.index.store(draft);
        self.index.drafts.put_back(loan, None);
        true
    }

    /// Makes the file that is being built available to other readers.
    pub(super) fn end_step(&mut self) {
        if let Some(Building { draft, loan, .. }) = self.building.take() {
            self.index.drafts.put_back(loan, Some(draft));
        }
    }
}

impl Drop for IndexCursor {
    fn drop(&mut self) {
        self.end_step();
    }
}
