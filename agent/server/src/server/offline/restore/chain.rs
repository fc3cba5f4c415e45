//! Reads and validates a backup and its continuations (incremental backups) as one sequence of entries.
//!
//! Restore and verification both read through [`BackupChain`], so they accept the same files.

use super::file::{BackupFile, UnusableBackup, damaged, invalid};
use super::order::{Outline, Position, Sequence};
use super::retention::RetentionOptions;
use crate::server::offline::backup_format::{Header, Summary};
use quorate_node::machine::old_levels::LEVEL_FIRST_RELEASE;
use quorate_node::machine::{ApplyContext, Machine, State};
use quorate_protocol::codec;
use quorate_protocol::shared_facts::{self, Fact, Facts};
use quorate_raft::wal::Entry;
use std::path::{Path, PathBuf};

/// The backups of one log, oldest first. A later full backup can replace the earlier ones.
#[derive(Debug, Default)]
pub struct LogBackup {
    /// What the restore does with the log's policies and deleted records.
    pub retention: RetentionOptions,
    /// Whether the main log has a later backup than this shard, so that the shard's topic may no longer exist.
    pub may_be_deleted: bool,
    /// The files, oldest first.
    pub files: Vec<PathBuf>,
    /// The SHA-256 of each file in hexadecimal, if a manifest lists it.
    pub listed: Vec<Option<String>>,
    /// The number of leading files that a later one replaces according to its manifest. They need not exist.
    pub replaced: usize,
}

impl LogBackup {
    /// Returns the files that the manifests do not declare replaced.
    pub fn current_files(&self) -> &[PathBuf] {
        self.files.get(self.replaced..).unwrap_or_default()
    }
}

/// A summary of a backup file that was fully read and validated.
#[derive(Debug)]
pub struct VerifiedBackup {
    /// The header of the file.
    pub header: Header,
    /// The totals and the checksum of the file.
    pub summary: Summary,
    /// The feature level (cluster-wide format version) of the log when the backup was made.
    pub level: u32,
    /// The number of facts (gossiped key-value pairs), or `None` if the backup was made without them.
    pub facts: Option<usize>,
}

/// Validates `files` as a restore does, without writing anything. Unlike in a restore, the first file may be an
/// incremental backup. The path `-` means standard input. Of the first `replaced` files, only the order is checked.
pub fn verify(
    files: &[PathBuf],
    replaced: usize,
    progress: &dyn Fn(u64),
) -> Result<Vec<VerifiedBackup>, UnusableBackup> {
    let later_starts = Sequence::read(files)?.chain_starts().filter(|start| *start > replaced).collect::<Vec<_>>();
    let mut verified = Vec::new();
    let mut start = replaced;
    for end in later_starts.into_iter().chain([files.len()]) {
        let mut chain = BackupChain::of(files.get(start..end).unwrap_or_default(), progress)?;
        while chain.next_entry()?.is_some() {}
        verified.append(&mut chain.verified);
        start = end;
    }
    Ok(verified)
}

/// The data in the backup files other than log entries.
#[derive(Default)]
pub(super) struct BackupContents {
    /// The newest checkpointed state, with the later records applied.
    pub(super) state: State,
    /// The highest feature level (cluster-wide format version) of the files read so far.
    pub(super) level: u32,
    /// The facts (gossiped key-value pairs) of the newest file that contains any.
    pub(super) facts: Option<Facts>,
    /// The log's first offset at the newest file read so far.
    pub(super) first_offset: u64,
}

