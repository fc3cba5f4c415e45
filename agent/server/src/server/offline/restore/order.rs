//! Checks that the backups of a log are given from the oldest to the newest, and finds those that a later one replaces.
//!
//! Offsets do not suffice to order backups: only the state may have changed between two of them, and a full backup
//! continues no other.

use super::file::{BackupFile, UnusableBackup};
use crate::server::offline::backup_format::Header;
use quorate_client::named_file;
use quorate_raft::LogIndex;
use std::path::{Path, PathBuf};

/// The point of its log at which a backup was made.
#[derive(Clone, Copy, Debug)]
pub(super) struct Position {
    /// The offset after the last record, or a lower bound for it.
    pub(super) next_offset: u64,
    /// The last entry that the backup's state includes, if it has a state.
    pub(super) index: Option<LogIndex>,
}

impl Position {
    pub(super) fn precedes(self, other: Self) -> bool {
        let has_older_state = self.index.zip(other.index).is_some_and(|(own, other)| own < other);
        self.next_offset < other.next_offset || self.next_offset == other.next_offset && has_older_state
    }
}

/// What the beginning of a backup file shows.
#[derive(Debug)]
pub(super) struct Outline {
    pub(super) header: Header,
    position: Position,
    /// The log's first offset when the backup was made.
    pub(super) first_offset: u64,
}

impl Outline {
    /// Returns `None` for a pipe, which can be read only once. It does so for an unusable file too, which is an error
    /// only if it is needed.
    fn read(path: &Path) -> Option<Self> {
        if path == Path::new("-") || !named_file::metadata(path).ok()?.is_file() {
            return None;
        }
        let mut file = BackupFile::open(path, &|_| {}).ok()?;
        let header = file.reader.header().clone();
        // The records can reach further than the state, if that came from an agent that was behind.
        let by_records = file.reader.next_entry().ok()?.map_or(header.from, |entry| entry.header().next_offset());
        let next_offset = file.state.as_ref().map_or(0, |state| state.log.next_offset()).max(by_records);
        Some(Self { header, position: Position { next_offset, index: file.index }, first_offset: file.first_offset() })
    }

    /// Returns whether this backup was made before `other`. Only the clocks can compare those of different logs.
    fn precedes(&self, other: &Self) -> bool {
        if self.header.log_id == other.header.log_id {
            self.position.precedes(other.position)
        } else {
            self.header.time_us < other.header.time_us
        }
    }

    /// Returns whether this backup became a full one because retention or compaction had passed `earlier`.
    fn replaces(&self, earlier: &Self) -> bool {
        let (later, earlier) = (&self.header, &earlier.header);
        let is_compacted = later.boundary.is_some_and(|boundary| earlier.boundary.unwrap_or(earlier.from) < boundary);
        later.log_id == earlier.log_id && (later.replaces_earlier || is_compacted)
    }
}

/// The backup files of one log, in an order that their outlines confirm.
#[derive(Debug)]
pub(super) struct Sequence<'a> {
    files: &'a [PathBuf],
    outlines: Vec<Option<Outline>>,
}

impl<'a> Sequence<'a> {
    pub(super) fn read(files: &'a [PathBuf]) -> Result<Self, UnusableBackup> {
        let outline = |path: &PathBuf| (files.len() > 1).then(|| Outline::read(path)).flatten();
        let sequence = Self { files, outlines: files.iter().map(outline).collect() };
        sequence.check_order()?;
        Ok(sequence)
    }

    fn check_order(&self) -> Result<(), UnusableBackup> {
        let known = self.files.iter().zip(&self.outlines).filter_map(|(path, outline)| Some((path, outline.as_ref()?)));
        let mut known: Vec<(&PathBuf, &Outline)> = known.collect();
        let is_same_shard =
            |a: &Outline, b: &Outline| a.header.cluster == b.header.cluster && a.header.origin == b.header.origin;
        let misordered =
            known.windows(2).find(|pair| is_same_shard(pair[0].1, pair[1].1) && pair[1].1.precedes(pair[0].1));
        let Some(&[(newer, first), (older, _)]) = misordered else { return Ok(()) };
        let is_one_log = known.iter().all(|(_, outline)| outline.header.log_id == first.header.log_id);
        known.sort_by_key(|(_, Outline { position, .. })| (position.next_offset, position.index));
        if !is_one_log || known.len() < self.files.len() {
            known.clear();
        }
        let right_order = known.into_iter().map(|(path, _)| path.clone()).collect();
        Err(UnusableBackup::Misordered { older: older.clone(), newer: newer.clone(), right_order })
    }

    /// Returns the positions of the files that need no earlier one: the first, and each that replaces its predecessor.
    pub(super) fn chain_starts(&self) -> impl Iterator<Item = usize> {
        let replaces = |at: &usize| match &self.outlines[at - 1..=*at] {
            [Some(earlier), Some(later)] => later.replaces(earlier),
            _ => false,
        };
        std::iter::once(0).chain((1..self.files.len()).filter(replaces))
    }

    /// Returns the outline of the newest file, unless it is a pipe or the only one.
    pub(super) fn into_newest(mut self) -> Option<Outline> {
        self.outlines.pop().flatten()
    }
}
