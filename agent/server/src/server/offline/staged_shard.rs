//! The temporary folder in which a recovered or restored log of a shard is built.

use crate::server::data_dir::archive::{CHECKPOINTS, CHECKPOINTS_RECOVERING, LOG, RECOVERING, SHARDS, remove_dir};
use crate::server::data_dir::files::{at, create_dir, sync_dir, write};
use crate::server::data_dir::recovered_shards::OFFERED;
use crate::server::data_dir::shard_folders::{self, NEW_SUFFIX};
use crate::server::error::Error;
use quorate_node::node::ShardKey;
use std::fs;
use std::path::{Path, PathBuf};

/// A folder whose log and checkpoint have their staging names. It is removed when this
/// value is dropped, or at the next start of the agent.
#[derive(Debug)]
pub(super) struct StagedShard {
    path: PathBuf,
    destination: PathBuf,
}

impl StagedShard {
    pub(super) fn create(data: &Path, key: ShardKey) -> Result<Self, Error> {
        let path = data.join(SHARDS).join(format!("{key}{NEW_SUFFIX}"));
        create_dir(&path).map_err(at("create", &path))?;
        Ok(Self { path, destination: shard_folders::path(data, key) })
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Marks the durable log as offered, and gives the folder its final name.
    pub(super) fn install(self) -> Result<(), Error> {
        for (staged, name) in [(RECOVERING, LOG), (CHECKPOINTS_RECOVERING, CHECKPOINTS)] {
            let staged = self.path.join(staged);
            if staged.exists() {
                fs::rename(&staged, self.path.join(name)).map_err(at("move", &staged))?;
            }
        }
        // This also syncs the renames above.
        write(&self.path, OFFERED, b"")?;
        fs::rename(&self.path, &self.destination).map_err(at("move", &self.path))?;
        let shards = self.destination.join("..");
        sync_dir(&shards).map_err(at("sync", &shards))
    }
}

impl Drop for StagedShard {
    fn drop(&mut self) {
        let _ = remove_dir(&self.path);
    }
}
