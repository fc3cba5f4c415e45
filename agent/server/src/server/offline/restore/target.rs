//! The directory that a restore writes into.
//!
//! The marker file `RESTORING` is durable before any data is written, and is removed after all data is durable. While
//! that file exists, no agent starts on the directory, and another restore may start over. A restore removes only the
//! names that it creates itself.

use crate::server::data_dir;
use crate::server::data_dir::archive::{
    ACCESS, CHECKPOINTS_RECOVERING, IDENTITY, LOCK, LOG, NODE_KEY, NODE_KEY_COPY, QUIC_KEY, RECOVERED, RECOVERING,
    RESTORING, SHARDS, SIGNING_KEY, finish_recovery, is_restore_unfinished, remove_dir,
};
use crate::server::data_dir::files::{at, private_open_options, sync_dir, write};
use crate::server::data_dir::gossip_state::FACTS;
use crate::server::data_dir::keys;
use crate::server::error::Error;
use quorate_raft::NodeId;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

/// Directory entries that file systems create in the root of an empty volume.
const VOLUME_ENTRIES: [&str; 3] = ["lost+found", ".snapshot", ".zfs"];
/// The contents of the `RECOVERED` marker file. After a recovery, the contents name the directory in which the previous
/// log is archived. A restore has no previous log, so it writes this placeholder.
const ARCHIVE: &str = "restore";

/// A locked data directory with a restore in progress.
#[derive(Debug)]
pub struct RestoreTarget {
    path: PathBuf,
    _lock: File,
    /// Whether an earlier restore into the directory was interrupted.
    is_retry: bool,
    /// Whether the restore was committed, rolled back or aborted. The mutex serializes those three operations, because
    /// a signal handler aborts from another thread.
    has_ended: Mutex<bool>,
}

impl RestoreTarget {
    /// Locks the directory `path` and creates the `RESTORING` marker file in it. The directory must be missing, empty,
    /// or left by an interrupted restore.
    pub fn claim(path: &Path) -> Result<Self, Error> {
        require_empty(path)?;
        let lock = data_dir::lock(path)?;
        // Another process may have filled the directory while this one waited for the lock.
        require_empty(path)?;
        let is_retry = is_restore_unfinished(path);
        let marker = path.join(RESTORING);
        let created =
            private_open_options().create(true).truncate(false).open(&marker).and_then(|file| file.sync_all());
        created.and_then(|()| sync_dir(path)).map_err(at("write", &marker))?;
        let target = Self { path: path.into(), _lock: lock, is_retry, has_ended: Mutex::new(false) };
        target.remove_data()?;
        Ok(target)
    }

    /// Returns whether a restore into the directory `path` was started and has not completed.
    pub fn is_unfinished(path: &Path) -> bool {
        is_restore_unfinished(path)
    }

    /// Removes the partial data but keeps the `RESTORING` marker file, so that no agent starts on the directory. May be
    /// called while the restore is still writing. Returns `false` if the restore had already ended.
    pub fn abort(&self) -> bool {
        let Some(_ended) = self.end() else { return false };
        // Try twice, because the writer may create a file during the first attempt. The next restore removes anything
        // left.
        let _ = self.remove_data().or_else(|_| self.remove_data());
        true
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Generates the directory's node key and QUIC keys, and returns the new node id.
    pub(super) fn create_keys(&self) -> Result<NodeId, Error> {
        let key = keys::node_key(&self.path, false)?;
        keys::secrets(&self.path)?;
        Ok(key.node())
    }

    /// Commits the restore and makes the directory usable. The main log and its checkpoint, if there is one, must
    /// already be durable under their staging names.
    pub(super) fn commit(&self) -> Result<(), Error> {
        let mut has_ended = self.has_ended.lock().unwrap_or_else(PoisonError::into_inner);
        if *has_ended {
            return Err(at("restore into", &self.path)(io::ErrorKind::Interrupted.into()));
        }
        sync_dir(&self.path).map_err(at("sync", &self.path))?;
        write(&self.path, RECOVERED, ARCHIVE.as_bytes())?;
        // The commit point: after a crash from here on, the agent finishes the renames.
        self.remove_file(RESTORING)?;
        *has_ended = true;
        sync_dir(&self.path).map_err(at("sync", &self.path))?;
        finish_recovery(&self.path, ARCHIVE).map(drop)
    }

    /// Undoes a failed restore. The `RESTORING` marker file stays if an earlier restore left it, or if some data cannot
    /// be removed.
    pub fn roll_back(&self) {
        let Some(_ended) = self.end() else { return };
        if self.remove_data().is_ok() && !self.is_retry {
            let _ = self.remove_file(RESTORING).and_then(|()| self.remove_file(LOCK));
        }
    }

    /// Marks the restore as ended. Returns `None` if it had already ended.
    fn end(&self) -> Option<MutexGuard<'_, bool>> {
        let mut has_ended = self.has_ended.lock().unwrap_or_else(PoisonError::into_inner);
        (!std::mem::replace(&mut *has_ended, true)).then_some(has_ended)
    }

