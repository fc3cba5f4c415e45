//! Checkpoint files on disk: saving, validation at startup, and pruning.
//!
//! The store never fails a startup, aborts the process or touches a log file. Files are named `<index>-<term>.ckpt`.
//! The suffix `.new` marks an unfinished file. The suffix `.broken` marks a rejected file, which is kept for inspection
//! until the next checkpoint is durable.
//!
//! # Write order
//!
//! A checkpoint is written under a temporary name, fsynced, read back and verified, and renamed. Then the directory is
//! fsynced. Only after that may callers rely on the file, and only then are all but the newest two removed. A crash at
//! any point leaves the previous two intact.

use super::decode::decode_measured;
use super::format::Invalid;
use super::{Checkpoint, Written, encode, verify};
use quorate_raft::wal::{Disk, EntryHeader, File, Reader};
use quorate_raft::{LogIndex, NodeId};
use std::io;
use std::sync::Arc;

/// The number of checkpoints to retain: the newest and one fallback.
const RETAINED_CHECKPOINTS: usize = 2;
/// The maximum number of bytes written between fsyncs. An fsync of the log may have to wait for these dirty bytes.
const DIRTY_BYTES_MAX: u64 = 2 << 20;
const SUFFIX: &str = ".ckpt";
const NEW: &str = ".new";
const BROKEN: &str = ".broken";
/// The name of an empty marker file. The file exists while the checkpoints are based on an unconfirmed snapshot: one
/// received from another member, which a majority has not yet confirmed as correct.
const UNCONFIRMED: &str = "unconfirmed";

/// The checkpoint directory of one node.
#[derive(Clone)]
pub struct Store {
    disk: Arc<dyn Disk>,
}

impl std::fmt::Debug for Store {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Store")
    }
}

/// An error from saving a checkpoint. Existing checkpoints are unaffected.
#[derive(Debug, thiserror::Error)]
#[error("cannot {action} checkpoint {name}: {why}")]
pub struct SaveError {
    action: &'static str,
    name: String,
    why: String,
}

/// The result of loading checkpoints at startup.
#[derive(Debug, Default)]
pub struct Loaded {
    /// The newest valid checkpoint, if any.
    pub checkpoint: Option<Checkpoint>,
    /// The checkpoints that were rejected, newest first.
    pub passed_over: Vec<RejectedCheckpoint>,
    /// The last entry index of each retained checkpoint, in ascending order.
    pub kept: Vec<LogIndex>,
}

/// A checkpoint file that was rejected, with the reason.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RejectedCheckpoint {
    /// The file name.
    pub name: String,
    /// The reason for the rejection.
    pub why: String,
}

impl std::fmt::Display for RejectedCheckpoint {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "checkpoint {} was ignored: {}", self.name, self.why)
    }
}

fn name_of(last: &EntryHeader) -> String {
    format!("{}-{}{SUFFIX}", last.index, last.term)
}

/// Parses the index and term from a checkpoint file name.
fn parse(name: &str) -> Option<(u64, u64)> {
    let (index, term) = name.strip_suffix(SUFFIX)?.split_once('-')?;
    Some((index.parse().ok()?, term.parse().ok()?))
}

/// Checks that the log contains exactly the entry `last`, with which a checkpoint ends. Otherwise the checkpoint may be
/// ahead of the local log. Such a checkpoint could include records that this disk has lost and that a leader would
/// overwrite.
///
/// # Errors
/// Returns the reason if the entry is missing, different or unreadable.
pub fn check_against_log(reader: &Reader, last: &EntryHeader) -> Result<(), String> {
    if last.index > reader.last_index() {
        return Err(format!("it belongs to entry {}, but the log ends at {}", last.index, reader.last_index()));
    }
    match reader.header(last.index) {
        Ok(Some(header)) if header == *last => Ok(()),
        Ok(Some(_)) => Err(format!("the log has a different entry {}", last.index)),
        Ok(None) => Err(format!("the log does not contain entry {}", last.index)),
        Err(error) => Err(format!("entry {} cannot be read for comparison: {error}", last.index)),
    }
}

impl Store {
    /// Creates a store for the checkpoints on `disk`.
    #[must_use]
    pub fn new(disk: Arc<dyn Disk>) -> Self {
        Self { disk }
    }

