//! Opens one backup file, and validates its header and its checkpoint.

use crate::server::offline::backup_format::{BackupError, Reader};
use quorate_client::named_file;
use quorate_node::checkpoint;
use quorate_node::machine::State;
use quorate_node::machine::old_levels::LEVEL_FIRST_RELEASE;
use quorate_node::node::level::FEATURE_LEVEL;
use quorate_raft::LogIndex;
use std::io::{self, BufReader, Read};
use std::path::{Path, PathBuf};

const BUFFER_BYTES: usize = 1 << 20;

/// The reason why a backup file cannot be restored.
#[derive(Debug)]
#[doc(hidden)]
pub enum UnusableBackup {
    /// The file cannot be opened.
    Unopened { path: PathBuf, source: io::Error },
    /// The file is not a complete backup, or does not continue the previous file.
    Invalid { path: PathBuf, why: BackupError },
    /// The file `older` was given after the file `newer`. `right_order` is empty if a pipe hides it.
    Misordered { older: PathBuf, newer: PathBuf, right_order: Vec<PathBuf> },
}

pub(super) fn invalid(path: &Path) -> impl FnOnce(BackupError) -> UnusableBackup {
    move |why| UnusableBackup::Invalid { path: path.into(), why }
}

pub(super) fn damaged(path: &Path, why: impl Into<String>) -> UnusableBackup {
    invalid(path)(BackupError::Damaged(why.into()))
}

pub(super) struct ProgressReader<'a> {
    inner: Box<dyn Read>,
    progress: &'a dyn Fn(u64),
}

impl Read for ProgressReader<'_> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let read = self.inner.read(buf)?;
        (self.progress)(read as u64);
        Ok(read)
    }
}

/// An open backup file whose header and checkpoint have been read.
pub(super) struct BackupFile<'a> {
    pub(super) path: &'a Path,
    pub(super) reader: Reader<BufReader<ProgressReader<'a>>>,
    pub(super) state: Option<State>,
    /// The last entry that the checkpoint includes, if the file has one.
    pub(super) index: Option<LogIndex>,
    pub(super) level: u32,
}

impl<'a> BackupFile<'a> {
    /// Opens the file `path`, or standard input for `-`. `progress` is called with the number of bytes of each read.
    pub(super) fn open(path: &'a Path, progress: &'a dyn Fn(u64)) -> Result<Self, UnusableBackup> {
        let inner: Box<dyn Read> = if path == Path::new("-") {
            Box::new(io::stdin())
        } else {
            Box::new(named_file::open(path).map_err(|source| UnusableBackup::Unopened { path: path.into(), source })?)
        };
        let buffered = BufReader::with_capacity(BUFFER_BYTES, ProgressReader { inner, progress });
        let (reader, bytes) = Reader::open(buffered).map_err(invalid(path))?;
        let header = reader.header();
        if bytes.is_empty() && header.first == 0 {
            return Ok(Self { path, reader, state: None, index: None, level: LEVEL_FIRST_RELEASE });
        }
        if bytes.is_empty() {
            return Err(damaged(path, "it lacks the state that belongs to its records"));
        }
        let saved = checkpoint::from_bytes(&bytes).map_err(|why| damaged(path, why))?;
        let level = saved.state.registry.level().max(LEVEL_FIRST_RELEASE);
        if level > FEATURE_LEVEL {
            let why = format!("it has feature level {level}, and this program supports only {FEATURE_LEVEL}");
            return Err(damaged(path, why));
        }
        if saved.log_id != header.log_id {
            return Err(damaged(path, "its state belongs to another log"));
        }
        Ok(Self { path, reader, index: Some(saved.index()), state: Some(saved.state), level })
    }

    /// Returns the log's first offset when the backup was made. Call it before the state is taken.
    pub(super) fn first_offset(&self) -> u64 {
        self.state.as_ref().map_or(0, |state| state.keep.first()).max(self.reader.header().first)
    }
}
