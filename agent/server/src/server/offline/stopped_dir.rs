//! Access to the data directory of a stopped agent, for the offline tools that read it or replace its log.

use crate::server::access::signing_key;
use crate::server::data_dir::access_file;
use crate::server::data_dir::archive::{
    ACCESS, CHECKPOINTS, CHECKPOINTS_RECOVERING, FORMATION, LOCK, LOG, RECOVERED, RECOVERING, SHARDS, SIGNING_KEY,
    finish_recovery, refuse_unfinished_restore, remove_dir,
};
use crate::server::data_dir::files::{at, read, sync_dir, write};
use crate::server::error::Error;
use quorate_node::bootstrap::Record;
use quorate_node::checkpoint::{Checkpoint, Store};
use quorate_node::node::{AccessFile, SUPERSEDED_SUFFIX};
use quorate_raft::wal::{self, Meta, OsDisk};
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The data directory of a stopped agent, opened for reading. This value holds a shared lock on the directory. An agent
/// that starts meanwhile waits until the value is dropped.
#[derive(Debug)]
pub struct OfflineDataDir {
    path: PathBuf,
    log: OsDisk,
    lock: Option<File>,
    supports_locks: bool,
}

/// Takes the shared lock that keeps agents from starting. Returns `false` if the file system does not support locks, as
/// is the case for some network file systems. An agent cannot start on such a file system anyway.
fn lock_shared(lock: &File, path: &Path) -> Result<bool, Error> {
    match lock.try_lock_shared() {
        Ok(()) => Ok(true),
        Err(fs::TryLockError::WouldBlock) => Err(Error::InUse { path: path.into() }),
        Err(fs::TryLockError::Error(_)) => Ok(false),
    }
}

/// Returns the lock that protects `path`. The folder of a shard is protected by that of its data directory, unless it
/// was set aside, because no agent opens it then.
fn lock_of(path: &Path) -> PathBuf {
    let absolute = path.canonicalize().unwrap_or_default();
    let is_set_aside = absolute.file_name().is_some_and(|name| name.to_string_lossy().contains(SUPERSEDED_SUFFIX));
    let data = absolute.parent().filter(|parent| parent.ends_with(SHARDS) && !is_set_aside).and_then(Path::parent);
    data.map(|data| data.join(LOCK)).filter(|lock| lock.exists()).unwrap_or_else(|| path.join(LOCK))
}

/// Returns whether an agent has locked this data directory.
pub fn is_in_use(data: &Path) -> bool {
    // The shared lock is released when the file is closed.
    File::open(data.join(LOCK)).is_ok_and(|lock| matches!(lock.try_lock_shared(), Err(fs::TryLockError::WouldBlock)))
}

/// Opens the checkpoints in `folder` for reading.
pub(super) fn checkpoint_store(folder: &Path) -> Option<Store> {
    Some(Store::new(Arc::new(OsDisk::open_read_only(folder.join(CHECKPOINTS)).ok()?)))
}

/// Saves the checkpoint of a recovered or restored log in the staging directory.
pub(super) fn save_staged_checkpoint(data: &Path, state: &Checkpoint) -> Result<(), Error> {
    let path = data.join(CHECKPOINTS_RECOVERING);
    let disk = OsDisk::open(&path).map_err(at("open", &path))?;
    let saved = Store::new(Arc::new(disk)).save(state);
    saved.map(drop).map_err(|error| at("save the state in", &path)(io::Error::other(error.to_string())))
}

impl OfflineDataDir {
    /// Opens a data directory without creating or changing anything. Returns `None` if it contains no log.
    pub fn open(path: &Path) -> Result<Option<Self>, Error> {
        Self::open_folder(path, path)
    }

    /// Like [`open`](Self::open), for reading the log and the checkpoints in `folder`, which may be that of a shard.
    pub fn open_folder(path: &Path, folder: &Path) -> Result<Option<Self>, Error> {
        let lock_path = lock_of(path);
        // Open for writing although nothing is written: NFS requires that for the exclusive lock taken later.
        let lock = match File::options().read(true).write(true).open(&lock_path).or_else(|_| File::open(&lock_path)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            other => Some(other.map_err(at("open", &lock_path))?),
        };
        let supports_locks = lock.as_ref().map_or(Ok(true), |lock| lock_shared(lock, path))?;
        refuse_unfinished_restore(path)?;
        let log = folder.join(LOG);
        match OsDisk::open_read_only(&log) {
            Ok(log) => Ok(Some(Self { path: folder.into(), log, lock, supports_locks })),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(at("open", &log)(error)),
        }
    }