    /// Saves a checkpoint. The file is durable when this method returns.
    ///
    /// # Errors
    /// The error names the step that failed. No data is lost, and the caller may retry.
    pub fn save(&self, checkpoint: &Checkpoint) -> Result<Written, SaveError> {
        let name = name_of(&checkpoint.last);
        let temporary = format!("{name}{NEW}");
        let save_error = |action| {
            let name = name.clone();
            move |error: io::Error| SaveError { action, name, why: error.to_string() }
        };
        self.remove_if_any(&temporary).map_err(save_error("remove an unfinished"))?;
        let written = self.write(checkpoint, &temporary, &save_error);
        if written.is_err() {
            // Free the space in case the disk is full.
            let _ = self.remove_if_any(&temporary);
        }
        let written = written?;
        self.disk.rename(&temporary, &name).map_err(save_error("rename"))?;
        self.disk.sync_dir().map_err(save_error("sync the directory of"))?;
        self.prune();
        Ok(written)
    }

    fn write<T: FnOnce(io::Error) -> SaveError>(
        &self,
        checkpoint: &Checkpoint,
        temporary: &str,
        save_error: &impl Fn(&'static str) -> T,
    ) -> Result<Written, SaveError> {
        let file = self.disk.create(temporary).map_err(save_error("create"))?;
        let (mut at, mut synced) = (0, 0);
        let written = encode(checkpoint, |bytes| {
            file.write_at(bytes, at)?;
            at += bytes.len() as u64;
            if at - synced >= DIRTY_BYTES_MAX {
                file.sync_data()?;
                synced = at;
            }
            Ok(())
        })
        .map_err(save_error("write"))?;
        file.sync_all().map_err(save_error("sync"))?;
        // Reopen the file and drop its cached pages, so that the read returns what a restart after a power loss would
        // see.
        let file = self.disk.open(temporary).map_err(save_error("open"))?;
        file.forget_cached(0, 0);
        let read_back_error = |error: Invalid| save_error("read back")(io::Error::other(error.to_string()));
        let found = file.len().map_err(save_error("measure"))?;
        if found != written.bytes {
            return Err(save_error("read back")(io::Error::other(format!(
                "{} bytes were written, but the file has {found}",
                written.bytes
            ))));
        }
        verify(found, |at, buf| file.read_at(buf, at)).map_err(read_back_error)?;
        Ok(written)
    }

    /// Removes old, unfinished and rejected checkpoints. Failed removals are retried after the next save.
    fn prune(&self) {
        let Ok(names) = self.disk.list() else { return };
        let mut good: Vec<((u64, u64), &String)> = names.iter().filter_map(|n| Some((parse(n)?, n))).collect();
        good.sort_unstable();
        good.truncate(good.len().saturating_sub(RETAINED_CHECKPOINTS));
        let leftovers = names.iter().filter(|n| is_leftover(n));
        for name in good.into_iter().map(|(_, name)| name).chain(leftovers) {
            let _ = self.disk.remove(name);
        }
    }

    /// Loads the newest usable checkpoint. A usable checkpoint is intact, belongs to this node and log, and ends with
    /// an entry that passes `check_last_entry`. All newer checkpoints are renamed to `.broken`. Never fails: at worst,
    /// no checkpoint is returned.
    #[must_use]
    pub fn load(
        &self,
        cluster: [u8; 16],
        node: NodeId,
        log_id: Option<[u8; 16]>,
        check_last_entry: impl Fn(&EntryHeader) -> Result<(), String>,
    ) -> Loaded {
        self.load_measured(cluster, node, log_id, check_last_entry).0
    }

    /// Like [`load`](Self::load), but also returns the size and the state hash of the loaded checkpoint.
    pub(crate) fn load_measured(
        &self,
        cluster: [u8; 16],
        node: NodeId,
        log_id: Option<[u8; 16]>,
        check_last_entry: impl Fn(&EntryHeader) -> Result<(), String>,
    ) -> (Loaded, Option<Written>) {
        let mut loaded = Loaded::default();
        let names = match self.disk.list() {
            Ok(names) => names,
            Err(error) => {
                let name = "directory".to_owned();
                loaded.passed_over.push(RejectedCheckpoint { name, why: format!("cannot be listed: {error}") });
                return (loaded, None);
            }
        };
        let mut files: Vec<((u64, u64), String)> = names.into_iter().filter_map(|n| Some((parse(&n)?, n))).collect();
        files.sort_unstable();
        for (_, name) in files.into_iter().rev() {
            match self.read(&name).map_err(|e| e.to_string()).and_then(|(checkpoint, written)| {
                if checkpoint.cluster != cluster || checkpoint.node != node || Some(checkpoint.log_id) != log_id {
                    return Err("it belongs to another node, log or cluster".into());
                }
                check_last_entry(&checkpoint.last).map(|()| (checkpoint, written))
            }) {
                Ok((checkpoint, written)) => {
                    loaded.checkpoint = Some(checkpoint);
                    loaded.kept = self.list().unwrap_or_default();
                    return (loaded, Some(written));
                }
                Err(why) => {
                    // Rename the file, so that no later startup tries it again. By then, the log may hold a different
                    // entry at the checkpoint's index.
                    let _ = self.disk.rename(&name, &format!("{name}{BROKEN}"));
                    loaded.passed_over.push(RejectedCheckpoint { name, why });
                }
            }
        }
        (loaded, None)
    }

    /// Re-reads all checkpoints from disk and renames corrupt ones to `.broken`. Returns the remaining indexes, oldest
    /// first, and the corrupt files.
    ///
    /// # Errors
    /// Fails if the directory cannot be listed.
    pub fn scrub(&self) -> io::Result<(Vec<LogIndex>, Vec<RejectedCheckpoint>)> {
        let mut damaged = Vec::new();
        for name in self.disk.list()?.into_iter().filter(|name| parse(name).is_some()) {
            let read = self.disk.open(&name).map_err(Invalid::from).and_then(|file| {
                file.forget_cached(0, 0);
                verify(file.len()?, |at, buf| file.read_at(buf, at))
            });
            if let Err(why) = read {
                let _ = self.disk.rename(&name, &format!("{name}{BROKEN}"));
                damaged.push(RejectedCheckpoint { name, why: why.to_string() });
            }
        }
        Ok((self.list()?, damaged))
    }

    /// Decodes the checkpoints one at a time, oldest first, without changing any file.
    pub fn read_all(&self) -> impl Iterator<Item = Result<Checkpoint, RejectedCheckpoint>> {
        let names = self.disk.list().unwrap_or_default();
        let mut files: Vec<_> = names.into_iter().filter_map(|name| Some((parse(&name)?, name))).collect();
        files.sort_unstable();
        files.into_iter().map(|(_, name)| match self.read(&name) {
            Ok((checkpoint, _)) => Ok(checkpoint),
            Err(why) => Err(RejectedCheckpoint { name, why: why.to_string() }),
        })
    }

    fn read(&self, name: &str) -> Result<(Checkpoint, Written), Invalid> {
        let file: Arc<dyn File> = self.disk.open(name)?;
        decode_measured(file.len()?, |at, buf| file.read_at(buf, at))
    }

    /// Opens the checkpoint for entry `index`, if it exists. The handle stays readable even if the file is removed.
    ///
    /// # Errors
    /// Returns any I/O error.
    pub fn open(&self, index: LogIndex) -> io::Result<Option<Arc<dyn File>>> {
        let names = self.disk.list()?;
        let name = names.iter().find(|name| parse(name).is_some_and(|(of, _)| of == index.0));
        name.map(|name| self.disk.open(name)).transpose()
    }

    /// Renames all checkpoints to `.broken`, so that no later startup loads them. They remain for inspection until the
    /// next save.
    ///
    /// # Errors
    /// Returns any I/O error.
    pub fn set_aside(&self) -> io::Result<()> {
        for name in self.disk.list()?.iter().filter(|name| parse(name).is_some()) {
            self.disk.rename(name, &format!("{name}{BROKEN}"))?;
        }
        self.disk.sync_dir()
    }

    /// Records durably whether a majority has confirmed the state in the checkpoints.
    pub fn set_confirmed(&self, is_confirmed: bool) -> io::Result<()> {
        match (self.is_unconfirmed(), is_confirmed) {
            (true, true) => self.remove_if_any(UNCONFIRMED)?,
            (false, false) => self.disk.create(UNCONFIRMED)?.sync_all()?,
            _ => return Ok(()),
        }
        self.disk.sync_dir()
    }

    pub(crate) fn is_unconfirmed(&self) -> bool {
        self.disk.list().is_ok_and(|names| names.iter().any(|name| name == UNCONFIRMED))
    }

    fn remove_if_any(&self, name: &str) -> io::Result<()> {
        match self.disk.remove(name) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            other => other,
        }
    }

    /// Returns the indexes of all complete checkpoints, oldest first.
    ///
    /// # Errors
    /// Returns any I/O error.
    pub fn list(&self) -> io::Result<Vec<LogIndex>> {
        let mut found: Vec<_> = self.disk.list()?.iter().filter_map(|n| parse(n)).collect();
        found.sort_unstable();
        Ok(found.into_iter().map(|(index, _)| LogIndex(index)).collect())
    }
}

/// Returns whether `name` is an unfinished or rejected checkpoint file.
fn is_leftover(name: &str) -> bool {
    [NEW, BROKEN].iter().any(|end| name.strip_suffix(end).is_some_and(|stem| parse(stem).is_some()))
}
