//! Creates, lists, opens and deletes the folders in `DATA/shards/`. All functions block.
//!
//! ```text
//! shards/NUMBER-SEED/           a replica, with `log/`, `checkpoints/` and `streams/` as for the main log
//! shards/NUMBER-SEED.new/       a folder that is being created
//! shards/NUMBER-SEED.deleted/   a folder that is being deleted
//! shards/ballast.N              the space that all replicas have reserved for votes
//! ```
//!
//! A folder gets and loses its final name by a rename, so a crash never leaves part of a replica under that name.

use super::archive::{BEGUN, LOG, SHARDS, finish_log_reset, remove_dir};
use super::files::{at, create_dir, sync_dir};
use super::keys::fill_random;
use super::log_folder;
use crate::server::disk::LogFiles;
use crate::server::error::Error;
use crate::server::open_files::open_segments_max;
use quorate_node::node::{LogReset, OpenedShard, SUPERSEDED_SUFFIX, ShardKey};
use quorate_node::start::RecoveredStorage;
use quorate_protocol::log;
use quorate_raft::NodeId;
use quorate_raft::wal::{self, Batch, Disk, Meta, OsDisk, Resources, Start};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::{fs, io};

pub(in crate::server) const NEW_SUFFIX: &str = ".new";
const DELETED_SUFFIX: &str = ".deleted";
/// The bytes at the end of a shard's log that are verified when it opens. This is less than for the main log, because
/// an agent opens many shards, and several times what a shard may have uncommitted.
const VERIFY_AT_OPEN_BYTES: u64 = 32 << 20;

/// Returns the path of a shard's folder in the data directory `data`.
pub(in crate::server) fn path(data: &Path, key: ShardKey) -> PathBuf {
    data.join(SHARDS).join(key.to_string())
}

/// Lists the shards that have a folder in the data directory `data`. Changes nothing.
pub(in crate::server) fn list(data: &Path) -> Result<BTreeSet<ShardKey>, Error> {
    Ok(names(data)?.iter().filter_map(|name| name.parse().ok()).collect())
}

pub(super) fn names(data: &Path) -> Result<Vec<String>, Error> {
    let dir = data.join(SHARDS);
    let entries = match fs::read_dir(&dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        other => other.and_then(Iterator::collect::<io::Result<Vec<_>>>).map_err(at("list", &dir))?,
    };
    Ok(entries.into_iter().filter_map(|entry| entry.file_name().into_string().ok()).collect())
}

/// The folders of one node's replicas. The data directory must be locked.
#[derive(Debug)]
pub(in crate::server) struct ShardFolders {
    data: PathBuf,
    cluster: [u8; 16],
    node: NodeId,
    /// The number of replicas for which open files are set aside.
    replicas_max: u32,
    /// What the open logs share. Created with the first one.
    resources: OnceLock<Resources>,
}

impl ShardFolders {
    pub(in crate::server) fn new(data: &Path, cluster: [u8; 16], node: NodeId) -> Self {
        Self { data: data.into(), cluster, node, replicas_max: 0, resources: OnceLock::new() }
    }

    /// Sets the number of replicas for which open files are set aside.
    pub(in crate::server) fn for_replicas(self, replicas_max: u32) -> Self {
        Self { replicas_max, ..self }
    }

    pub(in crate::server) fn replicas_max(&self) -> u32 {
        self.replicas_max
    }

    fn resources(&self) -> Result<&Resources, Error> {
        if let Some(resources) = self.resources.get() {
            return Ok(resources);
        }
        let dir = self.data.join(SHARDS);
        let disk: Arc<dyn Disk> = Arc::new(OsDisk::open(&dir).map_err(at("open", &dir))?);
        let resources = Resources::shared(&disk, open_segments_max(self.replicas_max)).map_err(at("list", &dir))?;
        Ok(self.resources.get_or_init(|| resources))
    }

    /// Removes the temporary folders that a crash has left, and lists the others. Errors are only logged, because the
    /// agent can serve without its shards.
    pub(in crate::server) fn recover(&self) -> BTreeSet<ShardKey> {
        let is_temporary = |name: &&String| {
            let key = name.strip_suffix(NEW_SUFFIX).or_else(|| name.strip_suffix(DELETED_SUFFIX));
            key.is_some_and(|key| key.parse::<ShardKey>().is_ok())
        };
        let names = names(&self.data).unwrap_or_default();
        // A killed process may have renamed a folder without a sync, and the node is about to rely on these names.
        if !names.is_empty()
            && let Err(error) = self.sync()
        {
            log::warn!("{error}");
        }
        for name in names.iter().filter(is_temporary) {
            if let Err(error) = remove(&self.data.join(SHARDS).join(name)) {
                log::warn!("{error}");
            }
        }
        list(&self.data).inspect_err(|error| log::error!("{error}")).unwrap_or_default()
    }