    /// Opens the log in `folder`, a shard's folder in this directory. It is protected by the lock of `self`.
    pub fn shard(&self, folder: &Path) -> Result<Self, Error> {
        let log = folder.join(LOG);
        let log = OsDisk::open_read_only(&log).map_err(at("open", &log))?;
        Ok(Self { path: folder.into(), log, lock: None, supports_locks: self.supports_locks })
    }

    /// Reads the log's metadata.
    pub fn meta(&self) -> Result<Meta, Error> {
        wal::peek(&self.log).map_err(|error| Error::from_wal(self.log.path(), error))
    }

    /// Returns whether the log has the mark that a catalog was stored.
    pub(super) fn has_shards(&self) -> Result<bool, Error> {
        wal::peek_has_shards(&self.log).map_err(|error| Error::from_wal(self.log.path(), error))
    }

    /// Returns whether the file system supports locks, so that a running agent would have been detected.
    pub fn supports_locks(&self) -> bool {
        self.supports_locks
    }

    /// Returns the log directory.
    pub fn log(&self) -> &OsDisk {
        &self.log
    }

    /// Returns the path of the data directory, or of the shard's folder.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns all readable checkpoints.
    pub(in crate::server) fn checkpoints(&self) -> Vec<Checkpoint> {
        checkpoint_store(&self.path).map(|store| store.read_all().flatten().collect()).unwrap_or_default()
    }

    /// Returns the error if the file that stores the node's bootstrap vote is unreadable or corrupt. A missing file is
    /// not an error, because most data directories created by older versions lack this file.
    pub fn bootstrap_record_error(&self) -> Option<String> {
        match read(&self.path.join(FORMATION)) {
            Ok(None) => None,
            Ok(Some(bytes)) => Record::decode(&bytes).err().map(|error| error.to_string()),
            Err(error) => Some(error.to_string()),
        }
    }

    /// Returns the damaged files among those of the access table and the signing key, each with a description.
    pub fn access_errors(&self) -> Vec<(&'static str, String)> {
        let table = (access_file::read(&self.path) == AccessFile::Invalid).then_some(ACCESS);
        let key = signing_key::is_damaged(&self.path).then_some(SIGNING_KEY);
        table.into_iter().chain(key).map(|file| (file, "the file is damaged or unreadable".into())).collect()
    }

    /// Upgrades to an exclusive lock, which also excludes other tools. Call this before making any change.
    pub(super) fn lock_exclusive(&self) -> Result<(), Error> {
        let Some(lock) = &self.lock else { return Ok(()) };
        // Unlock first, because locking a file that is already locked has unspecified behavior.
        let _ = lock.unlock();
        match lock.try_lock() {
            Ok(()) => Ok(()),
            Err(fs::TryLockError::WouldBlock) => Err(Error::InUse { path: self.path.clone() }),
            // Fall back to the shared lock, which still excludes agents.
            Err(fs::TryLockError::Error(_)) => lock_shared(lock, &self.path).map(|_| ()),
        }
    }

    /// Returns an empty staging path for the recovered log, after removing the remains of an incomplete earlier
    /// attempt. If an earlier attempt had staged a complete log, installs that log instead and returns an error.
    pub(crate) fn prepare_recovery(&self) -> Result<PathBuf, Error> {
        self.lock_exclusive()?;
        let marker = self.path.join(RECOVERED);
        if let Some(time) = read(&marker)? {
            finish_recovery(&self.path, &String::from_utf8_lossy(&time))?;
            return Err(Error::Foreign {
                path: self.path.clone(),
                what: "contained a recovery that was interrupted at its last step; that step is done".into(),
                next: "start the agent, or run the command again to see what the directory holds",
            });
        }
        let staged = self.path.join(RECOVERING);
        remove_dir(&staged)?;
        remove_dir(&self.path.join(CHECKPOINTS_RECOVERING))?;
        Ok(staged)
    }

    /// Replaces the log with the staged one, which must be durable. Returns the directory where the old log is
    /// archived.
    pub(crate) fn finish_recovery(self, time: &str) -> Result<PathBuf, Error> {
        sync_dir(&self.path).map_err(at("sync", &self.path))?;
        write(&self.path, RECOVERED, time.as_bytes())?;
        finish_recovery(&self.path, time)
    }
}