/// Reads the entries of several backup files in order. The data is fully verified only once
/// [`next_entry`](Self::next_entry) has returned `None`.
pub(super) struct BackupChain<'a> {
    progress: &'a dyn Fn(u64),
    first: (&'a Path, Header),
    /// The file being read. `None` after the last file.
    current: Option<BackupFile<'a>>,
    /// The files after `current`.
    remaining: &'a [PathBuf],
    /// The last file, if [`initial_level`](Self::initial_level) has opened it early.
    last: Option<BackupFile<'a>>,
    /// Whether `contents` holds a state to which records can be applied. False while only incremental backups without a
    /// checkpoint have been read.
    has_state: bool,
    contents: BackupContents,
    verified: Vec<VerifiedBackup>,
    /// The last file that was read completely, and its position.
    finished: Option<(&'a Path, Position)>,
    /// The files before the first one, which it replaces.
    pub(super) ignored: &'a [PathBuf],
    /// The outline of the last file, if that is not the only one and can be read twice.
    pub(super) newest: Option<Outline>,
}

impl<'a> BackupChain<'a> {
    /// Checks the order of the files, and opens the first that no later one replaces.
    pub(super) fn open(backup: &'a LogBackup, progress: &'a dyn Fn(u64)) -> Result<Self, UnusableBackup> {
        let sequence = Sequence::read(&backup.files)?;
        let start = sequence.chain_starts().fold(backup.replaced, usize::max);
        let (ignored, files) = backup.files.split_at_checked(start).unwrap_or_default();
        Ok(Self { ignored, newest: sequence.into_newest(), ..Self::of(files, progress)? })
    }

    /// Opens the first of `files`. Pipes among the others are opened only when reached, because they may be fed one at
    /// a time.
    fn of(files: &'a [PathBuf], progress: &'a dyn Fn(u64)) -> Result<Self, UnusableBackup> {
        let (path, remaining) = files.split_first().ok_or_else(|| damaged(Path::new(""), "no file was given"))?;
        let source = BackupFile::open(path, progress)?;
        let header = source.reader.header().clone();
        let mut chain = Self {
            progress,
            has_state: header.from == 0,
            first: (path, header),
            current: None,
            remaining,
            last: None,
            contents: BackupContents::default(),
            verified: Vec::new(),
            finished: None,
            ignored: &[],
            newest: None,
        };
        chain.start(source);
        Ok(chain)
    }

    pub(super) fn first_header(&self) -> &Header {
        &self.first.1
    }

    /// Fails if the first file is an incremental backup that continues another one.
    pub(super) fn require_full_backup(&self) -> Result<(), UnusableBackup> {
        let (path, Header { first, from, .. }) = &self.first;
        if from == first {
            return Ok(());
        }
        Err(damaged(path, format!("it continues another backup, from offset {from}; give that one first")))
    }

    /// Returns the feature level (cluster-wide format version) at which the new log starts.
    ///
    /// A log at [`LEVEL_FIRST_RELEASE`] has a different layout from a log at a higher level. So if the first file has that level,
    /// the last file is opened early, and the last file's level is used instead.
    pub(super) fn initial_level(&mut self) -> Result<u32, UnusableBackup> {
        match self.remaining.last().filter(|_| self.contents.level == LEVEL_FIRST_RELEASE) {
            Some(path) => Ok(self.last.insert(BackupFile::open(path, self.progress)?).level),
            None => Ok(self.contents.level),
        }
    }

    /// Returns the total time during which the log had a leader, in microseconds, according to the newest state read so
    /// far.
    pub(super) fn lease_clock_us(&self) -> u64 {
        self.contents.state.keep.running_us()
    }

    /// Returns the next entry, or `None` when all files are read and verified.
    pub(super) fn next_entry(&mut self) -> Result<Option<Entry>, UnusableBackup> {
        while let Some(source) = &mut self.current {
            let path = source.path;
            if let Some(entry) = source.reader.next_entry().map_err(invalid(path))? {
                self.replay(&entry).map_err(|why| damaged(path, format!("its records contradict its state: {why}")))?;
                return Ok(Some(entry));
            }
            if let Some(source) = self.current.take() {
                let next = self.finish(source)?;
                self.open_next(next)?;
            }
        }
        Ok(None)
    }

    /// Returns the data other than entries, once all are read. Fails if a file is not the one that `backup` lists.
    pub(super) fn into_contents(self, backup: &LogBackup) -> Result<BackupContents, UnusableBackup> {
        let mut files = backup.files.iter().zip(&backup.listed).skip(self.ignored.len()).zip(&self.verified);
        match files.find(|((_, listed), verified)| {
            listed.as_ref().is_some_and(|listed| *listed != hex::encode(verified.summary.sha256))
        }) {
            Some(((path, _), _)) => Err(damaged(path, "it is not the file that the manifest lists")),
            None => Ok(self.contents),
        }
    }

    fn start(&mut self, mut source: BackupFile<'a>) {
        self.contents.first_offset = self.contents.first_offset.max(source.first_offset());
        let replayed = self.contents.state.log.next_offset();
        if let Some(state) = source.state.take().filter(|state| state.log.next_offset() >= replayed) {
            self.contents.state = state;
            self.has_state = true;
        }
        self.contents.level = self.contents.level.max(source.level);
        self.current = Some(source);
    }

    /// Applies `entry` to the state, unless the state already includes it.
    fn replay(&mut self, entry: &Entry) -> Result<(), String> {
        let State { log, once, consumers, keys, pins, .. } = &mut self.contents.state;
        if !self.has_state || entry.header().count == 0 || entry.header().base_offset < log.next_offset() {
            return Ok(());
        }
        let at = ApplyContext { level: self.contents.level };
        log.apply(&at, entry)?;
        once.apply(&at, entry)?;
        keys.apply(&at, entry)?;
        pins.apply(&at, entry)?;
        consumers.apply(&at, entry)
    }

    /// Verifies the end of a file, and returns the offset after its last record.
    fn finish(&mut self, source: BackupFile<'a>) -> Result<u64, UnusableBackup> {
        let BackupFile { path, reader, level, index, .. } = source;
        let header = reader.header().clone();
        let (summary, facts) = reader.finish().map_err(invalid(path))?;
        let (replayed, next) = (self.contents.state.log.next_offset(), summary.next);
        if self.has_state && replayed != next {
            return Err(damaged(path, format!("its state is at offset {replayed}, but its records end at {next}")));
        }
        // The order of pipes is known only now.
        let position = Position { next_offset: next, index };
        if let Some((newer, _)) = self.finished.replace((path, position)).filter(|(_, last)| position.precedes(*last)) {
            return Err(UnusableBackup::Misordered {
                older: path.into(),
                newer: newer.into(),
                right_order: Vec::new(),
            });
        }
        let malformed = || damaged(path, "its facts are malformed");
        let facts = header.facts_bytes.map(|_| decode_facts(&facts).ok_or_else(malformed)).transpose()?;
        self.verified.push(VerifiedBackup {
            header,
            summary,
            level,
            facts: facts.as_ref().map(|facts| facts.iter().count()),
        });
        self.contents.facts = facts.or(self.contents.facts.take());
        Ok(next)
    }

    /// Starts the next file, if there is one. It must begin at offset `next`.
    fn open_next(&mut self, next: u64) -> Result<(), UnusableBackup> {
        let Some((path, remaining)) = self.remaining.split_first() else { return Ok(()) };
        self.remaining = remaining;
        let opened = self.last.take_if(|_| remaining.is_empty());
        let source = opened.map_or_else(|| BackupFile::open(path, self.progress), Ok)?;
        let Header { log_id, from, boundary, replaces_earlier, .. } = *source.reader.header();
        if log_id != self.first_header().log_id {
            return Err(damaged(path, "it belongs to a different log than the previous file"));
        }
        if boundary.is_some() {
            return Err(damaged(path, "it is a full backup of a compacted shard; omit the files before it"));
        }
        if replaces_earlier {
            return Err(damaged(path, "it is a full backup; omit the files before it"));
        }
        if from != next {
            return Err(damaged(path, format!("it continues at offset {from}, but the previous file ends at {next}")));
        }
        self.start(source);
        Ok(())
    }
}

fn decode_facts(bytes: &[u8]) -> Option<Facts> {
    let mut facts = Facts::default();
    if bytes.is_empty() {
        return Some(facts);
    }
    for (key, fact) in codec::decode::<Vec<(String, Fact)>>(bytes, "facts").ok()? {
        if !shared_facts::is_legal(&key, &fact) {
            return None;
        }
        facts.merge(&key, &fact);
    }
    Some(facts)
}
