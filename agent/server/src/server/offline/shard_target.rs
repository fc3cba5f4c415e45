//! The data directory of a stopped agent that gets recovered or restored logs of shards. Its other files stay unchanged.

use super::shards::{FolderState, StoredShards};
use super::staged_shard::StagedShard;
use super::stopped_dir::OfflineDataDir;
use crate::server::data_dir::keys::fill_random;
use crate::server::data_dir::shard_folders::ShardFolders;
use crate::server::error::Error;
use quorate_node::node::{ShardKey, log_seed};
use quorate_protocol::api::log_id;
use quorate_raft::NodeId;
use std::path::Path;

/// The exclusively locked data directory of a stopped agent.
#[derive(Debug)]
pub struct ShardTarget<'a> {
    dir: &'a OfflineDataDir,
    stored: StoredShards,
    pub(super) cluster: [u8; 16],
    pub(super) node: NodeId,
}

impl<'a> ShardTarget<'a> {
    /// Locks `dir` exclusively, cleans up after an interrupted attempt, and reads what it stores about shards.
    pub fn claim(dir: &'a OfflineDataDir) -> Result<Self, Error> {
        dir.lock_exclusive()?;
        let meta = dir.meta()?;
        // An interrupted attempt has left its temporary folders, which may be large.
        ShardFolders::new(dir.path(), meta.cluster, meta.node).recover();
        Ok(Self { dir, stored: StoredShards::read(dir.path())?, cluster: meta.cluster, node: meta.node })
    }

    pub(super) fn path(&self) -> &Path {
        self.dir.path()
    }

    /// Sets the folder `path` aside if the catalog lists it, so that the agent does not open it.
    pub(super) fn set_aside(&self, path: &Path) -> Result<(), Error> {
        let mut listed = self.stored.folders.iter().filter(|it| it.path == path && it.state == FolderState::Listed);
        listed.try_for_each(|folder| ShardFolders::new(self.path(), self.cluster, self.node).set_aside(folder.key))
    }

    /// Fails if a log that is made from the log `source` cannot become the shard `number` on this agent.
    pub(super) fn check(&self, number: u32, source: &[u8; 16]) -> Result<(), Error> {
        let refused = |what, next| Err(Error::Foreign { path: self.path().into(), what, next });
        let mut folders = self.stored.folders.iter();
        if let Some(offered) = folders.find(|it| it.key.number == number && it.state == FolderState::Offered) {
            return refused(
                format!("already has a recovered log of shard {number}, in shards/{}", offered.key),
                "start the agent, which offers it to the cluster; or remove that folder to make another",
            );
        }
        let catalog = self.stored.catalog.content();
        match catalog.shards.get(&number).filter(|shard| !shard.is_deleted) {
            Some(shard) if log_id::is_same_shard(&shard.log_id, source) => Ok(()),
            // The agent's catalog may be older than the shard.
            None if number > catalog.last_shard => Ok(()),
            _ => refused(
                format!(
                    "has a catalog without this log as shard {number} (its topic was deleted, or is of another cluster)"
                ),
                "to read the records of a backup, restore it into an empty directory",
            ),
        }
    }
}

/// The identity of a new log of a shard, and the folder in which it is built.
#[derive(Debug)]
pub(super) struct NewShardLog {
    pub(super) log_id: [u8; 16],
    /// The random seed for the write-ahead log.
    pub(super) wal_seed: u64,
    pub(super) folder: StagedShard,
}

impl NewShardLog {
    /// Chooses the id of a log that continues the log `source`, and creates its folder in the data directory `data`.
    pub(super) fn stage(data: &Path, number: u32, source: &[u8; 16]) -> Result<Self, Error> {
        let (mut fresh, mut wal_seed) = ([0; 8], [0; 8]);
        fill_random(&mut fresh).and_then(|()| fill_random(&mut wal_seed))?;
        let log_id = log_id::of_recovered_shard(fresh, source);
        let folder = StagedShard::create(data, ShardKey { number, seed: log_seed(&log_id) })?;
        Ok(Self { log_id, wal_seed: u64::from_le_bytes(wal_seed), folder })
    }
}