    fn temporary_path(&self, key: ShardKey, suffix: &str) -> PathBuf {
        self.data.join(SHARDS).join(format!("{key}{suffix}"))
    }

    fn sync(&self) -> Result<(), Error> {
        let dir = self.data.join(SHARDS);
        sync_dir(&dir).map_err(at("sync", &dir))
    }

    /// Durably creates a folder whose log consists of `batch`. An existing folder is left unchanged.
    pub(in crate::server) fn create(&self, key: ShardKey, batch: &Batch) -> Result<(), Error> {
        let (folder, staged) = (path(&self.data, key), self.temporary_path(key, NEW_SUFFIX));
        if !exists(&folder)? {
            remove(&staged)?;
            let built = self.build(&staged, batch);
            if let Err(error) = built.and_then(|()| fs::rename(&staged, &folder).map_err(at("move", &staged))) {
                // The disk may be full, so free the space at once.
                let _ = remove(&staged);
                return Err(error);
            }
        }
        // An existing folder may stem from an attempt that ended before this sync.
        self.sync()
    }

    fn build(&self, folder: &Path, batch: &Batch) -> Result<(), Error> {
        let log = folder.join(LOG);
        create_dir(&log).map_err(at("create", &log))?;
        let disk = log_disk(&log)?;
        let options = wal_options(disk.as_ref())?;
        let write = || {
            wal::create(&disk, Meta::new(self.cluster, self.node))?;
            let mut writer = wal::open(Arc::clone(&disk), options)?.writer;
            writer.write(batch)?;
            writer.close()
        };
        write().map_err(|error| Error::from_wal(&log, error))
    }

    /// Opens the log `log_id` in an existing folder. With `reset`, first replaces it with an empty log that starts there.
    pub(in crate::server) fn open(
        &self,
        key: ShardKey,
        log_id: [u8; 16],
        reset: Option<Start>,
    ) -> Result<(OpenedShard, LogFiles), Error> {
        let folder = path(&self.data, key);
        let log = folder.join(LOG);
        if exists(&folder.join(BEGUN))? {
            finish_log_reset(&folder)?;
        }
        self.check_identity(&log, log_id)?;
        if let Some(start) = reset {
            log_folder::reset(&folder, &LogReset { log_id, start })?;
        }
        let disk = log_disk(&log)?;
        let options = wal_options(disk.as_ref())?;
        let opened = self.resources()?.open(disk, options).map_err(|error| Error::from_wal(&log, error))?;
        for (file, what) in &opened.recovered.mended {
            log::warn!(shard = key.number, "{} was damaged and has been repaired: {what}", log.join(file).display());
        }
        let store = log_folder::checkpoint_store(&folder);
        let recovered = RecoveredStorage::read(opened, store.as_ref()).map_err(|error| Error::from_wal(&log, error))?;
        log_folder::refuse_lost_state(&folder, &recovered, || false)?;
        let (shard, writer, reader) = recovered.into_shard();
        let store = store.map_err(|rejected| rejected.why);
        let (streams, paths) = (log_folder::stream_index(&folder), log_folder::paths(&self.data, &folder));
        Ok((shard, LogFiles { writer, reader, store, streams, paths }))
    }

    /// Fails, without changing anything, unless `log` holds this node's copy of the log `log_id`.
    fn check_identity(&self, log: &Path, log_id: [u8; 16]) -> Result<(), Error> {
        let disk = OsDisk::open_read_only(log).map_err(at("open", log))?;
        let meta = wal::peek(&disk).map_err(|error| Error::from_wal(log, error))?;
        let what = if meta.cluster != self.cluster {
            "belongs to another cluster".to_owned()
        } else if meta.node != self.node {
            format!("belongs to node {}, but this agent is node {}", meta.node, self.node)
        } else if meta.log_id != Some(log_id) {
            format!("does not hold the log {}", hex::encode(log_id))
        } else {
            return Ok(());
        };
        let next = "keep the other logs in this data directory: `quorate doctor` says how to replace this replica";
        Err(Error::Foreign { path: log.into(), what, next })
    }

    /// Durably renames a folder, whose log must be closed. Succeeds if there is none.
    pub(in crate::server) fn set_aside(&self, key: ShardKey) -> Result<(), Error> {
        let folder = path(&self.data, key);
        if exists(&folder)? {
            // An operator may have copied the folder back.
            let (mut target, mut copies) = (self.temporary_path(key, SUPERSEDED_SUFFIX), 1);
            while exists(&target)? {
                copies += 1;
                target = self.temporary_path(key, &format!("{SUPERSEDED_SUFFIX}-{copies}"));
            }
            fs::rename(&folder, &target).map_err(at("move", &folder))?;
        }
        self.sync()
    }

