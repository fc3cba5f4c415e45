//! Prepares a stopped agent to join a recovered or restored main log. Its node id, catalog file and shards stay.

use super::stopped_dir::OfflineDataDir;
use crate::server::data_dir::archive::{
    CATALOG, CATALOG_COPY, FORMATION, LOG, RECOVERED_PREFIX, STREAMS, recovery_archive, remove_dir,
};
use crate::server::data_dir::files::{at, create_dir, sync_dir};
use crate::server::data_dir::rejoin_file;
use crate::server::error::Error;
use quorate_raft::wal::{self, Disk, Meta, OsDisk};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Returns whether an earlier recovery has archived the main log `log_id` in the data directory `data`.
pub fn has_archived(data: &Path, log_id: &[u8; 16]) -> bool {
    let entries = fs::read_dir(data).into_iter().flatten().flatten();
    let mut archives = entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(RECOVERED_PREFIX));
    let id_of = |archive: PathBuf| wal::peek(&OsDisk::open_to_look(archive.join(LOG)).ok()?).ok()?.log_id;
    archives.any(|archive| id_of(archive.path()).as_ref() == Some(log_id))
}

/// Makes the agent join the main log `log_id`, and archives the one that it has. Returns the archive directory.
///
/// After a crash, the directory has either the old log, and the command must be repeated, or the empty one.
pub fn rejoin(dir: OfflineDataDir, log_id: &[u8; 16], time: &str) -> Result<PathBuf, Error> {
    let (data, old) = (dir.path().to_path_buf(), dir.meta()?);
    let staged = dir.prepare_recovery()?;
    let archive = recovery_archive(&data, time);
    create_dir(&archive).map_err(at("create", &archive))?;
    // The catalog of the new log will replace this one, which may be the only copy that lists some topics.
    for name in [CATALOG, CATALOG_COPY] {
        let (from, to) = (data.join(name), archive.join(name));
        if from.exists() {
            fs::copy(&from, &to).and_then(|_| fs::File::open(&to)?.sync_all()).map_err(at("write", &to))?;
        }
    }
    rejoin_file::write(&data, log_id)?;
    // With its bootstrap vote and an empty log, the node would write the first entry of the old log again.
    let vote = data.join(FORMATION);
    if vote.exists() {
        fs::rename(&vote, archive.join(FORMATION)).map_err(at("move", &vote))?;
    }
    sync_dir(&archive).and_then(|()| sync_dir(&data)).map_err(at("sync", &archive))?;
    if old.log_id.is_none() {
        return Ok(archive);
    }
    remove_dir(&data.join(STREAMS))?;
    // The data directory lock already excludes other processes.
    let disk: Arc<dyn Disk> = Arc::new(OsDisk::open(&staged).map_err(at("open", &staged))?.guarded_otherwise());
    // The other agents reject a node whose boot epoch goes back.
    let meta = Meta { boot_epoch: old.boot_epoch, ..Meta::new(old.cluster, old.node) };
    wal::create_marked(&disk, meta, dir.has_shards()?).map_err(|error| Error::from_wal(&staged, error))?;
    dir.finish_recovery(time)
}