    fn remove_data(&self) -> Result<(), Error> {
        for name in [RECOVERED, FACTS, NODE_KEY, NODE_KEY_COPY, QUIC_KEY, ACCESS, SIGNING_KEY] {
            self.remove_file(name)?;
            self.remove_file(&format!("{name}.new"))?;
        }
        remove_dir(&self.path.join(CHECKPOINTS_RECOVERING))?;
        remove_dir(&self.path.join(RECOVERING))?;
        remove_dir(&self.path.join(SHARDS))?;
        remove_dir(&self.path.join(IDENTITY))?;
        sync_dir(&self.path).map_err(at("sync", &self.path))
    }

    fn remove_file(&self, name: &str) -> Result<(), Error> {
        let path = self.path.join(name);
        match fs::remove_file(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(at("remove", &path)(error)),
            _ => Ok(()),
        }
    }
}

fn require_empty(path: &Path) -> Result<(), Error> {
    // An interrupted restore may be retried, unless the directory has a log. An agent of version 0.1.0 ignores the
    // `RESTORING` marker file, and may have bootstrapped a log here.
    if is_restore_unfinished(path) && !path.join(LOG).exists() {
        return Ok(());
    }
    let entries = match fs::read_dir(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        entries => entries.map_err(at("read", path))?,
    };
    for entry in entries {
        let name = entry.map_err(at("read", path))?.file_name();
        if name != LOCK && !VOLUME_ENTRIES.iter().any(|allowed| name == *allowed) {
            let what = format!("is not empty (it contains {})", name.to_string_lossy());
            return Err(Error::Foreign { path: path.into(), what, next: "restore into a new directory" });
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::data_dir::DataDir;
    use std::assert_matches;

    fn names(dir: &Path) -> Vec<String> {
        let mut names: Vec<_> =
            fs::read_dir(dir).unwrap().map(|e| e.unwrap().file_name().into_string().unwrap()).collect();
        names.sort();
        names
    }

    fn half_restored(path: &Path) -> RestoreTarget {
        let target = RestoreTarget::claim(path).unwrap();
        target.create_keys().unwrap();
        fs::create_dir(path.join(RECOVERING)).unwrap();
        target
    }

    fn is_refused(path: &Path) -> bool {
        DataDir::open(path).is_err_and(|error| error.to_string().contains("restore that was interrupted"))
    }

    #[test]
    fn failed_restore_removes_only_its_own_files() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("lost+found")).unwrap();
        let target = half_restored(dir.path());
        fs::write(dir.path().join("notes"), "written meanwhile").unwrap();
        target.roll_back();
        assert_eq!(names(dir.path()), ["lost+found", "notes"]);
    }

    #[test]
    fn agent_cannot_start_after_interrupted_restore_until_another_restore_commits() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path();
        let aborted = half_restored(path);
        assert_matches!(RestoreTarget::claim(path), Err(Error::InUse { .. }));
        assert!(aborted.abort() && aborted.commit().is_err());
        aborted.roll_back();
        drop(aborted);
        assert!(is_refused(path));

        half_restored(path).roll_back();
        assert!(is_refused(path), "after a retry that failed");

        let crashed = half_restored(path);
        write(path, RECOVERED, ARCHIVE.as_bytes()).unwrap();
        drop(crashed);
        assert!(is_refused(path), "after a crash just before the commit point");

        let last = half_restored(path);
        last.commit().unwrap();
        assert!(!last.abort(), "a late signal removes nothing");
        drop(last);
        drop(DataDir::open(path).unwrap());
        assert!(path.join(LOG).exists() && RestoreTarget::claim(path).is_err());
    }

    #[test]
    fn unfinished_restore_from_version_0_1_0_is_detected() {
        let dir = tempfile::tempdir().unwrap();
        drop(half_restored(dir.path()));
        fs::remove_file(dir.path().join(RESTORING)).unwrap();
        assert!(is_refused(dir.path()));
        drop(half_restored(dir.path()));

        // An agent may have left its cluster after an interrupted `recover`. Its directory then also has a staged log
        // and no installed log. That directory must not be mistaken for an unfinished restore.
        fs::remove_file(dir.path().join(RESTORING)).unwrap();
        fs::create_dir(dir.path().join("left-20260101T000000Z")).unwrap();
        assert!(DataDir::open(dir.path()).is_ok() && RestoreTarget::claim(dir.path()).is_err());
    }

    #[test]
    fn restore_retry_never_overwrites_existing_log() {
        let dir = tempfile::tempdir().unwrap();
        drop(half_restored(dir.path()));
        fs::create_dir(dir.path().join(LOG)).unwrap();
        assert!(RestoreTarget::claim(dir.path()).unwrap_err().to_string().contains("is not empty"));
    }
}