    /// Durably removes a folder, whose log must be closed. Succeeds if there is none.
    pub(in crate::server) fn delete(&self, key: ShardKey) -> Result<(), Error> {
        if !exists(&self.data.join(SHARDS))? {
            return Ok(());
        }
        let (folder, deleted) = (path(&self.data, key), self.temporary_path(key, DELETED_SUFFIX));
        if exists(&folder)? {
            remove(&deleted)?;
            fs::rename(&folder, &deleted).map_err(at("move", &folder))?;
        }
        self.sync()?;
        remove(&deleted)?;
        self.sync()
    }
}

/// Opens the directory of a log without a lock of its own, which would cost an open file for each replica. The lock of
/// the data directory excludes other processes, and this one closes a log before it opens that log again.
fn log_disk(log: &Path) -> Result<Arc<dyn Disk>, Error> {
    Ok(Arc::new(OsDisk::open(log).map_err(at("open", log))?.guarded_otherwise()))
}

fn wal_options(disk: &dyn Disk) -> Result<wal::Options, Error> {
    let mut seed = [0; 8];
    fill_random(&mut seed)?;
    let options = log_folder::wal_options(disk, u64::from_le_bytes(seed));
    Ok(wal::Options { verify_at_open_bytes: VERIFY_AT_OPEN_BYTES, ..options })
}

/// Returns whether anything has this name, including a dangling symlink.
fn exists(path: &Path) -> Result<bool, Error> {
    match fs::symlink_metadata(path) {
        Ok(_) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(at("look at", path)(error)),
    }
}

/// Removes a folder, or a file that has the name of a folder.
fn remove(path: &Path) -> Result<(), Error> {
    if path.is_file() { fs::remove_file(path).map_err(at("remove", path)) } else { remove_dir(path) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_raft::{HardState, LogIndex, Position, Term};
    use std::assert_matches;

    const LOG_ID: [u8; 16] = [5; 16];
    const KEY: ShardKey = ShardKey { number: 3, seed: u64::from_le_bytes([5; 8]) };

    fn folders(data: &Path, node: NodeId) -> ShardFolders {
        ShardFolders::new(data, [1; 16], node)
    }

    fn voted(term: u64) -> Batch {
        let hard_state = Some(HardState { term: Term(term), vote: NodeId::new(7) });
        Batch { log_id: Some(LOG_ID), hard_state, ..Batch::default() }
    }

    #[test]
    fn second_creation_and_reset_preserve_the_vote() {
        let data = tempfile::tempdir().unwrap();
        let folders = folders(data.path(), NodeId::new(9).unwrap());
        folders.create(KEY, &voted(4)).unwrap();
        folders.create(KEY, &voted(1)).unwrap();
        let start = Start { position: Position { index: LogIndex(100), term: Term(3) }, chain: 5, next_offset: 90 };
        let (_, files) = folders.open(KEY, LOG_ID, Some(start)).unwrap();
        assert_eq!((Some(files.writer.meta().hard_state), files.writer.meta().start), (voted(4).hard_state, start));
    }

    #[test]
    fn open_creates_no_folder_and_refuses_another_log_or_node() {
        let data = tempfile::tempdir().unwrap();
        assert!(folders(data.path(), NodeId::new(9).unwrap()).open(KEY, LOG_ID, None).is_err());
        folders(data.path(), NodeId::new(9).unwrap()).delete(KEY).unwrap();
        assert_eq!(fs::read_dir(data.path()).unwrap().count(), 0);
        folders(data.path(), NodeId::new(9).unwrap()).create(KEY, &voted(1)).unwrap();
        assert_matches!(
            folders(data.path(), NodeId::new(8).unwrap()).open(KEY, LOG_ID, None),
            Err(Error::Foreign { .. })
        );
        assert_matches!(
            folders(data.path(), NodeId::new(9).unwrap()).open(KEY, [6; 16], None),
            Err(Error::Foreign { .. })
        );
    }

    #[test]
    fn recovery_removes_only_temporary_folders() {
        let data = tempfile::tempdir().unwrap();
        let folders = folders(data.path(), NodeId::new(9).unwrap());
        folders.create(KEY, &voted(1)).unwrap();
        for name in ["4-0101010101010101.new", "5-0101010101010101.deleted", "notes.new"] {
            create_dir(&data.path().join(SHARDS).join(name).join(LOG)).unwrap();
        }
        assert_eq!(folders.recover(), BTreeSet::from([KEY]));
        folders.delete(KEY).unwrap();
        assert_eq!(names(data.path()).unwrap(), ["notes.new"]);
    }
}
